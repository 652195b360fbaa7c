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

//! Backing files: one plain file for the data of each inode that is not inline.
//!
//! Jobs write them in place without syncing, because the log is their redo journal.  A checkpoint
//! syncs what was written since the previous one.  The files are never mapped.  Nothing here
//! decides the result of an operation: an error means that this node cannot apply the log.
//!
//! Every operation is physical redo, and may be repeated on a file that already has later changes:
//! a replay that reaches the last change leaves the same bytes.  Any operation therefore creates
//! its file if that is missing.  The exception is a copy for a snapshot (../copy.rs).
//!
//! Data normally reaches the disk twice, in the log and here.  Large appends are the exception: the
//! log writes them directly into the backing file (indirect/).  A file may therefore be longer than
//! its inode says, and is changed only under its `FileGuard`.
//!
//! While a resync keeps an old copy, each change first saves what it destroys (kept.rs).

mod copy;
mod ffs;
mod kept;
mod list;
mod masked;
mod space;
mod sync;
#[cfg(test)]
mod tests;

pub(super) use self::masked::blocks_of;
pub use self::sync::Unregistered;

use super::data_path::{backing_path, checksum_file, dir_of};
use super::indirect::{FileGuard, IndirectWrites};
use super::undo::{Journal, OldCopy};
use crate::env::file::fs::{self, File, OpenOptions};
use crate::env::file::{
    self, Durable, FileExt, MetadataExt, open_retrying, read_full, sync_dir, write_zeros,
};
use crate::env::tuning::orders_allocation;
use crate::fs::DataOp;
use crate::util::{Mutex, ignore_missing, outer_path};
use common::fs::{BLOCK, InodeNo};
use common::sys::file::{preallocate, punch};
use common::sys::fskind::FsKind;
use common::{log_warn, log_warnx};
use std::collections::{BTreeSet, HashMap};
use std::ops::{Deref, Range};
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{io, mem};

/// The changes that the next checkpoint must make durable.
#[derive(Debug, Default)]
pub struct DirtyFiles {
    /// Files written since the last checkpoint.
    files: BTreeSet<InodeNo>,
    /// Files created since then, which a replay rewrites completely.  Only kept for ffs.rs.
    spilled: BTreeSet<InodeNo>,
    /// Files that a replay has synced since then.  Only kept for ffs.rs.
    replayed: BTreeSet<InodeNo>,
    /// Subdirectories that may have unsynced names.
    dirs: BTreeSet<u8>,
    /// Files of removed inodes, to be unlinked after the checkpoint.
    pub dead: Vec<InodeNo>,
    /// The number of `dead` files in the account.  An earlier checkpoint has left the rest.
    pub counted: usize,
}

struct OpenFile {
    file: Arc<File>,
    used: u64,
}

#[derive(Default)]
struct FileTable {
    open: HashMap<InodeNo, OpenFile>,
    /// A use counter, to find the least recently used file.
    uses: u64,
    dirty: DirtyFiles,
    /// Files that become dead at the checkpoint of their removal, each with its log index.
    removed: Vec<(InodeNo, u64)>,
    /// The subdirectories in which this process has opened a file for writing.
    used_dirs: BTreeSet<u8>,
    /// A checkpoint is about to unlink files.
    is_unlinking: bool,
    /// Bytes written since free space was last checked.
    unchecked: u64,
}

/// A backing file that is being changed.  It is marked dirty afterwards: a checkpoint may take an
/// earlier mark, and sync the file before the change is made.
struct Writable<'a> {
    data: &'a Data,
    ino: InodeNo,
    file: Arc<File>,
}

impl Deref for Writable<'_> {
    type Target = File;

    fn deref(&self) -> &File {
        &self.file
    }
}

impl Drop for Writable<'_> {
    /// Marks the file for the next checkpoint to sync.  This must follow the change: a checkpoint
    /// could take an earlier mark, and sync the file before the change is made.
    fn drop(&mut self) {
        self.data.files.lock().dirty.files.insert(self.ino);
    }
}

impl FileTable {
    /// The files of removed inodes that await unlinking, whether or not a checkpoint has committed
    /// the removal.
    fn all_dead(&self) -> impl Iterator<Item = InodeNo> + '_ {
        let removed = self.removed.iter().map(|(file, _)| file);
        self.dirty.dead.iter().chain(removed).copied()
    }
}

