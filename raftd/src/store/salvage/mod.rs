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

//! dfsd -s and -S: turns the newest consistent state of a damaged data directory into a new
//! one-node cluster.  raftd serves nothing meanwhile.
//!
//! 1. Choose the log and the database that reach furthest together, among the current and the
//!    quarantined ones (database.rs).
//! 2. Copy the valid records to a new database.
//! 3. Apply entries up to the first that is damaged or needs a lost record (replay.rs).  Later
//!    entries are unsafe: their inode numbers could mean other files.
//! 4. Remove the snapshots that a loss affects (snapshots.rs).  Make the inodes agree with the
//!    backing files (files.rs).
//! 5. Make directory entries and counters consistent (fs/fsck.rs).
//! 6. Install the new database and an empty log (install.rs).
//!
//! The next start continues as after dfsctl recover (datadir/recover.rs).  Steps 3 and 4 change
//! backing files only with -S, and in ways that can be repeated.
//!
//! An offline export (offline.rs) takes the same steps in memory, and installs nothing.

mod database;
mod files;
mod install;
pub mod offline;
mod overlay;
mod replay;
mod snapshots;

pub(super) use install::{finish, rebuild_log};

use super::checksum::ChecksumTable;
use super::data::Data;
use super::data_path::checksum_file;
use super::datadir::identity::{self, StoreIdentity};
use super::datadir::known_peers::{KnownPeers, StoreId};
use super::datadir::resync::Resync;
use super::datadir::resync_history;
use super::datadir::{quarantine, recover};
use super::log_store::remains::DamagedLog;
use super::types::{self, LogId, StoredMembership, Vote};
use super::{StoreError, StoreOptions, at, checkpoint, old_copy};
use crate::env::clock::unix_time;
use crate::env::file::inodes::{self, Unreadable};
use crate::fs::fsck::{self, Notes, Subject};
use crate::fs::snapshot::is_copy;
use crate::fs::{self, member, path};
use crate::meta::{self, Meta, MetaError};
use common::fs::{InodeNo, NodeId, Time};
use database::Database;
use install::Stage;
use openraft::Membership;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

/// Indexes skipped if later entries may have existed: they are fencing tokens, and must not repeat.
const SKIP: u64 = 1 << 32;

/// The report of a dry run, which cannot restore the old copy of a resync (../undo/).
const OLD_COPY: &str = "resync: unfinished: a salvage or a recovery continues from the copy \
                        from before it, which dfsctl -D can read\n";

/// The index after `id`, or 0 for None.
fn next(id: Option<LogId>) -> u64 {
    id.map_or(0, |id| id.index + 1)
}

fn refused(dir: &Path, cause: &str) -> StoreError {
    StoreError::Io(dir.to_owned(), io::Error::other(cause))
}

/// The state that is being built.
struct Salvage<'a> {
    meta: &'a Meta,
    data: &'a Data,
    checksums: ChecksumTable<'a>,
    log: &'a DamagedLog,
    /// Backing files may be changed.
    may_write: bool,
    /// Nothing is lost: the database was whole, and all of the log is applied.
    is_complete: bool,
    /// The entries up to this one may find later data in the backing files, from a resync.
    resynced: u64,
    /// A missing copy for a snapshot may have been made and lost, so its source cannot be trusted.
    may_lack_copies: bool,
    time: Time,
    notes: Notes,
    /// The inodes that are removed, and those that got a backing file during the replay.
    dead: BTreeSet<InodeNo>,
    spilled: BTreeSet<InodeNo>,
}

/// Salvages the data directory and returns the report.  `cluster` confirms the cluster's name;
/// without it, this is a dry run.
pub fn run(dir: &Path, cluster: Option<&str>, opts: &StoreOptions) -> Result<String, StoreError> {
    if !dir.join(identity::IDENTITY).exists() {
        return Err(refused(dir, "not a dfsd data directory"));
    }
    let (_lock, identity) = identity::claim(dir, "", NodeId(0))?;
    if identity.is_witness {
        let cause = "a witness has no file data: salvage another node";
        return Err(refused(dir, cause));
    }
    if identity.node == NodeId(0) {
        return Err(refused(dir, "in no cluster"));
    }
    if cluster.is_some_and(|cluster| cluster != identity.cluster) {
        return Err(StoreError::Cluster(dir.to_owned(), identity.cluster));
    }
    let unreadable = inodes::settle(dir).map_err(at(dir))?;
    if let Some(report) = install::resume(dir).map_err(at(dir))? {
        return Ok(report);
    }
    Data::create(&dir.join("data")).map_err(at(dir))?;
    let stage = Stage::new(dir).map_err(at(dir))?;
    if let Some(journal) = old_copy::find(dir, true).map_err(at(dir))? {
        if cluster.is_none() {
            stage.discard().map_err(at(dir))?;
            return Ok(OLD_COPY.into());
        }
        // The old copy has an older vote and log, so it must not start as a member.
        let removed = stage.removed_snapshots().map_err(at(dir))?;
        stage.begin(&removed).map_err(at(dir))?;
        old_copy::restore(dir, journal).map_err(at(dir))?;
    }
    let report = build(dir, &identity, &stage, &unreadable, cluster.is_some(), opts);
    let done = match &report {
        Ok(report) if cluster.is_some() => stage.commit(report),
        _ => stage.discard(),
    };
    let report = report?;
    done.map_err(at(dir))?;
    if cluster.is_some() {
        unreadable.iter().for_each(|journal| journal.remove(dir));
    }
    Ok(report)
}

