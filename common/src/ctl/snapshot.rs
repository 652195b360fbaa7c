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

//! The records of dfsctl show snapshots, and the notation of periods and times.

use crate::snapshot::Grace;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::str::FromStr;

const DAY: u64 = 86400;
/// The units of a period, the largest first, in seconds.
const UNITS: [(char, u64); 5] = [('w', 7 * DAY), ('d', DAY), ('h', 3600), ('m', 60), ('s', 1)];

/// The time between two snapshots of a schedule, in seconds.  It is written like `90s` or `1h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Period(pub u64);

impl Period {
    pub fn is_valid(self) -> bool {
        (1..=366 * DAY).contains(&self.0)
    }
}

impl FromStr for Period {
    type Err = ();

    /// Parses a number with one unit, such as `90s` or `1h`, of at most 366 days.
    fn from_str(text: &str) -> Result<Period, ()> {
        let in_unit = |(letter, unit): (char, u64)| {
            let number = text.strip_suffix(letter).filter(|n| !n.starts_with('+'))?;
            number.parse::<u64>().ok()?.checked_mul(unit)
        };
        let period = UNITS.into_iter().find_map(in_unit).map(Period);
        period.filter(|period| period.is_valid()).ok_or(())
    }
}

impl fmt::Display for Period {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut exact = UNITS
            .into_iter()
            .filter(|(_, unit)| self.0.is_multiple_of(*unit));
        let (letter, unit) = exact.next().unwrap_or(('s', 1));
        write!(f, "{}{letter}", self.0 / unit)
    }
}

/// Seconds since 1970, which print in UTC as `2026-12-26T05:00:00Z`.
#[derive(Clone, Copy, Debug)]
pub struct Utc(pub i64);

impl Utc {
    /// The form for names of snapshots: `20261226T050000Z`.
    pub fn compact(self) -> String {
        self.to_string().replace(['-', ':'], "")
    }
}

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let days = self.0.div_euclid(86400);
        let time = self.0.rem_euclid(86400);
        // Count from 0000-03-01 in cycles of 400 years, so that a leap day ends its year.
        let days = days + 719_468;
        let cycle = days.div_euclid(146_097);
        let day = days.rem_euclid(146_097);
        let year = (day - day / 1460 + day / 36_524 - day / 146_096) / 365;
        let day = day - (365 * year + year / 4 - year / 100);
        let month = (5 * day + 2) / 153;
        let day = day - (153 * month + 2) / 5 + 1;
        let year = 400 * cycle + year + month / 10;
        let month = (month + 2) % 12 + 1;
        let hour = time / 3600;
        let min = time / 60 % 60;
        let sec = time % 60;
        write!(f, "{year:04}-{month:02}-{day:02}T")?;
        write!(f, "{hour:02}:{min:02}:{sec:02}Z")
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlSnapshot {
    pub name: String,
    /// Seconds since 1970.
    pub time: i64,
    /// The index of the log entry that took it.
    pub index: u64,
    /// The space of what was changed or removed between this snapshot and the next.
    pub kept_bytes: u64,
    /// The period of the schedule that took it, in seconds.
    pub period: Option<u64>,
    pub state: SnapshotState,
    /// An administrator or an unfinished restore holds it.
    pub is_held: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlSchedule {
    pub period: u64,
    pub keep: u32,
    pub grace: Grace,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SnapshotState {
    Ready,
    /// A command has pinned it.
    InUse,
    /// It ends with the command that took it.
    Temporary,
    /// It is dropped, and its space is being freed.
    Dropping,
    /// An administrator holds it.
    Held,
}

impl fmt::Display for SnapshotState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            SnapshotState::Ready => "ready",
            SnapshotState::InUse => "in use",
            SnapshotState::Temporary => "temporary",
            SnapshotState::Dropping => "dropping",
            SnapshotState::Held => "held",
        })
    }
}

/// The figures of all snapshots together.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlSnapshotTotals {
    /// The number of snapshots that are neither temporary nor dropped.
    pub count: u64,
    /// Seconds since the newest of those was taken.
    pub age: Option<u64>,
    /// The space that all snapshots keep.
    pub kept_bytes: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn periods() {
        for (text, want) in [("1s", "1s"), ("90s", "90s"), ("120m", "2h"), ("14d", "2w")] {
            assert_eq!(text.parse::<Period>().unwrap().to_string(), want);
        }
        for text in ["", "h", "1", "0s", "+1h", "1.5h", "1H", "367d", "9999999w"] {
            assert_eq!(text.parse::<Period>(), Err(()), "{text}");
        }
    }

    #[test]
    fn times() {
        for (time, want) in [
            (-1, "1969-12-31T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (1_798_261_200, "2026-12-26T05:00:00Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(Utc(time).to_string(), want);
        }
        assert_eq!(Utc(1_798_261_201).compact(), "20261226T050001Z");
    }
}
