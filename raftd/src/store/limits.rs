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

//! The default log limit, and the checks that a disk is large enough.
//!
//! These limits are local.  The cluster sees them only in the capacity that the node reports.

use crate::env::file::Disk;
use crate::env::tuning::scaled;
use std::fmt;

const MIB: u64 = 1 << 20;
/// The size that the log reaches between two checkpoints under load, with its spare segments.
const LOG: u64 = 384 * MIB;
const LOG_LIMIT: (u64, u64) = (256 * MIB, 4096 * MIB);
const LOG_LIMIT_SHARE: u64 = 4;

/// Why a disk is too small, in megabytes.
#[derive(Debug, PartialEq, Eq)]
pub enum TooSmall {
    /// Too little is free for a new data directory.
    Free { free: u64, need: u64 },
    /// The disk is smaller than the log limit and reserve of dfsd.conf.
    Conf { all: u64, need: u64 },
}

impl fmt::Display for TooSmall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TooSmall::Free { free, need } => {
                write!(f, "the disk has {free} MB free, a new node needs {need} MB")
            }
            TooSmall::Conf { all, need } => write!(
                f,
                "log limit and reserve are {need} MB, the disk has {all} MB"
            ),
        }
    }
}

impl Disk {
    /// Checks that enough space is free for a new node.
    pub fn check_new(&self, reserve: u64) -> Result<(), TooSmall> {
        let need = scaled(LOG).saturating_add(reserve);
        if self.free >= need {
            return Ok(());
        }
        let free = self.free / MIB;
        let need = need.div_ceil(MIB);
        Err(TooSmall::Free { free, need })
    }

    /// Checks that the disk can hold the log limit and the reserve, each 0 if not configured.
    pub fn check_conf(&self, log_limit: u64, reserve: u64) -> Result<(), TooSmall> {
        let need = log_limit.saturating_add(reserve);
        if self.all >= need {
            return Ok(());
        }
        let all = self.all / MIB;
        let need = need.div_ceil(MIB);
        Err(TooSmall::Conf { all, need })
    }
}

/// The log limit in bytes: `conf`, or if that is 0 a default.  `capacity` is the smallest node's
/// capacity for log and file system together, and `used` the part that the file system uses.  The
/// default is all unused capacity beyond a quarter, and at least a quarter, within LOG_LIMIT.
pub fn log_limit(conf: u64, capacity: u64, used: u64) -> u64 {
    let share = capacity / LOG_LIMIT_SHARE;
    let (least, most) = LOG_LIMIT;
    let unused = (capacity - share).saturating_sub(used);
    match conf {
        0 => unused.max(share).clamp(scaled(least), scaled(most)),
        conf => conf,
    }
}

#[cfg(test)]
mod tests {
    use super::super::reserves::reserve;
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn default_limits_scale_with_disk_size() {
        // Large disks get the upper bounds.
        for all in [16 * GIB, 1 << 50] {
            assert_eq!(reserve(0, all), 256 * MIB);
            assert_eq!(log_limit(0, all, all), 4 * GIB);
        }
        assert_eq!(reserve(0, 2 * GIB), 256 * MIB);
        assert_eq!(log_limit(0, 2 * GIB, 2 * GIB), 512 * MIB);
        assert_eq!(log_limit(0, 2 * GIB, 512 * MIB), GIB);
        assert_eq!(log_limit(0, 2 * GIB, 0), 1536 * MIB);
        assert_eq!(reserve(0, 600 * MIB), 75 * MIB);
        assert_eq!(reserve(0, 0), 64 * MIB);
        assert_eq!(log_limit(0, 0, 0), 256 * MIB);
        assert_eq!(reserve(65 * MIB, 2 * GIB), 65 * MIB);
        assert_eq!(log_limit(GIB, 2 * GIB, 0), GIB);
    }

    #[test]
    fn small_disks() {
        let disk = |free, all| Disk {
            free,
            all,
            ..Disk::default()
        };
        let two = disk(2 * GIB, 2 * GIB);
        two.check_new(reserve(0, two.all)).unwrap();
        let e = disk(300 * MIB - 1, 2 * GIB).check_new(64 * MIB);
        let text = "the disk has 299 MB free, a new node needs 448 MB";
        assert_eq!(e.unwrap_err().to_string(), text);
        disk(448 * MIB, 0).check_new(64 * MIB).unwrap();

        two.check_conf(0, 0).unwrap();
        two.check_conf(GIB, GIB).unwrap();
        let e = two.check_conf(4 * GIB, 64 * MIB).unwrap_err();
        let text = "log limit and reserve are 4160 MB, the disk has 2048 MB";
        assert_eq!(e.to_string(), text);
        assert!(two.check_conf(u64::MAX, u64::MAX).is_err());
        assert!(two.check_new(u64::MAX).is_err());
    }
}
