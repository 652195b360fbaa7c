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

//! Eviction of the session of a node that is presumed dead.
//!
//! The leader proposes `Op::EvictSession` for a node that has long been unresponsive or can no
//! longer follow the log.  An evicted session keeps no orphan alive, loses its delegation, and its
//! node's capacity no longer counts.  It keeps its replies and its locks.  Its next proposal
//! reinstates it, but files that it had open and that were unlinked meanwhile are gone.

use super::effects::Change;
use super::txn::Txn;
use super::{capacity, session, superblock};
use crate::meta::schema::{key, EVICTED};
use crate::meta::{MetaResult, WriteView};
use common::fs::SessionId;

/// Cancels the eviction, if any, of a session that was presumed dead but has made a proposal.  Its
/// node's disk limits the capacity again.
pub(super) fn reinstate(tx: &mut WriteView<'_>, session: SessionId) -> MetaResult<()> {
    if session::is_evicted(tx, session)? {
        tx.delete(&key(EVICTED, session.0))?;
        let mut sup = superblock::load(tx)?;
        sup.capacity = capacity::minimum(tx)?;
        superblock::save(tx, &sup)?;
    }
    Ok(())
}

impl Txn<'_, '_> {
    /// Marks the session of a node that is presumed dead: revokes its write delegation, ignores its
    /// disk capacity, and schedules the release of the unlinked files that it may have had open.
    /// `fenced` makes apply check the session's next proposal, which reinstates it.
    pub(super) fn evict(&mut self, session: SessionId) -> MetaResult<()> {
        let Some(mut record) = session::session(self.tx, session)? else {
            return Ok(());
        };
        self.effects
            .changes
            .push(Change::SessionEvicted { session });
        if session::is_evicted(self.tx, session)? {
            return Ok(());
        }
        record.fenced = true;
        session::put(self.tx, session, &record)?;
        self.revoke(session)?;
        self.tx
            .save(&key(EVICTED, session.0), &record.node, "eviction")?;
        self.sup.capacity = capacity::minimum(self.tx)?;
        self.restart_reaping()
    }

    /// Deletes the eviction record, if any, of a session that has ended.
    pub(super) fn clear_eviction(&mut self, session: SessionId) -> MetaResult<()> {
        if session::is_evicted(self.tx, session)? {
            self.tx.delete(&key(EVICTED, session.0))?;
            self.sup.capacity = capacity::minimum(self.tx)?;
        }
        Ok(())
    }
}
