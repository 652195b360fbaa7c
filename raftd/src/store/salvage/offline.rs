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

//! The files of a stopped node, for an offline export.  The data directory is only read.
//!
//! The log is replayed in memory: above the database (meta/), and above the backing files
//! (overlay.rs).  That cannot spoil the node, so it includes the entries that are not known to be
//! committed.  After a crash those often have the last acknowledged writes.
//!
//! During a resync this is the old copy, if the node has kept one (../undo/).
//!
//! A database that is damaged or of format 1 cannot be read in place.  It is copied to the staging
//! directory of a salvage and repaired there, as in a dry run.  That fails if the data directory is
//! read-only or full; a copy of it on another disk can then be exported.

use super::database::Database;
use super::install::{self, STAGED_META, Stage};
use super::overlay::{DataOverlay, PayloadId};
use super::replay::{self, Step};
use super::{
    Salvage, describe_journals, describe_log, escape_name, last_resynced_index, next, read_log,
};
use crate::env::file::fs::File;
use crate::env::file::{Disk, Flock, inodes};
use crate::fs::fsck::{self, Notes, Subject};
use crate::fs::{Change, DataOp, dirent};
use crate::meta::{MAP_SIZE, Meta, migrate};
use crate::store::checksum::ChecksumTable;
use crate::store::data::Data;
use crate::store::datadir::identity::{self, FIRST_COMPLETE_FORMAT, IDENTITY, LOCK};
use crate::store::log_store::remains::DamagedLog;
use crate::store::{StoreError, old_copy};
use common::fs::{InodeNo, NodeId};
use common::log::reason;
use std::collections::HashSet;
use std::error::Error;
use std::fmt::Display;
use std::io;
use std::path::Path;

/// The least free bytes for a copy of the database.  LMDB dies by a signal if it cannot begin one.
const FREE_MIN: u64 = 32 << 20;
const KEEP_GOING: &str = "use -k to export what is left, or see \"Salvage\" in dfs-repair(7)";

/// Errors are messages for the administrator.
type Outcome<T> = Result<T, Box<dyn Error>>;

pub struct OfflineStore {
    pub cluster: String,
    pub meta: Meta,
    data: Data,
    log: DamagedLog,
    overlay: DataOverlay,
    /// The index of the last entry that was replayed.
    pub index: u64,
    /// The live inodes that are changed by entries that are not known to be committed.
    pub uncertain: HashSet<InodeNo>,
    /// Lines about the losses that no read or listing shows.
    pub losses: String,
    _lock: Option<Flock<File>>,
}

