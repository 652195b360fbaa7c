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

//! The locks of a session whose lease has run out.  As with a courteous NFSv4 server, it loses only
//! those that another session wants.
//!
//! | Event | The session loses |
//! | --- | --- |
//! | `Op::LapseLease` | its waiting requests; the locks of commands, and those that a request waits for |
//! | a request or a test by another session | the locks that conflict with it |
//! | its eviction | all locks |
//! | the node's next session | all locks but those of commands; that session inherits the records |
//! | `Op::RenewLease` | nothing more |
//!
//! So no request ever waits for a lapsed session.  A loss includes all of the session's locks on
//! that file, and the session may not know of it.  Until it confirms the loss, it has a record for
//! the file, and its changes fail, because they may have been meant to happen under the lock:
//!
//! | Record | When | Fails |
//! | --- | --- | --- |
//! | `RELEASED` | the lock has ended without a rival; any loss below `DISPLACED_SINCE` | writes to that file |
//! | `DISPLACED` | a rival has tested the lock, or has requested it, even after it had ended | every change to any file |
//!
//! Programs lock one file to guard others, and the log does not tell which process has made a
//! change.  The lock of a running program guards nothing, and leaves no record.  The changes of a
//! service's volume are exempt, because fs/service.rs fences them.

use super::{InodeLocks, LOCAL_IDS, Lock, get, inodes, keys};
use crate::fs::effects::Change;
use crate::fs::execution::Execution;
use crate::fs::op::{Class, Op};
use crate::fs::{dirent, member, revoked, session};
use crate::meta::schema::{FENCED, LAPSED, key};
use crate::meta::{MetaResult, View, number};
use common::edit::Fence;
use common::fs::{FsError, InodeNo, SessionId};
use common::lock::LockRange;
use std::collections::BTreeSet;

/// The first cluster version in which `Fence::Database` applies.
const UNLINK_FENCED_SINCE: u16 = 17;
/// The first cluster version in which a rival fences the whole session.
const DISPLACED_SINCE: u16 = 19;

/// The values of a `FENCED` record.
const RELEASED: u8 = 1;
const DISPLACED: u8 = 2;

/// Whether the session's lease has run out and was not renewed, so that others may take its locks.
pub fn is_lapsed(v: &View<'_>, session: SessionId) -> MetaResult<bool> {
    Ok(v.get(&key(LAPSED, session.0))?.is_some())
}

/// The other sessions that have lapsed, and hold a lock that conflicts with `wanted`.
pub fn lapsed_rivals(
    v: &View<'_>,
    locks: &InodeLocks,
    wanted: &Lock,
) -> MetaResult<BTreeSet<SessionId>> {
    let mut lapsed = BTreeSet::new();
    for held in locks.held.iter().filter(|held| held.conflicts(wanted)) {
        let session = held.owner.session;
        if session != wanted.owner.session && is_lapsed(v, session)? {
            lapsed.insert(session);
        }
    }
    Ok(lapsed)
}

/// The files on which the session has lost locks and not yet confirmed it.
pub fn lost_files(v: &View<'_>, session: SessionId) -> MetaResult<BTreeSet<InodeNo>> {
    let all = v.range(&[], &key(FENCED, session.0))?;
    all.map(|item| Ok(InodeNo(number(item?.0, 9)?))).collect()
}

/// Whether the session has lost locks and not yet confirmed it.
pub fn has_lost(v: &View<'_>, session: SessionId) -> MetaResult<bool> {
    Ok(v.first_number(&[], &key(FENCED, session.0))?.is_some())
}

