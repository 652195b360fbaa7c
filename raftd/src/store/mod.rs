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

//! The store of one node: its log, its metadata, the contents of its files.
//! Runs in raftd, which alone may touch the data directory.  It never decides
//! what the tree looks like; the log does, by fs/apply.rs.
//!
//! ```text
//! DIR/          mode and owner are the parent's affair
//!   identity    whose directory this is; made last, so that what stands in a
//!               directory without it was never in use    (identity.rs)
//!   lock        flock(2) of the raftd that uses the directory; empty
//!   runs        seconds since 1970 at the last start of raftd on it, or more if there
//!               were several in one, decimal
//!   key         the key pair that proves to others whose directory it is (key.rs)
//!   peers       the peers it has met, their stores and keys        (met.rs)
//!   wal/        segments of the log                              (wal.rs)
//!               and what it knows of large appends in data/    (placed.rs)
//!   meta/       LMDB: data.mdb, lock.mdb                         (meta.rs)
//!   data/XX/N   contents of inode N, 256 directories             (data.rs)
//!   tmp/        /tmp of the chroot: OpenBSD keeps LMDB's semaphores there
//!   resync      the tree is being taken from other nodes       (resync.rs)
//!   forgot      this node has lost its log or its database     (forgot.rs)
//!   recover     this node shall go on alone                   (recover.rs)
//!   expelled    another node has gone on without this one     (recover.rs)
//!   salvage     a damaged log or database is being replaced   (salvage/install.rs)
//!   fault       raftd has died by a signal                      (fault.rs)
//!   copy        another node has it, or had what this is a copy of; empty
//! ```
//!
//! How they work together: an entry is on disk in `wal` before it is applied;
//! apply changes `meta` in memory and `data` in the page cache; a checkpoint
//! brings both to the disk, up to one index C.  After a crash `meta` is at C,
//! `data` at C or anywhere later, and the log from C on makes both whole.

#![forbid(unsafe_code)]

pub mod checkpoint;
pub mod checksum;
mod cow;
pub mod damage;
pub mod data;
mod data_path;
pub mod datadir;
pub mod indirect;
pub mod limits;
pub mod log_store;
mod open;
pub mod position;
pub mod read_error;
pub mod salvage;
pub mod state_machine;
mod sweep;
pub mod types;
pub mod wal;

use crate::env::clock::unix_time;
use crate::env::exit;
use crate::env::file::{self, Disk};
use crate::meta::digest::DigestHistory;
use crate::meta::{self, Meta, MetaError};
use crate::util::Mutex;
use checkpoint::Trigger;
use common::conf::Conf;
use common::fs::NodeId;
use common::{fatal, log_warn, log_warnx};
use damage::DamageMap;
use data::Data;
use datadir::identity::{self, StoreIdentity};
use datadir::known_peers::{KnownPeers, StoreId};
use datadir::resync::{self, Resync};
use datadir::{key, quarantine, recover};
use limits::TooSmall;
use log_store::LogStore;
use nix::fcntl::Flock;
use open::{Markers, OpenedStore};
use position::{ApplyCursor, Position};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use std::{fmt, io};
use tokio::sync::watch;
use wal::WalError;

const RUNS: &str = "runs";
const CLONE_MARKER: &str = "copy";

/// Why a data directory cannot be used.
#[non_exhaustive]
#[derive(Debug)]
pub enum StoreError {
    Io(PathBuf, io::Error),
    InUse(PathBuf),
    /// It is not empty, and not a data directory.
    Foreign(PathBuf),
    /// The identity file is not one.
    Damaged(PathBuf),
    Format(PathBuf, u32),
    Cluster(PathBuf, String),
    Node(PathBuf, NodeId),
    Cloned(PathBuf),
    /// What this node has promised and acknowledged was in it.
    LogGone(PathBuf),
    Meta(MetaError),
    Log(WalError),
    TooSmall(TooSmall),
}

