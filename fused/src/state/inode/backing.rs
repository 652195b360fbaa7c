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

//! The backing files of open inodes, of which only a limited number stay open.

use super::{Active, Inodes};
use crate::state::backing::Backing;
use common::fs::InodeNo;
use std::sync::Arc;

impl<W> Inodes<W> {
    /// Stores the backing file of an open inode.  At the limit, closes one not read recently.
    pub fn set_backing(&mut self, ino: InodeNo, backing: Arc<Backing>) {
        let Some(active) = self.if_active(ino).filter(|active| active.opens > 0) else {
            return;
        };
        active.referenced = true;
        if active.backing.replace(backing).is_none() {
            self.append_to_clock(ino);
            self.evict_backing();
        }
        debug_assert!(self.clock.len() <= self.backing_max);
    }

    pub fn drop_backing(&mut self, ino: InodeNo) {
        let close = |active: &mut Active<W>| active.backing.take().map(|_| active.clock_key);
        if let Some(key) = self.if_active(ino).and_then(close) {
            self.clock.remove(&key);
        }
    }

    /// Puts `ino` at the end of the queue from which `evict_backing` closes backing files.
    fn append_to_clock(&mut self, ino: InodeNo) {
        self.last_key += 1;
        let key = self.last_key;
        if let Some(active) = self.if_active(ino) {
            active.clock_key = key;
            self.clock.insert(key, ino);
        }
    }

    /// Closes backing files down to the limit.  A recently used one gets a second chance.
    fn evict_backing(&mut self) {
        while self.clock.len() > self.backing_max {
            let Some((_, ino)) = self.clock.pop_first() else {
                return;
            };
            let Some(active) = self.if_active(ino) else {
                continue;
            };
            if std::mem::take(&mut active.referenced) {
                self.append_to_clock(ino);
            } else {
                active.backing = None;
            }
        }
    }

    /// Returns the inode's backing file, and marks it as recently used.
    pub fn backing(&mut self, ino: InodeNo) -> Option<Arc<Backing>> {
        let active = self.if_active(ino)?;
        active.referenced = true;
        active.backing.clone()
    }

    /// Marks the cached checksums of `ino` as stale, if its data has changed from offset `from` on.
    pub fn invalidate_checksums(&mut self, ino: InodeNo, from: Option<u64>) {
        let backing = self.if_active(ino).and_then(|a| a.backing.as_ref());
        if let Some((backing, from)) = backing.zip(from) {
            backing.invalidate(from);
        }
    }

    pub fn invalidate_all_checksums(&mut self) {
        for ino in Vec::from_iter(self.clock.values().copied()) {
            self.invalidate_checksums(ino, Some(0));
        }
    }

    /// Closes all backing files, which a resync may replace.
    pub fn close_backing(&mut self) {
        for ino in std::mem::take(&mut self.clock).into_values() {
            if let Some(active) = self.if_active(ino) {
                active.backing = None;
            }
        }
    }
}
