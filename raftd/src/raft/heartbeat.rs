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

//! A follower's answer to a heartbeat.
//!
//! openraft answers a heartbeat only when all earlier appends are flushed, so bulk writes or slow
//! disks would cost the leader its lease.  But the lease needs no entry to be durable.  It needs
//! only that the follower's vote is, and that the follower has restarted its election timer.

use super::config::{Raft, HEARTBEAT};
use super::leader_lease::Leases;
use crate::env::clock::sleep;
use crate::peer::wire::Appended;
use crate::store::types::TypeConfig;
use futures_util::{stream, StreamExt};
use openraft::raft::AppendEntriesRequest;
use openraft::type_config::TypeConfigExt;
use std::time::Duration;

/// openraft has this long for its own answer, which can also report a conflict.
const FLUSH_WAIT: Duration = Duration::from_millis(20);
/// How often a heartbeat is checked again while the log is stalled for lack of space.
const STALLED_WAIT: Duration = Duration::from_secs(1);

// The early acknowledgement must leave before the next heartbeat is due.
const _: () = assert!(FLUSH_WAIT.as_millis() < HEARTBEAT.as_millis());

/// Passes a heartbeat to openraft and returns its answer; None if openraft has stopped.  If that
/// takes long, acknowledges early with `UpTo(None)`, which claims no entry.
pub async fn answer(
    raft: &Raft,
    leases: &Leases,
    rpc: AppendEntriesRequest<TypeConfig>,
) -> Option<Appended> {
    let (vote, received) = (rpc.vote, TypeConfig::now());
    let mut answers = Box::pin(raft.stream_append(stream::iter([rpc])));
    let accepted = async {
        let log = leases.peers.me.store.log();
        let mut wait = FLUSH_WAIT;
        loop {
            sleep(wait).await;
            let is_renewed = raft.with_raft_state(move |state| {
                *state.vote_ref() == vote && state.vote_last_modified() >= Some(received)
            });
            if !is_renewed.await.ok()? || log.vote() != Some(vote) {
                continue;
            }
            // A log that is out of space will not flush at all, and must not count toward a quorum.
            if !log.stats().stalled {
                return Some(Appended::UpTo(None));
            }
            if wait == FLUSH_WAIT {
                leases.note_leader_contact();
                wait = STALLED_WAIT;
            }
        }
    };
    let answer = tokio::select! {
        biased;
        answer = answers.next() => Appended::from(answer?.ok()?),
        answer = accepted => answer?,
    };
    if !matches!(answer, Appended::HigherVote(_)) {
        leases.note_leader_contact();
    }
    Some(answer)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::clock::timeout;
    use crate::peer::handshake::tests::{me, run};
    use crate::peer::Peers;
    use crate::raft::{config, network::NetworkFactory};
    use crate::store::state_machine::StateMachine;
    use crate::store::types::{Entry, EntryPayload, LeaderId, LogId, Vote};
    use common::fs::NodeId;
    use openraft::entry::RaftEntry;
    use openraft::vote::RaftLeaderId;
    use std::pin::pin;

    const LEADER: NodeId = NodeId(2);

    fn append(count: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| LogId::new(LeaderId::new(1, LEADER).to_committed(), index);
        let entry = |index| Entry::new(id(index), EntryPayload::Blank);
        AppendEntriesRequest {
            vote: Vote::new_committed(1, LEADER),
            prev_log_id: None,
            entries: (0..count).map(entry).collect(),
            leader_commit: None,
        }
    }

    async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
        let poll = async {
            while !condition() {
                sleep(FLUSH_WAIT).await;
            }
        };
        timeout(Duration::from_secs(60), poll).await.expect(what);
    }

    /// An unhealthy follower declines leadership only while it hears a leader (cluster/health.rs).
    #[test]
    fn a_follower_with_a_full_log_notes_the_leader() {
        run(async {
            let node = me(1);
            let store = node.identity.store.clone();
            let leases = Leases::new(Peers::new(node.identity, &[]));
            let config = config::checked(config::config("test")).unwrap();
            let network = NetworkFactory {
                leases: leases.clone(),
            };
            let log = store.log();
            let machine = StateMachine::new(store.clone(), Box::new(drop));
            let raft = Raft::new(NodeId(1), config, network, log.clone(), machine);
            let raft = raft.await.unwrap();
            raft.append_entries(append(0)).await.unwrap().unwrap();

            // No segment can be created while a directory has its temporary name.
            let obstacle = node.dir.0.join("wal/new");
            wait_until("mkdir", || std::fs::create_dir(&obstacle).is_ok()).await;
            // More entries than the spare segments can hold.
            let mut appended = pin!(raft.append_entries(append(20_000)));
            tokio::select! {
                _ = &mut appended => panic!("the log is not full"),
                () = wait_until("a stalled log", || log.stats().stalled) => {}
            }

            let has_contact = || leases.since_leader_contact() < Duration::MAX;
            assert!(!has_contact());
            tokio::select! {
                biased;
                _ = answer(&raft, &leases, append(0)) => panic!("a full log has answered"),
                () = wait_until("contact with the leader", has_contact) => {}
            }

            std::fs::remove_dir(obstacle).unwrap();
            appended.await.unwrap().unwrap();
            raft.shutdown().await.unwrap();
        });
    }
}
