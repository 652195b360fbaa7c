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

//! The durable contents of a disk, and the unsynced changes that a power loss may add to them.
//!
//! | unsynced change     | after a power loss                                                    |
//! | ------------------- | --------------------------------------------------------------------- |
//! | write               | each sector is as it was after any one of the writes, or before all   |
//! | change of length    | any of the lengths that the file had                                  |
//! | new, unwritten data | zeros; on OpenBSD, a new block can hold garbage                       |
//! | directory operation | a prefix of those in each directory; renames are atomic               |

use crate::random;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::OsString;

pub const BLOCK: usize = 4096;
const SECTOR: usize = 512;

/// An inode number of the real file system.  It varies, so no ordering may depend on it.
pub type Ino = u64;
pub type Name = (Ino, OsString);

pub enum Change {
    Write(usize, Vec<u8>),
    SetLength(usize),
}

#[derive(Default)]
pub struct Contents {
    pub durable: Vec<u8>,
    /// Each with its sequence number from `stamp`.
    pub unsynced: VecDeque<(u64, Change)>,
}

impl Change {
    fn apply(&self, bytes: &mut Vec<u8>) {
        match self {
            Change::SetLength(len) => bytes.resize(*len, 0),
            Change::Write(at, data) => {
                bytes.resize(bytes.len().max(at + data.len()), 0);
                bytes[*at..][..data.len()].copy_from_slice(data);
            }
        }
    }
}

impl Contents {
    /// Makes the changes before `stamp` durable.
    pub fn sync(&mut self, stamp: u64) {
        let count = self.unsynced.partition_point(|change| change.0 < stamp);
        for (_, change) in self.unsynced.drain(..count) {
            change.apply(&mut self.durable);
        }
    }

    pub fn after_power_loss(&self, has_garbage: bool) -> Vec<u8> {
        let mut disk = self.durable.clone();
        let mut cache = self.durable.clone();
        let survival = *random::pick(&[0.0, 0.0, 0.5, 0.9, 1.0]);
        let resized = random::index(self.unsynced.len() + 1);
        for (i, (_, change)) in self.unsynced.iter().enumerate() {
            let allocated = disk.len().next_multiple_of(BLOCK);
            change.apply(&mut cache);
            if i < resized {
                disk.resize(cache.len(), 0);
            } else if cache.len() < disk.len() {
                // The truncation is lost, and later writes went to blocks that the inode lacks.
                break;
            }
            let Change::Write(at, data) = change else {
                continue;
            };
            if has_garbage {
                random::fill(
                    disk.get_mut(allocated.max(at - at % BLOCK)..)
                        .unwrap_or_default(),
                );
            }
            for start in (at - at % SECTOR..disk.len().min(at + data.len())).step_by(SECTOR) {
                let sector = start..disk.len().min(start + SECTOR);
                if random::chance(survival) {
                    disk[sector.clone()].copy_from_slice(&cache[sector]);
                }
            }
        }
        disk
    }
}

/// An atomic directory operation: each name gets an inode, or is removed.
pub type Operation = Vec<(Name, Option<Ino>)>;

#[derive(Default)]
pub struct Namespace {
    pub durable: BTreeMap<Name, Ino>,
    /// Each with its sequence number from `stamp`.
    pub unsynced: Vec<(u64, Operation)>,
}

impl Namespace {
    /// Makes the operations in `dir` up to `stamp` durable.  A rename brings with it the earlier
    /// operations in its other directory.
    pub fn sync(&mut self, dir: Ino, stamp: u64) {
        let mut dirs = BTreeSet::from([dir]);
        let mut synced = Vec::new();
        for i in (0..self.unsynced.len()).rev() {
            let (at, operation) = &self.unsynced[i];
            if *at <= stamp && operation.iter().any(|(name, _)| dirs.contains(&name.0)) {
                dirs.extend(operation.iter().map(|(name, _)| name.0));
                synced.push(self.unsynced.remove(i).1);
            }
        }
        for (name, ino) in synced.into_iter().rev().flatten() {
            match ino {
                Some(ino) => self.durable.insert(name, ino),
                None => self.durable.remove(&name),
            };
        }
    }

    /// Makes all operations that remove a name durable.
    pub fn sync_removals(&mut self) {
        while let Some((stamp, operation)) = self.unsynced.iter().rfind(|(_, op)| op[0].1.is_none())
        {
            let ((dir, _), _) = operation[0];
            self.sync(dir, *stamp);
        }
    }

    pub fn lose_power(&mut self) {
        while !self.unsynced.is_empty() && random::chance(0.6) {
            let (stamp, operation) = random::pick(&self.unsynced);
            let ((dir, _), _) = operation[0];
            self.sync(dir, *stamp);
        }
        self.unsynced.clear();
    }

    pub fn list(&self, dir: Ino) -> impl Iterator<Item = (&OsString, Ino)> {
        let names = (dir, OsString::new())..(dir + 1, OsString::new());
        self.durable.range(names).map(|(name, ino)| (&name.1, *ino))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_power_loss_keeps_synced_sectors_and_any_subset_of_the_rest() {
        let mut file = Contents::default();
        file.unsynced
            .push_back((1, Change::Write(0, vec![1; 3 * SECTOR])));
        file.unsynced
            .push_back((3, Change::Write(SECTOR, vec![2; 2 * SECTOR])));
        file.sync(2);
        let sectors = |_| {
            file.after_power_loss(true)
                .into_iter()
                .step_by(SECTOR)
                .collect()
        };
        let seen: BTreeSet<Vec<u8>> = (0..2000).map(sectors).collect();
        assert_eq!(
            Vec::from_iter(seen),
            [[1, 1, 1], [1, 1, 2], [1, 2, 1], [1, 2, 2]]
        );
    }

    #[test]
    fn a_directory_sync_covers_renames_but_no_other_directory() {
        let name = |dir| (dir, OsString::from("a"));
        let unsynced = vec![
            (1, vec![(name(1), Some(7))]),
            (2, vec![(name(3), Some(8))]),
            (3, vec![(name(1), None), (name(2), Some(7))]),
        ];
        let mut names = Namespace {
            unsynced,
            ..Namespace::default()
        };
        names.sync(2, 3);
        assert_eq!(names.durable, BTreeMap::from([(name(2), 7)]));
        assert_eq!(names.unsynced.len(), 1);
    }
}
