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

//! Open file handles.

mod write_errors;

pub use self::write_errors::Report;
use self::write_errors::{HandleErrors, Unreported};
use super::saved::{self, Fact, Origin, Saved, SavedHandle};
use common::fs::{Fh, FsError, InodeNo};
use nix::errno::Errno;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The truncation with which Linux may try to undo a failed WRITE.
pub struct Rollback {
    /// The thread that wrote.
    pid: u32,
    /// The size to which it would truncate.  None if only the predecessor knew it.
    size: Option<u64>,
    /// The size last sent to the kernel before the failure, if that was in this process.
    pub kernel_size: Option<u64>,
    pub error: Errno,
    _saved: Saved,
}

impl Rollback {
    pub fn new(fh: Fh, pid: u32, size: Option<u64>, error: Errno) -> Rollback {
        Rollback {
            pid,
            size,
            kernel_size: None,
            error,
            _saved: Fact::Rollback { fh, pid, size }.save(),
        }
    }
}

static UNAPPLIED: AtomicUsize = AtomicUsize::new(0);

/// Exists while an acknowledged change is not applied, so that a successor reports it as lost.
pub struct Unapplied(Saved);

impl Unapplied {
    pub fn new(ino: InodeNo, fh: Option<Fh>) -> Unapplied {
        UNAPPLIED.fetch_add(1, Ordering::SeqCst);
        Unapplied(Fact::Unapplied { ino, fh }.save())
    }

    /// Whether any write or SETATTR of this mount is acknowledged to the kernel and not applied
    /// yet.
    pub fn exists() -> bool {
        UNAPPLIED.load(Ordering::SeqCst) > 0
    }
}

impl Drop for Unapplied {
    fn drop(&mut self) {
        self.0 = Saved::default();
        UNAPPLIED.fetch_sub(1, Ordering::SeqCst);
    }
}

/// An open file.
#[derive(Default)]
pub struct Handle {
    pub ino: InodeNo,
    pub write: bool,
    /// Writes are acknowledged only after they are applied.
    pub sync: bool,
    /// I/O bypasses the page cache.
    pub direct: bool,
    /// The handle may have made mutations, so its close waits for them.
    pub waits_at_close: bool,
    /// The thread that created the file with this handle, until the first FLUSH.
    pub creator: Option<u32>,
    errors: HandleErrors,
    rollback: Option<Rollback>,
    /// All I/O fails with EIO, because a lock taken through this handle was lost, or a write that it
    /// relied on (ops/locks/loss.rs).
    lost_lock: bool,
    /// It has `lost_lock` because a writeback has failed, and may still have a mapping.
    lost_mapping: Option<Saved>,
    /// It is open for reading and writing, as a writable mapping needs.
    pub can_map: bool,
    /// The kernel's ID of the request that opened it.  None until the reply to that is due.
    opener: Option<u64>,
    /// The user who has opened it.  Release 0.1.0 did not record that.
    user: Option<(u32, Saved)>,
    /// Release 0.4.0 did not record it.
    origin: Option<(Origin, Saved)>,
    saved: Saved,
}

impl Handle {
    pub fn new(ino: InodeNo, write: bool, sync: bool, direct: bool) -> Self {
        Handle {
            ino,
            write,
            sync,
            direct,
            waits_at_close: write,
            ..Handle::default()
        }
    }

    /// Updates this handle in the saved state, for a successor.  Does nothing until `publish` has
    /// been called, since the kernel does not have the handle before then.
    fn save(&mut self, fh: Fh) {
        let Some(opener) = self.opener else {
            return;
        };
        let Handle {
            ino,
            write,
            sync,
            direct,
            lost_lock,
            ..
        } = *self;
        self.saved = Fact::Handle(SavedHandle {
            fh,
            ino,
            write,
            sync,
            direct,
            error: self.errors.own,
            lost_lock,
            opener,
        })
        .save();
    }
}

#[derive(Default)]
pub struct Handles {
    table: HashMap<Fh, Handle>,
    /// The keys of `table`, so that a call visits only the handles of its own file.
    by_inode: BTreeSet<(InodeNo, Fh)>,
    /// The handles that have lost a lock.
    lost: BTreeSet<(InodeNo, Fh)>,
    /// The process that has opened each handle that can be mapped for writing.
    mappers: BTreeMap<(InodeNo, Fh), (u32, Saved)>,
    /// The files with a lost write that no fsync(2) has reported.  An entry outlasts the handles and
    /// the kernel's inode.
    unreported: HashMap<InodeNo, Unreported>,
    /// A lost write that no syncfs(2) has reported.
    unreported_by_syncfs: Option<FsError>,
    last: u64,
}

/// The keys of all handles of `ino`, in a table that is ordered by inode.
fn of_inode(ino: InodeNo) -> RangeInclusive<(InodeNo, Fh)> {
    (ino, Fh(0))..=(ino, Fh(u64::MAX))
}

