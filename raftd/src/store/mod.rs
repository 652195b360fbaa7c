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

//! The persistent state of one node: its Raft log, its metadata and its file data.
//!
//! The store never decides the result of an operation; fs/ does, from the log alone.  An entry
//! passes through these modules:
//!
//! 1. `log_store` appends it to the write-ahead log (`wal`), which syncs it.  The blocks of a large
//!    append go straight to their backing file (`indirect`).
//! 2. Once the entry is committed, `state_machine` applies it to the metadata in memory, and puts
//!    its file I/O in each backing file's `queue`.  From there `file_io` changes the files (`data`)
//!    and their checksums (`checksum`) in the page cache.  An extent that a snapshot needs is first
//!    saved durably (`copy`).  Readers wait for one queue (`pause`).
//! 3. `checkpoint` makes both durable up to an index C, after which the log up to C can be purged.
//!
//! `account` keeps the bytes and inodes that an entry needs from all other uses of the disk.
//! `history` remembers which bytes the recent entries have changed.
//!
//! Two invariants make this safe.  An entry is durable in the local log before it is applied, and
//! the log is purged only up to the last checkpoint.  After a crash the metadata is at C and the
//! backing files are at C or later, so replaying the log from C + 1 makes them consistent.  `open`
//! handles a log or database that is damaged, and `salvage` a node that has no peer to recover
//! from.
//!
//! Only raftd accesses the data directory; dfsd sets its owner and mode.
//!
//! ```text
//! identity    cluster, node and store ID; created last             datadir/identity.rs
//! lock        empty; raftd holds flock(2) on it
//! runs        the last incarnation number, decimal: the start time in seconds since 1970, or higher
//! key         the node's key pair and its lineage                  datadir/key.rs
//! peers       pinned store ID and key of each peer                 datadir/known_peers.rs
//! rekeyed     the successor of each replaced key                   datadir/replaced_keys.rs
//! chain       certificates that prove this node's membership       datadir/certificate.rs
//! wal/        log segments; markers and copies of indirect writes  wal/, indirect/
//! meta/       LMDB: data.mdb, lock.mdb; a compacted copy           ../meta/
//! data/XX/N   backing file of inode N                              data_path.rs
//! spare/      OpenBSD: empty files; journals of new ones           ../env/file/inodes.rs
//! spare.N/    OpenBSD: empty directories                           ../env/file/inodes/spares.rs
//! tmp/        unused
//! scrub       the progress of the scrub                            datadir/scrub.rs
//! baseline    reference values for detecting disk pressure         datadir/baseline.rs
//! resync      a resync is in progress                              datadir/resync.rs
//! resync.history  the backing files that resyncs have changed      datadir/resync_history.rs
//! resync.undo, *.kept  the copy from before a resync               undo/
//! forgot      the log or the database was lost                     datadir/quarantine.rs
//! recover     forced recovery as a one-node cluster is pending     datadir/recover.rs
//! expelled    a peer's forced recovery has excluded this node      datadir/recover.rs
//! salvage     a damaged log or database is being replaced          salvage/install.rs
//! fault       raftd died by a signal                               datadir/crash.rs
//! copy        empty; this directory is a clone of a running node's, and must not be used
//! ```

#![forbid(unsafe_code)]

pub mod account;
pub mod checkpoint;
pub mod checksum;
mod compactor;
pub mod copy;
mod cow;
pub mod damage;
pub mod data;
mod data_path;
pub mod datadir;
mod error;
mod file_io;
pub mod history;
mod holes;
pub mod indirect;
pub mod limits;
pub mod log_store;
mod old_copy;
mod open;
pub mod pause;
pub mod position;
pub mod queue;
mod replay_checksums;
mod replay_zeros;
pub mod reserves;
pub mod resync;
pub mod salvage;
pub mod state_machine;
mod sweep;
pub mod types;
pub mod undo;
pub mod wal;