impl OfflineStore {
    /// Locks the data directory and replays its log.  Fails on damage that loses anything, unless
    /// `keep_going`.  A repair of the database removes the snapshots, so with `is_for_snapshot` there
    /// is none, and reading a lost record fails.
    pub fn open(dir: &Path, keep_going: bool, is_for_snapshot: bool) -> Outcome<OfflineStore> {
        let (format, cluster) = identify(dir, keep_going)?;
        let lock = lock(dir)?;
        install::check_finished(dir)?;
        let mut losses = check_journals(dir, keep_going)?;
        let may_lack_copies = !losses.is_empty();
        let old_copy = old_copy::find(dir, false)?;
        let [old_meta, old_log] = old_copy::parts(dir);
        let (log_name, log) = match old_copy {
            Some(_) => (
                old_log,
                DamagedLog::read(&dir.join(old_log), &dir.join("data"), 0)?,
            ),
            None => read_log(dir)?,
        };
        let mut scratch = Scratch { dir, stage: None };
        let database = if old_copy.is_some() {
            Database::choose_among(dir, &[old_meta], &log)?
        } else if format < FIRST_COMPLETE_FORMAT && scratch.convert()? {
            Database::choose_among(dir, &[STAGED_META], &log)?
        } else {
            Database::choose(dir, &log)?
        };
        if !database.is_complete && !keep_going {
            return Err(format!("the metadata are damaged: {KEEP_GOING}").into());
        }
        let in_place = database.in_place();
        if in_place.is_none() {
            scratch.copy(&database)?;
        }
        let open = || match in_place {
            Some(name) => Meta::open_read_only(&dir.join(name)),
            None => database.open_copy(&dir.join(STAGED_META), MAP_SIZE),
        };
        let last = replay::last_applicable_entry(open()?, &log, &database);

        let mut meta = open()?;
        let mut overlay = DataOverlay::default();
        if is_for_snapshot {
            meta.set_lost(database.lost().clone());
        }
        // `dir` stands in for a lost data/, because it has no backing files either.
        let files = Some(dir.join("data")).filter(|files| !keep_going || files.exists());
        let data = Data::open(files.as_deref().unwrap_or(dir), 0, log.indirect.clone());
        let mut data = data.map_err(|e| format!("data: {}", reason(&e)))?;
        let is_old_copy = old_copy
            .map(|journal| data.show_old_copy(journal))
            .is_some();
        let mut salvage = Salvage::new(dir, &meta, &data, &log, &database, last);
        if is_old_copy {
            salvage.resynced = 0;
        }
        let ahead_upto = salvage.resynced;
        let is_mixed = !is_old_copy && last_resynced_index(dir) >= next(last).max(1);
        let is_lossy = is_mixed || !salvage.is_complete;
        if is_lossy && !keep_going {
            let cause = if salvage.is_complete {
                "a resync is unfinished"
            } else {
                "the log is damaged or missing"
            };
            return Err(format!("{cause}: {KEEP_GOING}").into());
        }
        let mut uncertain = HashSet::new();
        let mut notes = Notes::new();
        let disk = ChecksumTable {
            meta: &meta,
            data: &data,
        };
        salvage.replay(next(database.position)..next(last), |step| {
            let Step { index, number, .. } = *step;
            let id = PayloadId {
                index,
                step: number,
            };
            let payload = (id, u64::from(step.payload.len));
            for op in &step.effects.data {
                // The source of a lost copy may have been overwritten.
                let may_be_lost = may_lack_copies && matches!(op, DataOp::Copy { .. });
                overlay.apply(&disk, op, payload, index <= ahead_upto || may_be_lost)?;
            }
            // Housekeeping, such as an access time, changes nothing that an archive contains.
            if index >= log.committed && step.op.is_visible() {
                for change in &step.effects.changes {
                    note_uncertain(&meta, change, &mut uncertain, &mut notes);
                }
            }
            Ok(())
        })?;

        if !is_for_snapshot {
            salvage.notes = notes;
        }
        if is_lossy {
            if in_place.is_none() && !is_for_snapshot {
                let repaired = database.add_strays(&meta, &mut salvage.notes);
                let hidden = repaired.and_then(|()| fsck::snapshots::remove_all(&meta));
                salvage.dead.extend(hidden.map_err(explain_copy_failure)?);
                salvage.repair().map_err(explain_copy_failure)?;
            }
            salvage.note_lost_entries(next(last));
            losses += &format!("database: {database}\n");
            losses += &describe_log(log_name, &log, next(last));
            if is_mixed {
                losses += "resync: unfinished\n";
            }
            losses += "files that have changed since, also in snapshots, may have later data\n";
        }
        losses += &salvage.listing();
        Ok(OfflineStore {
            index: next(last).saturating_sub(1),
            cluster,
            meta,
            data,
            log,
            overlay,
            uncertain,
            losses,
            _lock: lock,
        })
    }

