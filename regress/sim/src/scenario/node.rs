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

//! One machine: what the scenario has done to it, and the dfsctl commands that run on it.

use super::{ms, secs};
use crate::host::Host;
use crate::kernel::disk;
use crate::random::{chance, millis, range};
use crate::report::count;
use crate::{ctl, tuning};
use common::ctl::{CtlLock, CtlLog, CtlPeer, CtlRep, CtlReq, CtlResult, CtlSummary, PeerState};
use common::fs::NodeId;
use raftd::env::tuning::scaled;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// Longer than any timeout of a command in raftd, and than any pause.
const COMMAND_LIMIT: Duration = secs(120);
/// For a query that raftd answers from its own state.
const QUERY_LIMIT: Duration = ms(50);
/// For dfsctl status, which waits up to 2 seconds for a read barrier.
const STATUS_LIMIT: Duration = secs(3);

/// The result of a step that may be repeated.  The error is the text for the trace.
pub type Attempt<T = ()> = Result<T, String>;

pub struct Node {
    pub host: Arc<Host>,
    pub is_witness: bool,
    state: Mutex<State>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum Phase {
    /// Joining, leaving or moving, and so not required to serve.
    #[default]
    Changing,
    Member,
    Removed,
}

#[derive(Clone, Copy, Default)]
pub struct State {
    /// The last known ID.  A damaged node may have rejoined under another.
    pub id: NodeId,
    pub phase: Phase,
    /// Whether the node is a voter; None while a change may be incomplete.
    pub votes: Option<bool>,
    /// A promotion or demotion has failed, and may still take effect at any time.
    pub has_pending_role: bool,
    /// A membership procedure changes this node or depends on it.
    pub is_reserved: bool,
    /// The administrator keeps dfsd stopped.
    pub is_disabled: bool,
    /// The data directory is lost, or may turn out to be.
    pub is_damaged: bool,
    /// A disk fault may have corrupted the data directory at some time.
    pub had_damage: bool,
    pub had_bit_flip: bool,
    pub had_io_error: bool,
    pub had_full_disk: bool,
    /// When the last pause or suspension ends.
    pub frozen_until: Duration,
}

impl Node {
    pub fn new(index: usize, is_witness: bool) -> Arc<Node> {
        let host = Host::new(index);
        let state = Mutex::default();
        Arc::new(Node {
            host,
            is_witness,
            state,
        })
    }

    /// In a seed with small disks, draws the size and speed of a new machine's disk.
    pub fn draw_disk(&self) {
        let Some(mut size) = tuning::smallest_disk() else {
            return;
        };
        if chance(0.5) {
            size.bytes += range(0..=size.bytes / 2);
            size.inodes += range(0..=100);
        }
        disk::set_size(self.index(), size);
        if chance(0.4) {
            disk::set_latency_min(self.index(), millis(3, 30));
        }
        // A witness refuses to join with the default limit on such a disk.
        let limit = if self.is_witness || chance(0.3) {
            scaled(256 << 20)
        } else {
            0
        };
        self.host.edit_conf(|conf| conf.log_limit = limit);
    }

    pub fn index(&self) -> usize {
        self.host.index
    }

    pub fn state(&self) -> State {
        *self.edit()
    }

    pub fn edit(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    pub fn is_static(&self) -> bool {
        !self.host.conf().peers.is_empty()
    }

    /// Whether this is a member whose data directory can be relied on.
    pub fn is_intact(&self) -> bool {
        let state = self.state();
        state.phase == Phase::Member && !state.is_damaged
    }

    /// Runs a command, traces it, and counts it if it succeeds.
    pub fn command(&self, req: CtlReq) -> Attempt<Vec<CtlRep>> {
        let text = format!("{req:?}");
        let name: String = text.chars().take_while(char::is_ascii_alphabetic).collect();
        trace!("dfsctl: host {}: {text}", self.index());
        let result = self.query(req, COMMAND_LIMIT);
        match &result {
            Ok(_) => {
                trace!("dfsctl: host {}: {name}: ok", self.index());
                count(&format!("admin: {name}"));
            }
            Err(e) => trace!("dfsctl: {e} ({name})"),
        }
        result
    }

    /// Sends a request, and turns a refusal into an error.
    pub fn query(&self, req: CtlReq, limit: Duration) -> Attempt<Vec<CtlRep>> {
        let cause = match ctl::request(&self.host, req, limit) {
            Ok(replies) => match replies.last() {
                Some(CtlRep::Error(text)) => text.clone(),
                Some(CtlRep::Result(result)) if *result != CtlResult::Ok => result.to_string(),
                _ => return Ok(replies),
            },
            Err(e) => e.to_string(),
        };
        Err(format!("host {}: {cause}", self.index()))
    }

    pub fn summary(&self) -> Attempt<CtlSummary> {
        match self.query(CtlReq::ShowSummary, STATUS_LIMIT)?.remove(0) {
            CtlRep::Summary(summary) => Ok(summary),
            other => fail!("dfsctl: status: unexpected {other:?}"),
        }
    }

    pub fn is_current(&self) -> bool {
        self.summary().is_ok_and(|summary| summary.current)
    }

    pub fn log(&self) -> Attempt<CtlLog> {
        match self.query(CtlReq::ShowLog, QUERY_LIMIT)?.remove(0) {
            CtlRep::Log(log) => Ok(log),
            other => fail!("dfsctl: show log: unexpected {other:?}"),
        }
    }

    /// The held locks and the waiting requests of all nodes.
    pub fn locks(&self) -> Attempt<Vec<CtlLock>> {
        let replies = self.query(CtlReq::ShowLocks, STATUS_LIMIT)?;
        let lock = |reply| match reply {
            CtlRep::Lock(lock) => Some(lock),
            _ => None,
        };
        Ok(replies.into_iter().filter_map(lock).collect())
    }

    /// The members as this node sees them, including itself.
    pub fn peers(&self) -> Attempt<Vec<CtlPeer>> {
        let replies = self.query(CtlReq::ShowPeers, QUERY_LIMIT)?;
        let member = |reply| match reply {
            CtlRep::Peer(peer) if peer.state != PeerState::NotMember => Some(peer),
            _ => None,
        };
        Ok(replies.into_iter().filter_map(member).collect())
    }

    /// This node's own line in its member table.
    pub fn own_row(&self) -> Attempt<CtlPeer> {
        let is_own = |peer: &CtlPeer| peer.state == PeerState::ThisNode && peer.id != NodeId(0);
        let own = self.peers()?.into_iter().find(is_own);
        own.ok_or_else(|| format!("host {}: in no cluster", self.index()))
    }

    pub fn is_resyncing(&self) -> bool {
        let alarm = self.summary().ok().and_then(|summary| summary.alarm);
        alarm.is_some_and(|alarm| alarm.starts_with("resync"))
    }

    pub fn has_full_log(&self) -> bool {
        let alarm = self.summary().ok().and_then(|summary| summary.alarm);
        alarm.is_some_and(|alarm| alarm.contains("no room for a segment"))
    }

    /// Creates a join token, after removing the member `lost`.
    pub fn token(&self, lost: Option<NodeId>) -> Attempt<String> {
        match self.command(CtlReq::CreateToken(lost))?.pop() {
            Some(CtlRep::Token(token)) => Ok(token),
            other => fail!("dfsctl: token: unexpected {other:?}"),
        }
    }

    /// Commits a log entry that changes nothing.
    pub fn commit(&self) -> Attempt {
        let req = CtlReq::SetQuota {
            path: "/".into(),
            bytes: None,
            inodes: None,
        };
        self.query(req, COMMAND_LIMIT).map(drop)
    }
}
