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

use self::damage::Wrong;
use crate::env::clock::unix_time;
use crate::env::exit;
use crate::env::file::{self, Disk};
use crate::meta::digest::DigestHistory;
use crate::meta::{self, Meta, MetaError};
use crate::store::datadir::identity;
use crate::store::datadir::identity::Owner;
use crate::store::datadir::key;
use crate::store::datadir::known_peers::{Met, StoreId};
use crate::store::datadir::quarantine;
use crate::store::datadir::recover;
use crate::store::datadir::resync;
use crate::store::datadir::resync::Resync;
use crate::util::Mutex;
use checkpoint::Asked;
use common::conf::Conf;
use common::fs::NodeId;
use common::{fatal, log_warn, log_warnx};
use data::Data;
use limits::TooSmall;
use log_store::LogStore;
use nix::fcntl::Flock;
use open::{Found, Opened};
use position::{At, Position};
use std::fmt;
use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU16, AtomicU64, Ordering};
use tokio::sync::watch;
use wal::WalError;

const RUNS: &str = "runs";
const COPY: &str = "copy";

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
    Copy(PathBuf),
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
            StoreError::Copy(dir) => {
                write!(
                    f,
                    "{}: the copy of a node that runs: empty it, and join anew",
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
            StoreError::LogGone(path) => write!(f, "{}: the log is gone", path.display()),
            StoreError::Meta(e) => e.fmt(f),
            StoreError::Log(e) => write!(f, "log: {e}"),
            StoreError::TooSmall(e) => e.fmt(f),
        }
    }
}

impl StoreError {
    /// Whether the log or the database is damaged.
    pub fn is_damage(&self) -> bool {
        !open::damaged(self).is_empty()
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
    owner: Owner,
    /// That of the tree, as fs/member.rs has it.
    level: AtomicU16,
    met: Met,
    meta: Meta,
    /// The last entry of which the metadata show anything; moved before they do.
    shown: AtomicU64,
    /// That of the tree's counters, for those who cannot wait for apply.
    floor: AtomicU64,
    digests: DigestHistory,
    data: Data,
    log: LogStore,
    at: tokio::sync::Mutex<At>,
    asked: Asked,
    published: watch::Sender<Position>,
    checkpoints: AtomicU64,
    /// A checkpoint is bringing files to the disk.
    syncing: AtomicBool,
    resync: Mutex<Option<Resync>>,
    /// What is wrong in files.
    pub wrong: Wrong,
    /// This node has lost its log, and will have a store with this id.
    forgotten: Option<StoreId>,
    /// Without these this node goes on alone, and the tree has not heard of it.
    lost: Mutex<Option<Vec<(NodeId, StoreId)>>>,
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
        if dir.join(COPY).exists() {
            return Err(StoreError::Copy(dir.to_owned()));
        }
        cow::disable(dir);
        let mut found = Found::of(dir, owner)?;
        let Opened {
            log,
            meta,
            floor,
            level,
            position,
        } = found.open(opts)?;
        found.go_on(!cluster.is_empty())?;
        let data = dir.join("data");
        let data = Data::open(&data, opts.open_files, log.placed().clone()).map_err(at(&data))?;
        // One that takes the tree of others leaves no piece for later.
        if found.resync != Some(Resync::Begun) {
            log.placed().set_applied(position.index().unwrap_or(0));
        }
        match checkpoint::dead(&meta) {
            Ok(dead) => data.bury(dead),
            // Their room is found again when the tree is taken.
            Err(e) => log_warn!(e, "dead files"),
        }
        let Found {
            owner,
            met,
            resync,
            lost,
            forgotten,
            ..
        } = found;
        Ok(Store {
            dir: dir.to_owned(),
            owner,
            level: AtomicU16::new(level),
            met,
            meta,
            shown: AtomicU64::new(0),
            floor: AtomicU64::new(floor),
            digests: DigestHistory::default(),
            data,
            log,
            published: watch::Sender::new(position.clone()),
            at: tokio::sync::Mutex::new(At {
                position,
                unfinished: false,
            }),
            asked: Asked::default(),
            checkpoints: AtomicU64::new(0),
            syncing: AtomicBool::new(false),
            resync: Mutex::new(resync),
            wrong: Wrong::default(),
            forgotten,
            lost: Mutex::new(lost),
            is_expelled: recover::is_expelled(dir).map_err(at(dir))?,
            map_size: opts.map_size,
            alarm: Mutex::default(),
            _lock: lock,
        })
    }

    /// Nobody shall use this directory any more.  Durably.
    pub fn never_again(&self) -> io::Result<()> {
        file::replace(&self.dir, COPY, 0o644, b"")
    }