/// Stages the new database and log, and returns the report.  Without `may_write` it is a dry run.
fn build(
    dir: &Path,
    identity: &StoreIdentity,
    stage: &Stage<'_>,
    unreadable: &[Unreadable],
    may_write: bool,
    opts: &StoreOptions,
) -> Result<String, StoreError> {
    let files = dir.join("data");
    let (log_name, log) = read_log(dir)?;
    let database = Database::choose(dir, &log).map_err(at(dir))?;
    if may_write {
        let removed = stage.removed_snapshots().map_err(at(dir))?;
        stage.begin(&removed).map_err(at(dir))?;
        log.remove_unused().map_err(at(dir))?;
    }
    database.copy_to(&Meta::open(&stage.meta(), opts.map_size)?)?;
    let open = || database.open_copy(&stage.meta(), opts.map_size);
    let last = replay::last_applicable_entry(open()?, &log, &database);

    let meta = &open()?;
    let data = Data::open(&files, opts.open_files, log.indirect.clone()).map_err(at(&files))?;
    data.set_replaying(true);
    let mut salvage = Salvage::new(dir, meta, &data, &log, &database, last);
    salvage.may_write = may_write;
    salvage.may_lack_copies = !unreadable.is_empty();
    salvage.replay(next(database.position)..next(last), |_| Ok(()))?;
    database.add_strays(meta, &mut salvage.notes)?;
    salvage.check_snapshots(dir, stage, &database, next(last))?;
    salvage.repair()?;
    salvage.note_lost_entries(next(last));

    let mut report = format!("node {} of cluster {}\n", identity.node, identity.cluster);
    report += &format!("database: {database}\n");
    report += &describe_log(log_name, &log, next(last));
    report += &describe_journals(unreadable);
    report += &salvage.listing();
    let inodes = fs::superblock::load(&meta.read())?.used_inodes;
    let (term, index) = last.map_or((0, 0), |id| (id.leader_id.term, id.index));
    let losses = match salvage.notes.len() {
        0 if salvage.is_complete && salvage.may_lack_copies => "snapshots may be lost".into(),
        0 if salvage.is_complete => "this node has lost nothing".into(),
        0 => "later changes may be lost".into(),
        n => format!("{n} listed"),
    };
    report += &format!("state: term {term}, entry {index}, {inodes} inodes, {losses}\n");
    if may_write {
        salvage.remove_dead().map_err(at(&files))?;
        let vote = Vote::new(log.term.max(term) + 1, identity.node);
        let index = if salvage.is_complete {
            index
        } else {
            index.max(log.end()) + SKIP
        };
        let id = LogId::new(vote.leader_id, index);
        seal(meta, identity.node, id)?;
        let written = log.write(&stage.wal(), &opts.log, vote, (Some(id), Some(id)));
        written.map_err(at(&stage.wal()))?;
        recover::save(dir, &other_nodes(dir, meta, identity.node)?).map_err(at(dir))?;
    }
    Ok(report)
}

/// Reads the current log or the quarantined one.  Returns it with the name of its directory.
fn read_log(dir: &Path) -> Result<(&'static str, DamagedLog), StoreError> {
    let read = |name| DamagedLog::read(&dir.join(name), &dir.join("data"), 0).map_err(at(dir));
    let used = read("wal")?;
    let quarantined = read("wal.bad")?;
    // The log that replaced a damaged one says nothing about losses until it has entries.
    let is_quarantined = !matches!(quarantine::load(dir), Ok(None));
    if is_quarantined && used.from(quarantined.end()).next().is_none() {
        Ok(("wal.bad", quarantined))
    } else {
        Ok(("wal", used))
    }
}

/// The last entry whose effects a resync may have put into the backing files; u64::MAX if unknown.
fn last_resynced_index(dir: &Path) -> u64 {
    match Resync::load(dir) {
        Ok(None) => 0,
        Ok(Some(Resync::Complete(upto) | Resync::Upto(upto))) => upto,
        Ok(Some(Resync::Begun)) | Err(_) => u64::MAX,
    }
}

/// Commits the database as of entry `id`, with `node` as the only member.
fn seal(meta: &Meta, node: NodeId, id: LogId) -> Result<(), MetaError> {
    let members = Membership::new(vec![[node].into()], types::members([node]));
    let members = StoredMembership::new(Some(id), members.map_err(io::Error::other)?);
    meta.write()
        .save(meta::MEMBERSHIP, &members, "membership")?;
    meta.write().save(meta::LAST_APPLIED, &id, "last applied")?;
    meta.recompute_digest()?;
    meta.freeze();
    meta.commit_frozen()
}

