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

//! A thread that removes the addresses of a service when their lease ends.
//!
//! On OpenBSD, a waiting mount can block the main thread in any exec(2) or path lookup, and a cut
//! makes mounts wait (src/kernel_locks.rs).  So this thread, and any holder of its lock, calls only
//! `address::add`, `extend` and `remove`, and does not log.

use super::clock::{CLOCK_POLL, now};
use common::service::Address;
use common::sys::address;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use std::{io, thread};

/// An address that dfsd has added, with its interface.
pub type Added = (Address, String);

#[derive(Default)]
struct Lease {
    /// Empty once they are removed.
    addresses: Vec<Added>,
    /// On the boot clock.
    until: Duration,
}

#[derive(Default)]
pub struct Expiry {
    lease: Mutex<Lease>,
    changed: Condvar,
}

impl Expiry {
    pub fn start() -> io::Result<Arc<Expiry>> {
        let expiry = Arc::new(Expiry::default());
        let shared = expiry.clone();
        thread::Builder::new().spawn(move || shared.run())?;
        Ok(expiry)
    }

    /// Has `addresses` removed at `until`, in place of those of an earlier call.
    pub fn set(&self, addresses: &[Added], until: Duration) {
        let addresses = addresses.into();
        *self.lock() = Lease { addresses, until };
        self.changed.notify_one();
    }

    /// Calls `add` unless the lease has ended, so that no address is added after its removal.
    pub fn while_leased(&self, add: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        let lease = self.lock();
        if lease.until <= now() {
            return Err(io::Error::other("the lease has ended"));
        }
        add()
    }

    fn lock(&self) -> MutexGuard<'_, Lease> {
        self.lease.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        loop {
            let is_idle = |lease: &mut Lease| lease.addresses.is_empty();
            let lease = self.changed.wait_while(self.lock(), is_idle);
            let mut lease = lease.unwrap_or_else(PoisonError::into_inner);
            let left = lease.until.checked_sub(now());
            if left.is_none() {
                let stays = |(it, interface): &Added| address::remove(interface, it.ip).is_err();
                lease.addresses.retain(stays);
            }
            let pause = left.map_or(CLOCK_POLL, |left| left.min(CLOCK_POLL));
            drop(self.changed.wait_timeout(lease, pause));
        }
    }
}
