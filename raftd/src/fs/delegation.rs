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

use super::effects::{Change, Delegation, Effects, Verdict};
use super::error::OpError;
use super::inode_set::InodeSet;
use super::txn::Txn;
use super::{member, revoked, session, superblock};
use crate::meta::schema::{key, GLOBAL_DELEGATION, INO_RANGE, PARTIAL_DELEGATIONS};
use crate::meta::{decode, MetaError, View, WriteView};
use common::fs::{FsError, InodeNo, NodeId, SessionId};
use std::ops::Range;

/// The cluster version (peer/hello.rs) from which the present rules apply.
pub const SINCE: u16 = 16;

const DELEGATIONS_MAX: usize = 8;
/// A part with so many ranges gets nothing more that it asks for: each operation reads all.
pub const RANGES_MAX: usize = 128;
const INO_RANGE_SIZE: u64 = 4096;
/// Operations that a node has answered and not applied: fsync(2) waits for all of them.
pub const SPECULATIVE_MAX: usize = 1024;
/// What they can take: 10 MiB of payloads (../propose.rs), and for each three blocks that it
/// fills in part, or with ACLs.  And some to spare.
const SPECULATIVE_BLOCKS: u64 = 6 * SPECULATIVE_MAX as u64;
pub const RESERVE_BLOCKS: u64 = DELEGATIONS_MAX as u64 * SPECULATIVE_BLOCKS;
pub const RESERVE_INODES: u64 = (DELEGATIONS_MAX * SPECULATIVE_MAX) as u64;

/// No two have an inode in common, or their session.
pub fn all(v: &View<'_>) -> Result<Vec<Delegation>, MetaError> {
    match v.load(GLOBAL_DELEGATION, "hold")? {
        Some(global) => Ok(vec![Delegation::global(global)]),
        None => Ok(v.load(PARTIAL_DELEGATIONS, "hold")?.unwrap_or_default()),
    }
}

/// The same, each with the node of its session.
pub fn with_nodes(v: &View<'_>) -> Result<Vec<(NodeId, Delegation)>, MetaError> {
    let with_node = |delegation: Delegation| match session::session(v, delegation.session)? {
        Some(session) => Ok((session.node, delegation)),
        None => Err(MetaError::Corrupt("hold")),
    };
    all(v)?.into_iter().map(with_node).collect()
}

/// The numbers that inodes may get which are made from now on.
pub fn unallocated(v: &View<'_>) -> Result<InodeSet, MetaError> {
    let mut unallocated = InodeSet::default();
    unallocated.insert(superblock::load(v)?.next_ino.0..u64::MAX);
    for item in v.range(&[], &[INO_RANGE])? {
        unallocated.insert(decode(item?.1, "numbers")?);
    }
    Ok(unallocated)
}

fn ino_range(v: &View<'_>, session: SessionId) -> Result<Range<u64>, MetaError> {
    let numbers = v.load(&key(INO_RANGE, session.0), "numbers")?;
    Ok(numbers.unwrap_or_default())
}

fn end_delegation(tx: &mut WriteView<'_>, session: SessionId) -> Result<Option<Change>, MetaError> {
    let mut delegations = all(tx)?;
    let Some(delegation) = delegations
        .extract_if(.., |delegation| delegation.session == session)
        .next()
    else {
        return Ok(None);
    };
    match delegations.is_empty() {
        true if delegation.is_global() => tx.delete(GLOBAL_DELEGATION)?,
        true => tx.delete(PARTIAL_DELEGATIONS)?,
        false => tx.save(PARTIAL_DELEGATIONS, &delegations, "hold")?,
    }
    Ok(Some(Change::DelegationEnded(session)))
}

/// Whether the log follows the rules of version SINCE at this point.
pub fn uses_current_rules(v: &View<'_>) -> Result<bool, MetaError> {
    Ok(member::cluster_version(v)? >= SINCE)
}

/// An acknowledged operation of the session cannot be applied, so none behind it may be.  The
/// inode numbers that the session has handed out are never used again.
pub(super) fn abort(
    tx: &mut WriteView<'_>,
    session: SessionId,
) -> Result<(Verdict, Effects), MetaError> {
    let mut effects = Effects::default();
    if uses_current_rules(tx)? {
        effects.changes.extend(end_delegation(tx, session)?);
        revoked::remove(tx, session)?;
        tx.delete(&key(INO_RANGE, session.0))?;
    }
    Ok((Verdict::DelegationLost, effects))
}

