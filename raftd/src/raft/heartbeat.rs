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

use super::config::Raft;
use super::leader_lease::Leases;
use crate::peer::wire::Appended;
use crate::store::types::TypeConfig;
use openraft::raft::AppendEntriesRequest;

/// Passes a heartbeat to openraft and returns its answer, which does not wait for the flush of
/// earlier appends.  None if openraft has stopped, or if those appends wait for disk space: such a
/// follower must not count toward the leader's quorum.
pub async fn answer(
    raft: &Raft,
    leases: &Leases,
    rpc: AppendEntriesRequest<TypeConfig>,
) -> Option<Appended> {
    let answer = Appended::from(raft.append_entries(rpc).await.ok()?);
    if !matches!(answer, Appended::HigherVote(_)) {
        leases.note_leader_contact();
    }
    let log = leases.peers.me.store.log();
    let flushed = *log.flushed().borrow();
    let is_stalled = log.stats().stalled && flushed < leases.peers.own_last_index();
    match answer {
        Appended::UpTo(_) if is_stalled => None,
        answer => Some(answer),
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::env::clock::{sleep, timeout};
    use crate::peer::Peers;
    use crate::peer::handshake::tests::{me, run};
    use crate::raft::{config, network::NetworkFactory};
    use crate::store::state_machine::StateMachine;
    use crate::store::types::{Entry, EntryPayload, LeaderId, LogId, Vote};
    use common::fs::NodeId;
    use openraft::entry::RaftEntry;
    use openraft::vote::RaftLeaderId;
    use std::pin::pin;
    use std::sync::Arc;
    use std::time::Duration;

    pub const LEADER: NodeId = NodeId(2);

    pub fn append(count: u64) -> AppendEntriesRequest<TypeConfig> {
        let id = |index| LogId::new(LeaderId::new(1, LEADER).to_committed(), index);
        let entry = |index| Entry::new(id(index), EntryPayload::Blank);
        AppendEntriesRequest {
            vote: Vote::new_committed(1, LEADER),
            prev_log_id: None,
            entries: (0..count).map(entry).collect(),
            leader_commit: None,
        }
    }

    pub async fn start_raft(leases: &Arc<Leases>) -> Raft {
        let me = &leases.peers.me;
        let config = config::checked(config::config("test")).unwrap();
        let network = NetworkFactory {
            leases: leases.clone(),
        };
        let machine = StateMachine::new(me.store.clone(), Box::new(drop));
        let raft = Raft::new(me.node, config, network, me.store.log().clone(), machine);
        raft.await.unwrap()
    }

    async fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
        let poll = async {
            while !condition() {
                sleep(Duration::from_millis(20)).await;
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
            let log = store.log();
            let raft = start_raft(&leases).await;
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
            assert!(answer(&raft, &leases, append(0)).await.is_none());
            assert!(has_contact());

            std::fs::remove_dir(obstacle).unwrap();
            appended.await.unwrap().unwrap();
            assert!(answer(&raft, &leases, append(0)).await.is_some());
            raft.shutdown().await.unwrap();
        });
    }
}
