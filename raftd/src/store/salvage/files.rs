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

//! Makes the inodes of a salvage agree with the backing files.
//!
//! Backing files are written in place, so they can be newer than the salvaged metadata, and their
//! earlier bytes are gone.  Such files are kept as found, get new checksums, and are listed in the
//! report.  A file without an inode gets one, unless it is a copy.
//!
//! A hidden inode keeps its size and is not reported: snapshots.rs has removed the snapshots that
//! read a wrong part of its file.

use super::Salvage;
use crate::env::file::fs::File;
use crate::env::file::is_unreadable;
use crate::fs::extent::{self, Bitmap, EXTENT_BLOCKS, EXTENT_BYTES};
use crate::fs::file::{self, FileNo};
use crate::fs::fsck::{self, Subject};
use crate::fs::inode::{self, Contents, Inode};
use crate::fs::snapshot::is_copy;
use crate::meta::MetaError;
use crate::store::data::Data;
use crate::store::data_path::checksum_file;
use common::checksum::{UNKNOWN, UNVERIFIED, block_checksum};
use common::fs::{BLOCK, InodeNo};
use common::sys::file::next_data;
use std::io;

const INODE_LOST: &str = "owner, mode and times lost";
const DIFFERS: &str = "data is newer or corrupt, kept as found";

/// The inode numbers of all backing files.  An offline export does not restore a lost subdirectory.
pub(super) fn backing_files(data: &Data) -> impl Iterator<Item = io::Result<InodeNo>> + '_ {
    (0..=u8::MAX).flat_map(|dir| {
        let (files, error) = match data.inodes(dir) {
            Ok(files) => (Some(files), None),
            Err(e) if e.kind() == io::ErrorKind::NotFound => (None, None),
            Err(e) => (None, Some(Err(e))),
        };
        files.into_iter().flatten().chain(error)
    })
}

