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
use super::datadir::crash::{self, Database};
use super::datadir::identity::Owner;
use super::datadir::known_peers::{Met, StoreId};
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
pub(super) struct Found {
    dir: PathBuf,
    pub owner: Owner,
    pub met: Met,
    pub resync: Option<Resync>,
    /// Without these this node goes on alone.
    pub lost: Option<Vec<(NodeId, StoreId)>>,
    /// The id that its store will have, since it has forgotten.
    pub forgotten: Option<StoreId>,
    /// It has forgotten, and said nothing since.
    is_new: bool,
    database: Database,
}

/// The log and the database, and what the latter says first.
pub(super) struct Opened {
    pub log: LogStore,
    pub meta: Meta,
    pub floor: u64,
    pub level: u16,
    pub position: Position,
}

impl Found {
    pub fn of(dir: &Path, owner: Owner) -> Result<Found, StoreError> {
        salvage::finish(dir).map_err(at(dir))?;
        Data::create(&dir.join("data")).map_err(at(dir))?;
        let resync = match owner.node {
            // It wanted to be in a cluster, and has not heard of it.
            NodeId(0) => resync::end(dir).map(|()| None),
            _ => Resync::of(dir),
        };
        let resync = resync.map_err(at(dir))?;
        let mut forgotten = quarantine::load(dir).map_err(at(&dir.join("forgot")))?;
        if forgotten.is_some() {
            quarantine::make(dir).map_err(at(dir))?;
        }
        let has_tree = matches!(resync, None | Some(Resync::Upto(_)));
        if forgotten == Some(owner.store) && has_tree {
            // What it had may be the last that there is, until it has the tree of others.
            quarantine::end(dir).map_err(at(dir))?;
            forgotten = None;
        }
        Ok(Found {
            is_new: forgotten.is_some(),
            forgotten: forgotten.filter(|store| *store != owner.store),
            met: Met::open(dir).map_err(at(&dir.join("peers")))?,
            lost: recover::load(dir).map_err(at(&dir.join("recover")))?,
            database: crash::found(dir).map_err(at(dir))?,
            dir: dir.to_owned(),
            owner,
            resync,
        })
    }

    /// Whether there are others that can take it in again, or already give it their tree.
    fn may_forget(&self) -> bool {
        let node = self.owner.node;
        let has_help = self.met.has_voter_beside(node) || self.resync == Some(Resync::Begun);
        node != NodeId(0) && self.lost.is_none() && has_help
    }

    pub fn open(&mut self, opts: &Options) -> Result<Opened, StoreError> {
        match self.try_open(opts) {
            Err(e) if self.may_forget() && !damaged(&e).is_empty() => {
                self.forget(&e)?;
                self.try_open(opts)
            }
            opened => opened,
        }
    }

    fn forget(&mut self, why: &StoreError) -> Result<(), StoreError> {
        log_warnx!("{why}");
        let store = quarantine::begin(&self.dir).map_err(at(&self.dir))?;
        Resync::Begun.mark(&self.dir).map_err(at(&self.dir))?;
        for part in damaged(why) {
            quarantine::set_aside(&self.dir, part).map_err(at(&self.dir))?;
            if *part == "meta" {
                crash::end(&self.dir, Database::Broken).map_err(at(&self.dir))?;
                self.database = Database::Good;
            }
        }
        self.forgotten = Some(store).filter(|store| *store != self.owner.store);
        self.is_new = true;
        self.resync = Some(Resync::Begun);
        Ok(())
    }

    fn try_open(&self, opts: &Options) -> Result<Opened, StoreError> {
        let meta = self.open_meta(opts.map_size)?;
        // On a store that is not empty it does nothing.
        fs::apply::init(&mut meta.write())?;
        let floor = fs::superblock::compaction_index(&meta.read())?;
        let level = fs::member::cluster_version(&meta.read())?;
        let position = Position::load(&meta)?;
        let log = self.open_log(opts, &position)?;
        let purged = log.purged().map(|id| id.index);
        if purged > position.index() {
            // The log only goes when a checkpoint has it.
            return Err(MetaError::Corrupt("database: older than the log").into());
        }
        Ok(Opened {
            log,
            meta,
            floor,
            level,
            position,
        })
    }

    fn open_meta(&self, map_size: usize) -> Result<Meta, StoreError> {
        if self.database == Database::Broken {
            return Err(MetaError::Corrupt("database").into());
        }
        let meta = Meta::open(&self.dir.join("meta"), map_size)?;
        if self.database == Database::Suspect {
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
            Err(e) if e.is_damage() && !self.may_forget() && self.resync != Some(Resync::Begun) => {
                log_warnx!("{e}");
                let node = self.owner.node;
                match salvage::rebuild_log(&self.dir, node, position, &opts).map_err(at(&wal))? {
                    true => open()?,
                    false => return Err(e),
                }
            }
            opened => opened?,
        };
        if self.lost.is_some() {
            log.go_alone(self.owner.node).map_err(at(&wal))?;
            drop(log);
            log = open()?;
        }
        let is_empty = log.recovered().vote.is_none() && log.recovered().last.is_none();
        let taken = match self.resync {
            Some(Resync::Whole(_)) => position.last_applied,
            _ => None,
        };
        let has_tree = position.last_applied.is_some() && taken.is_none();
        let has_voted = has_tree || self.met.has_voter_beside(self.owner.node);
        if is_empty && has_voted && !self.is_new {
            return Err(StoreError::LogGone(wal));
        }
        let Some(applied) = taken else {
            return Ok(log);
        };
        // What this node alone had is no part of that.
        log.follow(applied).map_err(at(&wal))?;
        drop(log);
        open()
    }

    /// When log and database are open: notes from where this node goes on.  One that others
    /// know by dfsd.conf has its number for ever.
    pub fn go_on(&mut self, is_of_conf: bool) -> Result<(), StoreError> {
        let dir = &self.dir;
        if let Some(Resync::Whole(upto)) = self.resync {
            // From now on the log must be there.
            let upto = Resync::Upto(upto);
            upto.mark(dir).map_err(at(dir))?;
            self.resync = Some(upto);
            if self.is_new && self.forgotten.is_none() {
                quarantine::end(dir).map_err(at(dir))?;
            }
        }
        if let Some(store) = self.forgotten {
            // If it was interrupted before.
            Resync::Begun.mark(dir).map_err(at(dir))?;
            self.resync = Some(Resync::Begun);
            if is_of_conf {
                // It comes like one whose disk was replaced, and the others see that.
                log_warnx!("log or metadata are lost: waits to be taken in again");
                self.owner.store = store;
                self.owner.save(dir).map_err(at(dir))?;
                self.forgotten = None;
            }
        }
        Ok(())
    }
}

/// Which parts are of no use then.
pub(super) fn damaged(e: &StoreError) -> &'static [&'static str] {
    match e {
        StoreError::Meta(e) if e.is_damage() => &["wal", "meta"],
        StoreError::Log(e) if e.is_damage() => &["wal"],
        StoreError::LogGone(_) => &["wal"],
        _ => &[],
    }
}
