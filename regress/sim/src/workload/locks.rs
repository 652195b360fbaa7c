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

//! One lock, which mounts and dfsctl lock compete for.
//!
//! A client counts as a holder while it has not been told of a loss and its node's lease is valid.
//! Fencing does not depend on the lease: if an exclusive holder's append succeeds, no other write
//! may have reached the file since the grant.  The lock also guards other files (guarded.rs).

use super::caller::{Caller, attr_of};
use super::files::write;
use super::guarded::Holder;
use super::history::now;
use crate::check::file::Run;
use crate::check::lock::Grant;
use crate::client::control::Control;
use crate::client::guard::Guard;
use crate::client::{Error, Result, Tenure};
use crate::kernel;
use crate::random::{chance, millis};
use crate::report::count;
use common::ctl::lock::{LockAction, LockRep, LockReq};
use common::ctl::{CtlRep, CtlReq};
use common::fs::{FsError, InodeNo};
use common::lock::LockKind;
use common::msg::{FsOp, FsRep};
use std::sync::{Arc, OnceLock};
use std::thread::sleep;
use std::time::Duration;

pub const PATH: &str = "/lock";
/// A holder checks its lock this many times.
const CHECKS: u32 = 8;
/// The probability that it changes a guarded file at a check.
const CHANGE_SHARE: f64 = 0.4;
const WAIT_TICK: Duration = Duration::from_millis(500);

/// The client that has most recently been granted the lock.
#[derive(Clone)]
pub struct LatestHolder {
    pub host: usize,
    /// The scenario may make it keep the lock until this true time.
    pub stays_until: Arc<OnceLock<Duration>>,
}

