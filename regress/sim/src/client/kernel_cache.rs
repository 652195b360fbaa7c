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

//! What the kernel of a mount caches.  It uses a name or mode until the time in its `CacheGrant`,
//! whatever happens to raftd, and contents while it has a CacheLease, or each until a recall.
//!
//! It acts on an invalidation as late as fused may: only if raftd awaits that, or the lease has lapsed.

use crate::time::boottime;
use common::fs::{Attr, InodeNo};
use common::msg::{CacheGrant, FsOp, FsRep, RaftdToFused};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Range;
use std::time::Duration;

pub const PERMISSIONS: u32 = 0o777;
/// As the end of a TTL: it lasts as long as the lease is renewed.
const WHILE_LEASED: Duration = Duration::MAX;

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Key {
    /// A name in a directory.  Its value is an inode number.
    Name(InodeNo, Vec<u8>),
    Mode(InodeNo),
    /// The size, times and link count of a file, or the listing of a directory.
    Contents(InodeNo),
}

/// The value of `Key::Contents`: the ctime in nanoseconds, which every change sets.
pub fn contents_of(attr: &Attr) -> u64 {
    attr.ctime.sec as u64 * 1_000_000_000 + u64::from(attr.ctime.nsec)
}

impl fmt::Display for Key {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Key::Name(dir, name) => write!(f, "name {dir}/{}", name.escape_ascii()),
            Key::Mode(ino) => write!(f, "mode of inode {ino}"),
            Key::Contents(ino) => write!(f, "contents of inode {ino}"),
        }
    }
}

#[derive(Default)]
pub struct KernelCache {
    /// Each value, and the end of its TTL on the boot clock.
    entries: BTreeMap<Key, (u64, Duration)>,
    /// The end of the last grant for the names in each directory.
    covered: BTreeMap<InodeNo, Duration>,
    /// The end of the CacheLease, and the latest time in any grant.
    lease: Duration,
    granted: Duration,
    /// The log index of each inode's last invalidation.
    changed: BTreeMap<InodeNo, u64>,
    /// The inodes whose invalidations have yet to reach the kernel.
    queued: BTreeSet<InodeNo>,
    /// How long fused takes to act on a recall of names or permissions.
    pub recall_delay: Duration,
    /// How long it takes for a recall of contents alone.
    pub contents_delay: Duration,
    /// Added to each TTL, which then survives a recall too, to test the checker.
    pub overstay: Duration,
}

impl KernelCache {
    pub fn get(&self, key: &Key) -> Option<u64> {
        let (value, until) = *self.entries.get(key)?;
        let until = if until == WHILE_LEASED {
            self.lease
        } else {
            until
        };
        (boottime() < until + self.overstay).then_some(value)
    }

    pub fn remove(&mut self, key: &Key) {
        self.entries.remove(key);
    }

    pub fn clear(&mut self) {
        self.entries.clear();
        self.covered.clear();
    }

    /// How long fused takes to act on `msg`; None unless it is a recall.
    pub fn delay_of(&self, msg: &RaftdToFused) -> Option<Duration> {
        let RaftdToFused::Recall { names, access, .. } = msg else {
            return None;
        };
        if names.is_empty() && access.is_empty() {
            return Some(self.contents_delay);
        }
        Some(self.recall_delay)
    }

    /// Follows a message other than a recall, and takes the contents grant from a reply that is older
    /// than an invalidation.  Returns whether earlier replies must not be cached any more.
    pub fn note(&mut self, msg: &mut RaftdToFused) -> bool {
        match msg {
            RaftdToFused::CacheLease { until } => self.lease = *until,
            RaftdToFused::InvalInode { ino, index, .. }
            | RaftdToFused::InvalEntry {
                parent: ino, index, ..
            } => {
                self.changed.insert(*ino, *index);
                self.queued.insert(*ino);
                if boottime() >= self.lease {
                    self.queued.remove(ino);
                    self.entries.remove(&Key::Contents(*ino));
                    return true;
                }
            }
            RaftdToFused::AwaitInvalidations { .. } => {
                for ino in std::mem::take(&mut self.queued) {
                    self.entries.remove(&Key::Contents(ino));
                }
                return true;
            }
            RaftdToFused::InvalAll { .. } => {
                self.entries
                    .retain(|key, _| !matches!(key, Key::Contents(_)));
                return true;
            }
            RaftdToFused::Rep {
                index,
                result: Ok(FsRep::Attr(attr) | FsRep::Entry { attr, .. }),
                cache,
                ..
            } => {
                self.granted = self.granted.max(cache.access);
                cache.contents &= self.changed.get(&attr.ino).is_none_or(|at| *at <= *index);
            }
            _ => {}
        }
        false
    }

    /// Ends the lease with the connection.  The gates with a short TTL stay open, and so do the
    /// contents behind them.
    pub fn disconnect(&mut self) {
        let end = std::mem::take(&mut self.lease).min(self.granted);
        let leased = self.entries.values_mut().filter(|it| it.1 == WHILE_LEASED);
        leased.for_each(|(_, until)| *until = end);
        self.changed.clear();
    }

    pub fn recall(&mut self, [names, access, contents]: [&[Range<u64>]; 3]) {
        if access.iter().any(|it| it.end == u64::MAX) {
            self.lease = Duration::ZERO;
        }
        let has = |set: &[Range<u64>], ino: &InodeNo| set.iter().any(|it| it.contains(&ino.0));
        self.covered.retain(|dir, _| !has(names, dir));
        self.entries.retain(|key, _| match key {
            _ if !self.overstay.is_zero() => true,
            Key::Name(dir, _) => !has(names, dir),
            Key::Mode(ino) => !has(access, ino),
            Key::Contents(ino) => !has(contents, ino),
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
                if grant.contents {
                    let entry = (contents_of(attr), WHILE_LEASED);
                    self.entries.insert(Key::Contents(attr.ino), entry);
                }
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
