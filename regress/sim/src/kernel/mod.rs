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

//! The simulated kernel of all hosts.  It handles the calls that `intercept` diverts.
//!
//! | Module | Job |
//! | --- | --- |
//! | `sched` | runs one thread at a time; timers |
//! | `clock` | the clocks of each host |
//! | `process` | processes, their descriptors and their deaths |
//! | `socket`, `poll` | stream sockets; waiting for them |
//! | `net` | carries TCP segments between hosts; network faults |
//! | `disk` | file calls; disk faults |
//! | `space` | the blocks and inodes in use on a disk |
//! | `image` | what a disk holds after a power loss |
//! | `inodes` | sync(2) on OpenBSD, and the new files that fsck(8) discards without it |
//!
//! Host 0 and process 0 are the test harness, to which no fault happens.

pub mod clock;
pub mod disk;
mod image;
pub mod inodes;
pub mod net;
mod poll;
pub mod process;
pub mod sched;
mod socket;
mod space;

use crate::intercept::{self, Call, Outcome, Real, ThreadId, direct};
use crate::random;
use crate::time::advance_to;
use std::sync::{LazyLock, Mutex};
use std::time::Duration;

pub use crate::time::{now, stamp};

pub type Pid = usize;
pub const HARNESS: Pid = 0;

type SocketId = usize;

const HOSTS: usize = 16;
/// The simulated time that each call takes, so that a loop on the clock ends.
const CALL_TIME: Duration = Duration::from_nanos(200);

static KERNEL: LazyLock<Mutex<Kernel>> = LazyLock::new(Mutex::default);

#[derive(Default)]
struct Kernel {
    sched: sched::Scheduler,
    clocks: [clock::Clock; HOSTS],
    processes: process::Table,
    sockets: Vec<socket::Socket>,
    net: net::Network,
    disks: [disk::Disk; HOSTS],
    inodes: [inodes::NewInodes; HOSTS],
    is_openbsd: bool,
}

/// From now on, the calling thread and its descendants run in the simulation.
pub fn boot(is_openbsd: bool) {
    with(|k| k.is_openbsd = is_openbsd);
    intercept::install(dispatch);
}

/// Names the running thread, for the trace.
pub fn caller() -> String {
    let (host, pid) = with(|k| (k.me().host, k.me().pid));
    let thread = std::thread::current();
    match (host, pid) {
        (0, _) => thread.name().unwrap_or("-").into(),
        (_, HARNESS) => format!("h{host} {}", thread.name().unwrap_or("-")),
        _ => format!("h{host} raftd"),
    }
}

/// Runs `f` on the kernel's state.  `f` must not block.
fn with<T>(f: impl FnOnce(&mut Kernel) -> T) -> T {
    direct(|| f(&mut KERNEL.try_lock().expect("one thread runs at a time")))
}

fn dispatch(thread: ThreadId, call: Call<'_, '_>, real: Real<'_>) -> Outcome {
    // An eprintln! that is added for debugging must not change the run.
    if !matches!(call, Call::Stderr(_)) {
        advance_to(now() + CALL_TIME);
    }
    match call {
        Call::Clock(clock) => Ok(with(|k| k.my_clock().read(clock)).as_nanos() as usize),
        Call::Sleep(timeout) => {
            sched::wait(&[], timeout);
            Ok(0)
        }
        Call::Random(bytes) => {
            random::fill(bytes);
            Ok(bytes.len())
        }
        Call::Pid => Ok(with(|k| k.me().pid) + 1),
        Call::FutexWait(word, expected, timeout) => sched::futex_wait(word, expected, timeout),
        Call::FutexWake(address, most) => Ok(sched::futex_wake(address, most)),
        Call::Spawn(handle, baton) => Ok(with(|k| k.add_thread(handle, baton))),
        Call::Join(handle) => {
            sched::join(handle);
            real()
        }
        Call::ThreadExit => {
            sched::exit(thread);
            Ok(0)
        }
        Call::Exit(signal) => process::exit(signal),
        Call::Stderr(bytes) => {
            process::log(String::from_utf8_lossy(bytes).trim_end());
            Ok(bytes.len())
        }
        Call::Close(fd) => {
            if with(|k| k.close(fd)) {
                Ok(0)
            } else {
                real()
            }
        }
        Call::Dup(fd) => Ok(with(|k| k.duplicate(fd, k.me().pid)) as usize),
        Call::Socket(call) => socket::dispatch(call),
        Call::File(call) => disk::dispatch(call, real),
    }
}
