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

//! The names and modes that the kernel of a mount caches.  It uses each until the time in its
//! `CacheGrant`, whatever happens to raftd, or until a recall.  It gets no invalidations.

use super::protocol::boottime;
use common::fs::InodeNo;
use common::msg::{CacheGrant, FsOp, FsRep};
use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::time::Duration;

pub const PERMISSIONS: u32 = 0o777;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// A name in a directory.  Its value is an inode number.
    Name(InodeNo, Vec<u8>),
    Mode(InodeNo),
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Key::Name(dir, name) => write!(f, "name {dir}/{}", name.escape_ascii()),
            Key::Mode(ino) => write!(f, "mode of inode {ino}"),
        }
    }
}

#[derive(Default)]
pub struct KernelCache {
    /// Each value, and the end of its TTL on the boot clock.
    entries: BTreeMap<Key, (u64, Duration)>,
    /// The end of the last grant for the names in each directory.
    covered: BTreeMap<InodeNo, Duration>,
    /// How long fused takes to act on a recall.
    pub recall_delay: Duration,
    /// Added to each TTL, which then survives a recall too, to test the checker.
    pub overstay: Duration,
}

impl KernelCache {
    pub fn get(&self, key: &Key) -> Option<u64> {
        let (value, until) = *self.entries.get(key)?;
        (boottime() < until + self.overstay).then_some(value)
    }

    pub fn recall(&mut self, names: &[Range<u64>], access: &[Range<u64>]) {
        let has = |set: &[Range<u64>], ino: &InodeNo| set.iter().any(|it| it.contains(&ino.0));
        self.covered.retain(|dir, _| !has(names, dir));
        self.entries.retain(|key, _| match key {
            _ if !self.overstay.is_zero() => true,
            Key::Name(dir, _) => !has(names, dir),
            Key::Mode(ino) => !has(access, ino),
        });
    }

    /// Follows a request of this mount.  `reply` is None after an error.
    pub fn follow(&mut self, op: FsOp, reply: Option<&FsRep>, grant: CacheGrant) {
        match (op, reply) {
            (
                FsOp::Rename {
                    parent,
                    name,
                    new_parent,
                    new_name,
                    ..
                },
                _,
            ) => {
                let moved = self.entries.remove(&Key::Name(parent, name));
                let target = Key::Name(new_parent, new_name);
                // The name keeps its TTL, but is then behind the gate of its new directory.
                let gate = self.covered.get(&new_parent).copied().unwrap_or_default();
                match reply.and(moved) {
                    Some((ino, until)) => self.entries.insert(target, (ino, until.min(gate))),
                    None => self.entries.remove(&target),
                };
            }
            (FsOp::Setattr { ino, .. }, _) => _ = self.entries.remove(&Key::Mode(ino)),
            (op, Some(FsRep::Attr(attr) | FsRep::Entry { attr, .. })) => {
                let mode = u64::from(attr.mode & PERMISSIONS);
                self.entries
                    .insert(Key::Mode(attr.ino), (mode, grant.access));
                if let FsOp::LookupLeased { parent, name } | FsOp::Create { parent, name, .. } = op
                {
                    let covered = self.covered.entry(parent).or_default();
                    *covered = grant.names.max(*covered);
                    self.entries
                        .insert(Key::Name(parent, name), (attr.ino.0, grant.names));
                }
            }
            _ => {}
        }
    }
}
