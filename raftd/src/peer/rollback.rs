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

//! Detects a data directory that was rolled back, for example restored from a backup.
//!
//! Every pong carries the sender's applied index, and its peers remember the highest.  On each new
//! connection a node asks for that value (the rollback check).  If its own log ends earlier, it has
//! lost entries that it acknowledged.  It then does not stand for election, and votes only for a
//! candidate that has those entries (raft/vote_guard.rs).

use super::link::Link;
use super::wire::{PeerMsg, Pong};
use super::{PING_INTERVAL, Peer, Peers};
use common::fs::NodeId;
use common::log_warnx;
use std::io;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Time after startup by which every reachable peer has answered the rollback check.
const CHECK_MAX: Duration = Duration::from_secs(3);
/// Time by which a peer that was started together with this node accepts connections.
const STARTUP_MAX: Duration = Duration::from_millis(1500);

impl Peers {
    /// Asks the peer for the highest index that this node ever reported as applied; a shorter log
    /// was rolled back.  Asks once per connection: neither node can restart without a new one.
    pub(super) async fn check_rollback(&self, id: NodeId, control: &Link) {
        if self.get(id, |peer| peer.rollback_checked) != Some(false) {
            return;
        }
        let Ok(PeerMsg::RollbackCheckRep {
            once_applied,
            committed,
        }) = control.call(PeerMsg::RollbackCheck, PING_INTERVAL).await
        else {
            return;
        };
        self.once_applied.fetch_max(once_applied, Ordering::Relaxed);
        self.known_committed.fetch_max(committed, Ordering::Relaxed);
        let last = self.own_last_index();
        if once_applied > last && !self.me.store.is_resyncing() {
            let first = last + 1;
            log_warnx!(
                "log: entries {first} to {once_applied} missing: this is an old copy of the data directory"
            );
        }
        self.update(id, |peer| peer.rollback_checked = true);
    }

    /// The highest index that the peer has ever reported as applied, even if it was rolled back.
    pub fn once_applied(&self, id: NodeId) -> u64 {
        self.get(id, |p| p.once_applied.max(p.applied)).unwrap_or(0)
    }

    /// Whether one of `voters` has yet to answer this newly started node's rollback check.  One
    /// that refuses connections after STARTUP_MAX is not running; none is awaited past CHECK_MAX.
    pub fn awaits_rollback_check(&self, mut voters: impl Iterator<Item = NodeId>) -> bool {
        let table = self.table.lock();
        let since = self.started.elapsed();
        let is_silent = |id: NodeId| {
            let Some(peer) = table.get(&id).filter(|peer| !peer.rollback_checked) else {
                return false;
            };
            let state = peer.links.as_ref().map(|links| links.control.check());
            let refuses = |e: io::Error| e.kind() == io::ErrorKind::ConnectionRefused;
            since < STARTUP_MAX || !state.is_some_and(|state| state.is_err_and(refuses))
        };
        since < CHECK_MAX && voters.any(|id| id != self.me.node && is_silent(id))
    }

    /// Whether a candidate whose log ends at `last` has all that peers report as committed, or as
    /// once applied here.  Raft compares only with this node's log, which may be rolled back.
    pub fn may_vote_for(&self, last: u64) -> bool {
        last >= self.once_applied.load(Ordering::Relaxed)
            && last >= self.known_committed.load(Ordering::Relaxed)
    }

    /// Whether this node's log lacks entries that it once applied, as after a restore from a copy.
    pub fn is_rolled_back(&self) -> bool {
        self.own_last_index() < self.once_applied.load(Ordering::Relaxed)
    }

    /// Whether to count the vote of a peer whose log ends at `last`.  A rolled-back peer could
    /// elect a leader that lacks committed entries, so this node must have all that it applied.
    pub fn vote_counts(&self, id: NodeId, last: u64) -> bool {
        let once_applied = self.once_applied(id);
        last >= once_applied || self.me.store.committed() >= once_applied
    }
}

impl Peer {
    /// Records the applied index in a pong.  If the peer's log now ends before an index that it had
    /// applied, it was rolled back; `once_applied` keeps that index until the log reaches it.
    pub(super) fn note_applied(&mut self, pong: &Pong) {
        if pong.resync.is_none() && pong.last_index < self.applied {
            let label = self.label();
            log_warnx!("{label}: data directory was rolled back to an old copy");
            self.once_applied = self.once_applied.max(self.applied);
            self.applied = 0;
        }
        if pong.last_index >= self.once_applied {
            self.once_applied = 0;
        }
        self.applied = self.applied.max(pong.applied);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::peer::handshake::tests::me;

    #[test]
    fn the_vote_of_a_rolled_back_peer_does_not_count() {
        let node = me(1);
        let peers = Peers::new(node.identity, &[]);
        let peer = NodeId(2);
        peers.add_if_unknown(peer, ([127, 0, 0, 1], 1).into());
        let report = |last_index, applied| {
            let mut pong = peers.own_status();
            pong.last_index = last_index;
            pong.applied = applied;
            peers.record_ping(peer, Ok(pong), Duration::ZERO);
            peers.table.lock().get(&peer).unwrap().once_applied
        };
        assert_eq!(report(10, 8), 0);
        assert!(peers.vote_counts(peer, 10));
        assert!(!peers.vote_counts(peer, 7), "not even before the next ping");
        // After a restart the peer has applied less, but its log is intact.
        assert_eq!(report(10, 3), 0);
        assert_eq!(report(5, 3), 8);
        assert_eq!(report(6, 4), 8);
        assert!(!peers.vote_counts(peer, 6));
        assert!(peers.vote_counts(peer, 8));
        assert_eq!(report(9, 4), 0);
        // With a new data directory it starts without a history.
        peers.reset(peer);
        assert!(peers.vote_counts(peer, 0));
        assert_eq!(report(1, 1), 0);
    }
}
