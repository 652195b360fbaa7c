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

//! What fused tracks so that a file shows the changes of other mounts at once, and in order.

use super::{Inode, Inodes};
use common::fs::{Attr, InodeNo};
use std::ops::Range;
use std::time::Instant;

/// The state of the task that pushes the size of a growing file to the kernel (ops/data/size.rs).
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum SizePush {
    #[default]
    Idle,
    /// It has yet to ask for the size.
    Due,
    Running,
}

/// The part that only an open file on Linux needs.
#[derive(Default)]
pub struct RemoteView {
    /// The attributes that answer a GETATTR without a quorum.  None after a change.
    fallback: Option<Box<Attr>>,
    /// The newest data version that a READ has got.
    read_version: u64,
    /// fused has had the invalidations of all changes up to this data version.
    notified_version: u64,
    pub size_push: SizePush,
    /// An invalidation for which a READ has waited in vain is still blocked in the kernel.
    pub is_drop_blocked: bool,
}

impl RemoteView {
    pub fn note_read(&mut self, version: u64) {
        self.read_version = self.read_version.max(version);
    }

    pub fn note_notified(&mut self, version: u64) {
        self.notified_version = self.notified_version.max(version);
    }

    /// The version of data that has been read, if its invalidations have yet to arrive.
    pub fn unnotified(&self) -> Option<u64> {
        Some(self.read_version).filter(|read| *read > self.notified_version)
    }

    /// Forgets the attributes and versions, which may be those of lost changes (`ahead yes`).
    pub(super) fn reset(&mut self) {
        *self = RemoteView {
            size_push: self.size_push,
            ..RemoteView::default()
        };
    }
}

impl<W> Inode<W> {
    pub fn remote(&mut self) -> Option<&mut RemoteView> {
        self.active.as_mut().map(|active| &mut active.remote)
    }

    /// Keeps the newest attributes of an open file for `fallback`, if they may be cached.  Others may
    /// show another mount's uncommitted change (`ahead yes`).
    pub fn keep_fallback(&mut self, attr: &Attr) {
        let may_keep = self.is_granted && self.is_open() && !self.has_pending();
        if let Some(remote) = self.remote().filter(|_| may_keep) {
            remote.fallback = Some(Box::new(attr.clone()));
        }
    }

    pub(super) fn forget_fallback(&mut self) {
        if let Some(remote) = self.remote() {
            remote.fallback = None;
        }
    }

    /// The attributes of an open file, if fused has them and has been notified of no change since.
    pub fn fallback(&self) -> Option<&Attr> {
        self.active.as_ref()?.remote.fallback.as_deref()
    }

    /// Before the first remote change of a settled file is recorded: the kernel has its true size.
    pub fn note_exact_size(&mut self) {
        let cache = &mut self.kernel_cache;
        if !cache.is_uncacheable() && cache.is_settled(Instant::now()) {
            cache.raise_min_size(self.size);
        }
    }
}

impl<W> Inodes<W> {
    pub fn is_open(&self, ino: InodeNo) -> bool {
        self.table.get(&ino).is_some_and(|inode| inode.is_open())
    }

    pub fn open_files(&self) -> impl Iterator<Item = InodeNo> + '_ {
        let open = self.table.iter().filter(|(_, inode)| inode.is_open());
        open.map(|(ino, _)| *ino)
    }

    /// Records that raftd has recalled the contents of the inodes in `range`.  Returns those that
    /// are not directories.
    pub fn end_content_grants(&mut self, range: Range<InodeNo>) -> Vec<InodeNo> {
        let end = |(ino, inode): (&InodeNo, &mut Box<Inode<W>>)| {
            inode.is_granted = false;
            (!inode.is_dir()).then_some(*ino)
        };
        self.table.range_mut(range).filter_map(end).collect()
    }
}
