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

//! fused's side of the protocol: unanswered requests, pins and locks, and their resumption on a
//! new connection.  It follows raftd/ledger.rs, ops/{reconnect,outage,drain}.rs and
//! ops/locks/unlock.rs in fused.

use super::read_lease::OpenCache;
use super::{Error, Pending, Reply};
use crate::kernel;
use crate::random::chance;
use crate::report::count;
use crate::time::boottime;
use common::fs::{Attr, Cred, FsError, InodeNo, ReqId};
use common::imsg::ImsgWriter;
use common::lock::LockRange;
use common::msg::{CacheGrant, ChannelKind, Claim, FsOp, FsRep, FusedToRaftd, RaftdToFused};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::ops::Range;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// An inode and a lock owner.
type Owner = (InodeNo, u64);

struct Request {
    op: FsOp,
    data: Vec<u8>,
    /// When it was first sent, on the boot clock.
    sent: Option<Duration>,
    /// It has been sent on more than one connection.
    is_repeated: bool,
    /// None after a timeout.
    caller: Option<SyncSender<Reply>>,
    grant: Arc<OnceLock<(CacheGrant, u64)>>,
}

impl Request {
    /// Whether it is a change that has timed out, and may still take effect.
    fn is_late(&self) -> bool {
        self.op.is_mutation() && self.caller.is_none()
    }
}

/// A Drain that has not been answered.
struct Drain {
    number: u64,
    /// The changes that preceded it.
    changes: Vec<ReqId>,
    /// The losses that it completes.
    lost: BTreeSet<Owner>,
}

#[derive(Default)]
pub struct Protocol {
    name: String,
    /// The user of all requests.
    pub uid: u32,
    /// The control and bulk channels; only one for dfsctl, and none between connections.
    writers: Vec<ImsgWriter<FusedToRaftd>>,
    is_resumed: bool,
    is_closed: bool,
    /// Replies are discarded until the connection ends.
    pub drops_replies: bool,
    last_id: u64,
    requests: BTreeMap<ReqId, Request>,
    pub known: BTreeSet<InodeNo>,
    pins: BTreeMap<InodeNo, u32>,
    /// The owners that have requested a lock, each with the log index of its grant.
    owners: BTreeMap<Owner, Option<u64>>,
    /// The owners whose Unlock waits for other requests.
    unlocking: BTreeSet<Owner>,
    /// The owners that have lost their locks since the last drain.
    lost: BTreeSet<Owner>,
    drains: Vec<Drain>,
    /// The unanswered Unlock requests that were sent behind writes.
    behind_writes: BTreeMap<ReqId, Owner>,
    /// The end of the lease on the boot clock, and the true time of each renewal.
    lease: Duration,
    pub renewals: Vec<Duration>,
    open_cache: OpenCache,
    /// The number of recalls so far, and of other events that have ended grants.
    pub recalls: u64,
    /// The data versions of the files that this connection has invalidated whole before Resumed.
    pub first_versions: BTreeMap<InodeNo, u64>,
}

impl Protocol {
    pub fn new(name: String) -> Protocol {
        Protocol {
            name,
            ..Protocol::default()
        }
    }

    fn cred(&self) -> Cred {
        Cred {
            uid: self.uid,
            gid: 0,
        }
    }

    pub fn connect(&mut self, writers: Vec<ImsgWriter<FusedToRaftd>>, is_mount: bool) {
        self.drop_abandoned(|_| true);
        self.writers = writers;
        self.is_resumed = !is_mount;
        if is_mount {
            self.notify(FusedToRaftd::Claims(self.claims()));
            self.retry(false);
            self.notify(FusedToRaftd::Resume);
        }
    }

    pub fn disconnect(&mut self) {
        self.is_resumed = false;
        self.drops_replies = false;
        self.first_versions.clear();
        self.open_cache = OpenCache::default();
        for writer in take(&mut self.writers) {
            let _ = writer.shutdown();
        }
    }

