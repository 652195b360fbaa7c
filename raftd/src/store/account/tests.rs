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

//! The rule of the account, as a property of a model disk under random loads.

use super::super::reserves::{Budget, Usage, budget, reserve, tests::Random};
use super::*;
use crate::fs::superblock::Superblock;
use crate::meta::MapSpace;
use common::fs::BLOCK;
use std::collections::VecDeque;

const MIB: u64 = 1 << 20;
const SEGMENT: u64 = 64 * MIB;

/// A part of the rule that a run leaves out, to show that the property depends on it.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Omitted {
    Nothing,
    Backlog,
    Wait(Urgency),
}

#[derive(Default)]
struct Node {
    account: Account,
    disk: Disk,
    /// The bytes of each live file, and of each that awaits a checkpoint.
    live: Vec<u64>,
    dead: Vec<u64>,
    /// Each job, with the bytes of its file.
    queue: VecDeque<(Backlog, u64)>,
    segments: u64,
    /// The last report: the bytes and the number of files that may be live.
    limits: (u64, i64),
}

impl Node {
    fn used(&self) -> u64 {
        self.live.iter().sum()
    }

    fn report(&mut self) {
        let Budget {
            capacity, files, ..
        } = budget(&Usage {
            disk: self.disk,
            dead_files: self.account.dead_files(),
            is_cow: false,
            reserve: reserve(0, self.disk.all),
            totals: Superblock {
                used_blocks: self.used() / BLOCK,
                ..Superblock::default()
            },
            backlog: self.account.backlog(),
            map: MapSpace {
                stored: 0,
                overlay: 0,
                free: 0,
                growth: 0,
            },
            holes: 0,
            indirect: 0,
            unallocated_log: 0,
        });
        self.limits = (capacity.bytes, self.live.len() as i64 + files);
    }

    fn push(&mut self, job: Backlog, size: u64) {
        self.account.charge(job);
        self.queue.push_back((job, size));
    }

    /// None, here and below, if a job lacks bytes or an inode.
    fn run_job(&mut self) -> Option<()> {
        if let Some((job, size)) = self.queue.pop_front() {
            Use::Apply.available(self.disk).checked_sub(job.bytes)?;
            self.disk.inodes_free.checked_sub(job.files)?;
            self.disk = job.subtract_from(self.disk);
            self.dead.extend((job.removals > 0).then_some(size));
            self.account.release(job);
        }
        Some(())
    }

    fn checkpoint(&mut self) -> Option<()> {
        self.account.begin_checkpoint();
        (0..self.queue.len()).try_for_each(|_| self.run_job())?;
        self.account.end_checkpoint();
        self.account.count_dead(-(self.dead.len() as i64));
        self.disk.inodes_free += self.dead.len() as u64 + self.segments;
        self.disk.free +=
            self.dead.drain(..).sum::<u64>() + std::mem::take(&mut self.segments) * SEGMENT;
        Some(())
    }

    fn create(&mut self, bytes: u64, omitted: Omitted) -> Option<()> {
        let urgency = self
            .account
            .urgency(Need { bytes, files: 1 }, || Ok(self.disk));
        if urgency.is_some_and(|it| it != Urgency::Early && omitted != Omitted::Wait(it)) {
            self.checkpoint()?;
        }
        if self.used() + bytes <= self.limits.0 && (self.live.len() as i64) < self.limits.1 {
            self.live.push(bytes);
            self.push(
                Backlog {
                    bytes,
                    files: 1,
                    ..Backlog::default()
                },
                bytes,
            );
        }
        Some(())
    }

    fn grow_log(&mut self, omitted: Omitted) {
        let to = Use::Segment {
            size: SEGMENT,
            is_cow: false,
        };
        let available = match omitted {
            Omitted::Backlog => to.available(self.disk),
            _ => self.account.available(to, || Ok(self.disk)).unwrap(),
        };
        if available >= SEGMENT && self.disk.inodes_free > 0 {
            // The reserve covers one segment between two reports.
            self.report();
            self.disk.free -= SEGMENT;
            self.disk.inodes_free -= 1;
            self.segments += 1;
        }
    }
}

fn run(seed: u64, omitted: Omitted) -> Option<()> {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let all = (300 + random.bits(10)) * MIB;
    let inodes = 100 + random.bits(9);
    let empty = Disk {
        free: all,
        all,
        inodes_free: inodes,
        inodes,
    };
    let mut node = Node {
        disk: empty,
        ..Node::default()
    };
    let size = 1 + random.bits(3) * 400;
    let log_rarity = 1 + random.bits(12);
    let job_rarity = 1 + random.bits(4);
    let removal = Backlog {
        removals: 1,
        ..Backlog::default()
    };
    node.report();
    for step in 1..2000 {
        match random.bits(2) {
            0 => node.create((size + random.bits(8)) * BLOCK, omitted)?,
            _ => node
                .live
                .pop()
                .into_iter()
                .for_each(|size| node.push(removal, size)),
        }
        if step % job_rarity == 0 {
            node.run_job()?;
        }
        if step % log_rarity == 0 {
            node.grow_log(omitted);
        }
    }
    std::mem::take(&mut node.live)
        .into_iter()
        .for_each(|size| node.push(removal, size));
    node.checkpoint()?;
    assert_eq!(
        (node.disk, node.account.backlog(), node.account.dead_files()),
        (empty, Backlog::default(), 0)
    );
    Some(())
}

#[test]
fn what_an_admitted_change_needs_is_never_given_away() {
    let first_failure = |omitted| (1..=400).find(|seed| run(*seed, omitted).is_none());
    assert_eq!(first_failure(Omitted::Nothing), None);
    for omitted in [
        Omitted::Backlog,
        Omitted::Wait(Urgency::Bytes),
        Omitted::Wait(Urgency::Inodes),
    ] {
        assert!(first_failure(omitted).is_some(), "{omitted:?}");
    }
}

