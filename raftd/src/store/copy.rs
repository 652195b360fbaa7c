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

//! Applies `DataOp::Copy`, which saves an extent for a snapshot before an entry changes it.
//!
//! Unlike every other data operation, a copy is not physical redo: after a crash or a resync its
//! source may already hold later bytes.  Three rules keep those out of a snapshot.
//!
//! 1. The copy and its checksums are durable before the source's queue goes on, and the copy gets
//!    its name last.  So if that name is missing, no later operation has changed the source.
//! 2. A replay keeps a copy that exists.  Its checksums still detect corruption since the crash.
//! 3. If a resync may have moved the source ahead, it is not read.  The copy is a *placeholder*: a
//!    hole whose checksums are all BAD, so that repair/blocks.rs fetches it from a peer.  The same holds
//!    if a power cut may have discarded the copy, and its journal is unreadable (env/file/inodes.rs).
//!
//! A block that is corrupt in the source is BAD in the copy, and is repaired in the same way.
//!
//! An empty file stands for a copy that was made and then discarded: by a resync, or to free space
//! after its removal (`Data::truncate_dead`).  Its source is ahead too, so rule 3 applies.

use super::Store;
use super::checksum::ChecksumTable;
use crate::env::file::is_unreadable;
use crate::fs::file;
use crate::meta::Meta;
use common::checksum::{BAD, UNKNOWN, UNVERIFIED, block_checksum, verify_blocks};
use common::fs::{BLOCK, InodeNo};
use std::io;

/// Names a backing file in a message, by the inode that owns it.  A file that only snapshots use
/// has no path, so the name says what it is for.
pub fn describe(meta: &Meta, file: InodeNo) -> String {
    let v = meta.read();
    match (file::get(&v, file), file::owner(&v, file)) {
        (Ok(Some(inode)), _) if inode.is_hidden() => format!("inode {file} (kept for a snapshot)"),
        (_, Ok(Some(ino))) if ino != file => format!("inode {ino} (backing file {file})"),
        _ => format!("inode {file}"),
    }
}

impl Store {
    pub fn describe(&self, ino: InodeNo) -> String {
        describe(&self.meta, ino)
    }

    /// Saves `len` bytes of file `from` at `offset` as the new file `ino`, for a snapshot, before
    /// entry `index` changes them.  Queues the copy for repair from a peer if any block is not
    /// trustworthy.
    pub(super) fn copy(
        &self,
        index: u64,
        ino: InodeNo,
        from: InodeNo,
        offset: u64,
        len: u64,
    ) -> io::Result<()> {
        // Do not read a source that may be ahead of this entry, or was found missing after it.
        let ahead_upto = self.resync_upto().max(self.lost_copies_upto);
        let missing_upto = self.missing_upto.lock().get(&from).copied();
        let source = (index > ahead_upto && Some(index) > missing_upto).then_some((from, offset));
        let is_source_corrupt = self.checksum_table().copy(ino, source, len)?;
        self.damage.touch(ino, 0, len);
        let checksums = self.checksums(ino, 0, len.div_ceil(BLOCK))?;
        if checksums.iter().any(|sum| matches!(*sum, BAD | UNVERIFIED)) {
            self.damage.report((ino, 0));
        }
        // The repair cannot tell the BAD blocks from those of a placeholder.
        if is_source_corrupt {
            self.confirm_corrupt((ino, 0));
        }
        Ok(())
    }
}

