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

//! The leases on which sessions hold their locks, from both ends.  raftd only.
//! Nothing of it is in the log but, by ExpireLocks, the end of one.
//!
//! A node renews its session's lease by the question for the read barrier,
//! which it asks several times a second anyway: from when it sent one that was
//! answered, and once it has applied what the answer names, it may count on its
//! locks for the length of its lease, which its session's record tells every
//! leader.  The leader takes the locks away when it was not asked for that long
//! and SLACK.  A new leader, and one that did not run for some time, gives
//! everybody a full lease first.
//!
//! From when the leader has decided to take a session's locks away until this
//! is applied it answers that node nothing: the lease could be renewed by an
//! answer that does not cover it.
//!
//! A write delegation (ahead.rs) rests on a shorter lease of the same kind.  The leader
//! revokes it when that has expired and another node waits.
//!
//! A node that seems to be dead loses more, by Away (fs/away.rs): what it could
//! hold open keeps its room.  It is answered nothing either until that is applied,
//! for what it opened before would not count as held.

use super::lease::now;
use crate::env::clock::tick;
use crate::fs::op::Op;
use crate::fs::payload::Payload;
use crate::fs::session::{self, SessionRecord};
use crate::fs::{delegation, lock, Delegation};
use crate::peer::wire::Proposal;
use crate::peer::{PeerView, Peers};
use crate::raft::config::Raft;
use crate::raft::leader_lease::Leases;
use crate::raft::submit::submit;
use crate::store::Store;
use crate::util::Mutex;
use common::fs::{NodeId, SessionId};
use common::log_warnx;
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

const HOLD_MAX: Duration = Duration::from_secs(2);
/// A delegation is revoked by then even if no node waits: it has a share of every quota.
const PART_MAX: Duration = Duration::from_secs(30);
/// The leader is in no hurry: clocks need not run at the same speed.  A tenth of
/// the lease, which is more than what clocks are slewed by, but at least this.
const SLACK: Duration = Duration::from_secs(1);
/// How often the leader looks.
const TICK: Duration = Duration::from_millis(500);
/// A leader that looked so late has heard nobody for that time, whoever spoke.
const STALLED: Duration = Duration::from_secs(3);
/// What was proposed is applied by then, or it is proposed again.
const EXPIRE_AGAIN: Duration = Duration::from_secs(5);
/// A node that answers no ping for so long seems to be dead.
const DEAD_AFTER: Duration = Duration::from_secs(9 * 60);
/// Seconds in place of that, for the tests.
const DEAD_AFTER_ENV: &str = "DFSD_DEAD_AFTER";
/// So long after an election, or after it was cut off itself, the leader has
/// heard of all that live.
const SETTLED: Duration = Duration::from_secs(10);

/// When this node as the leader has last heard of whom.
#[derive(Default)]
pub struct Heard {
    table: Mutex<Table>,
}

#[derive(Default)]
struct Table {
    nodes: HashMap<NodeId, Duration>,
    /// Whose locks are being taken away, and since when.
    expiring: HashMap<NodeId, Duration>,
    /// Whose session is being declared away, and since when.
    leaving: HashMap<SessionId, (NodeId, Duration)>,
    /// Who is losing what he holds, and since when.
    losing: HashMap<SessionId, (NodeId, Duration)>,
    /// When somebody last wanted what a node holds, and did not reach it.
    wanted: HashMap<NodeId, Duration>,
    /// Since when it leads, in which term, and when it last looked.
    leads: Option<(u64, Duration)>,
    looked: Duration,
}

impl Heard {
    /// The node asks; whether it may be answered.
    pub fn from(&self, node: NodeId) -> bool {
        let mut table = self.table.lock();
        table.nodes.insert(node, now());
        let leaves = table.leaving.values().any(|(of, _)| *of == node);
        let loses = table.losing.values().any(|(of, _)| *of == node);
        !leaves && !loses && !table.expiring.contains_key(&node)
    }

    /// Somebody waits for what that node holds, and does not reach it.
    pub fn is_wanted(&self, node: NodeId) {
        self.table.lock().wanted.insert(node, now());
    }

    pub fn has_let_go(&self, session: SessionId) {
        self.table.lock().losing.remove(&session);
    }

    /// The session was declared away: what its node is answered from now on covers
    /// that.
    pub fn left(&self, session: SessionId) {
        self.table.lock().leaving.remove(&session);
    }
}

