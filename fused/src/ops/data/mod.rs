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

//! File data: opening, reading and writing.

pub mod appends;
pub mod open;
pub mod open_cache;
pub mod read;
pub mod read_lease;
pub mod read_queue;
pub mod size;
pub mod sparse;
pub mod write;

use self::appends::Appends;
use self::open_cache::OpenCache;
use crate::state::kernel_cache::ThreadTable;
use common::fs::{Fh, InodeNo, ReqId};
use std::collections::{BTreeMap, HashMap};

#[derive(Default)]
pub(super) struct Data {
    /// The kernel cannot map a file that is open for direct I/O: Linux before 6.6.
    pub(super) cannot_map_direct: bool,
    /// The index of this mount's last SETATTR, which may have truncated a file.
    pub(super) resized_index: u64,
    pub(super) threads: ThreadTable,
    /// Inodes whose page invalidation is postponed (size.rs), and the replies that wait for it.
    pub(super) stale_page_waiters: BTreeMap<InodeNo, Vec<ReqId>>,
    pub(super) open_cache: OpenCache,
    /// The reads for the next `LeaseUse`, and the `unpinned_opens` of the last on this connection.
    pub(super) leased_reads: u32,
    pub(super) reported_unpinned: Option<i64>,
    /// Space or a quota is nearly used up, so a write waits for raftd before it is acknowledged.
    pub(super) low_space: bool,
    /// A snapshot exists, so an overwrite waits for raftd too: it may need space for a copy.
    pub(super) has_snapshots: bool,
    /// The total `control_cost` of the pending writes on the control channel.
    pub(super) control_bytes: u64,
    /// The last append that was corked (write.rs).  It may have been sent since.
    pub(super) last_corked: Option<ReqId>,
    pub(super) appends: Appends,
    /// Files opened by MKNOD on OpenBSD: the creating thread, the handle, and its timer's ID.
    pub(super) preopened: HashMap<InodeNo, (u32, Fh, ReqId)>,
}
