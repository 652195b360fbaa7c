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

//! Decides whether the writeback of a mapping is made under a write lock.
//!
//! A mount writes its mappings back before it releases a write lock, so changes that were made under
//! one are stored while it is held.  Any write lock on the file counts, because a program need not
//! lock the bytes that it changes: TDB locks one byte for each hash chain.
//!
//! The exception is the lock by which an LMDB process shows that it is alive.  It is on the byte at
//! the process ID, and excludes nobody.  It is recognized by its owner's read lock on byte 0, since
//! the process ID differs in a container.

use super::{Lock, get};
use crate::meta::{MetaResult, View};
use common::fs::{InodeNo, SessionId};
use common::lock::{LockKind, LockRange};
use std::collections::BTreeSet;

/// The byte on which each process of an LMDB database keeps a read lock.
const LMDB_USER: LockRange = LockRange::new(0, 0);

/// Whether `session` holds a write lock on `ino` that can protect changes of a mapping.
pub fn protects_mapping(v: &View<'_>, ino: InodeNo, session: SessionId) -> MetaResult<bool> {
    let mut held = get(v, ino)?.held;
    held.retain(|lock| lock.owner.session == session);
    let marks_user = |lock: &&Lock| lock.kind == LockKind::Shared && lock.range == LMDB_USER;
    let lmdb_users = BTreeSet::from_iter(held.iter().filter(marks_user).map(|lock| lock.owner));
    let is_liveness_lock = |lock: &Lock| {
        let is_one_byte = lock.range.start == lock.range.end;
        is_one_byte && lock.range != LockRange::FLOCK && lmdb_users.contains(&lock.owner)
    };
    let mut write_locks = held.iter().filter(|lock| lock.kind == LockKind::Exclusive);
    Ok(write_locks.any(|lock| !is_liveness_lock(lock)))
}
