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

//! Cluster-wide byte-range locks.
//!
//! A lock belongs to a `LockOwner`.  As in POSIX, one owner's locks on an inode never overlap: a
//! new lock replaces what it covers.  A request waits only for held locks, not for earlier waiters.
//! After an unlock, the waiters that no longer conflict are granted in order of arrival.
//!
//! The guard of an SQLite database (`LockRange::WAL`) differs, so that mounts take turns: a request
//! also waits for earlier ones, and the holders are asked to give the guard up.
//!
//! Each grant has a fencing number, the log index of the entry that made it.  Of two conflicting
//! locks, the later one has the higher number.

mod expiry;
mod mapping;

pub use expiry::{has_lost, is_displaced, is_lapsed, lapsed_rivals, lost_files};
pub(super) use expiry::{is_fenced, may_be_displaced};
pub use mapping::protects_mapping;

use super::effects::{Change, Reply};
use super::error::OpResult;
use super::execution::Execution;
use super::lock_limit::{self, Class};
use super::op::LockRequest;
use super::session::SessionRecord;
use super::{inode, member, session};
use crate::meta::schema::{LOCK_MOUNT, LOCK_WAITER, LOCKS, key};
use crate::meta::{MetaError, MetaResult, View, decode, number};
use common::fs::{FsError, InodeNo, NodeId, SessionId};
use common::lock::{LockKind, LockRange};
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::time::Duration;

/// The first cluster version in which the locks of commands pass to a node's next session.
const COMMAND_LOCKS_SINCE: u16 = 17;
/// The first cluster version in which the log may have a lock on `LockRange::OPEN`.
pub const OPEN_LOCKS_SINCE: u16 = 20;
/// Set in `LockOwner::mount` for a client that is not a mount.
pub const LOCAL_IDS: u64 = 1 << 63;
/// The `LockOwner::id` of a hook's lock.  That of dfsctl lock is its key.
pub const HOOK_OWNER: u64 = 1;

/// The kernel's lock owner, made unique across the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct LockOwner {
    pub session: SessionId,
    /// Identifies one fused process or control socket client within the session.
    pub mount: u64,
    pub id: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lock {
    pub owner: LockOwner,
    pub pid: u32,
    pub range: LockRange,
    pub kind: LockKind,
    /// A log index: the fencing number of a held lock, or the ticket of a waiting request.
    pub index: u64,
    /// The user against whom it counts.  Stored after the `InodeLocks`.
    #[serde(skip)]
    pub uid: u32,
}

impl Lock {
    /// Whether this is the lock of dfsctl lock or of a hook, whose command can outlive dfsd.
    pub fn is_for_command(&self) -> bool {
        self.owner.mount & LOCAL_IDS != 0 && self.range == LockRange::WHOLE_AND_FLOCK
    }

    /// The class whose limit on the number of locks applies to this lock.
    fn class(&self) -> Class {
        match self.uid {
            0 if self.owner.mount & LOCAL_IDS != 0 => Class::Command,
            0 => Class::Root,
            uid => Class::User(uid),
        }
    }

    /// Whether this is on the guard of an SQLite database in WAL mode: a lock that mounts pass
    /// among themselves in order of request.
    pub fn is_guard(&self) -> bool {
        self.range.is_within(&LockRange::WAL)
    }

    pub fn conflicts(&self, other: &Lock) -> bool {
        self.owner != other.owner
            && self.range.overlaps(&other.range)
            && (self.kind == LockKind::Exclusive || other.kind == LockKind::Exclusive)
            && !self.admits(other)
            && !other.admits(self)
    }