impl fmt::Display for StoreError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StoreError::Io(path, e) => write!(f, "{}: {e}", path.display()),
            StoreError::InUse(dir) => write!(f, "{}: in use by another raftd", dir.display()),
            StoreError::Foreign(dir) => {
                write!(
                    f,
                    "{}: not empty and not a dfsd data directory",
                    dir.display()
                )
            }
            StoreError::Cloned(dir) => {
                write!(
                    f,
                    "{}: clone of a running node: empty it and join again",
                    dir.display()
                )
            }
            StoreError::Damaged(path) => write!(f, "{}: damaged", path.display()),
            StoreError::Format(dir, found) => {
                let need = identity::FORMAT;
                write!(f, "{}: format {found}, need format {need}", dir.display())
            }
            StoreError::Cluster(dir, found) => {
                write!(f, "{}: belongs to cluster \"{found}\"", dir.display())
            }
            StoreError::Node(dir, found) => write!(f, "{}: belongs to node {found}", dir.display()),
            StoreError::LogGone(path) => write!(f, "{}: Raft log is missing", path.display()),
            StoreError::Meta(e) => e.fmt(f),
            StoreError::Log(e) => write!(f, "log: {e}"),
            StoreError::TooSmall(e) => e.fmt(f),
        }
    }
}

impl StoreError {
    /// Whether the log or the database is damaged.
    pub fn is_damage(&self) -> bool {
        !open::damaged_parts(self).is_empty()
    }
}

impl std::error::Error for StoreError {}

impl From<MetaError> for StoreError {
    fn from(e: MetaError) -> StoreError {
        StoreError::Meta(e)
    }
}

impl From<TooSmall> for StoreError {
    fn from(e: TooSmall) -> StoreError {
        StoreError::TooSmall(e)
    }
}

/// What a store takes of the machine.
#[derive(Clone, Debug)]
pub struct Options {
    /// What the map of the metadata may grow to.
    pub map_size: usize,
    /// Backing files that are kept open.
    pub open_files: usize,
    pub log: log_store::Options,
}

impl Options {
    /// What suits the disk of that directory, if it is not too small for a
    /// node, or for what dfsd.conf says.
    pub fn new(dir: &Path, conf: &Conf, open_files: usize) -> Result<Options, StoreError> {
        let disk = Disk::of(dir).map_err(at(dir))?;
        let fits = disk.check_conf(conf.log_limit, conf.reserve);
        if dir.join(identity::IDENTITY).exists() {
            // It has worked so far, and may for long.
            if let Err(e) = fits {
                log_warnx!("{}: {e}", dir.display());
            }
        } else {
            fits?;
            let reserve = limits::reserve(conf.reserve, disk.all);
            disk.check_new(reserve)?;
        }
        Ok(Options {
            map_size: meta::MAP_SIZE,
            open_files,
            log: log_store::Options::default(),
        })
    }
}

/// For map_err: which path it was.
fn at(path: &Path) -> impl FnOnce(io::Error) -> StoreError + '_ {
    move |e| StoreError::Io(path.to_owned(), e)
}

pub struct Store {
    dir: PathBuf,
    owner: StoreIdentity,
    /// That of the tree, as fs/member.rs has it.
    cluster_version: AtomicU16,
    known_peers: KnownPeers,
    meta: Meta,
    /// The last entry of which the metadata show anything; moved before they do.
    visible_index: AtomicU64,
    /// That of the tree's counters, for those who cannot wait for apply.
    compaction_index: AtomicU64,
    digests: DigestHistory,
    data: Data,
    log: LogStore,
    cursor: tokio::sync::Mutex<ApplyCursor>,
    trigger: Trigger,
    published: watch::Sender<Position>,
    checkpoints: AtomicU64,
    /// A checkpoint is bringing files to the disk.
    syncing: AtomicBool,
    resync: Mutex<Option<Resync>>,
    /// What is wrong in files.
    pub damage: DamageMap,
    /// This node has lost its log, and will have a store with this id.
    rejoin_id: Option<StoreId>,
    /// Without these this node goes on alone, and the tree has not heard of it.
    lost_peers: Mutex<Option<Vec<(NodeId, StoreId)>>>,
    is_expelled: bool,
    map_size: usize,
    alarm: Mutex<Option<String>>,
    /// Held as long as the store is used.
    _lock: Flock<File>,
}

