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

//! Write delegations.
//!
//! While an inode is delegated to a session, operations of other sessions that touch it
//! (`footprint`) are blocked.  The holder can therefore predict the results of its own operations
//! and acknowledge them before they are committed.  A delegation covers the directories that the
//! session asked for, and the inodes that it creates speculatively.  Two shared resources are
//! divided among the holders:
//!
//! - Inode numbers.  Speculative operations take them from a range reserved for their session,
//!   which `Op::AcquirePartial` refills.
//! - Quotas.  The last `RESERVE_BLOCKS` and `RESERVE_INODES` of each quota are kept for
//!   acknowledged operations.  A holder stops speculating when it sees the reserve in use; another
//!   session that needs the reserve waits until the delegations are returned.
//!
//! A session whose operation is blocked loses its own delegation, so that two sessions never wait
//! for each other.  No data is lost by that, because a session does not speculate while it has an
//! ordinary operation in flight.
//!
//! Entries written below cluster version `SINCE` replay by older rules: `Op::AcquireGlobal`
//! delegates the entire file system, every inode that a holder creates is from its range, and a
//! revoked delegation leaves no record.

use super::effects::{Change, Delegation, Effects, Verdict};
use super::error::OpResult;
use super::execution::Execution;
use super::inode_set::InodeSet;
use super::{lock, member, revoked, session, superblock};
use crate::meta::schema::{GLOBAL_DELEGATION, INO_RANGE, PARTIAL_DELEGATIONS, key};
use crate::meta::{MetaError, MetaResult, View, WriteView, decode};
use common::fs::{FsError, InodeNo, NodeId, SessionId};
use std::ops::Range;

/// The cluster version from which the current rules apply.
pub const SINCE: u16 = 16;

const DELEGATIONS_MAX: usize = 8;
/// A delegation with this many ranges is not extended, because every mutation reads them all.
pub const RANGES_MAX: usize = 128;
const INO_RANGE_SIZE: u64 = 4096;
/// Most operations that a node has acknowledged but not applied.  fsync(2) waits for all of them.
pub const SPECULATIVE_MAX: usize = 1024;
/// Upper bound on the blocks that those operations allocate: 10 MiB of payload (the proposer's
/// window), plus three blocks each for partial blocks and ACLs, plus a margin.
const SPECULATIVE_BLOCKS: u64 = 6 * SPECULATIVE_MAX as u64;
pub const RESERVE_BLOCKS: u64 = DELEGATIONS_MAX as u64 * SPECULATIVE_BLOCKS;
pub const RESERVE_INODES: u64 = (DELEGATIONS_MAX * SPECULATIVE_MAX) as u64;

/// The delegations in force: disjoint, at most one per session.  Old logs may have a global one.
pub fn all(v: &View<'_>) -> MetaResult<Vec<Delegation>> {
    if let Some(global) = v.load(GLOBAL_DELEGATION, "delegation")? {
        return Ok(vec![Delegation::global(global)]);
    }
    let partial = v.load(PARTIAL_DELEGATIONS, "delegation")?;
    Ok(partial.unwrap_or_default())
}

/// Removes the delegation of `session` from the list, and returns it.
pub(super) fn take(delegations: &mut Vec<Delegation>, session: SessionId) -> Option<Delegation> {
    delegations.extract_if(.., |d| d.session == session).next()
}

/// The delegations in force, each with the node of its holder.
pub fn with_nodes(v: &View<'_>) -> MetaResult<Vec<(NodeId, Delegation)>> {
    let with_node = |delegation: Delegation| match session::session(v, delegation.session)? {
        Some(session) => Ok((session.node, delegation)),
        None => Err(MetaError::Corrupt("delegation")),
    };
    all(v)?.into_iter().map(with_node).collect()
}

/// The inode numbers that are not assigned yet, including those reserved for sessions.
pub fn unallocated(v: &View<'_>) -> MetaResult<InodeSet> {
    let mut unallocated = InodeSet::default();
    unallocated.insert(superblock::load(v)?.next_ino.0..u64::MAX);
    for item in v.range(&[], &[INO_RANGE])? {
        unallocated.insert(decode(item?.1, "inode range")?);
    }
    Ok(unallocated)
}

/// The unused inode numbers reserved for files that `session` creates before their commit.
fn ino_range(v: &View<'_>, session: SessionId) -> MetaResult<Range<u64>> {
    let numbers = v.load(&key(INO_RANGE, session.0), "inode range")?;
    Ok(numbers.unwrap_or_default())
}

/// Deletes the session's write delegation, if any, and reports that in `changes`.
fn end(tx: &mut WriteView<'_>, session: SessionId, changes: &mut Vec<Change>) -> MetaResult<()> {
    let mut delegations = all(tx)?;
    let Some(delegation) = take(&mut delegations, session) else {
        return Ok(());
    };
    if !delegations.is_empty() {
        tx.save(PARTIAL_DELEGATIONS, &delegations, "delegation")?;
    } else if delegation.is_global() {
        tx.delete(GLOBAL_DELEGATION)?;
    } else {
        tx.delete(PARTIAL_DELEGATIONS)?;
    }
    changes.push(Change::DelegationEnded(session));
    Ok(())
}

/// Whether the cluster version has reached `SINCE`.  Earlier entries replay by the older rules.
pub fn uses_current_rules(v: &View<'_>) -> MetaResult<bool> {
    Ok(member::cluster_version(v)? >= SINCE)
}