    /// Ends the client, and fails its present and future requests.
    pub fn close(&mut self) {
        self.disconnect();
        self.is_closed = true;
        self.owners.clear();
        for id in Vec::from_iter(self.requests.keys().copied()) {
            self.abandon(id);
        }
    }

    fn claims(&self) -> Vec<Claim> {
        let known = self.known.iter().map(|&ino| Claim::Known(ino));
        let pins = self.pins.iter().map(|(&ino, &n)| Claim::Pinned(ino, n));
        let lost = self
            .lost
            .iter()
            .map(|&(ino, owner)| Claim::LostLock { ino, owner });
        let owners = self
            .owners
            .iter()
            .map(|(&owner, grant)| (owner, grant.is_some()));
        let waiting = self.unlocking.iter().map(|&owner| (owner, true));
        let sent = self.requests.values().filter_map(|r| match r.op {
            FsOp::Unlock { ino, owner, .. } => Some(((ino, owner), false)),
            _ => None,
        });
        let owners = owners.chain(waiting).chain(sent);
        let locks = owners.map(|((ino, owner), holds)| Claim::Lock { ino, owner, holds });
        let behind = self.behind_writes.values();
        let locks = locks.chain(behind.map(|&(ino, owner)| Claim::Unlocking { ino, owner }));
        known
            .chain(lost)
            .chain(locks)
            .chain(pins)
            .chain([Claim::Gates])
            .collect()
    }

    /// Repeats the requests that wait out an outage if `held`, and otherwise those that do not.
    fn retry(&mut self, held: bool) {
        let mut requests = take(&mut self.requests);
        for (&id, request) in requests.iter_mut().filter(|(_, r)| r.op.is_held() == held) {
            request.is_repeated = request.sent.is_some();
            if request.is_repeated && held {
                count("client: mutation repeated after a restart");
            }
            let retry = FusedToRaftd::Retry {
                id,
                cred: self.cred(),
                op: request.op.clone(),
                sent: *request.sent.get_or_insert_with(boottime),
            };
            self.write(retry, &request.data, ChannelKind::Control);
        }
        self.requests = requests;
    }

    fn write(&mut self, msg: FusedToRaftd, data: &[u8], channel: ChannelKind) {
        let writer = match channel {
            ChannelKind::Control => self.writers.first_mut(),
            ChannelKind::Bulk => self.writers.last_mut(),
        };
        if let Some(writer) = writer {
            writer.compose(&msg, 0, None, data).expect("compose");
        }
        self.flush();
    }

    /// Errors are ignored, because the receiving thread notices the end of the connection.
    pub fn flush(&mut self) {
        for writer in &mut self.writers {
            let _ = writer.write();
        }
    }

    pub fn notify(&mut self, msg: FusedToRaftd) {
        self.write(msg, &[], ChannelKind::Control);
    }

    pub fn request(&mut self, op: FsOp, data: Vec<u8>, channel: ChannelKind) -> Pending {
        self.last_id += 1;
        let id = ReqId(self.last_id);
        let (caller, reply) = sync_channel(1);
        if let FsOp::Lock { ino, owner, .. } = op {
            self.owners.entry((ino, owner)).or_default();
        }
        let may_send = !self.writers.is_empty() && (self.is_resumed || !op.is_held());
        let grant = Arc::new(OnceLock::new());
        let request = Request {
            op: op.clone(),
            data,
            sent: may_send.then(boottime),
            is_repeated: false,
            caller: Some(caller),
            grant: grant.clone(),
        };
        if may_send {
            self.write(
                FusedToRaftd::Req {
                    id,
                    cred: self.cred(),
                    op,
                },
                &request.data,
                channel,
            );
        }
        self.requests.insert(id, request);
        if self.is_closed {
            self.abandon(id);
        }
        Pending { id, reply, grant }
    }

    /// Fails a request unless it has been answered.  It will not be sent again.
    pub fn abandon(&mut self, id: ReqId) {
        if let Some(request) = self.requests.get_mut(&id) {
            let error = request
                .sent
                .map_or(Error::NotExecuted, |_| Error::Indeterminate);
            if let Some(caller) = request.caller.take() {
                let _ = caller.send(Err(error));
            }
        }
    }