impl Salvage<'_> {
    /// Corrects the salvaged metadata wherever it disagrees with the backing files.  Returns the
    /// highest inode number that has a backing file or is known to be removed, copies aside.
    pub(super) fn match_files(&mut self) -> Result<InodeNo, MetaError> {
        let highest = self.dead.iter().rfind(|ino| !is_copy(**ino));
        let mut highest = highest.copied().unwrap_or(InodeNo::ROOT);
        let mut ownerless = Vec::new();
        for ino in backing_files(self.data) {
            let ino = ino?;
            if is_copy(ino) {
                // `check` takes back those that have an inode.
                self.dead.insert(ino);
            } else if self.data.exists(ino) {
                highest = highest.max(ino);
                ownerless.extend(self.find_owner(ino)?.map(|len| (ino, len)));
            }
        }
        let meta = self.meta;
        if !ownerless.is_empty() {
            highest = highest.max(fsck::files::last_ino(meta)?);
        }
        for file in ownerless {
            highest.0 += 1;
            self.notes.insert((Subject::Inode(highest), INODE_LOST));
            fsck::files::set_file(&mut meta.write(), highest, file, self.time)?;
        }
        fsck::files::for_each_file(meta, |ino, inode| {
            if inode.nlink > 0 || inode.is_hidden() {
                self.check(ino, &inode)
            } else {
                Ok(())
            }
        })?;
        Ok(highest)
    }

    /// Opens a backing file for reading, and also returns its length.
    pub(super) fn open(&self, ino: InodeNo) -> io::Result<(File, u64)> {
        let file = File::from(self.data.open_read(ino)?);
        let len = file.metadata()?.len();
        Ok((file, len))
    }

    /// Whether the bytes of a backing file beyond its inode's size can be discarded: if the salvage
    /// has lost nothing, they belong to indirect writes that were never applied.
    fn has_surplus(&self, ino: InodeNo) -> bool {
        self.is_complete && self.log.indirect.is_marked(ino)
    }

    /// The length that a backing file of `len` bytes has after the salvage.
    pub(super) fn kept_len(&self, ino: InodeNo, inode: &Inode, len: u64) -> u64 {
        if inode.is_hidden() {
            inode.size()
        } else if self.has_surplus(ino) {
            len.min(inode.size())
        } else {
            len
        }
    }

    /// Calls `each` for the extents below `len` that have a record in the metadata or data in `file`.
    pub(super) fn for_each_extent(
        &self,
        ino: InodeNo,
        file: &File,
        len: u64,
        mut each: impl FnMut(u64, Bitmap) -> Result<(), MetaError>,
    ) -> Result<(), MetaError> {
        let mut from = 0;
        loop {
            let known = extent::extents(&self.meta.read(), ino, from, 1)?.pop();
            let written = next_data(file, from * EXTENT_BYTES).map(|at| at / EXTENT_BYTES);
            let recorded = known.map(|(extent, _)| extent);
            let extent = written.into_iter().chain(recorded).min();
            let Some(extent) = extent.filter(|extent| *extent < len.div_ceil(EXTENT_BYTES)) else {
                return Ok(());
            };
            each(
                extent,
                known.filter(|(of, _)| *of == extent).unwrap_or_default().1,
            )?;
            from = extent + 1;
        }
    }

    /// Handles a backing file whose inode has inline data, or is lost but not known to be removed.
    /// The file wins: the inode is created or drops its inline data, takes the file's length, and
    /// is reported.  A file that is empty or has only unapplied writes is queued in `dead`.
    /// Returns the length of a file that needs a new inode, because its own has another file.
    fn find_owner(&mut self, file: FileNo) -> Result<Option<u64>, MetaError> {
        if file::get(&self.meta.read(), file)?.is_some() {
            return Ok(None);
        }
        let owner = file::owner(&self.meta.read(), file)?;
        let (_, len) = self.open(file)?;
        let Some(ino) = owner.filter(|_| len > 0 && !self.has_surplus(file)) else {
            self.dead.insert(file);
            return Ok(None);
        };
        let inode = inode::get(&self.meta.read(), ino)?;
        let what = match inode.map(|inode| inode.contents) {
            Some(Contents::Inline(_)) => DIFFERS,
            // An outdated hidden inode does not count against the record of a later owner.
            _ if ino == file && self.dead.contains(&file) => return Ok(None),
            None => INODE_LOST,
            Some(Contents::Backing { .. }) => return Ok(Some(len)),
            Some(_) => return Ok(None),
        };
        self.notes.insert((Subject::Inode(ino), what));
        fsck::files::set_file(&mut self.meta.write(), ino, (file, len), self.time)?;
        Ok(None)
    }

    /// Compares an inode with its backing file, which wins.  If the file is missing, deletes the
    /// inode.  A dry run reads no data, and expects no file that a real replay would have created.
    fn check(&mut self, ino: InodeNo, inode: &Inode) -> Result<(), MetaError> {
        if !self.may_write && self.spilled.contains(&ino) {
            return Ok(());
        }
        let (file, found) = match self.open(ino) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                self.dead.insert(ino);
                return fsck::files::remove(&mut self.meta.write(), ino);
            }
            opened => opened?,
        };
        self.dead.remove(&ino);
        if !self.may_write {
            return self.cover_data(ino, inode, &file);
        }
        let len = self.kept_len(ino, inode, found);
        if len != found {
            self.data.truncate(ino, len)?;
        }
        let owner = file::owner(&self.meta.read(), ino)?.unwrap_or(ino);
        let mut differs = len != inode.size();
        if differs {
            fsck::files::set_file(&mut self.meta.write(), owner, (ino, len), self.time)?;
        }
        self.checksums.truncate_checksums(ino, len)?;
        self.for_each_extent(ino, &file, len, |extent, bitmap| {
            differs |= self.check_extent(ino, extent, bitmap, len)?;
            Ok(())
        })?;
        if differs && !inode.is_hidden() {
            self.notes.insert((Subject::Inode(owner), DIFFERS));
        }
        Ok(())
    }

    /// In a dry run: if a file has lost extent records, allocates each extent that has data.  An
    /// offline export would take them for holes.
    fn cover_data(&self, ino: InodeNo, inode: &Inode, file: &File) -> Result<(), MetaError> {
        let size = inode.size();
        let blocks = inode.contents_blocks();
        if self.is_complete || blocks > 0 && blocks == extent::count(&self.meta.read(), ino)? {
            return Ok(());
        }
        self.for_each_extent(ino, file, size, |extent, _| {
            let start = extent * EXTENT_BYTES;
            let bytes = start..size.min(start + EXTENT_BYTES);
            fsck::allocate(&mut self.meta.write(), ino, bytes)
        })
    }

    /// Recomputes the block checksums of one extent from the bytes on disk, and marks blocks that
    /// hold data as allocated.  An unreadable block is overwritten with zeros.  Returns whether a
    /// block was unreadable or did not match its stored checksum.
    fn check_extent(
        &self,
        ino: InodeNo,
        extent: u64,
        bitmap: Bitmap,
        size: u64,
    ) -> Result<bool, MetaError> {
        let first = extent * EXTENT_BLOCKS;
        let offset = extent * EXTENT_BYTES;
        let count = (size - offset).div_ceil(BLOCK).min(EXTENT_BLOCKS);
        let mut known = self.checksums.checksums(ino, first, count)?;
        known.resize(count as usize, UNKNOWN);
        let mut checksums = Vec::new();
        let mut differs = false;
        for (n, known) in (0..).zip(&known) {
            let at = offset + n * BLOCK;
            let block = match self.data.read(ino, at, BLOCK as usize) {
                Err(e) if is_unreadable(&e) => {
                    differs = true;
                    self.data.zero_block(ino, at).map(|()| Vec::new())?
                }
                block => block?,
            };
            let has_data = block.iter().any(|byte| *byte != 0);
            if has_data && !bitmap.has(n) {
                fsck::allocate(&mut self.meta.write(), ino, at..at + 1)?;
            }
            let sum = block_checksum(&block);
            differs |= ![UNKNOWN, UNVERIFIED, sum].contains(known);
            let is_allocated = has_data || bitmap.has(n);
            checksums.push(if is_allocated { sum } else { UNKNOWN });
        }
        if checksums != known {
            self.checksums.put_checksums(ino, first, &checksums)?;
        }
        Ok(differs)
    }

    /// Unlinks the files of removed inodes, and makes all changes of backing files durable.
    pub(super) fn remove_dead(&self) -> io::Result<()> {
        self.data.sync(&self.data.take_dirty())?;
        let dead = self.dead.iter().flat_map(|ino| [*ino, checksum_file(*ino)]);
        self.data.unlink(&dead.collect::<Vec<_>>());
        self.data.sync(&self.data.take_dirty())
    }
}
