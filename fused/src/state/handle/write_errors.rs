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

//! The errors of writes that have failed after write(2) had returned.
//!
//! Such an error belongs to the file, as on Linux's own file systems, because one process may write
//! and another may sync.  Only fsync(2) clears it.
//!
//! | Call | Fails |
//! | --- | --- |
//! | fsync | once on each handle that was open, and on those opened before any fsync has failed |
//! | write | on the handle that wrote, normally once (`write_error`) |
//! | close | on the handle that wrote, until its fsync has failed; on OpenBSD once |
//! | release of a write lock | once on each handle that was open, unless its fsync has failed |
//! | syncfs | once for the mount; a sync(2) consumes the error without reporting it |
//!
//! OpenBSD shares a handle among all descriptors of one access mode.  To reach each of them, its
//! fsync fails until it is closed.

use super::Handles;
use crate::state::saved::{Fact, Saved};
use common::fs::{Fh, FsError, InodeNo};
use common::msg::Kernel;

/// A write error on its way to the kernel.  Keep it until the reply is written: if this process
/// dies before that, its successor reports the error.
pub struct Report {
    pub error: FsError,
    _saved: Saved,
}

impl Report {
    fn new(fh: Fh, error: FsError) -> Report {
        let _saved = Fact::Unreported { fh, error }.save();
        Report { error, _saved }
    }
}

/// An error that an fsync(2) has yet to report.
pub(super) struct Unreported {
    error: FsError,
    _saved: Saved,
}

#[derive(Default)]
pub(super) struct HandleErrors {
    /// The error of a write through this handle.
    pub own: Option<FsError>,
    /// A write(2) has reported `own`.
    is_write_told: bool,
    /// The error of any write to the file.
    for_fsync: Option<Unreported>,
    for_unlock: Option<FsError>,
    /// The offset at which a WRITE would continue the previous one.
    write_end: Option<u64>,
    /// Only the predecessor knew `write_end`, so any WRITE may be a continuation.
    is_inherited: bool,
    /// The last WRITE was a continuation with O_DIRECT, and failed.
    direct_failed: bool,
}

impl HandleErrors {
    /// Adopts the error of the handle's own write from the predecessor.
    pub fn restore(&mut self, own: Option<FsError>) {
        self.own = self.own.or(own);
        self.is_inherited = true;
    }

    /// Has the next fsync(2) of the handle `fh` fail.  An earlier error wins.
    fn fail_fsync(&mut self, fh: Fh, error: FsError) {
        self.for_fsync.get_or_insert_with(|| {
            let _saved = Fact::HandleError { fh, error }.save();
            Unreported { error, _saved }
        });
    }

    /// The error of the handle's own write, unless a write(2) has reported it.
    fn untold(&self) -> Option<FsError> {
        self.own.filter(|_| !self.is_write_told)
    }
}

impl Handles {
    /// Stores the error of an acknowledged write to `ino` through `writer`.  If that
    /// handle is unknown or closed, all writable ones count as the writer.
    pub fn fail(&mut self, ino: InodeNo, writer: Option<Fh>, error: FsError) {
        self.fail_file(ino, error);
        let writer = writer.filter(|fh| self.get(*fh).is_some_and(|handle| handle.ino == ino));
        self.update_file(ino, |fh, handle| {
            handle.errors.fail_fsync(fh, error);
            handle.errors.for_unlock.get_or_insert(error);
            if writer.map_or(handle.write, |writer| writer == fh) {
                handle.errors.own = handle.errors.untold().or(Some(error));
                handle.errors.is_write_told = false;
                handle.save(fh);
            }
        });
    }

    /// Has fsync(2) fail on the handles of `ino` that are opened from now on, until an fsync has
    /// reported the error.
    pub fn fail_file(&mut self, ino: InodeNo, error: FsError) {
        self.unreported_by_syncfs.get_or_insert(error);
        self.unreported.entry(ino).or_insert_with(|| {
            let _saved = Fact::FileError { ino, error }.save();
            Unreported { error, _saved }
        });
    }

    /// Forgets the error of a file that can no longer be opened.
    pub fn forget_file_error(&mut self, ino: InodeNo) {
        self.unreported.remove(&ino);
    }

