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

//! A follower's recent proposals and reads, as the leader sees them.  Replication (raft/network.rs)
//! uses them to decide how soon to send entries and commit indexes, and which payloads to omit.

use crate::env::clock::Instant;
use crate::util::Mutex;
use common::fs::SessionId;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// A follower that has proposed within this time is expected to propose more.
const PROPOSES_FOR: Duration = Duration::from_millis(200);
/// A follower that has sent a ReadIndex request within this time may be waiting for entries.  It is
/// short, because an idle follower also sends them, to renew its leases.
const READS_FOR: Duration = Duration::from_millis(5);

#[derive(Default)]
pub struct Activity {
    proposed_at: Mutex<Option<Instant>>,
    read_at: Mutex<Option<Instant>>,
    wake: Notify,
    /// The session of the follower's last proposal; 0 if unknown.
    session: AtomicU64,
    /// The follower may no longer have its own payloads for the entries up to this index.
    refused_upto: AtomicU64,
}

impl Activity {
    /// Records a ReadIndex request, and wakes replication: the follower waits for the commit index.
    pub fn note_read(&self) {
        *self.read_at.lock() = Some(Instant::now());
        self.wake.notify_one();
    }

    /// Records a proposal, and wakes replication: the follower will wait for the commit index.
    pub fn note_proposal(&self, session: Option<SessionId>) {
        let session = session.map_or(0, |session| session.0);
        self.session.store(session, Ordering::Relaxed);
        *self.proposed_at.lock() = Some(Instant::now());
        self.wake.notify_one();
    }

    /// Whether the follower has proposed or read so recently that its callers may wait for entries.
    pub fn may_be_waiting(&self) -> bool {
        let proposed_at = *self.proposed_at.lock();
        let read_at = *self.read_at.lock();
        proposed_at.is_some_and(|at| at.elapsed() < PROPOSES_FOR)
            || read_at.is_some_and(|at| at.elapsed() < READS_FOR)
    }

    /// Whether the leader can omit the payload of entry `index`, because this follower has proposed
    /// it (in `session`), and has refused no append since it was logged.
    pub fn has_payload(&self, session: SessionId, index: u64) -> bool {
        self.session.load(Ordering::Relaxed) == session.0
            && self.refused_upto.load(Ordering::Relaxed) < index
    }

    /// Records that the follower has refused an append, perhaps for lack of a payload that the
    /// leader had omitted.  Entries up to `upto` are sent with their payloads from now on.
    pub fn note_refusal(&self, upto: u64) {
        self.refused_upto.fetch_max(upto, Ordering::Relaxed);
    }

    /// Waits until the follower reads or proposes.
    pub async fn notified(&self) {
        self.wake.notified().await;
    }
}
