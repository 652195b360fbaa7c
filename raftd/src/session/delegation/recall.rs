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

use super::{Delegations, RECALL_TIMEOUT};
use crate::env::clock::{Instant, sleep};
use crate::fs::Delegation;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::metrics::RECALL;
use crate::peer::wire::PeerMsg;
use crate::store::fs_error;
use crate::util::Mutex;
use common::fs::{FsError, NodeId, SessionId};
use common::log_debug;
use common::timing::RECALL_GAP;
use futures_util::future::{join_all, try_join_all};
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::watch;

const RETRY: Duration = Duration::from_millis(20);

// A delegation stays wanted while a recall times out at the holder and then at the leader.
const _: () = assert!(2 * RECALL_TIMEOUT.as_millis() + RETRY.as_millis() < RECALL_GAP.as_millis());

/// What a recall asks of the holder.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RecallKind {
    /// Commit all operations acknowledged so far.
    Flush,
    /// Commit them, and return the delegation.
    Return,
}

#[derive(Default)]
pub(super) struct Recalls {
    /// The number of callers on this node so far, and the last recall sent to each holder.
    callers: AtomicU64,
    sent: Mutex<HashMap<NodeId, Arc<tokio::sync::Mutex<Option<SentRecall>>>>>,
    /// The sessions whose delegations block the first pending operation of this node.
    blockers: watch::Sender<Vec<SessionId>>,
    received: AtomicU64,
    /// For each caller that waits for a holder, since when and for which; oldest first.
    awaited: Mutex<Vec<(Instant, NodeId)>>,
}

/// Lists a holder as awaited, until it is dropped.
struct Awaited<'a>(&'a Recalls, (Instant, NodeId));

impl Recalls {
    /// Lists `holder` as a node whose delegation is being recalled, until the result is dropped.
    /// This waits for nothing: the list only explains slow requests.
    fn list_as_awaited(&self, holder: NodeId) -> Awaited<'_> {
        let wait = (Instant::now(), holder);
        self.awaited.lock().push(wait);
        Awaited(self, wait)
    }
}

impl Drop for Awaited<'_> {
    fn drop(&mut self) {
        let mut awaited = self.0.awaited.lock();
        if let Some(at) = awaited.iter().position(|wait| *wait == self.1) {
            awaited.remove(at);
        }
    }
}

/// A completed recall.  It serves the first `callers` callers, which arrived before it was sent.
struct SentRecall {
    kind: RecallKind,
    callers: u64,
    index: Option<u64>,
}

impl Delegations {
    /// How many recalls this node has received since its start.
    pub fn recalls(&self) -> u64 {
        self.recalls.received.load(Ordering::Relaxed)
    }

    /// The holder whose delegation this node has been recalling for the longest time, if any.
    pub fn awaited_holder(&self) -> Option<NodeId> {
        self.recalls.awaited.lock().first().map(|(_, node)| *node)
    }

    /// Serves a recall.  If this node is the `holder`, commits what it has acknowledged, returns
    /// the delegation if asked to, and yields a log index that covers those operations.  Otherwise
    /// the leader notes that the delegation is wanted, and forwards the recall.  None on failure.
    pub async fn serve_recall(&self, holder: NodeId, kind: RecallKind) -> Option<u64> {
        if holder != self.peers.me.node {
            let is_known = self
                .of_others()
                .ok()?
                .iter()
                .any(|(node, _)| *node == holder);
            if !is_known || !self.read_barrier.is_leader() {
                return None;
            }
            self.liveness.note_wanted(holder);
            return self.send_recall(holder, holder, kind).await;
        }
        self.recalls.received.fetch_add(1, Ordering::Relaxed);
        if kind == RecallKind::Return {
            // The recall does not say which directory is shared now.
            self.filling.lock().clear();
            self.release();
        }
        let deadline = Instant::now() + RECALL_TIMEOUT;
        self.proposer.flush(deadline).await.ok()
    }

    /// Waits until this node has applied the changes to `scope` that other nodes have acknowledged,
    /// but not yet committed, under write delegations.  Call it after a read barrier.  A read of
    /// particular inodes ends their delegations; one of all inodes only has the changes committed.
    pub async fn recall_others(&self, scope: &InodeSet, deadline: Instant) -> Result<(), FsError> {
        let kind = if scope.is_all() {
            RecallKind::Flush
        } else {
            RecallKind::Return
        };
        let mut delegations = self.of_others().map_err(fs_error)?;
        delegations.retain(|(_, d)| d.scope.intersects(scope));
        self.recall_all(&delegations, kind, deadline).await
    }

    /// The other nodes' delegations that include an inode of `op`, and so would block it.  Empty
    /// if they are unreadable, which is safe because apply checks again.
    pub fn conflicting(&self, op: &Op) -> Vec<(NodeId, Delegation)> {
        let mut delegations = self.of_others().unwrap_or_default();
        if !delegations.is_empty() {
            let touched = self.touched(op);
            delegations.retain(|(_, d)| d.scope.intersects(&touched));
        }
        delegations
    }

    /// Has the holders of these write delegations, in parallel, commit what they have acknowledged
    /// and, if `kind` says so, give them up.  Waits until this node has applied those operations.
    pub async fn recall_all(
        &self,
        delegations: &[(NodeId, Delegation)],
        kind: RecallKind,
        deadline: Instant,
    ) -> Result<(), FsError> {
        let recall = |(node, delegation)| async move {
            let _awaited = self.recalls.list_as_awaited(node);
            let began = Instant::now();
            let recalled = self.recall(node, delegation, kind, deadline).await;
            RECALL.record(began.elapsed());
            recalled
        };
        let recalls = delegations.iter().map(|(node, d)| (*node, d)).map(recall);
        try_join_all(recalls.collect::<Vec<_>>()).await.map(drop)
    }

