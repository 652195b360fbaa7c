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

//! Sessions and the exactly-once table: which proposals have been carried
//! out, and what they were answered.  Runs in raftd, pure.

use super::effects::{Outcome, Verdict};
use super::op::Origin;
use super::txn::Txn;
use crate::meta::schema::{key, key2, EVICTED, REPLY, SESSION};
use crate::meta::{decode, number, MetaError, View, WriteView};
use common::fs::{NodeId, SessionId};
use serde::{Deserialize, Serialize};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SessionRecord {
    pub node: NodeId,
    pub nonce: u64,
    pub lease: Duration,
    /// The seq that must come next.
    pub next: u64,
    /// Replies up to and including this seq are forgotten.
    pub acked: u64,
    /// It has lost locks and may not know that, see lock.rs, or is away.
    pub fenced: bool,
}

pub fn session(v: &View<'_>, id: SessionId) -> Result<Option<SessionRecord>, MetaError> {
    v.load(&key(SESSION, id.0), "session")
}

pub(super) fn put(
    tx: &mut WriteView<'_>,
    id: SessionId,
    session: &SessionRecord,
) -> Result<(), MetaError> {
    tx.save(&key(SESSION, id.0), session, "session")
}

/// All live sessions, oldest first.
pub fn sessions(v: &View<'_>) -> Result<Vec<(SessionId, SessionRecord)>, MetaError> {
    v.range(&[], &[SESSION])?
        .map(|item| {
            let (key, value) = item?;
            Ok((SessionId(number(key, 1)?), decode(value, "session")?))
        })
        .collect()
}

pub fn is_evicted(v: &View<'_>, session: SessionId) -> Result<bool, MetaError> {
    Ok(v.get(&key(EVICTED, session.0))?.is_some())
}

/// The nodes of which that is so.
pub(super) fn evicted_nodes(v: &View<'_>) -> Result<Vec<NodeId>, MetaError> {
    v.range(&[], &[EVICTED])?
        .map(|item| decode(item?.1, "away"))
        .collect()
}

/// Those that may hold something open.
pub(super) fn holders(v: &View<'_>) -> Result<Vec<SessionId>, MetaError> {
    let mut holders = Vec::new();
    for (id, session) in sessions(v)? {
        if !session.fenced || !is_evicted(v, id)? {
            holders.push(id);
        }
    }
    Ok(holders)
}

/// The live session that this run of this node has opened.
pub fn find(v: &View<'_>, node: NodeId, nonce: u64) -> Result<Option<SessionId>, MetaError> {
    let mut sessions = sessions(v)?.into_iter();
    Ok(sessions
        .find(|(_, s)| s.node == node && s.nonce == nonce)
        .map(|(id, _)| id))
}

/// Whether a proposal is to be carried out.
pub(super) enum Admission {
    /// It is the next of this session.
    Accept(SessionRecord),
    /// It is not, and this is the verdict.
    Reject(Verdict),
}

pub(super) fn admit(v: &View<'_>, origin: &Origin) -> Result<Admission, MetaError> {
    let Some(session) = session(v, origin.session)? else {
        return Ok(Admission::Reject(Verdict::SessionEnded));
    };
    if origin.seq > session.next {
        return Ok(Admission::Reject(Verdict::Gap {
            expected: session.next,
        }));
    }
    if origin.seq < session.next {
        let stored = v.load(&key2(REPLY, origin.session.0, origin.seq), "reply")?;
        return Ok(Admission::Reject(Verdict::Duplicate(stored)));
    }
    Ok(Admission::Accept(session))
}

/// The outcome of the proposal that was admitted, for those who ask again, but of one that
/// was answered ahead;
/// what the session has acknowledged is forgotten.
pub(super) fn record(
    tx: &mut WriteView<'_>,
    origin: &Origin,
    mut session: SessionRecord,
    outcome: &Outcome,
) -> Result<(), MetaError> {
    debug_assert_eq!(origin.seq, session.next, "executed twice or out of order");
    let is_known = origin.acked == origin.seq;
    if !is_known {
        tx.save(&key2(REPLY, origin.session.0, origin.seq), outcome, "reply")?;
    }
    session.next += 1;
    while session.acked < origin.acked.min(origin.seq - 1) {
        session.acked += 1;
        tx.delete(&key2(REPLY, origin.session.0, session.acked))?;
    }
    if is_known {
        session.acked = origin.seq;
    }
    put(tx, origin.session, &session)
}

impl Txn<'_, '_> {
    /// A raftd has started.  Asked again by the same run, the session that it
    /// has stays.  Nonces of one node grow with its runs.  What the older ones
    /// held goes `at_once`, or bit by bit.
    pub(super) fn start_session(
        &mut self,
        node: NodeId,
        nonce: u64,
        lease: Duration,
        release_now: bool,
    ) -> Result<(), MetaError> {
        let all = sessions(self.tx)?;
        // This run's, or a later one's: what comes now was long under way.
        if all.iter().any(|(_, s)| s.node == node && s.nonce >= nonce) {
            return Ok(());
        }
        self.end_sessions(node, release_now)?;
        let session = SessionRecord {
            node,
            nonce,
            lease,
            next: 1,
            acked: 0,
            fenced: false,
        };
        put(self.tx, SessionId(self.index), &session)
    }

    pub(super) fn end_sessions(
        &mut self,
        node: NodeId,
        release_now: bool,
    ) -> Result<(), MetaError> {
        for (id, session) in sessions(self.tx)? {
            if session.node == node {
                self.retire(id)?;
                match release_now {
                    true => self.release_all(id)?,
                    false => self.restart_reaping()?,
                }
            }
        }
        Ok(())
    }

    fn retire(&mut self, id: SessionId) -> Result<(), MetaError> {
        let mut replies = Vec::new();
        for item in self.tx.range(&[], &key(REPLY, id.0))? {
            replies.push(item?.0.to_vec());
        }
        for key in replies {
            self.tx.delete(&key)?;
        }
        self.tx.delete(&key(SESSION, id.0))?;
        self.clear_eviction(id)?;
        self.end_delegation(id)?;
        self.drop_ino_range(id)?;
        self.reset_locks(id)
    }
}
