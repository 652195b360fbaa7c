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

//! The replicated log: openraft, and what raftd adds to it for writes and linearizable reads.
//!
//! ```text
//! config, convert     openraft's settings; its types to and from those on the wire
//! network             outgoing Raft RPCs
//! batching            fewer appends to a follower that the quorum does not need
//! inbound, heartbeat  incoming Raft RPCs and their validation
//! vote_guard          no vote from a new or rolled-back data directory
//! proposer, submit    a write: queued here, sent to the leader, appended there
//! pacing              holds bulk writes back while a peer with mounts is behind
//! round               holds small proposals on the leader, so that they share a commit
//! early_commit        a distant follower commits its own proposals
//! read_index          a read: waits until the leader's read index is applied here
//! leader_lease        lets the leader answer that without a round of heartbeats
//! read_lease          lets a node skip that wait, and lets its mounts cache
//! transfer            leadership transfer
//! ```
//!
//! Higher layers reach all of it through `Consensus`.

mod batching;
pub mod config;
mod convert;
pub mod early_commit;
mod heartbeat;
pub mod inbound;
pub mod leader_lease;
pub mod network;
pub mod pacing;
pub mod proposer;
pub mod read_index;
pub mod read_lease;
mod round;
pub mod submit;
pub mod transfer;
pub mod vote_guard;

use crate::env::clock::Instant;
use crate::fs::op::Op;
use crate::peer::Peers;
use crate::store::Store;
use crate::store::types::TypeConfig;
use bytes::Bytes;
use common::fs::{FsError, NodeId};
use config::Raft;
use leader_lease::Leases;
use openraft::RaftMetrics;
use openraft::async_runtime::watch::WatchReceiver;
use proposer::{ProposeOptions, Proposer};
use read_index::ReadIndex;
use std::sync::Arc;
use std::time::Duration;

/// A handle to the replicated log for higher layers.  It must never gain a field from one of them.
#[derive(Clone)]
pub struct Consensus {
    pub raft: Raft,
    pub store: Arc<Store>,
    pub peers: Arc<Peers>,
    pub leases: Arc<Leases>,
    pub proposer: Arc<Proposer>,
    pub read_barrier: ReadIndex,
}

impl Consensus {
    pub fn id(&self) -> NodeId {
        self.peers.me.node
    }

    /// A copy of openraft's metrics: holding a reference would block their updates.
    pub fn metrics(&self) -> RaftMetrics<TypeConfig> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// Whether `node` is this node, or a peer that answers pings.
    pub fn is_up(&self, node: NodeId) -> bool {
        node == self.id() || self.peers.view(node).is_some_and(|view| view.up)
    }

    /// Proposes `op` and waits until this node has applied it.
    pub async fn commit(&self, op: Op, timeout: Duration) -> Result<(), FsError> {
        self.proposer.commit(op, timeout).await.map(drop)
    }

    /// Waits only until `op` is queued.  It is abandoned if it is not applied within `timeout`.
    pub async fn submit(&self, op: Op, timeout: Duration) {
        let permit = self.proposer.acquire(0).await;
        let options = ProposeOptions::batched(timeout);
        let proposer = &self.proposer;
        let done = Box::new(|_, _| {});
        proposer.propose(op, Bytes::new(), options, permit, done);
    }

    /// Transfers leadership to any suitable voter, if this node is the leader.
    pub async fn transfer_leadership(&self) {
        transfer::transfer_leadership(self, transfer::Target::Any).await;
    }

    /// Read barrier: waits until this node has applied every entry committed before the call.
    pub async fn sync(&self, timeout: Duration) -> Result<(), FsError> {
        self.read_barrier.wait(Instant::now() + timeout).await
    }
}
