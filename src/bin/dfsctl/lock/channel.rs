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

//! The socket between dfsctl and its guard.  The messages come in this order:
//!
//! | from    | bytes | meaning                                          |
//! | ------- | ----- | ------------------------------------------------ |
//! | guard   |     8 | the lock is held, with this fencing token        |
//! | command |     4 | its process ID, sent before exec                 |
//! | guard   |     1 | the command may start                            |
//! | dfsctl  |     1 | the command has ended; what to do with the `Rest` |

use common::proc::{self, Pid};
use common::sys::process::job;
use common::sys::signal::Signal;
use std::io::Read;
use std::os::unix::net::UnixStream;

/// What becomes of the processes that the command has left in its process group.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Rest {
    /// They are meant to go on without the lock.
    Leave,
    /// They have had SIGTERM, and must end before the lock is released.
    Await,
    /// They need SIGTERM first.
    Terminate,
}

impl Rest {
    pub fn decode(byte: u8) -> Option<Rest> {
        let all = [Rest::Leave, Rest::Await, Rest::Terminate];
        all.into_iter().find(|rest| *rest as u8 == byte)
    }
}

/// Reads exactly `N` bytes.  Returns None if the other side has closed the socket.
pub fn receive<const N: usize>(mut socket: &UnixStream) -> Option<[u8; N]> {
    let mut bytes = [0; N];
    socket.read_exact(&mut bytes).ok().map(|()| bytes)
}

/// The processes of the command, as kill(2) names them.
#[derive(Clone, Copy)]
pub struct Processes(pub Pid);

impl Processes {
    /// Names the command's whole process group if it has its own, and otherwise only its first
    /// process.
    pub fn new(command: Pid, has_own_group: bool) -> Processes {
        if has_own_group {
            Processes(Pid::from_raw(-command.as_raw()))
        } else {
            Processes(command)
        }
    }

    pub fn signal(self, signal: Signal) {
        // SIGCONT lets a stopped process act on the signal.  The processes may have exited.
        for signal in [signal, Signal::SIGCONT] {
            let _ = proc::kill(self.0, signal);
        }
    }

    pub fn exist(self) -> bool {
        job::exists(self.0)
    }
}