    /// Reads `len` bytes of a file that is not inline.  None if they are corrupt or missing.
    pub fn read(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>> {
        let meta = &self.meta;
        let data = &self.data;
        let disk = ChecksumTable { meta, data };
        self.overlay.read(&disk, &self.log, ino, offset, len)
    }
}

/// The format and the cluster of the directory.  Fails unless it has the files of a cluster.
fn identify(dir: &Path, keep_going: bool) -> Outcome<(u32, String)> {
    if ![IDENTITY, "wal"].iter().any(|name| dir.join(name).exists()) {
        return Err("not a dfsd data directory".into());
    }
    match identity::load(dir) {
        Ok(found) if found.is_witness => Err("a witness has no file data: use another node".into()),
        Ok(found) if found.node == NodeId(0) => Err("in no cluster".into()),
        Ok(found) => Ok((found.format, found.cluster)),
        Err(StoreError::Format(_, found)) => Err(format!("format {found} is not supported").into()),
        Err(_) if keep_going => Ok((identity::FORMAT, String::new())),
        Err(_) => Err("the file identity is damaged or missing: use -k to ignore that".into()),
    }
}

/// Lines about the new files that a power cut has or may have discarded: copies for snapshots, and
/// data of log entries.  Fails if there are any, unless `keep_going`.
fn check_journals(dir: &Path, keep_going: bool) -> Outcome<String> {
    let found = inodes::Findings::of(dir)?;
    if !keep_going && found.lost_files().next().is_some() {
        let advice = "run dfsd -s to restore them, or use -k to export what is left";
        return Err(format!("new files were lost in a power cut: {advice}").into());
    }
    if let Some(journal) = found.unreadable.first().filter(|_| !keep_going) {
        return Err(format!("{}: {KEEP_GOING}", journal.error).into());
    }
    let mut losses = describe_journals(&found.unreadable);
    for name in found.lost_files() {
        let name = escape_name(name.as_os_str().as_encoded_bytes());
        losses += &format!("data directory: {name}: lost in a power cut: dfsd -s restores it\n");
    }
    Ok(losses)
}

/// Locks the directory.  One without a lock file is a copy that no raftd has used.
fn lock(dir: &Path) -> Outcome<Option<Flock<File>>> {
    let file = match File::open(dir.join(LOCK)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
        file => file.map_err(|e| format!("{LOCK}: {}", reason(&e)))?,
    };
    match identity::lock_with(dir, file) {
        // Stopping this node could end the quorum, and is needless while there is one.
        Err(StoreError::InUse(_)) => {
            Err("in use: omit -D, or stop dfsd if the cluster has no quorum".into())
        }
        locked => Ok(Some(locked?)),
    }
}

/// Adds to `inodes` those that a change touches which is not known to be committed.  A name that is
/// gone from the root directory appears in no listing, so it gets a remark in `notes`.
fn note_uncertain(meta: &Meta, change: &Change, inodes: &mut HashSet<InodeNo>, notes: &mut Notes) {
    match change {
        Change::Inode { ino, .. } => inodes.extend([*ino]),
        Change::Entry { parent, name, .. } => {
            let entry = dirent::lookup(&meta.read(), *parent, name).ok();
            inodes.extend(entry.iter().map(|entry| entry.ino).chain([*parent]));
            if entry.is_none() && *parent == InodeNo::ROOT {
                let name = Subject::Name(*parent, name.clone());
                notes.insert((name, "removal is not known to be committed"));
            }
        }
        _ => {}
    }
}

/// The place for a copy of the database.  It is created on first use, and unlinked on drop: the
/// open database stays readable.
struct Scratch<'a> {
    dir: &'a Path,
    stage: Option<Stage<'a>>,
}

impl Scratch<'_> {
    /// Creates the staging directory for a copy of the database.  Fails on a nearly full disk,
    /// where LMDB would die by a signal.
    fn create(&mut self) -> io::Result<()> {
        if Disk::of(self.dir)?.free < FREE_MIN {
            return Err(io::Error::from_raw_os_error(libc::ENOSPC));
        }
        self.stage = Some(Stage::new(self.dir)?);
        Ok(())
    }

    /// Copies a database of format 1, in the current format.  False if there is no such database.
    fn convert(&mut self) -> Outcome<bool> {
        self.create().map_err(explain_copy_failure)?;
        let old = self.dir.join("meta");
        let new = self.dir.join(STAGED_META);
        match migrate::convert(&old, &new) {
            Err(e) if !e.is_damage() => Err(explain_copy_failure(e)),
            converted => Ok(converted?),
        }
    }

    fn copy(&mut self, database: &Database) -> Outcome<()> {
        self.create().map_err(explain_copy_failure)?;
        let copy =
            Meta::open(&self.dir.join(STAGED_META), MAP_SIZE).map_err(explain_copy_failure)?;
        database.copy_to(&copy).map_err(explain_copy_failure)
    }
}

impl Drop for Scratch<'_> {
    fn drop(&mut self) {
        // What is left does no harm, and the next use removes it.
        let _ = self.stage.as_ref().map(Stage::discard);
    }
}

/// Turns a failure to write the temporary copy of the database into advice for the administrator.
fn explain_copy_failure(e: impl Display) -> Box<dyn Error> {
    let advice = "copy the directory to a writable file system with free space, and export that";
    format!(
        "cannot convert or repair the metadata: {}: {advice}",
        reason(&e)
    )
    .into()
}
