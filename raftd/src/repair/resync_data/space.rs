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

//! The disk space of a resync: frees what the new metadata do not need before anything is fetched,
//! so that a resync which fits in the end also fits on the way.

use super::{DataTransfer, INODES, SYNC_FILES};
use crate::env::tuning::{Tunable, orders_allocation};
use crate::fs::file;
use crate::fs::inode::Inode;
use crate::store::undo::OldCopy;
use common::fs::{BLOCK, InodeNo};
use std::io;

/// A file's checksums and the headers of its saved blocks take less than this share of its data.
const OVERHEAD_SHARE: u64 = 64;

impl DataTransfer<'_> {
    /// Makes room: removes, shortens and punches backing files, in all 256 directories, to match
    /// `new`.  `next_copy` is the first copy (store/copy.rs) that the log after `new` makes.
    pub(super) fn free_space(&mut self, next_copy: InodeNo) -> io::Result<()> {
        let data = self.store.data();
        for dir in 0..=u8::MAX {
            data.remove_new_copy(dir)?;
            let mut stale = Vec::new();
            for ino in data.inodes(dir)? {
                let ino = ino?;
                let inode = file::get(&self.new.read(), ino).map_err(io::Error::other)?;
                let is_current = |new| self.is_current(&self.store.meta().read(), ino, new);
                match &inode {
                    Some(inode) if is_current(inode) => data.shorten(ino, inode.size())?,
                    Some(inode) => {
                        data.prepare_resync(ino, inode.size())?;
                        stale.push((ino, inode.size(), self.has_holes(ino, inode)?));
                        continue;
                    }
                    // This node has overwritten its source, which an empty file tells the replay.
                    _ if ino >= next_copy => data.truncate(ino, 0)?,
                    _ => self.dead.extend(data.forget(ino)),
                }
                self.count_file();
            }
            let sparse = stale.iter().filter(|(_, _, has_holes)| *has_holes);
            self.history.record(sparse.map(|(ino, ..)| *ino))?;
            for (ino, size, has_holes) in stale {
                data.free_tail(ino, size)?;
                if has_holes {
                    self.free_holes(ino, size)?;
                }
                self.count_file();
            }
            self.remove_orphaned_checksums(dir, next_copy)?;
        }
        self.sync();
        Ok(())
    }

    /// Counts a file that may have changed, and syncs at intervals.
    fn count_file(&mut self) {
        self.unsynced_files += 1;
        if self.unsynced_files >= Tunable::ResyncSyncFiles.or(SYNC_FILES) {
            self.sync();
        }
    }

    /// Whether the file is not charged for some block before its end.
    fn has_holes(&self, ino: InodeNo, inode: &Inode) -> io::Result<bool> {
        let first = self.next_run(ino, 0).map_err(io::Error::other)?;
        let charged = first.filter(|run| run.start == 0).map_or(0, |run| run.end);
        Ok(charged < inode.size().div_ceil(BLOCK))
    }

    /// Frees the blocks of a stale file that it is not charged for.  FFS can free only the end of a
    /// file, which must then be fetched again, so that is done only once the disk has been full.
    fn free_holes(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        let blocks = size.div_ceil(BLOCK);
        let mut from = 0;
        while from < blocks {
            let run = self.next_run(ino, from).map_err(io::Error::other)?;
            let run = run.unwrap_or(blocks..blocks);
            let len = (run.start.min(blocks) - from) * BLOCK;
            if len > 0 && orders_allocation() {
                self.free_blocks(ino, from * BLOCK, len)?;
            } else if len > 0 && self.progress.was_disk_full() && !self.store.old_copy().exists() {
                return self.store.data().shorten(ino, from * BLOCK);
            }
            from = run.end;
        }
        Ok(())
    }

    /// Queues the checksum files that have neither an inode nor a backing file for unlinking.  A
    /// crash can leave one, since the two files are not created or unlinked atomically.  The replay
    /// rewrites those from `next_copy` on.
    fn remove_orphaned_checksums(&mut self, dir: u8, next_copy: InodeNo) -> io::Result<()> {
        let data = self.store.data();
        for ino in data.checksummed(dir)? {
            let ino = ino?;
            let inode = file::get(&self.new.read(), ino).map_err(io::Error::other)?;
            if inode.is_none() && ino < next_copy && !data.exists(ino) {
                self.dead.extend(data.forget(ino));
            }
        }
        Ok(())
    }

    /// An upper bound on the bytes that the disk lacks to finish this transfer and keep the old
    /// copy.  It assumes that all blocks of a stale file differ.
    pub(super) fn missing_space(&self) -> io::Result<u64> {
        let data = self.store.data();
        let mut needed = 0u64;
        let mut next = Some(InodeNo(0));
        while let Some(from) = next {
            let page = file::list(&self.new.read(), from, INODES).map_err(io::Error::other)?;
            next = page.next;
            for (ino, inode) in page.files {
                if self.is_current(&self.store.meta().read(), ino, &inode) {
                    continue;
                }
                let allocated = data.allocated(ino).unwrap_or(0);
                let charged = inode.contents_blocks().saturating_mul(BLOCK);
                let bytes = charged.saturating_sub(allocated) + BLOCK;
                let unsaved = self.store.old_copy().unsaved(ino, allocated)?;
                needed = needed.saturating_add(bytes).saturating_add(unsaved);
            }
        }
        // The log that follows the transfer takes space too, and changes further files.
        let extra = needed / OVERHEAD_SHARE + 2 * OldCopy::margin();
        Ok(needed
            .saturating_add(extra)
            .saturating_sub(data.free_space()?))
    }
}
