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

//! Delegations that the leader has revoked.  Runs in raftd, pure.
//!
//! A node that was cut off may have acknowledged operations that are not in the log.  Its
//! revoked delegation blocks no other node, but stays on record, and loses each inode that
//! another session changes.  When the node returns, an operation is applied if all its inodes
//! are still in the record: it then has the predicted result, and overwrites nothing newer.
//!
//! The record ends when its session returns the delegation, loses its locks, or ends.

#![forbid(unsafe_code)]

use super::{Hold, RANGES_MAX};
use crate::fs::inode_set::Scope;
use crate::meta::{MetaError, View, Writer};
use common::fs::SessionId;

const REVOKED: &[u8] = b"V";
/// Each change by another session can split a range.  Beyond this the record is dropped.
const SPLIT_RANGES_MAX: usize = 4 * RANGES_MAX;

/// At most one for each session.
pub fn all(v: &View<'_>) -> Result<Vec<Hold>, MetaError> {
    Ok(v.load(REVOKED, "revoked delegations")?.unwrap_or_default())
}

pub fn of(v: &View<'_>, session: SessionId) -> Result<Option<Hold>, MetaError> {
    Ok(all(v)?.into_iter().find(|hold| hold.session == session))
}

pub fn add(tx: &mut Writer<'_>, hold: Hold) -> Result<(), MetaError> {
    update(tx, |all| all.push(hold))
}

pub fn remove(tx: &mut Writer<'_>, session: SessionId) -> Result<(), MetaError> {
    update(tx, |all| all.retain(|hold| hold.session != session))
}

/// Notes that the session `by` has changed these inodes.
pub fn conflict(tx: &mut Writer<'_>, by: SessionId, inodes: &Scope) -> Result<(), MetaError> {
    update(tx, |all| {
        for hold in all.iter_mut().filter(|hold| hold.session != by) {
            hold.scope.subtract(inodes);
        }
        all.retain(|hold| hold.scope.ranges() <= SPLIT_RANGES_MAX);
    })
}

fn update(tx: &mut Writer<'_>, change: impl FnOnce(&mut Vec<Hold>)) -> Result<(), MetaError> {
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