pub use self::error::{CLONED, StoreError};
pub use self::file_io::SHRINK_MAX;

use self::history::WriteHistory;
use self::queue::Queues;
use crate::env::clock::unix_time;
use crate::env::exit;
use crate::env::file::fs::File;
use crate::env::file::inodes::{self, Registration, Unreadable};
use crate::env::file::{self, Disk, Flock};
use crate::fs::OpError;
use crate::meta::digest::DigestHistory;
use crate::meta::{self, Meta, MetaError};
use crate::util::{Mutex, outer_path};
use account::Account;
use checkpoint::Trigger;
use common::conf::Conf;
use common::fs::{FsError, InodeNo, NodeId};
use common::{fatal, log_warn, log_warnx};
use damage::DamageMap;
use data::Data;
use datadir::identity::{self, StoreIdentity};
use datadir::known_peers::{KnownPeers, StoreId};
use datadir::resync::Resync;
use datadir::{quarantine, recover};
use log_store::LogStore;
use open::Markers;
use position::Position;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::{fmt, io};
use tokio::sync::watch;

const INCARNATION_FILE: &str = "runs";
const CLONE_MARKER: &str = "copy";

/// Resource limits of a store.
#[derive(Clone, Debug)]
pub struct StoreOptions {
    /// The largest size of LMDB's memory map, in bytes.
    pub map_size: usize,
    /// The most backing files that are kept open.
    pub open_files: usize,
    pub log: log_store::LogOptions,
}

impl StoreOptions {
    /// The default options.  Fails if `dir` is a new data directory on a disk that is too small for
    /// a node, or for the limits in `conf`.
    pub fn new(dir: &Path, conf: &Conf, open_files: usize) -> Result<StoreOptions, StoreError> {
        let disk = Disk::of(dir).map_err(at(dir))?;
        let fits = disk.check_conf(conf.log_limit, conf.reserve);
        if dir.join(identity::IDENTITY).exists() {
            // An existing node has worked so far, so only warn.
            if let Err(e) = fits {
                log_warnx!("{}: {e}", outer_path(dir));
            }
        } else {
            fits?;
            let reserve = reserves::reserve(conf.reserve, disk.all);
            disk.check_new(reserve)?;
        }
        Ok(StoreOptions {
            map_size: meta::MAP_SIZE,
            open_files,
            log: log_store::LogOptions::default(),
        })
    }
}

/// For `map_err`: attaches a path to an I/O error.
fn at(path: &Path) -> impl FnOnce(io::Error) -> StoreError + '_ {
    move |e| StoreError::Io(path.to_owned(), e)
}

/// An error of the same kind as `e`, with `what` in front of its message.
fn with_context(what: impl fmt::Display, e: &io::Error) -> io::Error {
    io::Error::new(e.kind(), format!("{what}: {e}"))
}

/// The number of the last run of raftd in the data directory; 0 before the first.
fn last_incarnation(dir: &Path) -> io::Result<u64> {
    match file::read_optional(&dir.join(INCARNATION_FILE))? {
        Some(text) => text.trim().parse().map_err(io::Error::other),
        None => Ok(0),
    }
}

/// Creates an empty directory for one test.
#[cfg(test)]
pub(crate) fn test_dir(name: &str) -> PathBuf {
    let dir = std::env::temp_dir().join(format!("dfsd-{name}-{}", std::process::id()));
    let _ = file::fs::remove_dir_all(&dir);
    file::fs::create_dir(&dir).unwrap();
    dir
}

