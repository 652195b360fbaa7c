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
//! Each measurement is compared with a baseline: the most space that dfsd has had.  A raftd that
//! starts on a nearly full disk keeps the baseline of the previous incarnation, which may have
//! ended before it could report the pressure.

use super::measurement::Measurement;
use crate::store::datadir::baseline::Baseline;
use crate::store::reserves::{PRESSURE_BEGINS, PRESSURE_ENDS, PRESSURE_MARGIN};
use crate::store::Store;

/// Inexact measurements that are skipped in a row.
const INEXACT_MAX: u32 = 3;
/// A smaller change of the baseline is not saved.
const BASELINE_STEP: u64 = PRESSURE_MARGIN / 4;

#[derive(Default)]
pub(super) struct PressureDetector {
    /// None until the first measurement.
    baseline: Option<Baseline>,
    /// The baseline in the data directory.
    saved: Option<Baseline>,
    /// `Measurement::ours` and `written` of the last exact measurement.
    last: (u64, u64),
    /// The value of `ours` that ends the current pressure, once an exact measurement has shown it.
    ends_at: Option<u64>,
    /// Consecutive inexact measurements with little free space.
    inexact: u32,
}

impl PressureDetector {
    pub fn new(saved: Option<Baseline>) -> PressureDetector {
        PressureDetector {
            saved,
            ..PressureDetector::default()
        }
    }

    /// The baseline, if it differs enough from the saved one.
    pub fn unsaved(&self) -> Option<Baseline> {
        let now = self.baseline?;
        let is_saved = self.saved.is_some_and(|saved| {
            is_close(saved.size, now.size)
                && is_close(saved.ours, now.ours)
                && is_close(saved.file_bytes, now.file_bytes)
        });
        (!is_saved).then_some(now)
    }

    pub fn set_saved(&mut self, baseline: Baseline) {
        self.saved = Some(baseline);
    }

    /// Whether to skip a measurement: space is low, but the next checkpoint will free that of files
    /// being removed.  Only a few are skipped, because removals could continue indefinitely.
    pub fn should_wait(&mut self, disk: &Measurement, store: &Store) -> bool {
        if disk.is_exact || disk.free.bytes >= PRESSURE_BEGINS {
            self.inexact = 0;
            return false;
        }
        self.inexact = self.inexact.saturating_add(1);
        if self.inexact == 1 {
            store.trigger_checkpoint();
        }
        self.inexact <= INEXACT_MAX
    }

    /// Whether other programs have filled the disk.  Pressure begins when it is nearly full and the
    /// space left to dfsd (`ours`) has fallen from its peak by more than the file data have grown.
    /// It ends when apply is not stalled and there is free space again, or
    /// `ours` is well above the value at which it began: new files may take the space at once.
    pub fn has_pressure(&mut self, disk: &Measurement, was_active: bool) -> bool {
        let baseline = self.update_baseline(disk);
        let growth = disk.file_bytes.saturating_sub(baseline.file_bytes);
        let begins_at = baseline.ours.saturating_sub(growth + PRESSURE_MARGIN);
        let has_lost = disk.is_exact && disk.ours < begins_at;
        let ends_at = has_lost.then_some(begins_at + PRESSURE_MARGIN / 2);
        let free = disk.free.bytes;
        if was_active {
            self.ends_at = self.ends_at.or(ends_at);
            let is_returned = disk.is_exact && self.ends_at.is_some_and(|at| disk.ours >= at);
            return disk.is_stalled || free < PRESSURE_ENDS && !is_returned;
        }
        self.ends_at = ends_at.filter(|_| free < PRESSURE_BEGINS);
        self.ends_at.is_some()
    }

    fn update_baseline(&mut self, disk: &Measurement) -> Baseline {
        let mut baseline = self.baseline.unwrap_or_else(|| self.first_baseline(disk));
        if disk.is_exact {
            // Space that vanishes as files are overwritten was not taken by other programs.
            let (ours, written) = std::mem::replace(&mut self.last, (disk.ours, disk.written));
            let vanished = ours.saturating_sub(disk.ours);
            let copies = disk
                .budget
                .map_or(0, |_| vanished.min(disk.written - written));
            baseline = Baseline {
                size: disk.size,
                ours: baseline.ours.saturating_sub(copies).max(disk.ours),
                file_bytes: baseline.file_bytes.min(disk.file_bytes),
            };
        }
        *self.baseline.insert(baseline)
    }

    /// The saved baseline if the same disk is nearly full, and otherwise the first measurement.  That
    /// may be inexact: a baseline that is too low cannot cause false pressure.
    fn first_baseline(&mut self, disk: &Measurement) -> Baseline {
        let saved = self.saved.filter(|saved| is_close(saved.size, disk.size));
        if let Some(saved) = saved.filter(|_| disk.free.bytes < PRESSURE_ENDS) {
            self.last = (saved.ours, 0);
            return saved;
        }
        self.last = (disk.ours, disk.written);
        Baseline {
            size: disk.size,
            ours: disk.ours,
            file_bytes: disk.file_bytes,
        }
    }
}

fn is_close(a: u64, b: u64) -> bool {
    a.abs_diff(b) < BASELINE_STEP
}

#[cfg(test)]
mod tests {
    use super::super::measurement::tests::{with_free, MIB};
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
        assert!(!detector.has_pressure(disk, false));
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
            detector.has_pressure(&disk, was_active)
        };
        // The disk was full before the first measurement.
        assert!(!active(0, Some(900), 500, false) && active(0, Some(900), 500, true));
        // The file system takes the rest, and other programs a little.
        assert!(!active(100, Some(1000), 500, true));
        assert!(!active(0, Some(950), 550, false));
        // During the removal of a file, and after it.
        assert!(!active(0, None, 500, false) && !active(50, Some(950), 500, false));
        assert!(!active(64, None, 500, true));
        // Other programs take the space; the file system takes the rest or frees some.
        assert!(!active(40, Some(930), 500, false) && active(0, Some(930), 500, false));
        assert!(active(0, Some(930), 530, true) && active(63, Some(930), 500, true));
        assert!(!active(64, Some(930), 499, true) && active(0, Some(930), 530, false));
        // The space comes back, first in part, and new files have taken it by each measurement.
        assert!(active(0, None, 600, true) && active(0, Some(956), 600, true));
        assert!(!active(0, Some(1000), 600, true));
    }

    #[test]
    fn a_restart_does_not_hide_pressure() {
        for (is_exact, was_reported) in [(true, false), (false, false), (true, true)] {
            let before = Measurement {
                is_exact,
                ..exact(400, 1000, 500)
            };
            let mut detector = restarted_after(&before);
            assert!(detector.has_pressure(&exact(0, 600, 500), was_reported));
            assert_eq!(detector.unsaved(), None, "needed after another crash");
            assert!(!detector.has_pressure(&exact(0, 1000, 900), true));
        }
    }

    #[test]
    fn a_restart_does_not_invent_pressure() {
        let active = |disk| restarted_after(&exact(400, 1000, 500)).has_pressure(&disk, false);
        assert!(!active(exact(0, 1000, 900)), "new files");
        assert!(
            !active(exact(0, 1000, 500)),
            "a longer log or a larger reserve"
        );
        let smaller_disk = Measurement {
            size: 1600 * MIB,
            ..exact(0, 600, 500)
        };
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
        assert!(!detector.has_pressure(&exact(200, 1000, 700), false));
        assert_eq!(detector.unsaved().unwrap().file_bytes, 700 * MIB);
        assert!(detector.has_pressure(&exact(0, 800, 700), false));
    }
}
