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

//! Decides which reads are reported to raftd, to update the access time.

use super::Inode;
use common::fs::{Attr, atime_due};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

impl<W> Inode<W> {
    /// Computes from `attr` when a read must next update the access time, as with relatime.
    /// `i64::MIN` means at once, and `i64::MAX` not until the attributes change.
    pub(super) fn update_atime_due(&mut self, attr: &Attr) {
        self.last_ctime = attr.ctime;
        self.atime_due = match atime_due(attr) {
            // The read has been reported, but raftd has not applied the update yet.
            i64::MIN if self.reported_ctime == Some(attr.ctime) => i64::MAX,
            due => due,
        };
    }

    /// Whether a read now would update the access time, by the last known attributes.
    pub fn is_atime_due(&self) -> bool {
        // The two special values need no clock.
        let at = |due: i64| UNIX_EPOCH + Duration::from_secs(due.try_into().unwrap_or(0));
        match self.atime_due {
            i64::MIN => true,
            i64::MAX => false,
            due => SystemTime::now() >= at(due),
        }
    }

    /// Whether this read must be reported to raftd, to update the access time.  A true result
    /// counts as that report, so further calls return false until the inode changes.
    pub fn take_atime_due(&mut self) -> bool {
        let due = self.is_atime_due();
        if due {
            self.atime_due = i64::MAX;
            self.reported_ctime = Some(self.last_ctime);
        }
        due
    }

    /// Makes the next read be reported, because the known access time may be outdated.
    pub fn reset_atime(&mut self) {
        self.atime_due = i64::MIN;
    }
}
