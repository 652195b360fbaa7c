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

//! Absent sessions: those of nodes that are stopped, unreachable or do not apply the log.
//!
//! Such a node releases no orphans, so every replaced file would keep its space.  `Op::Absent`
//! records the inodes that the session cannot have open, and it is no holder of those:
//!
//! ```text
//! proposed by   when                                    inodes
//! the session   its node stops, and has no mount left   all
//! the leader    its node is down or stalled             those that are yet to be created
//! ```
//!
//! The leader needs no lease for this.  A node sees a new inode only after it has applied the
//! record, and then does not open it until its `Op::Present` has deleted the record
//! (mount/absence.rs).  So does any mutation by the session, which may create an open file.
//!
//! A `dirty` mount opens files without that wait.  Its session is therefore exempt: it has a record
//! without inodes (`Op::AlwaysPresent`), which only its own stop replaces.  So while such a node has
//! failed or stalls, removing even a newly created file frees no space.
//!
//! Unlike an evicted session, an absent one keeps its open files, and its node's capacity counts.

use super::effects::Change;
use super::error::OpResult;
use super::execution::Execution;
use super::inode_set::InodeSet;
use super::{delegation, session};
use crate::meta::schema::{ABSENT, key};
use crate::meta::{MetaResult, View, WriteView};
use common::fs::{FsError, InodeNo, SessionId};

/// Whether the session has an absence record: it is absent, or is exempt from becoming absent.
pub fn has_record(v: &View<'_>, session: SessionId) -> MetaResult<bool> {
    Ok(v.get(&key(ABSENT, session.0))?.is_some())
}

/// Whether the session's absence record says that it cannot have `ino` open.  If so, `ino` is freed
/// after its removal without waiting for that session.
pub fn covers(v: &View<'_>, session: SessionId, ino: InodeNo) -> MetaResult<bool> {
    Ok(inodes(v, session)?.contains(ino))
}

/// The inodes that the absent session cannot have open; empty if it is present or exempt.
fn inodes(v: &View<'_>, session: SessionId) -> MetaResult<InodeSet> {
    Ok(v.load(&key(ABSENT, session.0), "absence")?
        .unwrap_or_default())
}

/// Those of `sessions` that may have `ino` open.
pub(super) fn possible_holders(
    v: &View<'_>,
    sessions: &[SessionId],
    ino: InodeNo,
) -> MetaResult<Vec<SessionId>> {
    let mut holders = Vec::new();
    for &session in sessions {
        if !covers(v, session, ino)? {
            holders.push(session);
        }
    }
    Ok(holders)
}

/// Ends the session's absence.  A record without inodes marks an exempt session, and stays.
pub(super) fn end(tx: &mut WriteView<'_>, session: SessionId) -> MetaResult<()> {
    if inodes(tx, session)?.is_empty() {
        Ok(())
    } else {
        tx.delete(&key(ABSENT, session.0))
    }
}

/// Stores a record without inodes, which keeps the leader from declaring the session absent.
pub(super) fn exempt(tx: &mut WriteView<'_>, session: SessionId) -> MetaResult<()> {
    tx.save(&key(ABSENT, session.0), &InodeSet::default(), "absence")
}

impl Execution<'_, '_> {
    /// Records the inodes that `session` cannot have open, so that freeing them need not wait for
    /// it. `proposer` is that session if its node stops, or None if the leader finds it down or
    /// stalled.
    pub(super) fn begin_absence(
        &mut self,
        session: SessionId,
        proposer: Option<SessionId>,
    ) -> OpResult<()> {
        let inodes = match proposer {
            Some(proposer) if proposer != session => return Err(FsError::Invalid.into()),
            // A stopping node has no mount left, so it holds no unlinked file either.
            Some(_) => {
                self.restart_reaping()?;
                InodeSet::all()
            }
            None if has_record(self.tx, session)? => return Ok(()),
            None if session::session(self.tx, session)?.is_none() => return Ok(()),
            // An unresponsive node may have any existing file open, but no future one.
            None => {
                self.notify(Change::SessionAbsent { session });
                delegation::unallocated(self.tx)?
            }
        };
        Ok(self.tx.save(&key(ABSENT, session.0), &inodes, "absence")?)
    }
}
