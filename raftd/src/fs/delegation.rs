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

//! Write delegations ("holds").  Runs in raftd, pure.
//!
//! While an inode is delegated to a session, operations of other sessions that touch it
//! (scope.rs) are refused.  So the holder can predict the results of its own operations, and
//! acknowledge them early (../ahead.rs).  A delegation has the directories that the session
//! asked for, and the inodes that it creates speculatively.  Two shared resources are divided:
//!
//! - Inode numbers.  Speculative operations take them from a range of their session, which
//!   HoldPart refills.
//! - Quotas.  The last RESERVE of each is kept for acknowledged operations.  A holder stops
//!   speculating when it sees the reserve in use; another session that needs the reserve waits
//!   until the delegations are returned.
//!
//! A session whose operation is refused loses its own delegation, so that no two wait for each
//! other.  That loses nothing: it does not speculate behind an ordinary operation.
//!
//! Logs written below cluster version SINCE replay by the rules of their time: Op::Hold
//! delegates the entire file system, every inode that a holder creates is from its range, and
//! a revoked delegation leaves no record.

#![forbid(unsafe_code)]

pub mod revoked;

use super::apply::Apply;
use super::inode::{key, ReadError};
use super::inode_set::Scope;
use super::{member, session, space, Change, Effects, Verdict};
use crate::meta::{decode, MetaError, View, Writer};
use common::fs::{FsError, InodeNo, NodeId, SessionId};
use serde::{Deserialize, Serialize};
use std::ops::Range;

const WHOLE: &[u8] = b"H";
const PARTS: &[u8] = b"P";
const NUMBERS: u8 = b'N';
/// The cluster version (peer/hello.rs) from which the present rules apply.
pub const SINCE: u16 = 16;

const PARTS_MAX: usize = 8;
/// A part with so many ranges gets nothing more that it asks for: each operation reads all.
pub const RANGES_MAX: usize = 128;
const NUMBERS_AT_ONCE: u64 = 4096;
/// Operations that a node has answered and not applied: fsync(2) waits for all of them.
pub const AHEAD_MAX: usize = 1024;
/// What they can take: 10 MiB of payloads (../propose.rs), and for each three blocks that it
/// fills in part, or with ACLs.  And some to spare.
const AHEAD_BLOCKS: u64 = 6 * AHEAD_MAX as u64;
pub const RESERVE_BLOCKS: u64 = PARTS_MAX as u64 * AHEAD_BLOCKS;
pub const RESERVE_INODES: u64 = (PARTS_MAX * AHEAD_MAX) as u64;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hold {
    pub session: SessionId,
    /// The entry by which it began.  The session may lose it and get another.
    pub since: u64,
    pub scope: Scope,
}

impl Hold {
    fn whole((session, since): (SessionId, u64)) -> Hold {
        Hold {
            session,
            since,
            scope: Scope::all(),
        }
    }

    pub fn is_whole(&self) -> bool {
        self.scope.is_all()
    }
}

/// No two have an inode in common, or their session.
pub fn all(v: &View<'_>) -> Result<Vec<Hold>, MetaError> {
    match v.load(WHOLE, "hold")? {
        Some(whole) => Ok(vec![Hold::whole(whole)]),
        None => Ok(v.load(PARTS, "hold")?.unwrap_or_default()),
    }
}

/// The same, each with the node of its session.
pub fn with_nodes(v: &View<'_>) -> Result<Vec<(NodeId, Hold)>, MetaError> {
    let with_node = |hold: Hold| match session::session(v, hold.session)? {
        Some(session) => Ok((session.node, hold)),
        None => Err(MetaError::Corrupt("hold")),
    };
    all(v)?.into_iter().map(with_node).collect()
}

/// The numbers that inodes may get which are made from now on.
pub fn unborn(v: &View<'_>) -> Result<Scope, MetaError> {
    let mut unborn = Scope::default();
    unborn.insert(space::load(v)?.next_ino.0..u64::MAX);
    for item in v.range(&[], &[NUMBERS])? {
        unborn.insert(decode(item?.1, "numbers")?);
    }
    Ok(unborn)
}

fn numbers(v: &View<'_>, session: SessionId) -> Result<Range<u64>, MetaError> {
    let numbers = v.load(&key(NUMBERS, session.0), "numbers")?;
    Ok(numbers.unwrap_or_default())
}

fn let_go(tx: &mut Writer<'_>, session: SessionId) -> Result<Option<Change>, MetaError> {
    let mut holds = all(tx)?;
    let Some(hold) = holds.extract_if(.., |hold| hold.session == session).next() else {
        return Ok(None);
    };
    match holds.is_empty() {
        true if hold.is_whole() => tx.delete(WHOLE)?,
        true => tx.delete(PARTS)?,
        false => tx.save(PARTS, &holds, "hold")?,
    }
    Ok(Some(Change::LetGo(session)))
}

/// Whether the log follows the rules of version SINCE at this point.
pub fn is_current(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(member::level(v)? >= SINCE)
}

