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

//! Opens the log and the database of a data directory, whatever the last run and the
//! disk have left of them.  Runs in raftd.
//!
//! What is damaged is set aside, and this node goes on as one that has forgotten
//! (forgot.rs): but only if others have the same, or it would be the last that there is.
//! The only voter rebuilds a damaged log if that loses nothing (salvage/install.rs).
//!
//! An empty log is right only for a node that has said nothing yet: one that is new, and
//! has met no voter, or one that has forgotten, until it has the tree of others.

use super::data::Data;
use super::datadir::crash::{self, DatabaseHealth};
use super::datadir::identity::StoreIdentity;
use super::datadir::known_peers::{KnownPeers, StoreId};
use super::datadir::resync::{self, Resync};
use super::datadir::{quarantine, recover};
use super::log_store::LogStore;
use super::position::Position;
use super::{at, salvage, Options, StoreError};
use crate::fs;
use crate::meta::{Meta, MetaError};
use common::fs::NodeId;
use common::log_warnx;
use std::path::{Path, PathBuf};

/// What files in the directory say, before log and database are opened.
pub(super) struct Markers {
    dir: PathBuf,
    pub owner: StoreIdentity,
    pub known_peers: KnownPeers,
    pub resync: Option<Resync>,
    /// Without these this node goes on alone.
    pub lost_peers: Option<Vec<(NodeId, StoreId)>>,
    /// The id that its store will have, since it has forgotten.
    pub rejoin_id: Option<StoreId>,
    /// It has forgotten, and said nothing since.
    lost_state: bool,
    database: DatabaseHealth,
}

/// The log and the database, and what the latter says first.
pub(super) struct OpenedStore {
    pub log: LogStore,
    pub meta: Meta,
    pub compaction_index: u64,
    pub cluster_version: u16,
    pub position: Position,
}

impl Markers {
    pub fn of(dir: &Path, owner: StoreIdentity) -> Result<Markers, StoreError> {
        salvage::finish(dir).map_err(at(dir))?;
        Data::create(&dir.join("data")).map_err(at(dir))?;
        let resync = match owner.node {
            // It wanted to be in a cluster, and has not heard of it.
            NodeId(0) => resync::end(dir).map(|()| None),
            _ => Resync::of(dir),
        };
        let resync = resync.map_err(at(dir))?;
        let mut rejoin_id = quarantine::load(dir).map_err(at(&dir.join("forgot")))?;
        if rejoin_id.is_some() {
            quarantine::make(dir).map_err(at(dir))?;
        }
        let has_state = matches!(resync, None | Some(Resync::Upto(_)));
        if rejoin_id == Some(owner.store) && has_state {
            // What it had may be the last that there is, until it has the tree of others.
            quarantine::end(dir).map_err(at(dir))?;
            rejoin_id = None;
        }
        Ok(Markers {
            lost_state: rejoin_id.is_some(),
            rejoin_id: rejoin_id.filter(|store| *store != owner.store),
            known_peers: KnownPeers::open(dir).map_err(at(&dir.join("peers")))?,
            lost_peers: recover::load(dir).map_err(at(&dir.join("recover")))?,
            database: crash::found(dir).map_err(at(dir))?,
            dir: dir.to_owned(),
            owner,
            resync,
        })
    }

    /// Whether there are others that can take it in again, or already give it their tree.
    fn may_rejoin(&self) -> bool {
        let node = self.owner.node;
        let has_source =
            self.known_peers.has_other_voter(node) || self.resync == Some(Resync::Begun);
        node != NodeId(0) && self.lost_peers.is_none() && has_source
    }

    pub fn open(&mut self, opts: &Options) -> Result<OpenedStore, StoreError> {
        match self.try_open(opts) {
            Err(e) if self.may_rejoin() && !damaged_parts(&e).is_empty() => {
                self.quarantine(&e)?;
                self.try_open(opts)
            }
            opened => opened,
        }
    }

    fn quarantine(&mut self, why: &StoreError) -> Result<(), StoreError> {
        log_warnx!("{why}");
        let store = quarantine::begin(&self.dir).map_err(at(&self.dir))?;
        Resync::Begun.mark(&self.dir).map_err(at(&self.dir))?;
        for part in damaged_parts(why) {
            quarantine::set_aside(&self.dir, part).map_err(at(&self.dir))?;
            if *part == "meta" {
                crash::end(&self.dir, DatabaseHealth::Broken).map_err(at(&self.dir))?;
                self.database = DatabaseHealth::Good;
            }
        }
        self.rejoin_id = Some(store).filter(|store| *store != self.owner.store);
        self.lost_state = true;
        self.resync = Some(Resync::Begun);
        Ok(())
    }