impl Store {
    /// Opens the data directory of this node, and makes it if it is empty.
    /// Starts nothing but the log's own threads.
    pub fn open(
        dir: &Path,
        cluster: &str,
        node: NodeId,
        opts: &Options,
    ) -> Result<Store, StoreError> {
        let (lock, owner) = identity::claim(dir, cluster, node)?;
        if dir.join(CLONE_MARKER).exists() {
            return Err(StoreError::Cloned(dir.to_owned()));
        }
        cow::disable(dir);
        let mut found = Markers::of(dir, owner)?;
        let OpenedStore {
            log,
            meta,
            compaction_index,
            cluster_version,
            position,
        } = found.open(opts)?;
        found.finish(!cluster.is_empty())?;
        let data = dir.join("data");
        let data = Data::open(&data, opts.open_files, log.indirect().clone()).map_err(at(&data))?;
        // One that takes the tree of others leaves no piece for later.
        if found.resync != Some(Resync::Begun) {
            log.indirect().set_applied(position.index().unwrap_or(0));
        }
        match checkpoint::load_dead(&meta) {
            Ok(dead) => data.queue_unlink(dead),
            // Their room is found again when the tree is taken.
            Err(e) => log_warn!(e, "metadata: cannot read the list of removed files"),
        }
        let Markers {
            owner,
            known_peers,
            resync,
            lost_peers,
            rejoin_id,
            ..
        } = found;
        Ok(Store {
            dir: dir.to_owned(),
            owner,
            cluster_version: AtomicU16::new(cluster_version),
            known_peers,
            meta,
            visible_index: AtomicU64::new(0),
            compaction_index: AtomicU64::new(compaction_index),
            digests: DigestHistory::default(),
            data,
            log,
            published: watch::Sender::new(position.clone()),
            cursor: tokio::sync::Mutex::new(ApplyCursor {
                position,
                unfinished: false,
            }),
            trigger: Trigger::default(),
            checkpoints: AtomicU64::new(0),
            syncing: AtomicBool::new(false),
            resync: Mutex::new(resync),
            damage: DamageMap::default(),
            rejoin_id,
            lost_peers: Mutex::new(lost_peers),
            is_expelled: recover::is_expelled(dir).map_err(at(dir))?,
            map_size: opts.map_size,
            alarm: Mutex::default(),
            _lock: lock,
        })
    }

    /// Nobody shall use this directory any more.  Durably.
    pub fn mark_as_clone(&self) -> io::Result<()> {
        file::replace(&self.dir, CLONE_MARKER, 0o644, b"")
    }

    /// A number for this run of raftd, higher than those before, durably: the log tells a
    /// session from an older one of this node by that.
    pub fn next_incarnation(&self) -> io::Result<u64> {
        let last: u64 = match file::read_optional(&self.dir.join(RUNS))? {
            Some(text) => text.trim().parse().map_err(io::Error::other)?,
            None => 0,
        };
        // There may have been runs of which this directory, or a copy, does not know.
        let now = unix_time().as_secs();
        let run = now.max(last) + 1;
        let text = format!("{run}\n");
        file::replace_small(&self.dir, RUNS, text.as_bytes())?;
        Ok(run)
    }

    /// Whether the disk could hold what a new dfsd.conf says.
    pub fn check_conf(&self, conf: &Conf) -> Result<(), StoreError> {
        let disk = Disk::of(&self.dir).map_err(at(&self.dir))?;
        Ok(disk.check_conf(conf.log_limit, conf.reserve)?)
    }

    pub fn id(&self) -> StoreId {
        self.owner.store
    }

    pub fn identity(&self) -> &StoreIdentity {
        &self.owner
    }

    /// Contents of files are none of this node's business.
    pub fn is_witness(&self) -> bool {
        self.owner.is_witness
    }

    /// It has forgotten what it was told: others must not count on it.
    pub fn rejoin_id(&self) -> Option<StoreId> {
        self.rejoin_id
    }

