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

//! The files that fused can open by itself under a read lease.
//!
//! An entry keeps one pin in raftd, which any number of handles share.  So it stays, even when it
//! is outdated, until those handles are closed.  Pins of one inode are interchangeable.

use crate::state::backing::Backing;
use common::fs::{Attr, BLOCK, INLINE_MAX, InodeNo};
use common::msg::CHECKSUMS_AT_OPEN;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

/// The largest file that is cached.  All its checksums come with the open.
const SIZE_MAX: u64 = CHECKSUMS_AT_OPEN * BLOCK;
/// An entry that has not been opened for this long is dropped.
const IDLE_MAX: Duration = Duration::from_secs(10);

/// raftd's response to an open, valid as of log `index`.
#[derive(Clone)]
pub struct OpenedFile {
    pub attr: Attr,
    pub index: u64,
    pub backing: Option<Arc<Backing>>,
}

struct Entry {
    /// None once the file has changed.
    file: Option<OpenedFile>,
    /// The data of a file that has no backing file.  Only for OpenBSD, which caches none.
    data: Option<Arc<[u8]>>,
    /// The number of handles that have no pin of their own.
    sharers: u32,
    opened_at: Instant,
}

#[derive(Default)]
pub struct OpenCache {
    entries: BTreeMap<InodeNo, Entry>,
    capacity: usize,
    /// A response from before this log index has been overtaken by a change.
    min_index: u64,
}

impl OpenCache {
    pub fn new(capacity: usize) -> OpenCache {
        OpenCache {
            capacity,
            ..OpenCache::default()
        }
    }

    pub fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Caches raftd's response to an open, if it is current, of a small regular file, and there is
    /// room.  A new entry takes over the response's pin, which the handle being opened then shares.
    pub fn insert(&mut self, file: &OpenedFile) {
        let attr = &file.attr;
        let is_suitable = attr.is_file() && attr.nlink > 0 && attr.size <= SIZE_MAX;
        let has_room = self.entries.len() < self.capacity || self.entries.contains_key(&attr.ino);
        if !is_suitable || !has_room || file.index < self.min_index {
            return;
        }
        let sharers = self.entries.get(&attr.ino).map_or(1, |old| old.sharers);
        let entry = Entry {
            file: Some(file.clone()),
            data: None,
            sharers,
            opened_at: Instant::now(),
        };
        self.entries.insert(attr.ino, entry);
    }

    /// The entry of `ino`, unless the file has changed since it was cached.
    fn current(&mut self, ino: InodeNo) -> Option<&mut Entry> {
        let entry = self.entries.get_mut(&ino)?;
        entry.file.is_some().then_some(entry)
    }

    /// Opens an unchanged file if it `is_leased`.  The handle shares the entry's pin.
    pub fn open(&mut self, ino: InodeNo, is_leased: impl FnOnce() -> bool) -> Option<OpenedFile> {
        let entry = self.current(ino).filter(|_| is_leased())?;
        entry.sharers += 1;
        entry.opened_at = Instant::now();
        entry.file.clone()
    }

    /// Gives up one handle's share in the pin that the entry of `ino` keeps.  Returns false if no
    /// handle shares it: the caller must then release a pin of its own in raftd.
    pub fn unshare(&mut self, ino: InodeNo) -> bool {
        let entry = self.entries.get_mut(&ino).filter(|entry| entry.sharers > 0);
        entry.map(|entry| entry.sharers -= 1).is_some()
    }

    /// Stores `data`, read from offset 0 as of log `index`, if that is all of a small file.
    pub fn set_data(&mut self, ino: InodeNo, data: &[u8], index: u64) {
        let is_whole =
            |file: &OpenedFile| file.attr.size == data.len() as u64 && file.index <= index;
        if let Some(entry) = self.current(ino).filter(|_| data.len() <= INLINE_MAX) {
            entry.data = entry
                .file
                .as_ref()
                .is_some_and(is_whole)
                .then(|| data.into());
        }
    }

    pub fn data(&mut self, ino: InodeNo) -> Option<Arc<[u8]>> {
        self.current(ino)?.data.clone()
    }

    /// Marks `ino` as changed.
    pub fn invalidate(&mut self, ino: InodeNo) {
        if let Some(entry) = self.entries.get_mut(&ino) {
            entry.file = None;
        }
    }

    /// Marks all files as changed at log `index`.
    pub fn invalidate_all(&mut self, index: u64) {
        self.min_index = self.min_index.max(index);
        self.entries
            .values_mut()
            .for_each(|entry| entry.file = None);
    }

    /// Drops the unshared entries that are outdated or unused.  Returns their inodes, to unpin.
    pub fn sweep(&mut self, now: Instant) -> Vec<InodeNo> {
        let mut dropped = Vec::new();
        self.entries.retain(|ino, entry| {
            let is_unused = now.saturating_duration_since(entry.opened_at) > IDLE_MAX;
            entry.file.take_if(|_| is_unused);
            let is_kept = entry.file.is_some() || entry.sharers > 0;
            if !is_kept {
                dropped.push(*ino);
            }
            is_kept
        });
        dropped
    }

    /// How many more handles are open than raftd can tell from its pins: each entry has one pin,
    /// however many handles share it.  Entries without handles can make this negative.
    pub fn unpinned_opens(&self) -> i64 {
        let unpinned = |entry: &Entry| i64::from(entry.sharers) - 1;
        self.entries.values().map(unpinned).sum()
    }
}
