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

//! FLUSH, FSYNC and SYNCFS: wait for pending writes, and report those that were lost
//! (state/handle/write_errors.rs).

use crate::ops::errno::errno;
use crate::ops::interrupt::{Call, CallKind};
use crate::ops::{Caller, Ops, Reply, State, Ticket, Wake};
use crate::state::handle::{Report, Unapplied};
use crate::util::lock;
use common::fs::{Cred, Fh, FsError, InodeNo};
use common::msg::{FsOp, FsRep};
use nix::errno::Errno;

/// Replies with the write error in `failed`, or else with `result`.
fn reply_or_report(failed: Option<Report>, result: Result<(), FsError>, reply: Reply<()>) {
    let result = failed.as_ref().map_or(result, |report| Err(report.error));
    reply(result.map_err(errno));
}

impl State {
    fn close_error(&mut self, fh: Fh) -> Option<Report> {
        self.handles.take_close_error(fh, self.kernel)
    }
}

impl Ops {
    /// Handles FLUSH, which every close(2) sends: releases the locks of `owner` and reports write
    /// errors.  It waits until the inode's pending mutations are applied, unless the handle cannot
    /// have made any, `async close` is set, or raftd answers `Speculative`: it holds a write
    /// delegation, so other nodes will wait for those mutations before they read.
    pub fn flush(&self, caller: Caller, ino: InodeNo, fh: Fh, owner: u64, reply: Reply<()>) {
        self.end_size_check(caller.pid, ino);
        let finish = move |ops: &Ops| ops.finish_flush(caller, ino, fh, owner, reply);
        self.begin_fenced_flush(fh, owner, finish);
    }

    /// Continues `flush` once any fence of the handle has been dealt with (locks/fence.rs): unlocks
    /// `owner`, waits for pending mutations where a close must, and replies with any write error.
    fn finish_flush(&self, caller: Caller, ino: InodeNo, fh: Fh, owner: u64, reply: Reply<()>) {
        let mut state = lock(&self.state);
        let pending = state.inodes.has_pending(ino);
        let locked = state.locks.note_flush(ino, fh, owner);
        let waits_at_close = state.handles.get(fh).is_none_or(|h| h.waits_at_close);
        state.handles.clear_creator(fh);
        if locked {
            return self.unlock_owner(state, ino, owner, move |ops, _| {
                ops.reply_to_flush(ino, fh, Ok(()), reply);
            });
        }
        drop(state);
        if !waits_at_close || self.mount.async_close {
            let failed = lock(&self.state).close_error(fh);
            return reply_or_report(failed, Ok(()), reply);
        }
        if !pending {
            return self.reply_to_flush(ino, fh, Ok(()), reply);
        }
        // Without this request raftd may delay the pending writes.
        self.request(caller.cred, FsOp::Close { ino }, move |ops, response| {
            if matches!(response.result, Ok(FsRep::Speculative)) {
                let failed = lock(&ops.state).close_error(fh);
                return reply_or_report(failed, Ok(()), reply);
            }
            let result = response.result.map(drop);
            ops.reply_to_flush(ino, fh, result, reply);
        });
    }

    /// Once the inode's pending mutations are complete, replies with the write error of `fh`, or
    /// else with `result`.
    fn reply_to_flush(&self, ino: InodeNo, fh: Fh, result: Result<(), FsError>, reply: Reply<()>) {
        self.after_requested(ino, move |ops| {
            let failed = lock(&ops.state).close_error(fh);
            reply_or_report(failed, result, reply);
        });
    }

    /// Calls `then` once the inode's pending mutations are complete.  Unlike `after_pending`, this
    /// leaves it to the caller to send a request that keeps raftd from delaying them.
    pub(in crate::ops) fn after_requested(
        &self,
        ino: InodeNo,
        then: impl FnOnce(&Ops) + Send + 'static,
    ) {
        let then: Wake = Box::new(then);
        let waits = lock(&self.state).inodes.wait_pending(ino, None, then);
        if let Err(then) = waits {
            then(self);
        }
    }

    /// Handles FSYNC: waits until the file's changes are committed, and reports write errors.  If a
    /// signal has interrupted the call, the errors stay for the next.
    pub fn fsync(&self, call: Call, cred: Cred, ino: InodeNo, fh: Fh, reply: Reply<()>) {
        let reply = self.track(call, CallKind::Repeatable, reply);
        self.request(cred, FsOp::Fsync { ino }, move |ops, response| {
            let result = response.result.map(drop);
            ops.after_requested(ino, move |ops| {
                let reply = reply.take();
                let mut state = lock(&ops.state);
                if let Some(reply) = reply {
                    let failed = state.handles.take_fsync_error(fh, ops.kernel);
                    drop(state);
                    reply_or_report(failed, result, reply);
                } else if result == Err(FsError::Io) {
                    // raftd reports a lost change only once.
                    state.handles.fail(ino, Some(fh), FsError::Io);
                }
            });
        });
    }

    /// Handles FSYNCDIR.  It matters only with `ahead yes`, which acknowledges uncommitted changes.
    pub fn fsyncdir(&self, cred: Cred, ino: InodeNo, reply: Reply<()>) {
        self.request(cred, FsOp::Fsync { ino }, |_, response| {
            reply(response.result.map(drop).map_err(errno));
        });
    }

    /// Handles SYNCFS: waits until all changes that the mount has acknowledged are committed.  Every
    /// sync(2) on the machine sends it, so it does not wait for a quorum, even with `wait yes`.
    pub fn syncfs(&self, reply: Reply<()>) {
        let finish = move |ops: &Ops, result: Result<(), Errno>| {
            let lost = lock(&ops.state).handles.take_syncfs_error();
            reply(lost.map_or(result, |e| Err(errno(e))));
        };
        let state = lock(&self.state);
        let has_quorum = state.quorum;
        let mutations = state.inflight.mutations();
        drop(state);
        if !Unapplied::exists() && !self.mount.ahead {
            return finish(self, Ok(()));
        }
        if !has_quorum {
            return finish(self, Err(Errno::EIO));
        }
        // The request can overtake large writes, which are on the other channel.
        self.request(Cred::default(), FsOp::Syncfs, move |ops, response| {
            if let Err(e) = response.result {
                return finish(ops, Err(errno(e)));
            }
            let mut state = lock(&ops.state);
            let id = ops.defer_reply(&mut state, Ticket::until(response.ticket.deadline), finish);
            let left = &mutations & &state.inflight.mutations();
            ops.after_responses(state, left, Box::new(move |ops| ops.resume_reply(id)));
        });
    }
}
