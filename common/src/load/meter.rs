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

//! Counts requests for the queries in progress, in bounded memory.
//!
//! Each table is a Misra-Gries summary.  A subject earns credit by its weight.  When the table is
//! full, all subjects pay the median credit, and those with none left are dropped.  At least half
//! of them pay in full, so a row lacks at most 2 / `SUBJECTS_MAX` of the total weight, and a subject
//! with more than that is never missing.

use super::{Load, Order, Query, ROWS, Report, Requester, Row, Subject, TABLES, WATCHERS_MAX};
use crate::fs::InodeNo;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::{Mutex, MutexGuard, PoisonError};

const SUBJECTS_MAX: usize = 1024;
/// Twice what raftd admits: fused may still be counting for the previous raftd.
const WINDOWS_MAX: usize = 4 * WATCHERS_MAX;

/// The load and the credit of each subject.
#[derive(Default)]
struct Table(BTreeMap<Subject, (Load, u64)>);

impl Table {
    /// Adds `load` to the row of `subject`.  Its weight also counts as credit, which decides the
    /// rows that stay when the table is full.
    fn record(&mut self, subject: Subject, load: &Load, order: Order) {
        let (sum, credit) = self.0.entry(subject).or_default();
        sum.include(load);
        *credit = credit.saturating_add(load.weight(order));
        if self.0.len() >= SUBJECTS_MAX {
            self.drop_lighter_half();
        }
    }

    /// Makes room in a full table: subtracts the median credit from every row, and drops those with
    /// none left.  As in the Misra-Gries algorithm, the heaviest subjects always stay.
    fn drop_lighter_half(&mut self) {
        let mut credits: Vec<u64> = self.0.values().map(|(_, credit)| *credit).collect();
        let median = *credits.select_nth_unstable(self.0.len() / 2).1;
        self.0.retain(|_, (_, credit)| {
            *credit = credit.saturating_sub(median);
            *credit > 0
        });
    }
}

#[derive(Default)]
struct Counters {
    total: Load,
    tables: [Table; TABLES],
}

type Windows = BTreeMap<usize, (Order, Counters)>;

#[derive(Default)]
pub struct Meter {
    /// `windows` is not empty.  While no query runs, requests read only this flag.
    is_watched: AtomicBool,
    windows: Mutex<Windows>,
}

/// The meter counts for one query as long as this exists.
pub struct Window<'a> {
    meter: &'a Meter,
    slot: usize,
    query: Query,
}

impl Meter {
    pub const fn new() -> Meter {
        Meter {
            is_watched: AtomicBool::new(false),
            windows: Mutex::new(BTreeMap::new()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Windows> {
        self.windows.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Whether any query of dfsctl top is counting requests now.
    pub fn is_watched(&self) -> bool {
        self.is_watched.load(Relaxed)
    }

    /// Starts to count requests for `query`, until the returned window is closed or dropped.  None
    /// if too many windows are open.
    pub fn open(&self, query: Query) -> Option<Window<'_>> {
        let mut windows = self.lock();
        let slot = (0..WINDOWS_MAX).find(|slot| !windows.contains_key(slot))?;
        windows.insert(slot, (query.order, Counters::default()));
        self.is_watched.store(true, Relaxed);
        Some(Window {
            meter: self,
            slot,
            query,
        })
    }

    /// Counts one answered request for each query in progress, by user, by process and by inode.
    pub fn record(&self, from: Requester, ino: InodeNo, load: &Load) {
        if !self.is_watched() {
            return;
        }
        let subjects = [
            Subject::User(from.uid),
            Subject::Process(from),
            Subject::Inode(ino),
        ];
        for (order, counters) in self.lock().values_mut() {
            counters.total.include(load);
            for (table, subject) in counters.tables.iter_mut().zip(subjects) {
                table.record(subject, load, *order);
            }
        }
    }
}

impl Window<'_> {
    /// Ends the counting and returns its report.  That has the most rows that any query can ask
    /// for, since they are still to be added to those of other mounts.
    pub fn close(self) -> Report {
        let mut windows = self.meter.lock();
        let counters = windows
            .get_mut(&self.slot)
            .map(|(_, it)| std::mem::take(it));
        drop(windows);
        let Counters { total, tables } = counters.unwrap_or_default();
        let entries = tables.into_iter().flat_map(|table| table.0);
        let rows = entries.map(|(subject, (load, _))| Row {
            subject,
            load,
            path: None,
        });
        let mut report = Report {
            total,
            rows: rows.collect(),
            is_partial: false,
        };
        let rows = *ROWS.end();
        // Reduce as for root (true), which hides nothing yet.
        report.reduce(Query { rows, ..self.query }, true);
        report
    }
}

impl Drop for Window<'_> {
    fn drop(&mut self) {
        let mut windows = self.meter.lock();
        windows.remove(&self.slot);
        self.meter.is_watched.store(!windows.is_empty(), Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::load::Traffic;
    use std::time::Duration;

    fn open(meter: &Meter, order: Order) -> Option<Window<'_>> {
        meter.open(Query {
            seconds: 1,
            rows: 1,
            order,
        })
    }

    fn write(meter: &Meter, ino: u64, written: u64) {
        let load = Load::of_request(Traffic { read: 0, written }, Duration::ZERO);
        meter.record(Requester::default(), InodeNo(ino), &load);
    }

    /// Inode 1 has one large write at the start.  Inode 2 gets busy only when the table has
    /// overflowed.
    #[test]
    fn overflow_keeps_the_heaviest_and_the_total() {
        let meter = Meter::new();
        let windows = [Order::Written, Order::Operations].map(|order| open(&meter, order).unwrap());
        write(&meter, 1, 1_000_000);
        for n in 0..20_000 {
            write(&meter, 10 + n, 1);
            if n >= 10_000 && n % 100 == 7 {
                write(&meter, 2, 1);
            }
            for (_, counters) in meter.lock().values() {
                assert!(counters.tables.iter().all(|it| it.0.len() < SUBJECTS_MAX));
            }
        }
        for (window, (ino, bytes)) in windows.into_iter().zip([(1, 1_000_000), (2, 100)]) {
            let Report { total, rows, .. } = window.close();
            assert_eq!((total.operations, total.bytes.written), (20_101, 1_020_100));
            let first = rows.iter().find(|row| row.subject.table() == 2).unwrap();
            assert_eq!(first.subject, Subject::Inode(InodeNo(ino)));
            assert!((bytes - 1..=bytes).contains(&first.load.bytes.written));
        }
    }

    #[test]
    fn windows_are_independent_and_limited() {
        let meter = Meter::new();
        write(&meter, 1, 1);
        let first = open(&meter, Order::Time).unwrap();
        write(&meter, 1, 10);
        let mut rest = Vec::from_iter(std::iter::from_fn(|| open(&meter, Order::Read)));
        assert_eq!(rest.len(), WINDOWS_MAX - 1);
        write(&meter, 1, 100);
        assert_eq!(first.close().total.bytes.written, 110);
        write(&meter, 1, 1000);
        assert_eq!(rest.remove(0).close().total.bytes.written, 1100);
        drop(rest);
        assert!(!meter.is_watched());
    }
}
