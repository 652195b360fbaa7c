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

//! The state of a file that is open for reading and writing on Linux, and so may have a mapping that
//! changes its pages (ops/data/writeback.rs).

use super::{Inode, Inodes};
use crate::state::page_versions::PageVersions;
use crate::state::pending::Pending;
use common::fs::InodeNo;

/// It lasts until the file's last handle is closed.
pub struct Mappable<W> {
    pub pages: PageVersions,
    /// A task waits to advance the base of `pages`.
    pub is_advancing: bool,
    /// The writebacks that the kernel has sent, and that are not answered yet.
    pub writebacks: Pending<W>,
    /// The number of unlocks and seeks that have the kernel write its pages back.
    pub flushes: u32,
    /// The data version when the file was opened, or taken over.
    pub opened_at: u64,
    /// raftd has been sent `WroteBack`, and awaits `MappingClosed`.
    pub is_reported: bool,
}

impl<W> Inode<W> {
    pub fn mappable(&mut self) -> Option<&mut Mappable<W>> {
        self.active.as_mut()?.mappable.as_deref_mut()
    }

    /// Records that the file may be mapped from now on, and that its pages have this `version`, if
    /// that is known.  Does nothing if it may be mapped already.
    pub fn allow_mapping(&mut self, version: Option<u64>) {
        let ino = self.ino;
        self.activate().mappable.get_or_insert_with(|| {
            Box::new(Mappable {
                pages: PageVersions::new(ino, version),
                is_advancing: false,
                writebacks: Pending::default(),
                flushes: 0,
                opened_at: version.unwrap_or(u64::MAX),
                is_reported: false,
            })
        });
    }

    /// Records the data version after a change through this mount.
    pub fn note_local_version(&mut self, version: u64) {
        self.version = Some(version);
        self.newest_version = self.newest_version.max(version);
        if let Some(remote) = self.remote() {
            remote.note_notified(version);
        }
        if let Some(file) = self.mappable() {
            file.pages.note_local_change(version);
        }
    }

    /// Records the data version after a remote change, whose pages the caller invalidates.
    pub fn note_remote_version(&mut self, version: u64) {
        self.version = self.version.map(|old| old.max(version));
        if let Some(remote) = self.remote() {
            remote.note_notified(version);
        }
        self.newest_version = self.newest_version.max(version);
        if let Some(file) = self.mappable() {
            file.pages.note_remote_change(version);
        }
    }
}

impl<W> Inodes<W> {
    pub fn mappable(&mut self, ino: InodeNo) -> Option<&mut Mappable<W>> {
        self.get(ino)?.mappable()
    }
}