    /// Whether this is the lock of a command, and `other` an open lock on the same node.  The command
    /// may open the file that is locked for it, and the log does not tell its opens from others.
    fn admits(&self, other: &Lock) -> bool {
        self.is_for_command()
            && other.range == LockRange::OPEN
            && other.owner.session == self.owner.session
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InodeLocks {
    pub held: Vec<Lock>,
    /// In order of arrival.
    pub waiting: Vec<Lock>,
}

impl InodeLocks {
    /// Decodes a lock record.  The users of the locks follow it as a list, unless all are root.
    fn decode(value: &[u8]) -> MetaResult<InodeLocks> {
        let decoded = postcard::take_from_bytes::<InodeLocks>(value);
        let (mut locks, rest) = decoded.map_err(|_| MetaError::Corrupt("locks"))?;
        if !rest.is_empty() {
            let uids: Vec<u32> = decode(rest, "locks")?;
            let all = locks.held.iter_mut().chain(&mut locks.waiting);
            all.zip(uids).for_each(|(lock, uid)| lock.uid = uid);
        }
        Ok(locks)
    }

    /// The user of each lock: first of the held ones, then of the waiting ones.
    fn uids(&self) -> Vec<u32> {
        let all = self.held.iter().chain(&self.waiting);
        all.map(|lock| lock.uid).collect()
    }

    fn len(&self) -> usize {
        self.held.len() + self.waiting.len()
    }

    /// The first held lock that conflicts with `lock`.
    fn conflict(&self, lock: &Lock) -> Option<&Lock> {
        self.held.iter().find(|held| held.conflicts(lock))
    }

    /// Whether `owner` holds a lock on any part of `range`.
    fn holds(&self, owner: LockOwner, range: LockRange) -> bool {
        self.held
            .iter()
            .any(|held| held.owner == owner && held.range.overlaps(&range))
    }

    /// Whether `lock` must wait because a held lock conflicts with it.  A request for an SQLite
    /// guard also waits for conflicts among the first `earlier` waiters, unless its owner holds the
    /// guard.
    fn is_blocked(&self, lock: &Lock, earlier: usize) -> bool {
        let is_queued = lock.is_guard() && !self.holds(lock.owner, LockRange::WAL_GUARD);
        let mut earlier = self.waiting.iter().take(earlier);
        self.conflict(lock).is_some() || is_queued && earlier.any(|it| it.conflicts(lock))
    }

    /// The owners that should be asked to give up an SQLite guard because a request waits for it,
    /// each with the kind of the first such request.  Only one that holds `WAL_USER` can give it
    /// up.
    fn wanted_guards(&self) -> impl Iterator<Item = (LockOwner, LockKind)> + '_ {
        let guards = self.held.iter().filter(|held| held.is_guard());
        let guards = guards.filter(|held| self.holds(held.owner, LockRange::WAL_USER));
        guards.filter_map(|held| {
            let waiter = self.waiting.iter().find(|waiter| waiter.conflicts(held))?;
            Some((held.owner, waiter.kind))
        })
    }

    /// Unlocks `range` for `owner`, splitting a lock that extends beyond it.  Its parts come last.
    fn remove_range(&mut self, owner: LockOwner, range: &LockRange) {
        let mut rest = Vec::new();
        self.held.retain(|held| {
            let hit = held.owner == owner && held.range.overlaps(range);
            if hit {
                let parts = held.range.without(range).into_iter().flatten();
                rest.extend(parts.map(|range| Lock { range, ..*held }));
            }
            !hit
        });
        self.held.extend(rest);
    }

    /// Adds a lock that has no conflict, merged with the owner's adjacent locks of the same kind.
    fn insert(&mut self, mut lock: Lock) {
        debug_assert!(self.conflict(&lock).is_none(), "conflicting locks");
        self.remove_range(lock.owner, &lock.range);
        self.held.retain(|held| {
            let joins = held.owner == lock.owner
                && held.kind == lock.kind
                && held.range.touches(&lock.range);
            if joins {
                lock.range.start = lock.range.start.min(held.range.start);
                lock.range.end = lock.range.end.max(held.range.end);
            }
            !joins
        });
        self.held.push(lock);
    }

    /// Removes and returns the first waiter that is not blocked.
    fn pop_grantable(&mut self) -> Option<Lock> {
        let mut waiting = self.waiting.iter().enumerate();
        let at = waiting.position(|(at, waiter)| !self.is_blocked(waiter, at))?;
        Some(self.waiting.remove(at))
    }

    /// The mounts that hold or await any of these locks.
    fn mounts(&self) -> BTreeSet<(SessionId, u64)> {
        let all = self.held.iter().chain(&self.waiting);
        all.map(|l| (l.owner.session, l.owner.mount)).collect()
    }

    /// The keys that the waiting requests have in the index for deadlock detection.
    fn waiting_keys(&self) -> BTreeSet<Vec<u8>> {
        self.waiting.iter().map(waiting_key).collect()
    }
}

/// A database key: the record type `tag`, followed by the numbers in big-endian order.
fn keys(tag: u8, numbers: &[u64]) -> Vec<u8> {
    let mut key = vec![tag];
    numbers.iter().for_each(|n| key.extend(n.to_be_bytes()));
    key
}

/// The key of the index record which says that a mount holds or awaits locks on `ino`.
fn mount_key(session: SessionId, mount: u64, ino: InodeNo) -> Vec<u8> {
    keys(LOCK_MOUNT, &[session.0, mount, ino.0])
}

/// The key of a waiting request in the index by owner, which deadlock detection uses.
fn waiting_key(w: &Lock) -> Vec<u8> {
    let o = w.owner;
    keys(LOCK_WAITER, &[o.session.0, o.mount, o.id, w.index])
}

pub fn get(v: &View<'_>, ino: InodeNo) -> MetaResult<InodeLocks> {
    let value = v.get(&key(LOCKS, ino.0))?;
    value.map_or(Ok(InodeLocks::default()), InodeLocks::decode)
}

pub fn list(v: &View<'_>) -> MetaResult<Vec<(InodeNo, InodeLocks)>> {
    let record = |(key, value)| Ok((InodeNo(number(key, 1)?), InodeLocks::decode(value)?));
    v.range(&[], &[LOCKS])?.map(|item| record(item?)).collect()
}

/// Of the held locks that would block the request, returns the one with the lowest start.  A program
/// can then list all locks with F_GETLK, by asking again from the end of each answer.
pub fn test(
    v: &View<'_>,
    ino: InodeNo,
    owner: LockOwner,
    request: &LockRequest,
) -> MetaResult<Option<Lock>> {
    let wanted = request.lock(owner, 0);
    let held = get(v, ino)?.held.into_iter();
    Ok(held
        .filter(|l| l.conflicts(&wanted))
        .min_by_key(|l| l.range.start))
}

/// The nodes that hold locks which would block the request.
pub fn holders(
    v: &View<'_>,
    ino: InodeNo,
    owner: LockOwner,
    request: &LockRequest,
) -> MetaResult<BTreeSet<NodeId>> {
    let wanted = request.lock(owner, 0);
    let mut nodes = BTreeSet::new();
    for held in get(v, ino)?.held.iter().filter(|l| l.conflicts(&wanted)) {
        nodes.extend(session::session(v, held.owner.session)?.map(|session| session.node));
    }
    Ok(nodes)
}

/// Whether the session holds or waits for any lock.
pub fn has_any(v: &View<'_>, session: SessionId) -> MetaResult<bool> {
    Ok(v.first_number(&[], &key(LOCK_MOUNT, session.0))?.is_some())
}

/// The inodes on which the session, or only one of its mounts, holds or awaits locks.
fn inodes(v: &View<'_>, session: SessionId, mount: Option<u64>) -> MetaResult<BTreeSet<InodeNo>> {
    let prefix = match mount {
        Some(mount) => keys(LOCK_MOUNT, &[session.0, mount]),
        None => keys(LOCK_MOUNT, &[session.0]),
    };
    let all = v.range(&[], &prefix)?;
    all.map(|item| Ok(InodeNo(number(item?.0, 17)?))).collect()
}

/// The inodes on which those clients of the session that are not mounts hold or await locks.
pub fn local_inodes(v: &View<'_>, session: SessionId) -> MetaResult<BTreeSet<InodeNo>> {
    let first = keys(LOCK_MOUNT, &[session.0, LOCAL_IDS]);
    let all = v.range(&first, &keys(LOCK_MOUNT, &[session.0]))?;
    all.map(|item| Ok(InodeNo(number(item?.0, 17)?))).collect()
}

/// Whether a node's new session, with `lease`, takes over the locks of dfsctl lock and of hooks
/// from its session `old`.  With another lease, they could expire earlier than a command was
/// promised.
pub fn keeps_command_locks(v: &View<'_>, old: &SessionRecord, lease: Duration) -> MetaResult<bool> {
    Ok(old.lease == lease && member::cluster_version(v)? >= COMMAND_LOCKS_SINCE)
}

/// Whether the wait-for graph leads from the blockers of `request` back to its owner.
fn is_deadlock(
    v: &View<'_>,
    file: InodeNo,
    locks: &InodeLocks,
    request: &Lock,
) -> MetaResult<bool> {
    let blockers = |locks: &InodeLocks, request: &Lock| -> Vec<LockOwner> {
        let held = locks.held.iter().filter(|held| held.conflicts(request));
        held.map(|held| held.owner).collect()
    };
    let mut todo = blockers(locks, request);
    let mut seen = BTreeSet::new();
    while let Some(owner) = todo.pop() {
        if owner == request.owner {
            return Ok(true);
        }
        if !seen.insert(owner) {
            continue;
        }
        let prefix = keys(LOCK_WAITER, &[owner.session.0, owner.mount, owner.id]);
        for item in v.range(&[], &prefix)? {
            let (key, value) = item?;
            let ticket = number(key, 25)?;
            let ino = InodeNo(number(value, 0)?);
            // A mount gives up the guard of one database while it waits for that of another.
            if request.is_guard() && ino != file {
                continue;
            }
            let locks = get(v, ino)?;
            let waits = locks.waiting.iter().filter(|w| w.index == ticket);
            todo.extend(waits.flat_map(|w| blockers(&locks, w)));
        }
    }
    Ok(false)
}

impl LockRequest {
    /// The lock that this request describes, counted against root.  `index` is its fencing number
    /// or, while it waits, its ticket.
    pub fn lock(&self, owner: LockOwner, index: u64) -> Lock {
        Lock {
            owner,
            pid: self.pid,
            range: self.range,
            kind: self.kind,
            index,
            uid: 0,
        }
    }
}

impl Execution<'_, '_> {
    /// Grants a lock or, on a conflict, queues it if `wait` is set.
    pub(super) fn lock(
        &mut self,
        ino: InodeNo,
        owner: LockOwner,
        uid: u32,
        request: &LockRequest,
        wait: bool,
    ) -> OpResult<Reply> {
        if !request.range.is_valid() {
            return Err(FsError::Invalid.into());
        }
        // This only checks that the inode still exists.
        inode::load(self.tx, ino)?;
        // Waiters would never contest a lock that is granted to a lapsed session.
        if is_lapsed(self.tx, owner.session)? {
            return Err(FsError::Io.into());
        }
        let mut before = get(self.tx, ino)?;
        let lock = Lock {
            uid,
            ..request.lock(owner, self.index)
        };
        // The new lock can also split an existing one in two.
        if !lock_limit::admits(self.tx, lock.class(), before.len(), 2)? {
            return Err(FsError::NoLocks.into());
        }
        // A session whose lease has run out blocks no request: `take_from_lapsed_rivals` below
        // takes its locks.
        let lapsed = lapsed_rivals(self.tx, &before, &lock)?;
        before.held.retain(|it| !lapsed.contains(&it.owner.session));
        let must_wait = before.is_blocked(&lock, if wait { usize::MAX } else { 0 });
        if must_wait && !wait {
            return Err(FsError::WouldBlock.into());
        }
        if must_wait && is_deadlock(self.tx, ino, &before, &lock)? {
            return Err(FsError::Deadlock.into());
        }
        if lapsed.is_empty() {
            self.displace(ino, &lock)?;
        } else {
            self.take_from_lapsed_rivals(ino, &lock)?;
            before = get(self.tx, ino)?;
        }
        let mut locks = before.clone();
        if must_wait {
            locks.waiting.push(lock);
            self.put_locks(ino, &before, &locks)?;
            return Ok(Reply::Waiting { ticket: self.index });
        }
        locks.insert(lock);
        // Downgrading an exclusive lock may unblock waiters.
        self.grant(&mut locks);
        self.put_locks(ino, &before, &locks)?;
        Ok(Reply::Locked { fence: self.index })
    }

