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

//! Reports lost locks to their clients, and confirms the loss to the log.
//!
//! A mount loses a lock only when the log says so (fs/lock/expiry.rs).  A command cannot be fenced,
//! so its lock already ends with this node's lease.

use super::{fail_all, LockTable, Locks, TICK};
use crate::env::clock::tick;
use crate::env::task::spawn;
use crate::fs::lock::{self, LAPSE_SINCE, LOCAL_IDS};
use crate::fs::op::Op;
use common::fs::{InodeNo, SessionId};
use common::log_warnx;
use std::collections::BTreeSet;
use std::sync::Arc;

/// The file whose locks a reset drops.  Before `LAPSE_SINCE` it is None, for all files.
pub(super) type Scope = Option<InodeNo>;

/// The inode, client and owner of a lock.
type Held = (InodeNo, u64, u64);

pub(super) fn covers(scopes: &BTreeSet<Scope>, ino: InodeNo) -> bool {
    scopes.contains(&None) || scopes.contains(&Some(ino))
}

impl LockTable {
    pub(super) fn all_resets(&self) -> BTreeSet<Scope> {
        self.lost.iter().chain(&self.resets).copied().collect()
    }
}

impl Locks {
    /// Whether a reset is about to release this session's locks on `ino`.
    pub(in crate::session) fn is_resetting(&self, ino: InodeNo) -> bool {
        covers(&self.table.lock().all_resets(), ino)
    }

    fn held(&self, session: SessionId) -> BTreeSet<Held> {
        let held = self.of_session(session).into_iter().filter(|it| it.2);
        held.map(|(ino, it, _)| (ino, it.owner.mount, it.owner.id))
            .collect()
    }

    /// The task that ends the locks and requests of commands when the lease expires.  Their clients
    /// then unregister.  It also cancels the waits of mounts, which fused fails at that time.
    pub async fn watch(self: Arc<Self>) {
        let mut was_valid = false;
        loop {
            tick(TICK).await;
            let is_valid = self.lease.is_valid();
            if let Some(session) = self.proposer.session().filter(|_| was_valid && !is_valid) {
                let (dropped, mounts) = {
                    let mut table = self.table.lock();
                    let dropped = table.drain(|waiter| waiter.mount & LOCAL_IDS != 0);
                    table
                        .requests
                        .values_mut()
                        .for_each(|it| it.cancelled = true);
                    for (ticket, id) in &table.tickets {
                        let waiter = table.requests.get(id);
                        waiter.inspect(|waiter| self.cancel_later(waiter.ino, *ticket));
                    }
                    (dropped, table.mounts.clone())
                };
                fail_all(dropped);
                for (ino, mount, owner) in self.held(session) {
                    if let Some(command) = mounts.get(&mount).filter(|_| mount & LOCAL_IDS != 0) {
                        (command.on_loss)(ino, owner);
                    }
                }
            }
            was_valid = is_valid;
        }
    }

    /// Handles the losses that the previous raftd has not confirmed.
    pub(super) fn inherit_losses(self: &Arc<Self>, session: SessionId) {
        let files = lock::lost_files(&self.store.meta().read(), session);
        let files = files.unwrap_or_else(|e| self.store.exit_on_error(e, "store"));
        if !files.is_empty() {
            let (scopes, mut held) = (self.scopes(files.clone()), self.held(session));
            held.retain(|(ino, ..)| covers(&scopes, *ino));
            self.report_loss(files, held.into_iter().collect());
        }
    }

    fn scopes(&self, files: impl IntoIterator<Item = InodeNo>) -> BTreeSet<Scope> {
        let is_by_file = self.store.cluster_version() >= LAPSE_SINCE;
        let scope = |ino| is_by_file.then_some(ino);
        files.into_iter().map(scope).collect()
    }

    /// Fails the pending lock requests for `files`, and tells the clients that the locks in `held`
    /// are lost.  `reset` waits for those clients that will acknowledge the loss.
    pub(super) fn report_loss(
        self: &Arc<Self>,
        files: impl IntoIterator<Item = InodeNo>,
        held: Vec<Held>,
    ) {
        let scopes = self.scopes(files);
        let (dropped, mounts) = {
            let mut table = self.table.lock();
            let dropped = table.drain(|waiter| covers(&scopes, waiter.ino));
            table.losses += 1;
            table.lost.extend(scopes);
            table.unacked.extend(&held);
            (dropped, table.mounts.clone())
        };
        if !held.is_empty() {
            log_warnx!("lock lease: expired: {} locks lost", held.len());
        }
        fail_all(dropped);
        for (ino, mount, owner) in held {
            let notified = mounts.get(&mount).is_some_and(|m| (m.on_loss)(ino, owner));
            if !notified {
                self.table.lock().unacked.remove(&(ino, mount, owner));
            }
        }
        self.reset();
    }

    /// Records a client's acknowledgement of a lost lock: all that it wrote under the lock is now
    /// in the log, where writes that came too late were refused.
    pub fn loss_acked(self: &Arc<Self>, mount: u64, ino: InodeNo, owner: u64) {
        self.table.lock().unacked.remove(&(ino, mount, owner));
        self.reset();
    }

    /// Proposes the resets once all clients have acknowledged their losses.  Until then the state
    /// machine rejects this session's writes to the files concerned, so an earlier reset would admit
    /// writes that were made under the lost locks.
    pub(super) fn reset(self: &Arc<Self>) {
        let mut table = self.table.lock();
        if !table.unacked.is_empty() {
            return;
        }
        for scope in std::mem::take(&mut table.lost) {
            table.resets.push(scope);
            let (locks, reset) = (self.clone(), self.clone());
            let done = Box::new(move |_, _| {
                let resets = &mut reset.table.lock().resets;
                resets.extract_if(.., |it| *it == scope).next();
            });
            let op = scope.map_or(Op::ResetLocks, |ino| Op::ResetFileLocks { ino });
            spawn(async move { locks.propose(op, done).await });
        }
    }
}
