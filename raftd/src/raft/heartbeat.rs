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

use super::config::Raft;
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

/// Passes a heartbeat to openraft and returns openraft's answer, or an earlier acknowledgement if
/// openraft has accepted the leader and only waits for the disk.  None if openraft has stopped.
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