impl ChecksumTable<'_> {
    /// Durably saves `len` bytes for a snapshot as the file `ino`, unless that exists.  `source` is
    /// a file and an offset at a block boundary.  It is None if that file may already hold later
    /// data; all blocks are then marked BAD, to be fetched from a peer.  Returns whether new
    /// corruption was found in the source.
    pub fn copy(&self, ino: InodeNo, source: Option<(InodeNo, u64)>, len: u64) -> io::Result<bool> {
        let found = self.data.file_size(ino)?;
        let mut is_corrupt = false;
        if found.unwrap_or(0) == 0 {
            let count = len.div_ceil(BLOCK);
            let mut bytes = Vec::new();
            let mut checksums = vec![BAD; count as usize];
            if let Some((from, offset)) = source.filter(|_| found.is_none()) {
                checksums = self.checksums(from, offset / BLOCK, count)?;
                checksums.resize(count as usize, UNKNOWN);
                let known = count_bad(&checksums);
                bytes = self.read_source(from, offset, len as usize, &mut checksums)?;
                is_corrupt = count_bad(&checksums) > known;
            }
            self.put_checksums(ino, 0, &checksums)?;
            self.data.create_copy(ino, &bytes, len)?;
        }
        // Also for a copy that exists: the last run may have been killed right after the rename.
        self.data.sync_name(ino);
        Ok(is_corrupt)
    }

    /// Reads `len` bytes of a backing file, and replaces its `checksums` by those for the copy.
    fn read_source(
        &self,
        from: InodeNo,
        at: u64,
        len: usize,
        checksums: &mut [u32],
    ) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::with_capacity(len);
        for sum in checksums {
            // Read all of the last block too: its checksum covers what was appended since.
            let mut block = match self
                .data
                .read(from, at + bytes.len() as u64, BLOCK as usize)
            {
                Err(e) if is_unreadable(&e) || e.kind() == io::ErrorKind::NotFound => Vec::new(),
                read => read?,
            };
            let size = (len - bytes.len()).min(BLOCK as usize);
            let is_whole = block.len() >= size;
            let is_intact = verify_blocks(&block, &[*sum]);
            block.resize(size, 0);
            *sum = match *sum {
                _ if !is_whole => BAD,
                _ if is_intact => block_checksum(&block),
                // A replay could not verify the block.  Without a peer, repair accepts it.
                UNVERIFIED => UNVERIFIED,
                _ => BAD,
            };
            bytes.extend(block);
        }
        Ok(bytes)
    }
}

fn count_bad(checksums: &[u32]) -> usize {
    checksums.iter().filter(|sum| **sum == BAD).count()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::snapshot::COPY_BIT;
    use crate::store::types::{Entry, EntryPayload, LogId, Vote};
    use crate::store::{StoreOptions, test_dir};
    use common::fs::NodeId;
    use openraft::storage::RaftLogStorageExt;
    use std::fs;

    #[tokio::test(flavor = "multi_thread")]
    async fn a_replay_distrusts_the_source_if_a_journal_is_unreadable() {
        let dir = test_dir("lost-copy");
        let mut opts = StoreOptions {
            map_size: 1 << 20,
            open_files: 16,
            log: Default::default(),
        };
        opts.log.wal.segment_size = 1 << 16;
        let open = || Store::open(&dir, "test", NodeId(1), &opts).unwrap();
        let entries = (0..=9).map(|index| Entry {
            log_id: LogId::new(Vote::new(1, NodeId(1)).leader_id, index),
            payload: EntryPayload::Blank,
        });
        let store = open();
        store.log().clone().blocking_append(entries).await.unwrap();
        drop(store);

        // A record with an invalid path has the same effect as a media error.
        let list = postcard::to_vec(&vec![("/", 0u64)]).unwrap();
        let record = [&(list.len() as u32).to_le_bytes()[..], &list].concat();
        let crc = crc32c::crc32c(&[&1u64.to_le_bytes()[..], &record].concat());
        let journal = dir.join("spare/journal.0000000000000001");
        fs::create_dir(dir.join("spare")).unwrap();
        fs::write(&journal, [&record[..], &crc.to_le_bytes()].concat()).unwrap();

        let store = open();
        let from = InodeNo(100);
        store.data.write(from, 0, &[7; BLOCK as usize]).unwrap();
        for (index, byte) in [(9, 0), (10, 7)] {
            let ino = InodeNo(COPY_BIT | index);
            store.copy(index, ino, from, 0, BLOCK).unwrap();
            assert_eq!(store.data.read(ino, 0, 1).unwrap(), [byte]);
        }
        store.remove_unreadable_journals_at(&store.checkpointed());
        assert!(journal.exists());
        drop(store);
        fs::remove_dir_all(dir).unwrap();
    }
}
