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

//! Makes new inodes survive fsck(8) on OpenBSD.  On Linux there is nothing to do.
//!
//! FFS2 records in each cylinder group how many of its inodes are initialized, and fsck_ffs(8)
//! discards all files beyond that count.  fsync(2) does not write the count, so a power cut soon
//! after many files were created loses synced ones.  An inode is *registered* once sync(2) or the
//! kernel's periodic sync has written the count.
//!
//! sync(2) first writes the dirty mapped pages of dfsd's own mounts, under a lock that every other
//! sync(2) needs.  It therefore waits for FUSE requests, and nothing that they wait for may wait
//! for it.  A thread makes the call (registrar.rs, child.rs), and the store chooses among these:
//!
//! | function     | for                          | instead of waiting                             |
//! | ------------ | ---------------------------- | ---------------------------------------------- |
//! | `create`,    | the log, the database,       | takes a registered, empty file or directory    |
//! | `create_dir` | small files                  | (spares.rs)                                    |
//! | `protect`    | copies and resynced files,   | also writes the contents to a registered file, |
//! |              | whose number has no bound    | from which a start restores them (journal.rs)  |
//! | `request`    | indirect writes, checkpoints | the caller has another way, or can give up     |
//!
//! Data can be durable only in a registered inode.  So `create` waits if there is no spare, as in a
//! new data directory, and `protect` also if the disk is full; both log that.  The periodic sync,
//! which does not depend on any mount, ends each round, so a wait lasts for at most two: the round
//! in progress and the next.

mod child;
mod journal;
mod registrar;
mod spares;

pub use self::child::start;
pub use self::journal::{Findings, Unreadable, journal_bytes};
pub use self::registrar::{RECORD_FILES, Registration, Ticket};

use self::registrar::Registrar;
use super::{OpenOptionsExt, drive, open_retrying, sync_dir};
use crate::util::{ignore_missing, outer_path};
use common::{log_warn, log_warnx};
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The subdirectory of the data directory that has the spares and the journals.
const DIR: &str = "spare";
/// `create` logs a longer wait than this.  A short one is normal in a new data directory.
const LONG_WAIT: Duration = Duration::from_secs(1);

/// Requests a sync(2), after which all existing inodes survive fsck(8) on OpenBSD (they are
/// "registered").  The ticket tells when that is done.  `path` is in the data directory.  Blocks
/// only if that has no `Registration`, as while it is initialized or salvaged.
pub fn request(path: &Path) -> io::Result<Ticket> {
    match Registrar::of(path) {
        Some(registrar) => Ok(registrar.request()),
        None => child::sync().map(|()| Ticket::default()),
    }
}

/// Waits for a sync(2) that makes all existing inodes survive fsck(8) on OpenBSD.  No FUSE request
/// may depend on the caller, because sync(2) can wait for such requests.
pub fn register(path: &Path) -> io::Result<()> {
    request(path).map(|ticket| ticket.wait())
}

/// Like `register`, but waits for sync(2) itself, since the periodic sync writes no mapped pages.
pub fn sync_mappings(path: &Path) -> io::Result<()> {
    loop {
        register(path)?;
        if child::has_finished() {
            return Ok(());
        }
    }
}

/// Whether `create` would have to wait for sync(2), because no spare file is ready.
pub fn lacks_spare(path: &Path) -> bool {
    Registrar::of(path).is_some_and(|registrar| registrar.lacks_spare())
}

/// Creates an empty file with a registered inode, for reading and writing.  `path` must not exist,
/// and its directory must be registered.  The mode may be 0600 instead of `mode`.
pub fn create(path: &Path, mode: u32) -> io::Result<File> {
    if let Some(file) = Registrar::of(path).and_then(|registrar| registrar.take_spare(path)) {
        return Ok(file);
    }
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(mode);
    let file = open_retrying(&options, path)?;
    register_without_spare(path)?;
    Ok(file)
}

/// Creates an empty directory in the data directory itself, unless `path` exists.  With a
/// `Registration`, it is registered before it gets that name; without one, by the next `create`.
pub fn create_dir(path: &Path) -> io::Result<()> {
    if path.try_exists()? {
        return Ok(());
    }
    let Some(registrar) = Registrar::of(path) else {
        return fs::create_dir(path);
    };
    if registrar.take_spare_dir(path) {
        return Ok(());
    }
    let new = path.with_file_name(format!("{DIR}.dir"));
    ignore_missing(fs::remove_dir(&new))?;
    fs::create_dir(&new)?;
    register_without_spare(path)?;
    fs::rename(new, path)
}

