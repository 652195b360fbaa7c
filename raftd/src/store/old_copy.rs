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

//! Finds the old copy of a resync (undo/) in a data directory, and restores it.  Each step is safe
//! to repeat after a crash.

use crate::env::file::fs::{remove_dir_all, remove_file, rename};
use crate::env::file::{inodes, sync_dir};
use crate::env::tuning::scaled;
use crate::fs::snapshot::is_copy;
use crate::store::data::Data;
use crate::store::data_path::{RETIRED_SUFFIX, data_file, parse_name};
use crate::store::datadir::baseline::Baseline;
use crate::store::datadir::resync::{self, Resync};
use crate::store::datadir::{quarantine, recover};
use crate::store::indirect::IndirectWrites;
use crate::store::undo::files::{KEPT_LOG, KEPT_META, for_each_file, subdirectories};
use crate::store::undo::files::{has_journal, invalidate, remove_remains};
use crate::store::undo::{Journal, NAME};
use crate::store::{last_incarnation, with_context};
use crate::util::ignore_missing;
use common::{log_warn, log_warnx};
use std::io;
use std::path::Path;

/// A rollback frees the journal in steps of this size.
const RESTORE_BYTES: u64 = 64 << 20;
/// The backing files that a rollback keeps open.
const OPEN_FILES: usize = 16;

/// The journal, if the directory has an old copy.  It has none if the resync has ended, if the
/// node has lost its log, or if an earlier release has run, which changes files without saving them.
pub fn find(dir: &Path, may_write: bool) -> io::Result<Option<Journal>> {
    let load = || {
        if !has_journal(dir)? || Resync::load(dir)?.is_none() || quarantine::load(dir)?.is_some() {
            return Ok(None);
        }
        let mut journal = Journal::open(dir, may_write)?;
        if last_incarnation(dir)? > journal.header.run {
            return Ok(None);
        }
        journal.load()?;
        io::Result::Ok(Some(journal))
    };
    match load() {
        Err(e) if e.kind() == io::ErrorKind::InvalidData => {
            log_warn!(e, "{NAME}: the copy from before the resync is lost");
            Ok(None)
        }
        found => found.map_err(|e| with_context(NAME, &e)),
    }
}

/// The subdirectories with the database and the log of the old copy.
pub fn parts(dir: &Path) -> [&'static str; 2] {
    let choose = |(kept, used)| if dir.join(kept).exists() { kept } else { used };
    [(KEPT_META, "meta"), (KEPT_LOG, "wal")].map(choose)
}

/// The first step of a start.  Returns to the old copy if a forced recovery is pending, and
/// removes the remains of one that is not valid.  Otherwise returns its journal, ready for use.
pub fn settle(dir: &Path) -> io::Result<Option<Journal>> {
    let Some(mut journal) = find(dir, true)? else {
        // The marker of the resync outlasts the removal, except under an earlier release.
        if has_journal(dir)? || Resync::load(dir)?.is_some() {
            invalidate(dir)?;
            remove_remains(dir)?;
        }
        return Ok(None);
    };
    if journal.header.is_restoring || matches!(recover::load(dir), Ok(Some(_))) {
        return restore(dir, journal).map(|()| None);
    }
    journal.cut_torn_tail()?;
    if journal.header.next_file == u64::MAX {
        // Apply has gone on since the journal was created, but no resync has changed a file.
        remove_remains(dir)?;
        let mut next = [0, 0];
        for_each_file(dir, |_, name| {
            let file = parse_name(name).map(data_file);
            if let Some(file) = file
                && let Some(next) = next.get_mut(usize::from(is_copy(file)))
            {
                *next = (file.0 + 1).max(*next);
            }
            Ok(false)
        })?;
        [journal.header.next_file, journal.header.next_copy] = next;
        journal.sync_header()?;
    }
    Ok(Some(journal))
}

/// Abandons the resync, and makes the old copy the state of the node.  The old copy stays readable
/// through the journal at every step.
pub fn restore(dir: &Path, mut journal: Journal) -> io::Result<()> {
    journal.cut_torn_tail()?;
    journal.header.is_restoring = true;
    journal.sync_header()?;
    // No later start may bring back a file of the resync from a journal of new files.
    inodes::register(dir)?;
    for (kept, used) in [(KEPT_META, "meta"), (KEPT_LOG, "wal")] {
        if dir.join(kept).try_exists()? {
            ignore_missing(remove_dir_all(dir.join(used)))?;
            rename(dir.join(kept), dir.join(used))?;
        }
    }
    resync::remove_new_meta(dir)?;
    sync_dir(dir)?;
    restore_names(dir, &journal)?;
    restore_contents(dir, &mut journal)?;
    // The disk's usage has changed without any other program.
    Baseline::remove(dir)?;
    remove_remains(dir)?;
    resync::end(dir)?;
    invalidate(dir)?;
    log_warnx!("resync: abandoned: back at the copy from before it");
    Ok(())
}

/// Gives the retired files their names back, and removes the files that are new by their number.
fn restore_names(dir: &Path, journal: &Journal) -> io::Result<()> {
    for_each_file(dir, |path, name| {
        if let Some(former) = name.strip_suffix(RETIRED_SUFFIX) {
            rename(path, path.with_file_name(former))?;
            // A power cut in rename(2) leaves both names on FFS, and then this one has stayed.
            ignore_missing(remove_file(path))?;
        } else if parse_name(name).is_some_and(|file| !journal.header.covers(file)) {
            remove_file(path)?;
        }
        Ok(false)
    })?;
    // A killed raftd may have changed any of them.
    subdirectories(dir).try_for_each(|sub| sync_dir(&sub))
}

/// Restores the lengths, and then the bytes.  Works backward and shortens the journal on the way,
/// so that it needs little more space than the disk had at each point of the resync.
fn restore_contents(dir: &Path, journal: &mut Journal) -> io::Result<()> {
    let files = dir.join("data");
    let data = Data::open(&files, OPEN_FILES, IndirectWrites::new(dir, &files))?;
    // The reserve of the disk may be used.
    data.set_replaying(true);
    for (ino, len) in &journal.lengths {
        match len {
            Some(len) => data.truncate(*ino, *len)?,
            None if data.unlink(&[*ino]).is_empty() => {}
            None => return Err(io::Error::other(format!("inode {ino}: not removed"))),
        }
    }
    let mut records = Vec::from_iter(std::mem::take(&mut journal.saved).into_values());
    records.sort_by_key(|saved| saved.at);
    let mut unsynced = 0;
    for saved in records.iter().rev() {
        let len = saved.range.end - saved.range.start;
        if saved.is_zeros {
            data.zero(saved.ino, saved.range.start, len)?;
            continue;
        }
        let bytes = journal.read_saved(saved, saved.range.clone())?;
        data.write(saved.ino, saved.range.start, &bytes)?;
        unsynced += len;
        if unsynced >= scaled(RESTORE_BYTES) {
            data.sync(&data.take_dirty())?;
            journal.cut(saved.at)?;
            unsynced = 0;
        }
    }
    data.sync(&data.take_dirty())
}
