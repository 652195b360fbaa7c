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

#![forbid(unsafe_code)]

use super::apply::Apply;
use super::inode::key;
use super::{session, space, Change};
use crate::meta::{decode, MetaError, View, Writer};
use common::fs::{NodeId, SessionId};

const AWAY: u8 = b'y';

pub fn is_away(v: &View<'_>, session: SessionId) -> Result<bool, MetaError> {
    Ok(v.get(&key(AWAY, session.0))?.is_some())
}

/// The nodes of which that is so.
pub(super) fn nodes(v: &View<'_>) -> Result<Vec<NodeId>, MetaError> {
    v.range(&[], &[AWAY])?
        .map(|item| decode(item?.1, "away"))
        .collect()
}

/// The session has proposed something.
pub(super) fn back(tx: &mut Writer<'_>, session: SessionId) -> Result<(), MetaError> {
    if is_away(tx, session)? {
        tx.delete(&key(AWAY, session.0))?;
        let mut sup = space::load(tx)?;
        sup.room = space::least(tx)?;
        space::save(tx, &sup)?;
    }
    Ok(())
}

impl Apply<'_, '_> {
    pub(super) fn away(&mut self, session: SessionId) -> Result<(), MetaError> {
        let Some(mut record) = session::session(self.tx, session)? else {
            return Ok(());
        };
        self.effects.changes.push(Change::Away { session });
        if is_away(self.tx, session)? {
            return Ok(());
        }
        record.fenced = true;
        session::put(self.tx, session, &record)?;
        self.revoke(session)?;
        self.tx.save(&key(AWAY, session.0), &record.node, "away")?;
        self.sup.room = space::least(self.tx)?;
        self.reap_anew()
    }

    /// Another session of its node has begun.
    pub(super) fn end_away(&mut self, session: SessionId) -> Result<(), MetaError> {
        if is_away(self.tx, session)? {
            self.tx.delete(&key(AWAY, session.0))?;
            self.sup.room = space::least(self.tx)?;
        }
        Ok(())
    }
}