impl Caller<'_> {
    /// Competes for the lock in a random way, and holds it for `time`.
    pub fn compete(&self, time: Duration) -> Result {
        let wait = chance(0.6).then(|| millis(100, 20_000));
        self.lock_somehow(wait, time)
    }

    /// Waits up to `wait` for a random kind of lock, and holds it for `time`.
    pub fn lock_somehow(&self, wait: Option<Duration>, time: Duration) -> Result {
        if chance(0.3) {
            return self.lock_by_dfsctl(wait, time);
        }
        if chance(0.2) {
            self.lock(LockKind::Shared, wait, time)
        } else {
            self.lock(LockKind::Exclusive, wait, time)
        }
    }

    /// Holds a granted lock for `time`, or until `is_valid` fails, and records the grant.
    fn hold(
        &self,
        (kind, token): (LockKind, Option<u64>),
        time: Duration,
        mut is_valid: impl FnMut() -> Result<bool>,
    ) {
        let granted = now();
        let mut confirmed = None;
        trace!(
            "{}: {} lock granted, token {token:?}",
            self.client.name,
            kind.name()
        );
        let host = self.client.host.index;
        let stays_until = Arc::new(OnceLock::new());
        let latest = &self.workload.latest_holder;
        *latest.lock().unwrap() = Some(LatestHolder {
            host,
            stays_until: stays_until.clone(),
        });
        let must_stay = || stays_until.get().is_some_and(|end| kernel::now() < *end);
        for check in (0..).take_while(|check| *check < CHECKS || must_stay()) {
            let at = now();
            match is_valid() {
                Ok(true) => confirmed = Some(at),
                Ok(false) => {}
                Err(_) => break,
            }
            if self.workload.is_stopped() {
                break;
            }
            sleep(if check < CHECKS {
                time / CHECKS
            } else {
                WAIT_TICK
            });
        }
        latest.lock().unwrap().take_if(|it| it.host == host);
        let client = self.client.name.clone();
        trace!("{client}: unlocking");
        let grant = confirmed.map(|confirmed| Grant {
            client,
            kind,
            token,
            granted,
            confirmed,
        });
        self.workload.grants.lock().unwrap().extend(grant);
    }

    /// Polls for up to `limit`, or until the workload stops.
    fn wait_for<T>(
        &self,
        limit: Duration,
        mut poll: impl FnMut(Duration) -> Option<T>,
    ) -> Option<T> {
        let ticks = 0..=limit.as_millis() / WAIT_TICK.as_millis();
        let mut ticks = ticks.take_while(|_| !self.workload.is_stopped());
        ticks.find_map(|_| poll(limit.min(WAIT_TICK)))
    }

    /// Locks through the mount.  A signal interrupts the wait after `wait`.
    pub fn lock(&self, kind: LockKind, wait: Option<Duration>, time: Duration) -> Result {
        let client = &self.client;
        let ino = self.workload.layout().lock;
        self.resolve(PATH, ino)?;
        let owner = self.workload.unique();
        let attempt = self.workload.begin_attempt(client.host.index);
        let pending = client.start(FsOp::Lock {
            ino,
            owner,
            pid: 1,
            range: self.workload.mix.lock_range,
            kind,
            wait: wait.is_some(),
            dir: None,
        });
        let reply = wait.and_then(|limit| {
            self.wait_for(limit, |tick| pending.poll(tick)).or_else(|| {
                count("op: lock wait cancelled");
                // A cancellation has no effect until the request is in the log.
                (0..4).find_map(|_| {
                    client.cancel_lock(&pending, ino);
                    pending.poll(WAIT_TICK)
                })
            })
        });
        let reply = reply.unwrap_or_else(|| client.wait(pending));
        if let Ok(_) | Err(Error::Fs(FsError::WouldBlock)) = reply {
            self.workload.end_attempt(attempt, reply.is_ok());
        }
        let mut holder = None;
        match reply {
            Ok(_) => holder = self.use_lock(ino, owner, kind, time),
            Err(Error::Fs(FsError::WouldBlock)) => count("op: lock refused"),
            Err(_) => {}
        }
        client.unlock(ino, owner);
        if let Some(holder) = holder {
            holder.finish();
        }
        reply.map(drop)
    }

    /// Returns the holder of the guarded files, whose acknowledged writes may still be pending.
    fn use_lock(
        &self,
        ino: InodeNo,
        owner: u64,
        kind: LockKind,
        time: Duration,
    ) -> Option<Holder<'_>> {
        count("op: lock");
        let grant = self.client.grant_index(ino, owner);
        let files = &self.workload.layout().guarded;
        let mut holder = grant.and_then(|grant| Holder::begin(self, files, grant).ok());
        let mut change = || {
            let is_due = kind == LockKind::Exclusive && chance(CHANGE_SHARE);
            if let Some(holder) = holder.as_mut().filter(|_| is_due) {
                holder.change(Tenure::Owner(ino, owner));
            }
        };
        // No barrier: the grant itself must make the previous holder's writes visible.
        let attr = self.call(FsOp::Getattr { ino }).map(attr_of);
        let mut size = attr.ok().map(|attr| attr.size);
        self.hold((kind, None), time, || {
            let has_lease = self.client.has_lease();
            if !self.client.holds_lock(ino, owner) {
                return Err(Error::NotExecuted);
            }
            change();
            if kind == LockKind::Exclusive && (!has_lease || chance(0.3)) {
                size = size.and_then(|size| self.append_locked(ino, owner, size, false));
            }
            Ok(has_lease)
        });
        change();
        if let Some(holder) = &mut holder {
            holder.await_calls();
        }
        if let Some(size) = size.filter(|_| kind == LockKind::Exclusive && chance(0.5)) {
            self.append_locked(ino, owner, size, true);
        }
        holder
    }

    /// Appends a byte to the locked file, which must have `size`.  Returns the new size, if known.
    fn append_locked(&self, ino: InodeNo, owner: u64, size: u64, is_last: bool) -> Option<u64> {
        let (op, data) = write(ino, Run { byte: 1, len: 1 }, size, true, true);
        let name = &self.client.name;
        let reply = self.client.write_locked((ino, owner), op, data, is_last);
        trace!(
            "{name}: owner {owner}: append at {size}: {:?}",
            reply.as_ref().map(drop)
        );
        match reply {
            Ok((FsRep::Written { offset, .. }, _)) if offset != size => {
                fail!("lock: size changed under an exclusive lock: {name}: {size} to {offset}");
            }
            Ok(_) => count("op: append under a lock"),
            Err(Error::Fs(FsError::Io)) => count("client: write fenced"),
            Err(_) => {}
        }
        reply.ok().map(|_| size + 1)
    }

    /// Locks like dfsctl, for a command that uses the mount.
    pub fn lock_by_dfsctl(&self, wait: Option<Duration>, time: Duration) -> Result {
        let mount = &self.client;
        let action = LockAction::Acquire {
            path: PATH.into(),
            pid: 1,
            wait: wait.is_some(),
        };
        let key = crate::random::next();
        let request = CtlReq::Lock(LockReq { key, action });
        let attempt = self.workload.begin_attempt(mount.host.index);
        let mut control = Control::send(&mount.host, &request, None)?;
        let limit = wait.unwrap_or(mount.conf.timeout);
        let reply = self.wait_for(limit, |tick| control.receive(tick).transpose());
        if let Some(CtlRep::Locked(LockRep::Granted { fence, ino })) = reply.transpose()? {
            count("op: dfsctl lock");
            self.workload.end_attempt(attempt, true);
            self.run_command(Guard::start(&mount.host, control, key, ino), fence, time);
        }
        Ok(())
    }

    /// Runs for `time`, or until the guard kills it.  `token` is the log index of the grant.
    fn run_command(&self, guard: Guard, token: u64, time: Duration) {
        let mut holder = Holder::begin(self, &self.workload.layout().guarded, token).ok();
        let mut change = || {
            if let Some(holder) = holder.as_mut().filter(|_| chance(CHANGE_SHARE)) {
                holder.change(guard.tenure());
            }
        };
        self.hold((LockKind::Exclusive, Some(token)), time, || {
            // The mount also ends with a loss of power, which no command survives.
            if !guard.is_command_running() || self.client.is_unmounted() {
                return Err(Error::NotExecuted);
            }
            change();
            Ok(true)
        });
        change();
        // Otherwise the command is killed in its calls.
        if let Some(holder) = holder.as_mut().filter(|_| chance(0.5)) {
            holder.await_calls();
        }
        guard.release();
        if let Some(holder) = holder {
            holder.finish();
        }
    }
}