    /// Ends the abandoned requests that the present connection has not got.
    fn drop_abandoned(&mut self, is_unsent: fn(&FsOp) -> bool) {
        self.requests
            .retain(|_, r| r.caller.is_some() || !is_unsent(&r.op));
        self.send_deferred();
    }

    pub fn release(&mut self, ino: InodeNo) {
        match self.pins.get_mut(&ino) {
            Some(count @ 2..) => *count -= 1,
            _ => drop(self.pins.remove(&ino)),
        }
        self.send_release(ino);
    }

    fn send_release(&mut self, ino: InodeNo) {
        self.last_id += 1;
        let id = ReqId(self.last_id);
        let op = FsOp::Release { ino };
        self.notify(FusedToRaftd::Req {
            id,
            cred: self.cred(),
            op,
        });
    }

    pub fn unlock(&mut self, ino: InodeNo, owner: u64) {
        if self.owners.remove(&(ino, owner)).is_none() {
            return;
        }
        // Writes under a lock use the control channel.
        let may_follow = self.is_resumed && !self.requests.values().any(Request::is_late);
        if may_follow && self.has_writes(ino) {
            count("op: unlock behind a write");
            let id = self.send_unlock(ino, owner);
            self.behind_writes.insert(id, (ino, owner));
        } else {
            self.unlocking.insert((ino, owner));
            self.send_deferred();
        }
    }

    fn send_unlock(&mut self, ino: InodeNo, owner: u64) -> ReqId {
        let range = LockRange::ALL;
        let awaited = chance(0.5);
        let op = FsOp::Unlock {
            ino,
            owner,
            range,
            awaited,
        };
        self.request(op, Vec::new(), ChannelKind::Control).id
    }

    pub fn open_cached(&self, ino: InodeNo) -> Option<Attr> {
        let changes = |r: &Request| match r.op {
            FsOp::Write { ino: of, .. } | FsOp::Setattr { ino: of, .. } => of == ino,
            _ => false,
        };
        let is_pending = self.requests.values().any(changes);
        self.open_cache
            .open(ino, boottime())
            .filter(|_| !is_pending && !self.drops_replies)
    }

    fn has_writes(&self, ino: InodeNo) -> bool {
        let is_write = |r: &Request| matches!(r.op, FsOp::Write { ino: of, .. } if of == ino);
        self.requests.values().any(is_write)
    }

    /// Sends each Unlock and Drained that is due.  An Unlock waits for the writes of its inode, and
    /// for the changes of any file that have timed out.
    fn send_deferred(&mut self) {
        for (ino, owner) in take(&mut self.unlocking) {
            if self.has_writes(ino) || self.requests.values().any(Request::is_late) {
                self.unlocking.insert((ino, owner));
            } else {
                self.send_unlock(ino, owner);
            }
        }
        for drain in take(&mut self.drains) {
            let number = drain.number;
            if drain
                .changes
                .iter()
                .any(|id| self.requests.contains_key(id))
            {
                self.drains.push(drain);
            } else {
                self.lost.retain(|owner| !drain.lost.contains(owner));
                self.notify(FusedToRaftd::Drained { number });
            }
        }
    }

    fn begin_drain(&mut self, number: u64, mappings: bool) {
        let changes = self.requests.iter().filter(|(_, r)| r.op.is_mutation());
        let changes = Vec::from_iter(changes.map(|(id, _)| *id));
        if !changes.is_empty() {
            count("client: drain waits for changes");
        }
        // Only a drain of the mappings ends a loss.
        let lost = self.lost.iter().copied().filter(|_| mappings).collect();
        self.drains.push(Drain {
            number,
            changes,
            lost,
        });
        self.send_deferred();
    }

    pub fn holds_lock(&self, ino: InodeNo, owner: u64) -> bool {
        self.grant_index(ino, owner).is_some()
    }

    pub fn grant_index(&self, ino: InodeNo, owner: u64) -> Option<u64> {
        *self.owners.get(&(ino, owner))?
    }

