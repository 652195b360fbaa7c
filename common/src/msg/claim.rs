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

//! The identity of a mount, and the state that it keeps from one connection to raftd to the next.

use crate::fs::{InodeNo, MountRoot};
use serde::{Deserialize, Serialize};

/// Identifies one kernel mount for as long as it lives, across restarts of all processes.  It is
/// the mount's ID in the lock table, where the numbers from 2^63 on belong to dfsctl and hooks.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MountKey(pub u64);

impl MountKey {
    pub const FIRST: MountKey = MountKey(1 << 32);
}

/// Something that a mount got before it connected, and still relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Claim {
    /// The kernel knows the inode.
    Known(InodeNo),
    /// The inode has this many pins.
    Pinned(InodeNo, u32),
    /// The owner has requested locks on the inode, and with `holds` relies on at least one.
    Lock {
        ino: InodeNo,
        owner: u64,
        holds: bool,
    },
    /// Repeats `RaftdToFused::SnapshotSlot`.
    SnapshotSlot { slot: u16, id: u64 },
    /// No Drain has completed since this LockLost, so changes made under the lock may follow.
    LostLock { ino: InodeNo, owner: u64 },
    /// The owner's Unlock was sent behind writes that are still unanswered, and need the lock.
    Unlocking { ino: InodeNo, owner: u64 },
    /// Repeats `RaftdToFused::Root`.
    Root(MountRoot),
    /// fused gives long TTLs behind gates (fused/src/ops/names/linux/gate.rs), and answers Recall.
    Gates,
}