    /// Asks `node` to commit what it has acknowledged under its delegation, or also to return it.
    /// Retries until the delegation ends, or the node answers with an index that is then applied.
    async fn recall(
        &self,
        node: NodeId,
        delegation: &Delegation,
        mut kind: RecallKind,
        deadline: Instant,
    ) -> Result<(), FsError> {
        loop {
            if let Some(index) = self.send_shared(node, delegation, kind).await {
                return self.read_barrier.wait_applied(index, deadline).await;
            }
            if !self.is_still_held(delegation) {
                return Ok(());
            }
            // The holder may acknowledge faster than the log commits; a return stops that.
            kind = RecallKind::Return;
            if Instant::now() > deadline {
                return Err(FsError::TimedOut);
            }
            // The leader revokes the delegation of a dead node.
            sleep(RETRY).await;
        }
    }

    /// Whether another node may still have `delegation`, as far as this node has applied the log.
    fn is_still_held(&self, delegation: &Delegation) -> bool {
        let Ok(delegations) = self.of_others() else {
            return true;
        };
        delegations.iter().any(|(_, d)| d.since == delegation.since)
    }

    /// Recalls a delegation from `holder`, and returns the index in its reply; None on failure or
    /// if it has ended.  Concurrent callers share a request: each takes a number, and reuses the
    /// result of a recall that was sent after it arrived and asked for at least as much.
    async fn send_shared(
        &self,
        holder: NodeId,
        delegation: &Delegation,
        kind: RecallKind,
    ) -> Option<u64> {
        let Recalls { callers, sent, .. } = &self.recalls;
        let number = callers.fetch_add(1, Ordering::SeqCst) + 1;
        let sent = sent.lock().entry(holder).or_default().clone();
        let mut sent = sent.lock().await;
        let is_sufficient = |wanted| wanted == kind || wanted == RecallKind::Return;
        let serves = |recall: &&SentRecall| is_sufficient(recall.kind) && recall.callers >= number;
        if let Some(recall) = sent.as_ref().filter(serves) {
            return recall.index;
        }
        if !self.is_still_held(delegation) {
            return None;
        }
        let callers = callers.load(Ordering::SeqCst);
        let index = self.send_or_forward(holder, kind).await;
        *sent = Some(SentRecall {
            kind,
            callers,
            index,
        });
        index
    }

    /// Sends a recall to `holder`, and through the leader if that fails.  The leader thereby learns
    /// that the delegation is wanted, and revokes it if the holder stays silent.
    async fn send_or_forward(&self, holder: NodeId, kind: RecallKind) -> Option<u64> {
        match self.send_recall(holder, holder, kind).await {
            None if self.read_barrier.is_leader() => {
                self.liveness.note_wanted(holder);
                None
            }
            None => {
                let leader = self.read_barrier.leader()?;
                self.send_recall(leader, holder, kind).await
            }
            index => index,
        }
    }

    /// Sends a recall of the delegation of `holder` to `node`: the holder, or the leader to forward
    /// it.  Returns the index by which the acknowledged operations are committed; None on failure.
    async fn send_recall(&self, node: NodeId, holder: NodeId, kind: RecallKind) -> Option<u64> {
        let link = self.peers.control(node).ok()?;
        let release = kind == RecallKind::Return;
        let msg = PeerMsg::Recall { holder, release };
        match link.call(msg, RECALL_TIMEOUT).await {
            Ok(PeerMsg::RecallRep(index)) => Some(index),
            Ok(_) => None,
            Err(e) => {
                log_debug!("node {node}: recall: {e}");
                None
            }
        }
    }

    /// Has the delegations of these sessions recalled: they have blocked an operation of this node.
    pub(super) fn note_blocked_by(&self, by: &[SessionId]) {
        self.recalls.blockers.send_replace(by.to_vec());
    }

    /// Records the end of another session's delegation; resumes proposing after the last blocker.
    pub(super) fn note_other_released(&self, session: SessionId) {
        let was_last = self.recalls.blockers.send_if_modified(|sessions| {
            let was_any = !sessions.is_empty();
            sessions.retain(|other| *other != session);
            was_any && sessions.is_empty()
        });
        if was_last {
            self.proposer.resume();
        }
    }

    /// The task that recalls the delegations which block this node, starting over when they change.
    pub async fn recall_blockers(self: Arc<Self>) {
        let mut blockers = self.recalls.blockers.subscribe();
        loop {
            let sessions = blockers.borrow_and_update().clone();
            // After an error the proposals stay blocked until the delegations end by themselves.
            let mut delegations = self.of_others().unwrap_or_default();
            delegations.retain(|(_, delegation)| sessions.contains(&delegation.session));
            let recalls = async {
                let held = delegations.iter();
                join_all(held.map(|(node, d)| self.recall_until_ended(*node, d))).await;
                std::future::pending().await
            };
            tokio::select! {
                () = recalls => {}
                _ = blockers.changed() => {}
            }
        }
    }

    /// Recalls a delegation again and again, until it has ended.
    async fn recall_until_ended(&self, node: NodeId, delegation: &Delegation) {
        let _awaited = self.recalls.list_as_awaited(node);
        while self.is_still_held(delegation) {
            let deadline = Instant::now() + RECALL_TIMEOUT;
            let recall = self.recall(node, delegation, RecallKind::Return, deadline);
            // Whatever the result, the loop checks whether the delegation has ended.
            let _ = recall.await;
            sleep(RETRY).await;
        }
    }
}
