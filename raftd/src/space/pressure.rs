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

//! Detects disk pressure: other programs, not the file system, have filled this node's disk.
//!
//! The cause is the program that took the last space.  Each measurement is compared with a baseline:
//! the space that other programs left to dfsd when there was last enough.  What they took earlier
//! only makes the disk smaller.  A raftd that starts on a nearly full disk keeps the baseline of
//! the previous incarnation, which may have ended before it could report the pressure.

use super::measurement::Measurement;
use crate::env::tuning::scaled;
use crate::store::Store;
use crate::store::datadir::baseline::Baseline;
use crate::store::reserves::{self, PRESSURE_BEGINS, PRESSURE_ENDS, PRESSURE_MARGIN, inode_floor};
use common::fs::BLOCK;
use std::path::Path;

/// Inexact measurements in a row whose reports are put off.
const INEXACT_MAX: u32 = 3;
/// Checksums and the metadata of the local file system take up to this part of new file data.
const OVERHEAD_SHARE: u64 = 8;
/// A smaller change of the baseline is not saved.
const BASELINE_STEP: u64 = PRESSURE_MARGIN / 4;

#[derive(Default)]
pub(super) struct PressureDetector {
    /// None until the first measurement.
    baseline: Option<Baseline>,
    /// The baseline in the data directory.
    saved: Option<Baseline>,
    /// `Measurement::ours`, `written` and `file_bytes` of the last measurement.
    last: Option<(u64, u64, u64)>,
    /// The highest `Measurement::objects` since there was enough space.
    objects: Option<u64>,
    /// Consecutive inexact measurements with little free space.
    inexact: u32,
    /// The last result of `update_pressure`.
    is_active: bool,
    /// The last `Measurement::overhead`.
    overhead: u64,
}

impl PressureDetector {
    pub fn new(saved: Option<Baseline>) -> PressureDetector {
        PressureDetector {
            saved,
            ..PressureDetector::default()
        }
    }

    /// Saves the baseline, if it differs enough from the saved one.  A failed save is repeated.
    pub fn save(&mut self, dir: &Path) {
        self.saved = self
            .unsaved()
            .filter(|now| now.save(dir).is_ok())
            .or(self.saved);
    }

    /// The current baseline, if it differs enough from the one on disk to be worth saving.
    fn unsaved(&self) -> Option<Baseline> {
        let now = self.baseline?;
        let is_saved = self.saved.is_some_and(|saved| {
            // After a restart, removed bytes lower the baseline in full, and added bytes in part.
            let removed = saved.file_bytes.saturating_sub(now.file_bytes);
            let added = now.file_bytes.saturating_sub(saved.file_bytes);
            is_close(saved.size, now.size)
                && is_close(saved.ours, now.ours)
                && is_close(removed + added / OVERHEAD_SHARE, 0)
        });
        (!is_saved).then_some(now)
    }

    /// Whether the disk is nearly full and dfsd has lost space, but the measurement is too inexact
    /// to tell why: other programs may have taken it, or freed blocks have yet to return.
    fn is_ambiguous(&self, disk: &Measurement) -> bool {
        let has_lost = |old: Baseline| old.ours > disk.ours + scaled(PRESSURE_MARGIN);
        let is_low = disk.free.bytes < scaled(PRESSURE_BEGINS);
        is_low && !disk.is_exact && !self.is_active && self.baseline.is_some_and(has_lost)
    }

    /// Whether apply must pause for an exact measurement, because several inexact ones in a row
    /// could not tell whether other programs have taken space (`is_ambiguous`).
    pub fn needs_pause(&self, disk: &Measurement) -> bool {
        self.inexact >= INEXACT_MAX && self.is_ambiguous(disk)
    }

    /// Puts off the capacity reports while space is low, but a checkpoint will free that of removed
    /// files; requests that checkpoint.  Removals could continue indefinitely, so only
    /// `INEXACT_MAX` reports wait, unless the loss may be disk pressure.  Returns None to report
    /// now, or else the log's growth, which must be reported at once: the last report has promised
    /// that space.
    pub fn postpone_report(&mut self, disk: &Measurement, store: &Store) -> Option<u64> {
        let before = std::mem::replace(&mut self.overhead, disk.overhead);
        let growth = disk.overhead.saturating_sub(before);
        if disk.is_exact || disk.free.bytes >= scaled(PRESSURE_BEGINS) {
            self.inexact = 0;
            return None;
        }
        self.inexact = self.inexact.saturating_add(1);
        if !store.data().is_reclaimed() || store.account().dead_files() > 0 {
            store.trigger_checkpoint();
        }
        (self.is_waiting() || self.is_ambiguous(disk)).then_some(growth)
    }

    /// Whether reports are put off: space is low, and the last one to `INEXACT_MAX` measurements
    /// were inexact.
    fn is_waiting(&self) -> bool {
        (1..=INEXACT_MAX).contains(&self.inexact)
    }