pub struct Data {
    dir: PathBuf,
    /// The data/ directory, kept open so that syncfs(2) reports all write errors since the start.
    root: File,
    kind: FsKind,
    written: AtomicU64,
    /// The part of `written` that a copy-on-write file system is known to count as used.
    counted: AtomicU64,
    /// Bytes preallocated since `count_preallocated` last forced a commit.
    preallocated: AtomicU64,
    /// Appends allocate exactly their own range first; see `check_reserve` in space.rs.
    allocates: AtomicBool,
    /// The most backing files that are kept open.
    open_max: usize,
    is_replaying: AtomicBool,
    /// Never locked during a system call.
    files: Mutex<FileTable>,
    /// For each subdirectory, the use of its name for an unfinished copy.
    new_copies: Vec<Mutex<()>>,
    indirect: Arc<IndirectWrites>,
    old_copy: OldCopy,
    /// The journal of the old copy, if reads show that copy.
    shown: Option<Journal>,
}

impl Data {
    /// Creates any of the 256 subdirectories that are missing, durably.
    pub fn create(dir: &Path) -> io::Result<()> {
        let all = (0..=u8::MAX).map(|n| dir.join(format!("{n:02x}")));
        let mut missing = all.filter(|sub| !sub.is_dir());
        missing.try_for_each(fs::create_dir_all)?;
        sync_dir(dir)
    }

    pub fn open(dir: &Path, open_max: usize, indirect: Arc<IndirectWrites>) -> io::Result<Data> {
        let root = File::open(dir)?;
        Ok(Data {
            dir: dir.to_owned(),
            kind: FsKind::of(root.as_fd()),
            root,
            written: AtomicU64::new(0),
            counted: AtomicU64::new(0),
            preallocated: AtomicU64::new(0),
            allocates: AtomicBool::new(false),
            open_max,
            is_replaying: AtomicBool::new(false),
            files: Mutex::default(),
            new_copies: (0..=u8::MAX).map(|_| Mutex::default()).collect(),
            indirect,
            old_copy: OldCopy::default(),
            shown: None,
        })
    }

    /// Opens a backing file read-only, for passing to fused.
    pub fn open_read(&self, ino: InodeNo) -> io::Result<OwnedFd> {
        Ok(File::open(self.path(ino))?.into())
    }

    /// Up to `len` bytes from `offset`; fewer only at the end of the file.
    pub fn read(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        if let Some(journal) = &self.shown {
            return journal.read_former(ino, offset, len);
        }
        let cached = self.cached(&mut self.files.lock(), ino);
        let file = match cached {
            Some(file) => file,
            None => open_retrying(File::options().read(true), &self.path(ino))?.into(),
        };
        let mut buf = vec![0; len];
        let got = read_full(&file, &mut buf, offset, 1)?;
        buf.truncate(got);
        Ok(buf)
    }

    /// Reads `len` bytes, padded with zeros at the end.  Bypasses the page cache if possible.
    pub fn read_direct(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = file::read_direct(&self.path(ino), offset, len)?;
        bytes.resize(len, 0);
        Ok(bytes)
    }

    /// Applies `op` to its backing file.  `old_size` is the inode's size before the entry.  A write
    /// stores all of `bytes`, so a masked one needs the result of `merge`.  Returns how many of them
    /// an indirect write had already put in place.
    pub fn apply(&self, op: &DataOp, old_size: u64, bytes: &[u8]) -> io::Result<u64> {
        if self.old_copy.exists() && self.indirect.is_marked(op.ino()) {
            // Growing may clear what lies beyond the inode's size.
            self.keep_tail(op.ino(), old_size)?;
        }
        match *op {
            DataOp::Write { ino, offset, .. } => {
                let len = bytes.len() as u64;
                let range = offset..offset + len;
                self.keep_range(ino, range.clone())?;
                self.account_write(len)?;
                let guard = self.indirect.lock_file(ino);
                let file = self.writable(ino)?;
                guard.grow(&file, old_size, range.clone())?;
                if range.end > old_size && self.allocates.load(Ordering::Relaxed) {
                    // Keep a nearly full XFS from allocating more.  The write reports any error.
                    let _ = preallocate(&*file, offset, len);
                }
                return self.change(ino, &file, range, || guard.write(&file, offset, bytes));
            }
            DataOp::Truncate { ino, size } => {
                self.keep_tail(ino, size)?;
                let guard = self.indirect.lock_file(ino);
                let file = self.writable(ino)?;
                guard.grow(&file, old_size, size..size)?;
                self.change(ino, &file, size..size, || guard.truncate(&file, size))?;
            }
            DataOp::Spill { ino, ref contents } => self.spill(ino, contents)?,
            DataOp::Zero { ino, offset, len } => self.zero(ino, offset, len)?,
            DataOp::Reserve {
                ino,
                offset,
                len,
                blocks,
            } => {
                self.keep_tail(ino, u64::MAX)?;
                // Grow now rather than in the Truncate that follows: growing may cut the file,
                // which would free the reserved blocks.
                let file = self.writable(ino)?;
                let end = offset + len;
                self.indirect
                    .lock_file(ino)
                    .grow(&file, old_size, end..end)?;
                self.reserve(ino, offset, len, blocks)?;
            }
            // These need the log index or the checksums; see file_io.rs.
            DataOp::Remove { .. } | DataOp::Copy { .. } => {
                return Err(io::ErrorKind::Unsupported.into());
            }
        }
        Ok(0)
    }

