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

//! Opens the log and the database of a data directory, in whatever state they were left.
//!
//! A damaged log or database is quarantined and the node rejoins (datadir/quarantine.rs), but only
//! if a peer can supply the state: otherwise this copy may be the last.  A sole voter rebuilds a
//! damaged log if that loses nothing (salvage/install.rs).
//!
//! An empty log is valid only for a node that has not voted or acknowledged anything: a new node
//! that knows no voter, or one that is rejoining and has not finished its resync.

use super::data::Data;
use super::datadir::crash::{self, DatabaseHealth};
use super::datadir::identity::StoreIdentity;
use super::datadir::known_peers::{KnownPeers, StoreId};
use super::datadir::resync::{self, Resync};
use super::datadir::{quarantine, recover};
use super::error::damaged_parts;
use super::log_store::LogStore;
use super::position::Position;
use super::undo::Journal;
use super::{StoreError, StoreOptions, at, old_copy, salvage};
use crate::env::file::sync_dir;
use crate::fs;
use crate::meta::{Meta, MetaError};
use common::fs::NodeId;
use common::log_warnx;
use std::path::{Path, PathBuf};

/// The contents of the data directory's small files, read before the log and the database.
pub(super) struct Markers {
    dir: PathBuf,
    pub identity: StoreIdentity,
    pub known_peers: KnownPeers,
    pub resync: Option<Resync>,
    /// The journal of the old copy, if the resync keeps one.
    pub undo: Option<Journal>,
    /// The peers that a pending forced recovery excludes.
    pub lost_peers: Option<Vec<(NodeId, StoreId)>>,
    /// The store ID with which this node will rejoin.
    pub rejoin_id: Option<StoreId>,
    /// The log was quarantined, so an empty one is expected.
    lost_state: bool,
    database: DatabaseHealth,
}

/// The values that the store caches from the database.
pub(super) struct Cached {
    pub compaction_index: u64,
    pub cluster_version: u16,
    pub position: Position,
}

impl Markers {
    /// Reads the marker files in `dir`, and completes an interrupted salvage, resync or quarantine.
    pub fn recover_and_read(dir: &Path, identity: StoreIdentity) -> Result<Markers, StoreError> {
        // A killed raftd may have left a marker that is not durable yet.
        sync_dir(dir).map_err(at(dir))?;
        salvage::finish(dir).map_err(at(dir))?;
        Data::create(&dir.join("data")).map_err(at(dir))?;
        let undo = old_copy::settle(dir).map_err(at(dir))?;
        let resync = match identity.node {
            // A join was interrupted before the node got its ID.
            NodeId(0) => resync::end(dir).map(|()| None),
            _ => Resync::of(dir, undo.is_some()),
        };
        let resync = resync.map_err(at(dir))?;
        let mut rejoin_id = quarantine::load(dir).map_err(at(&dir.join("forgot")))?;
        if rejoin_id.is_some() {
            quarantine::remove_spares(dir);
            quarantine::make(dir).map_err(at(dir))?;
        }
        let has_state = matches!(resync, None | Some(Resync::Upto(_)));
        if rejoin_id == Some(identity.store) && has_state {
            // The resync is complete, so the quarantined files cannot be the last copy.
            quarantine::end(dir).map_err(at(dir))?;
            rejoin_id = None;
        }
        Ok(Markers {
            lost_state: rejoin_id.is_some(),
            rejoin_id: rejoin_id.filter(|store| *store != identity.store),
            known_peers: KnownPeers::open(dir).map_err(at(&dir.join("peers")))?,
            lost_peers: recover::load(dir).map_err(at(&dir.join("recover")))?,
            database: crash::assess_and_update_markers(dir).map_err(at(dir))?,
            dir: dir.to_owned(),
            identity,
            resync,
            undo,
        })
    }

    /// Like `Store::can_rejoin`, but a resync in progress also proves that there is a source.
    fn may_rejoin(&self) -> bool {
        let node = self.identity.node;
        let has_source =
            self.known_peers.has_other_voter(node) || self.resync == Some(Resync::Begun);
        node != NodeId(0) && self.lost_peers.is_none() && has_source
    }

    /// Opens the log and the database.  Quarantines a damaged one, if a peer can supply the state.
    pub fn open(&mut self, opts: &StoreOptions) -> Result<(LogStore, Meta, Cached), StoreError> {
        match self.try_open(opts) {
            Err(e) if self.may_rejoin() && e.is_damage() => {
                self.quarantine(&e)?;
                self.try_open(opts)
            }
            opened => opened,
        }
    }

