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

//! Moves leadership away from a node whose clock differs from the majority's, because the leader's
//! clock stamps all files.
//!
//! Unlike the faults in health.rs, a wrong clock stops no service.  Such a node stands for election
//! after the other voters, but still takes over from an unhealthy leader.

use super::membership::POLL_INTERVAL;
use crate::env::clock::{sleep, tick};
use crate::raft::Consensus;
use crate::raft::transfer::{Target, transfer_leadership};
use common::log_warnx;
use std::time::Duration;

/// The pause after a transfer.  One that fails interrupts the service for an election.
const RETRY: Duration = Duration::from_secs(60);

/// Task: on the leader, transfers leadership to a voter with a better clock.
pub async fn run(consensus: Consensus) {
    loop {
        tick(POLL_INTERVAL).await;
        if !consensus.raft.is_leader() {
            continue;
        }
        let to = consensus.peers.voter_with_better_clock();
        if to.is_some() && transfer_leadership(&consensus, Target::Healthy(to)).await {
            log_warnx!("clock: differs from the majority: transferring leadership");
            sleep(RETRY).await;
        }
    }
}
