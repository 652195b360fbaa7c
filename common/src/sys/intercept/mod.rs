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

//! Diverts calls to the C library into a handler written in safe Rust.  For glibc on 64-bit Linux.
//!
//! This is not a module of `common`: only the simulator (regress/sim) compiles it.  It stands here
//! with the other unsafe code.  A call is diverted only on a thread that has a `ThreadId`, and not
//! while that thread is `direct`, as it is inside the handler.

mod calls;
mod thread;

pub use thread::{Baton, pin_to_cpu};

use std::cell::Cell;
use std::ffi::c_int;
use std::io::{IoSlice, IoSliceMut};
use std::os::fd::RawFd;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::AtomicU32;
use std::time::Duration;

pub type ThreadId = usize;
/// The return value of a call, or its errno.
pub type Outcome = Result<usize, c_int>;
/// Makes the original call.
pub type Real<'a> = &'a dyn Fn() -> Outcome;
pub type Handler = fn(ThreadId, Call<'_, '_>, Real<'_>) -> Outcome;

/// Descriptors from here on exist only in the handler.  The real kernel rejects them.
pub const FIRST_VIRTUAL: RawFd = 1 << 24;

/// A diverted call.  Socket addresses are the bytes of a `sockaddr`.
pub enum Call<'a, 'b> {
    /// Returns nanoseconds.
    Clock(libc::clockid_t),
    Sleep(Timeout),
    Random(&'a mut [u8]),
    Pid,
    /// With the expected value.
    FutexWait(&'a AtomicU32, u32, Timeout),
    /// With the address, and the most threads to wake.
    FutexWake(usize, usize),
    /// Returns the ID of a new thread, which has this `pthread_t` and waits for this baton.
    Spawn(libc::pthread_t, &'static Baton),
    Join(libc::pthread_t),
    ThreadExit,
    /// exit(3), or a fatal signal.  If the handler returns, the real process ends.
    Exit(Option<c_int>),
    Stderr(&'a [u8]),
    Close(RawFd),
    Dup(RawFd),
    Socket(SocketCall<'a, 'b>),
    File(FileCall<'a>),
}

/// A call on virtual descriptors.
pub enum SocketCall<'a, 'b> {
    Create {
        is_nonblocking: bool,
    },
    Pair {
        is_nonblocking: bool,
        fds: &'a mut [RawFd; 2],
    },
    SetNonblocking(RawFd, bool),
    /// Makes close(2) reset the connection.
    SetZeroLinger(RawFd),
    TakeError(RawFd),
    Bind(RawFd, &'a [u8]),
    Connect(RawFd, &'a [u8]),
    Accept(RawFd, &'a mut Vec<u8>),
    Shutdown(RawFd, c_int),
    Send {
        fd: RawFd,
        data: &'a [IoSlice<'b>],
        passed: Option<RawFd>,
    },
    Receive {
        fd: RawFd,
        data: &'a mut [IoSliceMut<'b>],
        flags: c_int,
        passed: &'a mut Option<RawFd>,
    },
    Poll(&'a mut [libc::pollfd], Timeout),
    CreateEvent,
    CreateEpoll,
    /// Watches `fd` for edges, or without a token stops watching it.
    Watch {
        epoll: RawFd,
        fd: RawFd,
        token: Option<u64>,
    },
    /// Collects at most `max` tokens with their events.
    EpollWait {
        epoll: RawFd,
        max: usize,
        events: &'a mut Vec<(u64, u32)>,
        timeout: Timeout,
    },
}

/// A call on real files.  Ranges are an offset and a length.
pub enum FileCall<'a> {
    Open(&'a Path, c_int),
    MakeDir(&'a Path),
    Remove(&'a Path),
    Rename(&'a Path, &'a Path),
    Read(RawFd),
    Write(RawFd, usize, usize),
    Punch(RawFd, usize, usize),
    Allocate(RawFd, usize, usize),
    Truncate(RawFd, usize),
    Sync(RawFd),
    Space {
        total: &'a mut Space,
        free: &'a mut Space,
    },
}

/// An amount of a local file system.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Space {
    pub bytes: u64,
    pub inodes: u64,
}

#[derive(Clone, Copy)]
pub enum Timeout {
    Never,
    After(Duration),
    /// By the monotonic clock.
    At(Duration),
}

static HANDLER: OnceLock<Handler> = OnceLock::new();

thread_local! {
    static THREAD: Cell<Option<ThreadId>> = const { Cell::new(None) };
    static IS_DIRECT: Cell<bool> = const { Cell::new(false) };
}

/// Diverts the calls of this thread, which gets the ID 0, and of all its future descendants.
pub fn install(handler: Handler) {
    HANDLER.get_or_init(|| handler);
    thread::catch_fatal_signals();
    THREAD.set(Some(0));
}

/// Runs `f` with the real C library.
pub fn direct<T>(f: impl FnOnce() -> T) -> T {
    let was = IS_DIRECT.replace(true);
    let result = f();
    IS_DIRECT.set(was);
    result
}

fn is_diverted() -> bool {
    THREAD.get().is_some() && !IS_DIRECT.get()
}

fn handle(call: Call<'_, '_>, real: Real<'_>) -> Outcome {
    match (HANDLER.get(), THREAD.get()) {
        (Some(handler), Some(thread)) => direct(|| handler(thread, call, real)),
        _ => real(),
    }
}

/// Like `handle`, for a call that the real kernel never sees.
fn emulate(call: Call<'_, '_>) -> Outcome {
    handle(call, &|| Err(libc::ENOSYS))
}

/// Sets a variable of the environment.
pub fn set_variable(name: &str, value: &str) {
    // SAFETY: the simulator runs one thread at a time.
    unsafe { std::env::set_var(name, value) };
}

/// Duplicates a real descriptor that the handler was given.
pub fn duplicate(fd: RawFd) -> RawFd {
    // SAFETY: the call takes no pointer.
    unsafe { libc::dup(fd) }
}

/// Closes a real descriptor whose owner will never run again.
pub fn close_abandoned(fd: RawFd) {
    // SAFETY: the call takes no pointer.
    direct(|| unsafe { libc::close(fd) });
}

/// Ends the real process.  `std::process::exit` blocks if any thread has called it before.
pub fn terminate(status: c_int) -> ! {
    // SAFETY: the call takes no pointer.
    unsafe { libc::_exit(status) }
}

/// Makes the real kernel end the process after this many real seconds.
pub fn set_alarm(seconds: u32) {
    // SAFETY: the call takes no pointer.
    unsafe { libc::alarm(seconds) };
}
