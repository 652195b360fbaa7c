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

use common::fs::{Fh, FsError, InodeNo};
use nix::errno::Errno;
use std::collections::HashMap;

/// A truncation that would take back a WRITE that has failed.
pub struct Rollback {
    /// By the thread that has written.
    pub pid: u32,
    pub size: u64,
    /// The size that the kernel was told last before.
    pub kernel_size: u64,
    pub error: Errno,
}

/// An open file.
pub struct Handle {
    pub ino: InodeNo,
    pub write: bool,
    /// Writes are answered when they are applied.
    pub sync: bool,
    /// Reads and writes do not go through the pages.
    pub direct: bool,
    /// Its close waits for changes that it may have made.
    pub waits_at_close: bool,
    /// The thread that made the file by it, until it closes it.
    pub creator: Option<u32>,
    /// A write that was answered and then failed; reported once.
    error: Option<FsError>,
    /// Where its last WRITE ended, if that did not fail.
    write_end: Option<u64>,
    /// The last WRITE was without pages and failed.
    direct_failed: bool,
    /// What the kernel may do because a WRITE has failed.
    rollback: Option<Rollback>,
    /// A lock that was taken through it is lost.
    lost_lock: bool,
}

impl Handle {
    pub fn new(ino: InodeNo, write: bool, sync: bool, direct: bool) -> Self {
        Handle {
            ino,
            write,
            sync,
            direct,
            waits_at_close: write,
            creator: None,
            error: None,
            write_end: None,
            direct_failed: false,
            rollback: None,
            lost_lock: false,
        }
    }
}

#[derive(Default)]
pub struct Handles {
    table: HashMap<Fh, Handle>,
    last: u64,
}

impl Handles {
    pub fn open(&mut self, handle: Handle) -> Fh {
        self.last += 1;
        let fh = Fh(self.last);
        self.table.insert(fh, handle);
        fh
    }

    pub fn get(&self, fh: Fh) -> Option<&Handle> {
        self.table.get(&fh)
    }

    pub fn close(&mut self, fh: Fh) -> Option<Handle> {
        self.table.remove(&fh)
    }

    /// A write that the program was told to have succeeded has failed.  The
    /// handle must say so at its next write, fsync or close; where it is not
    /// known, all that could have written must.
    pub fn fail(&mut self, ino: InodeNo, fh: Option<Fh>, error: FsError) {
        let own = fh.and_then(|fh| self.table.get_mut(&fh));
        match own.filter(|handle| handle.ino == ino) {
            Some(handle) => {
                handle.error.get_or_insert(error);
            }
            None => self
                .table
                .values_mut()
                .filter(|handle| handle.ino == ino && handle.write)
                .for_each(|handle| {
                    handle.error.get_or_insert(error);
                }),
        }
    }

    /// Whether anybody could have written it.
    pub fn has_writer(&self, ino: InodeNo) -> bool {
        let mut handles = self.table.values();
        handles.any(|handle| handle.ino == ino && handle.write)
    }

    /// A handle that has lost a lock has an error for good.
    pub fn error(&self, fh: Fh) -> Option<FsError> {
        let handle = self.table.get(&fh)?;
        match handle.lost_lock {
            true => Some(FsError::Io),
            false => handle.error,
        }
    }

    /// The same for who is sure to hear of it.
    pub fn take_error(&mut self, fh: Fh) -> Option<FsError> {
        let error = self.error(fh);
        self.table.get_mut(&fh)?.error = None;
        error
    }

    /// The same for a WRITE.  One that goes on where the last one ended may be a
    /// part of the same write(2): Linux cuts that at 1 MiB, at a page of which
    /// only the end is written, and wherever copying stops; and of a part that
    /// fails behind others it tells the program nothing but their bytes.  So the
    /// error is kept for the next who asks, and may be told twice; and once more
    /// if the part was to go without pages: Linux then tries it with them.
    pub fn write_error(
        &mut self,
        fh: Fh,
        offset: u64,
        len: usize,
        is_o_direct: bool,
    ) -> Option<FsError> {
        let is_contiguous = self.table.get(&fh)?.write_end == Some(offset);
        let error = match is_contiguous {
            true => self.error(fh),
            false => self.take_error(fh),
        };
        let end = offset.saturating_add(len as u64);
        let handle = self.table.get_mut(&fh)?;
        let again = is_o_direct && is_contiguous && !handle.direct_failed;
        handle.direct_failed = error.is_some() && again;
        handle.write_end = match error {
            None => Some(end),
            Some(_) => again.then_some(offset),
        };
        if error.is_none() {
            handle.rollback = None;
        }
        error
    }