impl Table {
    /// Begins anew with a new term, and after a gap.
    fn look(&mut self, term: u64, now: Duration) -> Duration {
        let stalled = now.saturating_sub(self.looked) > STALLED;
        self.looked = now;
        match self.leads {
            Some((of, since)) if of == term && !stalled => since,
            led => {
                // One that is under way in this term still takes locks away.
                if led.is_none_or(|(of, _)| of != term) {
                    self.expiring.clear();
                    self.leaving.clear();
                }
                self.leads = Some((term, now));
                now
            }
        }
    }

    /// Whether the node was not heard of for too long, and so loses its locks
    /// now.
    fn is_silent(&mut self, session: &SessionRecord, since: Duration, now: Duration) -> bool {
        let node = session.node;
        let heard = self.nodes.get(&node).copied().unwrap_or_default();
        if now.saturating_sub(heard.max(since))
            <= session.lease.saturating_add(SLACK.max(session.lease / 10))
        {
            return false;
        }
        let begun = self.expiring.get(&node);
        let again = begun.is_none_or(|at| now.saturating_sub(*at) > EXPIRE_AGAIN);
        if again {
            self.expiring.insert(node, now);
        }
        again
    }

    /// Whether the node loses that hold now.  Once that is decided it stays so, whoever
    /// speaks.
    fn loses(&mut self, hold: &Delegation, node: NodeId, since: Duration, now: Duration) -> bool {
        let heard = self.nodes.get(&node).copied().unwrap_or_default();
        let silent = now.saturating_sub(heard.max(since));
        let loses = match self.losing.get(&hold.session) {
            Some((_, at)) => now.saturating_sub(*at) > EXPIRE_AGAIN,
            None if self.wanted.get(&node) > Some(&heard) => silent > HOLD_MAX,
            None => !hold.is_global() && silent > PART_MAX,
        };
        if loses {
            self.losing.insert(hold.session, (node, now));
        }
        loses
    }

    /// Whether the session is to be declared away now.  Once that is decided it
    /// stays so, whoever speaks.
    fn leaves(&mut self, session: SessionId, node: NodeId, is_dead: bool, now: Duration) -> bool {
        let leaves = match self.leaving.get(&session) {
            Some((_, at)) => now.saturating_sub(*at) > EXPIRE_AGAIN,
            None => is_dead,
        };
        if leaves {
            self.leaving.insert(session, (node, now));
        }
        leaves
    }
}

/// For how long a node answers no ping that seems to be dead.
pub fn dead_after() -> Duration {
    let after = std::env::var(DEAD_AFTER_ENV).ok();
    let after = after.and_then(|seconds| seconds.parse().ok());
    after.map_or(DEAD_AFTER, Duration::from_secs)
}

/// The task that takes away the locks of sessions of which the leader does not
/// hear any more, and in the end all that they hold.
pub async fn expire(raft: Raft, leases: Arc<Leases>, heard: Arc<Heard>) {
    let peers = &leases.peers;
    let dead_after = dead_after();
    loop {
        tick(TICK).await;
        for (node, session) in silent(&raft, peers, &heard) {
            // What it has answered under them must not come when others have them.
            let ops = [
                Op::ReleaseDelegation { session },
                Op::ExpireLocks { session },
            ];
            if take(&raft, &leases, ops).await {
                log_warnx!("node {node}: not heard of, its locks are taken away");
            }
        }
        for (node, session) in silent_holders(peers, &heard) {
            if take(&raft, &leases, [Op::ReleaseDelegation { session }]).await {
                log_warnx!("node {node}: unresponsive: revoking its delegation");
            }
        }
        for (node, session) in dead(&raft, peers, &heard, dead_after) {
            if take(&raft, &leases, [Op::EvictSession { session }]).await {
                log_warnx!("node {node}: seems to be dead, what it holds open is let go");
            }
        }
    }
}

async fn take(raft: &Raft, leases: &Leases, ops: impl IntoIterator<Item = Op>) -> bool {
    let proposal = |op| Proposal {
        origin: None,
        op,
        payload: Payload::none(),
    };
    submit(raft, leases, ops.into_iter().map(proposal).collect()).await
}

