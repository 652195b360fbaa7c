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

//! The bookkeeping of gates (gate.rs): the names that have a TTL, and those of them that are stale.

use super::dentry_table::Name;
use crate::state::ttl::Ttl;
use common::fs::InodeNo;
use common::timing::KERNEL_SLACK;
use std::collections::BTreeMap;
use std::ops::RangeFrom;
use std::sync::Arc;

/// What the kernel may still use of a name.
#[derive(Clone, Copy)]
pub struct NameTtl {
    pub ino: InodeNo,
    /// When the kernel has stopped using it, unless it is invalidated before.
    end: Ttl,
    /// Until then the kernel may not have processed the reply, which would undo an expiry.
    in_flight: Ttl,
}

impl NameTtl {
    /// For a reply that is sent now.
    pub fn new(ino: InodeNo, ttl: Ttl) -> NameTtl {
        NameTtl {
            ino,
            end: Ttl::after(ttl.left() + KERNEL_SLACK),
            in_flight: Ttl::after(KERNEL_SLACK),
        }
    }

    /// This TTL with its reply no longer counted as in flight.  Use it for a name that a call has
    /// used, which shows that the kernel has processed the reply.
    pub fn settled(self) -> NameTtl {
        let in_flight = Ttl::ZERO;
        NameTtl { in_flight, ..self }
    }

    pub fn has_ended(&self) -> bool {
        self.end.is_zero()
    }

    /// Whether the kernel may not yet have processed the reply that gave this TTL.  That reply
    /// would undo an expiry of the name.
    pub fn is_in_flight(&self) -> bool {
        !self.in_flight.is_zero()
    }
}

/// A name that the kernel may use although it has changed.
pub struct StaleName {
    pub ttl: NameTtl,
    /// A later reply has replaced the name.
    pub is_corrected: bool,
    /// Until then, a lookup of it that the lookup process was asked for is not repeated.
    pub revalidating: Ttl,
    /// The thread of that process whose next request proves that the name has expired.
    pub thread: Option<u32>,
}

/// The range of keys that begins at the first name in `dir`.  It also covers all later directories.
fn from(dir: InodeNo) -> RangeFrom<Name> {
    (dir, Arc::default())..
}

/// The entries of `map` for the names in `dir`.
fn within<V>(map: &BTreeMap<Name, V>, dir: InodeNo) -> impl Iterator<Item = (&Name, &V)> {
    map.range(from(dir))
        .take_while(move |(name, _)| name.0 == dir)
}

fn remove_within<V>(map: &mut BTreeMap<Name, V>, dir: InodeNo) {
    for name in Vec::from_iter(within(map, dir).map(|(name, _)| name.clone())) {
        map.remove(&name);
    }
}

#[derive(Default)]
pub struct GateTable {
    /// May have names that the kernel has dropped, until it forgets their inode.
    valid: BTreeMap<Name, NameTtl>,
    stale: BTreeMap<Name, StaleName>,
}

impl GateTable {
    /// Whether the attributes of `dir` guard any name.
    pub fn is_gate(&self, dir: InodeNo) -> bool {
        within(&self.valid, dir).next().is_some() || self.has_stale(dir)
    }

    /// The first directory from `dir` on that has a valid name.
    pub fn next_gate(&self, dir: InodeNo) -> Option<InodeNo> {
        self.valid.range(from(dir)).next().map(|(name, _)| name.0)
    }

    pub fn has_stale(&self, dir: InodeNo) -> bool {
        within(&self.stale, dir).next().is_some()
    }

    /// Whether no directory has a stale name.
    pub fn is_settled(&self) -> bool {
        self.stale.is_empty()
    }

    /// The TTL that the kernel may have for `name`, whether that is stale or not.
    pub fn get(&self, name: &Name) -> Option<NameTtl> {
        let stale = || self.stale.get(name).map(|stale| stale.ttl);
        self.valid.get(name).copied().or_else(stale)
    }

    pub fn insert(&mut self, name: Name, ttl: NameTtl) {
        self.valid.insert(name, ttl);
    }

    pub fn remove(&mut self, name: &Name) -> Option<NameTtl> {
        self.valid.remove(name)
    }

    /// Removes `name` if it refers to `ino`, which the kernel has forgotten.
    pub fn note_forget(&mut self, name: &Name, ino: InodeNo) {
        if self.valid.get(name).is_some_and(|ttl| ttl.ino == ino) {
            self.valid.remove(name);
        }
    }

    /// Removes the names of a directory that the kernel has forgotten.
    pub fn remove_dir(&mut self, dir: InodeNo) {
        remove_within(&mut self.valid, dir);
        remove_within(&mut self.stale, dir);
    }

