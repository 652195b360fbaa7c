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

//! The entry points of the state machine, and the checks that decide whether an entry is executed
//! at all: its session, its sequence number, delegations and lock fencing.

use super::effects::{Delegation, Effects, Outcome, Verdict};
use super::error::OpError;
use super::inode::{self, Inode};
use super::inode_set::InodeSet;
use super::namespace::directory;
use super::op::{Command, Op};
use super::superblock::{self, QuotaLimit, Superblock};
use super::txn::{Txn, TxnOptions};
use super::{delegation, evict, lock, revoked, session, trim};
use crate::meta::{MetaError, WriteView};
use common::fs::{FsError, InodeNo, SessionId, Time, TreeNo, S_IFDIR};

/// Creates the root directory and the superblock, unless the store has them.
pub fn init(tx: &mut WriteView<'_>) -> Result<(), MetaError> {
    if superblock::find(tx)?.is_some() {
        return Ok(());
    }
    let root = Inode {
        mode: S_IFDIR | 0o755,
        nlink: 2,
        uid: 0,
        gid: 0,
        rdev: 0,
        atime: Time::default(),
        mtime: Time::default(),
        ctime: Time::default(),
        data_version: 0,
        contents: directory(InodeNo::ROOT),
        xattrs: 0,
        tree: TreeNo::NONE,
    };
    inode::put(tx, InodeNo::ROOT, &root)?;
    superblock::save(
        tx,
        &Superblock {
            next_ino: InodeNo(InodeNo::ROOT.0 + 1),
            used_blocks: 0,
            used_inodes: 1,
            inline_blocks: 0,
            extra_records: 0,
            limit: QuotaLimit::default(),
            capacity: None,
            compaction_index: 0,
            extents: 0,
        },
    )
}

/// Applies the log entry at `index`.  After an error the store is inconsistent, and the process
/// must exit.
pub fn apply(
    tx: &mut WriteView<'_>,
    index: u64,
    cmd: &Command,
) -> Result<(Verdict, Effects), MetaError> {
    admit_and_execute(tx, index, cmd, None)
}

/// Applies an operation that its node has already acknowledged, under the delegation granted at log
/// index `delegation`.  That node checked for free space, so capacity reported since then does not
/// make the operation fail.
pub fn apply_acknowledged(
    tx: &mut WriteView<'_>,
    index: u64,
    cmd: &Command,
    delegation: u64,
) -> Result<(Verdict, Effects), MetaError> {
    admit_and_execute(tx, index, cmd, Some(delegation))
}

/// Predicts the result of an operation whose inodes are all delegated to `session`.  A result of
/// `NoSpace` or `Quota` is not final: the operation must then go through the log.
pub fn speculate(
    tx: &mut WriteView<'_>,
    cmd: &Command,
    session: SessionId,
) -> Result<(Outcome, Effects), MetaError> {
    let options = TxnOptions {
        partial_holder: Some(session),
        is_acknowledged: false,
        is_speculative: true,
        keeps_reserve: true,
    };
    execute(tx, 0, cmd, None, options)
}