pub struct Store {
    dir: PathBuf,
    identity: StoreIdentity,
    /// Cached from the metadata (fs/member.rs).
    cluster_version: AtomicU16,
    known_peers: KnownPeers,
    meta: Meta,
    /// Advanced before the changes of an entry become readable.
    visible_index: AtomicU64,
    /// Cached from the metadata, for callers that cannot wait for apply.
    compaction_index: AtomicU64,
    digests: DigestHistory,
    data: Data,
    log: LogStore,
    queues: Queues,
    /// The last index of the log at startup.
    tail: Option<u64>,
    /// The progress of apply.  Its lock is held while an entry is being applied.
    cursor: tokio::sync::Mutex<Position>,
    trigger: Trigger,
    /// Held while an entry is applied, and by `pause_apply`.
    apply_lock: tokio::sync::Mutex<()>,
    holes: holes::Holes,
    published: watch::Sender<Position>,
    checkpoints: AtomicU64,
    resync: Mutex<Option<Resync>>,
    /// Held while a resync is scheduled with an old copy, and while its marker is removed.
    marker_lock: Mutex<()>,
    source_lags: AtomicBool,
    /// The extents of file data that await repair.
    pub damage: DamageMap,
    /// Set before apply starts, if a kernel can ask for it.
    pub history: OnceLock<WriteHistory>,
    rejoin_id: Option<StoreId>,
    lost_peers: Mutex<Option<Vec<(NodeId, StoreId)>>>,
    is_expelled: bool,
    map_size: usize,
    log_options: log_store::LogOptions,
    alarm: Mutex<Option<String>>,
    /// The unreadable journals of new files, until a checkpoint reaches `lost_copies_upto`.
    unreadable_journals: Mutex<Vec<Unreadable>>,
    /// A missing copy of an entry up to this one may have been in such a journal.  0 without any.
    lost_copies_upto: u64,
    /// Each backing file that a job found missing, and the last entry that was applied by then.  Blocks
    /// that those entries had freed are not marked as lost, so their copies cannot trust the file.
    missing_upto: Mutex<BTreeMap<InodeNo, u64>>,
    _registration: Registration,
    /// The lock on the data directory.
    _lock: Flock<File>,
}

impl Store {
    /// Opens the data directory, and initializes it if it is empty.  Starts no checkpoint thread.
    pub fn open(
        dir: &Path,
        cluster: &str,
        node: NodeId,
        opts: &StoreOptions,
    ) -> Result<Store, StoreError> {
        let (lock, identity) = identity::claim(dir, cluster, node)?;
        if dir.join(CLONE_MARKER).exists() {
            return Err(StoreError::Cloned(dir.to_owned()));
        }
        cow::disable(dir);
        let (registration, unreadable) = Registration::open(dir).map_err(at(dir))?;
        for journal in &unreadable {
            log_warnx!("{}: new files may be lost", journal.error);
        }
        let mut found = Markers::recover_and_read(dir, identity)?;
        let (log, meta, cached) = found.open(opts)?;
        let position = cached.position;
        log.enforce_order(position.index());
        found.finish(!cluster.is_empty())?;
        let data = dir.join("data");
        let mut data =
            Data::open(&data, opts.open_files, log.indirect().clone()).map_err(at(&data))?;
        if let Some(journal) = found.undo.take() {
            data.set_old_copy(undo::OldCopy::new(dir, journal).map_err(at(dir))?);
        }
        // On FFS a start may have restored the copy itself, so no replay would remove its draft.
        (0..=u8::MAX).for_each(|subdir| drop(data.remove_new_copy(subdir)));
        // A resync overwrites the files, so it keeps no indirect write in place for apply.
        if found.resync != Some(Resync::Begun) {
            log.indirect().set_applied(position.index().unwrap_or(0));
        }
        // These are only hints, and a corrupt record raises its own alarm.
        let owned = crate::fs::file::owned(&meta.read(), indirect::OTHER_FILES_MAX);
        for (ino, file) in owned.unwrap_or_default() {
            log.indirect().note_file(ino, file);
        }
        match checkpoint::load_dead(&meta) {
            Ok(dead) => data.queue_unlink(dead),
            // The next resync reclaims their space.
            Err(e) => log_warn!(e, "metadata: cannot read the list of removed files"),
        }
        let tail = log.recovered().last.filter(|_| !unreadable.is_empty());
        let store = Store {
            dir: dir.to_owned(),
            identity: found.identity,
            cluster_version: AtomicU16::new(cached.cluster_version),
            known_peers: found.known_peers,
            meta,
            visible_index: AtomicU64::new(0),
            compaction_index: AtomicU64::new(cached.compaction_index),
            digests: DigestHistory::default(),
            data,
            queues: Queues::new(log.account().clone()),
            tail: log.recovered().last.map(|id| id.index),
            log,
            published: watch::Sender::new(position.clone()),
            cursor: tokio::sync::Mutex::new(position),
            trigger: Trigger::default(),
            apply_lock: tokio::sync::Mutex::default(),
            holes: holes::Holes::default(),
            checkpoints: AtomicU64::new(0),
            resync: Mutex::new(found.resync),
            marker_lock: Mutex::default(),
            source_lags: AtomicBool::new(false),
            damage: DamageMap::default(),
            rejoin_id: found.rejoin_id,
            lost_peers: Mutex::new(found.lost_peers),
            is_expelled: recover::load_or_clear_expulsion(dir).map_err(at(dir))?,
            map_size: opts.map_size,
            log_options: opts.log.clone(),
            alarm: Mutex::default(),
            unreadable_journals: Mutex::new(unreadable),
            lost_copies_upto: tail.map_or(0, |id| id.index),
            missing_upto: Mutex::default(),
            history: OnceLock::new(),
            _registration: registration,
            _lock: lock,
        };
        if store.old_copy().exists() {
            store.note_role(&store.meta);
        }
        Ok(store)
    }