    /// Unlocks a range, which need not be locked.  Fails only if splitting a lock exceeds a limit.
    pub(super) fn unlock(
        &mut self,
        ino: InodeNo,
        owner: LockOwner,
        range: &LockRange,
    ) -> OpResult<()> {
        let before = get(self.tx, ino)?;
        let mut locks = before.clone();
        locks.remove_range(owner, range);
        if let Some(split) = locks.held.last().filter(|_| locks.len() > before.len())
            && !lock_limit::admits(self.tx, split.class(), before.len(), 1)?
        {
            return Err(FsError::NoLocks.into());
        }
        self.grant(&mut locks);
        Ok(self.put_locks(ino, &before, &locks)?)
    }

    /// Removes the waiting request with this ticket, and reports it as failed.  Fails with
    /// `NotFound` if it no longer waits, for example because it was granted.
    pub(super) fn cancel_lock(&mut self, ino: InodeNo, ticket: u64) -> OpResult<Reply> {
        let before = get(self.tx, ino)?;
        let mut locks = before.clone();
        let at = locks.waiting.iter().position(|w| w.index == ticket);
        let waiter = locks.waiting.remove(at.ok_or(FsError::NotFound)?);
        // Only requests for an SQLite guard queue behind other waiters, and may now proceed.
        if waiter.is_guard() {
            self.grant(&mut locks);
        }
        self.put_locks(ino, &before, &locks)?;
        self.wake(&waiter, Err(FsError::Io));
        Ok(Reply::Done)
    }

