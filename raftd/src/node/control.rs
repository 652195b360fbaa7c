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

//! The control socket, which serves dfsctl(8) and mount_dfs(8).
//!
//! The kernel tells the client's user ID: root may do everything, other users may only show.  A
//! malformed request closes its connection and nothing else.  No client can lock others out: idle
//! ones are closed, and when there are too many, a new one evicts the oldest.  Root and the other
//! users have separate slots.

use super::parent::{Parent, ACTION_TIMEOUT};
use super::socket::{read_ready, readiness, write_ready};
use super::status::{NO_CLUSTER, SHOW_TIMEOUT};
use super::{quota, Node};
use crate::cluster::discovery::Discovery;
use crate::cluster::{admin, join, recover, replace};
use crate::env::clock::{sleep, timeout};
use crate::env::task::spawn;
use crate::fs::op::{LockRequest, Op};
use crate::peer::handshake::NO_NODE_ID;
use crate::raft::transfer;
use crate::repair::verify::Verify;
use common::ctl::{CtlPath, CtlRep, CtlReq, CtlResult, CTL_FRAME_MAX};
use common::fs::{FsError, ReqId};
use common::imsg::{ImsgError, Imsgbuf, ReadStatus};
use common::lock::{LockKind, LockRange};
use common::msg::RaftdToParent;
use common::{log_debug, log_warn, sys};
use std::collections::VecDeque;
use std::io;
use std::iter::once;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, oneshot, Semaphore};
use tokio::task::JoinSet;

/// A client that takes longer to send a request, or to read a reply, is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

#[derive(Clone)]
pub struct Control {
    local: Arc<Node>,
    parent: Arc<Parent>,
    discovery: Arc<Discovery>,

    /// The limit for each of: clients of root, clients of other users, and lock clients.
    clients: usize,
    lock_slots: Arc<Semaphore>,
    verifying: Arc<Semaphore>,
    /// Never released once a command has requested a restart of raftd.
    restarting: Arc<Semaphore>,
}

impl Control {
    pub fn new(
        local: Arc<Node>,
        parent: Arc<Parent>,
        discovery: Arc<Discovery>,
        clients: usize,
    ) -> Control {
        Control {
            local,
            parent,
            discovery,

            clients,
            lock_slots: Arc::new(Semaphore::new(clients)),
            verifying: Arc::new(Semaphore::new(1)),
            restarting: Arc::new(Semaphore::new(1)),
        }
    }

    /// Task: accepts clients, and serves each in a task of its own.
    pub async fn serve(self, listener: UnixListener) {
        let (mut root, mut others) = (ClientSlots::default(), ClientSlots::default());
        loop {
            match accept(&listener).await {
                Ok((fd, uid)) => {
                    let eviction = match uid {
                        0 => root.enter(self.clients),
                        _ => others.enter(self.clients),
                    };
                    let control = self.clone();
                    spawn(async move {
                        if let Err(e) = control.serve_client(fd, uid, eviction).await {
                            log_debug!("control: {e}");
                        }
                    });
                }
                Err(e) => {
                    log_warn!(e, "accept");
                    sleep(Duration::from_millis(100)).await;
                }
            }
        }
    }

    /// Serves one dfsctl connection until it closes, or `eviction` says that a newer client needs
    /// its slot.  A long-running request (lock, verify, init, join, recover) takes over the
    /// connection, and can no longer be evicted.
    async fn serve_client(
        &self,
        fd: OwnedFd,
        uid: u32,
        eviction: Eviction,
    ) -> Result<(), ImsgError> {
        let mut client = CtlClient {
            socket: readiness(&fd)?,
            imsgbuf: Imsgbuf::new(fd, CTL_FRAME_MAX),
        };
        let special = tokio::select! {
            special = self.serve_requests(&mut client, uid) => special?,
            _ = eviction => return Ok(()),
        };
        match special {
            Some(CtlReq::Lock { path, pid, wait }) => {
                self.serve_lock(client, path, pid, wait).await
            }
            Some(CtlReq::Verify) => self.serve_verify(client).await,
            Some(req) => self.serve_restart(client, req).await,
            None => Ok(()),
        }
    }

