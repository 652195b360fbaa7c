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

//! Locks, threads, the boot clock and the delay before an exit.

use common::fatal;
use nix::time::{ClockId, clock_gettime};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex, MutexGuard};
use std::thread;
use std::time::Duration;

const LINGER: Duration = Duration::from_millis(500);
/// Set if the kernel is OpenBSD's.
pub static MUST_LINGER: AtomicBool = AtomicBool::new(false);
/// Set by `linger`: replies that would create a vnode now fail.
pub static EXITING: AtomicBool = AtomicBool::new(false);

/// Delays an exit while the file system is mounted; call it from a thread that serves no requests.
/// Closing the device fails all requests, and OpenBSD leaves a new vnode locked forever if its
/// first GETATTR fails.  During the delay those are answered, and no new vnodes are handed out.
pub fn linger() {
    if MUST_LINGER.load(Ordering::Relaxed) {
        EXITING.store(true, Ordering::Relaxed);
        thread::sleep(LINGER);
    }
}

/// Locks `mutex`.  Poisoning is ignored, because a panic ends the process.
pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|e| e.into_inner())
}

pub fn wait<'a, T>(condvar: &Condvar, guard: MutexGuard<'a, T>) -> MutexGuard<'a, T> {
    condvar.wait(guard).unwrap_or_else(|e| e.into_inner())
}

pub fn wait_timeout<'a, T>(
    condvar: &Condvar,
    guard: MutexGuard<'a, T>,
    timeout: Duration,
) -> MutexGuard<'a, T> {
    let woken = condvar.wait_timeout(guard, timeout);
    woken.unwrap_or_else(|e| e.into_inner()).0
}

/// The clock that fused and raftd share.  It keeps running during a suspend.
pub fn boottime() -> Duration {
    let now = clock_gettime(ClockId::CLOCK_BOOTTIME);
    now.unwrap_or_else(|e| fatal!(e, "clock_gettime")).into()
}

/// Starts a thread that is never joined.
pub fn spawn(name: &str, body: impl FnOnce() + Send + 'static) {
    if let Err(e) = thread::Builder::new().name(name.into()).spawn(body) {
        fatal!(e, "cannot start thread {name}");
    }
}