    /// Drops all locks and waiting requests of a session, or of one of its mounts.
    pub(super) fn drop_locks(&mut self, session: SessionId, mount: Option<u64>) -> MetaResult<()> {
        let is_own = |o: LockOwner| o.session == session && mount.is_none_or(|m| m == o.mount);
        let mut inodes = inodes(self.tx, session, mount)?.into_iter();
        inodes.try_for_each(|ino| self.drop_file_locks(ino, is_own))
    }

    /// Drops the locks and waiting requests on `ino` whose owner satisfies `of`, and grants the
    /// requests that they have blocked.
    fn drop_file_locks(&mut self, ino: InodeNo, of: impl Fn(LockOwner) -> bool) -> MetaResult<()> {
        let before = get(self.tx, ino)?;
        let mut locks = before.clone();
        locks.held.retain(|lock| !of(lock.owner));
        locks.waiting.retain(|lock| !of(lock.owner));
        self.grant(&mut locks);
        self.put_locks(ino, &before, &locks)
    }

    /// Moves the locks and waiting requests of dfsctl lock and of hooks, whose commands can outlive
    /// dfsd, from the session `from` to the one that this entry starts, if `keeps_command_locks`.
    pub(super) fn pass_command_locks(
        &mut self,
        from: SessionId,
        old: &SessionRecord,
        lease: Duration,
    ) -> MetaResult<()> {
        if !keeps_command_locks(self.tx, old, lease)? {
            return Ok(());
        }
        for ino in inodes(self.tx, from, None)? {
            let before = get(self.tx, ino)?;
            let mut locks = before.clone();
            for lock in locks.held.iter_mut().chain(&mut locks.waiting) {
                if lock.owner.session == from && lock.is_for_command() {
                    lock.owner.session = SessionId(self.index);
                }
            }
            self.put_locks(ino, &before, &locks)?;
        }
        Ok(())
    }

