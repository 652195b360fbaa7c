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

//! Delegations that the leader has revoked.
//!
//! A node that was cut off may have acknowledged operations that are not in the log.  Its
//! revoked delegation blocks no other node, but stays on record, and loses each inode that
//! another session changes.  When the node returns, an operation is applied if all its inodes
//! are still in the record: it then has the predicted result, and overwrites nothing newer.
//! Such an operation can exceed a quota.
//!
//! The record ends when its session returns the delegation, loses its locks, or ends.

use super::effects::Delegation;
use super::inode_set::InodeSet;
use crate::meta::schema::REVOKED;
use crate::meta::{MetaResult, View, WriteView};
use common::fs::SessionId;

/// Each change by another session can split a range.  Beyond this the record is dropped.
const SPLIT_RANGES_MAX: usize = 512;

/// All revoked delegations; at most one for each session.
pub fn all(v: &View<'_>) -> MetaResult<Vec<Delegation>> {
    Ok(v.load(REVOKED, "revoked delegations")?.unwrap_or_default())
}

/// Keeps a revoked delegation on record, so that operations acknowledged under it can still apply.
pub fn add(tx: &mut WriteView<'_>, delegation: Delegation) -> MetaResult<()> {
    update(tx, |all| all.push(delegation))
}

/// Forgets the session's revoked delegation, if any.  Operations that were acknowledged under it
/// can then no longer be applied.
pub fn remove(tx: &mut WriteView<'_>, session: SessionId) -> MetaResult<()> {
    update(tx, |all| all.retain(|d| d.session != session))
}

/// Removes the inodes that session `by` has changed from other sessions' revoked delegations, so
/// that their late operations cannot overwrite the change.  Drops records that are too fragmented.
pub fn conflict(tx: &mut WriteView<'_>, by: SessionId, inodes: &InodeSet) -> MetaResult<()> {
    update(tx, |all| {
        for delegation in all.iter_mut().filter(|d| d.session != by) {
            delegation.scope.subtract(inodes);
        }
        all.retain(|d| d.scope.ranges() <= SPLIT_RANGES_MAX);
    })
}

/// Applies `change` to the list of revoked write delegations, and stores it if it differs.
fn update(tx: &mut WriteView<'_>, change: impl FnOnce(&mut Vec<Delegation>)) -> MetaResult<()> {
    let before = all(tx)?;
    let mut after = before.clone();
    change(&mut after);
    if after == before {
        Ok(())
    } else if after.is_empty() {
        tx.delete(REVOKED)
    } else {
        tx.save(REVOKED, &after, "revoked delegations")
    }
}
