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
//! that process: its delegation, and the locks, pins and staged files of its clients.  The locks
//! of commands stay (session/commands.rs).

use super::Mounts;
use crate::env::clock::{Instant, sleep};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::fs::{absence, lock, orphan, session};
use crate::meta::MetaResult;
use crate::raft::proposer::NO_DEADLINE;
use crate::raft::proposer::journal::SavedSession;
use common::fs::SessionId;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const BARRIER_TIMEOUT: Duration = Duration::from_secs(1);
const BARRIER_PAUSE: Duration = Duration::from_millis(20);

impl Mounts {
    /// Task: resumes the session of the previous raftd or opens a new one, and starts the proposer.
    /// Sets `settled` once all that the previous raftd left behind is taken over or being released.
    pub async fn start_session(self: Arc<Self>, settled: watch::Sender<bool>) {
        let saved = self.proposer.journal().saved_session();
        let are_mounts_new = !self.proposer.journal().has_had_session();
        self.catch_up().await;
        let mut fence = None;
        if self.has_forgotten_commands() {
            self.commands.outlast_forgotten().await;
            fence = Some(self.fence_until_drained());
        }
        let resumed = saved.filter(|saved| self.try_resume(*saved));
        if resumed.is_none() {
            self.end_commands().await;
        }
        spawn(self.proposer.clone().run());
        if let Some(saved) = resumed {
            self.release_inherited(saved.id).await;
        }
        self.inherit_losses();
        if resumed.is_none() {
            let session = self.wait_session().await;
            if are_mounts_new {
                self.confirm_losses(session).await;
            }
            self.commands.inherit(session).await;
        }
        settled.send_replace(true);
        // The record moves to the new session only after the fence, so that a crash repeats that.
        if let Some(fence) = fence {
            let _ = fence.await;
        }
        let journal = self.proposer.journal();
        if journal.command_session().is_some() {
            journal.set_command_session(Some(self.wait_session().await));
        }
    }

    /// Whether commands have held locks in a session that the log no longer has for this node ID, as
    /// after a rejoin.  The mounts may still hold their changes, and apply would accept those.
    fn has_forgotten_commands(&self) -> bool {
        let node = self.read_barrier.peers().me.node;
        self.proposer.journal().command_session().is_some_and(|id| {
            let record = session::session(&self.store.meta().read(), id);
            let record = record.unwrap_or_else(|e| self.store.exit_on_error(e, "store"));
            record.is_none_or(|record| record.node != node)
        })
    }

    /// Waits until this node has applied all that was committed before its start.
    async fn catch_up(&self) {
        loop {
            let deadline = Instant::now() + BARRIER_TIMEOUT;
            if let Ok(index) = self.read_barrier.index(deadline).await {
                // This fails while raftd exits.  An outdated state would end the saved session.
                if self
                    .applied
                    .clone()
                    .wait_for(|at| *at >= index)
                    .await
                    .is_ok()
                {
                    return;
                }
            }
            sleep(BARRIER_PAUSE).await;
        }
    }

    /// If a new session would not inherit the locks of dfsctl lock and of hooks, has their commands
    /// terminated, and waits until they have ended.  They must not run on without their locks.
    async fn end_commands(&self) {
        let node = self.read_barrier.peers().me.node;
        let lease = self.locks.lease.length();
        let find = || -> MetaResult<_> {
            let meta = self.store.meta().read();
            for (id, old) in session::sessions(&meta)? {
                if old.node == node && !lock::keeps_command_locks(&meta, &old, lease)? {
                    return Ok(Some((id, old)));
                }
            }
            Ok(None)
        };
        if let Some((id, old)) = find().unwrap_or_else(|e| self.store.exit_on_error(e, "store")) {
            self.commands.end_all(id, &old).await;
        }
    }

    /// Confirms to the log the lost locks that `session` has inherited, so that apply accepts its
    /// changes.  For new mounts only: they have no change from under those locks to wait for.
    async fn confirm_losses(&self, session: SessionId) {
        let files = lock::lost_files(&self.store.meta().read(), session);
        for ino in files.unwrap_or_else(|e| self.store.exit_on_error(e, "store")) {
            let reset = Op::ResetFileLocks { ino };
            let _ = self.proposer.commit(reset, NO_DEADLINE).await;
        }
    }

    /// Waits until the log has opened this node's session, and returns its ID.
    pub(super) async fn wait_session(&self) -> SessionId {
        let mut applied = self.applied.clone();
        loop {
            if let Some(session) = self.proposer.session() {
                return session;
            }
            if applied.changed().await.is_err() {
                // raftd is exiting.
                return std::future::pending().await;
            }
        }
    }

    /// Continues the session of the previous raftd if the log's record of it still matches, and
    /// otherwise forgets it.  Returns whether it continues.
    fn try_resume(&self, saved: SavedSession) -> bool {
        let record = session::session(&self.store.meta().read(), saved.id);
        self.proposer.resume_session(
            saved,
            record.unwrap_or_else(|e| self.store.exit_on_error(e, "store")),
        )
    }

    /// After resuming `session`, releases what ended with the previous raftd: its write delegation,
    /// the locks and snapshot pins of clients that have gone, and unlinked files that are not open.
    async fn release_inherited(self: &Arc<Self>, session: SessionId) {
        // The previous raftd may have had a delegation.  Even if it had none, this operation is
        // needed: it follows the fillers, and reinstates an evicted session.
        let _ = self
            .proposer
            .commit(Op::ReleaseDelegation { session }, NO_DEADLINE)
            .await;
        let may_be_absent = absence::has_record(&self.store.meta().read(), session);
        if may_be_absent.unwrap_or_else(|e| self.store.exit_on_error(e, "store")) {
            self.absence.must_report.notify_one();
        }
        self.commands.inherit(session).await;
        let orphans = orphan::list(&self.store.meta().read());
        for (ino, holders) in orphans.unwrap_or_else(|e| self.store.exit_on_error(e, "store")) {
            if holders.contains(&session) {
                self.queue_release(ino);
            }
        }
        let first_own = self.proposer.first_unique_number();
        spawn(self.clone().unpin_snapshots(0..first_own));
    }
}
