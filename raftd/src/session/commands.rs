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

//! The locks under which commands run: those of dfsctl lock, and inherited ones of hooks.
//!
//! Such a command does not end with its connection, nor with raftd.  Each renewal promises dfsctl
//! that the lock lasts for a certain time, at most until the end of the node's lease, and dfsctl
//! kills the command when that has passed.  So a lock is kept until its client releases it, or
//! until PROMISE_MARGIN after the last promise:
//!
//! | when                     | the lock                                                      |
//! | ------------------------ | ------------------------------------------------------------- |
//! | the connection closes    | is kept for a client that connects again with its key         |
//! | raftd restarts           | is kept likewise; any possible promise counts as made         |
//! | the node's lease expires | is not renewed; a reset waits for it                          |
//! | its session must end     | is not renewed; the next session does not start before it ends |

use super::lease::now;
use super::locks::{LockDone, Locks, TICK};
use crate::env::clock::tick;
use crate::fs::inode;
use crate::fs::lock::{self, HOOK_OWNER, Lock};
use crate::fs::op::LockRequest;
use crate::fs::session::SessionRecord;
use crate::util::Mutex;
use common::fs::{FsError, InodeNo, SessionId};
use common::hook::STOP_GRACE;
use common::lock::{LockKind, LockRange};
use common::log_info;
use common::timing::{PROMISE_MARGIN, PROMISE_MAX, lock_grace};
use futures_util::future::join_all;
use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinHandle;

/// How long an inherited waiter keeps its place without a client.
const CLAIM_LIMIT: Duration = Duration::from_secs(5);

/// The request for the lock of a command.
pub fn request(owner: u64, pid: u32) -> LockRequest {
    LockRequest {
        owner,
        pid,
        range: LockRange::WHOLE_AND_FLOCK,
        kind: LockKind::Exclusive,
    }
}

struct Entry {
    key: u64,
    /// The file, if the lock was requested from the previous raftd.
    inherited: Option<InodeNo>,
    /// When the command is certain to have ended, on the boot clock.
    ended_by: Duration,
    connections: usize,
    is_lost: Arc<AtomicBool>,
}

impl Entry {
    fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::SeqCst)
    }

    /// Whether the lock can be released: its client has gone or it is lost, and its command is
    /// certain to have ended.
    fn is_over(&self) -> bool {
        (self.connections == 0 || self.is_lost()) && self.ended_by <= now()
    }
}

pub struct CommandLocks {
    locks: Arc<Locks>,
    /// By the ID in `Locks`.
    table: Mutex<HashMap<u64, Entry>>,
    /// The table has the locks of the previous raftd.
    is_known: watch::Sender<bool>,
    /// The previous raftd had exited by this time.
    started: Duration,
}

/// A connection's hold on a lock.
pub struct Claim<'a> {
    commands: &'a CommandLocks,
    pub locker: u64,
    /// The file, if the lock was requested from the previous raftd.
    pub inherited: Option<InodeNo>,
}

impl Drop for Claim<'_> {
    /// Counts one connection less.  After the last, the lock is released as soon as its command is
    /// certain to have ended.
    fn drop(&mut self) {
        if let Some(entry) = self.commands.table.lock().get_mut(&self.locker) {
            entry.connections -= 1;
        }
        self.commands.remove(Entry::is_over);
    }
}

impl CommandLocks {
    pub fn new(locks: Arc<Locks>) -> Arc<CommandLocks> {
        Arc::new(CommandLocks {
            locks,
            table: Mutex::default(),
            is_known: watch::Sender::new(false),
            started: now(),
        })
    }

    /// Task: releases the locks whose commands must have ended.
    pub async fn expire(self: Arc<Self>) {
        loop {
            tick(TICK).await;
            if !self.locks.lease.is_valid() && self.locks.proposer.session().is_some() {
                self.extend_margins();
            }
            self.remove(Entry::is_over);
        }
    }

