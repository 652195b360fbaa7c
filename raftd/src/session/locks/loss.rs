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
//! A mount loses a lock only when the log says so (fs/lock/expiry.rs).  The processes of a command
//! are not known to fused, so the command is already ended with this node's lease.
//!
//! ```text
//! loss applied --> clients told --> commands ended --> mounts drained --> ResetFileLocks
//! ```
//!
//! Apply refuses the session's changes until the last step.  By then no former holder has a change
//! on its way, and fused refuses the new changes of those that still run.  All state that this needs
//! is in the log, so a new raftd simply begins again.

use super::{LockTable, Locks, TICK, fail_all};
use crate::env::clock::tick;
use crate::env::task::spawn;
use crate::fs::lock::{self, LOCAL_IDS, Lock};
use crate::fs::op::Op;
use common::fs::{InodeNo, SessionId};
use common::{log_debug, log_warnx};
use std::collections::BTreeSet;
use std::sync::Arc;

/// The inode, client and owner of a lock.
type Held = (InodeNo, u64, u64);

impl LockTable {
    /// The files on which this session has lost locks, and whose loss the log has yet to see
    /// confirmed.
    pub(super) fn all_resets(&self) -> BTreeSet<InodeNo> {
        self.lost
            .iter()
            .chain(self.resets.keys())
            .copied()
            .collect()
    }

    /// Whether this session has lost locks on `ino`, and the log has yet to see that confirmed.
    pub(super) fn is_resetting(&self, ino: InodeNo) -> bool {
        self.lost.contains(&ino) || self.resets.contains_key(&ino)
    }

    fn begin_resets(&mut self, files: &BTreeSet<InodeNo>) {
        for ino in files {
            *self.resets.entry(*ino).or_default() += 1;
        }
    }

    fn end_reset(&mut self, ino: InodeNo) {
        if let Some(count @ 2..) = self.resets.remove(&ino) {
            self.resets.insert(ino, count - 1);
        }
    }
}

impl Locks {
    /// Whether this session has lost locks on `ino`, and the confirmation is still to be applied.
    /// That will release all its locks on the file, even new ones.
    pub fn is_resetting(&self, ino: InodeNo) -> bool {
        self.table.lock().is_resetting(ino)
    }

    /// The inode, client and owner of each lock that `session` holds, without waiting requests.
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
                    for waiter in table.requests.values_mut() {
                        waiter.cancelled = true;
                        waiter.is_expired = true;
                    }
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
            self.forget_commands();
        }
    }

    /// Records in the journal that a command may run under a lock.  The record of an earlier session
    /// stays, because it stands for changes that have yet to be refused (mount/session.rs).
    pub fn record_command(&self) {
        let journal = self.proposer.journal();
        if journal.command_session().is_none() {
            journal.set_command_session(self.proposer.session());
        }
    }

    /// Clears the journal's `command_session` once no command is left, and the log has released
    /// their locks, which follows their last changes.
    fn forget_commands(&self) {
        let journal = self.proposer.journal();
        let Some(session) = journal.command_session() else {
            return;
        };
        let has_commands = |table: &LockTable| table.mounts.values().any(|it| it.is_command);
        if self.proposer.session() != Some(session) || has_commands(&self.table.lock()) {
            return;
        }
        let is_for_command = |(_, lock, _): &(_, Lock, _)| lock.is_for_command();
        let has_locks = self.of_session(session).iter().any(is_for_command);
        let lost = lock::lost_files(&self.store.meta().read(), session);
        let table = self.table.lock();
        if !has_locks && lost.is_ok_and(|files| files.is_empty()) && !has_commands(&table) {
            journal.set_command_session(None);
        }
    }

    /// Reports again, and then confirms, the lost locks that the previous raftd has left
    /// unconfirmed.
    pub(super) fn inherit_losses(self: &Arc<Self>, session: SessionId) {
        let files = lock::lost_files(&self.store.meta().read(), session);
        let files = files.unwrap_or_else(|e| self.store.exit_on_error(e, "store"));
        if !files.is_empty() {
            let mut held = self.held(session);
            held.retain(|(ino, ..)| files.contains(ino));
            self.report_loss(files, held.into_iter().collect());
        }
    }

    /// Fails the pending lock requests for `files`, and tells the clients that the locks in `held`
    /// are lost.  Then starts to confirm the loss to the log.
    pub(super) fn report_loss(self: &Arc<Self>, files: BTreeSet<InodeNo>, held: Vec<Held>) {
        let (dropped, mounts) = {
            let mut table = self.table.lock();
            let dropped = table.drain(|waiter| files.contains(&waiter.ino));
            table.losses += 1;
            // No other thread may reset these files before the clients are told.
            table.begin_resets(&files);
            for (_, client, _) in &held {
                if table.mounts.get(client).is_some_and(|it| it.is_command) {
                    table.ending.insert(*client);
                }
            }
            (dropped, table.mounts.clone())
        };
        log_debug!("loss of locks: reported, {} files", files.len());
        if !held.is_empty() {
            log_warnx!("lock lease: expired: {} locks lost", held.len());
        }
        fail_all(dropped);
        for (ino, client, owner) in held {
            if let Some(client) = mounts.get(&client) {
                (client.on_loss)(ino, owner);
            }
        }
        {
            let mut table = self.table.lock();
            for ino in files {
                table.end_reset(ino);
                table.lost.insert(ino);
            }
        }
        self.reset();
    }

    /// Confirms the reported losses of locks to the log, which lets apply accept this session's
    /// changes again.  It first waits for all accepted changes, and does nothing while a command
    /// that has lost its lock may still be running.
    pub(super) fn reset(self: &Arc<Self>) {
        let mut table = self.table.lock();
        if !table.ending.is_empty() || table.lost.is_empty() {
            return;
        }
        let files = std::mem::take(&mut table.lost);
        table.begin_resets(&files);
        let locks = self.clone();
        spawn(async move {
            // `true`: dirty mapped pages count as accepted changes too.
            locks.drains.wait(true).await;
            for ino in files {
                let reset = locks.clone();
                let done = Box::new(move |_, _| {
                    log_debug!("inode {ino}: loss of locks: confirmed");
                    reset.table.lock().end_reset(ino);
                });
                locks.propose(Op::ResetFileLocks { ino }, done).await;
            }
        });
    }
}