impl Handles {
    /// Stores `handle` under a new number, which no earlier fused of this mount has used.
    pub fn open(&mut self, handle: Handle) -> Fh {
        self.last += 1;
        let fh = Fh(saved::first_unique() + self.last);
        self.by_inode.insert((handle.ino, fh));
        self.table.insert(fh, handle);
        self.inherit_file_error(fh);
        fh
    }

    /// Enters `fh` in the saved state, before the kernel gets it in the reply to request `opener`.
    pub fn publish(&mut self, fh: Fh, opener: u64) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.opener = Some(opener);
            handle.save(fh);
        }
    }

    pub fn set_user(&mut self, fh: Fh, uid: u32) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.user = Some((uid, Fact::HandleUser { fh, uid }.save()));
        }
    }

    /// Records that process `pid` has opened `fh` for reading and writing, and so may have a
    /// writable mapping of the file.
    pub fn set_mapper(&mut self, fh: Fh, pid: u32) {
        if let Some(handle) = self.table.get(&fh) {
            let saved = Fact::HandleMapper { fh, pid }.save();
            self.mappers.insert((handle.ino, fh), (pid, saved));
        }
    }

    pub fn forget_mapper(&mut self, ino: InodeNo, fh: Fh) {
        self.mappers.remove(&(ino, fh));
    }

    /// Each handle of `ino`, or of any file, that can be mapped, with its inode and the process that
    /// has opened it.
    pub fn mappers(&self, ino: Option<InodeNo>) -> impl Iterator<Item = (Fh, InodeNo, u32)> + '_ {
        let found = match ino {
            Some(ino) => self.mappers.range(of_inode(ino)),
            None => self.mappers.range(..),
        };
        found.map(|(&(ino, fh), &(pid, _))| (fh, ino, pid))
    }

    pub fn set_origin(&mut self, fh: Fh, origin: Origin) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.origin = Some((origin, Fact::HandleOrigin(fh, origin).save()));
        }
    }

    /// The origin of `fh`.  If it is unknown, any process counts as started after the open.
    pub fn origin(&self, fh: Fh) -> Origin {
        let known = self.get(fh).and_then(|handle| handle.origin.as_ref());
        known.map(|(origin, _)| *origin).unwrap_or_default()
    }

    /// The files that are open for writing.
    pub fn written_files(&self) -> BTreeSet<InodeNo> {
        let writers = self.table.values().filter(|handle| handle.write);
        writers.map(|handle| handle.ino).collect()
    }

    pub fn user(&self, fh: Fh) -> Option<u32> {
        self.get(fh)?.user.as_ref().map(|(uid, _)| *uid)
    }

    /// The handle that was opened by the kernel's request with the ID `opener`.
    pub fn opened_by(&self, opener: u64) -> Option<Fh> {
        let mut handles = self.table.iter();
        handles.find_map(|(fh, handle)| (handle.opener == Some(opener)).then_some(*fh))
    }

    /// Adopts a handle of the predecessor.
    pub fn restore(&mut self, saved: SavedHandle) {
        let new = || Handle::new(saved.ino, saved.write, saved.sync, saved.direct);
        let handle = self.table.entry(saved.fh).or_insert_with(new);
        self.by_inode.insert((handle.ino, saved.fh));
        handle.errors.restore(saved.error);
        handle.can_map = saved.write;
        handle.opener = Some(saved.opener);
        handle.save(saved.fh);
        if saved.lost_lock {
            self.set_lost_lock(saved.fh);
        }
    }

    /// The inode of each handle.
    pub fn inodes(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.table.values().map(|handle| handle.ino)
    }

    pub fn get(&self, fh: Fh) -> Option<&Handle> {
        self.table.get(&fh)
    }

    pub fn close(&mut self, fh: Fh) -> Option<Handle> {
        let handle = self.table.remove(&fh)?;
        self.by_inode.remove(&(handle.ino, fh));
        self.lost.remove(&(handle.ino, fh));
        self.forget_mapper(handle.ino, fh);
        Some(handle)
    }

    fn of_file(&self, ino: InodeNo) -> impl Iterator<Item = (Fh, &Handle)> {
        let keys = self.by_inode.range(of_inode(ino));
        keys.filter_map(|(_, fh)| Some((*fh, self.table.get(fh)?)))
    }

    fn update_file(&mut self, ino: InodeNo, mut update: impl FnMut(Fh, &mut Handle)) {
        for (_, fh) in self.by_inode.range(of_inode(ino)) {
            if let Some(handle) = self.table.get_mut(fh) {
                update(*fh, handle);
            }
        }
    }

    /// The handles of `ino` that have not lost a lock.
    pub fn without_lost_lock(&self, ino: InodeNo) -> Vec<Fh> {
        let usable = self.of_file(ino).filter(|(_, handle)| !handle.lost_lock);
        usable.map(|(fh, _)| fh).collect()
    }

    pub fn has_writer(&self, ino: InodeNo) -> bool {
        self.of_file(ino).any(|(_, handle)| handle.write)
    }

    /// Remembers that Linux may try to undo a failed WRITE on `fh` by truncating the file.  Does
    /// nothing unless the WRITE was direct I/O, because Linux undoes no other.
    pub fn expect_rollback(&mut self, fh: Fh, rollback: Rollback, is_o_direct: bool) {
        if let Some(handle) = self.table.get_mut(&fh).filter(|h| h.direct || is_o_direct) {
            handle.rollback = Some(rollback);
        }
    }

    /// Returns the record of a failed WRITE if this truncation to `size` may be Linux's attempt to
    /// undo it: same thread and size, and the kernel's `current` file size is unchanged.  A
    /// program's own ftruncate(2) can look the same.
    pub fn take_rollback(&mut self, fh: Fh, pid: u32, size: u64, current: u64) -> Option<Rollback> {
        let rollback = self.table.get_mut(&fh)?.rollback.take()?;
        let fits = rollback.size.is_none_or(|old| old == size)
            && rollback.kernel_size.is_none_or(|old| old == current);
        (fits && rollback.pid == pid).then_some(rollback)
    }

    /// Marks `fh` as having lost a file lock, so that all I/O through it fails until it is closed.
    pub fn set_lost_lock(&mut self, fh: Fh) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.lost_lock = true;
            self.lost.insert((handle.ino, fh));
            handle.save(fh);
        }
    }

    /// Records that `fh`, whose I/O fails already, may have a mapping that has lost changes.
    pub fn set_lost_mapping(&mut self, fh: Fh) {
        if let Some(handle) = self.table.get_mut(&fh).filter(|handle| handle.can_map) {
            handle.lost_mapping = Some(Fact::LostMapping { fh }.save());
        }
    }

    /// Whether a mapping of `ino` that has lost changes may still exist.
    pub fn has_lost_mapping(&self, ino: InodeNo) -> bool {
        self.with_lost_lock(ino).any(|it| it.lost_mapping.is_some())
    }

    pub fn has_writer_with_lost_lock(&self, ino: InodeNo) -> bool {
        self.with_lost_lock(ino).any(|handle| handle.write)
    }

    pub fn has_any_with_lost_lock(&self, ino: InodeNo) -> bool {
        self.with_lost_lock(ino).next().is_some()
    }

    fn with_lost_lock(&self, ino: InodeNo) -> impl Iterator<Item = &Handle> {
        let lost = self.lost.range(of_inode(ino));
        lost.filter_map(|(_, fh)| self.table.get(fh))
    }

    /// Whether a handle of `ino` has buffered I/O, or may have a writable mapping.
    pub fn may_use_pages(&self, ino: InodeNo) -> bool {
        let mut handles = self.of_file(ino);
        handles.any(|(_, handle)| !handle.direct || handle.can_map)
    }

    pub fn has_lost_lock(&self, fh: Fh) -> bool {
        self.table.get(&fh).is_some_and(|handle| handle.lost_lock)
    }

    /// Records that thread `creator` has created the file with `fh`.  Its SETATTRs are acknowledged
    /// before they are applied, so the close must wait for them.
    pub fn set_creator(&mut self, fh: Fh, creator: u32) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.waits_at_close = true;
            handle.creator = Some(creator);
        }
    }

    /// Returns `fh` if thread `creator` has created `ino` with it and has not closed it yet.
    pub fn created_by(&self, fh: Fh, ino: InodeNo, creator: u32) -> Option<Fh> {
        let handle = self.table.get(&fh)?;
        (handle.ino == ino && handle.creator == Some(creator)).then_some(fh)
    }

    pub fn clear_creator(&mut self, fh: Fh) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.creator = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_has_only_its_own_handles() {
        let mut handles = Handles::default();
        let ino = InodeNo(500);
        for other in (2..1000).map(InodeNo).filter(|other| *other != ino) {
            handles.open(Handle::new(other, true, false, false));
        }
        assert_eq!(handles.of_file(ino).count(), 0);
        let reader = handles.open(Handle::new(ino, false, false, true));
        assert!(!handles.has_writer(ino) && !handles.may_use_pages(ino));
        let writer = Fh(u64::MAX);
        handles.restore(SavedHandle {
            fh: writer,
            ino,
            write: true,
            sync: false,
            direct: false,
            error: None,
            lost_lock: true,
            opener: 2,
        });
        assert_eq!(handles.of_file(ino).count(), 2);
        assert!(handles.has_writer(ino) && handles.may_use_pages(ino));
        assert_eq!(handles.without_lost_lock(ino), [reader]);
        handles.close(writer);
        assert!(!handles.has_writer(ino));
        assert_eq!(handles.by_inode.len(), handles.table.len());
    }
}
