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

//! What the leader knows of a follower's own proposals and reads.

use crate::env::clock::Instant;
use crate::util::Mutex;
use common::fs::SessionId;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// Who has proposed something is likely to go on.
const PROPOSES_FOR: Duration = Duration::from_millis(200);

/// Whether a peer waits to hear what is committed.
#[derive(Default)]
pub struct Waits {
    since: Mutex<Option<Instant>>,
    wake: Notify,
    /// As what it proposes; 0: nobody knows.
    session: AtomicU64,
    /// What it has proposed in the entries up to there it may have no more.
    lacks: AtomicU64,
}

impl Waits {
    /// It means to read: what was committed by now.
    pub fn reads(&self) {
        self.wake.notify_one();
    }

    /// It has proposed something, and its callers wait.
    pub fn proposes(&self, session: Option<SessionId>) {
        let session = session.map_or(0, |session| session.0);
        self.session.store(session, Ordering::Relaxed);
        *self.since.lock() = Some(Instant::now());
        self.wake.notify_one();
    }

    /// Whether it did that a moment ago.
    pub fn has_proposed(&self) -> bool {
        let since = *self.since.lock();
        since.is_some_and(|at| at.elapsed() < PROPOSES_FOR)
    }

    /// Whether it is likely to have in its memory what that session has proposed in that
    /// entry.
    pub fn keeps(&self, session: SessionId, index: u64) -> bool {
        self.session.load(Ordering::Relaxed) == session.0
            && self.lacks.load(Ordering::Relaxed) < index
    }

    pub fn lacks(&self, upto: u64) {
        self.lacks.fetch_max(upto, Ordering::Relaxed);
    }

    /// Until it waits.
    pub async fn begun(&self) {
        self.wake.notified().await;
    }
}
