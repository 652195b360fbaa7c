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

//! Names: lookups, directory listings, and the operations that change directory entries.

pub mod dentries;
pub mod dentry_table;
pub mod dir_streams;
pub mod dir_tree;
pub mod dotdot;
pub mod estale;
pub mod existing;
pub mod follow;
pub mod lookup;
pub mod lookup_pins;
pub mod lookup_process;
pub mod lookup_requests;
pub mod name_cache;
pub mod namespace;
pub mod open_parents;
pub mod readdir;
pub mod resolve;
pub mod retry;
pub mod revalidate;
pub mod stale_dentries;
pub mod stale_lookup;

use self::dentry_table::Dentries;
use self::dir_streams::DirStreams;
use self::estale::EstaleRetries;
use self::lookup_pins::LookupPins;
use self::lookup_requests::LookupProcess;
use self::name_cache::NameCache;
use self::open_parents::OpenParents;
use self::stale_dentries::StaleDentries;
use std::collections::HashMap;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Names {
    pub(super) dir_streams: DirStreams,
    pub(super) dentries: Dentries,
    pub(super) lookup_process: LookupProcess,
    pub(super) stale_dentries: StaleDentries,
    /// How many remote removals of a name raftd has reported.
    pub(super) lost_name_count: u64,
    pub(super) estale: EstaleRetries,
    pub(super) name_cache: NameCache,
    pub(super) open_parents: OpenParents,
    pub(super) lookup_pins: LookupPins,
    /// The threads that have lately resolved a name without a quorum, and until when that counts.
    pub(super) unverified: HashMap<u32, Instant>,
}