    /// Answers requests until the client closes; users other than root may only show.  Returns
    /// early with a long-running request, such as a lock, which the caller must serve.
    async fn serve_requests(
        &self,
        client: &mut CtlClient,
        uid: u32,
    ) -> Result<Option<CtlReq>, ImsgError> {
        while let Some(req) = client.next().await? {
            let reps = match (uid == 0 || req.is_show(), req) {
                (false, _) => vec![CtlRep::Result(CtlResult::Permission)],
                (true, req) if takes_over_connection(&req) => return Ok(Some(req)),
                (true, req) if needs_cluster(&req) && self.local.consensus.id() == NO_NODE_ID => {
                    vec![CtlRep::Error(format!("this node is {NO_CLUSTER}"))]
                }
                (true, req) => self.answer(req).await,
            };
            client.send(reps).await?;
        }
        Ok(None)
    }

    /// Answers a dfsctl request: a show command with records and an end marker, others with a
    /// result.
    async fn answer(&self, req: CtlReq) -> Vec<CtlRep> {
        match req.is_show() {
            true => match self.show(req).await {
                Ok(reps) => with_end(reps),
                Err(result) => vec![CtlRep::Result(result)],
            },
            false => self.execute(req).await,
        }
    }

    /// Collects the records for a request that changes nothing.
    async fn show(&self, req: CtlReq) -> Result<Vec<CtlRep>, CtlResult> {
        let local = &self.local;
        let peers = || local.show_peers().into_iter().map(CtlRep::Peer);
        let mounts = || local.show_mounts().into_iter().map(CtlRep::Mount);
        Ok(match req {
            CtlReq::ShowSummary => {
                let summary = CtlRep::Summary(local.show_summary().await);
                once(summary).chain(peers()).chain(mounts()).collect()
            }
            CtlReq::ShowPeers => peers().collect(),
            CtlReq::ShowMounts => mounts().collect(),
            CtlReq::ShowLog => vec![CtlRep::Log(local.show_log())],
            CtlReq::ShowLocks => local.show_locks().into_iter().map(CtlRep::Lock).collect(),
            CtlReq::ShowSync => {
                let syncs = local.show_resyncs().await.into_iter();
                syncs.map(CtlRep::Sync).collect()
            }
            CtlReq::ShowDiscovery => {
                let known = self.discovery.query().await.into_iter();
                known.map(CtlRep::Source).collect()
            }
            CtlReq::ShowRecoveries => {
                let recoveries = local.show_recoveries().into_iter();
                recoveries.map(CtlRep::Recovery).collect()
            }
            CtlReq::ShowQuota(path) => {
                let quotas = quota::show(local, path.as_deref()).await?;
                quotas.into_iter().map(CtlRep::Quota).collect()
            }
            _ => return Err(CtlResult::Failed),
        })
    }

    /// Executes an action.  Those that raftd does not handle go to the parent process.
    async fn execute(&self, req: CtlReq) -> Vec<CtlRep> {
        let (local, conf) = (&self.local, &self.local.conf());
        let consensus = &local.consensus;
        let result = match req {
            CtlReq::CancelLock(ticket) => {
                match timeout(ACTION_TIMEOUT, local.mounts.locks.cancel(ticket)).await {
                    Ok(Ok(())) => CtlResult::Ok,
                    Ok(Err(FsError::NotFound)) => CtlResult::NoSuchWaiter,
                    _ => CtlResult::Failed,
                }
            }
            CtlReq::CreateToken(lost) => match join::create_token(consensus, conf, lost).await {
                Ok(token) => return vec![CtlRep::Token(token)],
                Err(e) => return vec![CtlRep::Error(e)],
            },
            CtlReq::Leave => match admin::leave(consensus, local.delegations()).await {
                Ok(()) => return vec![self.parent.ask(CtlReq::Stop).await],
                Err(e) => return vec![CtlRep::Error(e)],
            },
            CtlReq::Remove(node) => return action_reply(admin::remove(consensus, node).await),
            CtlReq::SetVoter { node, votes } => {
                return action_reply(admin::set_voter(consensus, node, votes).await)
            }
            CtlReq::SetAddress { node, addr } => {
                return action_reply(admin::set_address(consensus, node, addr).await)
            }
            CtlReq::Transfer(Some(to)) if to != consensus.id() && !consensus.peers.knows(to) => {
                CtlResult::NoSuchNode
            }
            CtlReq::Transfer(to) => match transfer::request_transfer(&local.consensus, to).await {
                true => CtlResult::Ok,
                false => CtlResult::NoEligibleLeader,
            },
            CtlReq::Replace(node) => replace::replace(consensus, conf, node).await,
            CtlReq::SetQuota {
                path,
                bytes,
                inodes,
            } => {
                let set = |ino| Op::SetQuota { ino, bytes, inodes };
                quota::change(local, &path, set).await
            }
            CtlReq::DropQuota(path) => {
                let drop = |ino| Op::DropQuota { ino };
                quota::change(local, &path, drop).await
            }
            req => return vec![self.parent.ask(req).await],
        };
        vec![CtlRep::Result(result)]
    }

