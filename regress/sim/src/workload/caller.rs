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

//! A program that uses one client.  It collects its operations for the history, and fails the seed
//! on an error that nothing explains.

use super::Workload;
use super::history::{History, now};
use crate::check::Moment;
use crate::check::linearize::Event;
use crate::client::{Client, Error, Reply, Result};
use crate::coverage::has_lost_changes;
use crate::host::Holding;
use crate::kernel;
use crate::report::count;
use crate::tuning::has_small_disks;
use common::fs::{Attr, FsError, InodeNo, SetAttr, SetTime};
use common::msg::{FsOp, FsRep};
use std::cell::Cell;
use std::fmt::Debug;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// raftd's deadline for a request may be this much earlier than the client's.
const DEADLINE_ROUNDING: Duration = Duration::from_millis(2);

/// The count of changes that the log has refused because their service was lost.
pub const FENCED: &str = "service: change of a former holder refused";

pub struct Caller<'a> {
    pub workload: &'a Workload,
    pub client: Arc<Client>,
    /// When it was created, in true time.
    since: Duration,
    /// The events that are not in the workload's history yet.
    pub history: History,
    /// Its changes may be acknowledged before their commit, so errors may report their loss.
    pub is_ahead: bool,
    /// The last ENOSPC or EDQUOT that a small disk explains.
    pub refusal: Cell<Option<FsError>>,
    /// The grant whose volume it uses.
    pub holding: Option<Arc<Holding>>,
}

pub fn attr_of(reply: FsRep) -> Attr {
    match reply {
        FsRep::Attr(attr) | FsRep::Entry { attr, .. } | FsRep::Opened { attr, .. } => attr,
        FsRep::Written { attr, .. } => attr,
        reply => fail!("protocol: reply without attributes: {reply:?}"),
    }
}

/// A truncation, or without a size only a change of the modification time.
pub fn setattr(ino: InodeNo, size: Option<u64>) -> FsOp {
    let set = SetAttr {
        size,
        mtime: Some(SetTime::Now),
        ..SetAttr::default()
    };
    FsOp::Setattr {
        ino,
        set,
        early: false,
        owner: None,
    }
}

/// A lookup of `path` after a read barrier.
pub fn walk(dir: InodeNo, path: &str) -> FsOp {
    let names = path.split('/').filter(|name| !name.is_empty());
    let names = names.map(Vec::from).collect();
    FsOp::Walk { dir, names }
}

