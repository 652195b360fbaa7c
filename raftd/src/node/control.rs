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

use super::Node;
use super::audit::{self, Entry, User};
use super::parent::{ACTION_TIMEOUT, Parent};
use super::privacy::redact;
use super::status::{NO_CLUSTER, QUOTA_TIMEOUT};
use crate::cluster::discovery::Discovery;
use crate::cluster::{admin, join, recover, rekey, replace, token};
use crate::env::clock::{sleep, timeout};
use crate::env::net::{read_ready, readiness};
use crate::env::task::spawn;
use crate::fs::op::Op;
use crate::peer::handshake::NO_NODE_ID;
use crate::raft::transfer;
use crate::repair::verify::Verify;
use common::ctl::audit::AuditReq;
use common::ctl::describe::{Flag, Report};
use common::ctl::member::two_voters_warning;
use common::ctl::{CTL_FRAME_MAX, CtlRep, CtlReq, CtlResult};
use common::fs::{FsError, InodeNo};
use common::imsg::{ImsgError, Imsgbuf, ReadStatus};
use common::msg::RaftdToParent::{
    self, CtlLogVerbose, CtlMount, CtlReload, CtlRestart, CtlRestartResult, CtlStop, CtlUmount,
};
use common::{log_debug, log_warn, sys};
use std::collections::VecDeque;
use std::io;
use std::iter::once;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::Interest;
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{Semaphore, mpsc, oneshot};
use tokio::task::JoinSet;

/// A client that takes longer to send a request, or to read a reply, is closed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of serving a client.  An error closes its connection.
pub(super) type Served<T = ()> = Result<T, ImsgError>;

