// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! The caller's command that crashes nodes, cuts them off and takes snapshots.

use crate::fault::{During, Fault, Result};
use crate::run::Run;
use std::process::{Child, Command, Stdio};

const UNSUPPORTED: i32 = 77;

/// A started shell that waits before it runs the hook.  Starting a process closes copies of all
/// descriptors, which on Linux commits their writes, so a check of durability starts it early.
pub struct Armed<'a> {
    run: &'a Run<'a>,
    action: &'static str,
    shell: Child,
}

pub fn arm<'a>(run: &'a Run, action: &'static str, node: usize) -> Result<Armed<'a>> {
    start(run, "read -r go || exit 0", action, node)
}

/// Like `arm`, but the hook also runs if the check or the whole program ends before it is fired.
pub fn arm_undo<'a>(run: &'a Run, action: &'static str, node: usize) -> Result<Armed<'a>> {
    start(run, "read -r go", action, node)
}

fn start<'a>(run: &'a Run, wait: &str, action: &'static str, node: usize) -> Result<Armed<'a>> {
    let Some(hook) = &run.options.hook else {
        return Err(run.skip("needs a hook (-e)"));
    };
    let shell = Command::new("/bin/sh")
        .args(["-c", &format!("{wait}; {hook} \"$@\""), "sh"])
        .args([action, &node.to_string()])
        .stdin(Stdio::piped())
        .stdout(std::io::stderr())
        .spawn()
        .during("start the hook")?;
    Ok(Armed { run, action, shell })
}

pub fn call(run: &Run, action: &'static str, node: usize) -> Result {
    arm(run, action, node)?.fire()
}

impl Armed<'_> {
    pub fn fire(mut self) -> Result {
        let action = self.action;
        self.run.step(format!("hook {action}"));
        if let Some(input) = &mut self.shell.stdin {
            std::io::Write::write_all(input, b"\n").during("start the hook")?;
        }
        let status = self.shell.wait().during("wait for the hook")?;
        self.run.step(format!("after hook {action}"));
        match status.code() {
            Some(0) => Ok(()),
            Some(UNSUPPORTED) => Err(self.run.skip(&format!("the hook has no \"{action}\""))),
            _ => Err(Fault::new(format!("hook {action}: {status}"))),
        }
    }
}

impl Drop for Armed<'_> {
    fn drop(&mut self) {
        // This closes the shell's input, which ends the wait of one that was not fired.
        let _ = self.shell.wait();
    }
}