/// An acknowledged operation of the session cannot be applied, so none behind it may be.  The
/// inode numbers that the session has handed out are never used again.
pub(super) fn lose(
    tx: &mut Writer<'_>,
    session: SessionId,
) -> Result<(Verdict, Effects), MetaError> {
    let mut effects = Effects::default();
    if is_current(tx)? {
        effects.changes.extend(let_go(tx, session)?);
        revoked::remove(tx, session)?;
        tx.delete(&key(NUMBERS, session.0))?;
    }
    Ok((Verdict::Lost, effects))
}

/// An operation of the session has to wait until these have ended.
pub(super) fn refuse(
    tx: &mut Writer<'_>,
    session: SessionId,
    in_the_way: &[Hold],
) -> Result<(Verdict, Effects), MetaError> {
    let mut effects = Effects::default();
    effects.changes.extend(let_go(tx, session)?);
    let by = in_the_way.iter().map(|hold| hold.session).collect();
    Ok((Verdict::Held { by }, effects))
}

impl Apply<'_, '_> {
    /// Unless anything is held.
    pub(super) fn hold(&mut self, session: SessionId) -> Result<(), MetaError> {
        if all(self.tx)?.is_empty() {
            let whole = (session, self.index);
            self.tx.save(WHOLE, &whole, "hold")?;
            self.effects.changes.push(Change::Hold(Hold::whole(whole)));
        }
        Ok(())
    }

    /// Those of them that nobody holds, or will when he makes them.
    pub(super) fn hold_part(&mut self, session: SessionId, asked: &Scope) -> Result<(), MetaError> {
        let holds = all(self.tx)?;
        let own = holds.iter().find(|hold| hold.session == session);
        let is_full = match own {
            Some(own) => own.scope.ranges() >= RANGES_MAX,
            None => holds.len() >= PARTS_MAX,
        };
        if is_full || asked.ranges() > RANGES_MAX || holds.iter().any(Hold::is_whole) {
            return Ok(());
        }
        if revoked::of(self.tx, session)?.is_some() {
            return Ok(());
        }
        if is_current(self.tx)? && numbers(self.tx, session)?.is_empty() {
            let range = self.take_numbers(NUMBERS_AT_ONCE);
            self.tx.save(&key(NUMBERS, session.0), &range, "numbers")?;
        }
        let mut free = asked.clone();
        free.subtract(&unborn(self.tx)?);
        holds.iter().for_each(|hold| free.subtract(&hold.scope));
        free.insert(numbers(self.tx, session)?);
        self.extend(session, &free)
    }

    fn extend(&mut self, session: SessionId, free: &Scope) -> Result<(), MetaError> {
        let mut holds = all(self.tx)?;
        let own = holds.extract_if(.., |hold| hold.session == session).next();
        let mut own = own.unwrap_or(Hold {
            session,
            since: self.index,
            scope: Scope::default(),
        });
        own.scope.add(free);
        self.effects.changes.push(Change::Hold(own.clone()));
        holds.push(own);
        self.tx.save(PARTS, &holds, "hold")
    }

    pub(super) fn let_go(&mut self, session: SessionId) -> Result<(), MetaError> {
        self.effects.changes.extend(let_go(self.tx, session)?);
        revoked::remove(self.tx, session)
    }

    /// The leader ends the delegation of an unresponsive node.
    pub(super) fn revoke(&mut self, session: SessionId) -> Result<(), MetaError> {
        let hold = all(self.tx)?.into_iter().find(|h| h.session == session);
        self.effects.changes.extend(let_go(self.tx, session)?);
        match hold {
            Some(hold) if is_current(self.tx)? => revoked::add(self.tx, hold),
            _ => Ok(()),
        }
    }

    /// The session has ended; nobody gets those that it has left.
    pub(super) fn drop_numbers(&mut self, session: SessionId) -> Result<(), MetaError> {
        self.tx.delete(&key(NUMBERS, session.0))
    }

    /// For a new inode.  NoSpace, and nothing has changed, if it cannot be foreseen.
    pub(super) fn next_number(&mut self) -> Result<InodeNo, ReadError> {
        let Some(session) = self.terms.part else {
            return Ok(InodeNo(self.take_numbers(1).start));
        };
        let mut own = numbers(self.tx, session)?;
        if own.is_empty() && !self.terms.is_uncounted {
            own = self.take_numbers(NUMBERS_AT_ONCE);
            let mut more = Scope::default();
            more.insert(own.clone());
            self.extend(session, &more)?;
        }
        let number = own.next().ok_or(FsError::NoSpace)?;
        self.tx.save(&key(NUMBERS, session.0), &own, "numbers")?;
        Ok(InodeNo(number))
    }

    fn take_numbers(&mut self, count: u64) -> Range<u64> {
        let first = self.sup.next_ino.0;
        self.sup.next_ino.0 += count;
        first..first + count
    }
}
