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

//! What nodes ask of one that holds something, from both ends.  raftd only.
//!
//! The answer is always the entry by which all is agreed that it has answered.  Who does not
//! reach it asks by way of the leader, which so learns that somebody waits (../lease.rs).

use super::{locked, Ahead, ASK_TIMEOUT, RETRY};
use crate::fs::hold::{self, Hold};
use crate::fs::scope::Scope;
use crate::peer::wire::PeerMsg;
use common::fs::{FsError, NodeId, SessionId};
use common::log_debug;
use futures_util::future::{join_all, try_join_all};
use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::sync::watch;
use tokio::time::{sleep, sleep_until};

/// What others want of a node that holds something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wants {
    /// To see all that it has answered.
    Look,
    /// To change something.
    Change,
    /// To hold it themselves.
    Turn,
}

#[derive(Default)]
pub(super) struct Recalls {
    /// How many here have wanted to ask, and what each node was asked last.
    came: AtomicU64,
    asked: Mutex<HashMap<NodeId, Arc<tokio::sync::Mutex<Option<Question>>>>>,
    /// For whom an operation of this node was refused, and waits.
    in_the_way: watch::Sender<Vec<SessionId>>,
    /// How often this node was asked.
    count: AtomicU64,
}

/// It serves all who had come before it was sent.
struct Question {
    wants: Wants,
    came: u64,
    flushed: Option<u64>,
}

impl Ahead {
    /// How often others have waited for this node since its start.
    pub fn recalls(&self) -> u64 {
        self.recalls.count.load(Ordering::Relaxed)
    }

    /// Another node wants that of this one; or, of the leader, to pass it on.
    pub async fn flush(&self, holder: NodeId, wants: Wants) -> Option<u64> {
        if holder != self.peers.me.node {
            let is_known = self.of_others().iter().any(|(node, _)| *node == holder);
            if !is_known || !self.barrier.is_leader() {
                return None;
            }
            self.peers.heard.is_wanted(holder);
            return self.ask_one(holder, holder, wants).await;
        }
        self.recalls.count.fetch_add(1, Ordering::Relaxed);
        let has_tree = self.has_tree();
        let wants = match wants == Wants::Look && self.wish().yields_to_look(has_tree) {
            true => Wants::Change,
            false => wants,
        };
        let way = self.wish().way();
        if wants == Wants::Turn {
            let ends = self.wish().turn_ends();
            sleep_until(ends.into()).await;
        }
        if wants != Wants::Look {
            if self.own().is_some() {
                self.wish().lets_go(wants, way);
            }
            self.let_go().await;
        }
        self.flushed(Instant::now() + ASK_TIMEOUT).await.ok()
    }

    /// Behind a barrier: waits until what other nodes have answered ahead of these inodes is
    /// applied here.  Who gets a hold later has answered nothing before the call.
    pub async fn others(&self, scope: &Scope, deadline: Instant) -> Result<(), FsError> {
        let holds = self.of_others();
        let met = holds.iter().filter(|(_, hold)| hold.scope.meets(scope));
        let seen = met.map(|(node, hold)| self.see(*node, hold, deadline));
        try_join_all(seen).await.map(drop)
    }

    async fn see(&self, node: NodeId, hold: &Hold, deadline: Instant) -> Result<(), FsError> {
        let mut wants = Wants::Look;
        loop {
            if let Some(index) = self.ask_together(node, hold, wants).await {
                return self.barrier.applied(index, deadline).await;
            }
            if !self.lasts(hold) {
                return Ok(());
            }
            // It writes more in that time than can be agreed on: once it has let go, what
            // comes later need not be waited for.
            wants = Wants::Change;
            if Instant::now() > deadline {
                return Err(FsError::TimedOut);
            }
            // The leader ends the hold of one that is dead.
            sleep(RETRY).await;
        }
    }

    fn lasts(&self, hold: &Hold) -> bool {
        let holds = self.of_others();
        holds.iter().any(|(_, now)| now.since == hold.since)
    }

    /// The same as `ask`, by one question for all who come meanwhile.
    async fn ask_together(&self, holder: NodeId, hold: &Hold, wants: Wants) -> Option<u64> {
        let Recalls { came, asked, .. } = &self.recalls;
        let number = came.fetch_add(1, Ordering::SeqCst) + 1;
        let asked = locked(asked).entry(holder).or_default().clone();
        let mut asked = asked.lock().await;
        let is_enough = |wanted| wanted == wants || wanted == Wants::Change;
        let serves = |q: &&Question| is_enough(q.wants) && q.came >= number;
        if let Some(question) = asked.as_ref().filter(serves) {
            return question.flushed;
        }
        if !self.lasts(hold) {
            return None;
        }
        let came = came.load(Ordering::SeqCst);
        let flushed = self.ask(holder, wants).await;
        *asked = Some(Question {
            wants,
            came,
            flushed,
        });
        flushed
    }

    /// Asks that one, or the leader to do it.
    async fn ask(&self, holder: NodeId, wants: Wants) -> Option<u64> {
        match self.ask_one(holder, holder, wants).await {
            None if self.barrier.is_leader() => {
                self.peers.heard.is_wanted(holder);
                None
            }
            None => {
                let leader = self.barrier.leader()?;
                self.ask_one(leader, holder, wants).await
            }
            flushed => flushed,
        }
    }

    async fn ask_one(&self, node: NodeId, holder: NodeId, wants: Wants) -> Option<u64> {
        let link = self.peers.control(node).ok()?;
        let msg = match wants {
            Wants::Turn => PeerMsg::Turn(holder),
            _ => PeerMsg::Flush {
                holder,
                let_go: wants == Wants::Change,
            },
        };
        match link.call(msg, ASK_TIMEOUT).await {
            Ok(PeerMsg::Flushed(index)) => Some(index),
            Ok(_) => None,
            Err(e) => {
                log_debug!("ahead: node {node}: {e}");
                None
            }
        }
    }

    /// An operation of this node was, for these.
    pub(super) fn refused(&self, by: &[SessionId]) {
        self.wish().waits();
        self.recalls.in_the_way.send_replace(by.to_vec());
    }

    pub(super) fn other_has_let_go(&self, session: SessionId) {
        let was_last = self.recalls.in_the_way.send_if_modified(|sessions| {
            let was_any = !sessions.is_empty();
            sessions.retain(|other| *other != session);
            was_any && sessions.is_empty()
        });
        if was_last {
            self.wish().goes_on();
            self.proposer.go_on();
        }
    }

    /// The task that asks those to let go who are in the way of this node.
    pub async fn run(self: Arc<Self>) {
        let mut in_the_way = self.recalls.in_the_way.subscribe();
        loop {
            let sessions = in_the_way.borrow_and_update().clone();
            let mut holds = self.of_others();
            holds.retain(|(_, hold)| sessions.contains(&hold.session));
            let recalls = async {
                join_all(holds.iter().map(|(node, hold)| self.recall(*node, hold))).await;
                std::future::pending().await
            };
            tokio::select! {
                () = recalls => {}
                _ = in_the_way.changed() => {}
            }
        }
    }

    async fn recall(&self, node: NodeId, hold: &Hold) {
        while self.lasts(hold) {
            let does_many = self.wish().does_many();
            let wants = match does_many && self.store.level() >= hold::SINCE {
                true => Wants::Turn,
                false => Wants::Change,
            };
            if let Some(index) = self.ask(node, wants).await {
                let until = Instant::now() + ASK_TIMEOUT;
                let _ = self.barrier.applied(index, until).await;
            }
            sleep(RETRY).await;
        }
    }
}