    /// Whether other programs have filled the disk.  Pressure begins when it is nearly full and the
    /// space left to dfsd (`ours`) is below the baseline.  It ends when apply is not stalled and
    /// there is free space again, or `ours` has recovered: new files may take the space at once.
    /// Also updates the baseline.
    pub fn update_pressure(&mut self, disk: &Measurement, was_active: bool) -> bool {
        let lost = self
            .update_baseline(disk, was_active)
            .saturating_sub(disk.ours);
        // With copy-on-write or before a checkpoint, the free space is only a lower bound.
        let is_lower_bound = disk.budget.is_some() || self.is_waiting();
        let is_exhausted = reserves::is_exhausted(disk.local) && !is_lower_bound;
        let has_lost = disk.is_exact && lost > scaled(PRESSURE_MARGIN);
        let is_short = disk.free.bytes < scaled(PRESSURE_ENDS);
        let continues = is_short && (lost > scaled(PRESSURE_MARGIN) / 2 || is_exhausted);
        self.is_active = if was_active {
            continues || disk.is_stalled || self.is_waiting()
        } else {
            is_exhausted || has_lost && disk.free.bytes < scaled(PRESSURE_BEGINS)
        };
        self.is_active
    }

    /// Updates and returns the baseline: the bytes that other programs left to dfsd when space was
    /// last enough.  While it is short, only dfsd's own overhead lowers the baseline.  Otherwise an
    /// inexact measurement may set it, since one that is too low cannot cause false pressure.
    fn update_baseline(&mut self, disk: &Measurement, is_active: bool) -> u64 {
        let size = disk.local.all;
        let mut file_bytes = disk.file_bytes;
        let mut ours = disk.ours;
        let old = self
            .baseline
            .or(self.saved.filter(|saved| is_close(saved.size, size)));
        let old = old.filter(|_| disk.free.bytes < scaled(PRESSURE_ENDS));
        if let Some(old) = old.filter(|_| !disk.is_exact) {
            return self.baseline.insert(old).ours;
        }
        let last = self.last.replace((disk.ours, disk.written, file_bytes));
        let objects = self.objects.replace(disk.objects).unwrap_or(disk.objects);
        if let Some(old) = old {
            // Space also vanishes through copy-on-write, and with freed blocks that were stored as holes.
            let (last_ours, written, last_bytes) = last.unwrap_or((old.ours, 0, old.file_bytes));
            let copied = disk.budget.map_or(0, |_| disk.written - written);
            let freed = u64::from(!is_active) * last_bytes.saturating_sub(file_bytes);
            file_bytes = file_bytes.max(old.file_bytes);
            self.objects = self.objects.max(Some(objects));
            let overhead = (file_bytes - old.file_bytes) / OVERHEAD_SHARE
                + disk.objects.saturating_sub(objects) * BLOCK
                + last_ours.saturating_sub(ours).min(copied + freed);
            ours = ours.max(old.ours.saturating_sub(overhead));
        }
        self.baseline = Some(Baseline {
            size,
            ours,
            file_bytes,
        });
        ours
    }
}

/// Whether other programs have taken the inodes that the `reported` file limit has promised, and
/// most of those held in reserve (`inode_floor`).  Pressure that `was_active` lasts until that
/// reserve is free again, or the file limit has recovered.
pub(super) fn has_inode_pressure(
    disk: &Measurement,
    reported: Option<i64>,
    was_active: bool,
) -> bool {
    let floor = inode_floor(disk.local);
    let is_short =
        disk.local.inodes_free + disk.dead_files < if was_active { floor } else { floor / 4 };
    let has_lost = |(old, now): (i64, i64)| now.saturating_add_unsigned(floor / 2) < old;
    is_short && reported.zip(disk.file_limit).is_some_and(has_lost)
}

fn is_close(a: u64, b: u64) -> bool {
    a.abs_diff(b) < scaled(BASELINE_STEP)
}

#[cfg(test)]
mod tests {
    use super::super::measurement::tests::{MIB, with_free};
    use super::*;

    fn exact(free: u64, ours: u64, file_bytes: u64) -> Measurement {
        Measurement {
            ours: ours * MIB,
            is_exact: true,
            file_bytes: file_bytes * MIB,
            ..with_free(free)
        }
    }

    /// A detector whose predecessor has seen only `disk`.
    fn restarted_after(disk: &Measurement) -> PressureDetector {
        let mut detector = PressureDetector::new(None);
        assert!(!detector.update_pressure(disk, false));
        PressureDetector::new(detector.unsaved())
    }

