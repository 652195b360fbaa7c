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

//! Makes READs show the changes of other mounts in order, and the true end of a file.
//!
//! A READ may get data that is newer than pages which Linux still caches.  It is therefore answered
//! only when those are gone.  It cannot wait for their queued invalidation, which may be waiting for
//! its own locked pages.  So a thread of its own drops them, except the pages of the known READs,
//! which are repeated if they are outdated (state/page_reads.rs).  If that thread blocks on a READ
//! that fused has yet to see, the thread of that READ skips the first one, and so both end.

use crate::ops::interrupt::{Call, CallKind};
use crate::ops::request::FALLBACK_TIMEOUT;
use crate::ops::{DataReply, FilePos, Ops, Ticket};
use crate::state::invalidate::UrgentInval;
use crate::util::lock;
use common::fs::{Cred, InodeNo, ReqId};
use common::msg::{FsOp, Kernel};
use std::sync::Arc;
use std::time::Instant;

#[derive(Clone, Copy)]
struct Read {
    cred: Cred,
    at: FilePos,
    size: u32,
    /// False for direct I/O.
    buffered: bool,
}

impl Ops {
    /// Handles a READ for direct I/O.
    pub fn read_direct(
        self: &Arc<Self>,
        call: Call,
        cred: Cred,
        of: (FilePos, u32),
        to: DataReply,
    ) {
        self.read_unbuffered(cred, of, self.interruptible_data(call, CallKind::Read, to));
    }

    /// Reads data that does not go into the page cache.
    pub(super) fn read_unbuffered(self: &Arc<Self>, cred: Cred, of: (FilePos, u32), to: DataReply) {
        let (at, size) = of;
        let read = Read {
            cred,
            at,
            size,
            buffered: false,
        };
        self.read_to_end(read, to);
    }

    /// Handles any other READ.  On Linux it fills the page cache.
    pub fn read_pages(self: &Arc<Self>, call: Call, cred: Cred, of: (FilePos, u32), to: DataReply) {
        let (at, size) = of;
        let read = Read {
            cred,
            at,
            size,
            buffered: true,
        };
        if self.kernel == Kernel::OpenBsd {
            return self.read_locked(read, self.interruptible_data(call, CallKind::PageRead, to));
        }
        let ops = self.clone();
        let range = at.offset..at.offset.saturating_add(size.into());
        self.invalidations.page_reads.begin(call.id, at.ino, range);
        let reply: DataReply = Box::new(move |result| {
            // A signal can end the request before the read.
            ops.invalidations.page_reads.end(call.id);
            if let Some(data) = result.ok().filter(|data| data.len() < size as usize) {
                ops.note_short_read(at.ino, at.offset + data.len() as u64);
            }
            to(result);
        });
        let reply = self.interruptible_data(call, CallKind::PageRead, reply);
        self.read_until_current(call.id, read, reply);
    }

    /// Serves the READ with the kernel's `id`, and repeats it while its pages are outdated meanwhile.
    fn read_until_current(self: &Arc<Self>, id: u64, read: Read, reply: DataReply) {
        let ops = self.clone();
        let check: DataReply = Box::new(move |result| {
            if result.is_ok() && ops.invalidations.page_reads.end_or_repeat(id) {
                ops.read_until_current(id, read, reply);
            } else {
                reply(result);
            }
        });
        self.read_in_order(read, check);
    }

    /// Serves a READ on OpenBSD.  If it shows that the file needs an open lock, it is repeated under
    /// that lock.
    fn read_locked(self: &Arc<Self>, read: Read, reply: DataReply) {
        let FilePos { ino, fh, offset } = read.at;
        let ops = self.clone();
        let check: DataReply = Box::new(move |result| {
            let missing = result.ok().and_then(|data| {
                let start = if offset == 0 { data } else { &[] };
                ops.missing_read_lock(fh, start)
            });
            let Some(wanted) = missing else {
                return reply(result);
            };
            let shared = ops.clone();
            ops.take_open_lock(
                (ino, fh),
                read.cred,
                wanted,
                move |_, locked| match locked {
                    Ok(()) => shared.read_to_end(read, reply),
                    Err(e) => reply(Err(e)),
                },
            );
        });
        self.read_to_end(read, check);
    }

