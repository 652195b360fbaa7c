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

//! Group commit on the leader: small proposals wait for the round of replication that is in flight,
//! and then share the next one.  Most of the cost of a commit is per round, not per entry.
//!
//! A held proposal could not have been committed before that round anyway, so it loses at most one.
//! That is too much with a distant quorum, or behind a large write.

use super::config::Raft;
use crate::env::clock::timeout;
use crate::peer::Peers;
use common::timing::HEARTBEAT;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// A batch with this many payload bytes is large.
const LARGE_BYTES: usize = 64 << 10;
/// The round-trip time within which a quorum is near.
const NEAR: Duration = Duration::from_micros(1500);

#[derive(Default)]
pub struct Rounds {
    /// About the index of the last large proposal.
    last_large: AtomicU64,
}

impl Rounds {
    /// Records that a batch with `bytes` of payload is being logged.  Until a large one is
    /// committed, no proposal is held behind it.
    pub fn note_batch(&self, peers: &Peers, bytes: usize) {
        if bytes >= LARGE_BYTES {
            self.last_large
                .store(peers.own_last_index() + 1, Ordering::Relaxed);
        }
    }

    /// Whether a batch with `bytes` of payload should `wait` to share a commit with later ones.  It
    /// should if it is small and the wait is short: only small entries are uncommitted, and a
    /// quorum is near.
    pub fn must_hold(&self, peers: &Peers, bytes: usize) -> bool {
        let committed = peers.me.store.log().commit_index();
        let small_round = self.last_large.load(Ordering::Relaxed)..peers.own_last_index();
        bytes < LARGE_BYTES && small_round.contains(&committed) && peers.has_quorum_within(NEAR)
    }
}

/// Waits until all entries in the log are committed, or the quorum seems to have failed.
pub async fn wait(raft: &Raft, peers: &Peers) {
    let last = peers.me.store.log().last();
    let mut committed = raft.watch_commit_progress();
    let _ = timeout(HEARTBEAT, committed.wait_until_ge(&last)).await;
}