    #[test]
    fn pressure_comes_from_other_programs() {
        let mut detector = PressureDetector::default();
        let mut active = |free, ours: Option<u64>, file_bytes, was_active| {
            let disk = Measurement {
                is_exact: ours.is_some(),
                ..exact(free, ours.unwrap_or(0), file_bytes)
            };
            detector.update_pressure(&disk, was_active)
        };
        // The disk was full before the first measurement.
        assert!(!active(0, Some(900), 500, false));
        // Other programs take much, but the file system takes the rest.
        assert!(!active(600, Some(1500), 500, false) && !active(100, Some(1000), 500, false));
        assert!(!active(0, Some(990), 590, false));
        // During the removal of a file, and after it.
        assert!(!active(0, None, 540, false) && !active(50, Some(990), 540, false));
        // Other programs take the space; the file system takes the rest or frees some.
        assert!(!active(40, Some(980), 540, false) && active(10, Some(950), 540, false));
        assert!(active(0, Some(950), 550, true) && active(63, Some(950), 487, true));
        assert!(!active(64, Some(950), 486, true) && active(0, Some(850), 486, false));
        // The space comes back, first in part, and new files have taken it by each measurement.
        assert!(active(0, None, 500, true) && active(0, Some(900), 500, true));
        assert!(!active(0, Some(950), 550, true));
    }

    #[test]
    fn removals_cannot_hide_pressure() {
        let mut detector = PressureDetector::default();
        assert!(!detector.update_pressure(&exact(100, 1000, 900), false));
        let inexact = |ours, file_bytes| Measurement {
            is_exact: false,
            ..exact(0, ours, file_bytes)
        };
        for disk in [inexact(900, 800), inexact(900, 900)] {
            assert!(!detector.update_pressure(&disk, false) && !detector.needs_pause(&disk));
        }
        detector.inexact = INEXACT_MAX;
        assert!(detector.needs_pause(&inexact(900, 900)));
        assert!(!detector.needs_pause(&inexact(990, 900)));
        assert!(detector.update_pressure(&exact(0, 900, 900), false));
    }

    #[test]
    fn freed_holes_are_no_pressure() {
        let mut detector = PressureDetector::default();
        assert!(!detector.update_pressure(&exact(0, 1000, 900), false));
        assert!(!detector.update_pressure(&exact(0, 950, 850), false));
    }

    #[test]
    fn pressure_is_found_at_any_fill_level_and_pace() {
        for (used, step) in (0..=1000)
            .step_by(50)
            .flat_map(|used| [(used, 1), (used, 2000)])
        {
            let mut detector = PressureDetector::default();
            for data in [0, used] {
                assert!(!detector.update_pressure(&exact(1000 - data, 1100, data), false));
            }
            let mut taken = (1..=1100).map(|n| (1100 - used).min(n * step));
            let disk = |taken| exact((1000 - used).saturating_sub(taken), 1100 - taken, used);
            assert!(
                taken.any(|taken| detector.update_pressure(&disk(taken), false)),
                "{used}"
            );
        }
    }

    #[test]
    fn inodes_that_other_programs_take_are_pressure() {
        let mut disk = with_free(500);
        let mut reported = Some(100);
        let found = (0..164).rev().find(|free| {
            disk.local.inodes_free = *free;
            disk.file_limit = Some(*free as i64 - 64);
            reported = disk.next_file_limit(reported).unwrap_or(reported);
            has_inode_pressure(&disk, reported, false)
        });
        assert_eq!(found, Some(15));
        // An earlier release has used them all.
        assert!(!has_inode_pressure(&disk, None, false));
        assert!(!has_inode_pressure(
            &disk,
            disk.next_file_limit(None).unwrap(),
            false
        ));
    }

    #[test]
    fn a_restart_does_not_hide_pressure() {
        for (is_exact, was_reported) in [(true, false), (false, false), (true, true)] {
            let before = Measurement {
                is_exact,
                ..exact(400, 1000, 500)
            };
            let mut detector = restarted_after(&before);
            assert!(detector.update_pressure(&exact(0, 600, 500), was_reported));
            assert_eq!(detector.unsaved(), None, "needed after another crash");
            assert!(!detector.update_pressure(&exact(0, 1000, 900), true));
        }
    }

    #[test]
    fn removals_before_a_crash_do_not_hide_pressure() {
        let mut detector = restarted_after(&exact(15, 1000, 500));
        assert!(!detector.update_pressure(&exact(65, 1000, 470), false));
        let mut detector = PressureDetector::new(detector.unsaved().or(detector.saved));
        assert!(detector.update_pressure(&exact(20, 955, 470), false));
    }

    #[test]
    fn a_restart_does_not_invent_pressure() {
        let active = |disk| restarted_after(&exact(400, 1000, 500)).update_pressure(&disk, false);
        assert!(!active(exact(0, 1000, 900)), "new files");
        assert!(
            !active(exact(0, 1000, 500)),
            "a longer log or a larger reserve"
        );
        let mut smaller_disk = exact(0, 600, 500);
        smaller_disk.local.all = 1600 * MIB;
        let overwritten = Measurement {
            written: 400 * MIB,
            budget: Some(0),
            ..exact(0, 600, 500)
        };
        assert!(!active(smaller_disk) && !active(overwritten));
    }

    #[test]
    fn a_start_with_free_space_takes_a_new_baseline() {
        let mut detector = restarted_after(&exact(900, 1000, 0));
        assert!(!detector.update_pressure(&exact(200, 1000, 700), false));
        assert_eq!(detector.unsaved().unwrap().file_bytes, 700 * MIB);
        assert!(detector.update_pressure(&exact(0, 800, 700), false));
    }
}
