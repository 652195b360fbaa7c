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

//! Asks the peers how far they have applied the log, while this node has bulk writes.

use super::Pacer;
use crate::env::clock::{Instant, sleep, sleep_until, timeout};
use crate::peer::Peers;
use crate::peer::wire::{PeerMsg, Progress};
use common::fs::NodeId;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// A peer answers after this long even if it has not applied the entry.
pub const ANSWER_WITHIN: Duration = Duration::from_millis(500);
/// A peer that is still connected counts as unreachable after this long without an answer.  The
/// writes of a single unpaced second can keep a slow peer busy for a minute.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(3);
/// The pause before a failed request is repeated.
const RETRY: Duration = Duration::from_millis(50);

impl Pacer {
    /// Task: keeps one request in flight to each peer that has something to report.  Also logs the
    /// end of the pacing.
    pub async fn poll_peers(self: Arc<Self>) {
        let mut requests = FuturesUnordered::new();
        let mut asked = BTreeSet::new();
        loop {
            let now = Instant::now();
            for (node, index) in self.take_due(&mut asked, now) {
                requests.push(ask(&self.peers, node, index).map(move |answer| (node, answer)));
            }
            let ends_at = self.state.lock().expire_waits(now);
            tokio::select! {
                Some((node, answer)) = requests.next() => {
                    asked.remove(&node);
                    self.record(node, answer);
                }
                () = self.poll_due.notified() => {}
                () = async { sleep_until(ends_at.unwrap_or(now)).await }, if ends_at.is_some() => {}
            }
        }
    }

    /// The peers to ask now, each with the index that it is to report.  Adds them to `asked`.
    fn take_due(&self, asked: &mut BTreeSet<NodeId>, now: Instant) -> Vec<(NodeId, u64)> {
        let state = self.state.lock();
        let windows = state.windows.iter().filter(|_| state.has_bulk_writes(now));
        let due = windows.filter_map(|(node, it)| Some((*node, it.awaited_index(&state.history)?)));
        due.filter(|(node, _)| asked.insert(*node)).collect()
    }

    /// Records the answer of a peer; None if it is unreachable.
    fn record(&self, node: NodeId, answer: Option<Progress>) {
        let state = &mut *self.state.lock();
        if let Some(window) = state.windows.get_mut(&node) {
            window.must_ask = false;
            window.has_readers = answer.is_some_and(|it| it.has_readers);
            if let Some(Progress { applied, .. }) = answer {
                window.report(
                    &state.history,
                    applied,
                    state.commit_latency,
                    Instant::now(),
                );
            }
        }
        self.progressed.notify_one();
    }
}

/// Asks `node` to report when it has applied entry `index`.  None if it is unreachable.
async fn ask(peers: &Peers, node: NodeId, index: u64) -> Option<Progress> {
    let answer = async {
        loop {
            let control = peers.control(node).ok()?;
            let request = control.call(PeerMsg::AwaitApplied(index), UNREACHABLE_AFTER);
            if let Ok(PeerMsg::Progress(progress)) = request.await {
                return Some(progress);
            }
            // One connection can fail on a congested link, but both fail with the peer.
            if control.check().is_err() && peers.entries(node).ok()?.check().is_err() {
                return None;
            }
            sleep(RETRY).await;
        }
    };
    timeout(UNREACHABLE_AFTER, answer).await.ok().flatten()
}