    /// Whether others could take this node in without all that it has.
    pub fn can_rejoin(&self) -> bool {
        let node = self.owner.node;
        node != NodeId(0) && self.lost_peers().is_none() && self.known_peers.has_other_voter(node)
    }

    /// raftd starts anew without a log that is damaged.  Returns if nobody would take
    /// this node in again.
    pub fn quarantine_wal(&self) {
        if !self.log.is_damaged() || !self.can_rejoin() {
            return;
        }
        log_warnx!("wal: corrupt: quarantining it and restarting");
        match quarantine::begin(&self.dir).and_then(|_| quarantine::set_aside(&self.dir, "wal")) {
            Ok(()) => exit::restart(),
            Err(e) => log_warn!(e, "wal: cannot quarantine"),
        }
    }

    /// From the next start on it is another member, with an empty log.
    pub fn set_node_id(&self, node: NodeId) -> io::Result<()> {
        let store = self.rejoin_id.unwrap_or(self.owner.store);
        let owner = StoreIdentity {
            node,
            store,
            ..self.owner.clone()
        };
        owner.save(&self.dir)
    }

    /// From the next start on it is in that cluster.  Durable when this returns.
    pub fn set_cluster(&self, cluster: &str, node: NodeId, is_witness: bool) -> io::Result<()> {
        let owner = StoreIdentity {
            node,
            cluster: cluster.to_owned(),
            is_witness,
            ..self.owner.clone()
        };
        owner.save(&self.dir)
    }

    /// The version that all members know.
    pub fn cluster_version(&self) -> u16 {
        self.cluster_version.load(Ordering::Relaxed)
    }

    /// All members know this one: from now on an older release would not know what is
    /// in the directory.
    pub fn set_cluster_version(&self, cluster_version: u16) -> io::Result<()> {
        self.cluster_version
            .store(cluster_version, Ordering::Relaxed);
        let (format, owner) = (identity::FORMAT, self.owner.clone());
        if cluster_version >= identity::FORMAT_SINCE && owner.format != format {
            StoreIdentity { format, ..owner }.save(&self.dir)?;
        }
        if cluster_version >= indirect::SINCE && !self.is_witness() && !self.is_resyncing() {
            self.log.indirect().allow();
        }
        Ok(())
    }

    /// The key pair of the directory, as key.rs has it.
    pub fn key(&self) -> io::Result<Vec<u8>> {
        key::load(&self.dir)
    }

    /// The peers that this node has met.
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

