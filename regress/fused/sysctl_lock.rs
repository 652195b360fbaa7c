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

//! The sysctl lock of the simulated OpenBSD kernel, together with its locks on other file systems.
//!
//! While a test holds it, every call of fused that takes a path or asks about the system blocks.
//! That includes /proc, which stands for the process table.  strace(1) does the blocking.

#![forbid(unsafe_code)]

use crate::{OpenBsd, start, wait_until};
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Command};

const CALLS: &str = "%file,%statfs,uname,sysinfo,sync";

pub struct SysctlLock {
    strace: Child,
    trace: PathBuf,
}

impl SysctlLock {
    /// Returns None if the test must be skipped.
    pub fn take(m: &OpenBsd) -> Option<SysctlLock> {
        let pid = m.fused.child.id();
        let trace = m.fused.dir.join("trace");
        let mut command = Command::new("strace");
        command.args(["-fqq", "-p", &pid.to_string(), "-o"]);
        command.arg(&trace).arg(format!("--trace={CALLS}"));
        command.arg(format!("--inject={CALLS}:delay_enter=600s"));
        let is_root = nix::unistd::geteuid().is_root();
        let Some(strace) = is_root.then(|| start(&mut command).ok()).flatten() else {
            println!("SKIPPED: needs root and strace");
            return None;
        };
        let lock = SysctlLock { strace, trace };
        wait_until("strace has all threads", || {
            let mut threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap();
            threads.all(|thread| {
                let status = fs::read_to_string(thread.unwrap().path().join("status"));
                status.is_ok_and(|status| !status.contains("TracerPid:\t0"))
            })
        });
        Some(lock)
    }

    /// The names of the threads that wait for the lock.
    pub fn waiters(&self) -> Vec<String> {
        let trace = fs::read_to_string(&self.trace).unwrap();
        let threads = trace.lines().filter_map(|it| it.split(' ').next());
        let names = threads.map(|thread| fs::read_to_string(format!("/proc/{thread}/comm")));
        names.map(|name| name.unwrap().trim().into()).collect()
    }
}

impl Drop for SysctlLock {
    fn drop(&mut self) {
        let _ = self.strace.kill();
        let _ = self.strace.wait();
    }
}
