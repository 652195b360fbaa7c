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

//! Both sides of the recall of a delegation.
//!
//! The holder replies with the log index by which all that it has acknowledged is committed.  A
//! node that cannot reach the holder asks through the leader, which thereby learns that the
//! delegation is wanted (session/expiry.rs).

use super::{Ahead, ASK_TIMEOUT};
use crate::env::clock::{sleep, Instant};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::Delegation;
use crate::peer::wire::PeerMsg;
use crate::util::Mutex;
use common::fs::{FsError, NodeId, SessionId};
use common::log_debug;
use futures_util::future::{join_all, try_join_all};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const RETRY: Duration = Duration::from_millis(20);

/// What a recall asks of the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wants {
    /// Commit all operations acknowledged so far.
    Flush,
    /// Commit them, and return the delegation.
    Return,
}

#[derive(Default)]
pub(super) struct Recalls {
    /// The number of callers on this node so far, and the last recall sent to each holder.
    callers: AtomicU64,
    sent: Mutex<HashMap<NodeId, Arc<tokio::sync::Mutex<Option<Recall>>>>>,
    /// The sessions whose delegations block the first pending operation of this node.
    in_the_way: watch::Sender<Vec<SessionId>>,
    received: AtomicU64,
}

/// A completed recall.  It serves the first `callers` callers, which arrived before it was sent.
struct Recall {
    wants: Wants,
    callers: u64,
    flushed: Option<u64>,
}

impl Ahead {
    /// How many recalls this node has received since its start.
    pub fn recalls(&self) -> u64 {
        self.recalls.received.load(Ordering::Relaxed)
    }

    /// Serves a recall of this node's delegation, and returns the index by which its acknowledged
    /// operations are committed.  The leader also forwards a recall to another holder.
    pub async fn flush(&self, holder: NodeId, wants: Wants) -> Option<u64> {
        if holder != self.peers.me.node {
            let is_known = self.of_others().iter().any(|(node, _)| *node == holder);
            if !is_known || !self.barrier.is_leader() {
                return None;
            }
            self.heard.is_wanted(holder);
            return self.ask_one(holder, holder, wants).await;
        }
        self.recalls.received.fetch_add(1, Ordering::Relaxed);
        if wants == Wants::Return {
            // The recall does not say which directory is shared now.
            self.filling.lock().clear();
            self.let_go();
        }
        let flushed = self.proposer.flushed(Instant::now() + ASK_TIMEOUT);
        flushed.await.ok()
    }

    /// Waits until this node has applied what other nodes have acknowledged for these inodes under
    /// delegations.  Call it after a read barrier.  A read of particular inodes ends their
    /// delegations; a read of all inodes only flushes them.
    pub async fn others(&self, scope: &InodeSet, deadline: Instant) -> Result<(), FsError> {
        let wants = match scope.is_all() {
            true => Wants::Flush,
            false => Wants::Return,
        };
        let mut holds = self.of_others();
        holds.retain(|(_, hold)| hold.scope.intersects(scope));
        self.recall_all(&holds, wants, deadline).await
    }

    /// The delegations of other nodes for which the log would refuse this operation.
    pub fn in_the_way(&self, op: &Op) -> Vec<(NodeId, Delegation)> {
        let mut holds = self.of_others();
        if !holds.is_empty() {
            let touched = self.touched(op);
            holds.retain(|(_, hold)| hold.scope.intersects(&touched));
        }
        holds
    }

    /// Recalls the given delegations in parallel, and waits until their operations are applied
    /// here.
    pub async fn recall_all(
        &self,
        holds: &[(NodeId, Delegation)],
        wants: Wants,
        deadline: Instant,
    ) -> Result<(), FsError> {
        let recall = |(node, hold)| self.recall(node, hold, wants, deadline);
        let recalls = holds.iter().map(|(node, hold)| (*node, hold)).map(recall);
        try_join_all(recalls.collect::<Vec<_>>()).await.map(drop)
    }