/// Rejects an operation that was acknowledged before its commit but cannot be applied.  Ends the
/// session's write delegation, so that later such operations are rejected too, and drops its
/// reserved inode numbers, which programs may have seen.  Older cluster versions only reject.
pub(super) fn abort(tx: &mut WriteView<'_>, session: SessionId) -> MetaResult<(Verdict, Effects)> {
    let mut effects = Effects::default();
    if uses_current_rules(tx)? {
        end(tx, session, &mut effects.changes)?;
        revoked::remove(tx, session)?;
        tx.delete(&key(INO_RANGE, session.0))?;
    }
    Ok((Verdict::DelegationLost, effects))
}

/// Rejects an operation until the delegations in `blockers` are returned.  Ends the session's own
/// delegation, so that two sessions never wait for each other.
pub(super) fn block(
    tx: &mut WriteView<'_>,
    session: SessionId,
    blockers: &[Delegation],
) -> MetaResult<(Verdict, Effects)> {
    let mut effects = Effects::default();
    end(tx, session, &mut effects.changes)?;
    let by = blockers.iter().map(|d| d.session).collect();
    Ok((Verdict::Blocked { by }, effects))
}

impl Execution<'_, '_> {
    /// Delegates the entire file system to `session`, unless any delegation exists.
    pub(super) fn acquire_global(&mut self, session: SessionId) -> MetaResult<()> {
        if all(self.tx)?.is_empty() {
            let global = (session, self.index);
            self.tx.save(GLOBAL_DELEGATION, &global, "delegation")?;
            self.notify(Change::Delegated(Delegation::global(global)));
        }
        Ok(())
    }

    /// Delegates to `session` the existing inodes in `asked` that no session holds, and a range of
    /// numbers for the inodes that it will create.  Does nothing if a size limit is reached, the
    /// entire file system is delegated, or the session has not returned a revoked delegation or
    /// confirmed a loss of locks.
    pub(super) fn acquire_partial(
        &mut self,
        session: SessionId,
        asked: &InodeSet,
    ) -> MetaResult<()> {
        let delegations = all(self.tx)?;
        let own = delegations.iter().find(|d| d.session == session);
        let is_full = match own {
            Some(own) => own.scope.ranges() >= RANGES_MAX,
            None => delegations.len() >= DELEGATIONS_MAX,
        };
        if is_full || asked.ranges() > RANGES_MAX || delegations.iter().any(Delegation::is_global) {
            return Ok(());
        }
        if revoked::all(self.tx)?.iter().any(|d| d.session == session) {
            return Ok(());
        }
        if lock::may_be_displaced(self.tx, session)? {
            return Ok(());
        }
        if uses_current_rules(self.tx)? && ino_range(self.tx, session)?.is_empty() {
            let range = self.allocate_range(INO_RANGE_SIZE);
            self.tx
                .save(&key(INO_RANGE, session.0), &range, "inode range")?;
        }
        let mut free = asked.clone();
        free.subtract(&unallocated(self.tx)?);
        delegations.iter().for_each(|d| free.subtract(&d.scope));
        free.insert(ino_range(self.tx, session)?);
        self.extend(session, &free)
    }

    /// Adds the inodes in `free` to the delegation of `session`, creating it if necessary.
    fn extend(&mut self, session: SessionId, free: &InodeSet) -> MetaResult<()> {
        let mut delegations = all(self.tx)?;
        let mut own = take(&mut delegations, session).unwrap_or(Delegation {
            session,
            since: self.index,
            scope: InodeSet::default(),
        });
        own.scope.add(free);
        debug_assert!(
            !delegations.iter().any(|d| d.scope.intersects(&own.scope)),
            "two delegations share an inode"
        );
        self.notify(Change::Delegated(own.clone()));
        delegations.push(own);
        self.tx
            .save(PARTIAL_DELEGATIONS, &delegations, "delegation")
    }

    /// Ends the session's write delegation, whether it is in force or on record as revoked.
    pub(super) fn end_delegation(&mut self, session: SessionId) -> MetaResult<()> {
        end(self.tx, session, &mut self.changes)?;
        revoked::remove(self.tx, session)
    }

    /// Ends the write delegation of an unresponsive node.  It stays on record, so that operations
    /// acknowledged under it can still be applied if no other session changes their inodes.
    pub(super) fn revoke(&mut self, session: SessionId) -> MetaResult<()> {
        let delegation = take(&mut all(self.tx)?, session);
        end(self.tx, session, &mut self.changes)?;
        match delegation {
            Some(delegation) if uses_current_rules(self.tx)? => revoked::add(self.tx, delegation),
            _ => Ok(()),
        }
    }

    /// Assigns the number of a new inode.  Under a write delegation it comes from the holder's
    /// reserved range, so that the holder can predict it.  Only a committed operation may refill
    /// that range; a prediction gets `NoSpace` when it is empty.
    pub(super) fn allocate_ino(&mut self) -> OpResult<InodeNo> {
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
        self.tx
            .save(&key(INO_RANGE, session.0), &own, "inode range")?;
        Ok(InodeNo(number))
    }

    /// Takes `count` consecutive, never used inode numbers from the superblock's counter.
    fn allocate_range(&mut self, count: u64) -> Range<u64> {
        let first = self.sup.next_ino.0;
        self.sup.next_ino.0 += count;
        first..first + count
    }
}
