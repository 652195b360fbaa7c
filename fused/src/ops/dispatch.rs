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

//! Receives raftd's messages: matches responses with requests, and routes everything else.

use super::request::unexpected_response;
use super::{AsOf, AttrOut, Completion, Ops, Response, Ticket};
use crate::raftd::Reader;
use crate::state::backing::Backing;
use crate::state::latency;
use crate::util::{lock, spawn};
use common::edit::{Edit, Part};
use common::fs::{Attr, FsError, ReqId};
use common::imsg::{Imsg, ImsgError};
use common::msg::{CacheGrant, FsOp, FsRep, FusedToRaftd, RaftdToFused};
use common::{fatal, log_debug};
use nix::errno::Errno;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// Starts the thread that reads one channel from raftd.  When both threads have ended and dropped
/// `asker`, fused asks the parent for new channels.
pub(super) fn start(ops: &Arc<Ops>, mut reader: Reader, asker: impl Send + 'static) {
    let ops = ops.clone();
    spawn("raftd", move || {
        loop {
            match reader.recv_blocking() {
                Ok(Some(imsg)) => dispatch_raftd(&ops, imsg),
                Ok(None) | Err(ImsgError::Truncated) => return drop(asker),
                Err(e) => fatal!(e, "raftd: cannot receive"),
            }
        }
    });
}

/// Passes one message from raftd to its handler, after the ledger has recorded it for a reconnect.
fn dispatch_raftd(ops: &Arc<Ops>, mut imsg: Imsg<RaftdToFused>) {
    let fd = imsg.fd.take();
    ops.control.ledger().note_received(&imsg.msg);
    match imsg.msg {
        RaftdToFused::Accepted { id, attr } => ops.on_accepted(id, attr),
        RaftdToFused::Rep {
            id,
            index,
            result,
            dirs,
            cache,
        } => {
            let data = imsg.frame.get(imsg.bulk_at..).unwrap_or(&[]);
            let cache = if ops.can_recall.load(Ordering::Relaxed) {
                cache
            } else {
                CacheGrant::default()
            };
            ops.on_response(id, AsOf { index, cache }, result, dirs, (fd, data));
        }
        RaftdToFused::InvalInode {
            ino,
            data,
            version,
            index,
        } => ops.inval_inode(ino, data, version, index),
        RaftdToFused::InvalEntry {
            parent,
            name,
            lost,
            index,
        } => ops.inval_entry(parent, &name, lost, index),
        RaftdToFused::DirAttr { attr, index } => lock(&ops.state).cache_dir_attr(attr, index),
        RaftdToFused::LowSpace(low_space) => lock(&ops.state).data.set_low_space(low_space),
        RaftdToFused::HasSnapshots(has_any) => lock(&ops.state).data.set_has_snapshots(has_any),
        RaftdToFused::Progress { id } => lock(&ops.state).inflight.postpone(id, ops.deadline()),
        RaftdToFused::Orphan { ino } => ops.on_orphan(ino),
        RaftdToFused::InvalOwner { ino } => ops.inval_owner(ino),
        RaftdToFused::InvalAll { index } => ops.inval_all(index),
        RaftdToFused::Resumed { index } => ops.on_resumed(index),
        RaftdToFused::SnapshotSlot { slot, id } => lock(&ops.state).set_snapshot_slot(slot, id),
        RaftdToFused::Root(root) => lock(&ops.state).set_root(root),
        RaftdToFused::Lease { until } => {
            lock(&ops.state).locks.set_lease(until);
            ops.end_lease_waits();
        }
        RaftdToFused::ReadLease { until, except } => {
            lock(&ops.state).set_read_lease(until, except, fd);
        }
        RaftdToFused::CacheLease { until } => ops.on_cache_lease(until),
        RaftdToFused::Recall {
            names,
            access,
            contents,
            number,
        } => ops.recall([&names, &access, &contents], number),
        RaftdToFused::AwaitInvalidations { number } => ops.await_invalidations(number),
        RaftdToFused::Backing { ino, file } => {
            let mut state = lock(&ops.state);
            match fd {
                Some(fd) => {
                    let backing = Backing::new(fd, file, None, &ops.checksum_cache);
                    state.inodes.set_backing(ino, backing);
                }
                // raftd has sent none, or fused is at its limit.  Reads then go through raftd.
                None => {
                    state.inodes.drop_backing(ino);
                    state.data.invalidate(ino);
                }
            }
        }
        RaftdToFused::Quorum(quorum) => ops.on_quorum(quorum),
        RaftdToFused::Member(is) => lock(&ops.state).takeover.is_outside_cluster = !is,
        RaftdToFused::AwaitUnlocks { ino, number } => ops.await_unlocks(ino, number),
        RaftdToFused::RecallGuard { ino, wanted } => ops.recall_guard(ino, wanted),
        RaftdToFused::LockLost { ino, owner } => ops.on_lock_lost(ino, owner),
        RaftdToFused::Drain { number, mappings } => ops.on_drain(number, mappings),
        // raftd has lost an acknowledged change.
        RaftdToFused::Lost { ino } => lock(&ops.state).handles.fail(ino, None, FsError::Io),
        RaftdToFused::MeasureLoad { number, query } => ops.measure_load(number, query),
        RaftdToFused::ListDirLocks { number } => ops.list_dir_locks(number),
        RaftdToFused::Uncork => ops.control.uncork(),
        RaftdToFused::Events(notice) => ops.on_event_notice(notice),
        RaftdToFused::GetLatencies => {
            ops.control.send(&FusedToRaftd::Hang(ops.hang_cause()));
            ops.control
                .send(&FusedToRaftd::Fenced(ops.fenced_holders()));
            ops.control.send(&FusedToRaftd::Traffic(latency::traffic()));
            ops.control.send(&FusedToRaftd::Latencies(latency::all()));
        }
    }
}