    /// Called while the lease is expired: keeps the lock of each connected command until
    /// PROMISE_MARGIN after the outage, and so keeps its changes refused.  A command that was
    /// suspended with its machine runs on until dfsctl notices.
    fn extend_margins(&self) {
        for entry in self.table.lock().values_mut() {
            if entry.connections > 0 && !entry.ended_by.is_zero() {
                entry.ended_by = entry.ended_by.max(now().saturating_add(PROMISE_MARGIN));
            }
        }
    }

    /// Removes the entries that satisfy `which`, and releases their locks.  If a command has run,
    /// that must follow its last changes; returns the tasks that wait for them and then unlock.
    /// A hung mount therefore delays the next holder of the lock.
    fn remove(&self, which: impl Fn(&Entry) -> bool) -> Vec<JoinHandle<()>> {
        let gone: Vec<_> = self.table.lock().extract_if(|_, it| which(it)).collect();
        let mut releases = Vec::new();
        for (locker, entry) in gone {
            // No command starts without a promise.
            if entry.ended_by.is_zero() {
                self.locks.unregister(locker);
            } else {
                let is_lost = entry.is_lost() || !self.locks.lease.is_valid();
                releases.extend(self.locks.end_command(locker, is_lost));
            }
        }
        releases
    }

    /// Adds the lock of the client `locker`, or else of a new client.  Returns the client's ID.
    fn add(&self, locker: Option<u64>, entry: Entry) -> u64 {
        let is_lost = entry.is_lost.clone();
        let on_loss = Box::new(move |_, _| is_lost.store(true, Ordering::SeqCst));
        let locker = self.locks.register_command(locker, on_loss);
        self.table.lock().insert(locker, entry);
        locker
    }

    /// The locks of commands in `session`, each with its inode and whether it is held.
    fn of_session(&self, session: SessionId) -> Vec<(InodeNo, Lock, bool)> {
        let mut all = self.locks.of_session(session);
        all.retain(|(_, lock, _)| lock.is_for_command());
        all
    }

    /// Adds a lock or waiter of the previous raftd, to be kept until `ended_by`.
    fn adopt(&self, ino: InodeNo, lock: &Lock, ended_by: Duration, is_lost: bool) {
        let entry = Entry {
            key: lock.owner.id,
            inherited: Some(ino),
            ended_by,
            connections: 0,
            is_lost: Arc::new(AtomicBool::new(is_lost)),
        };
        self.add(Some(lock.owner.mount), entry);
    }

    /// When the command under a lock that the previous raftd held with `lease` must have ended.
    fn ended_by(&self, lock: &Lock, lease: Duration) -> Duration {
        let limit = match lock.owner.id {
            // A hook process sees the end of raftd at once.
            HOOK_OWNER => STOP_GRACE,
            _ => lease.min(PROMISE_MAX),
        };
        self.started.saturating_add(limit + PROMISE_MARGIN)
    }

    /// Takes over all locks that this node's `session` has from the previous raftd.
    pub async fn inherit(&self, session: SessionId) {
        for (ino, lock, is_held) in self.of_session(session) {
            // A waiter may have been granted the lock without knowing it.
            let claimed_by = now().saturating_add(CLAIM_LIMIT);
            let until = if is_held {
                self.ended_by(&lock, self.locks.lease.length())
            } else {
                Duration::ZERO
            };
            match lock.owner.id {
                HOOK_OWNER => self.adopt(ino, &lock, until, false),
                _ => self.adopt(ino, &lock, until.max(claimed_by), false),
            }
            if is_held {
                self.locks.record_command();
            }
        }
        self.locks.inherit(session).await;
        self.is_known.send_replace(true);
    }

    /// Marks the locks that commands hold in an earlier `session` as lost, so that their clients
    /// terminate them, and waits until they must have ended.
    pub async fn end_all(&self, session: SessionId, record: &SessionRecord) {
        for (ino, lock, is_held) in self.of_session(session) {
            if is_held {
                self.adopt(ino, &lock, self.ended_by(&lock, record.lease), true);
            }
        }
        self.remove(Entry::is_over);
        if self.table.lock().is_empty() {
            return;
        }
        log_info!("session {session}: waiting for the commands under its locks to end");
        self.is_known.send_replace(true);
        while !self.table.lock().is_empty() {
            tick(TICK).await;
        }
        self.is_known.send_replace(false);
    }

