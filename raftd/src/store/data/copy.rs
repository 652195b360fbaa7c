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

//! Creates the backing file of a copy atomically and durably; ../copy.rs says why.

use super::Data;
use crate::env::file::fs::{self, File};
use crate::env::file::{Durable, FileExt, inodes, open_retrying, sync_dir};
use crate::store::data_path::{NEW_COPY, checksum_file, dir_of};
use crate::util::{Mutex, ignore_missing, outer_path};
use common::fatal;
use common::fs::{BLOCK, InodeNo};
use std::io;

impl Data {
    /// The length of a backing file; None if it does not exist.
    pub fn file_size(&self, ino: InodeNo) -> io::Result<Option<u64>> {
        match fs::metadata(self.path(ino)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
            found => Ok(Some(found?.len())),
        }
    }

    /// Creates the file of `ino` with `bytes`, and a hole up to `len`.  It gets its name when it
    /// and its checksum file are durable.  The caller must then call `sync_name`.
    pub(in crate::store) fn create_copy(
        &self,
        ino: InodeNo,
        bytes: &[u8],
        len: u64,
    ) -> io::Result<()> {
        // Counting the journal too makes this node report its capacity before the disk is full.
        let blocks = bytes.chunks(BLOCK as usize).filter(|block| has_data(block));
        let size = blocks.count() as u64 * BLOCK;
        let needed = size + inodes::protect_bytes(&self.dir, size);
        self.old_copy.keep(self, ino, 0..u64::MAX, needed)?;
        self.keep_tail(checksum_file(ino), u64::MAX)?;
        self.account_write(needed)?;
        let _name = self
            .new_copies
            .get(usize::from(dir_of(ino)))
            .map(Mutex::lock);
        self.remove_new_copy(dir_of(ino))?;
        let new = self.subdir(dir_of(ino)).join(NEW_COPY);
        let create = || {
            let mut options = File::options();
            let file = open_retrying(options.read(true).write(true).create_new(true), &new)?;
            write_sparse(&file, bytes)?;
            file.set_len(len)?;
            file.persist_data()?;
            let checksums = self.writable(checksum_file(ino))?;
            checksums.persist_data()?;
            let path = self.path(ino);
            let checksums_path = self.path(checksum_file(ino));
            inodes::protect(&self.dir, &[(&checksums_path, &checksums), (&path, &file)])?;
            fs::rename(&new, path)
        };
        create().inspect_err(|_| drop(fs::remove_file(&new)))
    }

    /// Makes the name of a backing file durable, or exits: a second sync could not be trusted.
    pub(in crate::store) fn sync_name(&self, ino: InodeNo) {
        let dir = self.subdir(dir_of(ino));
        sync_dir(&dir).unwrap_or_else(|e| fatal!(e, "{}: fsync", outer_path(&dir)));
    }

    /// Makes the data of a backing file durable, or exits like `sync_name`.
    pub fn sync_file(&self, ino: InodeNo) -> io::Result<()> {
        let synced = self.writable(ino)?.persist_data();
        synced.unwrap_or_else(|e| fatal!(e, "{}: fsync", outer_path(&self.path(ino))));
        Ok(())
    }

    /// Removes the unfinished copy that a crash may have left in a subdirectory.  It must not be
    /// reused: after a power cut in rename(2) on FFS it is a second name of a finished one.
    pub fn remove_new_copy(&self, dir: u8) -> io::Result<()> {
        ignore_missing(fs::remove_file(self.subdir(dir).join(NEW_COPY)))
    }
}

fn has_data(block: &[u8]) -> bool {
    block.iter().any(|byte| *byte != 0)
}

/// Writes `bytes` to an empty file, except the blocks that are all zeros.
fn write_sparse(file: &File, bytes: &[u8]) -> io::Result<()> {
    let blocks: Vec<bool> = bytes.chunks(BLOCK as usize).map(has_data).collect();
    let mut at = 0;
    for run in blocks.chunk_by(PartialEq::eq) {
        let end = bytes.len().min(at + run.len() * BLOCK as usize);
        if run.first() == Some(&true) {
            file.write_all_at(bytes.get(at..end).unwrap_or_default(), at as u64)?;
        }
        at = end;
    }
    Ok(())
}