    /// Sets the damaged parts aside and schedules a resync and, as the vote is lost, a rejoin.
    fn quarantine(&mut self, cause: &StoreError) -> Result<(), StoreError> {
        log_warnx!("{cause}");
        let store = quarantine::begin(&self.dir).map_err(at(&self.dir))?;
        Resync::Begun.mark(&self.dir).map_err(at(&self.dir))?;
        if self.undo.take().is_some() {
            // The damaged parts may be those of the old copy, and the node gets another identity.
            old_copy::settle(&self.dir).map_err(at(&self.dir))?;
        }
        for part in damaged_parts(cause) {
            quarantine::set_aside(&self.dir, part).map_err(at(&self.dir))?;
            if *part == "meta" {
                crash::end(&self.dir, DatabaseHealth::Broken).map_err(at(&self.dir))?;
                self.database = DatabaseHealth::Good;
            }
        }
        quarantine::remove_spares(&self.dir);
        self.rejoin_id = Some(store).filter(|store| *store != self.identity.store);
        self.lost_state = true;
        self.resync = Some(Resync::Begun);
        Ok(())
    }

    /// Opens the database, then the log, and fails if either is damaged or they do not belong
    /// together.
    fn try_open(&self, opts: &StoreOptions) -> Result<(LogStore, Meta, Cached), StoreError> {
        let meta = self.open_meta(opts.map_size)?;
        // Does nothing if the database is already initialized.
        fs::apply::init(&mut meta.write())?;
        let compaction_index = fs::superblock::compaction_index(&meta.read())?;
        let cluster_version = fs::member::cluster_version(&meta.read())?;
        let cached = Cached {
            compaction_index,
            cluster_version,
            position: Position::load(&meta)?,
        };
        let log = self.open_log(opts, &cached.position)?;
        if log.purged().map(|id| id.index) > cached.position.index() {
            // The log is never purged beyond a checkpoint, so the database was rolled back.
            return Err(MetaError::Corrupt("database: older than the log").into());
        }
        Ok((log, meta, cached))
    }

    /// Opens the database.  If raftd died by a signal, verifies it first; if that verification
    /// crashed too (`Broken`), reports corruption without touching it.
    fn open_meta(&self, map_size: usize) -> Result<Meta, StoreError> {
        if self.database == DatabaseHealth::Broken {
            return Err(MetaError::Corrupt("database").into());
        }
        let meta = Meta::open(&self.dir.join("meta"), map_size)?;
        if self.database == DatabaseHealth::Suspect {
            meta.verify_structure()?;
            meta.verify_records()?;
        }
        crash::end(&self.dir, self.database).map_err(at(&self.dir))?;
        Ok(meta)
    }

    /// Opens the log for a database at `position`.  Tries to rebuild a damaged log that no peer can
    /// replace, performs a pending forced recovery, and aligns the log with a completed resync.
    fn open_log(&self, opts: &StoreOptions, position: &Position) -> Result<LogStore, StoreError> {
        let wal = self.dir.join("wal");
        let node = self.identity.node;
        let mut opts = opts.log.clone();
        opts.wal.data = self.dir.join("data");
        let open = || LogStore::open_with(&wal, &opts).map_err(StoreError::Log);
        let mut log = match open() {
            Err(e) if e.is_damage() && !self.may_rejoin() && self.resync != Some(Resync::Begun) => {
                log_warnx!("{e}");
                if salvage::rebuild_log(&self.dir, node, position, &opts).map_err(at(&wal))? {
                    open()?
                } else {
                    return Err(e);
                }
            }
            opened => opened?,
        };
        if self.lost_peers.is_some() {
            log.force_single_node(node).map_err(at(&wal))?;
            drop(log);
            log = open()?;
        }
        let is_empty = log.recovered().vote.is_none() && log.recovered().last.is_none();
        let resynced = match self.resync {
            Some(Resync::Complete(_)) => position.last_applied,
            _ => None,
        };
        let has_state = position.last_applied.is_some() && resynced.is_none();
        let has_voted = has_state || self.known_peers.has_other_voter(node);
        if is_empty && has_voted && !self.lost_state {
            return Err(StoreError::LogGone(wal));
        }
        let Some(applied) = resynced else {
            return Ok(log);
        };
        // Continue after the new state, and drop entries that conflict with it.
        log.follow(applied).map_err(at(&wal))?;
        drop(log);
        open()
    }

    /// Updates the marker files once the log and the database are open: notes that a resync is
    /// installed, or schedules one if the node has lost its log.  `is_static` means that peers know
    /// this node from dfsd.conf, so that it keeps its node ID and takes its new store ID at once.
    pub fn finish(&mut self, is_static: bool) -> Result<(), StoreError> {
        let dir = &self.dir;
        if let Some(Resync::Complete(upto)) = self.resync {
            // From now on a missing log is an error.
            let upto = Resync::Upto(upto);
            upto.mark(dir).map_err(at(dir))?;
            self.resync = Some(upto);
            if self.lost_state && self.rejoin_id.is_none() {
                quarantine::end(dir).map_err(at(dir))?;
            }
        }
        if let Some(store) = self.rejoin_id {
            // An earlier start may have been interrupted before it wrote this marker.
            Resync::Begun.mark(dir).map_err(at(dir))?;
            self.resync = Some(Resync::Begun);
            if is_static {
                // Peers recognize the new store ID, as after a disk replacement.
                log_warnx!("data directory: log or metadata are lost: waiting to rejoin");
                self.identity.store = store;
                self.identity.save(dir).map_err(at(dir))?;
                self.rejoin_id = None;
            }
        }
        Ok(())
    }
}
