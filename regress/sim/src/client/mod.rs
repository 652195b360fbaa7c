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

//! Clients of raftd: a stand-in for fused and its kernel, and dfsctl's file channel.
//!
//! Any thread of the client's host may send requests; one thread receives.  File data is always
//! read through raftd, never from a backing file's descriptor.

pub mod control;
pub mod guard;
pub mod kernel_cache;
mod protocol;
mod read_lease;

use crate::host::Host;
use crate::kernel;
use crate::report::count;
use crate::time::boottime;
use common::conf::{Mount, MountId};
use common::ctl::{CtlRep, CtlReq};
use common::fs::{Attr, FsError, InodeNo, ReqId};
use common::imsg::{ImsgReader, Imsgbuf, ReadStatus};
use common::msg::{
    CacheGrant, ChannelKind, FUSED_FRAME_MAX, FsOp, FsRep, FusedToRaftd, MountKey, RaftdToFused,
};
use common::sys::poll::{PollFd, PollFlags, poll};
use common::sys::socket::socketpair;
use control::Control;
use kernel_cache::KernelCache;
use protocol::Protocol;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::mpsc::Receiver;
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::time::{Duration, Instant};

/// How often an idle connection checks that its mount still exists.
const TICK: Duration = Duration::from_millis(500);

type Reader = ImsgReader<RaftdToFused>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Error {
    /// The result of executing the request.
    Fs(FsError),
    /// The request has had no effect, and never will.
    NotExecuted,
    /// The request may have taken effect, or may do so later.
    Indeterminate,
}

pub type Result<T = ()> = std::result::Result<T, Error>;
/// A reply and its bulk bytes.
pub type Reply = Result<(FsRep, Vec<u8>)>;

/// How long a program that holds a lock or a volume can begin changes.
#[derive(Clone, Copy, Debug)]
pub enum Tenure {
    /// Until the mount learns that this owner has lost its lock on the inode.
    Owner(InodeNo, u64),
    /// Until dfsctl lock kills it, at this time on the boot clock.
    Until(Duration),
    /// As long as its mount exists.
    Mount,
}

/// A request whose reply has not been taken.
pub struct Pending {
    id: ReqId,
    reply: Receiver<Reply>,
    /// Set before the reply is delivered, with `Protocol::recalls` at that time.
    grant: Arc<OnceLock<(CacheGrant, u64)>>,
}

impl Pending {
    /// Waits for up to `limit`, without giving the request up.
    pub fn poll(&self, limit: Duration) -> Option<Reply> {
        self.reply.recv_timeout(limit).ok()
    }
}

pub struct Client {
    pub name: String,
    pub host: Arc<Host>,
    pub conf: Mount,
    /// None for dfsctl.
    key: Option<MountKey>,
    protocol: Mutex<Protocol>,
    kernel_cache: Mutex<KernelCache>,
    /// Keeps the reply to a read from undoing the mount's own change in `kernel_cache`.
    kernel_request: Mutex<()>,
}

impl Client {
    /// The fused of one kernel mount.  A thread must call `serve_mount`.
    pub fn new(host: &Arc<Host>, conf: Mount, key: Option<MountKey>) -> Arc<Client> {
        let name = format!("host{}:{}", host.index, conf.point.display());
        Arc::new(Client {
            protocol: Mutex::new(Protocol::new(name.clone())),
            kernel_cache: Mutex::default(),
            kernel_request: Mutex::default(),
            name,
            host: host.clone(),
            conf,
            key,
        })
    }

    /// Runs `work` as one dfsctl command, which waits up to `timeout` for each reply.
    pub fn with_dfsctl<T>(
        host: &Arc<Host>,
        timeout: Duration,
        work: impl FnOnce(&Arc<Client>) -> Result<T>,
    ) -> Result<T> {
        let (ours, theirs) = socketpair().expect("socketpair");
        let mut control = Control::send(host, &CtlReq::AttachFiles, Some(theirs))?;
        loop {
            match control.receive(timeout) {
                Ok(Some(CtlRep::Mount(_) | CtlRep::MountRoot(..))) => {}
                Ok(Some(CtlRep::End)) => break,
                _ => return Err(Error::NotExecuted),
            }
        }
        drop(control);
        let mut conf = Mount::new(MountId(0), "dfsctl".into());
        conf.timeout = timeout;
        let client = Client::new(host, conf, None);
        let receiver = client.clone();
        let readers = client.connect(vec![ours]);
        host.spawn("dfsctl", move || {
            receiver.receive(readers);
            receiver.protocol().close();
        });
        let result = work(&client);
        client.protocol().close();
        result
    }

