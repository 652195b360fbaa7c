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

//! Open file handles, and the write errors that they have yet to report.

use super::saved::{self, Fact, Saved, SavedHandle};
use common::fs::{Fh, FsError, InodeNo};
use nix::errno::Errno;
use std::collections::{BTreeMap, BTreeSet, HashMap};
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

/// A write error on its way to the kernel.  Keep it until the reply is written: if this process
/// dies before that, its successor reports the error.
pub struct Report {
    pub error: FsError,
    _saved: Saved,
}

impl From<FsError> for Report {
    /// Wraps an error without saving it for a successor, as for one that stays stored in its
    /// handle.
    fn from(error: FsError) -> Report {
        let _saved = Saved::default();
        Report { error, _saved }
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
    /// The error of a write that failed after it was acknowledged.
    error: Option<FsError>,
    /// The offset at which a WRITE would continue the previous one.
    write_end: Option<u64>,
    /// Only the predecessor knew `write_end`, so any WRITE may be a continuation.
    is_inherited: bool,
    /// The last WRITE was a continuation with O_DIRECT, and failed.
    direct_failed: bool,
    rollback: Option<Rollback>,
    /// A lock taken through this handle was lost, so all I/O fails with EIO.
    lost_lock: bool,
    /// The kernel's ID of the request that opened it.  None until the reply to that is due.
    opener: Option<u64>,
    /// The user who has opened it.  Release 0.1.0 did not record that.
    user: Option<(u32, Saved)>,
    /// The process that has opened it, if it is open for reading and writing, and so can be mapped.
    mapper: Option<(u32, Saved)>,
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
            error,
            lost_lock,
            ..
        } = *self;
        self.saved = Fact::Handle(SavedHandle {
            fh,
            ino,
            write,
            sync,
            direct,
            error,
            lost_lock,
            opener,
        })
        .save();
    }

    /// Stores a write error to be reported later.  An earlier error that is still unreported wins.
    fn fail(&mut self, fh: Fh, error: FsError) {
        self.error.get_or_insert(error);
        self.save(fh);
    }
}

#[derive(Default)]
pub struct Handles {
    table: HashMap<Fh, Handle>,
    /// The inode of each handle that has lost a lock.
    lost: BTreeMap<Fh, InodeNo>,
    last: u64,
}

