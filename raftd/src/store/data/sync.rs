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

//! Makes the changes of backing files durable, for a checkpoint or a resync.

use super::{Data, DirtyFiles};
use crate::env::file::inodes::{self, Ticket};
use crate::env::file::{drive, open_dir};
use crate::store::data_path::{checksum_file, dir_of};
use crate::store::with_context;
use crate::util::{ignore_missing, outer_path};
use common::fs::InodeNo;
use common::log_warnx;
use common::sys::file::syncfs;
use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// From this many dirty files on, one syncfs(2) is cheaper than a sync of each file.
const SYNC_ALL: usize = 16;
/// How long a resync gives sync(2) before it uses the journal.
const SYNC_GRACE: Duration = Duration::from_millis(200);

/// Batches of synced files that fsck(8) may discard on OpenBSD until their ticket is complete.
#[derive(Default)]
pub struct Unregistered(Vec<(Ticket, Vec<InodeNo>)>);

impl Data {
    /// Makes the dirty files and directories durable.  They may be written meanwhile.  After an
    /// error the process must exit, because the kernel may have dropped the unwritten data.  On
    /// OpenBSD it waits for sync(2), so a job must not call it.
    pub fn sync(&self, dirty: &DirtyFiles) -> io::Result<()> {
        self.register(dirty)?.wait();
        self.sync_registered(dirty)
    }

    /// Like `sync`, but a power cut may discard new files until `protect` is called for `synced`.
    /// The caller then unlinks the dead files.
    pub fn sync_contents(&self, dirty: &DirtyFiles, synced: &mut Unregistered) -> io::Result<()> {
        if !dirty.dead.is_empty() && inodes::has_journal(&self.dir) {
            self.unprotect(&dirty.dead)?;
        }
        self.sync_registered(dirty)?;
        if !dirty.files.is_empty() {
            let files = dirty.files.iter().copied().collect();
            synced.0.push((inodes::request(&self.dir)?, files));
        }
        synced.0.retain(|(ticket, _)| !ticket.is_complete());
        Ok(())
    }

    /// On OpenBSD, keeps the next start from restoring these files of removed inodes from a journal
    /// of new files.  A prompt sync(2) removes the journals; otherwise the removal is journaled
    /// too.
    fn unprotect(&self, dead: &[InodeNo]) -> io::Result<()> {
        let ticket = inodes::request(&self.dir)?;
        if ticket.wait_timeout(SYNC_GRACE) {
            return Ok(());
        }
        // After a crash before the unlink, the next attempt must not keep an unprotected file.
        self.truncate_all(dead);
        if self.fits_journal_or_wait(dead.len(), 0, &ticket)? {
            let paths = Vec::from_iter(dead.iter().map(|ino| self.path(*ino)));
            inodes::unprotect(&self.dir, &paths, &ticket);
        }
        Ok(())
    }

    /// On OpenBSD, keeps fsck(8) from discarding the new files in `synced` after a power cut: by
    /// sync(2) or, if that is slow, by copying them to a journal.  Waits for a blocked sync(2) only
    /// if the journal cannot be written.  The files must not be written meanwhile.
    pub fn protect(&self, synced: &Unregistered) -> io::Result<()> {
        let ticket = inodes::request(&self.dir)?;
        if ticket.wait_timeout(SYNC_GRACE) {
            return Ok(());
        }
        let batches = synced.0.iter().filter(|(ticket, _)| !ticket.is_complete());
        let mut paths = Vec::new();
        let mut bytes = 0u64;
        for ino in BTreeSet::from_iter(batches.flat_map(|(_, files)| files)) {
            if let Some(size) = self.file_size(*ino)? {
                paths.push(self.path(*ino));
                bytes = bytes.saturating_add(size);
            }
        }
        // The journal leaves out holes, which on FFS only reading can find.
        if !self.has_space(self.journal_bytes(paths.len(), bytes))? {
            bytes = inodes::data_bytes(&paths, &ticket)?;
        }
        if self.fits_journal_or_wait(paths.len(), bytes, &ticket)? {
            inodes::protect_all(&self.dir, &paths, &ticket);
        }
        Ok(())
    }

    /// The disk space for a journal of `files` with `bytes` of data.
    fn journal_bytes(&self, files: usize, bytes: u64) -> u64 {
        let records = files.div_ceil(inodes::RECORD_FILES) as u64;
        bytes.saturating_add(records * inodes::protect_bytes(&self.dir, 0))
    }

    /// Whether the disk has space for a journal of `files` with `bytes` of data.  If not, waits for
    /// the sync(2) of `ticket`, which makes the journal unnecessary.
    fn fits_journal_or_wait(&self, files: usize, bytes: u64, ticket: &Ticket) -> io::Result<bool> {
        let fits = self.has_space(self.journal_bytes(files, bytes))?;
        if !fits {
            log_warnx!("resync: waiting for sync: no space for the journal");
            ticket.wait();
        }
        Ok(fits)
    }

    /// On OpenBSD, starts the sync(2) without which fsck(8) could discard new files
    /// (env/file/inodes.rs), and returns a ticket to wait for.  That also removes the journals of
    /// new files, whose contents a checkpoint would outdate.
    pub(in crate::store) fn register(&self, dirty: &DirtyFiles) -> io::Result<Ticket> {
        if dirty.dirs.is_empty() && !inodes::has_journal(&self.dir) {
            Ok(Ticket::default())
        } else {
            inodes::request(&self.dir)
        }
    }

    /// Syncs the `dirty` files and directories.  New files are safe from OpenBSD's fsck(8) only if
    /// the ticket from `register` is complete.
    #[allow(clippy::disallowed_methods, reason = "one flush for all files")]
    pub(in crate::store) fn sync_registered(&self, dirty: &DirtyFiles) -> io::Result<()> {
        // On a copy-on-write file system, syncfs(2) also updates the count of free space.
        if dirty.files.len() >= SYNC_ALL || self.is_cow() {
            let written = self.written();
            // This also flushes unrelated files, but those must reach the disk anyway, whereas one
            // flush for each file would delay the log.
            if let Some(result) = syncfs(&self.root) {
                result.map_err(|e| with_context(outer_path(&self.dir), &e))?;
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
                None => self.open_write(*ino).and_then(|f| f.sync_data()),
            };
            // A file that has disappeared is repaired when it is next used.
            ignore_missing(synced).map_err(|e| with_context(outer_path(&self.path(*ino)), &e))?;
        }
        for &dir in &dirty.dirs {
            let dir = self.subdir(dir);
            let synced = open_dir(&dir).and_then(|dir| dir.sync_all());
            ignore_missing(synced).map_err(|e| with_context(outer_path(&dir), &e))?;
        }
        drive::flush()
    }

    /// Makes the checksum file of `ino` durable, if it has one.
    pub(in crate::store) fn sync_checksums(&self, ino: InodeNo) -> io::Result<()> {
        let checksums = checksum_file(ino);
        self.sync_registered(&DirtyFiles {
            files: [checksums].into(),
            dirs: [dir_of(checksums)].into(),
            ..DirtyFiles::default()
        })?;
        let path = self.path(checksums);
        let file = self.open_write(checksums);
        ignore_missing(file.and_then(|file| inodes::protect(&self.dir, &[(&path, &file)])))
    }
}
