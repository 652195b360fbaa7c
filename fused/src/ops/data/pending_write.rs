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

//! What fused knows about a write until raftd has responded to it.

use crate::ops::Reply;
use crate::state::handle::Unapplied;
use common::fs::{Fh, InodeNo};

/// Whether raftd is known to have the announcement of a corked write (joining.rs).
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Confirmation {
    NotAsked,
    /// The call waits for it.
    Awaited,
    Received,
}

/// A WRITE in flight.  `reply` is None once the kernel has been answered.
pub struct PendingWrite {
    pub(super) ino: InodeNo,
    /// None for a writeback.
    pub(super) fh: Option<Fh>,
    pub(super) offset: u64,
    pub(super) len: u32,
    pub(super) append: bool,
    pub(super) is_ambiguous: bool,
    pub(super) direct: bool,
    /// It is `direct`, or has O_DIRECT.
    pub(super) bypasses_pages: bool,
    pub(super) is_masked: bool,
    pub(super) sync: bool,
    /// It was sent on the control channel.
    pub(super) on_control: bool,
    /// What it counts toward the limit of the control channel.
    pub(super) cost: u64,
    pub(super) confirmation: Confirmation,
    pub(super) reply: Option<Reply<u32>>,
    pub(super) unapplied: Option<Unapplied>,
}

impl PendingWrite {
    /// Takes the reply, to send it before the write is applied.
    pub(super) fn acknowledge(&mut self) -> Option<Reply<u32>> {
        self.unapplied
            .get_or_insert_with(|| Unapplied::new(self.ino, self.fh));
        self.reply.take()
    }

    /// The inode, and the end of the written range as the kernel sees it.
    pub(super) fn inode_and_end(&self) -> (InodeNo, u64) {
        (self.ino, self.offset.saturating_add(u64::from(self.len)))
    }

    /// Sets whether the write `counts` in `total`: with its length, and raftd's overhead for it.
    pub(super) fn count_on_control(&mut self, total: &mut u64, counts: bool) {
        *total -= self.cost;
        self.cost = u64::from(counts) * (u64::from(self.len) + 1024);
        *total += self.cost;
    }
}