/// A follower that logs entries faster than it applies them.  The cluster has admitted them all.
struct Follower {
    account: Account,
    disk: Disk,
    /// The files of the log.  Those that `segments` does not need are spares.
    files: u64,
    /// For each segment after the checkpoint, the bytes that its entries allocate.
    segments: VecDeque<u64>,
    /// The number of `segments` that are applied.
    applied: usize,
    used: u64,
}

impl Follower {
    /// As in wal/, a full segment needs a successor and a spare for recovery.
    const FILES_MIN: u64 = 3;

    fn log_segment(&mut self, bytes: u64, obeys_allowance: bool) -> bool {
        let needed = self.segments.len() as u64 + Self::FILES_MIN;
        let allowed = self
            .account
            .log_allowance(self.files * SEGMENT, SEGMENT, || Ok(self.disk));
        if obeys_allowance && needed > Self::FILES_MIN.max(allowed.unwrap_or(u64::MAX) / SEGMENT) {
            return false;
        }
        if needed > self.files {
            let size = SEGMENT;
            let is_cow = false;
            if (Use::Segment { size, is_cow }).available(self.disk) < SEGMENT {
                return false;
            }
            self.files += 1;
            self.disk.free -= SEGMENT;
        }
        self.segments.push_back(bytes);
        true
    }

    /// None if the jobs lack space although the log has returned all that it can.
    fn apply_segment(&mut self, capacity: u64) -> Option<()> {
        let Some(&bytes) = self.segments.get(self.applied) else {
            return Some(());
        };
        if Use::Apply.available(self.disk) < bytes {
            self.checkpoint();
            let kept = self.segments.len() as u64 + Self::FILES_MIN - 1;
            self.disk.free += (self.files - kept) * SEGMENT;
            self.files = kept;
        }
        Use::Apply.available(self.disk).checked_sub(bytes)?;
        self.disk.free -= bytes;
        self.used += bytes;
        self.account.set_usage(self.used, capacity);
        self.applied += 1;
        Some(())
    }

    fn checkpoint(&mut self) {
        self.segments.drain(..std::mem::take(&mut self.applied));
    }
}

/// With `has_restarted`, the report of the capacity is itself among the entries to be applied.
fn catch_up(seed: u64, has_restarted: bool, obeys_allowance: bool) -> Option<()> {
    let mut random = Random(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let all = (500 + random.bits(10)) * MIB;
    let disk = Disk {
        free: all - Follower::FILES_MIN * SEGMENT,
        all,
        ..Disk::default()
    };
    let reserve = reserve(0, all);
    let mut left = Use::FileData { reserve }.available(disk);
    let capacity = if has_restarted { 1 } else { left };
    let mut node = Follower {
        account: Account::default(),
        disk,
        files: Follower::FILES_MIN,
        segments: VecDeque::new(),
        applied: 0,
        used: 0,
    };
    node.account.set_usage(0, capacity);
    node.account.count_report(has_restarted.then_some(1));
    let apply_rarity = 1 + random.bits(5);
    for step in 1..200 {
        let bytes = left.min(random.bits(10) * MIB);
        if node.log_segment(bytes, obeys_allowance) {
            left -= bytes;
        }
        if step % apply_rarity == 0 {
            node.apply_segment(capacity)?;
        }
        if random.bits(4) > 8 {
            node.checkpoint();
        }
    }
    (0..node.segments.len()).try_for_each(|_| node.apply_segment(capacity))
}

#[test]
fn the_log_leaves_the_space_of_its_unapplied_entries() {
    for has_restarted in [false, true] {
        let first_failure =
            |obeys| (1..=400).find(|seed| catch_up(*seed, has_restarted, obeys).is_none());
        assert_eq!(first_failure(true), None, "{has_restarted}");
        assert!(first_failure(false).is_some(), "{has_restarted}");
    }
}

#[test]
fn a_checkpoint_that_exhausts_the_disk_is_not_taken_for_another_program() {
    let account = Account::default();
    let free = std::cell::Cell::new(100);
    let disk = || Disk {
        free: free.get() * MIB,
        all: 4096 * MIB,
        inodes_free: 1000,
        inodes: 1000,
    };
    let blames_others_after = |before, after| {
        free.set(before);
        account.watch_commit(|| Ok(disk()), || free.set(after));
        account.is_filled_by_others(disk())
    };
    assert!(!blames_others_after(100, 90));
    assert!(blames_others_after(10, 9), "filled between two checkpoints");
    assert!(!blames_others_after(60, 20));
    assert!(!blames_others_after(20, 10), "still full from the last one");
    assert!(!blames_others_after(100, 90));
    free.set(0);
    assert!(account.is_filled_by_others(disk()));
}

#[test]
fn only_a_disk_with_plenty_of_room_is_measured_less_often() {
    let measures = |free: u64, bytes: u64| {
        let account = Account::default();
        let disk = Disk {
            free,
            inodes_free: 1 << 30,
            ..Disk::default()
        };
        let is_measured = |_: &u32| {
            let mut is_measured = false;
            account.urgency_on_credit(Need { bytes, files: 1 }, || {
                is_measured = true;
                Ok(disk)
            });
            is_measured
        };
        (0..100).filter(is_measured).count()
    };
    assert!(measures(1 << 40, BLOCK) < 100);
    assert_eq!(measures(1 << 40, CREDIT.bytes + 1), 100);
    assert_eq!(measures(2 * CREDIT.bytes, BLOCK), 100);
}
