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

//! Nodes that seem to be dead.  Runs in raftd, pure.
//!
//! The leader puts Away into the log for the session of a node that was not
//! heard of for long, or that cannot follow any more.  From then on nobody waits
//! for it: it holds no orphan, and what its disk can hold does not count.  The
//! session itself lives on, with its replies and its locks.  Whatever it proposes
//! shows that it is there, and from that entry on it counts again; of what it had
//! open, what has lost its last name meanwhile is gone.

use super::effects::Change;
use super::txn::Txn;
use super::{capacity, session, superblock};
use crate::meta::schema::{key, EVICTED};
use crate::meta::{MetaError, WriteView};
use common::fs::SessionId;

/// The session has proposed something.
pub(super) fn reinstate(tx: &mut WriteView<'_>, session: SessionId) -> Result<(), MetaError> {
    if session::is_evicted(tx, session)? {
        tx.delete(&key(EVICTED, session.0))?;
        let mut sup = superblock::load(tx)?;
        sup.capacity = capacity::minimum(tx)?;
        superblock::save(tx, &sup)?;
    }
    Ok(())
}

impl Txn<'_, '_> {
    pub(super) fn evict(&mut self, session: SessionId) -> Result<(), MetaError> {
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
            .save(&key(EVICTED, session.0), &record.node, "away")?;
        self.sup.capacity = capacity::minimum(self.tx)?;
        self.restart_reaping()
    }

    /// Another session of its node has begun.
    pub(super) fn clear_eviction(&mut self, session: SessionId) -> Result<(), MetaError> {
        if session::is_evicted(self.tx, session)? {
            self.tx.delete(&key(EVICTED, session.0))?;
            self.sup.capacity = capacity::minimum(self.tx)?;
        }
        Ok(())
    }
}