    /// Durably marks this directory as a clone, so that raftd refuses to open it again.
    pub fn mark_as_clone(&self) -> io::Result<()> {
        file::replace(&self.dir, CLONE_MARKER, 0o644, b"")
    }

    /// Returns a number for this run of raftd that is higher than all earlier ones, and records it
    /// durably.  It distinguishes the node's new session from its older ones.
    pub fn next_incarnation(&self) -> io::Result<u64> {
        let last = last_incarnation(&self.dir)?;
        // Use the clock too: a restored copy of the directory does not know of later runs.
        let now = unix_time().as_secs();
        let incarnation = now.max(last) + 1;
        self.old_copy().note_incarnation(incarnation)?;
        let text = format!("{incarnation}\n");
        file::replace_small(&self.dir, INCARNATION_FILE, text.as_bytes())?;
        Ok(incarnation)
    }

    /// Checks that the disk is large enough for a reloaded configuration.
    pub fn check_conf(&self, conf: &Conf) -> Result<(), StoreError> {
        let disk = Disk::of(&self.dir).map_err(at(&self.dir))?;
        Ok(disk.check_conf(conf.log_limit, conf.reserve)?)
    }

    pub fn id(&self) -> StoreId {
        self.identity.store
    }

    pub fn identity(&self) -> &StoreIdentity {
        &self.identity
    }

    /// Whether this node is a witness, which stores no file data.
    pub fn is_witness(&self) -> bool {
        self.identity.is_witness
    }

    /// The store ID with which this node will rejoin, if it has lost its log and vote.  Until it
    /// has rejoined, peers must not count on it.
    pub fn rejoin_id(&self) -> Option<StoreId> {
        self.rejoin_id
    }

    /// Whether this node could discard its log and get the state from another voter.
    pub fn can_rejoin(&self) -> bool {
        let node = self.identity.node;
        node != NodeId(0) && self.lost_peers().is_none() && self.known_peers.has_other_voter(node)
    }

