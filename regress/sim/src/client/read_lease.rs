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

//! The attributes that fused would use for an open under a read lease.  It follows
//! state/{open_cache,read_lease}.rs in fused, but keeps no pins.

use common::fs::{Attr, InodeNo};
use common::msg::{FsRep, RaftdToFused};
use common::sys::socket::has_writer;
use std::collections::BTreeMap;
use std::ops::Range;
use std::os::fd::{AsFd, OwnedFd};
use std::time::Duration;

#[derive(Default)]
pub struct OpenCache {
    lease: Option<(Duration, Vec<Range<u64>>, OwnedFd)>,
    /// The result of each file's last open, and its log index.
    opened: BTreeMap<InodeNo, (Attr, u64)>,
    /// The index of the last known change to each file, and to any.
    changed: BTreeMap<InodeNo, u64>,
    all_changed: u64,
}

impl OpenCache {
    /// Call it for each message.  `is_own_change` marks the reply to a mutation.
    pub fn note(&mut self, msg: &RaftdToFused, fd: Option<OwnedFd>, is_own_change: bool) {
        match msg {
            RaftdToFused::ReadLease { until, except } => {
                self.lease = fd.map(|pipe| (*until, except.clone(), pipe));
            }
            RaftdToFused::InvalInode { ino, index, .. } => self.note_change(*ino, *index),
            RaftdToFused::InvalAll { .. } | RaftdToFused::Resumed { .. } => self.opened.clear(),
            RaftdToFused::Rep { index, result, .. } => match result {
                Ok(FsRep::Opened { attr, .. }) => {
                    self.opened.insert(attr.ino, (attr.clone(), *index));
                }
                Ok(FsRep::Written { attr, .. }) => self.note_change(attr.ino, *index),
                _ if is_own_change => self.all_changed = self.all_changed.max(*index),
                _ => {}
            },
            _ => {}
        }
    }

    fn note_change(&mut self, ino: InodeNo, index: u64) {
        let changed = self.changed.entry(ino).or_default();
        *changed = index.max(*changed);
        self.opened.remove(&ino);
    }

    pub fn open(&self, ino: InodeNo, now: Duration) -> Option<Attr> {
        let (until, except, pipe) = self.lease.as_ref()?;
        let (attr, index) = self.opened.get(&ino)?;
        let changed = self.changed.get(&ino).copied().unwrap_or(0);
        let is_current = *index >= changed.max(self.all_changed) && attr.nlink > 0;
        let is_covered = !except.iter().any(|range| range.contains(&ino.0));
        let is_valid = now < *until && has_writer(pipe.as_fd());
        (is_current && is_covered && is_valid).then(|| attr.clone())
    }
}
