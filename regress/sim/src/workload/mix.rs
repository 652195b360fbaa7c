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

//! The part of the workload that a seed runs.  As in swarm testing, each seed omits some actions
//! entirely, so that the remaining actions collide more often.

use crate::random::{chance, pick, range};
use common::conf::{Mount, MountId};
use common::lock::LockRange;
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    Write,
    Read,
    /// Unlinks a file that other clients may have open.
    Unlink,
    ChangeNames,
    ReadNames,
    Transaction,
    Snapshot,
    Fill,
    /// Uses a directory that another host is filling.
    Visit,
    Lock,
    /// Reads often enough to obtain a share of the read lease.
    ReadHeavily,
    /// Resolves paths through the kernel's cache for a few seconds.
    ReadCached,
    ChangeCached,
    /// Fills the file system, or works at its limit.
    UseSpace,
}

#[derive(Debug)]
pub struct Mix {
    /// The short actions, each repeated according to its weight.
    pub actions: Vec<Action>,
    pub has_locks: bool,
    pub has_filling: bool,
    pub has_heavy_reads: bool,
    pub has_caches: bool,
    /// The number of names for files that are written.
    pub files: usize,
    /// The probability that a size or an offset is beyond the limit of inline data.
    pub large: f64,
    /// Some writes cross the end of the first extent.
    pub sparse: bool,
    pub lock_range: LockRange,
    pub ahead: bool,
    strict: bool,
}

impl Mix {
    pub fn draw() -> Mix {
        use Action::*;
        let groups: [(f64, &[Action]); 5] = [
            (0.6, &[Write, Write, Write, Write, Read, Read]),
            (0.4, &[Write, Write, Read, Read, Unlink]),
            (0.5, &[ChangeNames, ChangeNames, ChangeNames, ReadNames]),
            (0.3, &[Transaction, ReadNames]),
            (0.35, &[Snapshot, Write, Write]),
        ];
        let mut actions = Vec::new();
        while actions.is_empty() {
            for (_, group) in groups.iter().filter(|(share, _)| chance(*share)) {
                actions.extend(group.repeat(range(1..=2) as usize));
            }
        }
        let ahead = chance(0.35);
        Mix {
            actions,
            has_locks: chance(0.4),
            has_filling: ahead || chance(0.05),
            has_heavy_reads: chance(0.35),
            has_caches: chance(0.4),
            files: range(1..=3) as usize,
            large: *pick(&[0.0, 0.2, 0.6, 0.9]),
            sparse: chance(0.05),
            lock_range: *pick(&[LockRange::WHOLE, LockRange::FLOCK]),
            ahead,
            strict: chance(0.3),
        }
    }

    pub fn draw_mounts(&self) -> Vec<Mount> {
        let draw = |id| {
            let mut mount = Mount::new(MountId(id), format!("/mnt{id}").into());
            mount.timeout = Duration::from_secs(*pick(&[2, 5, 9, 30, 30, 30]));
            mount.ahead = self.ahead && chance(0.8);
            mount.strict = self.strict && !mount.ahead && chance(0.5);
            mount
        };
        let has_two = chance(if self.has_caches { 0.4 } else { 0.2 });
        (0..=u32::from(has_two)).map(draw).collect()
    }
}