    /// Recalls one delegation until its holder answers or it ends, and waits until this node has
    /// applied the holder's operations.
    async fn recall(
        &self,
        node: NodeId,
        hold: &Delegation,
        mut wants: Wants,
        deadline: Instant,
    ) -> Result<(), FsError> {
        loop {
            if let Some(index) = self.ask_together(node, hold, wants).await {
                return self.barrier.applied(index, deadline).await;
            }
            if !self.lasts(hold) {
                return Ok(());
            }
            // The holder may acknowledge faster than the log commits; a return stops that.
            wants = Wants::Return;
            if Instant::now() > deadline {
                return Err(FsError::TimedOut);
            }
            // The leader revokes the delegation of a dead node.
            sleep(RETRY).await;
        }
    }

    /// Whether another node still has this delegation, as far as this node has applied the log.
    fn lasts(&self, hold: &Delegation) -> bool {
        let holds = self.of_others();
        holds.iter().any(|(_, now)| now.since == hold.since)
    }

    /// Shares one recall among all callers that arrive while another is in flight.
    async fn ask_together(&self, holder: NodeId, hold: &Delegation, wants: Wants) -> Option<u64> {
        let Recalls { callers, sent, .. } = &self.recalls;
        let number = callers.fetch_add(1, Ordering::SeqCst) + 1;
        let sent = sent.lock().entry(holder).or_default().clone();
        let mut sent = sent.lock().await;
        let is_enough = |wanted| wanted == wants || wanted == Wants::Return;
        let serves = |recall: &&Recall| is_enough(recall.wants) && recall.callers >= number;
        if let Some(recall) = sent.as_ref().filter(serves) {
            return recall.flushed;
        }
        if !self.lasts(hold) {
            return None;
        }
        let callers = callers.load(Ordering::SeqCst);
        let flushed = self.ask(holder, wants).await;
        *sent = Some(Recall {
            wants,
            callers,
            flushed,
        });
        flushed
    }

    /// Asks the holder directly, and through the leader if that fails.
    async fn ask(&self, holder: NodeId, wants: Wants) -> Option<u64> {
        match self.ask_one(holder, holder, wants).await {
            None if self.barrier.is_leader() => {
                self.heard.is_wanted(holder);
                None
            }
            None => {
                let leader = self.barrier.leader()?;
                self.ask_one(leader, holder, wants).await
            }
            flushed => flushed,
        }
    }

    /// Sends `node` a recall for `holder`, and returns the index in its reply.
    async fn ask_one(&self, node: NodeId, holder: NodeId, wants: Wants) -> Option<u64> {
        let link = self.peers.control(node).ok()?;
        let let_go = wants == Wants::Return;
        let msg = PeerMsg::Flush { holder, let_go };
        match link.call(msg, ASK_TIMEOUT).await {
            Ok(PeerMsg::Flushed(index)) => Some(index),
            Ok(_) => None,
            Err(e) => {
                log_debug!("node {node}: recall: {e}");
                None
            }
        }
    }

    /// Records that the log has refused an operation of this node because of these sessions'
    /// delegations.
    pub(super) fn refused_for(&self, by: &[SessionId]) {
        self.recalls.in_the_way.send_replace(by.to_vec());
    }

    /// Records the end of another session's delegation, and resumes the proposer if no other blocks
    /// it.
    pub(super) fn other_has_let_go(&self, session: SessionId) {
        let was_last = self.recalls.in_the_way.send_if_modified(|sessions| {
            let was_any = !sessions.is_empty();
            sessions.retain(|other| *other != session);
            was_any && sessions.is_empty()
        });
        if was_last {
            self.proposer.go_on();
        }
    }

    /// The task that recalls the delegations for which an operation of this node was refused.
    pub async fn run(self: Arc<Self>) {
        let mut in_the_way = self.recalls.in_the_way.subscribe();
        loop {
            let sessions = in_the_way.borrow_and_update().clone();
            let mut holds = self.of_others();
            holds.retain(|(_, hold)| sessions.contains(&hold.session));
            let recalls = async {
                join_all(holds.iter().map(|(node, hold)| self.end(*node, hold))).await;
                std::future::pending().await
            };
            tokio::select! {
                () = recalls => {}
                _ = in_the_way.changed() => {}
            }
        }
    }

    /// Recalls a delegation again and again, until it has ended.
    async fn end(&self, node: NodeId, hold: &Delegation) {
        while self.lasts(hold) {
            let deadline = Instant::now() + ASK_TIMEOUT;
            let _ = self.recall(node, hold, Wants::Return, deadline).await;
            sleep(RETRY).await;
        }
    }
}