/// Waits for the sync(2) that makes a new inode survive fsck(8), when no spare was available for
/// `path`.  Logs a wait that is unusually long.
fn register_without_spare(path: &Path) -> io::Result<()> {
    let ticket = request(path)?;
    if !ticket.wait_timeout(LONG_WAIT) {
        log_warnx!("{}: waiting for sync: no spare file", outer_path(path));
        ticket.wait();
    }
    Ok(())
}

/// Adds spares to the data directory of a release that keeps none.  To be called before a restart,
/// while that release still serves the mounts, so that sync(2) can return.
pub fn provision(root: &Path) -> io::Result<()> {
    if !child::is_running() || root.join(DIR).try_exists()? {
        return Ok(());
    }
    // The data directory is not locked, so the spares appear in one step.
    let new = root.join(format!("{DIR}.new"));
    ignore_missing(fs::remove_dir_all(&new))?;
    fs::create_dir(&new)?;
    for slot in spares::ALL {
        spares::prepare(&new, slot)?;
        spares::publish(&new, slot)?;
    }
    child::sync()?;
    sync_dir(root)?;
    fs::rename(new, root.join(DIR))
}

/// Whether a start may restore files that `protect` has saved.  The next `register` ends that.
pub fn has_journal(path: &Path) -> bool {
    Registrar::of(path).is_some_and(|registrar| registrar.has_journal())
}

/// Makes synced files survive although they may not be registered.  Each comes with its final path.
/// If that is missing at a later start, it is restored with the present contents, in this order.
/// So the reappearance of a removed file must be harmless until the next `register`.
/// `dir` is in the data directory.
pub fn protect(dir: &Path, files: &[(&Path, &File)]) -> io::Result<()> {
    let items = Vec::from_iter(files.iter().map(|(path, file)| (*path, Some(*file))));
    match Registrar::of(dir).map(|registrar| registrar.journal(&items)) {
        Some(Ok(())) => return Ok(()),
        Some(Err(e)) => log_warn!(e, "{}: waiting for sync", outer_path(dir)),
        None => {}
    }
    register(dir)?;
    // See child.rs.
    if child::is_running() {
        files
            .iter()
            .try_for_each(|(_, file)| file.sync_all())
            .and_then(|()| drive::flush())
    } else {
        Ok(())
    }
}

/// Like `protect`, for any number and size of files.  Ends early once their `ticket` is complete.
pub fn protect_all(dir: &Path, paths: &[PathBuf], ticket: &Ticket) {
    if let Some(registrar) = Registrar::of(dir).filter(|_| !paths.is_empty()) {
        wait_on_error(dir, registrar.journal_all(paths, ticket), ticket);
    }
}

/// The most space that the contents of these files take in a journal, without their holes.  Stops
/// counting once `ticket` is complete, because no journal is needed then.
pub fn data_bytes(paths: &[PathBuf], ticket: &Ticket) -> io::Result<u64> {
    let mut bytes = 0;
    for path in paths {
        let file = open_retrying(File::options().read(true), path)?;
        bytes += journal::data_bytes(&file, || ticket.is_complete())?;
    }
    Ok(bytes)
}

/// Keeps a start from restoring these files.  `ticket` must be later than their last `protect`.
pub fn unprotect(dir: &Path, paths: &[PathBuf], ticket: &Ticket) {
    let Some(registrar) = Registrar::of(dir) else {
        return;
    };
    for record in paths
        .chunks(RECORD_FILES)
        .take_while(|_| !ticket.is_complete())
    {
        let items = Vec::from_iter(record.iter().map(|path| (path.as_path(), None)));
        wait_on_error(dir, registrar.journal(&items), ticket);
    }
}

/// If a write to the journal has failed, logs that and waits for the sync(2) of `ticket` instead.
/// Once the ticket is complete, no journal is needed and the error does not matter.
fn wait_on_error(dir: &Path, journaled: io::Result<()>, ticket: &Ticket) {
    if let Some(e) = journaled.err().filter(|_| !ticket.is_complete()) {
        log_warn!(e, "{}: waiting for sync", outer_path(dir));
        ticket.wait();
    }
}

/// The most disk space that `protect` takes for `len` bytes of data, until they are registered.
pub fn protect_bytes(dir: &Path, len: u64) -> u64 {
    Registrar::of(dir).map_or(0, |_| journal::record_bytes(len))
}

/// For a program that changes a data directory without a `Registration`: restores the files that
/// fsck(8) has discarded, and removes the journals, except the unreadable ones that it returns.
pub fn settle(root: &Path) -> io::Result<Vec<Unreadable>> {
    let found = journal::restore(root)?;
    if !found.readable.is_empty() || found.lost_files().next().is_some() {
        child::sync()?;
        sync_dir(root)?;
        journal::remove(root, &found.readable)?;
    }
    Ok(found.unreadable)
}
