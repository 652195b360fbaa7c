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

//! The backlog of a mount: the mutations that wait, in order, for the pacing (raft/pacing/) and for
//! a permit of the proposer's window.
//!
//! The pacing must cause no timeout.  So it holds a mutation for at most half of its time, and not
//! at all while further requests of fused wait unread, since their time is running too.

use super::Client;
use super::write::Mutation;
use crate::env::clock::{Instant, timeout_at};
use crate::util::MutexGuard;
use common::fs::FsError;
use common::msg::ChannelKind;
use std::collections::VecDeque;
use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Bytes of writes per mount that may wait for a permit of the proposer's window.
const BACKLOG_MAX: usize = 16 << 20;

/// How often a blocked channel thread checks the backlog.
const BACKLOG_WAIT: Duration = Duration::from_millis(100);

impl Client {
    /// Blocks the channel's thread while the backlog is too large.  The socket then fills, and
    /// writers wait in fused.  The control channel, which other requests share, has a higher limit.
    /// So have paced writers, each of which has only one write here.
    pub(super) fn throttle(
        &self,
        mut backlog: MutexGuard<'_, VecDeque<Mutation>>,
        channel: ChannelKind,
    ) {
        let max = || match channel {
            ChannelKind::Bulk
                if self.kind.is_dfsctl() || !self.mounts.proposer.pacer.is_pacing() =>
            {
                BACKLOG_MAX
            }
            ChannelKind::Bulk | ChannelKind::Control => 4 * BACKLOG_MAX,
        };
        while backlog.iter().map(|m| m.request.bulk.len()).sum::<usize>() > max() {
            if max() > BACKLOG_MAX {
                self.backlog_full.notify_one();
            }
            backlog = self.backlog_shrunk.wait_timeout(backlog, BACKLOG_WAIT).0;
        }
    }

    /// Task: proposes, in order, the mutations that were paced or found too many others in
    /// flight, and fails those whose deadline passes.  Ends once the mount is detached and none is left.
    pub(super) async fn drain_backlog(self: Arc<Self>) {
        loop {
            let needs = |m: &Mutation| (m.request.payload(), m.paced_until, m.request.deadline);
            let next = self.backlog.lock().front().map(needs);
            let Some((write, paced_until, deadline)) = next else {
                if self.readers.load(Ordering::SeqCst) == 0 && self.mounts.is_detached(&self) {
                    return self.finish_connection().await;
                }
                self.backlogged.notified().await;
                continue;
            };
            tokio::select! {
                biased;
                () = self.mounts.proposer.pace(write, paced_until) => {}
                () = self.backlog_full.notified() => {}
            }
            let bytes = write.len;
            let permit = timeout_at(deadline, self.mounts.proposer.acquire(bytes)).await;
            // Hold the lock until it is proposed, or a later mutation could find the backlog empty
            // and overtake it.
            let mut backlog = self.backlog.lock();
            let Some(mut mutation) = backlog.pop_front() else {
                continue;
            };
            // A write that may well time out must report that itself.
            mutation.awaited |= mutation
                .accepted
                .take_if(|(_, until)| Instant::now() > *until)
                .is_some();
            self.mounts
                .backlog_bytes
                .fetch_sub(bytes, Ordering::Relaxed);
            self.backlog_shrunk.notify_one();
            let count_left = || {
                self.mounts.ahead.leaves_backlog();
                self.backlog_left.send_modify(|count| *count += 1);
            };
            match permit {
                Ok(permit) => {
                    self.propose_mutation(mutation, permit);
                    count_left();
                }
                Err(_) => {
                    count_left();
                    drop(backlog);
                    if let Some(ino) = mutation.pending {
                        self.mounts.remove_pending(ino);
                    }
                    self.reply(mutation.request.id, 0, Err(FsError::TimedOut));
                }
            }
        }
    }

    /// Completes when the mutations that are in the backlog now are proposed or have failed.  Large
    /// writes at its end do not count while their callers wait: those could as well be in the socket.
    pub(super) fn backlog_proposed(&self) -> impl Future<Output = ()> {
        let mut left = self.backlog_left.subscribe();
        let last = {
            let backlog = self.backlog.lock();
            let last = backlog.iter().rposition(|m| !m.is_unacknowledged());
            let count = last.map_or(0, |last| last + 1);
            *left.borrow() + count as u64
        };
        async move { drop(left.wait_for(|count| *count >= last).await) }
    }
}
