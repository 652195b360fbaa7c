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

//! Cluster-wide file locks.

pub mod acquire;
pub mod exec;
pub mod owners;
pub mod unlock;

use self::acquire::LockWaiter;
use self::owners::LockOwners;
use super::Wake;
use crate::state::saved::Saved;
use common::fs::{InodeNo, ReqId};
use std::collections::HashMap;
use std::time::Duration;

#[derive(Default)]
pub(super) struct Locks {
    /// Callbacks that wait for an inode's timed-out mutations, which may still be applied.
    pub(super) late_waiters: HashMap<InodeNo, Vec<Wake>>,
    /// The inode and owner of each LockLost that is not acknowledged yet.
    pub(super) lost: Vec<(InodeNo, u64)>,
    pub(super) owners: LockOwners<Wake>,
    /// The blocking lock requests, by the kernel's request ID.
    pub(super) waiters: HashMap<u64, LockWaiter>,
    /// The deferred answers to `AwaitUnlocks` that wait for a RELEASE of the inode.
    pub(super) release_waiters: HashMap<InodeNo, Vec<ReqId>>,
    /// The end of the lease on the locks, on the boot clock.  None once an outage has outlasted it.
    pub(super) lease: Option<(Duration, Saved)>,
}