    /// Serves dfsctl lock: an exclusive lock on the whole file, held or awaited until the client
    /// disconnects.  The client is sent the lock's fencing number, and is told if the lock is lost.
    async fn serve_lock(
        &self,
        mut client: CtlClient,
        path: CtlPath,
        pid: u32,
        wait: bool,
    ) -> Result<(), ImsgError> {
        let Ok(_lock_slot) = self.lock_slots.clone().try_acquire_owned() else {
            let full = CtlResult::Lock(FsError::NoLocks);
            return client.send(vec![CtlRep::Result(full)]).await;
        };
        let locks = self.local.mounts.locks.clone();
        let (tx, mut events) = mpsc::unbounded_channel();
        let lost = tx.clone();
        let locker = locks.register(Box::new(move |_, _| {
            let _ = lost.send(CtlRep::LockLost);
            false
        }));
        let request = async {
            let ino = match self.local.resolve_current(&path, SHOW_TIMEOUT).await {
                Ok(ino) => ino,
                Err(e) => return drop(tx.send(CtlRep::Result(CtlResult::Lock(e)))),
            };
            let wanted = LockRequest {
                owner: 0,
                pid,
                range: LockRange::WHOLE,
                kind: LockKind::Exclusive,
            };
            let answer = tx.clone();
            let done = Box::new(move |_, result: Result<u64, FsError>| {
                drop(answer.send(match result {
                    Ok(fence) => CtlRep::Locked(fence),
                    Err(e) => CtlRep::Result(CtlResult::Lock(e)),
                }));
            });
            locks
                .lock((locker, ReqId(0)), ino, wanted, wait, done)
                .await;
        };
        request.await;
        let served = client.serve_events(&self.local, &mut events).await;
        locks.unregister(locker);
        served
    }

    /// Serves init, join and recover, which change the data directory and then restart raftd.
    async fn serve_restart(&self, mut client: CtlClient, req: CtlReq) -> Result<(), ImsgError> {
        let Ok(permit) = self.restarting.try_acquire() else {
            return client.send(vec![CtlRep::Result(CtlResult::Busy)]).await;
        };
        let (consensus, conf) = (&self.local.consensus, &self.local.conf());
        let result = match req {
            CtlReq::Init { cluster, addr } => join::init(consensus, conf, &cluster, addr),
            CtlReq::Join { token, role } => join::join(consensus, conf, &token, role).await,
            CtlReq::Recover(cluster) => {
                recover::recover(consensus, self.local.started, &cluster).await
            }
            _ => return Ok(()),
        };
        let must_restart = result.is_ok();
        let sent = client.send(action_reply(result)).await;
        if must_restart {
            permit.forget();
            self.parent.send(&RaftdToParent::Restart);
        }
        sent
    }

    /// Serves dfsctl verify, for one client at a time.  The run ends if the client disconnects.
    async fn serve_verify(&self, mut client: CtlClient) -> Result<(), ImsgError> {
        let Ok(_permit) = self.verifying.try_acquire() else {
            return client.send(vec![CtlRep::Result(CtlResult::Busy)]).await;
        };
        let (tx, mut records) = mpsc::channel(16);
        let mut work = JoinSet::new();
        let (consensus, differences) = (&self.local.consensus, &self.local.differences);
        work.spawn(Verify::new(consensus.clone(), differences.clone(), tx).run());
        loop {
            let rep = tokio::select! {
                rep = records.recv() => rep,
                closed = client.closed() => return closed,
            };
            match rep {
                Some(rep) => client.send(vec![rep]).await?,
                None => return client.send(vec![CtlRep::End]).await,
            }
        }
    }
}

/// The connected clients, oldest first.  Dropping a sender evicts its client.
#[derive(Default)]
struct ClientSlots(VecDeque<oneshot::Sender<()>>);