    /// If the log is damaged and this node can rejoin, sets the log aside and restarts raftd.
    pub fn quarantine_wal(&self) {
        if !self.log.is_damaged() || !self.can_rejoin() {
            return;
        }
        log_warnx!("wal: corrupt: quarantining it and restarting");
        match quarantine::begin(&self.dir).and_then(|_| quarantine::set_aside(&self.dir, "wal")) {
            Ok(()) => exit::restart(),
            // dfsd restarts raftd after this exit; the caller's `fatal!` would end dfsd.
            Err(e) if file::is_full(&e) => exit::disk_full("wal: cannot quarantine"),
            Err(e) => log_warn!(e, "wal: cannot quarantine"),
        }
    }

    /// Durably records the node ID under which this node has rejoined, for the next start.
    pub fn set_node_id(&self, node: NodeId) -> io::Result<()> {
        let mut identity = self.identity.clone();
        identity.node = node;
        identity.store = self.rejoin_id.unwrap_or(identity.store);
        identity.save(&self.dir)
    }

    /// Durably records the cluster and the node's ID and role.  Takes effect at the next start.
    pub fn set_cluster(&self, cluster: &str, node: NodeId, is_witness: bool) -> io::Result<()> {
        let mut identity = self.identity.clone();
        identity.node = node;
        identity.cluster = cluster.to_owned();
        identity.is_witness = is_witness;
        identity.save(&self.dir)
    }

    /// The cluster version: the highest protocol version that all members support.
    pub fn cluster_version(&self) -> u16 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// Records the cluster version and enables the disk formats that depend on it.  An older
    /// release may be unable to open the directory afterwards.
    pub fn set_cluster_version(&self, cluster_version: u16) -> io::Result<()> {
        self.cluster_version
            .store(cluster_version, Ordering::Relaxed);
        let format = identity::format_for(cluster_version);
        let identity = self.identity.clone();
        if format > identity.format {
            StoreIdentity { format, ..identity }.save(&self.dir)?;
        }
        self.allow_indirect_writes();
        Ok(())
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    pub fn known_peers(&self) -> &KnownPeers {
        &self.known_peers
    }

    pub fn meta(&self) -> &Meta {
        &self.meta
    }

    pub fn data(&self) -> &Data {
        &self.data
    }

    pub fn log(&self) -> &LogStore {
        &self.log
    }

    /// Pauses apply between two entries until the guard is dropped.  The backing files may lag
    /// behind the metadata.  None while the disk refuses a change.
    pub async fn between_entries(&self) -> Option<impl Drop + '_> {
        let cursor = self.cursor.lock().await;
        self.queues.failure().is_none().then_some(cursor)
    }

    pub fn account(&self) -> &Account {
        self.log.account()
    }

    /// Whether the queued changes of backing files need more disk space than is free.
    pub fn is_overdrawn(&self) -> bool {
        self.account().is_overdrawn(|| self.data.disk())
    }

    pub fn queues(&self) -> &Queues {
        &self.queues
    }

    /// Ends raftd because it cannot continue after `e`.  A resync repairs local damage, but not a
    /// record that is inconsistent on all nodes.
    pub fn exit_on_error(&self, e: MetaError, what: &str) -> ! {
        let is_local = matches!(e, MetaError::Damaged { .. } | MetaError::Lmdb(_)) && e.is_damage();
        if !is_local || !self.can_rejoin() {
            fatal!(e, "{what}");
        }
        log_warn!(e, "{what}");
        // A new marker could undo a resync that has just been completed.
        if self.is_resyncing() {
            exit::restart()
        } else {
            self.restart_to_resync()
        }
    }

    /// The peers that a pending forced recovery excludes.  None if there is no such recovery.
    pub fn lost_peers(&self) -> Option<Vec<(NodeId, StoreId)>> {
        self.lost_peers.lock().clone()
    }

    /// Ends a forced recovery, once the removal of the lost peers is committed.
    pub fn end_recovery(&self) -> io::Result<()> {
        recover::end(&self.dir)?;
        *self.lost_peers.lock() = None;
        Ok(())
    }