    /// Writes in place, without syncing.  Leaves a hole before `offset` if the file is shorter.
    pub fn write(&self, ino: InodeNo, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = offset..offset + bytes.len() as u64;
        self.keep_range(ino, range.clone())?;
        self.account_write(bytes.len() as u64)?;
        let guard = self.indirect.lock_file(ino);
        let file = self.writable(ino)?;
        let write = || guard.write(&file, offset, bytes);
        self.change(ino, &file, range, write).map(drop)
    }

    /// Overwrites corrupt data with the correct bytes.
    pub fn repair(&self, ino: InodeNo, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let range = offset..offset + bytes.len() as u64;
        self.keep_range(ino, range.clone())?;
        self.account_write(bytes.len() as u64)?;
        let guard = self.indirect.lock_file(ino);
        let file = self.writable(ino)?;
        self.change(ino, &file, range, || guard.repair(&file, offset, bytes))
    }

    /// Zeroes the block at `offset`, even if the disk cannot read it.  Keeps the file's size.
    pub fn zero_block(&self, ino: InodeNo, offset: u64) -> io::Result<()> {
        self.keep_range(ino, offset..offset + BLOCK)?;
        let _guard = self.indirect.lock_file(ino);
        let file = self.writable(ino)?;
        let size = file.metadata()?.len();
        file.write_all_at(&[0; BLOCK as usize], offset)?;
        if offset + BLOCK > size {
            file.set_len(size)
        } else {
            Ok(())
        }
    }

    /// Sets the size of the file.  An extension is a hole.
    pub fn truncate(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        self.keep_tail(ino, size)?;
        let guard = self.indirect.lock_file(ino);
        let file = self.writable(ino)?;
        self.change(ino, &file, size..size, || guard.truncate(&file, size))
    }

    /// Truncates the file to `size` if it is longer.
    pub fn shorten(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        if fs::metadata(self.path(ino))?.len() > size {
            self.truncate(ino, size)
        } else {
            Ok(())
        }
    }

    /// Like `shorten`, but also frees the space that is preallocated beyond the end of the file.
    pub fn free_tail(&self, ino: InodeNo, size: u64) -> io::Result<()> {
        self.truncate(ino, fs::metadata(self.path(ino))?.len().min(size))
    }

    /// Zeroes a range, as far as it lies within the file, by punching a hole if possible.
    pub fn zero(&self, ino: InodeNo, offset: u64, len: u64) -> io::Result<()> {
        let range = offset..offset.saturating_add(len);
        self.old_copy.keep(self, ino, range.clone(), 0)?;
        let guard = self.indirect.lock_file(ino);
        let file = self.writable(ino)?;
        guard.save_ranges(&file, range)?;
        punch(&*file, offset, len).unwrap_or_else(|| write_zeros(&file, offset, len))
    }

    /// Frees a range that nothing reads any more, if the disk can punch holes.
    pub(super) fn free_range(&self, ino: InodeNo, range: Range<u64>) -> io::Result<()> {
        self.old_copy.keep(self, ino, range.clone(), 0)?;
        let guard = self.indirect.lock_file(ino);
        let file = self.open_write(ino)?;
        guard.save_ranges(&file, range.clone())?;
        punch(&file, range.start, range.end - range.start).unwrap_or(Ok(()))
    }

