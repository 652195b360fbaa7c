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

//! Chooses the peer from which a resync fetches file data.
//!
//! Replies are stored in order, so the slowest peer that is asked sets the pace.  Each request
//! therefore goes to the near peer that is likely to answer it first.  Round trips do not show a thin
//! link or a slow disk, so that is judged by its earlier replies.

use crate::env::clock::{Instant, sleep};
use crate::peer::wire::{Block, Blocks, Fetch, PeerMsg};
use crate::raft::Consensus;
use crate::repair::nearest::{self, Source};
use crate::repair::{RETRY, ping, request};
use crate::util::Mutex;
use common::checksum::UNVERIFIED;
use common::fs::NodeId;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

/// A smaller reply says little about the speed of a link.
const MEASURED_MIN: u32 = 64 << 10;
/// A peer that has failed a request is the last choice for this long, and then until it has caught up.
const AVOIDED_FOR: Duration = Duration::from_secs(10);

/// What one transfer has learned of a peer.
#[derive(Clone, Copy, Default)]
struct Record {
    /// What it had applied at the start.  The periodic pings can be a second older.
    applied: u64,
    in_flight: u32,
    /// The time that it needs for each reply.
    pace: Option<Duration>,
    failed_at: Option<Instant>,
}

impl Record {
    /// When a further request would be answered.  A peer of unknown speed gets one at a time, unless
    /// none of the others is known either.
    fn expected(&self) -> (Duration, u32) {
        let time = match self.pace {
            Some(pace) => pace.saturating_mul(self.in_flight + 1),
            None if self.in_flight == 0 => Duration::ZERO,
            None => Duration::MAX,
        };
        (time, self.in_flight)
    }

    /// Records the time of a reply.  A local stall also delays replies, so it rises only gradually.
    fn note_pace(&mut self, pace: Duration) {
        self.pace = Some(self.pace.map_or(pace, |old| pace.min(2 * old)));
    }
}

#[derive(Clone)]
pub(super) struct Fetcher(Arc<Mutex<BTreeMap<NodeId, Record>>>);

impl Fetcher {
    pub async fn new(consensus: &Consensus) -> Fetcher {
        let ask = |node| async move {
            let applied = ping(consensus, node).await.map_or(0, |pong| pong.applied);
            let record = Record {
                applied,
                ..Record::default()
            };
            (node, record)
        };
        let records = join_all(consensus.peers.sources().into_iter().map(ask)).await;
        Fetcher(Arc::new(Mutex::new(records.into_iter().collect())))
    }

    /// Fetches file data, and retries forever.  A reply with corrupt blocks is accepted only after
    /// two tries per peer; the flag is set if that peer is replaying its log.
    pub async fn fetch(self, consensus: &Consensus, fetch: Fetch) -> (Blocks, bool) {
        let mut asked = Vec::new();
        let mut tried = 0;
        loop {
            let mut sources = nearest::sources(&consensus.peers);
            let count = sources.len();
            sources.retain(|source| !asked.contains(&source.node));
            // Pause only after all have failed: one of them may be a witness whose role is unknown.
            let Some(node) = self.choose(consensus, sources, fetch.after) else {
                asked.clear();
                sleep(RETRY).await;
                continue;
            };
            asked.push(node);
            let Some(blocks) = self.ask(consensus, node, fetch.clone()).await else {
                continue;
            };
            // Another peer may have intact copies.  A reply with unverified blocks does not count
            // as a try: after a crash, that peer soon verifies them.
            let states = || blocks.states.iter().flatten();
            tried += usize::from(!states().any(|state| *state == Block::Corrupt(UNVERIFIED)));
            let is_intact = !states().any(|state| matches!(state, Block::Corrupt(_)));
            if is_intact || tried >= 2 * count {
                let is_replaying = !is_intact && has_unapplied(consensus, node, &blocks).await;
                return (blocks, is_replaying);
            }
        }
    }

    /// The best of `sources` for a request that needs the entry `after`.  A peer that has not applied
    /// that holds the request for a while.
    fn choose(&self, consensus: &Consensus, sources: Vec<Source>, after: u64) -> Option<NodeId> {
        let rank = |source: &Source| {
            let record = self.update(source.node, |record| *record);
            let is_behind = consensus.peers.applied(source.node).max(record.applied) < after;
            let is_avoided = |at: Instant| at.elapsed() < AVOIDED_FOR || is_behind;
            let has_failed = record.failed_at.is_some_and(is_avoided);
            (has_failed, source.is_distant, is_behind, record.expected())
        };
        Some(sources.into_iter().min_by_key(rank)?.node)
    }

    /// Sends `fetch` to `node`, and records how that has gone.
    async fn ask(&self, consensus: &Consensus, node: NodeId, fetch: Fetch) -> Option<Blocks> {
        let position = self.update(node, |record| {
            record.in_flight += 1;
            record.in_flight
        });
        let sent = Instant::now();
        let blocks = match request(consensus, node, PeerMsg::Fetch(fetch)).await {
            Ok(PeerMsg::FetchRep(blocks)) => Some(blocks),
            _ => None,
        };
        self.update(node, |record| {
            record.in_flight -= 1;
            record.failed_at = blocks.is_none().then(Instant::now);
            if blocks
                .as_ref()
                .is_some_and(|it| it.bytes.len >= MEASURED_MIN)
            {
                record.note_pace(sent.elapsed() / position);
            }
        });
        blocks
    }

    fn update<T>(&self, node: NodeId, change: impl FnOnce(&mut Record) -> T) -> T {
        change(self.0.lock().entry(node).or_default())
    }
}

/// Whether `blocks` may include the writes of entries that their sender has not applied yet.
async fn has_unapplied(consensus: &Consensus, node: NodeId, blocks: &Blocks) -> bool {
    let pong = ping(consensus, node).await;
    pong.is_some_and(|pong| pong.applied < blocks.upto.saturating_sub(1))
}