    /// Waits until all commands under the previous raftd's locks must have ended, when the log no
    /// longer tells which those are.
    pub async fn outlast_forgotten(&self) {
        let limit = self.locks.lease.length().min(PROMISE_MAX).max(STOP_GRACE);
        while now() < self.started.saturating_add(limit + PROMISE_MARGIN) {
            tick(TICK).await;
        }
    }

    /// Waits until the locks of the previous raftd can be claimed.
    pub async fn wait_known(&self) {
        let _ = self.is_known.subscribe().wait_for(|is| *is).await;
    }

    /// Attaches a connection to the existing lock with this key, if there is one.  The lock is kept
    /// while the returned claim exists, unless it is lost or released.
    pub fn claim(&self, key: u64) -> Option<Claim<'_>> {
        let mut table = self.table.lock();
        let (locker, entry) = table.iter_mut().find(|(_, entry)| entry.key == key)?;
        entry.connections += 1;
        Some(Claim {
            commands: self,
            locker: *locker,
            inherited: entry.inherited,
        })
    }

    /// Creates the entry for a new lock with this key, and attaches the caller's connection to it.
    /// The lock itself is not requested yet.
    pub fn register(&self, key: u64) -> Claim<'_> {
        let entry = Entry {
            key,
            inherited: None,
            ended_by: Duration::ZERO,
            connections: 1,
            is_lost: Arc::default(),
        };
        Claim {
            commands: self,
            locker: self.add(None, entry),
            inherited: None,
        }
    }

    /// For a client that has reconnected while waiting for its lock on `ino`: calls `done` with the
    /// result of the request that it had sent to the previous raftd.
    pub fn resume_wait(&self, claim: &Claim<'_>, ino: InodeNo, done: LockDone) {
        let is_lost = self
            .table
            .lock()
            .get_mut(&claim.locker)
            .is_none_or(|entry| {
                // A client that still waits has started no command.
                entry.ended_by = Duration::ZERO;
                entry.is_lost()
            });
        if is_lost {
            done(0, Err(FsError::Io));
        } else {
            self.locks.resume_wait(claim.locker, ino, done);
        }
    }

    /// Promises that the lock `key` on `ino` lasts for the returned time; None if it is lost.
    pub fn renew(&self, key: u64, ino: InodeNo) -> Option<Duration> {
        // Read the lease first: an expiry is applied before any renewal that follows it.
        let left = self.locks.lease.left().min(PROMISE_MAX);
        let is_resetting = self.locks.is_resetting(ino);
        let read = || {
            let meta = self.locks.store.meta().read();
            let is_own = |lock: &Lock| lock.is_for_command() && lock.owner.id == key;
            let is_held = lock::get(&meta, ino).ok()?.held.iter().any(is_own);
            Some((is_held, inode::get(&meta, ino).ok()?.is_none()))
        };
        // A command may remove or replace its file.  Nobody else can lock that any more.
        let (is_held, is_removed) = read().unwrap_or_default();
        let mut table = self.table.lock();
        let Some(entry) = table.values_mut().find(|entry| entry.key == key) else {
            return is_removed.then_some(left);
        };
        if entry.is_lost() || !is_removed && (is_resetting || !is_held) {
            return None;
        }
        let end = now().saturating_add(left + PROMISE_MARGIN);
        entry.ended_by = entry.ended_by.max(end);
        self.locks.record_command();
        Some(left)
    }

    /// How long before the end of a promise the command gets SIGTERM.
    pub fn grace(&self) -> Duration {
        lock_grace(self.locks.lease.length().min(PROMISE_MAX))
    }

    /// Releases the lock `key`, whose command has ended.  Except in an outage, it returns only when
    /// that is proposed, so that the caller's next command finds the lock free.
    pub async fn release(&self, key: u64) {
        let releases = self.remove(|entry| entry.key == key);
        if self.locks.lease.is_valid() {
            join_all(releases).await;
        }
    }
}