    /// Preallocates a range, after which the file should have `blocks` blocks.  Does nothing if the
    /// disk does not support that, or lacks the space.  Apply must not wait for space here: a
    /// replay may reserve space that the file has since released to other files.
    pub fn reserve(&self, ino: InodeNo, offset: u64, len: u64, blocks: u64) -> io::Result<()> {
        self.keep_tail(ino, u64::MAX)?;
        let file = self.writable(ino)?;
        // In a replay the blocks may be allocated already, and must not be counted twice.
        let has = file.metadata()?.blocks().saturating_mul(512);
        let missing = blocks.saturating_mul(BLOCK).saturating_sub(has);
        self.old_copy.keep(self, ino, 0..0, missing)?;
        if !self.has_space(missing)? {
            log_warnx!("inode {ino}: disk full: {missing} bytes not preallocated");
            return Ok(());
        }
        let result = preallocate(&*file, offset, len);
        if self.is_cow() && result.is_some() {
            self.count_preallocated(missing.min(len));
        }
        match result {
            Some(Err(e)) if e.kind() == io::ErrorKind::StorageFull => {
                log_warn!(e, "inode {ino}: cannot preallocate");
                Ok(())
            }
            done => done.unwrap_or(Ok(())),
        }
    }

    /// Makes `contents` the entire file, when an inode's inline data moves to a backing file.  On
    /// FFS, notes that a replay rewrites the file completely, which spares most writes a sync.
    pub fn spill(&self, ino: InodeNo, contents: &[u8]) -> io::Result<()> {
        self.keep_tail(ino, 0)?;
        self.account_write(contents.len() as u64)?;
        let guard = self.indirect.lock_file(ino);
        let file = self.open_dirty(ino, true)?;
        if !orders_allocation() {
            let both = [ino, checksum_file(ino)];
            self.files.lock().dirty.spilled.extend(both);
        }
        guard.write(&file, 0, contents)?;
        // Truncate only if needed: ext4 flushes a file on close after it was truncated to zero.
        if file.metadata()?.len() > contents.len() as u64 {
            guard.truncate(&file, contents.len() as u64)
        } else {
            Ok(())
        }
    }

    /// Queues the files that entry `index` removes for unlinking.  They stay until a checkpoint has
    /// committed the removal, so that every checkpoint finds the files of its inodes.  Returns
    /// whether there is a checksum file.
    pub fn remove(&self, ino: InodeNo, index: u64) -> bool {
        let removed = Vec::from_iter(self.forget(ino).map(|file| (file, index)));
        self.files.lock().removed.extend(&removed);
        removed.len() > 1
    }

    /// Closes the files of a removed inode, and returns them for the caller to unlink.
    pub fn forget(&self, ino: InodeNo) -> impl Iterator<Item = InodeNo> {
        let checksums = Some(checksum_file(ino)).filter(|checksums| self.exists(*checksums));
        self.close(ino);
        [Some(ino), checksums].into_iter().flatten()
    }

    /// Closes a backing file and its checksum file.
    fn close(&self, ino: InodeNo) {
        for file in [ino, checksum_file(ino)] {
            let _closed_unlocked = self.files.lock().open.remove(&file);
        }
    }

    /// Empties the checksum file of `ino`, before a resync replaces the file's data.
    pub fn clear_checksums(&self, ino: InodeNo) -> io::Result<()> {
        if self.exists(checksum_file(ino)) {
            self.truncate(checksum_file(ino), 0)
        } else {
            Ok(())
        }
    }

    /// Frees the space of removed files before their checkpoint, when the disk is full.  Only a
    /// replay could need their data, and it ends by removing them.
    pub fn truncate_dead(&self) {
        // The removal of these is committed, so their inodes can be freed too.
        let left_over = self.files.lock().dirty.dead.clone();
        self.unlink(&left_over);
        let dead = Vec::from_iter(self.files.lock().all_dead());
        self.truncate_all(&dead);
    }

    /// Truncates the files of these removed inodes to zero length, ignoring errors.
    pub fn truncate_all(&self, dead: &[InodeNo]) {
        for ino in dead.iter().filter(|ino| self.keep_tail(**ino, 0).is_ok()) {
            let guard = self.indirect.lock_file(*ino);
            let _ = self.open_write(*ino).and_then(|f| guard.cut(&f, 0));
        }
    }

