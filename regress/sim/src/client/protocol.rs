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
//! new connection.  It follows raftd/ledger.rs and ops/{reconnect,outage,unlock}.rs in fused.

use super::read_lease::OpenCache;
use super::{Error, Pending, Reply};
use crate::kernel;
use crate::random::chance;
use crate::report::count;
use common::fs::{Attr, Cred, FsError, InodeNo, ReqId};
use common::imsg::ImsgWriter;
use common::lock::LockRange;
use common::msg::{CacheGrant, ChannelKind, Claim, FsOp, FsRep, FusedToRaftd, RaftdToFused};
use std::collections::{BTreeMap, BTreeSet};
use std::mem::take;
use std::os::fd::OwnedFd;
use std::sync::mpsc::{sync_channel, SyncSender};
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
    /// The owners that have requested a lock, and whether each was granted one.
    owners: BTreeMap<Owner, bool>,
    /// The owners whose Unlock waits for writes.
    unlocking: BTreeSet<Owner>,
    lost: BTreeSet<Owner>,
    /// Each unanswered Drain, with the mutations that it waits for.
    drains: Vec<(u64, BTreeSet<ReqId>)>,
    /// The unanswered Unlock requests that were sent behind writes.
    behind_writes: BTreeMap<ReqId, Owner>,
    /// The end of the lease on the boot clock, and the true time of each renewal.
    lease: Duration,
    pub renewals: Vec<Duration>,
    open_cache: OpenCache,
    /// The number of recalls so far.
    pub recalls: u64,
}

pub fn boottime() -> Duration {
    raftd::env::clock::boottime().expect("clock_gettime")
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
        (self.writers, self.is_resumed) = (writers, !is_mount);
        if is_mount {
            self.notify(FusedToRaftd::Claims(self.claims()));
            self.retry(false);
            self.notify(FusedToRaftd::Resume);
        }
    }

    pub fn disconnect(&mut self) {
        (self.is_resumed, self.drops_replies) = (false, false);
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
        let lost = (self.lost.iter()).map(|&(ino, owner)| Claim::LostLock { ino, owner });
        let owners = (self.owners.iter()).chain(self.unlocking.iter().map(|owner| (owner, &true)));
        let locks = owners.map(|(&(ino, owner), &holds)| Claim::Lock { ino, owner, holds });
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
        let (id, (caller, reply)) = (ReqId(self.last_id), sync_channel(1));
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
        let (id, op) = (ReqId(self.last_id), FsOp::Release { ino });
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
        let is_write = |r: &&Request| matches!(r.op, FsOp::Write { ino: of, .. } if of == ino);
        let writes = Vec::from_iter(self.requests.values().filter(is_write));
        if self.is_resumed && !writes.is_empty() && writes.iter().all(|r| r.caller.is_some()) {
            count("op: unlock behind a write");
            let id = self.send_unlock(ino, owner);
            self.behind_writes.insert(id, (ino, owner));
        } else {
            self.unlocking.insert((ino, owner));
            self.send_deferred();
        }
    }

    fn send_unlock(&mut self, ino: InodeNo, owner: u64) -> ReqId {
        let (range, awaited) = (LockRange::ALL, chance(0.5));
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

    /// Sends each Unlock whose inode has no unanswered write, and each Drained that is due.
    fn send_deferred(&mut self) {
        let written = BTreeSet::from_iter(self.requests.values().filter_map(|r| match r.op {
            FsOp::Write { ino, .. } => Some(ino),
            _ => None,
        }));
        let must_wait = |(ino, _): &Owner| written.contains(ino);
        let unlocks;
        (self.unlocking, unlocks) = take(&mut self.unlocking).into_iter().partition(must_wait);
        for (ino, owner) in unlocks {
            self.send_unlock(ino, owner);
        }
        for (number, ids) in take(&mut self.drains) {
            if ids.iter().any(|id| self.requests.contains_key(id)) {
                self.drains.push((number, ids));
            } else {
                self.lost.clear();
                self.notify(FusedToRaftd::Drained { number });
            }
        }
    }

    pub fn holds_lock(&self, ino: InodeNo, owner: u64) -> bool {
        self.owners.get(&(ino, owner)) == Some(&true)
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
                id, result, cache, ..
            } => self.complete(id, result, data, cache),
            RaftdToFused::Resumed { index } => {
                trace!("{}: resumed at index {index}", self.name);
                self.drop_abandoned(FsOp::is_held);
                self.retry(true);
                self.notify(FusedToRaftd::Retried);
                self.is_resumed = true;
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
                self.send_deferred();
            }
            RaftdToFused::Drain { number, .. } => {
                let mutations = self.requests.iter().filter(|(_, r)| r.op.is_mutation());
                let ids = mutations.map(|(id, _)| *id).collect();
                self.drains.push((number, ids));
                self.send_deferred();
            }
            RaftdToFused::Orphan { ino } => self.send_release(ino),
            RaftdToFused::AwaitInvalidations { number } => {
                self.notify(FusedToRaftd::Invalidated { number })
            }
            RaftdToFused::AwaitUnlocks { number, .. } => {
                self.notify(FusedToRaftd::Unlocked { number });
            }
            RaftdToFused::GetLatencies => self.notify(FusedToRaftd::Latencies(Box::default())),
            // The others concern caches, and writes that are acknowledged before their reply.
            _ => {}
        }
    }

    fn complete(
        &mut self,
        id: ReqId,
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
            self.note_success(&request, reply);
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
    fn note_success(&mut self, request: &Request, reply: &FsRep) {
        if let FsRep::Attr(attr) | FsRep::Entry { attr, .. } = reply {
            self.known.insert(attr.ino);
        }
        match (request.op.pinned(reply), &request.caller) {
            (Some(ino), Some(_)) => *self.pins.entry(ino).or_default() += 1,
            (Some(ino), None) => self.send_release(ino),
            (None, _) => {}
        }
        if let FsOp::Lock { ino, owner, .. } = request.op {
            self.owners.insert((ino, owner), true);
            if request.caller.is_none() {
                self.unlock(ino, owner);
            }
        }
    }
}