    /// Serves a READ from whose length the kernel takes the end of the file.  A short one of a file
    /// that may be changing is repeated after a read barrier.
    fn read_to_end(self: &Arc<Self>, read: Read, reply: DataReply) {
        let ino = read.at.ino;
        if lock(&self.state).is_current(ino) {
            return self.read_in_order(read, reply);
        }
        let ops = self.clone();
        let check: DataReply = Box::new(move |result| match result {
            Ok(data) if data.len() < read.size as usize => {
                let shared = ops.clone();
                ops.after_barrier(read.cred, ino, move |_, passed| match passed {
                    Ok(()) => shared.read_in_order(read, reply),
                    Err(e) => reply(Err(e)),
                });
            }
            result => reply(result),
        });
        self.read_in_order(read, check);
    }

    /// Reads, and replies once Linux has no page left that misses an earlier change.
    fn read_in_order(self: &Arc<Self>, read: Read, reply: DataReply) {
        let ops = self.clone();
        let ino = read.at.ino;
        let ordered: DataReply = Box::new(move |result| match result {
            Ok(data) if ops.must_drop_pages(read, data.len()) => {
                let data = data.to_vec();
                ops.await_invalidations_of_reads(ino, move |ops| {
                    ops.drop_older_pages(ino, move || reply(Ok(&data)));
                });
            }
            result => reply(result),
        });
        self.read(read.cred, read.at, read.size, read.buffered, ordered);
    }

    /// Whether Linux may have pages that are older than the `len` bytes which `read` has got.
    fn must_drop_pages(&self, read: Read, len: usize) -> bool {
        let ino = read.at.ino;
        let mut state = lock(&self.state);
        let has_pages = state.kernel == Kernel::Linux && !state.strict;
        let Some(inode) = state.inodes.get(ino).filter(|_| has_pages) else {
            return false;
        };
        let cache = &inode.kernel_cache;
        // After an invalidation, Linux would pad a short reply with zeros up to its old size.
        let is_short = read.buffered && len < read.size as usize;
        if is_short && cache.may_be_too_long() || cache.is_being_rewritten() {
            return false;
        }
        let is_stale = cache.is_uncacheable()
            && (cache.has_stale_pages() || self.invalidations.is_queued(ino));
        let remote = inode.remote().filter(|it| !it.is_drop_blocked);
        remote.is_some_and(|it| is_stale || it.unnotified().is_some())
    }

    /// Calls `then` once fused has had the invalidations for all that it has read of `ino`.  raftd
    /// sends them before its response to a Getattr.
    fn await_invalidations_of_reads(&self, ino: InodeNo, then: impl FnOnce(&Ops) + Send + 'static) {
        let mut state = lock(&self.state);
        let unnotified = state
            .inodes
            .if_active(ino)
            .and_then(|it| it.remote.unnotified());
        drop(state);
        let Some(version) = unnotified else {
            return then(self);
        };
        let deadline = Instant::now() + FALLBACK_TIMEOUT;
        self.request_until(
            deadline,
            Cred::default(),
            FsOp::Getattr { ino },
            move |ops, _| {
                if let Some(active) = lock(&ops.state).inodes.if_active(ino) {
                    active.remote.note_notified(version);
                }
                then(ops);
            },
        );
    }

    /// Has the stale pages of `ino` dropped at once, and then calls `then`.  It gives up after a
    /// second: the kernel holds back further READs while too many are unanswered, and their pages
    /// are locked too.  Later READs then do not wait until such an invalidation has ended.
    fn drop_older_pages(&self, ino: InodeNo, then: impl FnOnce() + Send + 'static) {
        self.end_postponement(ino);
        let data = self.invalidations.stale_pages(ino);
        if data.is_empty() {
            return then();
        }
        let ticket = Ticket::until(Instant::now() + FALLBACK_TIMEOUT);
        let waiter = self.defer_reply(&mut lock(&self.state), ticket, move |ops, done| {
            if let Some(active) = lock(&ops.state).inodes.if_active(ino) {
                active.remote.is_drop_blocked |= done.is_err();
            }
            then();
        });
        self.invalidations
            .push_urgent(UrgentInval { ino, data, waiter });
    }

    /// Records that the invalidation for the deferred READ `waiter` has ended, and resumes that.
    pub fn end_urgent_invalidation(&self, ino: InodeNo, waiter: ReqId) {
        if let Some(inode) = lock(&self.state).inodes.get(ino) {
            inode.kernel_cache.note_unqueued();
            if let Some(remote) = inode.remote() {
                remote.is_drop_blocked = false;
            }
        }
        self.note_inode_notified(ino);
        self.resume_reply(waiter);
    }

    /// Records that a READ of `ino` has got data of this `version`.
    pub(super) fn note_read_version(&self, ino: InodeNo, version: u64) {
        if let Some(active) = lock(&self.state).inodes.if_active(ino) {
            active.remote.note_read(version);
        }
    }
}