fn silent(raft: &Raft, peers: &Peers, heard: &Heard) -> Vec<(NodeId, SessionId)> {
    let term = {
        let m = raft.metrics();
        let m = m.borrow_watched();
        m.state.is_leader().then_some(m.current_term)
    };
    // Before the table is taken, for which whoever asks the leader waits.
    let sessions = match term {
        Some(_) => sessions(&peers.me.store),
        None => Vec::new(),
    };
    let mut table = heard.table.lock();
    let Some(term) = term else {
        table.leads = None;
        table.expiring.clear();
        table.leaving.clear();
        return Vec::new();
    };
    let now = now();
    let since = table.look(term, now);
    let mut silent = Vec::new();
    for (session, record, has_locks) in sessions {
        if record.node == peers.me.node {
            continue;
        }
        if !has_locks {
            table.expiring.remove(&record.node);
        } else if table.is_silent(&record, since, now) {
            silent.push((record.node, session));
        }
    }
    silent
}

/// Who is to lose what he holds; `silent` has just looked whether this node leads.
fn silent_holders(peers: &Peers, heard: &Heard) -> Vec<(NodeId, SessionId)> {
    let mut holds = delegation::with_nodes(&peers.me.store.meta().read()).unwrap_or_default();
    let mut table = heard.table.lock();
    let Some((_, since)) = table.leads else {
        table.losing.clear();
        return Vec::new();
    };
    let is_there = |id: &SessionId| holds.iter().any(|(_, hold)| hold.session == *id);
    table.losing.retain(|id, _| is_there(id));
    holds.retain(|(node, hold)| *node != peers.me.node && table.loses(hold, *node, since, now()));
    let sessions = holds.iter().map(|(node, hold)| (*node, hold.session));
    sessions.collect()
}

/// All sessions, and whether they have locks.
pub fn sessions(store: &Store) -> Vec<(SessionId, SessionRecord, bool)> {
    let meta = store.meta().read();
    let sessions = session::sessions(&meta).unwrap_or_default().into_iter();
    let has_locks = |id| lock::has_any(&meta, id).unwrap_or(false);
    sessions.map(|(id, s)| (id, s, has_locks(id))).collect()
}

/// The sessions to be declared away; `silent` has just looked whether this node
/// leads.
fn dead(
    raft: &Raft,
    peers: &Peers,
    heard: &Heard,
    dead_after: Duration,
) -> Vec<(NodeId, SessionId)> {
    let store = &peers.me.store;
    let here = {
        let meta = store.meta().read();
        let mut sessions = session::sessions(&meta).unwrap_or_default();
        sessions.retain(|(id, _)| !session::is_evicted(&meta, *id).unwrap_or(true));
        sessions
    };
    let replication = raft.metrics().borrow_watched().replication.clone();
    let replication = replication.unwrap_or_default();
    let first = store.log().first_index();
    let has_log = |node| {
        let matched = replication.get(&node).copied().flatten();
        matched.map_or(0, |id| id.index) + 1 >= first
    };
    let mut table = heard.table.lock();
    let Some((_, since)) = table.leads else {
        return Vec::new();
    };
    table
        .leaving
        .retain(|id, _| here.iter().any(|(session, _)| session == id));
    let now = now();
    let settled = now.saturating_sub(SETTLED.min(dead_after));
    let mut dead = Vec::new();
    for (session, SessionRecord { node, .. }) in here {
        let heard = table.nodes.get(&node).copied().unwrap_or_default();
        let is_dead = node != peers.me.node
            && since < settled
            && peers.view(node).is_some_and(|view| {
                seems_dead(&view, has_log(node), dead_after) && (view.up || heard < settled)
            });
        if table.leaves(session, node, is_dead, now) {
            dead.push((node, session));
        }
    }
    dead
}

