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

//! The store's part in a resync: its marker (datadir/resync.rs), and the old copy (undo/).

use super::datadir::known_peers::StoreId;
use super::datadir::resync::{self, Resync};
use super::datadir::resync_history::ResyncHistory;
use super::datadir::{quarantine, recover};
use super::position::Position;
use super::undo::{Journal, OldCopy};
use super::{Store, last_incarnation};
use crate::env::exit;
use crate::fs::member;
use crate::meta::{Meta, MetaError};
use common::ctl::MemberRole;
use common::fs::NodeId;
use common::log_warn;
use std::io;
use std::sync::atomic::Ordering;

pub const INCOMPLETE: &str = "this node's copy is incomplete: see \"Salvage\" in dfs-repair(7)";

impl Store {
    /// Whether this run copies the state of a peer.  It then applies nothing and serves no reads.
    pub fn is_resyncing(&self) -> bool {
        *self.resync.lock() == Some(Resync::Begun)
    }

    /// Whether the peer from which this node resyncs has an older state than this node, and so may
    /// need this node's log to catch up.  This node then accepts log entries despite the resync.
    pub fn source_lags(&self) -> bool {
        self.source_lags.load(Ordering::SeqCst)
    }

    /// Sets `source_lags`, except on a node that has lost its log and vote.
    pub fn set_source_lags(&self, lags: bool) {
        let lags = lags && matches!(quarantine::load(&self.dir), Ok(None));
        self.source_lags.store(lags, Ordering::SeqCst);
    }

    /// After a copy of a peer's state: the highest entry whose effects the copied file data may
    /// contain.  0 once a checkpoint has reached that entry, and there is no old copy.
    pub fn resync_upto(&self) -> u64 {
        match *self.resync.lock() {
            Some(Resync::Upto(upto)) => upto,
            _ => 0,
        }
    }

    /// Whether the state in use is consistent: any resync has also replayed its log.
    pub fn has_replayed(&self) -> bool {
        !self.is_resyncing() && self.applied_index() >= self.resync_upto()
    }

    /// Whether a resync has replayed its log, and waits for blocks before it drops the old copy.
    pub fn awaits_blocks(&self) -> bool {
        self.old_copy().exists() && self.old_copy().awaits_blocks.load(Ordering::SeqCst)
    }

    /// Durably schedules a resync, a copy of a peer's state, for the next start.
    pub fn begin_resync(&self) -> io::Result<()> {
        Resync::Begun.mark(&self.dir)
    }

    /// Restarts raftd to replace damaged metadata with a peer's.
    pub fn restart_to_resync(&self) -> ! {
        if let Err(e) = self.begin_resync() {
            exit::without_marker(e, "resync");
        }
        exit::restart()
    }

    /// Creates the empty database that receives a peer's metadata during a resync.
    pub fn new_meta(&self) -> Result<Meta, MetaError> {
        Meta::open(&resync::new_meta(&self.dir)?, self.map_size)
    }

    /// Loads the record of what earlier resyncs have done to the backing files.
    pub fn resync_history(&self) -> io::Result<ResyncHistory> {
        ResyncHistory::load(&self.dir)
    }

    /// Durably ends a resync, with file data as of at most entry `upto`.  Takes effect at restart.
    pub fn end_resync(&self, upto: u64) -> io::Result<()> {
        Resync::Complete(upto).mark(&self.dir)
    }

    /// Removes the marker of a resync, once the checkpoint has caught up with the copied file data
    /// and the old copy is gone.
    pub(super) fn finish_resync_at(&self, position: &Position) {
        let upto = self.resync_upto();
        if upto > 0 && position.index() >= Some(upto) && !self.old_copy().exists() {
            let _marker = self.marker_lock.lock();
            match resync::end(&self.dir) {
                Ok(()) => *self.resync.lock() = None,
                // The next checkpoint tries again.
                Err(e) => log_warn!(e, "resync: cannot remove the marker"),
            }
        }
    }

    /// Like `begin_resync`, but keeps the present state as the old copy if it is whole.
    pub fn begin_resync_with_old_copy(&self) -> io::Result<()> {
        let _marker = self.marker_lock.lock();
        if !self.is_witness() && self.resync.lock().is_none() {
            Journal::create(&self.dir, last_incarnation(&self.dir)?)?;
        }
        self.begin_resync()
    }

    pub fn old_copy(&self) -> &OldCopy {
        self.data.old_copy()
    }

    /// Whether a forced recovery has a whole copy to continue from, the present or the old one.
    pub fn has_whole_copy(&self) -> bool {
        self.old_copy().exists() || !self.is_resyncing() && self.resync_upto() == 0
    }

    /// Decides by this node's role in `meta` whether a lack of room may cost it the old copy.  Only
    /// a learner that is not about to vote can wait instead.
    pub fn note_role(&self, meta: &Meta) {
        let node = self.identity.node;
        let is_voter = |at: Position| at.membership.voter_ids().any(|id| id == node);
        let role = member::get(&meta.read(), node).map(|found| found.map(|member| member.role));
        let is_learner = matches!(role, Ok(None | Some(MemberRole::Learner)))
            && Position::load(meta).is_ok_and(|at| !is_voter(at));
        self.old_copy().set_expendable(!is_learner);
    }

    /// Adds the log to the old copy, before the installation of a resync discards its entries.
    pub fn keep_old_log(&self) -> io::Result<()> {
        let checkpoint = self.checkpointed().last_applied;
        let opts = &self.log_options;
        self.old_copy()
            .keep_log(&self.data, &self.log, opts, checkpoint)
    }

    /// Resumes what had to wait for the end of the old copy.
    pub fn note_end_of_old_copy(&self) {
        self.allow_indirect_writes();
        self.trigger_checkpoint();
    }

    /// Lets the log write to backing files, unless a resync or its old copy rules that out.
    pub(super) fn allow_indirect_writes(&self) {
        if !self.is_witness() && !self.is_resyncing() && !self.old_copy().exists() {
            self.log.indirect().allow();
        }
    }

    /// Durably schedules a forced recovery without `lost_peers` for the next start, which abandons
    /// an unfinished resync.  Fails if there is no whole copy.
    pub fn force_single_node(&self, lost_peers: &[(NodeId, StoreId)]) -> io::Result<()> {
        self.old_copy().pin(|has_old_copy| {
            if !has_old_copy && (self.is_resyncing() || self.resync_upto() > 0) {
                return Err(io::Error::other(INCOMPLETE));
            }
            recover::save(&self.dir, lost_peers)
        })
    }
}