#[derive(Clone)]
pub struct Control {
    pub(super) local: Arc<Node>,
    parent: Arc<Parent>,
    discovery: Arc<Discovery>,
    /// The limit for each of: clients of root, clients of other users, lock clients, file clients,
    /// and the connections on which those report their results.
    clients: usize,
    pub(super) lock_slots: Arc<Semaphore>,
    file_slots: Arc<Semaphore>,
    audit_slots: Arc<Semaphore>,
    verifying: Arc<Semaphore>,
    rekeying: Arc<Semaphore>,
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
            file_slots: Arc::new(Semaphore::new(clients)),
            audit_slots: Arc::new(Semaphore::new(clients)),
            verifying: Arc::new(Semaphore::new(1)),
            rekeying: Arc::new(Semaphore::new(1)),
            restarting: Arc::new(Semaphore::new(1)),
        }
    }

    /// Task: accepts clients, and serves each in a task of its own.
    pub async fn serve(self, listener: UnixListener) {
        let mut root = ClientSlots::default();
        let mut others = ClientSlots::default();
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
    async fn serve_client(&self, fd: OwnedFd, uid: u32, eviction: Eviction) -> Served {
        let mut client = CtlClient {
            socket: readiness(&fd)?,
            imsgbuf: Imsgbuf::new(fd, CTL_FRAME_MAX),
            passed: None,
            user: User { uid, login: None },
        };
        // Send the version at once: a newer dfsctl needs it for a restart.
        client.send(Vec::new()).await?;
        if uid == 0 {
            client.imsgbuf.allow_fdpass();
        }
        let special = tokio::select! {
            special = self.serve_requests(&mut client) => special?,
            _ = eviction => return Ok(()),
        };
        match special {
            Some(req @ CtlReq::Lock { .. }) => self.serve_lock(client, req).await,
            Some(CtlReq::Verify) => self.serve_verify(client).await,
            Some(req @ CtlReq::Audit(_)) => self.serve_audit(client, req).await,
            Some(CtlReq::Restart) => self.forward_restart(client).await,
            Some(req) => self.serve_init_join_or_recover(client, req).await,
            None => Ok(()),
        }
    }

    /// Answers requests until the client closes; users other than root may only show.  Returns
    /// early with a long-running request, such as a lock, which the caller must serve.
    async fn serve_requests(&self, client: &mut CtlClient) -> Served<Option<CtlReq>> {
        let uid = client.user.uid;
        loop {
            let next = timeout(IDLE_TIMEOUT, client.next()).await;
            let Some(req) = next.map_err(io::Error::from)?? else {
                return Ok(None);
            };
            let reps = match req {
                CtlReq::Audit(AuditReq::Login(name)) => {
                    client.user.login = Some(name);
                    continue;
                }
                _ if uid != 0 && !req.is_show() => {
                    audit::log_refusal(uid, &req);
                    vec![CtlRep::Result(CtlResult::Permission)]
                }
                _ if req.has(Flag::Last) => return Ok(Some(req)),
                _ if req.has(Flag::Cluster) && self.local.consensus.id() == NO_NODE_ID => {
                    let reply = CtlRep::Error(format!("this node is {NO_CLUSTER}"));
                    self.entry(client, &req).finish_with(&reply);
                    vec![reply]
                }
                CtlReq::AttachFiles => self.attach_files(client.passed.take()).await,
                CtlReq::Margin(demand) => self.local.show_margin(demand).await,
                CtlReq::RestartResult => self.restart_result(client).await,
                _ if req.is_show() => self.show_with_names(req, uid).await,
                _ => self.execute_and_warn(self.begin(client, &req), req).await,
            };
            client.send(reps).await?;
        }
    }

    /// The whole reply to a request that changes nothing: its records, the names of the nodes, and
    /// the end mark.  File names are hidden unless `uid` is root.
    async fn show_with_names(&self, req: CtlReq, uid: u32) -> Vec<CtlRep> {
        let (shown, names) = tokio::join!(self.show(req.clone(), uid), self.local.names_for(&req));
        match shown {
            Ok(records) => records
                .into_iter()
                .map(|record| if uid == 0 { record } else { redact(record) })
                .chain(names)
                .chain([CtlRep::End])
                .collect(),
            Err(result) => vec![CtlRep::Result(result)],
        }
    }

    /// Collects the records for a request that changes nothing.
    async fn show(&self, req: CtlReq, uid: u32) -> Result<Vec<CtlRep>, CtlResult> {
        let local = &self.local;
        let peers = || records(local.show_peers(), CtlRep::Peer);
        let mounts = || records(local.mounts.show(&local.conf().mounts), CtlRep::Mount);
        Ok(match req.describe(None).report.ok_or(CtlResult::Failed)? {
            Report::Summary => {
                let (summary, alarms) = tokio::join!(local.show_summary(), local.show_alarms());
                let own = once(CtlRep::Summary(summary)).chain(peers());
                own.chain(mounts()).chain(alarms).collect()
            }
            Report::Health => local.show_health(uid == 0).await,
            Report::Cluster => local.show_cluster().await,
            Report::Peers => peers(),
            Report::Names => local.show_names().await.map_err(CtlResult::Refused)?,
            Report::Mounts => mounts(),
            Report::Log => vec![CtlRep::Log(local.show_log())],
            Report::Locks => records(local.show_locks(uid == 0).await, CtlRep::Lock),
            Report::Hooks => records(local.show_hooks(), CtlRep::Hook),
            Report::Services => local.show_services().await,
            Report::Snapshots => local.show_snapshots().await.map_err(CtlResult::Refused)?,
            Report::Sync => records(local.show_resyncs().await, CtlRep::Sync),
            Report::Discovery => records(self.discovery.query().await, CtlRep::Source),
            Report::Recoveries => records(local.show_recoveries(), CtlRep::Recovery),
            Report::Tokens => {
                let tokens = token::list(&local.consensus).await;
                records(tokens.map_err(CtlResult::Refused)?, CtlRep::ValidToken)
            }
            Report::Metrics => records(local.show_metrics().await, CtlRep::Metric),
            Report::Load(query) => local.show_load(query, uid == 0).await?,
            Report::Requests => {
                let (requests, omitted) = local.mounts.show_requests();
                let requests = requests.into_iter().map(CtlRep::Request);
                requests.chain([CtlRep::Omitted(omitted)]).collect()
            }
            Report::MinFree => {
                let minfree = local.show_minfree().await;
                vec![CtlRep::MinFree(minfree.map_err(CtlResult::Refused)?)]
            }
            Report::Quota(path) => {
                let quotas = local.show_quotas(path, uid).await;
                records(quotas.map_err(CtlResult::Refused)?, CtlRep::Quota)
            }
            // `serve_verify` sends its records as they come.
            Report::Verify => return Err(CtlResult::Failed),
        })
    }

    /// Prepares the audit log entry for the client's `req`; nothing is logged yet.
    fn entry(&self, client: &CtlClient, req: &CtlReq) -> Entry {
        Entry::new(&client.user, req, &self.local.conf())
    }

    /// Prepares the audit log entry for a request that is about to be executed, and logs its start
    /// if the request has `Flag::LogStart`.
    fn begin(&self, client: &CtlClient, req: &CtlReq) -> Entry {
        let entry = self.entry(client, req);
        if req.has(Flag::LogStart) {
            entry.log_start();
        }
        entry
    }

    /// Executes and logs an action, and returns its warnings and then its reply.
    async fn execute_and_warn(&self, entry: Entry, req: CtlReq) -> Vec<CtlRep> {
        let sets_voters = req.has(Flag::Voters);
        let mut warnings = Vec::new();
        let reply = self.execute(req, &mut warnings).await;
        entry.finish_with(&reply);
        if sets_voters && !matches!(reply, CtlRep::Error(_)) {
            warnings.extend(two_voters_warning(&self.local.show_peers()).map(String::from));
        }
        after_warnings(warnings, reply)
    }

    /// Executes an action.  Those that raftd does not handle go to the parent process.
    async fn execute(&self, req: CtlReq, warnings: &mut Vec<String>) -> CtlRep {
        use CtlReq::*;
        let local = &self.local;
        let parent = &self.parent;
        let conf = &self.local.conf();
        let consensus = &local.consensus;
        let result = match req {
            CancelLock(ticket) => {
                match timeout(ACTION_TIMEOUT, local.mounts.locks.cancel(ticket)).await {
                    Ok(Ok(())) => CtlResult::Ok,
                    Ok(Err(FsError::NotFound)) => CtlResult::NoSuchWaiter,
                    _ => CtlResult::Failed,
                }
            }
            CreateToken(lost) => match token::create(consensus, conf, lost, warnings).await {
                Ok(token) => return CtlRep::Token(token),
                Err(e) => return CtlRep::Error(e),
            },
            RevokeToken(text) => return action_reply(token::revoke(consensus, &text).await),
            Rekey => match self.rekeying.try_acquire() {
                Ok(_permit) => return action_reply(rekey::rekey(consensus, warnings).await),
                Err(_) => CtlResult::Busy,
            },
            Leave => match admin::leave(consensus, local.delegations()).await {
                Ok(()) => return parent.ask(|client| CtlStop { client }).await,
                Err(e) => return CtlRep::Error(e),
            },
            Remove(node) => return action_reply(admin::remove(consensus, node).await),
            SetVoter { node, votes } => {
                return action_reply(admin::set_voter(consensus, node, votes).await);
            }
            SetAddress { node, addr } => {
                return action_reply(admin::set_address(consensus, node, addr, warnings).await);
            }
            Transfer(Some(to)) if to != consensus.id() && !consensus.peers.knows(to) => {
                CtlResult::NoSuchNode
            }
            Transfer(to) => {
                if transfer::request_transfer(&local.consensus, to).await {
                    CtlResult::Ok
                } else {
                    CtlResult::NoEligibleLeader
                }
            }
            Replace(node) => replace::replace(consensus, conf, node).await,
            SetQuota {
                path,
                bytes,
                inodes,
            } => {
                let set = |ino| Op::SetQuota { ino, bytes, inodes };
                self.change_quota(&path, set).await
            }
            DropQuota(path) => self.change_quota(&path, |ino| Op::DropQuota { ino }).await,
            SetMinFree { bytes, inodes } => return local.set_minfree(bytes, inodes).await,
            TakeSnapshot(name) => return action_reply(local.take_snapshot(name).await),
            DropSnapshot(name) => return action_reply(local.drop_snapshot(&name).await),
            SetSchedule(new, grace) => return action_reply(local.set_schedule(new, grace).await),
            HoldSnapshot { name, is_held } => {
                return action_reply(local.hold_snapshot(&name, is_held).await);
            }
            Service(name, command) => {
                return action_reply(local.command_service(name, command).await);
            }
            Drain { node, is_drained } => return action_reply(local.drain(node, is_drained).await),
            Reload => {
                *local.reload_warning.lock() = None;
                let reply = parent.ask(|client| CtlReload { client }).await;
                warnings.extend(local.reload_warning.lock().clone());
                return reply;
            }
            LogVerbose(verbose) => {
                return parent.ask(|client| CtlLogVerbose { client, verbose }).await;
            }
            Stop => return parent.ask(|client| CtlStop { client }).await,
            Mount(mount) => return parent.ask(|client| CtlMount { client, mount }).await,
            Umount(mount) => return parent.ask(|client| CtlUmount { client, mount }).await,
            // `serve_requests` and `serve_client` pass these to other functions.
            ShowCluster | ShowDiscovery | ShowHealth | ShowHooks | ShowLoad(_) | ShowLocks
            | ShowLog | ShowMetrics | ShowMinFree | ShowMounts | ShowNames | ShowPeers
            | ShowQuota(_) | ShowRecoveries | ShowRequests | ShowSnapshots | ShowSummary
            | ShowServices | ShowSync | ShowTokens | AttachFiles | Audit(_) | Lock(_) | Restart
            | RestartResult | Verify => CtlResult::Failed,
            Init { .. } | Join { .. } | Margin(_) | Recover(_) => CtlResult::Failed,
        };
        CtlRep::Result(result)
    }

    /// Starts to serve the file requests of dfsctl on `socket`.  The reply lists the mounts, by
    /// which dfsctl translates paths.
    async fn attach_files(&self, socket: Option<OwnedFd>) -> Vec<CtlRep> {
        let refuse = |reason: &str| vec![CtlRep::Error(reason.into())];
        if self.local.consensus.store.is_witness() {
            return refuse("this node is a witness, which stores no files: use another node");
        }
        let Some(socket) = socket else {
            return refuse("raftd has too many open files");
        };
        let Ok(slot) = self.file_slots.clone().try_acquire_owned() else {
            return refuse("too many file commands are running: try again later");
        };
        let mounts = &self.local.mounts;
        if let Err(e) = mounts.attach_dfsctl(socket, slot) {
            return refuse(&common::log::reason(&e));
        }
        // A path in a snapshot mount names nothing in the live tree.
        let mut live = self.local.conf().mounts;
        live.retain(|mount| mount.snapshots.is_none());
        // A mount that stays silent makes only the paths through it fail.
        let _ = mounts.await_roots(&live).await;
        let mut reps = records(mounts.show(&live), CtlRep::Mount);
        for conf in &live {
            let is_known = mounts.knows_root(conf);
            let root = mounts.last_root(conf);
            if !is_known || root.is_some() {
                reps.push(CtlRep::MountRoot(conf.id, root));
            }
        }
        reps.push(CtlRep::End);
        reps
    }

    /// Sets or removes a quota: commits the operation that `op` builds for the inode at `path`.
    async fn change_quota(&self, path: &Path, op: impl FnOnce(InodeNo) -> Op) -> CtlResult {
        let op = match self.local.resolve_current(path, QUOTA_TIMEOUT).await {
            Ok(ino) => op(ino),
            Err(e) => return CtlResult::Refused(e),
        };
        let drops = matches!(op, Op::DropQuota { .. });
        match self.local.consensus.commit(op, QUOTA_TIMEOUT).await {
            Ok(()) => CtlResult::Ok,
            Err(FsError::CrossTree) => CtlResult::NestedQuota,
            Err(FsError::NotFound) if drops => CtlResult::NoQuota,
            Err(e) => CtlResult::Refused(e),
        }
    }

    /// Writes the audit log for a file or backup command that dfsctl executes itself.  `begin`
    /// names the command, and the client's next message gives its result.
    async fn serve_audit(&self, mut client: CtlClient, begin: CtlReq) -> Served {
        let entry = self.begin(&client, &begin);
        let Ok(_slot) = self.audit_slots.try_acquire() else {
            entry.finish("result unknown: too many file commands are running");
            return client.send(vec![CtlRep::Result(CtlResult::Busy)]).await;
        };
        // A dfsctl that has not waited for this reply may have sent its result.
        let _ = client.send(vec![CtlRep::Result(CtlResult::Ok)]).await;
        let Some(CtlReq::Audit(AuditReq::End(result))) = client.next().await? else {
            return Ok(());
        };
        entry.finish(&result);
        client.send(vec![CtlRep::Result(CtlResult::Ok)]).await
    }

    /// Serves dfsctl restart.  The client learns from the end of the connection that raftd is gone.
    async fn forward_restart(&self, mut client: CtlClient) -> Served {
        let entry = self.begin(&client, &CtlReq::Restart);
        self.local.services.begin_restart().await;
        let reply = self.parent.ask(|client| CtlRestart { client }).await;
        entry.finish_with(&reply);
        let is_accepted = matches!(reply, CtlRep::Result(CtlResult::Ok));
        let sent = client.send(vec![reply]).await;
        // Only now, so that this reply precedes the refusal of a second request.
        if is_accepted {
            self.parent.note_restart();
        } else {
            self.local.services.cancel_restart();
        }
        sent?;
        client.next().await.map(drop)
    }

    /// Tells dfsctl how its restart has ended: with the parent's error, or with the state of each
    /// mount.  The parent answers after it has sent the sockets of the mounts, so their records are
    /// up to date.
    async fn restart_result(&self, client: &CtlClient) -> Vec<CtlRep> {
        let local = &self.local;
        match self.parent.ask(|client| CtlRestartResult { client }).await {
            // The mounts cannot serve before init or join.
            CtlRep::Result(CtlResult::Ok) if local.consensus.id() == NO_NODE_ID => {
                vec![CtlRep::End]
            }
            CtlRep::Result(CtlResult::Ok) => {
                let mounts = local.mounts.show(&local.conf().mounts).into_iter();
                mounts.map(CtlRep::Mount).chain([CtlRep::End]).collect()
            }
            error @ CtlRep::Error(_) => {
                self.entry(client, &CtlReq::Restart).finish_with(&error);
                vec![error]
            }
            other => vec![other],
        }
    }

    /// Serves init, join and recover, which change the data directory and then restart raftd.
    async fn serve_init_join_or_recover(&self, mut client: CtlClient, req: CtlReq) -> Served {
        let entry = self.begin(&client, &req);
        let Ok(permit) = self.restarting.try_acquire() else {
            let busy = CtlRep::Result(CtlResult::Busy);
            entry.finish_with(&busy);
            return client.send(vec![busy]).await;
        };
        let consensus = &self.local.consensus;
        let conf = &self.local.conf();
        let mut warnings = Vec::new();
        let result = match req {
            CtlReq::Init { cluster, addr } => {
                join::init(consensus, conf, &cluster, addr, &mut warnings).await
            }
            CtlReq::Join { token, role, force } => {
                join::join(consensus, conf, &token, role, force, &mut warnings).await
            }
            CtlReq::Recover(cluster) => {
                recover::recover(consensus, self.local.started, &cluster).await
            }
            _ => return Ok(()),
        };
        let must_restart = result.is_ok();
        let reply = action_reply(result);
        entry.finish_with(&reply);
        let sent = client.send(after_warnings(warnings, reply)).await;
        if must_restart {
            permit.forget();
            self.parent.send(&RaftdToParent::Restart);
        }
        sent
    }

    /// Serves dfsctl verify, for one client at a time.  The run ends if the client disconnects.
    async fn serve_verify(&self, mut client: CtlClient) -> Served {
        let Ok(_permit) = self.verifying.try_acquire() else {
            return client.send(vec![CtlRep::Result(CtlResult::Busy)]).await;
        };
        let names = self.local.names_for(&CtlReq::Verify).await;
        client.send(names).await?;
        let (tx, mut records) = mpsc::channel(16);
        let mut work = JoinSet::new();
        let consensus = &self.local.consensus;
        let differences = &self.local.differences;
        work.spawn(Verify::new(consensus.clone(), differences.clone(), tx).run());
        loop {
            let rep = tokio::select! {
                rep = records.recv() => rep,
                // The client has closed the connection, or sent more.
                next = client.next() => return next.map(drop),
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

fn action_reply(done: Result<(), String>) -> CtlRep {
    done.map_or_else(CtlRep::Error, |()| CtlRep::Result(CtlResult::Ok))
}

fn after_warnings(warnings: Vec<String>, reply: CtlRep) -> Vec<CtlRep> {
    let warnings = warnings.into_iter().map(CtlRep::Warning);
    warnings.chain([reply]).collect()
}

fn records<T>(items: Vec<T>, record: fn(T) -> CtlRep) -> Vec<CtlRep> {
    items.into_iter().map(record).collect()
}

pub(super) struct CtlClient {
    imsgbuf: Imsgbuf<CtlRep, CtlReq>,
    socket: UnixStream,
    /// The descriptor that came with the last request.
    passed: Option<OwnedFd>,
    user: User,
}

impl CtlClient {
    /// Reads the next request; None if the client has closed.
    pub(super) async fn next(&mut self) -> Served<Option<CtlReq>> {
        loop {
            if let Some(imsg) = self.imsgbuf.get()? {
                self.passed = imsg.fd;
                return Ok(Some(imsg.msg));
            }
            if read_ready(&self.socket, || self.imsgbuf.read()).await? == ReadStatus::Closed {
                return Ok(None);
            }
        }
    }

    /// Sends `reps` to the client.  Fails if the socket has not taken them within `IDLE_TIMEOUT`.
    pub(super) async fn send(&mut self, reps: Vec<CtlRep>) -> Served {
        for rep in &reps {
            self.imsgbuf.compose(rep, 0, None, &[])?;
        }
        let write = || {
            if self.imsgbuf.write()? {
                Ok(())
            } else {
                Err(io::ErrorKind::WouldBlock.into())
            }
        };
        let written = self.socket.async_io(Interest::WRITABLE, write);
        let written = timeout(IDLE_TIMEOUT, written).await;
        Ok(written.map_err(io::Error::from)??)
    }
}