/// All other known nodes, which the salvaged node refuses from now on.
fn other_nodes(
    dir: &Path,
    meta: &Meta,
    node: NodeId,
) -> Result<Vec<(NodeId, StoreId)>, StoreError> {
    let mut other_nodes = BTreeMap::new();
    for (id, member) in member::list(&meta.read())? {
        if member.role != common::ctl::MemberRole::Removed {
            other_nodes.insert(id, StoreId(member.identity.store));
        }
    }
    other_nodes.extend(KnownPeers::open(dir).map_err(at(&dir.join("peers")))?.all());
    other_nodes.remove(&node);
    Ok(other_nodes.into_iter().collect())
}

/// The report's lines about the log.  The entries below index `applied` were kept.
fn describe_log(name: &str, log: &DamagedLog, applied: u64) -> String {
    let mut text = String::new();
    for (segment, offset) in &log.damage {
        text += &format!("log: {name}/{segment}: damaged at offset {offset}\n");
    }
    if applied < log.end() {
        let readable = log.from(applied).count();
        let last = log.end() - 1;
        text += &format!("log: entries {applied} to {last} are lost, {readable} of them listed\n");
    }
    match log.end() {
        0 => text + "log: missing: later changes are unknown\n",
        end if log.is_open_ended || end < applied => {
            text + "log: the end is missing: later changes are unknown\n"
        }
        _ => text,
    }
}

/// The report's lines about the unreadable journals of new files.
fn describe_journals(unreadable: &[Unreadable]) -> String {
    let line = |journal: &Unreadable| format!("{}: new files may be lost\n", journal.error);
    unreadable.iter().map(line).collect()
}

impl<'a> Salvage<'a> {
    /// Begins a dry run on `meta`, which contains `database`.  `last` is the last entry to apply.
    fn new(
        dir: &Path,
        meta: &'a Meta,
        data: &'a Data,
        log: &'a DamagedLog,
        database: &Database,
        last: Option<LogId>,
    ) -> Salvage<'a> {
        let sec = unix_time().as_secs() as i64;
        let has_copied = || {
            resync_history::exists(dir)
                || database::has_records(&dir.join("meta.new")).unwrap_or(true)
        };
        let resynced = match last_resynced_index(dir) {
            // A node that only waits for a peer has none of its data.
            u64::MAX if !has_copied() => 0,
            upto => upto,
        };
        // The list also has checksum files, whose numbers must not be taken for those of inodes.
        let dead = checkpoint::load_dead(meta).into_iter().flatten();
        let dead = dead.filter(|ino| *ino != checksum_file(*ino)).collect();
        Salvage {
            meta,
            data,
            checksums: ChecksumTable { meta, data },
            log,
            may_write: false,
            is_complete: database.is_complete && !log.is_open_ended && next(last) == log.end(),
            resynced,
            may_lack_copies: false,
            time: Time { sec, nsec: 0 },
            notes: Notes::new(),
            dead,
            spilled: BTreeSet::new(),
        }
    }

    /// Makes the metadata agree with the backing files, and then consistent.
    fn repair(&mut self) -> Result<(), MetaError> {
        let highest = self.match_files()?;
        let unlinked = fsck::run(self.meta, &mut self.notes, self.time, highest)?;
        self.dead.extend(unlinked);
        // Apply would take a leftover file for a copy that it has made.
        match self.dead.last().filter(|ino| is_copy(**ino)) {
            Some(copy) => fsck::snapshots::reserve(self.meta, *copy),
            None => Ok(()),
        }
    }

    /// A line for each note, sorted by path.
    fn listing(&self) -> String {
        let inodes = self.notes.iter().filter_map(|(subject, _)| match subject {
            Subject::Inode(ino) | Subject::Name(ino, _) => Some(*ino),
            Subject::Other(_) => None,
        });
        let paths = path::of(self.meta, &inodes.collect());
        let path = |ino: &InodeNo| {
            let unknown = || format!("(inode {ino})").into_bytes();
            paths.get(ino).cloned().unwrap_or_else(unknown)
        };
        let line = |(subject, what): &(Subject, &str)| {
            let path = match subject {
                Subject::Inode(ino) => path(ino),
                Subject::Name(InodeNo::ROOT, name) => [b"/", &name[..]].concat(),
                Subject::Name(dir, name) => [&path(dir), &b"/"[..], name].concat(),
                Subject::Other(text) => text.clone().into_bytes(),
            };
            format!("{}: {what}\n", escape_name(&path))
        };
        let lines: BTreeSet<String> = self.notes.iter().map(line).collect();
        lines.into_iter().collect()
    }
}

/// A name as text, with escapes for all that is not printable.
fn escape_name(name: &[u8]) -> String {
    let mut text = String::new();
    for chunk in name.utf8_chunks() {
        for c in chunk.valid().chars() {
            match c {
                '\'' | '"' => text.push(c),
                _ => text.extend(c.escape_debug()),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}
