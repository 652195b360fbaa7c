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

//! Orphans: inodes that have lost their last name but may still be open.
//!
//! A new orphan lists as holders the sessions that may have it open (see `absence`), and is freed
//! when the list is empty.  A session removes itself with `Op::ReleaseOrphans`.  Ended, evicted and
//! stopped sessions are removed in inode order, by the leader's `Op::ReapOrphans` entries.

use super::effects::Change;
use super::execution::Execution;
use super::extent::Freed;
use super::inode::{self, Contents, Inode};
use super::{absence, session};
use crate::meta::schema::{ORPHAN, REAP, key};
use crate::meta::{MetaError, MetaResult, View};
use common::fs::{InodeNo, SessionId};

/// Most orphans that one entry examines, which takes a few milliseconds.
pub const BATCH_MAX: usize = 500;

/// An orphan and the sessions that may have it open.
type Orphan = (InodeNo, Vec<SessionId>);

pub fn list(v: &View<'_>) -> MetaResult<Vec<Orphan>> {
    v.load_range(&[], &[ORPHAN], InodeNo, "orphan")?.collect()
}

/// Up to `max` orphans, from the inode `first` on.
pub fn page(v: &View<'_>, first: InodeNo, max: usize) -> MetaResult<Vec<Orphan>> {
    let from = key(ORPHAN, first.0);
    let orphans = v.load_range(&from, &[ORPHAN], InodeNo, "orphan")?;
    orphans.take(max).collect()
}

/// The sessions that may still have the unlinked inode `ino` open; None if it is no orphan.
pub fn holders(v: &View<'_>, ino: InodeNo) -> MetaResult<Option<Vec<SessionId>>> {
    v.load(&key(ORPHAN, ino.0), "orphan")
}

/// Whether a pass over the unlinked inodes is unfinished, to drop the holds of dead sessions.
pub fn is_reap_due(v: &View<'_>) -> MetaResult<bool> {
    Ok(v.get(REAP)?.is_some())
}

impl Execution<'_, '_> {
    /// Keeps a nameless inode until every live session has released it; without any, frees it.
    pub(super) fn orphan(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<()> {
        debug_assert_eq!(inode.nlink, 0, "an orphan has no name");
        let sessions = absence::possible_holders(self.tx, &session::holders(self.tx)?, ino)?;
        if sessions.is_empty() {
            self.preserve_inode(ino)?;
            return self.free(ino, inode);
        }
        self.put_inode(ino, inode)?;
        self.set_holders(ino, &sessions)?;
        self.notify(Change::Orphan { ino });
        Ok(())
    }

    /// Makes the new inode `ino`, which has no name, an orphan that only `session` holds.
    pub(super) fn hold_unnamed(&mut self, ino: InodeNo, session: SessionId) -> MetaResult<()> {
        self.notify(Change::Staged { ino, session });
        self.set_holders(ino, &[session])
    }

    /// Records the sessions that hold the orphan `ino`.  With none, it is no longer an orphan.
    pub(super) fn set_holders(&mut self, ino: InodeNo, sessions: &[SessionId]) -> MetaResult<()> {
        match sessions {
            [] => self.tx.delete(&key(ORPHAN, ino.0)),
            _ => self.tx.save(&key(ORPHAN, ino.0), &sessions, "orphan"),
        }
    }

    /// Records that `session` does not have these orphans open; the last release frees each.
    pub(super) fn release(&mut self, inodes: &[InodeNo], session: SessionId) -> MetaResult<()> {
        for &ino in inodes {
            if let Some(sessions) = holders(self.tx, ino)? {
                self.retain(ino, sessions, |s| *s != session)?;
            }
        }
        Ok(())
    }

    /// Keeps those holders of the orphan `ino` that satisfy `keep`.  Frees it if none is left.
    fn retain(
        &mut self,
        ino: InodeNo,
        mut sessions: Vec<SessionId>,
        keep: impl Fn(&SessionId) -> bool,
    ) -> MetaResult<()> {
        let before = sessions.len();
        sessions.retain(keep);
        if sessions.is_empty() {
            let inode = inode::get(self.tx, ino)?.ok_or(MetaError::Corrupt("orphan"))?;
            return self.free(ino, &inode);
        }
        if sessions.len() == before {
            Ok(())
        } else {
            self.set_holders(ino, &sessions)
        }
    }

    /// Resets the cursor of the background pass that drops dead sessions' holds on unlinked inodes.
    pub(super) fn restart_reaping(&mut self) -> MetaResult<()> {
        self.tx.save(REAP, &InodeNo(0), "orphan cursor")
    }

    /// Continues the background pass over the orphans with the next `max` of them.  Removes the
    /// sessions that have ended from their holders, and frees each orphan that has no holder left.
    pub(super) fn reap(&mut self, max: u32) -> MetaResult<()> {
        let Some(first) = self.tx.load::<InodeNo>(REAP, "orphan cursor")? else {
            return Ok(());
        };
        let max = (max as usize).min(BATCH_MAX);
        let orphans = page(self.tx, first, max)?;
        let next = orphans.last().map(|(last, _)| InodeNo(last.0 + 1));
        let is_last_page = orphans.len() < max;
        let live = session::holders(self.tx)?;
        for (ino, sessions) in orphans {
            let possible = absence::possible_holders(self.tx, &live, ino)?;
            self.retain(ino, sessions, |s| possible.contains(s))?;
        }
        if is_last_page {
            self.tx.delete(REAP)
        } else if let Some(next) = next {
            self.tx.save(REAP, &next, "orphan cursor")
        } else {
            Ok(())
        }
    }

    /// Drops an ended session's hold on every unlinked inode, freeing those that have no other.
    pub(super) fn release_all(&mut self, session: SessionId) -> MetaResult<()> {
        for (ino, sessions) in list(self.tx)? {
            if sessions.contains(&session) {
                self.release(&[ino], session)?;
            }
        }
        Ok(())
    }

    /// Deletes an inode with its data, attributes and locks, and releases its space.  If a snapshot
    /// needs its backing file, a hidden inode takes its place.
    fn free(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<()> {
        self.delete_orphan(ino)?;
        match inode.contents {
            Contents::Backing { .. } if inode.other_file.is_some() || self.has_versions(ino)? => {
                self.disown(inode.file(ino), inode)?;
            }
            Contents::Backing { blocks, .. } => {
                let freed = self.free_beyond(ino, 0)?;
                // Release all blocks now, even if some extent records are left to `Op::Trim`.
                self.release_blocks(inode.tree, &Freed { blocks, ..freed })?;
                self.remove_file(ino, inode.size());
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
        self.free_locks(ino)?;
        self.set_holders(ino, &[])?;
        self.sup.used_inodes = self.decrement(self.sup.used_inodes, 1);
        self.notify(Change::Deleted { ino });
        Ok(())
    }
}
