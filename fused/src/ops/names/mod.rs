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
pub mod existing;
pub mod follow;
pub mod lookup;
pub mod lookup_pins;
pub mod lookup_process;
pub mod lookup_requests;
pub mod name_cache;
pub mod namespace;
pub mod open_parents;
mod pins;
pub mod readdir;
pub mod resolve;
mod walks;

use self::dentry_table::Dentries;
use self::dir_streams::DirStreams;
use self::lookup_pins::LookupPins;
use self::lookup_requests::LookupProcess;
use self::name_cache::NameCache;
use self::open_parents::OpenParents;
use self::walks::Walks;
use common::fs::InodeNo;

#[derive(Default)]
pub(super) struct Names {
    pub(super) dir_streams: DirStreams,
    pub(super) dentries: Dentries,
    pub(super) lookup_process: LookupProcess,
    pub(super) name_cache: NameCache,
    pub(super) open_parents: OpenParents,
    pub(super) lookup_pins: LookupPins,
    pub(super) walks: Walks,
}

impl Names {
    /// Keeps the pin that a lookup has taken until `end_pinned_request`.  False if there is none.
    pub fn begin_pinned_request(&mut self, ino: InodeNo) -> bool {
        self.lookup_pins.begin_request(ino)
    }

    pub fn end_pinned_request(&mut self, ino: InodeNo) {
        self.lookup_pins.end_request(ino);
    }
}