    /// Truncates the file to `size` if it is longer.  Returns the file, for the caller to sync.
    pub(super) fn trim(&self, guard: &FileGuard<'_>, ino: InodeNo, size: u64) -> io::Result<File> {
        let file = self.open_write(ino)?;
        if file.metadata()?.len() > size {
            self.keep_tail(ino, size)?;
            guard.cut(&file, size)?;
        }
        Ok(file)
    }

    /// Whether a later checkpoint will unlink the file.
    pub(super) fn is_dead(&self, ino: InodeNo) -> bool {
        self.files.lock().all_dead().any(|dead| dead == ino)
    }

    /// Unlinks a backing file that has no inode, and returns its directory for the caller to sync.
    pub(super) fn discard(&self, guard: &FileGuard<'_>, ino: InodeNo) -> io::Result<File> {
        ignore_missing(self.unlink_or_retire(guard, ino))?;
        File::open(self.subdir(dir_of(ino)))
    }

    /// Returns what must be synced or unlinked because of the changes since the last call, and
    /// starts a new record of changes.
    pub fn take_dirty(&self) -> DirtyFiles {
        self.take_dirty_upto(u64::MAX)
    }

    /// Like `take_dirty`, but leaves the removals after entry `index` to the next checkpoint.
    pub(super) fn take_dirty_upto(&self, index: u64) -> DirtyFiles {
        let mut files = self.files.lock();
        let mut dirty = mem::take(&mut files.dirty);
        for (file, _) in files.removed.extract_if(.., |(_, at)| *at <= index) {
            dirty.files.remove(&file);
            dirty.dead.push(file);
            dirty.counted += 1;
        }
        files.is_unlinking |= !dirty.dead.is_empty();
        dirty
    }

    /// Like `take_dirty`, but takes only the files of removed inodes that can be unlinked now.
    pub(super) fn take_dead(&self) -> DirtyFiles {
        let mut files = self.files.lock();
        files.is_unlinking |= !files.dirty.dead.is_empty();
        DirtyFiles {
            dead: mem::take(&mut files.dirty.dead),
            ..DirtyFiles::default()
        }
    }

    /// Whether the files of all removed inodes have been unlinked.
    pub fn is_reclaimed(&self) -> bool {
        let files = self.files.lock();
        !files.is_unlinking && files.all_dead().next().is_none()
    }

    /// Whether a checkpoint that is under way has files to unlink.
    pub(super) fn is_unlinking(&self) -> bool {
        self.files.lock().is_unlinking
    }

    /// Unlinks files whose removal is committed.  Returns those to retry at the next checkpoint.
    pub fn unlink(&self, dead: &[InodeNo]) -> Vec<InodeNo> {
        let mut left = Vec::new();
        for ino in dead {
            match ignore_missing(self.unlink_or_retire(&self.indirect.lock_file(*ino), *ino)) {
                // The next checkpoint drops the file from its list, so it must sync the directory,
                // even if a killed raftd has done the unlink.
                Ok(()) => {
                    self.files.lock().dirty.dirs.insert(dir_of(*ino));
                }
                Err(e) => {
                    log_warn!(e, "{}", outer_path(&self.path(*ino)));
                    left.push(*ino);
                }
            }
        }
        left
    }

    /// Queues files of removed inodes for the next checkpoint to unlink: those found at startup, or
    /// those that could not be unlinked now.  Also ends `is_unlinking`.
    pub fn queue_unlink(&self, dead: Vec<InodeNo>) {
        let mut files = self.files.lock();
        files.is_unlinking = false;
        files.dirty.dead.extend(dead);
    }

    pub fn exists(&self, ino: InodeNo) -> bool {
        if let Some(journal) = &self.shown {
            return matches!(journal.former_len(ino), Ok(Some(_)));
        }
        let is_open = self.files.lock().open.contains_key(&ino);
        is_open || self.path(ino).exists()
    }

    /// Whether the backing file is gone.  If so, closes it and its checksum file, to stop writes.
    pub fn is_missing(&self, ino: InodeNo) -> bool {
        let is_missing = matches!(self.path(ino).try_exists(), Ok(false));
        if is_missing {
            self.close(ino);
        }
        is_missing
    }

    /// Sets whether the following changes may have been made before the start.  They may then use
    /// the disk's reserve: a replay must not stall for space that its entries already occupy.
    pub fn set_replaying(&self, is_replaying: bool) {
        self.is_replaying.store(is_replaying, Ordering::Relaxed);
    }

