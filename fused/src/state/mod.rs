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

//! The bookkeeping of a mount.  Nothing here talks to the kernel or to raftd; the only I/O is on
//! backing files and the read lease's pipe.

pub mod access;
pub mod attr_readers;
pub mod backing;
pub mod byte_ranges;
pub mod changes;
pub mod checksum_cache;
pub mod checksums;
pub mod handle;
pub mod inode;
pub mod invalidate;
pub mod kernel_cache;
pub mod latency;
pub mod page_reads;
pub mod page_versions;
pub mod pending;
pub mod read_lease;
pub mod readahead;
pub mod saved;
pub mod size_bounds;
pub mod ttl;

use std::time::Duration;

/// What a change outdates in fused's own cache of an inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outdated {
    Attrs,
    /// The readahead data too.
    AttrsAndData,
}

impl Outdated {
    /// For a change of the attributes and, if `offset` is set, of the data from there on.
    pub fn with_data_from(offset: Option<u64>) -> Outdated {
        match offset {
            Some(_) => Outdated::AttrsAndData,
            None => Outdated::Attrs,
        }
    }
}

/// The TTL behind gates, and on mounts that need no lease: `dirty` ones, and those of snapshots.
pub const TTL: Duration = Duration::from_secs(3600);
/// The TTL where invalidation is unreliable, as for names if fused cannot make them expire.
pub const SHORT_TTL: Duration = Duration::from_secs(1);