/// Executes a proposal if it is the next of its session, conflicts with no delegation and is not
/// fenced, and stores its outcome.  `acknowledged_under` is the `since` of the delegation under
/// which it was acknowledged, if it was.
fn admit_and_execute(
    tx: &mut WriteView<'_>,
    index: u64,
    cmd: &Command,
    acknowledged_under: Option<u64>,
) -> Result<(Verdict, Effects), MetaError> {
    let Some(origin) = &cmd.origin else {
        let (outcome, effects) = execute(tx, index, cmd, None, TxnOptions::default())?;
        return Ok((Verdict::Done(outcome), effects));
    };
    let mut session = match session::admit(tx, origin)? {
        session::Admission::Accept(session) => session,
        session::Admission::Reject(verdict) => return Ok((verdict, Effects::default())),
    };
    let mut others = match cmd.op.is_mutation() {
        true => delegation::all(tx)?,
        false => Vec::new(),
    };
    let is_own = |delegation: &mut Delegation| delegation.session == origin.session;
    let own = others.extract_if(.., is_own).next();
    let revoked = match cmd.op.is_mutation() {
        true => revoked::all(tx)?,
        false => Vec::new(),
    };
    let changed = match revoked.is_empty() {
        true => InodeSet::default(),
        false => InodeSet::modified(tx, &cmd.op)?,
    };
    // The delegation under which an acknowledged operation is applied.
    let under = own.as_ref().or_else(|| {
        let is_own = |delegation: &&Delegation| delegation.session == origin.session;
        revoked
            .iter()
            .find(is_own)
            .filter(|delegation| delegation.scope.covers(&changed))
    });
    if acknowledged_under.is_some()
        && acknowledged_under != under.map(|delegation| delegation.since)
    {
        return delegation::abort(tx, origin.session);
    }
    let is_current = under.is_some() && delegation::uses_current_rules(tx)?;
    // An ordinary operation, while other sessions have delegations.
    let is_concurrent = acknowledged_under.is_none() && !others.is_empty();
    if is_concurrent {
        let touched = InodeSet::touched(tx, &cmd.op)?;
        let conflicts = |delegation: &mut Delegation| {
            delegation.is_global() || delegation.scope.intersects(&touched)
        };
        let blockers: Vec<Delegation> = others.extract_if(.., conflicts).collect();
        if !blockers.is_empty() {
            return delegation::block(tx, origin.session, &blockers);
        }
    }
    if session.fenced {
        evict::reinstate(tx, origin.session)?;
        if is_fenced(tx, origin.session, &cmd.op)? {
            let outcome = Err(FsError::Io);
            session::record(tx, origin, session, &outcome)?;
            return Ok((Verdict::Done(outcome), Effects::default()));
        }
        session.fenced = lock::has_lost(tx, origin.session)?;
    }
    let options = TxnOptions {
        partial_holder: under
            .filter(|delegation| {
                !delegation.is_global() && (acknowledged_under.is_some() || !is_current)
            })
            .map(|delegation| delegation.session),
        is_acknowledged: acknowledged_under.is_some(),
        is_speculative: false,
        keeps_reserve: is_concurrent,
    };
    let (outcome, effects) = execute(tx, index, cmd, Some(origin.session), options)?;
    // It may have failed only because of the quota reserve: retry after the delegations end.
    if is_concurrent && outcome == Err(FsError::Quota) {
        return delegation::block(tx, origin.session, &others);
    }
    if acknowledged_under.is_some() && is_current && outcome.is_err() {
        return delegation::abort(tx, origin.session);
    }
    if !revoked.is_empty() && outcome.is_ok() {
        revoked::conflict(tx, origin.session, &changed)?;
    }
    session.fenced &= cmd.op != Op::ResetLocks;
    session::record(tx, origin, session, &outcome)?;
    Ok((Verdict::Done(outcome), effects))
}

/// Whether `op` changes the data of a file on which the session has lost a lock without knowing it.
fn is_fenced(tx: &WriteView<'_>, session: SessionId, op: &Op) -> Result<bool, MetaError> {
    match op {
        Op::Write { ino, .. } | Op::Fallocate { ino, .. } => lock::is_fenced(tx, session, *ino),
        Op::Setattr { ino, set, .. } if set.size.is_some() => lock::is_fenced(tx, session, *ino),
        _ => Ok(false),
    }
}

/// Runs the operation in a new `Txn`, and saves the superblock if it succeeds.
fn execute(
    tx: &mut WriteView<'_>,
    index: u64,
    cmd: &Command,
    session: Option<SessionId>,
    options: TxnOptions,
) -> Result<(Outcome, Effects), MetaError> {
    let (sup, digest) = (superblock::load(tx)?, tx.digest());
    let mut txn = Txn {
        tx,
        index,
        time: cmd.time,
        sup,
        effects: Effects::default(),
        extent_budget: trim::STEP,
        miscounted: false,
        options,
    };
    // Hide the capacity, so that no free space check can fail.
    if options.is_acknowledged {
        txn.sup.capacity = None;
    }
    let done = txn.dispatch(&cmd.op, session, &cmd.payload);
    if options.is_acknowledged {
        txn.sup.capacity = sup.capacity;
    }
    match done {
        Ok(reply) => {
            if txn.miscounted && !options.is_speculative {
                txn.note_miscount();
            }
            if txn.sup != sup && !options.is_speculative {
                superblock::save(txn.tx, &txn.sup)?;
            }
            Ok((Ok(reply), txn.effects))
        }
        Err(OpError::Fs(e)) => {
            debug_assert_eq!(
                txn.tx.digest(),
                digest,
                "a failed operation has changed records"
            );
            Ok((Err(e), Effects::default()))
        }
        Err(OpError::Meta(e)) => Err(e),
    }
}