    /// The last committed checkpoint.
    pub fn checkpointed(&self) -> Position {
        self.published.borrow().clone()
    }

    /// Subscribes to the position of the last committed checkpoint.
    pub fn checkpoints(&self) -> watch::Receiver<Position> {
        self.published.subscribe()
    }

    /// Requests a checkpoint without waiting for it.
    pub fn trigger_checkpoint(&self) {
        self.trigger.set_due();
    }

    /// Checkpoints made since the start.
    pub fn checkpoint_count(&self) -> u64 {
        self.checkpoints.load(Ordering::Relaxed)
    }

    /// Disk space used by the log, the metadata and the journals of new files, in bytes.
    pub fn overhead_bytes(&self) -> io::Result<u64> {
        let parts = ["wal", "meta"].map(|part| file::allocated_bytes(&self.dir.join(part)));
        let journals = inodes::journal_bytes(&self.dir);
        parts.into_iter().chain([Ok(journals)]).sum()
    }

    /// Removes the journals of new files (OpenBSD) that were unreadable at startup, once the
    /// checkpoint at `position` ensures that no replay needs a snapshot's copy that was in them.
    fn remove_unreadable_journals_at(&self, position: &Position) {
        if position.index() >= Some(self.lost_copies_upto) {
            let journals = std::mem::take(&mut *self.unreadable_journals.lock());
            journals.iter().for_each(|one| one.remove(&self.dir));
        }
    }

    /// Announces a committed checkpoint, up to which the log may be purged.
    fn publish(&self, position: Position) {
        self.log.set_checkpointed(position.index());
        self.finish_resync_at(&position);
        self.remove_unreadable_journals_at(&position);
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.published.send_replace(position);
    }

    /// The highest entry whose effects a completed read of the metadata may have seen.
    pub fn visible_index(&self) -> u64 {
        self.visible_index.load(Ordering::SeqCst)
    }

    /// Whether entry `index` was in the log at startup, so that the files may have its changes.
    fn is_inherited(&self, index: u64) -> bool {
        Some(index) <= self.tail
    }

    /// The replicated compaction index: no live peer needs the log up to and including it.
    pub fn compaction_index(&self) -> u64 {
        self.compaction_index.load(Ordering::SeqCst)
    }

    /// The state digests after the most recent entries.
    pub fn digests(&self) -> &DigestHistory {
        &self.digests
    }

    /// The index of the last entry that is applied.  Apply records a state digest after each
    /// entry; before the first, the checkpoint gives the index.
    pub fn applied_index(&self) -> u64 {
        let last = self.digests().last().map_or(0, |digest| digest.index);
        last.max(self.checkpointed().index().unwrap_or(0))
    }

    /// An index up to which all entries are committed, and durable in the log or a checkpoint.
    pub fn committed(&self) -> u64 {
        self.visible_index()
            .max(self.checkpointed().index().unwrap_or(0))
    }

    /// The highest index known to be committed.  Unlike `committed`, it includes the commit index
    /// recovered from the log, which replay may not have reached yet.
    pub fn known_committed(&self) -> u64 {
        let recovered = self.log.recovered().committed;
        self.committed().max(recovered.map_or(0, |id| id.index))
    }

    /// Why the disk has stalled apply or a checkpoint.  `Meta::alarm` reports damaged records.
    pub fn alarm(&self) -> Option<String> {
        self.queues.failure().or_else(|| self.alarm.lock().clone())
    }

    fn set_alarm(&self, text: Option<String>) {
        *self.alarm.lock() = text;
    }
}

/// Converts the error of a read for the client.  A damaged record fails only this read; any other
/// error of the store is fatal.
pub fn fs_error(e: impl Into<OpError>) -> FsError {
    match e.into() {
        OpError::Fs(e) => e,
        OpError::Meta(MetaError::Damaged { .. }) => FsError::Io,
        OpError::Meta(e) => fatal!(e, "store"),
    }
}