    /// A WRITE has failed that would have made the file, as the kernel knows it,
    /// longer.  To take back a write without pages, or one that nobody waits for,
    /// Linux then cuts the file to the size that it knows; but it may be an old
    /// one, and what is behind it others have written.
    pub fn expect_rollback(&mut self, fh: Fh, rollback: Rollback, is_o_direct: bool) {
        if let Some(handle) = self.table.get_mut(&fh).filter(|h| h.direct || is_o_direct) {
            handle.rollback = Some(rollback);
        }
    }

    /// If a truncation to `size` may be the one that follows on that, the error.
    /// A program's own can look the same.  Who has asked for the size since then,
    /// and the kernel was told another, means it.
    pub fn take_rollback(
        &mut self,
        fh: Fh,
        pid: u32,
        size: u64,
        kernel_size: u64,
    ) -> Option<Errno> {
        let rollback = self.table.get_mut(&fh)?.rollback.take()?;
        let same = (rollback.pid, rollback.size, rollback.kernel_size) == (pid, size, kernel_size);
        same.then_some(rollback.error)
    }

    pub fn set_lost_lock(&mut self, fh: Fh) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.lost_lock = true;
        }
    }

    pub fn has_lost_lock(&self, fh: Fh) -> bool {
        self.table.get(&fh).is_some_and(|handle| handle.lost_lock)
    }

    /// The thread has made the file by opening it so.
    pub fn set_creator(&mut self, fh: Fh, creator: u32) {
        if let Some(handle) = self.table.get_mut(&fh) {
            handle.waits_at_close = true;
            handle.creator = Some(creator);
        }
    }

    /// The handle by which the thread has made the file and not closed it yet.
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
    fn errors_stick_until_told() {
        let mut handles = Handles::default();
        let (a, b) = (InodeNo(2), InodeNo(3));
        let writer = handles.open(Handle::new(a, true, false, false));
        let other = handles.open(Handle::new(a, true, false, false));
        let reader = handles.open(Handle::new(a, false, false, false));
        let elsewhere = handles.open(Handle::new(b, true, false, false));

        handles.fail(a, Some(writer), FsError::NoSpace);
        handles.fail(a, Some(writer), FsError::Io);
        assert_eq!(handles.take_error(writer), Some(FsError::NoSpace));
        assert_eq!(handles.take_error(writer), None);
        assert_eq!(handles.take_error(other), None);

        // The kernel hides it if the two are one write(2).
        assert_eq!(handles.write_error(writer, 0, 10, false), None);
        handles.fail(a, Some(writer), FsError::Quota);
        assert_eq!(
            handles.write_error(writer, 10, 5, false),
            Some(FsError::Quota)
        );
        assert_eq!(
            handles.write_error(writer, 10, 5, false),
            Some(FsError::Quota)
        );
        assert_eq!(handles.write_error(writer, 10, 5, false), None);
        handles.fail(a, Some(writer), FsError::Io);
        assert_eq!(handles.write_error(writer, 10, 5, false), Some(FsError::Io));
        assert_eq!(handles.write_error(writer, 15, 5, false), None);

        // From a mapping, or the handle is closed by now.
        handles.close(writer);
        for fh in [None, Some(writer), Some(elsewhere)] {
            handles.fail(a, fh, FsError::Io);
            assert_eq!(handles.take_error(other), Some(FsError::Io));
            assert_eq!(handles.take_error(reader), None);
            assert_eq!(handles.take_error(elsewhere), None);
        }
    }
}