/// Completes when a newer client needs the slot.
type Eviction = oneshot::Receiver<()>;

impl ClientSlots {
    /// Takes a slot; evicts the oldest client if `max` are in use.
    fn enter(&mut self, max: usize) -> Eviction {
        self.0.retain(|client| !client.is_closed());
        if self.0.len() >= max {
            self.0.pop_front();
        }
        let (client, eviction) = oneshot::channel();
        self.0.push_back(client);
        eviction
    }
}

/// Accepts a client, and returns its socket and user ID.
async fn accept(listener: &UnixListener) -> io::Result<(OwnedFd, u32)> {
    let (stream, _) = listener.accept().await?;
    let fd = OwnedFd::from(stream.into_std()?);
    let (uid, _) = sys::socket::getpeereid(fd.as_fd())?;
    Ok((fd, uid))
}

/// Whether the request is the last on its connection: it runs for long, or restarts raftd.
fn takes_over_connection(req: &CtlReq) -> bool {
    matches!(
        req,
        CtlReq::Lock { .. }
            | CtlReq::Verify
            | CtlReq::Init { .. }
            | CtlReq::Join { .. }
            | CtlReq::Recover(_)
    )
}

/// Whether the request makes sense only after dfsctl init or join.
fn needs_cluster(req: &CtlReq) -> bool {
    use CtlReq::*;
    matches!(
        req,
        CreateToken(_) | Leave | Remove(_) | Replace(_) | Transfer(_)
    ) || matches!(req, SetVoter { .. } | SetAddress { .. })
        || matches!(req, SetQuota { .. } | DropQuota(_) | ShowQuota(_))
}

fn action_reply(done: Result<(), String>) -> Vec<CtlRep> {
    vec![match done {
        Ok(()) => CtlRep::Result(CtlResult::Ok),
        Err(e) => CtlRep::Error(e),
    }]
}

fn with_end(mut reps: Vec<CtlRep>) -> Vec<CtlRep> {
    reps.push(CtlRep::End);
    reps
}

struct CtlClient {
    imsgbuf: Imsgbuf<CtlRep, CtlReq>,
    socket: UnixStream,
}

impl CtlClient {
    /// Reads the next request; None if the client has closed.
    async fn next(&mut self) -> Result<Option<CtlReq>, ImsgError> {
        let next = async {
            loop {
                if let Some(imsg) = self.imsgbuf.get()? {
                    return Ok(Some(imsg.msg));
                }
                let status = read_ready(&self.socket, || self.imsgbuf.read()).await?;
                if status == ReadStatus::Closed {
                    return Ok(None);
                }
            }
        };
        timeout(IDLE_TIMEOUT, next).await.map_err(io::Error::from)?
    }

    /// Forwards the events of dfsctl lock until the lock fails or is lost, or the client
    /// disconnects.  Before it reports a grant, waits until the mounts have dropped stale caches
    /// (`fence`).
    async fn serve_events(
        &mut self,
        local: &Node,
        events: &mut mpsc::UnboundedReceiver<CtlRep>,
    ) -> Result<(), ImsgError> {
        loop {
            let rep = tokio::select! {
                rep = events.recv() => rep,
                closed = self.closed() => return closed,
            };
            let Some(rep) = rep else {
                return Ok(());
            };
            let is_last = !matches!(rep, CtlRep::Locked(_));
            if !is_last {
                // The command must see everything that the previous holder of the lock wrote.
                local.mounts.fence().await;
            }
            self.send(vec![rep]).await?;
            if is_last {
                return Ok(());
            }
        }
    }

    /// Returns when the client closes the connection or sends anything more.
    async fn closed(&mut self) -> Result<(), ImsgError> {
        loop {
            if self.imsgbuf.get()?.is_some() {
                return Ok(());
            }
            let status = read_ready(&self.socket, || self.imsgbuf.read()).await?;
            if status == ReadStatus::Closed {
                return Ok(());
            }
        }
    }

    async fn send(&mut self, reps: Vec<CtlRep>) -> Result<(), ImsgError> {
        for rep in &reps {
            self.imsgbuf.compose(rep, 0, None, &[])?;
        }
        let written = timeout(
            IDLE_TIMEOUT,
            write_ready(&self.socket, || self.imsgbuf.write()),
        );
        written.await.map_err(io::Error::from)??;
        Ok(())
    }
}