impl<'a> Caller<'a> {
    pub fn new(workload: &'a Workload, client: &Arc<Client>) -> Caller<'a> {
        Caller {
            workload,
            client: client.clone(),
            since: kernel::now(),
            history: History::default(),
            is_ahead: false,
            refusal: Cell::new(None),
            holding: None,
        }
    }

    pub fn call(&self, op: FsOp) -> Result<FsRep> {
        self.call_for_data(op).map(|(reply, _)| reply)
    }

    pub fn call_for_data(&self, op: FsOp) -> Reply {
        let deadline = Instant::now() + self.client.conf.timeout;
        let reply = self.client.wait(self.client.start(op.clone()));
        let is_due = Instant::now() + DEADLINE_ROUNDING >= deadline;
        let is_read = matches!(op, FsOp::Read { .. } | FsOp::ListTree { .. });
        let is_removal = matches!(op, FsOp::Unlink { .. } | FsOp::Rmdir { .. });
        reply.map_err(|e| match e {
            Error::Fs(e @ (FsError::NoSpace | FsError::Quota)) if is_read || is_removal => {
                self.unexpected(e, &op)
            }
            // raftd ends a wait for an unverified block with EIO, at the same time as the client.
            Error::Fs(FsError::Io) if is_due && is_read => Error::Indeterminate,
            Error::Fs(FsError::Io) if self.may_depend_on_loss(&op) => Error::Indeterminate,
            e => self.classify_request(e, &op),
        })
    }

    /// A pending snapshot fails with the changes that an "ahead" mount of its node has lost.
    fn may_depend_on_loss(&self, op: &FsOp) -> bool {
        if !matches!(op, FsOp::OpenSnapshot(_)) || self.client.is_interrupted() {
            return false;
        }
        // raftd replies before it logs the loss.
        sleep(Duration::from_millis(100));
        has_lost_changes(self.client.host.index)
    }

    pub fn classify_request(&self, error: Error, op: &FsOp) -> Error {
        if op.is_mutation() {
            return self.classify_change(error, op);
        }
        self.classify(error, op)
    }

    /// Like `classify`, for a change, which a node refuses if it has lost a lock to a rival.  A volume
    /// refuses it only after the end of its lease.
    pub fn classify_change(&self, error: Error, op: &impl Debug) -> Error {
        let is_former = self
            .holding
            .as_ref()
            .is_some_and(|it| !it.is_within_lease());
        if error == Error::Fs(FsError::Io) && is_former && !self.may_fail_partly() {
            count(FENCED);
            return Error::NotExecuted;
        }
        let is_fenced = error == Error::Fs(FsError::Io)
            && self.holding.is_none()
            && self
                .workload
                .has_lost_to_rival(self.client.host.index, self.since);
        if is_fenced && !self.may_fail_partly() {
            count("client: change refused after a loss to a rival");
            return Error::NotExecuted;
        }
        self.classify(error, op)
    }

    /// Whether an EIO can have a cause that leaves the result unknown.
    fn may_fail_partly(&self) -> bool {
        self.workload.has_disk_faults.load(Ordering::Relaxed)
            || self.is_ahead
            || self.client.is_interrupted()
    }

    /// Translates EIO, ENOSPC, EDQUOT and EXDEV, which the models do not have, where they are permitted.
    pub fn classify(&self, error: Error, op: &impl Debug) -> Error {
        let has_disk_faults = self.workload.has_disk_faults.load(Ordering::Relaxed);
        let has_quotas = self.workload.has_quotas.load(Ordering::Relaxed);
        match error {
            Error::Fs(FsError::CrossTree) if has_quotas => Error::NotExecuted,
            Error::Fs(FsError::Io) if self.may_fail_partly() => Error::Indeterminate,
            Error::Fs(e @ (FsError::NoSpace | FsError::Quota)) if has_small_disks() => {
                self.refusal.set(Some(e));
                Error::NotExecuted
            }
            Error::Fs(FsError::NoSpace) if has_disk_faults => Error::NotExecuted,
            Error::Fs(e @ (FsError::Io | FsError::NoSpace)) => self.unexpected(e, op),
            _ => error,
        }
    }

    pub fn unexpected(&self, error: FsError, op: &impl Debug) -> ! {
        fail!("unexpected error: {error}: {}: {op:?}", self.client.name)
    }

    /// Makes the inode of a permanent path known to the client, unless it already is.
    pub fn resolve(&self, path: &str, ino: InodeNo) -> Result {
        if self.client.knows(ino) {
            return Ok(());
        }
        match self.call(walk(InodeNo::ROOT, path)).map(attr_of) {
            Ok(attr) if attr.ino == ino => Ok(()),
            Err(e @ (Error::NotExecuted | Error::Indeterminate)) => Err(e),
            found => fail!(
                "durability: {}: {path}: was inode {ino}: {found:?}",
                self.client.name
            ),
        }
    }

    /// An operation that began at `start`, and has just completed unless it is indeterminate.
    pub fn event<Op>(&self, start: Moment, is_complete: bool, op: Op) -> Event<Op> {
        if !is_complete {
            count("client: indeterminate mutation");
        }
        Event {
            client: self.client.name.clone(),
            start,
            end: is_complete.then(now),
            after: None,
            op,
        }
    }

    pub fn publish(&mut self) {
        self.workload.history().append(&mut self.history);
    }
}

impl Drop for Caller<'_> {
    fn drop(&mut self) {
        self.publish();
    }
}
