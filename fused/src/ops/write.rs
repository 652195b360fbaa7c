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

//! WRITE, FLUSH and FSYNC.

use super::errno::{errno, errno_to};
use super::request::unexpected;
use super::At;
use super::{Answer, Then};
use super::{Caller, Ops, Reply, State, Wake};
use crate::raftd::{Lane, SMALL};
use crate::state::handle::Cut;
use crate::state::Keeper;
use crate::util::lock;
use common::fs::{Cred, Fh, FsError, InodeNo, KillPriv, FILE_MAX, IO_MAX};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use common::sys::file::O_DIRECT;
use nix::errno::Errno;
use std::ops::Range;
use std::sync::atomic::Ordering;
use std::sync::MutexGuard;
use std::time::Instant;

/// So much may be answered at once and not be applied; beyond, the answer
/// waits for raftd.
const QUICK_MAX: u64 = 1 << 20;

pub struct Write<'a> {
    pub at: At,
    pub data: &'a [u8],
    /// O_APPEND, O_SYNC, O_DSYNC, O_DIRECT.
    pub flags: i32,
    /// From a mapping: handle and caller are the kernel's guess.
    pub mapped: bool,
    pub kill_priv: KillPriv,
}

/// A WRITE under way; `reply` is gone once the kernel has it.
pub struct Writing {
    ino: InodeNo,
    fh: Option<Fh>,
    offset: u64,
    pub(super) len: u32,
    append: bool,
    direct: bool,
    pub(super) sync: bool,
    /// Went over the control lane.
    quick: bool,
    pub(super) reply: Option<Reply<u32>>,
}

impl Writing {
    /// Of which inode, and how far, as the kernel has it.
    pub(super) fn range(&self) -> (InodeNo, u64) {
        (self.ino, self.offset.saturating_add(u64::from(self.len)))
    }
}

/// Each one alone takes raftd a while, and others may wait for all of them.
fn quick_cost(len: u32) -> u64 {
    u64::from(len) + 1024
}

impl State {
    /// Whether the kernel is answered only when the write is applied.  From a
    /// mapping nobody waits for the answer; and if that is an error, the kernel
    /// tells all that call msync(2) or fsync(2), by whatever descriptor.  And
    /// where nobody has the file open to write, nobody could be told later.
    fn is_sync(&self, write: &Write<'_>) -> bool {
        let asked = write.flags & (libc::O_SYNC | libc::O_DSYNC) != 0;
        let handle = self.handles.get(write.at.fh);
        match handle.filter(|handle| handle.ino == write.at.ino) {
            Some(handle) => asked || write.mapped || handle.sync,
            None => asked || write.mapped || !self.handles.is_written(write.at.ino),
        }
    }

    fn fsync_error(&mut self, fh: Fh) -> Option<FsError> {
        self.handles.take_error(fh)
    }

    /// Linux asks at each close of a copy of the descriptor, and so for a program
    /// that was started from this one and knows nothing of the file.
    fn close_error(&mut self, fh: Fh) -> Option<FsError> {
        match self.keeper {
            Keeper::Kernel => self.handles.error(fh),
            Keeper::Fused => self.handles.take_error(fh),
        }
    }
}

impl Ops {
    pub fn write(&self, cred: Cred, write: Write<'_>, reply: Reply<u32>) {
        let deadline = self.deadline();
        let At { ino, fh, offset } = write.at;
        let end = offset.saturating_add(write.data.len() as u64);
        if end > FILE_MAX {
            return reply(Err(Errno::EFBIG));
        }
        if write.data.len() > IO_MAX {
            return reply(Err(Errno::EINVAL));
        }
        if !self.wait_room(deadline) {
            return self.refuse_write(&write, FsError::Io, reply);
        }
        let mut state = lock(&self.state);
        let append = write.flags & libc::O_APPEND != 0 && !write.mapped;
        let op = FsOp::Write {
            ino,
            offset,
            len: write.data.len() as u32,
            append,
            kill_priv: write.kill_priv,
            sync: state.is_sync(&write),
        };
        let failed = match write.mapped {
            // Its handle is any that can write.
            true => None,
            false => {
                let unpaged = write.flags & O_DIRECT != 0;
                let handles = &mut state.handles;
                handles.write_error(fh, offset, write.data.len(), unpaged)
            }
        };
        if let Some(e) = failed.or_else(|| state.refuse(&self.mount, &op)) {
            drop(state);
            return self.refuse_write(&write, e, reply);
        }
        self.send_write(state, cred, (op, write), deadline, reply);
    }

    /// What a mapping holds and the tree will not must not be shown, nor written
    /// back with the rest of its page some day.
    fn refuse_write(&self, write: &Write<'_>, e: FsError, reply: Reply<u32>) {
        if write.mapped {
            let ino = write.at.ino;
            if let Some(inode) = lock(&self.state).inodes.get(ino) {
                inode.version = None;
            }
            self.stale_inode(ino, Some(0));
        }
        reply(Err(errno(e)));
    }

