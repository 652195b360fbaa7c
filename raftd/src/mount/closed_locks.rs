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

//! Makes a lock free as soon as its close(2) has returned.
//!
//! Linux tells fused of the last close of a file only after the call has returned, so a flock(2) or
//! open file description lock outlives it for a moment.  A request that waits does not notice.  One
//! that does not wait asks the holder's node to finish its closes before it reports a conflict.

use super::{Client, Mounts};
use crate::env::clock::{Instant, timeout_at};
use crate::env::task::spawn;
use crate::fs::op::LockRequest;
use crate::peer::wire::PeerMsg;
use crate::session::locks::{LockDone, Requester};
use crate::util::Mutex;
use common::fs::{FsError, InodeNo, NodeId};
use common::msg::RaftdToFused;
use futures_util::future::join_all;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, oneshot};

/// How long to wait for a holder, which may have failed.  After that its locks count as held.
const HOLDER_TIMEOUT: Duration = Duration::from_secs(1);

/// Most requests to peers at once.  A peer defers a limited number of replies, of all kinds.
const PEER_QUERIES_MAX: usize = 32;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Conflict {
    None,
    /// A holder has finished its closes, and still has its lock.
    Confirmed,
    /// The log has a conflicting lock, but its holder has not answered in time.
    Unconfirmed,
}

pub struct UnlockQueries {
    last: AtomicU64,
    /// The `AwaitUnlocks` messages that no fused has answered yet.
    waiting: Mutex<HashMap<u64, oneshot::Sender<()>>>,
    peer_slots: Semaphore,
}

impl UnlockQueries {
    /// `first` is the number of the first query.  It must differ from those of the previous raftd,
    /// which fused may still answer.
    pub(super) fn new(first: u64) -> Self {
        UnlockQueries {
            last: AtomicU64::new(first),
            waiting: Mutex::default(),
            peer_slots: Semaphore::new(PEER_QUERIES_MAX),
        }
    }
}

impl Mounts {
    /// Requests a lock, and calls `done` with the result.  After a conflict, tries again if the
    /// other lock's file turns out to be closed: Linux tells fused of a close only after it has
    /// returned.
    pub async fn lock(
        self: &Arc<Self>,
        caller: Requester,
        ino: InodeNo,
        request: LockRequest,
        wait: bool,
        done: LockDone,
    ) {
        let mounts = self.clone();
        let or_retry = move |index, result| match result {
            Err(FsError::WouldBlock) => drop(spawn(async move {
                if mounts.is_locked(caller.mount, ino, &request).await {
                    done(index, result)
                } else {
                    mounts.locks.lock(caller, ino, request, wait, done).await
                }
            })),
            _ => done(index, result),
        };
        let or_retry = Box::new(or_retry);
        self.locks.lock(caller, ino, request, wait, or_retry).await;
    }

    /// Whether a lock conflicts with the request of client `locker`, once its holder has finished
    /// the closes in progress.  If the holder does not answer, its locks count as held.
    pub(super) async fn is_locked(&self, locker: u64, ino: InodeNo, request: &LockRequest) -> bool {
        self.find_conflict(locker, ino, request).await != Conflict::None
    }

    /// Asks the holders of the locks that conflict with the request of client `locker` to finish
    /// their closes.  This may commit a log entry: a holder whose lease has run out loses the lock.
    pub(super) async fn find_conflict(
        &self,
        locker: u64,
        ino: InodeNo,
        request: &LockRequest,
    ) -> Conflict {
        self.locks.contest(ino, *request, HOLDER_TIMEOUT).await;
        let holders = self.locks.holders(locker, ino, request);
        if holders.is_empty() {
            return Conflict::None;
        }
        let deadline = Instant::now() + HOLDER_TIMEOUT;
        let ask = |node: &NodeId| self.ask_holder(*node, ino, deadline);
        let answers = join_all(holders.iter().map(ask)).await;
        let index = answers.iter().flatten().copied().max();
        let deadline = Instant::now() + HOLDER_TIMEOUT;
        let applied = self.read_barrier.wait_applied(index.unwrap_or(0), deadline);
        if applied.await.is_err() {
            return Conflict::Unconfirmed;
        }
        let left = self.locks.holders(locker, ino, request);
        let is_silent = |node: &NodeId| holders.iter().zip(&answers).any(|it| it == (node, &None));
        if left.is_empty() {
            Conflict::None
        } else if left.iter().all(is_silent) {
            Conflict::Unconfirmed
        } else {
            Conflict::Confirmed
        }
    }

    /// Asks `node` to release the locks on `ino` whose files have been closed, and returns a log
    /// index that covers those unlocks.  None if the node is down or does not answer in time.
    async fn ask_holder(&self, node: NodeId, ino: InodeNo, deadline: Instant) -> Option<u64> {
        let peers = self.read_barrier.peers();
        if node == peers.me.node {
            return self.await_unlocks(ino).await;
        }
        if !peers.view(node)?.up {
            return None;
        }
        let slot = self.unlock_queries.peer_slots.acquire();
        let _slot = timeout_at(deadline, slot).await.ok()?.ok()?;
        let link = peers.control(node).ok()?;
        match link.call(PeerMsg::AwaitUnlocks(ino), HOLDER_TIMEOUT).await {
            Ok(PeerMsg::Unlocked(index)) => Some(index),
            _ => None,
        }
    }

    /// Waits until this node's mounts have released their closed locks on `ino`, and returns a log
    /// index that covers those unlocks.  None if one of them does not answer in time.
    pub async fn await_unlocks(&self, ino: InodeNo) -> Option<u64> {
        self.await_resumption().await;
        let deadline = Instant::now() + HOLDER_TIMEOUT;
        let clients = self.kernel_clients();
        let answered = join_all(clients.iter().map(|c| self.ask_mount(c, ino, deadline))).await;
        // `applied` may be published only after the replies to those unlocks.
        let index = self.store.committed().max(*self.applied.borrow());
        (!answered.contains(&false)).then_some(index)
    }

    /// Asks one fused to release the locks on `ino` whose files have been closed, and waits for its
    /// answer until `deadline`.  Returns false if that passes.
    async fn ask_mount(&self, client: &Client, ino: InodeNo, deadline: Instant) -> bool {
        let Some(ino) = client.to_local_ino(ino) else {
            return true;
        };
        let queries = &self.unlock_queries;
        let (tx, answered) = oneshot::channel();
        let number = queries.last.fetch_add(1, Ordering::Relaxed);
        queries.waiting.lock().insert(number, tx);
        client.push(&RaftdToFused::AwaitUnlocks { ino, number });
        let is_answered = timeout_at(deadline, answered).await.is_ok();
        queries.waiting.lock().remove(&number);
        is_answered
    }

    /// Handles fused's answer to `AwaitUnlocks`.
    pub(super) fn on_unlocked(&self, number: u64) {
        if let Some(tx) = self.unlock_queries.waiting.lock().remove(&number) {
            // The asker may have timed out.
            let _ = tx.send(());
        }
    }
}