    /// Drops the locks of a deleted inode and fails its waiting requests.
    pub(super) fn free_locks(&mut self, ino: InodeNo) -> MetaResult<()> {
        let before = get(self.tx, ino)?;
        for waiter in &before.waiting {
            self.wake(waiter, Err(FsError::Stale));
        }
        self.put_locks(ino, &before, &InodeLocks::default())
    }

    /// Grants every waiter that is no longer blocked.  This entry's log index is its fencing number.
    fn grant(&mut self, locks: &mut InodeLocks) {
        while let Some(waiter) = locks.pop_grantable() {
            self.wake(&waiter, Ok(self.index));
            let index = self.index;
            locks.insert(Lock { index, ..waiter });
        }
    }

    /// Reports the result of a waiting request: its fencing number, or an error.
    fn wake(&mut self, waiter: &Lock, result: Result<u64, FsError>) {
        self.notify(Change::LockWaitEnded {
            session: waiter.owner.session,
            ticket: waiter.index,
            result,
        });
    }

    /// Saves the locks of an inode, and updates the lock count and the indexes by mount and waiter.
    /// Also asks the holders of SQLite guards that block a request to give them up.
    fn put_locks(&mut self, ino: InodeNo, before: &InodeLocks, now: &InodeLocks) -> MetaResult<()> {
        if before == now {
            return Ok(());
        }
        let was = before.mounts();
        let is = now.mounts();
        for (session, mount) in was.difference(&is) {
            self.tx.delete(&mount_key(*session, *mount, ino))?;
        }
        for (session, mount) in is.difference(&was) {
            self.tx.put(&mount_key(*session, *mount, ino), vec![1]);
        }
        let was = before.waiting_keys();
        let is = now.waiting_keys();
        for key in was.difference(&is) {
            self.tx.delete(key)?;
        }
        for key in is.difference(&was) {
            self.tx.put(key, ino.0.to_be_bytes().to_vec());
        }
        for (LockOwner { session, mount, .. }, wanted) in now.wanted_guards() {
            self.notify(Change::GuardWanted {
                holder: (session, mount),
                ino,
                wanted,
            });
        }
        let uids = now.uids();
        lock_limit::update(self.tx, &before.uids(), &uids)?;
        match now.len() {
            0 => self.tx.delete(&key(LOCKS, ino.0)),
            _ if uids.iter().all(|uid| *uid == 0) => self.tx.save(&key(LOCKS, ino.0), now, "locks"),
            _ => self.tx.save(&key(LOCKS, ino.0), &(now, uids), "locks"),
        }
    }
}
