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

//! Orphans: inodes that lost their last name and live on while a session may
//! hold them open.  Runs in raftd, pure.
//!
//! A session lets go of its own by Release.  What one held that is gone is let
//! go bit by bit, in the order of the inodes, by Reap entries that the leader
//! puts into the log.  `g` has the first that is not looked at yet.

use super::effects::{Change, DataOp};
use super::extent::Freed;
use super::inode::{self, Contents, Inode};
use super::session;
use super::txn::Txn;
use crate::meta::schema::{key, ORPHAN, REAP};
use crate::meta::{decode, number, MetaError, View};
use common::fs::{InodeNo, SessionId};

/// Orphans that one Reap looks at, at most: some milliseconds of apply.
const BATCH_MAX: usize = 500;

/// With the sessions that may hold it.
type Orphan = (InodeNo, Vec<SessionId>);

fn holders(v: &View<'_>, ino: InodeNo) -> Result<Option<Vec<SessionId>>, MetaError> {
    v.load(&key(ORPHAN, ino.0), "orphan")
}

/// All orphans, and who may hold them.
pub fn list(v: &View<'_>) -> Result<Vec<Orphan>, MetaError> {
    v.range(&[], &[ORPHAN])?.map(orphan).collect()
}

fn orphan(item: Result<(&[u8], &[u8]), MetaError>) -> Result<Orphan, MetaError> {
    let (key, value) = item?;
    Ok((InodeNo(number(key, 1)?), decode(value, "orphan")?))
}

/// Whether some may have holders that are gone.
pub fn is_reap_due(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(v.get(REAP)?.is_some())
}

impl Txn<'_, '_> {
    /// Takes in an inode whose last name is gone.
    pub(super) fn orphan(&mut self, ino: InodeNo, inode: &Inode) -> Result<(), MetaError> {
        debug_assert_eq!(inode.nlink, 0, "an orphan has no name");
        let sessions = session::holders(self.tx)?;
        if sessions.is_empty() {
            return self.free(ino, inode);
        }
        inode::put(self.tx, ino, inode)?;
        self.tx.save(&key(ORPHAN, ino.0), &sessions, "orphan")?;
        self.effects.changes.push(Change::Orphan { ino });
        Ok(())
    }

    /// The session holds this orphan open no more, or never did.
    pub(super) fn release(&mut self, ino: InodeNo, session: SessionId) -> Result<(), MetaError> {
        match holders(self.tx, ino)? {
            Some(sessions) => self.retain(ino, sessions, |s| *s != session),
            None => Ok(()),
        }
    }

    /// Only these of its holders are left.
    fn retain(
        &mut self,
        ino: InodeNo,
        mut sessions: Vec<SessionId>,
        holds: impl Fn(&SessionId) -> bool,
    ) -> Result<(), MetaError> {
        let before = sessions.len();
        sessions.retain(holds);
        if sessions.is_empty() {
            let inode = inode::get(self.tx, ino)?.ok_or(MetaError::Corrupt("orphan"))?;
            return self.free(ino, &inode);
        }
        match sessions.len() == before {
            true => Ok(()),
            false => self.tx.save(&key(ORPHAN, ino.0), &sessions, "orphan"),
        }
    }

    /// A session is gone, and may have held any of them.
    pub(super) fn restart_reaping(&mut self) -> Result<(), MetaError> {
        self.tx.save(REAP, &InodeNo(0), "reap")
    }

    /// Looks at some more.
    pub(super) fn reap(&mut self, max: u32) -> Result<(), MetaError> {
        let Some(first) = self.tx.load::<InodeNo>(REAP, "reap")? else {
            return Ok(());
        };
        let max = (max as usize).min(BATCH_MAX);
        let orphans = self.tx.range(&key(ORPHAN, first.0), &[ORPHAN])?;
        let some: Result<Vec<Orphan>, MetaError> = orphans.take(max).map(orphan).collect();
        let some = some?;
        let next = some.last().map(|(last, _)| InodeNo(last.0 + 1));
        let all = some.len() < max;
        let live = session::holders(self.tx)?;
        for (ino, sessions) in some {
            self.retain(ino, sessions, |s| live.contains(s))?;
        }
        match next {
            _ if all => self.tx.delete(REAP),
            Some(next) => self.tx.save(REAP, &next, "reap"),
            None => Ok(()),
        }
    }

    /// The session has ended, and all its holds with it.
    pub(super) fn release_all(&mut self, session: SessionId) -> Result<(), MetaError> {
        for (ino, sessions) in list(self.tx)? {
            if sessions.contains(&session) {
                self.release(ino, session)?;
            }
        }
        Ok(())
    }

    fn free(&mut self, ino: InodeNo, inode: &Inode) -> Result<(), MetaError> {
        match inode.contents {
            Contents::Backing { blocks, .. } => {
                let freed = self.free_beyond(ino, 0)?;
                // Of the extents some may be left, but no block counts any more.
                self.release_blocks(inode.tree, &Freed { blocks, ..freed })?;
                self.effects.data.push(DataOp::Remove { ino });
            }
            Contents::Directory { .. } => {
                self.forget_quota(ino, inode)?;
            }
            _ => {
                let blocks = inode.contents_blocks();
                self.free_inline(blocks);
                self.charge(inode.tree, -(blocks as i64), 0)?;
            }
        }
        self.free_xattrs(ino, inode)?;
        self.charge(inode.tree, 0, -1)?;
        self.free_records(inode.extra_records());
        inode::delete(self.tx, ino)?;
        self.free_locks(ino)?;
        self.tx.delete(&key(ORPHAN, ino.0))?;
        self.sup.used_inodes = self.decrement(self.sup.used_inodes, 1);
        self.effects.changes.push(Change::Deleted { ino });
        Ok(())
    }
}
