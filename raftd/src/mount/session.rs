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

//! Opens this node's session, or resumes that of the previous raftd and releases what ended with
//! that process: its delegation, and the locks, pins and staged files of its clients.

use super::Mounts;
use crate::env::clock::{sleep, Instant};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::fs::{orphan, session};
use crate::raft::proposer::journal::SavedSession;
use crate::raft::proposer::NO_DEADLINE;
use common::fs::SessionId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
const BARRIER_PAUSE: Duration = Duration::from_millis(20);

impl Mounts {
    /// Task: starts the proposer.  Sets `settled` once nothing of the previous raftd is pending.
    pub async fn start_session(self: Arc<Self>, settled: watch::Sender<bool>) {
        let resumed = match self.proposer.journal().saved_session() {
            Some(saved) => self.try_resume(saved).await.then_some(saved.id),
            None => None,
        };
        spawn(self.proposer.clone().run());
        if let Some(session) = resumed {
            self.release_inherited(session).await;
        }
        self.inherit_losses();
        settled.send_replace(true);
    }

    async fn try_resume(&self, saved: SavedSession) -> bool {
        while self
            .read_barrier
            .wait(Instant::now() + BARRIER_TIMEOUT)
            .await
            .is_err()
        {
            sleep(BARRIER_PAUSE).await;
        }
        let record = session::session(&self.store.meta().read(), saved.id);
        self.proposer.resume_session(
            saved,
            record.unwrap_or_else(|e| self.store.exit_on_error(e, "store")),
        )
    }

    async fn release_inherited(self: &Arc<Self>, session: SessionId) {
        // This follows the fillers, and also reinstates an evicted session.
        let _ = self
            .proposer
            .commit(Op::ReleaseDelegation { session }, NO_DEADLINE)
            .await;
        self.locks.inherit(session).await;
        let orphans = orphan::list(&self.store.meta().read());
        for (ino, holders) in orphans.unwrap_or_else(|e| self.store.exit_on_error(e, "store")) {
            if holders.contains(&session) {
                self.queue_release(ino);
            }
        }
        let first_own = self.proposer.first_unique();
        spawn(self.clone().unpin_snapshots(0..first_own));
    }
}
