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

//! Signal handling for a poll loop: the handler sets a flag and wakes the loop through a pipe.

use nix::fcntl::OFlag;
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, sigaction};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};

pub use nix::sys::signal::Signal;

/// Above every signal that has a name.
const NSIG: usize = 64;

static PENDING: [AtomicBool; NSIG] = [const { AtomicBool::new(false) }; NSIG];
/// The write end, never closed: a handler may run at any time.
static WAKE: OnceLock<OwnedFd> = OnceLock::new();
static WAKE_FD: AtomicI32 = AtomicI32::new(-1);

/// Marks the signal as pending and wakes the poll loop through the pipe, preserving errno.
extern "C" fn handler(signal: libc::c_int) {
    if let Some(pending) = PENDING.get(signal as usize) {
        pending.store(true, Ordering::SeqCst);
    }
    let errno = nix::Error::last_raw();
    // SAFETY: write(2) is async-signal-safe, and reads one byte of a constant.  If the pipe is
    // full, the loop wakes anyway.
    unsafe { libc::write(WAKE_FD.load(Ordering::SeqCst), [0u8].as_ptr().cast(), 1) };
    nix::Error::set_raw(errno);
}

/// Whether the handler has seen `signal` since the last call.  Clears that flag.
fn take_pending(signal: Signal) -> bool {
    let pending = PENDING.get(signal as usize);
    pending.is_some_and(|pending| pending.swap(false, Ordering::SeqCst))
}

/// The signals that a process handles in its loop.
#[derive(Debug)]
pub struct Signals {
    wake: OwnedFd,
    signals: Vec<Signal>,
}

impl Signals {
    /// Installs the handler for `signals` and unblocks them.  Fails if called twice in a process.
    pub fn new(signals: &[Signal]) -> io::Result<Signals> {
        let (wake, tx) = nix::unistd::pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        let tx_fd = tx.as_raw_fd();
        WAKE.set(tx).map_err(|_| io::ErrorKind::AlreadyExists)?;
        WAKE_FD.store(tx_fd, Ordering::SeqCst);
        let handler = SigHandler::Handler(handler);
        let action = SigAction::new(handler, SaFlags::SA_RESTART, SigSet::empty());
        for signal in signals {
            // SAFETY: the handler calls only async-signal-safe functions.
            unsafe { sigaction(*signal, &action)? };
        }
        SigSet::from_iter(signals.iter().copied()).thread_unblock()?;
        let signals = signals.to_vec();
        Ok(Signals { wake, signals })
    }

    /// Returns the signals that have arrived since the last call, each once.
    pub fn take(&mut self) -> Vec<Signal> {
        let mut buf = [0; 64];
        while matches!(nix::unistd::read(&self.wake, &mut buf), Ok(n) if n > 0) {}
        let signals = self.signals.iter().copied();
        signals.filter(|signal| take_pending(*signal)).collect()
    }
}

/// Readable when a signal has arrived.
impl AsFd for Signals {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.wake.as_fd()
    }
}

/// Blocks `signals` during `exec`, so that they wait for the next program's `Signals::new`.  That
/// includes those that have arrived but were not taken.  The caller must be single-threaded.
pub fn defer<T>(signals: &[Signal], exec: impl FnOnce() -> T) -> io::Result<T> {
    let set = SigSet::from_iter(signals.iter().copied());
    set.thread_block()?;
    for signal in signals.iter().filter(|signal| take_pending(**signal)) {
        // A process can always signal itself.
        let _ = nix::sys::signal::kill(nix::unistd::getpid(), *signal);
    }
    let failure = exec();
    set.thread_unblock()?;
    Ok(failure)
}

/// Restores the default action.  A forked child must do this unless it execs, or the handler would
/// write to a descriptor number that has been reused.
pub fn default(signal: Signal) -> io::Result<()> {
    let action = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: no handler is installed.
    unsafe { sigaction(signal, &action)? };
    Ok(())
}

pub fn ignore(signal: Signal) -> io::Result<()> {
    let action = SigAction::new(SigHandler::SigIgn, SaFlags::empty(), SigSet::empty());
    // SAFETY: no handler is installed.
    unsafe { sigaction(signal, &action)? };
    Ok(())
}

pub fn is_ignored(signal: Signal) -> bool {
    // SAFETY: all zeros are a valid sigaction, and the call only writes that one.
    unsafe {
        let mut action: libc::sigaction = std::mem::zeroed();
        libc::sigaction(signal as libc::c_int, std::ptr::null(), &mut action);
        action.sa_sigaction == libc::SIG_IGN
    }
}

/// Takes the default action of a handled signal, and keeps the handler for the time after a stop.
pub fn act_by_default(signal: Signal) -> io::Result<()> {
    let action = SigAction::new(SigHandler::SigDfl, SaFlags::empty(), SigSet::empty());
    // SAFETY: no handler is installed.
    let handled = unsafe { sigaction(signal, &action)? };
    // Both reach the calling thread before they return, and need only "stdio".
    #[cfg(target_os = "linux")]
    let sent = nix::sys::signal::raise(signal);
    #[cfg(not(target_os = "linux"))]
    let sent = nix::sys::signal::kill(nix::unistd::getpid(), signal);
    // SAFETY: this action was installed before.
    unsafe { sigaction(signal, &handled)? };
    Ok(sent?)
}

/// Replaces musl's abort(3), for Rust's library and for LMDB.  That one uses tkill(2), which
/// seccomp.rs can allow only for the main thread.  Any other thread would die of SIGSEGV instead,
/// with all signals blocked, so that no handler (fault.rs) would run.
#[cfg(target_env = "musl")]
#[unsafe(no_mangle)]
extern "C" fn abort() -> ! {
    let raise = || {
        let _ = SigSet::from(Signal::SIGABRT).thread_unblock();
        // SAFETY: these calls take only numbers.
        unsafe {
            libc::syscall(
                libc::SYS_tgkill,
                libc::getpid(),
                libc::gettid(),
                libc::SIGABRT,
            )
        };
    };
    raise();
    // The signal is ignored, or its handler has returned.
    let _ = default(Signal::SIGABRT);
    raise();
    // SAFETY: _exit(2) may be called at any time.
    unsafe { libc::_exit(127) }
}
