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

//! Serves dfsctl lock on its connection to the control socket.

use super::control::{Control, CtlClient, Served};
use super::status::SHOW_TIMEOUT;
use super::Node;
use crate::fs::op::LockRequest;
use common::ctl::{CtlRep, CtlReq, CtlResult};
use common::fs::{FsError, ReqId};
use common::lock::{LockKind, LockRange};
use tokio::sync::mpsc::{self, UnboundedReceiver};

impl Control {
    /// Serves dfsctl lock: an exclusive lock on the whole file, held or awaited until the client
    /// disconnects.  The client is sent the lock's fencing number, and is told if the lock is lost.
    pub(super) async fn serve_lock(&self, mut client: CtlClient, req: CtlReq) -> Served {
        let CtlReq::Lock { path, pid, wait } = req else {
            return Ok(());
        };
        let Ok(_lock_slot) = self.lock_slots.clone().try_acquire_owned() else {
            let full = CtlResult::Lock(FsError::NoLocks);
            return client.send(vec![CtlRep::Result(full)]).await;
        };
        let (mounts, locks) = (&self.local.mounts, &self.local.mounts.locks);
        let (tx, mut events) = mpsc::unbounded_channel();
        let lost = tx.clone();
        let locker = locks.register(Box::new(move |_, _| {
            let _ = lost.send(CtlRep::LockLost);
            false
        }));
        let report = |result: Result<u64, FsError>| match result {
            Ok(fence) => CtlRep::Locked(fence),
            Err(e) => CtlRep::Result(CtlResult::Lock(e)),
        };
        let answer = tx.clone();
        let done = Box::new(move |_, result| drop(answer.send(report(result))));
        let request = LockRequest {
            owner: 0,
            pid,
            range: LockRange::WHOLE_AND_FLOCK,
            kind: LockKind::Exclusive,
        };
        let caller = (locker, ReqId(0));
        match self.local.resolve_current(&path, SHOW_TIMEOUT).await {
            Ok(ino) => mounts.lock(caller, ino, request, wait, done).await,
            Err(e) => done(0, Err(e)),
        }
        let served = client.serve_events(&self.local, &mut events).await;
        locks.unregister(locker);
        served
    }
}

impl CtlClient {
    /// Forwards the events of dfsctl lock until the lock fails or is lost, or the client closes.
    async fn serve_events(
        &mut self,
        node: &Node,
        events: &mut UnboundedReceiver<CtlRep>,
    ) -> Served {
        loop {
            let rep = tokio::select! {
                rep = events.recv() => rep,
                next = self.next() => return next.map(drop),
            };
            let Some(rep) = rep else {
                return Ok(());
            };
            if !matches!(rep, CtlRep::Locked(_)) {
                return self.send(vec![rep]).await;
            }
            // The command must see everything that the previous holder of the lock wrote.
            node.mounts.fence().await;
            self.send(vec![rep]).await?;
        }
    }
}
