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

//! Completes a fallocate or truncate that takes several log entries, before the caller's reply.

use super::Client;
use super::backpressure::halfway_to;
use crate::env::clock::{Instant, sleep};
use crate::fs::extent::{self, SearchResult};
use crate::fs::op::Op;
use crate::fs::{Outcome, Reply, fallocate, file, inode, trim};
use crate::raft::proposer::ProposeOptions;
use bytes::Bytes;
use common::edit::Part;
use common::fs::{BLOCK, Fallocate, FallocateMode, FsError, InodeNo, ReqId};
use futures_util::future::join_all;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::oneshot;

/// Concurrent entries of one fallocate.
const IN_FLIGHT: usize = 16;
/// How often a truncate checks whether its blocks have been freed.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The work that is left after the first entry of a mutation.
#[derive(Clone, Copy)]
pub(super) enum Remainder {
    Fallocate(InodeNo, Fallocate),
    /// The leader frees the blocks that a truncate has cut off (space/gc.rs).
    Trim(InodeNo),
}

impl Remainder {
    /// The work that may remain after the log entry for `op`.
    pub(super) fn of(op: &Op) -> Option<Remainder> {
        match op.edit().part()? {
            (ino, Part::Range(what)) => Some(Remainder::Fallocate(ino, fallocate::rest(what)?)),
            (ino, Part::Attrs(set)) => set.size.map(|_| Remainder::Trim(ino)),
            (_, Part::Payload(_) | Part::Xattr(_) | Part::Backing) => None,
        }
    }
}

impl Client {
    /// Whether work is left after the first entry, whose result is `outcome`.
    pub(super) fn has_remainder(&self, rest: &Remainder, outcome: &Outcome) -> bool {
        match rest {
            Remainder::Fallocate(..) => outcome.is_ok(),
            Remainder::Trim(ino) => {
                outcome.is_ok()
                    && (self.has_leftover(*ino) || self.mounts.file_with_long_queue(*ino).is_some())
            }
        }
    }

    /// Whether a truncate has left blocks of the file that later log entries will free.
    fn has_leftover(&self, ino: InodeNo) -> bool {
        trim::has_leftover(&self.mounts.store.meta().read(), ino).unwrap_or(false)
    }

    /// Completes a fallocate or truncate whose first log entry had the index and result `first`,
    /// and replies to request `id`.  A truncate only waits, for a limited time, for its blocks to
    /// be freed.
    pub(super) async fn finish(
        self: Arc<Self>,
        id: ReqId,
        rest: Remainder,
        options: ProposeOptions,
        first: (u64, Outcome),
    ) {
        let (index, outcome) = match rest {
            Remainder::Fallocate(ino, what) => {
                let last = self.fallocate(ino, what, options, first).await;
                self.wait_for_disk(id, ino, halfway_to(options.deadline))
                    .await;
                last
            }
            Remainder::Trim(ino) => {
                // The truncate is complete; wait a limited time for its space to become free.
                let until = halfway_to(options.deadline);
                self.wait_for_disk(id, ino, until).await;
                while self.has_leftover(ino) && Instant::now() < until {
                    sleep(POLL_INTERVAL).await;
                }
                // Read the index first: the state may be newer than it, never older.
                let index = self.applied();
                match inode::getattr(&self.mounts.store.meta().read(), ino) {
                    Ok(attr) => (index, Ok(Reply::Attr(attr))),
                    Err(_) => first,
                }
            }
        };
        self.reply(id, index, self.to_reply(outcome, false));
    }

    /// Commits the rest of a long fallocate, `IN_FLIGHT` log entries at a time.  Returns the index
    /// and result of the first failed entry, or else of the last; `last` is the previous entry's.
    async fn fallocate(
        &self,
        ino: InodeNo,
        what: Fallocate,
        options: ProposeOptions,
        mut last: (u64, Outcome),
    ) -> (u64, Outcome) {
        let mut rest = self.skip_hole(ino, what);
        while rest.is_some() {
            let mut steps = Vec::new();
            while let Some(what) = rest.filter(|_| steps.len() < IN_FLIGHT) {
                steps.push(self.step(Op::Fallocate { ino, what }, options));
                rest = fallocate::rest(&what);
            }
            for done in join_all(steps).await {
                if done.1.is_err() {
                    return done;
                }
                last = done;
            }
            rest = rest.and_then(|rest| self.skip_hole(ino, rest));
        }
        last
    }

    /// For a hole punch, skips the part at the start that is a hole already.  None if that is all.
    fn skip_hole(&self, ino: InodeNo, what: Fallocate) -> Option<Fallocate> {
        if what.how != FallocateMode::Punch {
            return Some(what);
        }
        let meta = self.mounts.store.meta().read();
        let find = |file| extent::find_data(&meta, file, what.offset / BLOCK, trim::STEP);
        let found = file::of(&meta, ino).and_then(find);
        let offset = match found {
            Ok(SearchResult::Found(block) | SearchResult::Paused(block)) => block * BLOCK,
            Ok(SearchResult::NotFound) => return None,
            Err(_) => 0,
        };
        let offset = offset.max(what.offset);
        let len = (what.offset + what.len).checked_sub(offset)?;
        (len > 0).then_some(Fallocate {
            offset,
            len,
            ..what
        })
    }

    /// Proposes one operation, and waits for its log index and result.
    pub(super) async fn step(&self, op: Op, options: ProposeOptions) -> (u64, Outcome) {
        let permit = self.mounts.proposer.acquire(0).await;
        let (tx, rx) = oneshot::channel();
        let done = move |index, outcome| drop(tx.send((index, outcome)));
        self.propose(op, Bytes::new(), options, permit, done);
        rx.await.unwrap_or((0, Err(FsError::Io)))
    }
}
