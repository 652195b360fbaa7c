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

//! How many locks there may be, held or awaited.  A request is refused if the number of all locks
//! would exceed the limit for its class, so no class can keep a higher one from locking.
//!
//! ```text
//! class             on one inode   in the file system
//! users                     1024                73728
//! root                      1152                81920
//! dfsctl and hooks          1280                90112
//! ```
//!
//! Also, a user must leave free an eighth as many locks as that user has: the first gets 65536 at
//! most.  Below cluster version `SINCE`, the limits for everyone are 1024 and 65536.

use super::member;
use crate::meta::schema::{LOCK_COUNT, USER_LOCK_COUNT, key};
use crate::meta::{MetaResult, View, WriteView};
use std::collections::BTreeMap;

/// The first cluster version in which locks have a user.
const SINCE: u16 = 17;
/// The limits for one user.
pub const INODE_MAX: usize = 1024;
pub const LOCKS_MAX: u64 = 1 << 16;

#[derive(Clone, Copy)]
pub(super) enum Class {
    User(u32),
    Root,
    Command,
}

/// Whether `class` may add `more` locks to an inode that has `on_inode`.
pub(super) fn admits(v: &View<'_>, class: Class, on_inode: usize, more: u64) -> MetaResult<bool> {
    // The limits are in eighths.
    let (per_inode, total, left_free) = match class {
        Class::User(uid) => (8, 9, (count(v, &user_key(uid))? + more) / 8),
        _ if member::cluster_version(v)? < SINCE => (8, 8, 0),
        Class::Root => (9, 10, 0),
        Class::Command => (10, 11, 0),
    };
    Ok(on_inode as u64 + more <= INODE_MAX as u64 / 8 * per_inode
        && count(v, LOCK_COUNT)? + more + left_free <= LOCKS_MAX / 8 * total)
}

/// Updates the counts for a change to an inode, given the user of each lock `before` and `now`.
pub(super) fn update(tx: &mut WriteView<'_>, before: &[u32], now: &[u32]) -> MetaResult<()> {
    let mut changes = BTreeMap::new();
    for (uids, sign) in [(before, -1), (now, 1)] {
        for run in uids.chunk_by(u32::eq) {
            // Root has no count of its own: its locks are only in the total.
            if let Some(uid @ 1..) = run.first() {
                *changes.entry(*uid).or_insert(0) += sign * run.len() as i64;
            }
        }
    }
    for (uid, change) in changes {
        add(tx, &user_key(uid), change)?;
    }
    add(tx, LOCK_COUNT, now.len() as i64 - before.len() as i64)
}

fn user_key(uid: u32) -> [u8; 9] {
    key(USER_LOCK_COUNT, uid.into())
}

fn count(v: &View<'_>, key: &[u8]) -> MetaResult<u64> {
    Ok(v.load(key, "number of locks")?.unwrap_or(0))
}

/// Adds `change` to the lock counter at `key`.  A counter of 0 has no record.
fn add(tx: &mut WriteView<'_>, key: &[u8], change: i64) -> MetaResult<()> {
    if change == 0 {
        return Ok(());
    }
    match count(tx, key)?.saturating_add_signed(change) {
        0 => tx.delete(key),
        n => tx.save(key, &n, "number of locks"),
    }
}
