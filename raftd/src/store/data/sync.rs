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

//! Makes the changes of backing files durable, mainly for a checkpoint.

use super::{Data, DirtyFiles};
use crate::env::file::inodes::{self, Ticket};
use crate::env::file::sync_dir;
use crate::store::data_path::{checksum_file, dir_of};
use crate::store::with_context;
use crate::util::ignore_missing;
use common::fs::InodeNo;
use common::sys::file::syncfs;
use std::io;
use std::sync::atomic::Ordering;

/// From this many dirty files on, one syncfs(2) is cheaper than a sync of each file.
const SYNC_ALL: usize = 16;

impl Data {
    /// Makes the dirty files and directories durable.  They may be written meanwhile.  After an
    /// error the process must exit, because the kernel may have dropped the unwritten data.  On
    /// OpenBSD it waits for sync(2), so apply must not call it.
    pub fn sync(&self, dirty: &DirtyFiles) -> io::Result<()> {
        self.register(dirty)?.wait();
        self.sync_registered(dirty)
    }

    /// Starts the registration of the files that may be new; see env/file/inodes.rs.
    pub(in crate::store) fn register(&self, dirty: &DirtyFiles) -> io::Result<Ticket> {
        match dirty.dirs.is_empty() {
            true => Ok(Ticket::default()),
            false => inodes::request(&self.dir),
        }
    }

    /// The rest of `sync`, once the ticket from `register` is complete.
    pub(in crate::store) fn sync_registered(&self, dirty: &DirtyFiles) -> io::Result<()> {
        // On a copy-on-write file system, syncfs(2) also updates the count of free space.
        if dirty.files.len() >= SYNC_ALL || self.is_cow() {
            let written = self.written();
            // This also flushes unrelated files, but those must reach the disk anyway, whereas one
            // flush for each file would delay the log.
            if let Some(result) = syncfs(&self.root) {
                result.map_err(|e| with_context(self.dir.display(), &e))?;
                self.counted.fetch_max(written, Ordering::Relaxed);
                if self.kind.syncfs_reports_errors() {
                    return Ok(());
                }
            }
        }
        for ino in &dirty.files {
            // A write error that occurred while the file was closed is still reported to the first
            // descriptor that syncs it.
            let cached = self.cached(&mut self.files.lock(), *ino);
            let synced = match cached {
                Some(file) => file.sync_data(),
                None => self.open_write(*ino, false).and_then(|f| f.sync_data()),
            };
            // A file that has disappeared is repaired when it is next used.
            ignore_missing(synced).map_err(|e| with_context(self.path(*ino).display(), &e))?;
        }
        for &dir in &dirty.dirs {
            let dir = self.subdir(dir);
            ignore_missing(sync_dir(&dir)).map_err(|e| with_context(dir.display(), &e))?;
        }
        Ok(())
    }

    /// Makes the checksum file of `ino` durable, if it has one.
    pub(in crate::store) fn sync_checksums(&self, ino: InodeNo) -> io::Result<()> {
        let checksums = checksum_file(ino);
        self.sync_registered(&DirtyFiles {
            files: [checksums].into(),
            dirs: [dir_of(checksums)].into(),
            ..DirtyFiles::default()
        })?;
        let (path, file) = (self.path(checksums), self.open_write(checksums, false));
        ignore_missing(file.and_then(|file| inodes::protect(&self.dir, &[(&path, &file)])))
    }
}