    /// Runs `change`, which writes `range` of the file or, if that is empty, sets the size.  On
    /// OpenBSD's FFS a new block can hold garbage after a power cut, so this syncs the file if a
    /// replay of the log would not overwrite all of its new blocks (ffs.rs).
    fn change<T>(
        &self,
        ino: InodeNo,
        file: &File,
        range: Range<u64>,
        change: impl FnOnce() -> io::Result<T>,
    ) -> io::Result<T> {
        if orders_allocation() {
            return change();
        }
        let is_spilled = || self.files.lock().dirty.spilled.contains(&ino);
        if is_spilled() {
            let (result, has_moved) = ffs::watch_fragment(file, change)?;
            // A checkpoint may just have taken the spill out of the next replay.
            if has_moved || !is_spilled() {
                file.persist_data()?;
            }
            return Ok(result);
        }
        let (result, must_sync) = ffs::guard(file, range, change)?;
        // A killed raftd may have allocated the blocks without syncing them.
        let is_replaying = self.is_replaying.load(Ordering::Relaxed);
        let is_inherited = is_replaying && self.files.lock().dirty.replayed.insert(ino);
        if must_sync || is_inherited {
            file.persist_data()?;
        }
        Ok(result)
    }

    /// Opens the file for writing, creating it if necessary, and marks it dirty.
    fn writable(&self, ino: InodeNo) -> io::Result<Writable<'_>> {
        self.open_dirty(ino, false)
    }

    /// Opens a backing file for writing through the cache of open files, and creates it if
    /// necessary.  Dropping the result marks it for the next checkpoint.  `is_new` is for a file
    /// that probably does not exist, and saves an open(2).
    fn open_dirty(&self, ino: InodeNo, is_new: bool) -> io::Result<Writable<'_>> {
        let mut files = self.files.lock();
        let data = self;
        if let Some(file) = self.cached(&mut files, ino) {
            return Ok(Writable { data, ino, file });
        }
        // A killed raftd may have left unsynced names in this directory, so sync it once.
        if files.used_dirs.insert(dir_of(ino)) {
            files.dirty.dirs.insert(dir_of(ino));
        }
        // Close first: the open below may need this descriptor.
        let mut evicted = Vec::new();
        while files.open.len() >= self.open_max {
            let oldest = files
                .open
                .iter()
                .min_by_key(|(ino, open)| (open.used, **ino));
            let Some((&oldest, _)) = oldest else {
                break;
            };
            evicted.push(files.open.remove(&oldest));
        }
        drop((files, evicted));
        let found = if is_new {
            Err(io::ErrorKind::NotFound.into())
        } else {
            self.open_write(ino)
        };
        let file = match found {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                let file = self.open_or_create(ino)?;
                let mut files = self.files.lock();
                files.dirty.dirs.insert(dir_of(ino));
                files.unchecked += BLOCK;
                file
            }
            other => other?,
        };
        let file = Arc::new(file);
        let mut files = self.files.lock();
        let open = OpenFile {
            file: file.clone(),
            used: files.uses,
        };
        files.open.insert(ino, open);
        Ok(Writable { data, ino, file })
    }

    /// The cached open file of `ino`, if any, which becomes the most recently used.
    fn cached(&self, files: &mut FileTable, ino: InodeNo) -> Option<Arc<File>> {
        files.uses += 1;
        let open = files.open.get_mut(&ino)?;
        open.used = files.uses;
        Some(open.file.clone())
    }

    /// Opens an existing backing file for reading and writing.
    fn open_write(&self, ino: InodeNo) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true);
        open_retrying(&options, &self.path(ino))
    }

    /// Opens or creates a backing file for reading and writing.  Also restores a lost subdirectory.
    fn open_or_create(&self, ino: InodeNo) -> io::Result<File> {
        let mut options = OpenOptions::new();
        options.read(true).write(true).create(true);
        match open_retrying(&options, &self.path(ino)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => {
                Data::create(&self.dir)?;
                open_retrying(&options, &self.path(ino))
            }
            opened => opened,
        }
    }

    fn path(&self, ino: InodeNo) -> PathBuf {
        backing_path(&self.dir, ino)
    }

    fn subdir(&self, n: u8) -> PathBuf {
        self.dir.join(format!("{n:02x}"))
    }
}