    fn send_write(
        &self,
        mut state: MutexGuard<'_, State>,
        cred: Cred,
        (op, write): (FsOp, Write<'_>),
        deadline: Instant,
        reply: Reply<u32>,
    ) {
        let At { ino, fh, offset } = write.at;
        let FsOp::Write {
            len, append, sync, ..
        } = op
        else {
            unexpected();
        };
        let direct = !write.mapped && state.handles.get(fh).is_some_and(|h| h.direct);
        let late = state.requests.is_late(ino);
        let busy = state.inodes.get_or_new(ino).busy();
        let quick = busy.quick > 0 || (write.data.len() <= SMALL && !late);
        busy.quick += u32::from(quick);
        let at_once = quick && !sync && !append && !state.short && state.quick_bytes <= QUICK_MAX;
        state.quick_bytes += if quick { quick_cost(len) } else { 0 };
        let (now, later) = match at_once {
            true => (Some(reply), None),
            false => (None, Some(reply)),
        };
        let writing = Writing {
            ino,
            fh: (!write.mapped).then_some(fh),
            offset,
            len,
            append,
            direct,
            sync,
            quick,
            reply: later,
        };
        let (_, end) = writing.range();
        let then = Then::Write(Box::new(writing));
        let id = self.register(&mut state, deadline, &op, then);
        let range = offset..if append { u64::MAX } else { end };
        let inode = state.inodes.get_or_new(ino);
        inode.clear(true);
        inode.given.changes(Instant::now());
        if !direct {
            inode.given.page(end);
        }
        if at_once {
            inode.grow(end);
        }
        inode.busy().pending.begin(id, range);
        drop(state);
        let req = FusedToRaftd::Req { id, cred, op };
        let lane = if quick { &self.control } else { &self.bulk };
        lane.send_with(&req, write.data);
        if let Some(reply) = now {
            reply(Ok(len));
        }
    }

    /// Notes what the kernel, told of an error, may do next.
    pub fn write_refused(&self, at: At, len: u64, flags: i32, pid: u32, error: Errno) {
        let mut state = lock(&self.state);
        let told = state.told_size(at.ino);
        let size = match flags & libc::O_APPEND {
            0 => told,
            _ => at.offset,
        };
        if at.offset.saturating_add(len) > size {
            let unpaged = flags & O_DIRECT != 0;
            let cut = Cut {
                pid,
                size,
                told,
                error,
            };
            state.handles.write_refused(at.fh, cut, unpaged);
        }
    }

    /// Of the changes of an inode whose time is over some may still be on their
    /// way in the bulk lane, and nothing that comes later may overtake them.
    pub(super) fn lane_of(&self, state: &State, ino: InodeNo) -> &Lane {
        match state.requests.is_late(ino) {
            true => &self.bulk,
            false => &self.control,
        }
    }

    /// Holds a WRITE back while too much waits for raftd; but the last reader
    /// of the device always goes on, so that everything else is served.
    fn wait_room(&self, deadline: Instant) -> bool {
        if self.bulk.has_room() {
            return true;
        }
        let parked = self.parked.fetch_add(1, Ordering::Relaxed) + 1;
        let room = parked >= self.readers || self.bulk.wait_room(deadline);
        self.parked.fetch_sub(1, Ordering::Relaxed);
        room
    }

    /// A WRITE is applied, or never will be.
    pub(super) fn written(&self, writing: Writing, answer: Answer<'_>) {
        debug_assert!(!writing.sync || writing.reply.is_some(), "acked early");
        let ino = writing.ino;
        let mut state = lock(&self.state);
        let mut ready = Vec::new();
        if let Some(busy) = state.inodes.if_busy(ino) {
            busy.quick -= u32::from(writing.quick);
            ready = busy.pending.end(answer.id);
        }
        if writing.quick {
            state.quick_bytes -= quick_cost(writing.len);
        }
        let (offset, attr) = match answer.result {
            Ok(FsRep::Written { offset, attr }) => (offset, attr),
            Ok(_) => unexpected(),
            Err(e) => {
                let reply = writing.reply.map(errno_to);
                return self.change_failed(state, ino, writing.fh, e, reply, ready);
            }
        };
        let inode = state.inodes.get_or_new(ino);
        inode.version = Some(attr.data_version);
        let killed = inode.note(&attr, answer.index);
        inode.grow(writing.offset.saturating_add(u64::from(writing.len)));
        inode.given.changes(Instant::now());
        // Pages that were filled by another way before these bytes were there.
        let from = offset.min(writing.offset);
        let beside = writing.direct && inode.given.has_pages(from);
        state.inodes.tidy(ino);
        state.changed(ino, Some(&attr), answer.index);
        let moved = beside || (writing.append && offset != writing.offset);
        if moved {
            self.drop_inode(&mut state, ino, Some(from));
        }
        drop(state);
        ready.into_iter().for_each(|wake| wake(self));
        if killed {
            self.stale_inode(ino, None);
        }
        let Some(reply) = writing.reply else {
            return;
        };
        let len = writing.len;
        match moved && writing.direct {
            // A write through the pages holds them locked: dropping them has
            // to wait for its answer, not the other way round.
            false => reply(Ok(len)),
            true => self.after_invalidation(ino, answer.id, answer.deadline, move |_, _| {
                reply(Ok(len));
            }),
        }
    }

    /// A change of an inode has failed.  If the kernel has had its answer, the
    /// handle keeps the error, and what the kernel believes is wrong.
    pub(super) fn change_failed(
        &self,
        mut state: MutexGuard<'_, State>,
        ino: InodeNo,
        fh: Option<Fh>,
        error: FsError,
        reply: Option<Box<dyn FnOnce(Errno) + Send>>,
        ready: Vec<Wake>,
    ) {
        if reply.is_none() {
            state.handles.fail(ino, fh, error);
        }
        if let Some(inode) = state.inodes.get(ino) {
            inode.version = None;
        }
        state.inodes.tidy(ino);
        drop(state);
        self.stale_inode(ino, Some(0));
        ready.into_iter().for_each(|wake| wake(self));
        if let Some(reply) = reply {
            reply(errno(error));
        }
    }

    /// Waits.
    pub(super) fn after_pending(&self, ino: InodeNo, range: Option<Range<u64>>, wake: Wake) {
        let waits = lock(&self.state).inodes.wait_pending(ino, range, wake);
        match waits {
            Err(wake) => wake(self),
            Ok(()) => self.hurry(ino),
        }
    }

    /// raftd lets wait what nobody waits for: somebody does now.
    pub(super) fn hurry(&self, ino: InodeNo) {
        self.ask(Cred::default(), FsOp::Settle { ino }, |_, _| ());
    }

    /// Answered when no change that this mount made to the inode is under way
    /// any more, or all counts as agreed; unless the handle cannot have made one, and
    /// `owner` has no lock of it.
    pub fn flush(
        &self,
        Caller { cred, pid }: Caller,
        ino: InodeNo,
        fh: Fh,
        owner: u64,
        reply: Reply<()>,
    ) {
        self.ends_looking(pid, ino);
        let mut state = lock(&self.state);
        let pending = state.inodes.has_pending(ino);
        let locked = state.locks.has(ino, owner);
        let settles = state.handles.get(fh).is_none_or(|handle| handle.settles);
        state.handles.closing(fh);
        drop(state);
        if locked {
            return self.unlock_owner(ino, owner, move |ops| {
                ops.settle(ino, fh, State::close_error, Ok(()), reply);
            });
        }
        if !settles || self.mount.async_close {
            let failed = lock(&self.state).close_error(fh);
            return reply(failed.map_or(Ok(()), |e| Err(errno(e))));
        }
        if !pending {
            return self.settle(ino, fh, State::close_error, Ok(()), reply);
        }
        // raftd lets wait what nobody waits for.
        self.ask(cred, FsOp::Close { ino }, move |ops, answer| {
            if matches!(answer.result, Ok(FsRep::Foreseen)) {
                let failed = lock(&ops.state).close_error(fh);
                return reply(failed.map_or(Ok(()), |e| Err(errno(e))));
            }
            let result = answer.result.map(drop);
            ops.settle(ino, fh, State::close_error, result, reply);
        });
    }

    fn settle(
        &self,
        ino: InodeNo,
        fh: Fh,
        error: fn(&mut State, Fh) -> Option<FsError>,
        result: Result<(), FsError>,
        reply: Reply<()>,
    ) {
        let done: Wake = Box::new(move |ops| {
            let failed = error(&mut lock(&ops.state), fh);
            let result = failed.map_or(result, Err);
            reply(result.map_err(errno));
        });
        let waits = lock(&self.state).inodes.wait_pending(ino, None, done);
        if let Err(done) = waits {
            done(self);
        }
    }

    pub fn fsync(&self, cred: Cred, ino: InodeNo, fh: Fh, reply: Reply<()>) {
        self.ask(cred, FsOp::Fsync { ino }, move |ops, answer| {
            ops.settle(ino, fh, State::fsync_error, answer.result.map(drop), reply);
        });
    }

    /// Matters only with `ahead yes`: otherwise a name is committed when its call returns.
    pub fn fsyncdir(&self, cred: Cred, ino: InodeNo, reply: Reply<()>) {
        self.ask_done(cred, FsOp::Fsync { ino }, reply);
    }
}
