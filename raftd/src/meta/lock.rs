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

//! The reader-writer lock that protects the overlays.

use crate::env::task::off_runtime;
use crate::util::{Mutex, RwLock, RwLockReadGuard, RwLockWriteGuard};
use std::hint::spin_loop;
use std::sync::atomic::{AtomicUsize, Ordering};

/// Attempts to take the lock before the thread blocks.
const SPINS: usize = 100;

/// A reader-writer lock whose readers cannot starve a writer, nor its waiters block the runtime.
#[derive(Default)]
pub(super) struct FairLock<T> {
    inner: RwLock<T>,
    /// A waiting writer holds `turnstile` and counts in `writers`; new readers queue behind it.
    /// Otherwise a reader in a loop would retake the lock each time before the writer wakes.
    turnstile: Mutex<()>,
    writers: AtomicUsize,
}

impl<T> FairLock<T> {
    /// Locks for reading, after any writer that is already waiting.
    pub fn shared(&self) -> RwLockReadGuard<'_, T> {
        if self.writers.load(Ordering::Relaxed) > 0 {
            // A waiting writer holds the turnstile, so passing through it lets that writer go
            // first.
            let turnstile = &self.turnstile;
            drop(acquire(|| turnstile.try_lock(), || turnstile.lock()));
        }
        acquire(|| self.inner.try_read(), || self.inner.read())
    }

    /// Locks for writing.  While this waits, it holds the turnstile to keep new readers out.
    pub fn exclusive(&self) -> RwLockWriteGuard<'_, T> {
        let wait = || {
            self.writers.fetch_add(1, Ordering::Relaxed);
            let _first = self.turnstile.lock();
            let inner = self.inner.write();
            self.writers.fetch_sub(1, Ordering::Relaxed);
            inner
        };
        acquire(|| self.inner.try_write(), wait)
    }
}

/// Spins on `attempt`, then blocks in `wait`.  The lock is usually free within microseconds, but a
/// large entry holds it for milliseconds, and heartbeats must not wait for that.
fn acquire<G>(attempt: impl Fn() -> Option<G>, wait: impl FnOnce() -> G) -> G {
    for _ in 0..SPINS {
        match attempt() {
            Some(guard) => return guard,
            None => spin_loop(),
        }
    }
    off_runtime(wait)
}