    /// Connects to each raftd in turn, until the mount is gone.
    pub fn serve_mount(&self) {
        let connect = |key| self.host.connect_mount(self.conf.id, key);
        while let Some((control, bulk)) = self.key.and_then(connect) {
            self.receive(self.connect(vec![control, bulk]));
            let mut protocol = self.protocol();
            protocol.disconnect();
            protocol.recalls += 1;
            self.kernel_cache().disconnect();
        }
        self.protocol().close();
    }

    /// Discards the replies on this connection, as if raftd had died before sending them.
    pub fn drop_replies(&self) {
        self.protocol().drops_replies = true;
    }

    /// Sends all requests as a user to whom minfree applies.
    pub fn drop_privileges(&self) {
        self.protocol().uid = 1000;
    }

    fn protocol(&self) -> MutexGuard<'_, Protocol> {
        self.protocol.lock().unwrap()
    }

    fn connect(&self, sockets: Vec<OwnedFd>) -> Vec<Reader> {
        let split = |socket| {
            let mut channel = Imsgbuf::new(socket, FUSED_FRAME_MAX);
            channel.allow_fdpass();
            channel.into_split()
        };
        let (readers, writers) = sockets.into_iter().map(split).unzip();
        self.protocol().connect(writers, self.key.is_some());
        readers
    }

    /// Handles messages until all channels are closed or the mount is gone.
    fn receive(&self, mut readers: Vec<Reader>) {
        let mut recalls: Vec<(Instant, RaftdToFused)> = Vec::new();
        while !readers.is_empty() && !self.is_unmounted() {
            let fds = readers
                .iter()
                .map(|r| PollFd::new(r.as_fd(), PollFlags::POLLIN));
            let due = recalls.iter().map(|(at, _)| *at).min();
            let pause = due.map_or(TICK, |at| at.saturating_duration_since(Instant::now()));
            poll(&mut Vec::from_iter(fds), Some(pause)).expect("poll");
            readers.retain_mut(|reader| {
                let status = reader.read();
                while let Ok(Some(imsg)) = reader.get() {
                    let data = imsg.bulk().to_vec();
                    let delay = self.kernel_cache().delay_of(&imsg.msg);
                    match delay {
                        Some(delay) => recalls.push((Instant::now() + delay, imsg.msg)),
                        None => self.dispatch(imsg.msg, imsg.fd, data),
                    }
                }
                status.is_ok_and(|status| status != ReadStatus::Closed)
            });
            for (_, recall) in recalls.extract_if(.., |(at, _)| *at <= Instant::now()) {
                self.recall(recall);
            }
            self.protocol().flush();
        }
    }

    fn dispatch(&self, mut msg: RaftdToFused, fd: Option<OwnedFd>, data: Vec<u8>) {
        let mut protocol = self.protocol();
        protocol.recalls += u64::from(self.kernel_cache().note(&mut msg));
        protocol.dispatch(msg, fd, data);
    }

    fn recall(&self, msg: RaftdToFused) {
        if let RaftdToFused::Recall {
            names,
            access,
            contents,
            number,
        } = msg
        {
            count("cache: recall");
            let mut protocol = self.protocol();
            protocol.recalls += 1;
            self.kernel_cache().recall([&names, &access, &contents]);
            protocol.notify(FusedToRaftd::Recalled { number });
        }
    }

    /// Whether this is a dfsctl whose raftd is exiting.  Unlike a mount, it does not outlast that.
    pub fn is_interrupted(&self) -> bool {
        self.key.is_none() && !self.host.is_ready()
    }

    pub fn is_unmounted(&self) -> bool {
        self.key.is_some() && self.host.mount_key(self.conf.id) != self.key
    }

    pub fn send(&self, op: FsOp, data: Vec<u8>, channel: ChannelKind) -> Pending {
        self.protocol().request(op, data, channel)
    }

    /// Sends a request without bulk bytes.
    pub fn start(&self, op: FsOp) -> Pending {
        self.send(op, Vec::new(), ChannelKind::Control)
    }

    /// Waits for a reply, within the timeout of the mount.
    pub fn wait(&self, pending: Pending) -> Reply {
        self.wait_until(pending, Instant::now() + self.conf.timeout)
    }

    pub fn wait_until(&self, pending: Pending, deadline: Instant) -> Reply {
        let reply = pending.poll(deadline.saturating_duration_since(Instant::now()));
        reply.unwrap_or_else(|| {
            self.protocol().abandon(pending.id);
            pending.reply.recv().expect("every request gets a result")
        })
    }

    pub fn kernel_cache(&self) -> MutexGuard<'_, KernelCache> {
        self.kernel_cache.lock().unwrap()
    }

    /// Sends a request, and updates the kernel's cache from its reply.
    pub fn call_through_kernel(&self, op: FsOp) -> Result<FsRep> {
        self.send_through_kernel(op, Vec::new())
    }

    /// Like `call_through_kernel`, for a request with bulk bytes.
    pub fn send_through_kernel(&self, op: FsOp, data: Vec<u8>) -> Result<FsRep> {
        let _exclusive = self.kernel_request.lock().unwrap();
        let pending = self.send(op.clone(), data, ChannelKind::Control);
        let grant = pending.grant.clone();
        let reply = self.wait(pending).map(|(reply, _)| reply);
        // Like Linux, discard the TTLs of a reply that a recall has overtaken.
        let protocol = self.protocol();
        let grant = grant
            .get()
            .filter(|(_, recalls)| *recalls == protocol.recalls);
        let grant = grant.map(|(grant, _)| *grant).unwrap_or_default();
        self.kernel_cache().follow(op, reply.as_ref().ok(), grant);
        reply
    }

    /// Drops one pin of the inode.
    pub fn release(&self, ino: InodeNo) {
        self.protocol().release(ino);
    }

    /// Whether raftd has told this client of the inode, so that requests may name it.
    pub fn knows(&self, ino: InodeNo) -> bool {
        self.key.is_none() || self.protocol().known.contains(&ino)
    }

    /// The data version that raftd has sent for an open file at the start of this connection.
    pub fn first_version(&self, ino: InodeNo) -> Option<u64> {
        self.protocol().first_versions.get(&ino).copied()
    }

    pub fn cancel_lock(&self, pending: &Pending, ino: InodeNo) {
        let id = pending.id;
        self.protocol().notify(FusedToRaftd::CancelLock { id, ino });
    }

    /// The attributes for an open that needs no request, because of a read lease.
    pub fn open_cached(&self, ino: InodeNo) -> Option<Attr> {
        self.protocol().open_cached(ino)
    }

    /// Releases the owner's locks, after the pending writes of the inode.
    pub fn unlock(&self, ino: InodeNo, owner: u64) {
        self.protocol().unlock(ino, owner);
    }

    /// Whether the owner was granted a lock, and has not learned of its loss.
    pub fn holds_lock(&self, ino: InodeNo, owner: u64) -> bool {
        self.protocol().holds_lock(ino, owner)
    }

    /// The log index at which the owner was granted the lock that it holds.
    pub fn grant_index(&self, ino: InodeNo, owner: u64) -> Option<u64> {
        self.protocol().grant_index(ino, owner)
    }

    /// Sends a change of a lock holder, unless its `tenure` has ended.
    pub fn send_under(
        &self,
        tenure: Tenure,
        op: FsOp,
        data: Vec<u8>,
        channel: ChannelKind,
    ) -> Option<Pending> {
        let mut protocol = self.protocol();
        let may_change = match tenure {
            Tenure::Owner(ino, owner) => protocol.holds_lock(ino, owner),
            Tenure::Until(end) => boottime() < end,
            Tenure::Mount => true,
        };
        may_change.then(|| protocol.request(op, data, channel))
    }

    /// Writes through a descriptor with a lock, which fails once that is known to be lost.  If the
    /// write `is_last`, the unlock follows without waiting for its reply.
    pub fn write_locked(
        &self,
        (ino, owner): (InodeNo, u64),
        op: FsOp,
        data: Vec<u8>,
        is_last: bool,
    ) -> Reply {
        let mut protocol = self.protocol();
        if !protocol.holds_lock(ino, owner) {
            return Err(Error::NotExecuted);
        }
        let pending = protocol.request(op, data, ChannelKind::Control);
        if is_last {
            protocol.unlock(ino, owner);
        }
        drop(protocol);
        self.wait(pending)
    }

    /// Whether the mount is served, and the lease on the node's locks is valid.
    pub fn has_lease(&self) -> bool {
        self.protocol().has_lease() && !self.is_unmounted()
    }

    /// The longest time without a renewal of the lease, of those that have ended after `since`.
    pub fn longest_silence(&self, since: Duration) -> Duration {
        let mut times = self.protocol().renewals.clone();
        times.push(kernel::now());
        let gaps = times.windows(2).filter(|gap| gap[1] >= since);
        gaps.map(|gap| gap[1] - gap[0]).max().unwrap_or_default()
    }
}
