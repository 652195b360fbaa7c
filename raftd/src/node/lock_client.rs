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

//! Serves dfsctl lock on its connection to the control socket (common/src/ctl/lock.rs).

use super::Node;
use super::control::{Control, CtlClient, Served};
use super::status::SHOW_TIMEOUT;
use crate::env::clock::timeout;
use crate::fs::service;
use crate::session::commands::{self, Claim};
use crate::session::locks::Requester;
use crate::store::fs_error;
use common::ctl::lock::{LockAction, LockRep, LockReq};
use common::ctl::{CtlRep, CtlReq, CtlResult};
use common::fs::FsError;
use std::path::Path;
use tokio::sync::oneshot;

impl Control {
    /// Answers `first`, and each further lock request, until the client disconnects.
    pub(super) async fn serve_lock(&self, mut client: CtlClient, first: CtlReq) -> Served {
        let Ok(_lock_slot) = self.lock_slots.clone().try_acquire_owned() else {
            return client.send(vec![refusal(FsError::NoLocks)]).await;
        };
        let node = &self.local;
        let claim = None;
        let mut lock = LockClient { node, claim };
        let mut next = Some(first);
        while let Some(CtlReq::Lock(req)) = next {
            let reply = tokio::select! {
                biased;
                reply = lock.answer(req) => reply,
                // The client has closed the connection, or sent more.
                next = client.next() => return next.map(drop),
            };
            client.send(vec![reply]).await?;
            next = client.next().await?;
        }
        Ok(())
    }
}

fn refusal(error: FsError) -> CtlRep {
    CtlRep::Result(CtlResult::Lock(error))
}

/// Fails with `Stale` if `path` leads through a mount whose directory has been renamed.  On a node
/// that has mounted since, the same path names another file, so its lock would exclude nothing.
async fn check_mount(node: &Node, path: &Path) -> Result<(), FsError> {
    let Some(mount) = node.mount_of(path) else {
        return Ok(());
    };
    // A waiter that has outlasted a restart must not fail only because fused is slow to connect.
    let _ = node.mounts.await_roots(std::slice::from_ref(&mount)).await;
    if node.mounts.is_renamed(&mount).map_err(fs_error)? {
        return Err(FsError::Stale);
    }
    Ok(())
}

impl Node {
    /// Fails with `NoPermission` if `path` belongs to a service, whose own locks are local to its
    /// volume.  May block.
    pub(super) fn check_not_in_volume(&self, path: &Path) -> Result<(), FsError> {
        // One of the two is a directory.
        let inodes = [Some(path), path.parent()].into_iter().flatten();
        for ino in inodes.filter_map(|path| self.resolve(path).ok()) {
            let owner = service::owner_of(&self.consensus.store.meta().read(), ino);
            owner
                .map_err(fs_error)?
                .map_or(Ok(()), |_| Err(FsError::NoPermission))?;
        }
        Ok(())
    }
}

struct LockClient<'a> {
    node: &'a Node,
    claim: Option<Claim<'a>>,
}

impl LockClient<'_> {
    /// Acquires, renews or releases the lock that dfsctl identifies by `key`.  `self.claim` ties
    /// the lock to this connection, and so keeps it.
    async fn answer(&mut self, LockReq { key, action }: LockReq) -> CtlRep {
        let commands = &self.node.mounts.commands;
        match action {
            LockAction::Acquire { path, pid, wait } => self
                .acquire(key, &path, pid, wait)
                .await
                .unwrap_or_else(|e| {
                    self.claim = None;
                    refusal(e)
                }),
            LockAction::Renew { ino } => {
                commands.wait_known().await;
                self.claim = commands.claim(key);
                let grace = commands.grace();
                let valid = |left| CtlRep::Locked(LockRep::Valid { left, grace });
                commands.renew(key, ino).map_or(CtlRep::LockLost, valid)
            }
            LockAction::Release => {
                commands.wait_known().await;
                commands.release(key).await;
                CtlRep::Locked(LockRep::Released)
            }
        }
    }

    /// Requests the lock on `path` for process `pid`; with `wait`, a conflict queues the request.
    /// If `key` was already waiting under the previous raftd, it keeps its place in the queue.
    async fn acquire(
        &mut self,
        key: u64,
        path: &Path,
        pid: u32,
        wait: bool,
    ) -> Result<CtlRep, FsError> {
        let mounts = &self.node.mounts;
        let commands = &self.node.mounts.commands;
        let mut recovered = mounts.recovered.clone();
        let is_ready = async { drop(recovered.wait_for(|is| *is).await) };
        timeout(SHOW_TIMEOUT, is_ready)
            .await
            .or(Err(FsError::NoQuorum))?;
        let (tx, ended) = oneshot::channel();
        let done = Box::new(move |index, result| {
            let _ = tx.send((index, result));
        });
        let ino = match commands.claim(key) {
            Some(claim) => {
                let claim = self.claim.insert(claim);
                let Some(ino) = claim.inherited else {
                    return Ok(CtlRep::LockLost);
                };
                commands.resume_wait(claim, ino, done);
                ino
            }
            None => {
                let ino = self.node.resolve_current(path, SHOW_TIMEOUT).await?;
                check_mount(self.node, path).await?;
                let caller = Requester::command(self.claim.insert(commands.register(key)).locker);
                let request = commands::request(key, pid);
                mounts.lock(caller, ino, request, wait, done).await;
                ino
            }
        };
        match ended.await.or(Err(FsError::Io))? {
            (_, Ok(fence)) => {
                // The directory may have been renamed during the wait.
                check_mount(self.node, path).await?;
                // Only now is it certain whether a claim of the service has come first.
                self.node.check_not_in_volume(path)?;
                mounts.wait_until_writes_visible(fence).await;
                Ok(CtlRep::Locked(LockRep::Granted { fence, ino }))
            }
            // Otherwise this is dfsctl cancel: a log entry that came while the lease was valid.
            (index, Err(FsError::Io)) if index == 0 || !mounts.locks.lease.is_valid() => {
                Ok(CtlRep::LockLost)
            }
            (_, Err(e)) => Err(e),
        }
    }
}