/// Whether a rival has taken a lock of the session, which has not yet confirmed that.
pub fn is_displaced(v: &View<'_>, session: SessionId) -> MetaResult<bool> {
    for record in v.range(&[], &key(FENCED, session.0))? {
        if record?.1 == [DISPLACED] {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the session has lost a lock and not yet confirmed that.  Another session's request for
/// that lock would make all its changes fail, so it must acknowledge none before the commit.
pub fn may_be_displaced(v: &View<'_>, session: SessionId) -> MetaResult<bool> {
    Ok(has_lost(v, session)? && member::cluster_version(v)? >= DISPLACED_SINCE)
}

/// Whether `op` is forbidden by a lock that the session has lost without confirming that.
pub fn is_fenced(v: &View<'_>, session: SessionId, op: &Op) -> MetaResult<bool> {
    let changes_files = matches!(op.describe(), Class::Mutation(_) | Class::ByPath(_));
    if changes_files && is_displaced(v, session)? {
        return Ok(true);
    }
    let has_lost = |ino: InodeNo| Ok(v.get(&keys(FENCED, &[session.0, ino.0]))?.is_some());
    match op.edit().fence() {
        Some(Fence::File(ino)) => has_lost(ino),
        Some(Fence::Database((dir, name)))
            if member::cluster_version(v)? >= UNLINK_FENCED_SINCE =>
        {
            dirent::find(v, dir, name)?.map_or(Ok(false), |found| has_lost(found.ino))
        }
        Some(Fence::Database(_)) | None => Ok(false),
    }
}

/// Whether the session holds a lock on any of `files` by which `with_databases` recognizes a part of
/// a database.
fn has_sqlite_lock(
    v: &View<'_>,
    session: SessionId,
    files: &BTreeSet<InodeNo>,
) -> MetaResult<bool> {
    let ranges = [
        LockRange::WAL,
        LockRange::SQLITE_DATABASE,
        LockRange::SQLITE_INDEX,
    ];
    let is_sqlite = |lock: &Lock| ranges.iter().any(|range| lock.range.is_within(range));
    for ino in files {
        let held = get(v, *ino)?.held;
        if held
            .iter()
            .any(|it| it.owner.session == session && is_sqlite(it))
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Adds the other files of each SQLite database in WAL mode of which one is in `files`.
/// They must be fenced together, or a late checkpoint could overwrite a rival's.
///
/// The `pid` of a log's guard has the low bits of the database's inode number, or 0 if those are
/// unknown.  The index is found through the processes that have locked the database.
/// So a process that loses its locks on one database loses those on all that it has in WAL mode.
fn with_databases(
    v: &View<'_>,
    session: SessionId,
    mut files: BTreeSet<InodeNo>,
) -> MetaResult<BTreeSet<InodeNo>> {
    // The search below reads all locks of the session, and a rival takes them one file at a time.
    if !has_sqlite_lock(v, session, &files)? {
        return Ok(files);
    }
    let mut own = Vec::new();
    for ino in inodes(v, session, None)? {
        let held = get(v, ino)?.held.into_iter();
        own.extend(
            held.filter(|it| it.owner.session == session)
                .map(|it| (ino, it)),
        );
    }
    let within = |range| own.iter().filter(move |it| it.1.range.is_within(&range));
    for (log, guard) in within(LockRange::WAL) {
        let is_here = |lock: &Lock| lock.owner.mount == guard.owner.mount;
        let is_named = |ino: &InodeNo| guard.pid == 0 || guard.pid == ino.0 as u32;
        let users = within(LockRange::SQLITE_DATABASE);
        let users = Vec::from_iter(users.filter(|it| is_named(&it.0) && is_here(&it.1)));
        let is_user = |lock: &Lock| is_here(lock) && users.iter().any(|it| it.1.pid == lock.pid);
        let indexes = within(LockRange::SQLITE_INDEX).filter(|it| is_user(&it.1));
        let locked = users.iter().copied().chain(indexes).map(|it| it.0);
        let database = BTreeSet::from_iter(locked.chain([*log]));
        if !files.is_disjoint(&database) {
            files.extend(database);
        }
    }
    Ok(files)
}

impl Execution<'_, '_> {
    /// Records that the session's lease has run out, and fails its waiting requests.  It loses its
    /// locks on the files where dfsctl or a hook holds one, or a request waits for one; if it is
    /// evicted, on all files.
    pub(in crate::fs) fn lapse_lease(&mut self, session: SessionId) -> MetaResult<()> {
        if session::session(self.tx, session)?.is_none() {
            return Ok(());
        }
        self.tx.put(&key(LAPSED, session.0), vec![1]);
        if session::is_evicted(self.tx, session)? {
            return self.expire_locks(session);
        }
        let is_own = |lock: &Lock| lock.owner.session == session;
        let mut wanted = BTreeSet::new();
        for ino in inodes(self.tx, session, None)? {
            let before = get(self.tx, ino)?;
            let mut locks = before.clone();
            for waiter in locks.waiting.extract_if(.., |waiter| is_own(waiter)) {
                self.wake(&waiter, Err(FsError::Io));
            }
            self.put_locks(ino, &before, &locks)?;
            // dfsctl and hooks have given up by now.
            let is_wanted = |held: &Lock| {
                held.owner.mount & LOCAL_IDS != 0
                    || locks.waiting.iter().any(|it| it.conflicts(held))
            };
            if locks
                .held
                .iter()
                .any(|held| is_own(held) && is_wanted(held))
            {
                wanted.insert(ino);
            }
        }
        if wanted.is_empty() {
            Ok(())
        } else {
            self.expire(session, wanted)
        }
    }

    /// Clears the record that the session's lease has run out.  It keeps the locks that it still
    /// has.
    pub(in crate::fs) fn end_lapse(&mut self, session: SessionId) -> MetaResult<()> {
        if is_lapsed(self.tx, session)? {
            self.tx.delete(&key(LAPSED, session.0))
        } else {
            Ok(())
        }
    }

    /// Takes the locks on `ino` from the sessions whose lease has run out and that would block
    /// `wanted`.  Then fences all other sessions that have lost locks on `ino`; see `displace`.
    pub(in crate::fs) fn take_from_lapsed_rivals(
        &mut self,
        ino: InodeNo,
        wanted: &Lock,
    ) -> MetaResult<()> {
        for session in lapsed_rivals(self.tx, &get(self.tx, ino)?, wanted)? {
            self.expire(session, BTreeSet::from([ino]))?;
        }
        self.displace(ino, wanted)
    }

    /// Notes that `rival` wants a lock on `ino`.  All changes by other sessions that have lost
    /// locks there then fail until they confirm the loss, because their programs may still rely on
    /// the locks.
    pub(super) fn displace(&mut self, ino: InodeNo, rival: &Lock) -> MetaResult<()> {
        // The lock of a running program guards no data.
        if rival.range == LockRange::EXEC {
            return Ok(());
        }
        for (id, record) in session::sessions(self.tx)? {
            if !record.fenced || id == rival.owner.session {
                continue;
            }
            let key = keys(FENCED, &[id.0, ino.0]);
            if self.tx.get(&key)?.is_some() && may_be_displaced(self.tx, id)? {
                self.tx.put(&key, vec![DISPLACED]);
            }
        }
        Ok(())
    }

    /// Takes all locks from the session if its lease has run out.
    pub(in crate::fs) fn expire_if_lapsed(&mut self, session: SessionId) -> MetaResult<()> {
        if is_lapsed(self.tx, session)? {
            self.expire_locks(session)
        } else {
            Ok(())
        }
    }

    /// Takes all locks from the session and records them as lost, which fences its later writes.
    pub(in crate::fs) fn expire_locks(&mut self, session: SessionId) -> MetaResult<()> {
        self.expire(session, inodes(self.tx, session, None)?)
    }

    /// Drops the session's locks on `files` and on the other files of their SQLite databases, and
    /// fails its waiting requests there.  Records each loss, which fences the session until it
    /// confirms it.
    fn expire(&mut self, session: SessionId, files: BTreeSet<InodeNo>) -> MetaResult<()> {
        // Uncommitted writes made under the locks must not be applied after those of the next holder.
        revoked::remove(self.tx, session)?;
        let Some(mut record) = session::session(self.tx, session)? else {
            return Ok(());
        };
        let fences_sessions = member::cluster_version(self.tx)? >= DISPLACED_SINCE;
        let is_own = |it: &&Lock| it.owner.session == session;
        let mut lost = BTreeSet::new();
        for ino in with_databases(self.tx, session, files)? {
            let locks = get(self.tx, ino)?;
            for waiter in locks.waiting.iter().filter(is_own) {
                self.wake(waiter, Err(FsError::Io));
            }
            let held = Vec::from_iter(locks.held.iter().filter(is_own));
            lost.extend(held.iter().map(|it| (ino, it.owner.mount, it.owner.id)));
            let mut rivals = locks.waiting.iter().filter(|it| !is_own(it));
            let is_wanted = rivals.any(|rival| held.iter().any(|it| it.conflicts(rival)));
            let leaves_record = |it: &&Lock| !fences_sessions || it.range != LockRange::EXEC;
            if held.iter().any(leaves_record) {
                let is_displaced = fences_sessions && is_wanted;
                let value = if is_displaced { DISPLACED } else { RELEASED };
                self.tx.put(&keys(FENCED, &[session.0, ino.0]), vec![value]);
            }
            self.drop_file_locks(ino, |owner| owner.session == session)?;
        }
        if !lost.is_empty() {
            record.fenced = true;
            session::put(self.tx, session, &record)?;
            let locks = lost.into_iter().collect();
            self.notify(Change::LocksLost { session, locks });
        }
        Ok(())
    }

    /// Ends the locks of the session `from`, and records them as lost by the session that this
    /// entry starts, which may serve the same mounts, as after a resync.  Returns whether there is
    /// any loss.
    pub(in crate::fs) fn pass_losses(&mut self, from: SessionId) -> MetaResult<bool> {
        if member::cluster_version(self.tx)? < DISPLACED_SINCE {
            return Ok(false);
        }
        self.expire_locks(from)?;
        let files = lost_files(self.tx, from)?;
        for ino in &files {
            let record = self.tx.get(&keys(FENCED, &[from.0, ino.0]))?;
            let record = record.unwrap_or(&[DISPLACED]).to_vec();
            self.tx.put(&keys(FENCED, &[self.index, ino.0]), record);
        }
        Ok(!files.is_empty())
    }

    /// Drops all locks of the session, and lets it write again to files on which it had lost locks.
    pub(in crate::fs) fn reset_locks(&mut self, session: SessionId) -> MetaResult<()> {
        self.drop_locks(session, None)?;
        self.tx.delete_prefix(&key(FENCED, session.0))
    }

    /// Drops the session's locks on `ino`, and deletes the record that it has lost locks there.
    pub(in crate::fs) fn reset_file_locks(
        &mut self,
        session: SessionId,
        ino: InodeNo,
    ) -> MetaResult<()> {
        self.drop_file_locks(ino, |owner| owner.session == session)?;
        self.tx.delete_prefix(&keys(FENCED, &[session.0, ino.0]))
    }
}