impl Handles {
    /// Stores `handle` under a new number, which no earlier fused of this mount has used.
    pub fn open(&mut self, handle: Handle) -> Fh {
        self.last += 1;
        let fh = Fh(saved::first_unique() + self.last);
        self.table.insert(fh, handle);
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
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.mapper = Some((pid, Fact::HandleMapper { fh, pid }.save()));
        }
    }

    /// Each handle that can be mapped, with its inode and the process that has opened it.
    pub fn mappers(&self) -> impl Iterator<Item = (Fh, InodeNo, u32)> + '_ {
        let handles = self.table.iter();
        handles.filter_map(|(fh, handle)| Some((*fh, handle.ino, handle.mapper.as_ref()?.0)))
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
        handle.error = handle.error.or(saved.error);
        handle.is_inherited = true;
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
        self.lost.remove(&fh);
        self.table.remove(&fh)
    }

    /// Stores the error of a write that was already acknowledged, for the next write, fsync or
    /// close on `fh`.  If that handle is unknown or closed, all writable handles of `ino` get it.
    pub fn fail(&mut self, ino: InodeNo, fh: Option<Fh>, error: FsError) {
        let own = fh.and_then(|fh| Some((fh, self.table.get_mut(&fh)?)));
        if let Some((fh, handle)) = own.filter(|(_, handle)| handle.ino == ino) {
            return handle.fail(fh, error);
        }
        for (fh, handle) in self
            .table
            .iter_mut()
            .filter(|(_, h)| h.ino == ino && h.write)
        {
            handle.fail(*fh, error);
        }
    }

    /// An unreported write error on any handle of `ino`.
    pub fn any_error(&self, ino: InodeNo) -> Option<FsError> {
        let handles = self.table.values().filter(|handle| handle.ino == ino);
        handles.filter_map(|handle| handle.error).next()
    }

    /// The handles of `ino` that have not lost a lock.
    pub fn without_lost_lock(&self, ino: InodeNo) -> Vec<Fh> {
        let usable = self
            .table
            .iter()
            .filter(|(_, h)| h.ino == ino && !h.lost_lock);
        usable.map(|(fh, _)| *fh).collect()
    }

    pub fn has_writer(&self, ino: InodeNo) -> bool {
        let mut handles = self.table.values();
        handles.any(|handle| handle.ino == ino && handle.write)
    }

    /// The unreported error of an earlier write on `fh`, or EIO if its file lock has expired.
    /// Unlike `take_error`, this leaves the error in the handle.
    pub fn error(&self, fh: Fh) -> Option<FsError> {
        let handle = self.table.get(&fh)?;
        handle.lost_lock.then_some(FsError::Io).or(handle.error)
    }

    /// Returns and clears the unreported error of `fh`.  The EIO of a lost lock is never cleared.
    pub fn take_error(&mut self, fh: Fh) -> Option<Report> {
        let error = self.error(fh)?;
        let _saved = Fact::Unreported { fh, error }.save();
        let handle = self.table.get_mut(&fh)?;
        handle.error = None;
        handle.save(fh);
        Some(Report { error, _saved })
    }

    /// Returns the error of an earlier, acknowledged write with which this WRITE must fail, and
    /// records the WRITE's position.
    ///
    /// A WRITE that continues the previous one may be part of the same write(2), which Linux splits
    /// at 1 MiB, at a partial page and at a page fault.  If a later part fails, the program sees
    /// only a short count.  So the error is kept and may be reported twice, or three times with
    /// O_DIRECT, where Linux retries the part through the page cache.
    pub fn write_error(&mut self, fh: Fh, at: u64, len: usize, o_direct: bool) -> Option<Report> {
        let handle = self.table.get_mut(&fh)?;
        let is_contiguous =
            std::mem::take(&mut handle.is_inherited) || handle.write_end == Some(at);
        let error = if is_contiguous {
            self.error(fh).map(Report::from)
        } else {
            self.take_error(fh)
        };
        let end = at.saturating_add(len as u64);
        let handle = self.table.get_mut(&fh)?;
        let again = o_direct && is_contiguous && !handle.direct_failed;
        handle.direct_failed = error.is_some() && again;
        handle.write_end = match error {
            None => Some(end),
            Some(_) => again.then_some(at),
        };
        if error.is_none() {
            handle.rollback = None;
        }
        error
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
            self.lost.insert(fh, handle.ino);
            handle.save(fh);
        }
    }

    pub fn has_writer_with_lost_lock(&self, ino: InodeNo) -> bool {
        let is_writer = |fh| self.table.get(fh).is_some_and(|handle| handle.write);
        self.lost.iter().any(|(fh, of)| *of == ino && is_writer(fh))
    }

    pub fn has_any_with_lost_lock(&self, ino: InodeNo) -> bool {
        self.lost.values().any(|of| *of == ino)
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

    fn code(report: Option<Report>) -> Option<FsError> {
        report.map(|report| report.error)
    }

    #[test]
    fn errors_stay_until_reported() {
        let mut handles = Handles::default();
        let a = InodeNo(2);
        let b = InodeNo(3);
        let writer = handles.open(Handle::new(a, true, false, false));
        let other = handles.open(Handle::new(a, true, false, false));
        let reader = handles.open(Handle::new(a, false, false, false));
        let elsewhere = handles.open(Handle::new(b, true, false, false));

        handles.fail(a, Some(writer), FsError::NoSpace);
        handles.fail(a, Some(writer), FsError::Io);
        assert_eq!(code(handles.take_error(writer)), Some(FsError::NoSpace));
        assert_eq!(code(handles.take_error(writer)), None);
        assert_eq!(code(handles.take_error(other)), None);

        // The kernel hides the error if both WRITEs belong to one write(2).
        assert_eq!(code(handles.write_error(writer, 0, 10, false)), None);
        handles.fail(a, Some(writer), FsError::Quota);
        for want in [Some(FsError::Quota), Some(FsError::Quota), None] {
            assert_eq!(code(handles.write_error(writer, 10, 5, false)), want);
        }
        handles.fail(a, Some(writer), FsError::Io);
        assert_eq!(
            code(handles.write_error(writer, 10, 5, false)),
            Some(FsError::Io)
        );
        assert_eq!(code(handles.write_error(writer, 15, 5, false)), None);

        // The write came from a mapping, or its handle is closed.
        handles.close(writer);
        for fh in [None, Some(writer), Some(elsewhere)] {
            handles.fail(a, fh, FsError::Io);
            assert_eq!(code(handles.take_error(other)), Some(FsError::Io));
            assert_eq!(code(handles.take_error(reader)), None);
            assert_eq!(code(handles.take_error(elsewhere)), None);
        }
    }

    #[test]
    fn an_inherited_error_outlasts_a_short_write() {
        let mut handles = Handles::default();
        let fh = Fh(1);
        let error = Some(FsError::Io);
        handles.restore(SavedHandle {
            fh,
            ino: InodeNo(2),
            write: true,
            sync: false,
            direct: false,
            error,
            lost_lock: false,
            opener: 2,
        });
        assert_eq!(code(handles.write_error(fh, 4096, 10, false)), error);
        assert_eq!(code(handles.write_error(fh, 4096, 10, false)), error);
        assert_eq!(code(handles.write_error(fh, 4096, 10, false)), None);
    }
}