    fn try_open(&self, opts: &Options) -> Result<OpenedStore, StoreError> {
        let meta = self.open_meta(opts.map_size)?;
        // On a store that is not empty it does nothing.
        fs::apply::init(&mut meta.write())?;
        let compaction_index = fs::superblock::compaction_index(&meta.read())?;
        let cluster_version = fs::member::cluster_version(&meta.read())?;
        let position = Position::load(&meta)?;
        let log = self.open_log(opts, &position)?;
        let purged = log.purged().map(|id| id.index);
        if purged > position.index() {
            // The log only goes when a checkpoint has it.
            return Err(MetaError::Corrupt("database: older than the log").into());
        }
        Ok(OpenedStore {
            log,
            meta,
            compaction_index,
            cluster_version,
            position,
        })
    }

    fn open_meta(&self, map_size: usize) -> Result<Meta, StoreError> {
        if self.database == DatabaseHealth::Broken {
            return Err(MetaError::Corrupt("database").into());
        }
        let meta = Meta::open(&self.dir.join("meta"), map_size)?;
        if self.database == DatabaseHealth::Suspect {
            meta.verify_records()?;
        }
        crash::end(&self.dir, self.database).map_err(at(&self.dir))?;
        Ok(meta)
    }

    fn open_log(&self, opts: &Options, position: &Position) -> Result<LogStore, StoreError> {
        let wal = self.dir.join("wal");
        let mut opts = opts.log.clone();
        opts.wal.data = self.dir.join("data");
        let open = || LogStore::open_with(&wal, &opts).map_err(StoreError::Log);
        let mut log = match open() {
            Err(e) if e.is_damage() && !self.may_rejoin() && self.resync != Some(Resync::Begun) => {
                log_warnx!("{e}");
                let node = self.owner.node;
                match salvage::rebuild_log(&self.dir, node, position, &opts).map_err(at(&wal))? {
                    true => open()?,
                    false => return Err(e),
                }
            }
            opened => opened?,
        };
        if self.lost_peers.is_some() {
            log.force_single_node(self.owner.node).map_err(at(&wal))?;
            drop(log);
            log = open()?;
        }
        let is_empty = log.recovered().vote.is_none() && log.recovered().last.is_none();
        let snapshot = match self.resync {
            Some(Resync::Whole(_)) => position.last_applied,
            _ => None,
        };
        let has_state = position.last_applied.is_some() && snapshot.is_none();
        let has_voted = has_state || self.known_peers.has_other_voter(self.owner.node);
        if is_empty && has_voted && !self.lost_state {
            return Err(StoreError::LogGone(wal));
        }
        let Some(applied) = snapshot else {
            return Ok(log);
        };
        // What this node alone had is no part of that.
        log.follow(applied).map_err(at(&wal))?;
        drop(log);
        open()
    }

    /// When log and database are open: notes from where this node goes on.  One that others
    /// know by dfsd.conf has its number for ever.
    pub fn finish(&mut self, is_static: bool) -> Result<(), StoreError> {
        let dir = &self.dir;
        if let Some(Resync::Whole(upto)) = self.resync {
            // From now on the log must be there.
            let upto = Resync::Upto(upto);
            upto.mark(dir).map_err(at(dir))?;
            self.resync = Some(upto);
            if self.lost_state && self.rejoin_id.is_none() {
                quarantine::end(dir).map_err(at(dir))?;
            }
        }
        if let Some(store) = self.rejoin_id {
            // If it was interrupted before.
            Resync::Begun.mark(dir).map_err(at(dir))?;
            self.resync = Some(Resync::Begun);
            if is_static {
                // It comes like one whose disk was replaced, and the others see that.
                log_warnx!("data directory: log or metadata are lost: waiting to rejoin");
                self.owner.store = store;
                self.owner.save(dir).map_err(at(dir))?;
                self.rejoin_id = None;
            }
        }
        Ok(())
    }
}

/// Which parts are of no use then.
pub(super) fn damaged_parts(e: &StoreError) -> &'static [&'static str] {
    match e {
        StoreError::Meta(e) if e.is_damage() => &["wal", "meta"],
        StoreError::Log(e) if e.is_damage() => &["wal"],
        StoreError::LogGone(_) => &["wal"],
        _ => &[],
    }
}