/// `has_log`: this leader knows of an entry of that node which its log goes on
/// from.  Of one that died under another leader it knows none.
fn seems_dead(view: &PeerView, has_log: bool, after: Duration) -> bool {
    match view.up {
        // It lives, but can never follow.
        true => view.needs_resync && !has_log,
        false => view.needs_resync || view.since > after,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fs::inode_set::InodeSet;

    const S: Duration = Duration::from_secs(1);

    fn session(node: NodeId, lease: Duration) -> SessionRecord {
        SessionRecord {
            node,
            nonce: 1,
            lease,
            next: 1,
            acked: 0,
            fenced: false,
        }
    }

    #[test]
    fn each_has_its_own_lease() {
        let [short, long, ever] = [5 * S, 100 * S, Duration::MAX];
        let sessions = [(2, short), (3, long), (4, ever)];
        let [short, long, ever] = sessions.map(|(node, lease)| session(NodeId(node), lease));
        let mut table = Table::default();
        let since = table.look(1, Duration::ZERO);
        assert!(!table.is_silent(&short, since, 6 * S));
        assert!(table.is_silent(&short, since, 7 * S));
        assert!(!table.is_silent(&long, since, 110 * S), "clocks differ");
        assert!(table.is_silent(&long, since, 111 * S));
        assert!(!table.is_silent(&ever, since, Duration::MAX));
    }

    #[test]
    fn who_holds_the_tree_keeps_it_unless_others_want_it() {
        let (heard, node) = (Heard::default(), NodeId(2));
        heard.table.lock().nodes.insert(node, 100 * S);
        let hold = Delegation {
            session: SessionId(7),
            since: 8,
            scope: InodeSet::all(),
        };
        let loses = |at| heard.table.lock().loses(&hold, node, S, at * S);
        heard.table.lock().wanted.insert(NodeId(3), 101 * S);
        assert!(!loses(999));
        heard.table.lock().wanted.insert(node, 99 * S);
        assert!(!loses(110), "it was there since");
        heard.table.lock().wanted.insert(node, 101 * S);
        assert!(!loses(101));
        assert!(loses(103));
        assert!(!heard.from(node));
    }

    #[test]
    fn a_part_goes_in_the_end() {
        let hold = Delegation {
            session: SessionId(7),
            since: 8,
            scope: InodeSet::default(),
        };
        let mut table = Table::default();
        assert!(!table.loses(&hold, NodeId(2), S, 31 * S));
        assert!(table.loses(&hold, NodeId(2), S, 32 * S));
    }

    #[test]
    fn who_leaves_is_refused_until_it_has_left() {
        let (heard, session, node) = (Heard::default(), SessionId(7), NodeId(2));
        let at = |s: u32, is_dead| heard.table.lock().leaves(session, node, is_dead, s * S);
        assert!(!at(111, false));
        assert!(heard.from(node));
        assert!(at(111, true));
        assert!(!heard.from(node) && heard.from(NodeId(3)));
        assert!(!at(116, false), "under way");
        assert!(at(117, false), "it was lost");
        heard.left(session);
        assert!(heard.from(node));
    }

    #[test]
    fn who_seems_to_be_dead() {
        let view = |up, needs_resync, since| PeerView {
            up,
            needs_resync,
            is_witness: false,
            sick: false,
            since: since * S,
            round_trip: None,
            last_index: 0,
            applied: 0,
            resync: None,
        };
        for has_log in [true, false] {
            let seems_dead = |view| seems_dead(&view, has_log, DEAD_AFTER);
            assert!(!seems_dead(view(true, false, 9999)));
            assert!(!seems_dead(view(false, false, 540)));
            assert!(seems_dead(view(false, false, 541)));
            // Given up.
            assert!(seems_dead(view(false, true, 61)));
            assert_eq!(seems_dead(view(true, true, 61)), !has_log);
        }
    }

    #[test]
    fn the_leader_is_patient() {
        let node = NodeId(2);
        let ten = &session(node, 10 * S);
        let mut table = Table::default();
        let since = table.look(1, 100 * S);
        assert!(!table.is_silent(ten, since, 111 * S), "a full lease first");
        assert!(table.is_silent(ten, since, 112 * S));
        assert!(!table.is_silent(ten, since, 113 * S), "it has begun");
        assert!(table.is_silent(ten, since, 118 * S), "it was lost");
        table.nodes.insert(node, 118 * S);
        assert!(!table.is_silent(ten, since, 129 * S));

        // A look each second, then none for some time.
        for at in 118..130 {
            assert_eq!(table.look(1, at * S), 118 * S);
        }
        assert_eq!(table.look(1, 140 * S), 140 * S);
        assert!(!table.is_silent(ten, 140 * S, 141 * S));
        assert!(table.expiring.contains_key(&node), "it is still under way");
        assert_eq!(table.look(2, 141 * S), 141 * S, "another term");
        assert!(table.expiring.is_empty());
    }
}
