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

//! The names and permissions that an operation may make wrong in a cache (raft/read_lease/).
//!
//! They follow from the operation alone, whatever the state in which it is applied.  Creating a
//! name makes nothing wrong, because no kernel caches that a name is missing.  The set-ID bits
//! that a write clears are left out too: they matter only to execve(2), which opens the file.

use super::inode_set::InodeSet;
use super::op::{Class, Op};
use common::fs::InodeNo;
use serde::{Deserialize, Serialize};

/// A set with more ranges than this is replaced by the set of all inodes.
const RANGES_MAX: usize = 256;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheScope {
    /// The directories whose existing names are concerned.
    pub names: InodeSet,
    /// The inodes whose mode, owner, group and ACL are concerned.
    pub access: InodeSet,
}

impl CacheScope {
    pub fn names(names: InodeSet) -> CacheScope {
        let access = InodeSet::default();
        CacheScope { names, access }
    }

    pub fn access(ino: InodeNo) -> CacheScope {
        let names = InodeSet::default();
        let access = InodeSet::of([ino]);
        CacheScope { names, access }
    }

    pub fn both(inodes: InodeSet) -> CacheScope {
        let names = inodes.clone();
        let access = inodes;
        CacheScope { names, access }
    }

    /// The cached names and permissions that `op` may make stale.  Acquiring a write delegation
    /// counts as changing all of its inodes, on behalf of the operations that follow under it.
    pub fn changed_by(op: &Op) -> CacheScope {
        match op.describe() {
            Class::Mutation(edit) => CacheScope {
                names: InodeSet::of(edit.dirs().filter(|_| edit.removes_names())),
                access: InodeSet::of(edit.changed_access()),
            },
            // Only the leader can tell where its paths will lead (raft/read_lease/proposed.rs).
            Class::ByPath(_) => CacheScope::names(InodeSet::all()),
            Class::Delegate(scope) => CacheScope::both(scope.map_or(InodeSet::all(), Clone::clone)),
            Class::Global | Class::Acknowledged(_) | Class::Grouped(_) => CacheScope::default(),
            Class::Control | Class::LongControl | Class::Locking(_) => CacheScope::default(),
            Class::Housekeeping | Class::LongHousekeeping => CacheScope::default(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.access.is_empty()
    }

    pub fn covers(&self, other: &CacheScope) -> bool {
        self.names.covers(&other.names) && self.access.covers(&other.access)
    }

    pub fn intersects(&self, other: &CacheScope) -> bool {
        self.names.intersects(&other.names) || self.access.intersects(&other.access)
    }

    /// Adds `other`, and more if the result would be too large to store and send.
    pub fn add(&mut self, other: &CacheScope) {
        self.names.add_within(&other.names, RANGES_MAX);
        self.access.add_within(&other.access, RANGES_MAX);
    }
}