    /// A number for this run of raftd, higher than those before, durably: the log tells a
    /// session from an older one of this node by that.
    pub fn next_run(&self) -> io::Result<u64> {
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

    pub fn owner(&self) -> &Owner {
        &self.owner
    }

    /// Contents of files are none of this node's business.
    pub fn is_witness(&self) -> bool {
        self.owner.is_witness
    }

    /// It has forgotten what it was told: others must not count on it.
    pub fn forgotten(&self) -> Option<StoreId> {
        self.forgotten
    }

    /// Whether others could take this node in without all that it has.
    pub fn can_forget(&self) -> bool {
        let node = self.owner.node;
        node != NodeId(0) && self.lost().is_none() && self.met.has_voter_beside(node)
    }

    /// raftd starts anew without a log that is damaged.  Returns if nobody would take
    /// this node in again.
    pub fn forget_damaged_log(&self) {
        if !self.log.is_damaged() || !self.can_forget() {
            return;
        }
        log_warnx!("the disk has changed the log");
        match quarantine::begin(&self.dir).and_then(|_| quarantine::set_aside(&self.dir, "wal")) {
            Ok(()) => exit::restart(),
            Err(e) => log_warn!(e, "log"),
        }
    }

    /// From the next start on it is another member, with an empty log.
    pub fn become_new(&self, node: NodeId) -> io::Result<()> {
        let store = self.forgotten.unwrap_or(self.owner.store);
        let owner = Owner {
            node,
            store,
            ..self.owner.clone()
        };
        owner.save(&self.dir)
    }

    /// From the next start on it is in that cluster.  Durable when this returns.
    pub fn give_to(&self, cluster: &str, node: NodeId, is_witness: bool) -> io::Result<()> {
        let owner = Owner {
            node,
            cluster: cluster.to_owned(),
            is_witness,
            ..self.owner.clone()
        };
        owner.save(&self.dir)
    }

    /// The version that all members know.
    pub fn level(&self) -> u16 {
        self.level.load(Ordering::Relaxed)
    }

    /// All members know this one: from now on an older release would not know what is
    /// in the directory.
    pub fn set_level(&self, level: u16) -> io::Result<()> {
        self.level.store(level, Ordering::Relaxed);
        let (format, owner) = (identity::FORMAT, self.owner.clone());
        if level >= identity::FORMAT_SINCE && owner.format != format {
            Owner { format, ..owner }.save(&self.dir)?;
        }
        if level >= indirect::SINCE && !self.is_witness() && !self.is_resyncing() {
            self.log.placed().allow();
        }
        Ok(())
    }

    /// The key pair of the directory, as key.rs has it.
    pub fn key(&self) -> io::Result<Vec<u8>> {
        key::load(&self.dir)
    }

    /// The peers that this node has met.
    pub fn met(&self) -> &Met {
        &self.met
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
        let at = self.at.lock().await;
        (!at.unfinished).then_some(at)
    }

    /// The same where a thread may block.
    pub fn between_entries_blocking(&self) -> Option<impl Drop + '_> {
        let at = self.at.blocking_lock();
        (!at.unfinished).then_some(at)
    }

    /// Since the start: the tree is being taken from other nodes, neither shown nor
    /// changed by the log.
    pub fn is_resyncing(&self) -> bool {
        *self.resync.lock() == Some(Resync::Begun)
    }

    /// What was taken from others may have contents as of that entry.
    pub fn taken_upto(&self) -> u64 {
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
            fatal!(e, "resync");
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
    pub fn go_alone(&self, lost: &[(NodeId, StoreId)]) -> io::Result<()> {
        recover::save(&self.dir, lost)
    }

    /// Those without which it does, until the tree has heard of it.
    pub fn lost(&self) -> Option<Vec<(NodeId, StoreId)>> {
        let lost = self.lost.lock();
        lost.clone()
    }

    pub fn end_recovery(&self) -> io::Result<()> {
        recover::end(&self.dir)?;
        *self.lost.lock() = None;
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
    pub fn hurry_checkpoint(&self) {
        self.asked.hurry();
    }

    /// Checkpoints made since the start.
    pub fn checkpoint_count(&self) -> u64 {
        self.checkpoints.load(Ordering::Relaxed)
    }

    /// Bytes of the disk that log and metadata take.
    pub fn taken(&self) -> io::Result<u64> {
        let parts = ["wal", "meta"].map(|part| file::taken(&self.dir.join(part)));
        parts.into_iter().sum()
    }

    fn is_syncing(&self) -> bool {
        self.syncing.load(Ordering::Relaxed)
    }

    /// What was taken from others is as of that checkpoint, or of one before it.
    fn end_taking(&self, position: &Position) {
        let upto = self.taken_upto();
        if upto > 0 && position.index() >= Some(upto) {
            match resync::end(&self.dir) {
                Ok(()) => *self.resync.lock() = None,
                // The next one tries again.
                Err(e) => log_warn!(e, "resync"),
            }
        }
    }

    fn publish(&self, position: Position) {
        self.end_taking(&position);
        self.checkpoints.fetch_add(1, Ordering::Relaxed);
        self.published.send_replace(position);
    }

    /// The last entry of which a reader of the metadata may have seen anything,
    /// when they have been read.
    pub fn shown(&self) -> u64 {
        self.shown.load(Ordering::SeqCst)
    }

    /// No live peer needs the log up to and including this index, as the log
    /// says.
    pub fn floor(&self) -> u64 {
        self.floor.load(Ordering::SeqCst)
    }

    /// Of the tree as of the last entries.
    pub fn digests(&self) -> &DigestHistory {
        &self.digests
    }

    /// Every entry up to there is agreed, and in this node's log or tree on its
    /// disk: apply waits for that before it begins.
    pub fn agreed(&self) -> u64 {
        self.shown().max(self.checkpointed().index().unwrap_or(0))
    }

    /// The same, or what was known before the start, which may not be applied anew yet.
    pub fn known(&self) -> u64 {
        let recovered = self.log.recovered().committed;
        self.agreed().max(recovered.map_or(0, |id| id.index))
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
    fn count(&self, bytes: u64) {
        self.asked.count(bytes, self.meta.overlay_bytes());
    }
}