    /// Marks `name` as changed although the kernel may still use it.  Returns false if it has no
    /// running TTL, so that the kernel looks it up again anyway.
    pub fn set_stale(&mut self, name: Name) -> bool {
        let Some(ttl) = self.valid.remove(&name).filter(|ttl| !ttl.has_ended()) else {
            return false;
        };
        let stale = StaleName {
            ttl,
            is_corrected: false,
            revalidating: Ttl::ZERO,
            thread: None,
        };
        self.stale.insert(name, stale);
        true
    }

    /// Marks the names in `dir`, or with None all, as stale, and returns them.
    pub fn set_all_stale(&mut self, dir: Option<InodeNo>) -> Vec<Name> {
        let mut names = match dir {
            Some(dir) => Vec::from_iter(within(&self.valid, dir).map(|(name, _)| name.clone())),
            None => self.valid.keys().cloned().collect(),
        };
        names.retain(|name| self.set_stale(name.clone()));
        names
    }

    pub fn stale(&mut self, name: &Name) -> Option<&mut StaleName> {
        self.stale.get_mut(name)
    }

    /// Records that the stale `name` cannot outlast `end`.
    pub fn limit_stale(&mut self, name: &Name, end: Ttl) {
        if let Some(stale) = self.stale.get_mut(name) {
            stale.ttl.end = stale.ttl.end.min(end);
        }
    }

    /// Records a LOOKUP reply for `name`.  The kernel then drops or expires a stale dentry by itself.
    pub fn note_reply(&mut self, name: &Name) {
        if let Some(stale) = self.stale.get_mut(name) {
            let end = Ttl::after(KERNEL_SLACK);
            stale.ttl.end = stale.ttl.end.min(end);
            stale.is_corrected = true;
        }
    }

    /// Records that the kernel no longer uses the stale `name`.  False if it was not stale.
    pub fn release(&mut self, name: &Name, is_dropped: bool) -> bool {
        let Some(StaleName { ttl, .. }) = self.stale.remove(name) else {
            return false;
        };
        // If the name has only expired, a LOOKUP reply in flight can give it its TTL again.
        if !is_dropped && ttl.is_in_flight() {
            self.valid.entry(name.clone()).or_insert(ttl);
        }
        true
    }

    /// The first `count` stale names of `dir`.  On the way, removes those that the kernel can no
    /// longer use: their TTL has ended, or `has` says that the kernel has forgotten their inode.
    pub fn first_stale(
        &mut self,
        dir: InodeNo,
        count: usize,
        has: impl Fn(InodeNo) -> bool,
    ) -> Vec<Name> {
        let mut found = Vec::new();
        let mut ended = Vec::new();
        for (name, StaleName { ttl, .. }) in within(&self.stale, dir) {
            if ttl.has_ended() || !has(ttl.ino) {
                ended.push(name.clone());
            } else if found.len() == count {
                break;
            } else {
                found.push(name.clone());
            }
        }
        ended.iter().for_each(|name| _ = self.stale.remove(name));
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::state::TTL;

    #[test]
    fn only_an_expired_name_can_get_its_ttl_back() {
        for is_dropped in [false, true] {
            let mut table = GateTable::default();
            let name = (InodeNo(5), Arc::from(*b"a") as _);
            let ino = InodeNo(7);
            let end = Ttl::after(TTL);
            let in_flight = Ttl::after(TTL);
            table.insert(
                Name::clone(&name),
                NameTtl {
                    ino,
                    end,
                    in_flight,
                },
            );
            assert!(table.set_stale(name.clone()) && table.release(&name, is_dropped));
            assert_eq!(table.is_gate(name.0), !is_dropped);
        }
    }

    #[test]
    fn a_stale_name_ends_by_release_or_with_its_inode() {
        let mut table = GateTable::default();
        let dir = InodeNo(5);
        let name = |dir, text: &str| -> Name { (dir, text.as_bytes().into()) };
        for (ino, name) in [
            (7, name(dir, "a")),
            (8, name(dir, "b")),
            (9, name(InodeNo(6), "a")),
        ] {
            table.insert(name, NameTtl::new(InodeNo(ino), Ttl::after(TTL)).settled());
        }
        assert!(table.is_gate(dir) && !table.is_gate(InodeNo(4)) && !table.has_stale(dir));
        assert!(!table.set_stale(name(dir, "c")));
        assert_eq!(table.set_all_stale(Some(dir)).len(), 2);
        assert_eq!(table.first_stale(dir, 1, |_| true), [name(dir, "a")]);
        assert_eq!(
            table.first_stale(dir, 9, |ino| ino.0 != 7),
            [name(dir, "b")]
        );
        assert!(table.is_gate(dir) && table.release(&name(dir, "b"), true) && !table.is_gate(dir));
        assert_eq!(table.next_gate(dir), Some(InodeNo(6)));
        assert!(table.set_stale(name(InodeNo(6), "a")) && !table.is_settled());
        table.remove_dir(InodeNo(6));
        assert!(table.is_settled());
    }
}