/// An operation of the session has to wait until these have ended.
pub(super) fn block(
    tx: &mut WriteView<'_>,
    session: SessionId,
    blockers: &[Delegation],
) -> Result<(Verdict, Effects), MetaError> {
    let mut effects = Effects::default();
    effects.changes.extend(end_delegation(tx, session)?);
    let by = blockers
        .iter()
        .map(|delegation| delegation.session)
        .collect();
    Ok((Verdict::Blocked { by }, effects))
}

impl Txn<'_, '_> {
    /// Unless anything is held.
    pub(super) fn acquire_global(&mut self, session: SessionId) -> Result<(), MetaError> {
        if all(self.tx)?.is_empty() {
            let global = (session, self.index);
            self.tx.save(GLOBAL_DELEGATION, &global, "hold")?;
            self.effects
                .changes
                .push(Change::Delegated(Delegation::global(global)));
        }
        Ok(())
    }

    /// Those of them that nobody holds, or will when he makes them.
    pub(super) fn acquire_partial(
        &mut self,
        session: SessionId,
        asked: &InodeSet,
    ) -> Result<(), MetaError> {
        let delegations = all(self.tx)?;
        let own = delegations
            .iter()
            .find(|delegation| delegation.session == session);
        let is_full = match own {
            Some(own) => own.scope.ranges() >= RANGES_MAX,
            None => delegations.len() >= DELEGATIONS_MAX,
        };
        if is_full || asked.ranges() > RANGES_MAX || delegations.iter().any(Delegation::is_global) {
            return Ok(());
        }
        if revoked::of(self.tx, session)?.is_some() {
            return Ok(());
        }
        if uses_current_rules(self.tx)? && ino_range(self.tx, session)?.is_empty() {
            let range = self.allocate_range(INO_RANGE_SIZE);
            self.tx
                .save(&key(INO_RANGE, session.0), &range, "numbers")?;
        }
        let mut free = asked.clone();
        free.subtract(&unallocated(self.tx)?);
        delegations
            .iter()
            .for_each(|delegation| free.subtract(&delegation.scope));
        free.insert(ino_range(self.tx, session)?);
        self.extend(session, &free)
    }

    fn extend(&mut self, session: SessionId, free: &InodeSet) -> Result<(), MetaError> {
        let mut delegations = all(self.tx)?;
        let own = delegations
            .extract_if(.., |delegation| delegation.session == session)
            .next();
        let mut own = own.unwrap_or(Delegation {
            session,
            since: self.index,
            scope: InodeSet::default(),
        });
        own.scope.add(free);
        debug_assert!(
            delegations
                .iter()
                .all(|other| !other.scope.intersects(&own.scope)),
            "two delegations share an inode"
        );
        self.effects.changes.push(Change::Delegated(own.clone()));
        delegations.push(own);
        self.tx.save(PARTIAL_DELEGATIONS, &delegations, "hold")
    }

    pub(super) fn end_delegation(&mut self, session: SessionId) -> Result<(), MetaError> {
        self.effects
            .changes
            .extend(end_delegation(self.tx, session)?);
        revoked::remove(self.tx, session)
    }

    /// The leader ends the delegation of an unresponsive node.
    pub(super) fn revoke(&mut self, session: SessionId) -> Result<(), MetaError> {
        let delegation = all(self.tx)?.into_iter().find(|h| h.session == session);
        self.effects
            .changes
            .extend(end_delegation(self.tx, session)?);
        match delegation {
            Some(delegation) if uses_current_rules(self.tx)? => revoked::add(self.tx, delegation),
            _ => Ok(()),
        }
    }

    /// The session has ended; nobody gets those that it has left.
    pub(super) fn drop_ino_range(&mut self, session: SessionId) -> Result<(), MetaError> {
        self.tx.delete(&key(INO_RANGE, session.0))
    }

    /// For a new inode.  NoSpace, and nothing has changed, if it cannot be foreseen.
    pub(super) fn allocate_ino(&mut self) -> Result<InodeNo, OpError> {
        let Some(session) = self.options.partial_holder else {
            return Ok(InodeNo(self.allocate_range(1).start));
        };
        let mut own = ino_range(self.tx, session)?;
        if own.is_empty() && !self.options.is_speculative {
            own = self.allocate_range(INO_RANGE_SIZE);
            let mut more = InodeSet::default();
            more.insert(own.clone());
            self.extend(session, &more)?;
        }
        let number = own.next().ok_or(FsError::NoSpace)?;
        self.tx.save(&key(INO_RANGE, session.0), &own, "numbers")?;
        Ok(InodeNo(number))
    }

    fn allocate_range(&mut self, count: u64) -> Range<u64> {
        let first = self.sup.next_ino.0;
        self.sup.next_ino.0 += count;
        first..first + count
    }
}