    /// Keeps apply between two entries, where metadata and disk agree; None
    /// while it stands in the middle of one.
    pub async fn between_entries(&self) -> Option<impl Drop + '_> {
        let cursor = self.cursor.lock().await;
        (!cursor.unfinished).then_some(cursor)
    }

    /// The same where a thread may block.
    pub fn between_entries_blocking(&self) -> Option<impl Drop + '_> {
        let cursor = self.cursor.blocking_lock();
        (!cursor.unfinished).then_some(cursor)
    }

    /// Since the start: the tree is being taken from other nodes, neither shown nor
    /// changed by the log.
    pub fn is_resyncing(&self) -> bool {
        *self.resync.lock() == Some(Resync::Begun)
    }

    /// What was taken from others may have contents as of that entry.
    pub fn resync_upto(&self) -> u64 {
        match *self.resync.lock() {
            Some(Resync::Upto(upto)) => upto,
            _ => 0,
        }
    }

    /// It will be from the next start on.  Durable when this returns.
    pub fn begin_resync(&self) -> io::Result<()> {
        Resync::Begun.mark(&self.dir)
    }

    /// Restarts raftd to replace damaged metadata with a peer's.
    fn restart_to_resync(&self) -> ! {
        if let Err(e) = self.begin_resync() {
            fatal!(e, "resync: cannot write the marker");
        }
        exit::restart()
    }

    /// The metadata that will take the place of these, empty.
    pub fn new_meta(&self) -> Result<Meta, MetaError> {
        let dir = resync::new_meta(&self.dir)?;
        Meta::open(&dir, self.map_size)
    }

    /// All has come and is on the disk, with contents up to that entry; the next start
    /// goes on from there.
    pub fn end_resync(&self, upto: u64) -> io::Result<()> {
        Resync::Whole(upto).mark(&self.dir)
    }

    /// From the next start on this node goes on without these.  Durable when this returns.
    pub fn force_single_node(&self, lost_peers: &[(NodeId, StoreId)]) -> io::Result<()> {
        recover::save(&self.dir, lost_peers)
    }

    /// Those without which it does, until the tree has heard of it.
    pub fn lost_peers(&self) -> Option<Vec<(NodeId, StoreId)>> {
        let lost_peers = self.lost_peers.lock();
        lost_peers.clone()
    }

    pub fn end_recovery(&self) -> io::Result<()> {
        recover::end(&self.dir)?;
        *self.lost_peers.lock() = None;
        Ok(())
    }

    /// The last committed checkpoint.
    pub fn checkpointed(&self) -> Position {
        self.published.borrow().clone()
    }

    /// The same, to wait for the next one.
    pub fn checkpoints(&self) -> watch::Receiver<Position> {
        self.published.subscribe()
    }

    /// Has one made soon, without waiting for it.
    pub fn trigger_checkpoint(&self) {
        self.trigger.set_due();
    }

    /// Checkpoints made since the start.
    pub fn checkpoint_count(&self) -> u64 {
        self.checkpoints.load(Ordering::Relaxed)
    }

    /// Bytes of the disk that log and metadata take.
    pub fn log_and_meta_bytes(&self) -> io::Result<u64> {
        let parts = ["wal", "meta"].map(|part| file::allocated_bytes(&self.dir.join(part)));
        parts.into_iter().sum()
    }

    fn is_syncing(&self) -> bool {
        self.syncing.load(Ordering::Relaxed)
    }

    /// What was taken from others is as of that checkpoint, or of one before it.
    fn finish_resync_at(&self, position: &Position) {
        let upto = self.resync_upto();
        if upto > 0 && position.index() >= Some(upto) {
            match resync::end(&self.dir) {
                Ok(()) => *self.resync.lock() = None,
                // The next one tries again.
                Err(e) => log_warn!(e, "resync: cannot remove the marker"),
            }
        }
    }

    fn publish(&self, position: Position) {
        debug_assert!(
            position.index() >= self.checkpointed().index(),
            "checkpoints never go back"
        );
        self.finish_resync_at(&position);
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.published.send_replace(position);
    }

    /// The last entry of which a reader of the metadata may have seen anything,
    /// when they have been read.
    pub fn visible_index(&self) -> u64 {
        self.visible_index.load(Ordering::SeqCst)
    }

    /// No live peer needs the log up to and including this index, as the log
    /// says.
    pub fn compaction_index(&self) -> u64 {
        self.compaction_index.load(Ordering::SeqCst)
    }

    /// Of the tree as of the last entries.
    pub fn digests(&self) -> &DigestHistory {
        &self.digests
    }

    /// Every entry up to there is agreed, and in this node's log or tree on its
    /// disk: apply waits for that before it begins.
    pub fn committed(&self) -> u64 {
        self.visible_index()
            .max(self.checkpointed().index().unwrap_or(0))
    }

    /// The same, or what was known before the start, which may not be applied anew yet.
    pub fn known_committed(&self) -> u64 {
        let recovered = self.log.recovered().committed;
        self.committed().max(recovered.map_or(0, |id| id.index))
    }

    /// Why apply stands still, if this node's disk makes it.  Damaged records
    /// are another matter: see Meta::alarm.
    pub fn alarm(&self) -> Option<String> {
        let alarm = self.alarm.lock();
        alarm.clone()
    }

    fn set_alarm(&self, text: Option<String>) {
        *self.alarm.lock() = text;
    }

    /// An entry that took so much of the log has been applied.
    fn count_applied(&self, bytes: u64) {
        self.trigger.count(bytes, self.meta.overlay_bytes());
    }
}