    /// Has the next fsync(2) of `fh` fail, and the next release of a write lock.
    pub fn fail_handle(&mut self, fh: Fh, error: FsError) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.errors.fail_fsync(fh, error);
            handle.errors.for_unlock.get_or_insert(error);
        }
    }

    /// Has the next release of a write lock fail on each handle of `ino`.
    pub fn fail_unlocks(&mut self, ino: InodeNo, error: FsError) {
        self.update_file(ino, |_, handle| {
            handle.errors.for_unlock.get_or_insert(error);
        });
    }

    /// Gives the new handle `fh` the error of its file, if no fsync(2) has reported that.
    pub(super) fn inherit_file_error(&mut self, fh: Fh) {
        if let Some(handle) = self.table.get_mut(&fh)
            && let Some(unreported) = self.unreported.get(&handle.ino)
        {
            handle.errors.fail_fsync(fh, unreported.error);
        }
    }

    /// Extends to their files the errors that a predecessor has stored only in the handle that
    /// wrote, as release 0.4.0 does.  Call it once all other errors are restored.
    pub fn spread_inherited_errors(&mut self) {
        let alone = self
            .table
            .iter()
            .filter(|(_, it)| it.errors.for_fsync.is_none());
        let alone = alone.filter_map(|(fh, it)| Some((it.ino, *fh, it.errors.own?)));
        for (ino, fh, error) in Vec::from_iter(alone) {
            self.fail(ino, Some(fh), error);
        }
    }

    /// The error of a write to `ino` that its handle has reported to no write(2) or fsync(2).
    pub fn any_error(&self, ino: InodeNo) -> Option<FsError> {
        let mut handles = self.of_file(ino);
        handles.find_map(|(_, handle)| handle.errors.untold())
    }

    /// Takes the error for an FSYNC of `fh`.  The EIO of `lost_lock` is never cleared.
    pub fn take_fsync_error(&mut self, fh: Fh, kernel: Kernel) -> Option<Report> {
        let handle = self.table.get_mut(&fh)?;
        let stored = handle.errors.for_fsync.as_ref().map(|it| it.error);
        let report = Report::new(fh, handle.lost_lock.then_some(FsError::Io).or(stored)?);
        self.unreported.remove(&handle.ino);
        handle.errors.own = None;
        handle.errors.for_unlock = None;
        handle.save(fh);
        if kernel == Kernel::Linux {
            handle.errors.for_fsync = None;
        }
        Some(report)
    }

    /// The error for a FLUSH of `fh`.  On Linux it is not cleared: every close of a duplicated
    /// descriptor sends FLUSH, also in a child process that would ignore the error.
    pub fn take_close_error(&mut self, fh: Fh, kernel: Kernel) -> Option<Report> {
        let handle = self.table.get_mut(&fh)?;
        let error = handle.lost_lock.then_some(FsError::Io);
        let report = Report::new(fh, error.or(handle.errors.own)?);
        if kernel == Kernel::OpenBsd {
            handle.errors.own = None;
            handle.save(fh);
        }
        Some(report)
    }

    /// Takes the error for the release of a write lock through `fh`.
    pub fn take_unlock_error(&mut self, fh: Fh) -> Option<FsError> {
        self.table.get_mut(&fh)?.errors.for_unlock.take()
    }

    pub fn take_syncfs_error(&mut self) -> Option<FsError> {
        self.unreported_by_syncfs.take()
    }

    /// Returns the error with which a WRITE through `fh` must fail, and records its position.
    ///
    /// A WRITE that continues the previous one may be part of the same write(2), which Linux splits
    /// at 1 MiB, at a partial page and at a page fault.  If a later part fails, the program sees
    /// only a short count.  So the error may be reported twice, or three times with O_DIRECT, where
    /// Linux retries the part through the page cache.
    pub fn write_error(&mut self, fh: Fh, at: u64, len: usize, o_direct: bool) -> Option<FsError> {
        let handle = self.table.get_mut(&fh)?;
        let errors = &mut handle.errors;
        let is_contiguous =
            std::mem::take(&mut errors.is_inherited) || errors.write_end == Some(at);
        let error = handle.lost_lock.then_some(FsError::Io).or(errors.untold());
        errors.is_write_told |= !is_contiguous;
        let again = o_direct && is_contiguous && !errors.direct_failed;
        errors.direct_failed = error.is_some() && again;
        errors.write_end = match error {
            None => Some(at.saturating_add(len as u64)),
            Some(_) => again.then_some(at),
        };
        if error.is_none() {
            handle.rollback = None;
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::handle::Handle;
    use crate::state::saved::SavedHandle;

    const A: InodeNo = InodeNo(2);
    const QUOTA: Option<FsError> = Some(FsError::Quota);
    const IO: Option<FsError> = Some(FsError::Io);

    fn open(handles: &mut Handles, ino: InodeNo, write: bool) -> Fh {
        handles.open(Handle::new(ino, write, false, false))
    }

    fn fsync(handles: &mut Handles, fh: Fh) -> Option<FsError> {
        let report = handles.take_fsync_error(fh, Kernel::Linux);
        report.map(|report| report.error)
    }

    fn close(handles: &mut Handles, fh: Fh) -> Option<FsError> {
        let report = handles.take_close_error(fh, Kernel::Linux);
        report.map(|report| report.error)
    }

    #[test]
    fn each_open_handle_reports_an_error_once() {
        let handles = &mut Handles::default();
        let writer = open(handles, A, true);
        let other = open(handles, A, true);
        let reader = open(handles, A, false);
        let elsewhere = open(handles, InodeNo(3), true);
        handles.fail(A, Some(writer), FsError::Quota);
        handles.fail(A, Some(writer), FsError::Io);
        assert_eq!(close(handles, writer), QUOTA);
        assert_eq!(close(handles, other), None);
        for want in [QUOTA, None] {
            assert_eq!(handles.take_unlock_error(other), want);
            for fh in [writer, other, reader] {
                assert_eq!(fsync(handles, fh), want);
            }
        }
        assert_eq!(close(handles, writer), None);
        assert_eq!(fsync(handles, elsewhere), None);
        let later = open(handles, A, true);
        assert_eq!(fsync(handles, later), None);
    }

    #[test]
    fn an_error_outlasts_its_handles_until_an_fsync() {
        let handles = &mut Handles::default();
        let writer = open(handles, A, true);
        handles.close(writer);
        handles.fail(A, Some(writer), FsError::Quota);
        let first = open(handles, A, true);
        assert_eq!(handles.write_error(first, 0, 1, false), None);
        assert_eq!(close(handles, first), None);
        handles.close(first);
        let both = [open(handles, A, false), open(handles, A, false)];
        assert_eq!(both.map(|fh| fsync(handles, fh)), [QUOTA; 2]);
        let later = open(handles, A, true);
        assert_eq!(fsync(handles, later), None);
    }

    #[test]
    fn a_write_reports_an_error_but_does_not_clear_it() {
        let handles = &mut Handles::default();
        let writer = open(handles, A, true);
        // The kernel hides the error if both WRITEs belong to one write(2).
        assert_eq!(handles.write_error(writer, 0, 10, false), None);
        handles.fail(A, Some(writer), FsError::Quota);
        for want in [QUOTA, QUOTA, None] {
            assert_eq!(handles.write_error(writer, 10, 5, false), want);
        }
        assert_eq!(close(handles, writer), QUOTA);
        handles.fail(A, Some(writer), FsError::Io);
        assert_eq!(handles.write_error(writer, 10, 5, false), IO);
        assert_eq!(handles.write_error(writer, 15, 5, false), None);
        assert_eq!(fsync(handles, writer), QUOTA);
    }

    #[test]
    fn a_shared_handle_reports_an_error_until_it_is_closed() {
        let handles = &mut Handles::default();
        let shared = open(handles, A, true);
        handles.fail(A, Some(shared), FsError::Io);
        for _ in 0..2 {
            assert!(handles.take_fsync_error(shared, Kernel::OpenBsd).is_some());
        }
        handles.close(shared);
        let later = open(handles, A, true);
        assert!(handles.take_fsync_error(later, Kernel::OpenBsd).is_none());
    }

    #[test]
    fn an_inherited_error_outlasts_a_short_write_and_reaches_the_file() {
        let handles = &mut Handles::default();
        let fh = Fh(7);
        handles.restore(SavedHandle {
            fh,
            ino: A,
            write: true,
            sync: false,
            direct: false,
            error: IO,
            lost_lock: false,
            opener: 2,
        });
        handles.spread_inherited_errors();
        for want in [IO, IO, None] {
            assert_eq!(handles.write_error(fh, 4096, 10, false), want);
        }
        let later = open(handles, A, false);
        assert_eq!(fsync(handles, later), IO);
    }
}
