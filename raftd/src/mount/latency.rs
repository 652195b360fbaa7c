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

//! Fetches the latency histograms of the mounts.  fused keeps them, because it answers many
//! requests without raftd, and sends them only when asked.

use super::{Client, Mounts};
use crate::env::clock::{Instant, timeout_at};
use crate::util::Mutex;
use common::conf::MountId;
use common::histogram::Latencies;
use common::load::Traffic;
use common::msg::{FENCED_MAX, FencedHolder, Hang, RaftdToFused};
use futures_util::future::join_all;
use std::sync::atomic::{AtomicU64, Ordering};
use tokio::sync::watch;

/// A fused that has left this many queries unanswered is sent no more, lest they pile up.
const UNANSWERED_MAX: u64 = 1024;

/// The queries to one fused, which answers each in order.
#[derive(Default)]
pub(super) struct LatencyQueries {
    sent: AtomicU64,
    /// The number of answers, and the last one.
    answers: watch::Sender<(u64, Box<Latencies>)>,
    hang: Mutex<Option<Hang>>,
    fenced: Mutex<Vec<FencedHolder>>,
    traffic: Mutex<Traffic>,
}

pub struct MountStats {
    /// fused has answered in time.  Otherwise `latencies` is its last answer.
    pub responds: bool,
    pub latencies: Box<Latencies>,
    pub unanswered: usize,
    pub hang: Option<Hang>,
    pub fenced: Vec<FencedHolder>,
    pub traffic: Traffic,
}

impl Client {
    /// Stores fused's answer to GetLatencies, and wakes the callers of `stats`.
    pub(super) fn set_latencies(&self, latencies: Box<Latencies>) {
        let answers = &self.latency_queries.answers;
        answers.send_modify(|last| *last = (last.0 + 1, latencies));
    }

    pub(super) fn set_hang(&self, hang: Option<Hang>) {
        *self.latency_queries.hang.lock() = hang;
    }

    /// Stores fused's list of the former lock holders whose changes it refuses.
    pub(super) fn set_fenced(&self, mut holders: Vec<FencedHolder>) {
        holders.truncate(FENCED_MAX);
        *self.latency_queries.fenced.lock() = holders;
    }

    pub(super) fn set_traffic(&self, traffic: Traffic) {
        *self.latency_queries.traffic.lock() = traffic;
    }

    /// Asks fused for its statistics, and waits for them until `until`.  Without an answer, or if
    /// too many earlier queries are unanswered, returns the last ones with `responds` false.
    async fn stats(&self, until: Instant) -> MountStats {
        let LatencyQueries {
            sent,
            answers,
            hang,
            fenced,
            traffic,
        } = &self.latency_queries;
        let mut answers = answers.subscribe();
        let most = answers.borrow().0 + UNANSWERED_MAX;
        let next = |sent| (sent < most).then_some(sent + 1);
        let mut responds = false;
        if let Ok(before) = sent.try_update(Ordering::SeqCst, Ordering::SeqCst, next) {
            self.push(&RaftdToFused::GetLatencies);
            let answered = answers.wait_for(|(count, _)| *count > before);
            responds = timeout_at(until, answered).await.is_ok();
        }
        let latencies = answers.borrow().1.clone();
        MountStats {
            responds,
            latencies,
            unanswered: self.unanswered_count(),
            hang: *hang.lock(),
            fenced: fenced.lock().clone(),
            traffic: *traffic.lock(),
        }
    }
}

impl Mounts {
    /// Asks the fused of each of these mounts at once, and waits no longer than `until`.  A
    /// detached mount gives None.
    pub async fn stats(&self, ids: &[MountId], until: Instant) -> Vec<Option<MountStats>> {
        let stats = ids.iter().map(|id| {
            let client = self.table.read().get(id).cloned();
            async move { Some(client?.stats(until).await) }
        });
        join_all(stats).await
    }
}