    pub fn has_lease(&self) -> bool {
        self.is_resumed && boottime() < self.lease
    }

    pub fn dispatch(&mut self, msg: RaftdToFused, fd: Option<OwnedFd>, data: Vec<u8>) {
        let is_change = |id| self.requests.get(id).is_some_and(|r| r.op.is_mutation());
        let is_own_change = matches!(&msg, RaftdToFused::Rep { id, .. } if is_change(id));
        self.open_cache.note(&msg, fd, is_own_change);
        match msg {
            RaftdToFused::Rep { .. } if self.drops_replies => {}
            RaftdToFused::Rep {
                id,
                index,
                result,
                cache,
                ..
            } => self.complete(id, index, result, data, cache),
            RaftdToFused::Resumed { index } => {
                trace!("{}: resumed at index {index}", self.name);
                self.drop_abandoned(FsOp::is_held);
                self.retry(true);
                self.notify(FusedToRaftd::Retried);
                self.is_resumed = true;
            }
            RaftdToFused::InvalInode {
                ino,
                data: Some(Range { start: 0, .. }),
                version,
                ..
            } if !self.is_resumed => {
                self.first_versions.insert(ino, version);
            }
            RaftdToFused::Lease { until } if until > self.lease => {
                self.lease = until;
                self.renewals.push(kernel::now());
            }
            RaftdToFused::LockLost { ino, owner } => {
                trace!("{}: inode {ino}: owner {owner}: lock lost", self.name);
                count("client: lock lost");
                self.owners.remove(&(ino, owner));
                self.lost.insert((ino, owner));
            }
            RaftdToFused::Drain { number, mappings } => self.begin_drain(number, mappings),
            RaftdToFused::Orphan { ino } => self.send_release(ino),
            RaftdToFused::AwaitInvalidations { number } => {
                self.notify(FusedToRaftd::Invalidated { number })
            }
            RaftdToFused::AwaitUnlocks { number, .. } => {
                self.notify(FusedToRaftd::Unlocked { number });
            }
            RaftdToFused::GetLatencies => self.notify(FusedToRaftd::Latencies(Box::default())),
            RaftdToFused::ListDirLocks { number } => {
                let locks = Vec::new();
                self.notify(FusedToRaftd::DirLocks { number, locks });
            }
            // The others concern caches, and writes that are acknowledged before their reply.
            _ => {}
        }
    }

    fn complete(
        &mut self,
        id: ReqId,
        index: u64,
        result: Result<FsRep, FsError>,
        data: Vec<u8>,
        grant: CacheGrant,
    ) {
        let Some(request) = self.requests.remove(&id) else {
            fail!(
                "protocol: {}: request {id}: second reply: {result:?}",
                self.name
            );
        };
        self.behind_writes.remove(&id);
        request.grant.get_or_init(|| (grant, self.recalls));
        if let Ok(reply) = &result {
            self.note_success(&request, index, reply);
        }
        let reply = result.map(|reply| (reply, data)).map_err(|e| match e {
            FsError::TimedOut => Error::Indeterminate,
            FsError::Io | FsError::NoQuorum if request.is_repeated => Error::Indeterminate,
            FsError::NoQuorum => Error::NotExecuted,
            e => Error::Fs(e),
        });
        if let Some(caller) = request.caller {
            let _ = caller.send(reply);
        }
        self.send_deferred();
    }

    /// Records the inode, pin or lock in a reply, and gives it up if the caller has gone.
    fn note_success(&mut self, request: &Request, index: u64, reply: &FsRep) {
        if let FsRep::Attr(attr) | FsRep::Entry { attr, .. } = reply {
            self.known.insert(attr.ino);
        }
        match (request.op.pinned(reply), &request.caller) {
            (Some(ino), Some(_)) => *self.pins.entry(ino).or_default() += 1,
            (Some(ino), None) => self.send_release(ino),
            (None, _) => {}
        }
        if let FsOp::Lock { ino, owner, .. } = request.op {
            self.owners.insert((ino, owner), Some(index));
            if request.caller.is_none() {
                self.unlock(ino, owner);
            }
        }
    }
}
