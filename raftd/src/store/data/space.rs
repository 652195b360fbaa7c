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

//! Measures the free space of the local disk, and keeps apply from using the reserve.

use super::Data;
use crate::env::file::{Disk, MetadataExt, fs, fstatvfs};
use crate::env::tuning::scaled;
use crate::store::cow;
use crate::store::reserves::Use;
use common::fs::InodeNo;
use common::sys::fskind::FsKind;
use std::io;
use std::path::Path;
use std::sync::atomic::Ordering;

/// Free space is checked after this many written bytes.  A new file counts as one more block.
const SPACE_CHECK_BYTES: u64 = 1 << 20;
/// A copy-on-write file system is made to commit after this many preallocated bytes.
const PREALLOCATED_MAX: u64 = 64 << 20;
/// XFS can refuse inodes that it reports as free: xfs_dialloc checks its limit with a counter that
/// is off by up to 128 for each processor.
const XFS_UNCERTAIN_INODES: u64 = 1024;

impl Data {
    /// Whether an overwrite may need free space.
    pub fn is_cow(&self) -> bool {
        self.kind.is_cow()
    }

    /// Bytes written since the start.  With copy-on-write, preallocated bytes count too.
    pub fn written(&self) -> u64 {
        self.written.load(Ordering::Relaxed)
    }

    /// The bytes that a backing file takes on the disk.
    pub fn allocated(&self, ino: InodeNo) -> io::Result<u64> {
        Ok(fs::metadata(self.path(ino))?.blocks().saturating_mul(512))
    }

    /// Like `free_space`, but exact on a nearly full copy-on-write file system too.  May block.
    pub fn exact_free_space(&self) -> io::Result<u64> {
        if self.is_cow() {
            self.update_count(cow::commit_if_low);
        }
        self.free_space()
    }

    /// Runs `commit`, which may force a commit of a copy-on-write file system.  If it did, the free
    /// space that the disk reports includes all writes so far, and `measure` stops subtracting
    /// them.
    fn update_count(&self, commit: fn(&Path) -> bool) {
        let written = self.written();
        if commit(&self.dir) {
            self.counted.fetch_max(written, Ordering::Relaxed);
        }
    }

    /// Measures the disk.  With copy-on-write, unsynced writes take new space, so they are
    /// subtracted from the free space although the disk may have counted them too.  Also returns
    /// that amount.
    pub fn measure(&self) -> io::Result<(Disk, u64)> {
        let mut disk = Disk::from(fstatvfs(&self.root)?);
        let counted = self.counted.load(Ordering::Relaxed);
        let unsynced = u64::from(self.is_cow()) * self.written().saturating_sub(counted);
        disk.free = disk.free.saturating_sub(unsynced);
        let uncertain = u64::from(self.kind == FsKind::Xfs) * XFS_UNCERTAIN_INODES;
        disk.inodes_free = disk.inodes_free.saturating_sub(uncertain);
        Ok((disk, unsynced))
    }

    pub fn disk(&self) -> io::Result<Disk> {
        Ok(self.measure()?.0)
    }

    /// The bytes that apply may still take.
    pub fn free_space(&self) -> io::Result<u64> {
        Ok(Use::Apply.available(self.disk()?))
    }

    /// Whether apply may take `bytes` of the disk.  With copy-on-write, forces a file system commit
    /// before it says no, because the free space may be outdated.
    pub(super) fn has_space(&self, bytes: u64) -> io::Result<bool> {
        if self.is_cow() && self.free_space()? < bytes {
            self.update_count(cow::commit);
        }
        Ok(bytes == 0 || self.free_space()? >= bytes)
    }

    /// btrfs may report preallocated space as free until its next commit, so `free_space` subtracts
    /// it.  If btrfs already counts it as used, it is subtracted twice.  Regular commits limit that
    /// error, but each blocks a queue for a syncfs(2).
    /// To be called after the preallocation, or a concurrent commit could mark it as counted.
    pub(super) fn count_preallocated(&self, bytes: u64) {
        self.written.fetch_add(bytes, Ordering::Relaxed);
        let before = self.preallocated.fetch_add(bytes, Ordering::Relaxed);
        if before.saturating_add(bytes) > PREALLOCATED_MAX {
            self.preallocated.store(0, Ordering::Relaxed);
            self.update_count(cow::commit);
        }
    }

    /// Counts `len` bytes that are about to be written.  Fails if they would take the space that is
    /// reserved for the log and checkpoints.
    pub(super) fn account_write(&self, len: u64) -> io::Result<()> {
        self.check_reserve(len)?;
        self.written.fetch_add(len, Ordering::Relaxed);
        Ok(())
    }

    /// Fails if writing `len` bytes would use the space reserved for the log and checkpoints.
    /// Checks only once per SPACE_CHECK_BYTES, and then also updates `allocates`.
    fn check_reserve(&self, len: u64) -> io::Result<()> {
        if self.is_replaying.load(Ordering::Relaxed) {
            return Ok(());
        }
        let mut files = self.files.lock();
        files.unchecked += len;
        if files.unchecked < scaled(SPACE_CHECK_BYTES) {
            return Ok(());
        }
        drop(files);
        let disk = self.disk()?;
        // XFS reserves up to the size of a growing file behind its end.
        let allocates = self.kind == FsKind::Xfs && Use::Optimization.available(disk) == 0;
        if !self.allocates.swap(allocates, Ordering::Relaxed) && allocates {
            // XFS frees what it has reserved when the file is closed.
            let _closed_unlocked = std::mem::take(&mut self.files.lock().open);
        }
        if Use::Apply.available(disk) < len && self.exact_free_space()? < len {
            let text = "disk full: only the reserve is left";
            return Err(io::Error::new(io::ErrorKind::StorageFull, text));
        }
        self.files.lock().unchecked = 0;
        Ok(())
    }
}