impl Ops {
    /// Handles `Accepted`: raftd has queued a WRITE or SETATTR but not committed it.  The kernel is
    /// answered now, except for a synchronous write; a later failure is stored for the file.
    pub fn on_accepted(&self, id: ReqId, attr: Option<Attr>) {
        let mut state = lock(&self.state);
        let Some(request) = state.inflight.get(id) else {
            // The request has timed out.
            return;
        };
        match &mut request.completion {
            Completion::Write(_) => self.on_write_accepted(state, id),
            Completion::Setattr(setattr) => {
                // The leader has yet to assign the timestamps, so these attributes get no TTL.
                let attr = attr.unwrap_or_else(|| unexpected_response());
                let reply = setattr.acknowledge();
                if let Some(inode) = state.inodes.get(attr.ino) {
                    inode.record_owner(&attr);
                    inode.kernel_cache.size_bounds.include(attr.size);
                }
                drop(state);
                if let Some(reply) = reply {
                    reply(Ok(AttrOut::uncached(attr)));
                }
            }
            _ => (),
        }
    }

    /// Handles raftd's final response to request `id`.  After a timeout the kernel already has its
    /// error, so this only updates the caches and releases what the operation acquired.
    pub(super) fn on_response(
        &self,
        id: ReqId,
        AsOf { index, cache }: AsOf,
        result: Result<FsRep, FsError>,
        dirs: Vec<Attr>,
        (fd, data): (Option<OwnedFd>, &[u8]),
    ) {
        let mut state = lock(&self.state);
        let ready = state.inflight.note_response(id);
        let Some(request) = state.inflight.remove(id) else {
            let op = state.inflight.take_late(id);
            // A failed operation has changed nothing and has no index.
            if let Some(op) = op.as_ref().filter(|_| result.is_ok()) {
                state.note_local_mutation(op, dirs, index);
            }
            drop(state);
            if let Some(op) = op {
                self.on_late_response(op, result);
            }
            ready.into_iter().for_each(|wake| wake(self));
            return;
        };
        drop(state);
        let deadline = request.deadline;
        let response = Response {
            ticket: Ticket { id, deadline },
            index,
            result,
            dirs,
            cache,
            fd,
            data,
        };
        self.complete(request.completion, response);
        ready.into_iter().for_each(|wake| wake(self));
    }

    /// Runs the completion of a request.  A `Deferred` reply gets here only by timing out.
    pub(super) fn complete(&self, then: Completion, response: Response<'_>) {
        match then {
            Completion::Callback(then) => then(self, response),
            Completion::Write(write) => self.finish_write(*write, response),
            Completion::Setattr(setattr) => self.finish_setattr(*setattr, response),
            Completion::Deferred(then) => then(self, Err(Errno::EIO)),
        }
    }

    /// Releases what the timed-out `op` has acquired, and invalidates what it may have changed.
    fn on_late_response(&self, op: FsOp, result: Result<FsRep, FsError>) {
        if let Some(ino) = result.as_ref().ok().and_then(|rep| op.pinned(rep)) {
            self.release_inode(ino);
        }
        for (parent, name) in op.edit().names() {
            self.invalidate_name(parent, name, None);
            self.invalidate_inode(parent, Some(0));
        }
        if let Edit::Inode(ino, Part::Xattr(_)) = op.edit() {
            lock(&self.state).forget_xattrs(ino);
        }
        if let Ok(FsRep::Written { attr, .. } | FsRep::Attr(attr)) = &result
            && let Some(inode) = lock(&self.state).inodes.get(attr.ino)
        {
            // The pages have missed it like a remote change.
            inode.note_remote_version(attr.data_version);
        }
        if let Some(ino) = op.edit().inode() {
            self.invalidate_inode(ino, op.edit().written_file().map(|_| 0));
            self.advance_pages(&mut lock(&self.state), ino);
        }
        if let (FsOp::Lock { ino, owner, .. }, Ok(_)) = (op, result) {
            self.on_late_lock(ino, owner);
        }
    }

    /// Handles raftd's report that the node has gained or lost its quorum.
    pub fn on_quorum(&self, quorum: bool) {
        let mut state = lock(&self.state);
        state.quorum = quorum;
        state.attrs.barriers.is_cut_off = false;
        drop(state);
        self.end_lease_waits();
        if quorum {
            self.announce_postponed_closes();
        }
        let what = if quorum { "quorum" } else { "no quorum" };
        log_debug!("mount {}: {what}", self.mount.point.display());
    }
}
