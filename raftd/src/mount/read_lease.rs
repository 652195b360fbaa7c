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

//! Shares this node's read lease (raft/read_lease/) with fused, which then opens unchanged files
//! and reports missing names without a request.
//!
//! On a follower, an open and each component of its path can still cost a round trip: after an idle
//! period, and for up to two seconds after another node has changed that file or directory.
//! Snapshots, administration and changes to other files can also briefly slow reads.

use super::Client;
use crate::fs::inode_set::InodeSet;
use bytes::Bytes;
use common::msg::RaftdToFused;

/// A lease with more excluded ranges is not shared.  Each takes up to 20 bytes of the message.
const RANGES_MAX: usize = 4096;

impl Client {
    /// Shares this node's read lease with fused, if the mount may have it, so that fused can open
    /// unchanged files and report missing names by itself.  Call it after a read barrier: the
    /// invalidations up to the lease's index are then queued, and precede the message.
    pub(super) fn share_read_lease(&self) {
        let mounts = &self.mounts;
        let is_live_tree = !self.conf.dirty && self.conf.snapshots.is_none();
        let may_share = is_live_tree && self.reads_directly() && self.is_ready();
        if !may_share || self.root().is_none() || *mounts.evicted.borrow() {
            return;
        }
        let Some(share) = mounts.read_barrier.share_lease(self.id, &mounts.proposer) else {
            return;
        };
        let mut except = share.except;
        // These include the writes that are not proposed yet.
        except.add(&InodeSet::of(mounts.pending_inodes()));
        let except = self.to_local_set(except);
        if except.ranges() <= RANGES_MAX {
            let until = share.until;
            let except = except.into_ranges();
            let lease = RaftdToFused::ReadLease { until, except };
            self.control.send(&lease, Some(share.pipe), Bytes::new());
        }
    }
}
