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

//! A Python program on a mount.  It can map files, which is unsafe in Rust, and can keep them open
//! while the test starts another fused, whose exec(2) would close the test's own descriptors.

#![forbid(unsafe_code)]

use crate::{Mount, start};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, ChildStdout, Command, Stdio};

/// Unlike the module mmap, `map_file` does not ask for the size of the file.
const PRELUDE: &str = "
import ctypes, fcntl, mmap, os, time
libc = ctypes.CDLL(None)
libc.mmap.restype = ctypes.c_void_p
def map_file(fd, size):
    access = mmap.PROT_READ | mmap.PROT_WRITE
    at = libc.mmap(None, ctypes.c_size_t(size), access, mmap.MAP_SHARED, fd, ctypes.c_long(0))
    return ctypes.c_void_p(at)
def report(result):
    print(result, flush=True)
    input()
";

/// A Python script that runs in the root of a mount, and stops at each `report`.
pub struct Script {
    child: Child,
    reports: BufReader<ChildStdout>,
}

impl Script {
    pub fn start(m: &Mount, script: &str) -> Option<Script> {
        let root = m.path("");
        let program = format!("{PRELUDE}os.chdir({root:?})\n{script}");
        let mut python = Command::new("python3");
        python.args(["-c", &program]);
        let Ok(mut child) = start(python.stdin(Stdio::piped()).stdout(Stdio::piped())) else {
            println!("SKIPPED: no python3");
            return None;
        };
        let reports = BufReader::new(child.stdout.take().unwrap());
        Some(Script { child, reports })
    }

    pub fn terminate(&self) {
        let pid = Pid::from_raw(self.child.id() as i32);
        kill(pid, Signal::SIGTERM).unwrap();
    }

    pub fn resume(&mut self) {
        writeln!(self.child.stdin.as_ref().unwrap()).unwrap();
    }

    #[track_caller]
    pub fn next_report(&mut self) -> String {
        let mut line = String::new();
        self.reports.read_line(&mut line).unwrap();
        assert!(!line.is_empty(), "{}", self.child.wait().unwrap());
        line.trim_end().into()
    }

    #[track_caller]
    pub fn expect(&mut self, report: &str) {
        assert_eq!(self.next_report(), report);
    }

    pub fn end(mut self) {
        self.resume();
        assert!(self.child.wait().unwrap().success());
    }
}
