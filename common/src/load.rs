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

//! The load that programs cause: the queries of dfsctl top, and their reports.
//!
//! Each screen is one `Query`.  It goes from dfsctl to every raftd and on to every fused, which
//! count for the given time and answer with a `Report`.  Nothing is kept between queries, so
//! watchers are independent, and one that dies leaves nothing running.

mod meter;

pub use meter::{Meter, Window};

use crate::fs::{InodeNo, NodeId};
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::time::Duration;

pub const SECONDS: RangeInclusive<u8> = 1..=30;
pub const ROWS: RangeInclusive<u8> = 1..=100;
/// The most queries that a node serves at once for root, and as many for all other users.
pub const WATCHERS_MAX: usize = 8;
/// A longer path is truncated at its beginning.
const PATH_BYTES_MAX: usize = 1024;
const TABLES: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Query {
    pub seconds: u8,
    /// The most rows for each kind of `Subject`.
    pub rows: u8,
    pub order: Order,
}

impl Query {
    pub fn is_valid(self) -> bool {
        SECONDS.contains(&self.seconds) && ROWS.contains(&self.rows)
    }

    pub fn length(self) -> Duration {
        Duration::from_secs(self.seconds.into())
    }
}

/// The figure by which rows are ranked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    Operations,
    Read,
    Written,
    Time,
}

/// Bytes of file data.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    pub read: u64,
    pub written: u64,
}

/// The sum of some answered requests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Load {
    pub operations: u64,
    pub bytes: Traffic,
    /// The sum of their latencies, and the longest one.
    pub time: Duration,
    pub longest: Duration,
}

impl Load {
    pub fn of_request(bytes: Traffic, took: Duration) -> Load {
        Load {
            operations: 1,
            bytes,
            time: took,
            longest: took,
        }
    }

    /// Adds the requests of `other` to this sum.
    pub fn include(&mut self, other: &Load) {
        self.operations = self.operations.saturating_add(other.operations);
        self.bytes.read = self.bytes.read.saturating_add(other.bytes.read);
        self.bytes.written = self.bytes.written.saturating_add(other.bytes.written);
        self.time = self.time.saturating_add(other.time);
        self.longest = self.longest.max(other.longest);
    }

    /// The figure by which `order` ranks this load.
    fn weight(&self, order: Order) -> u64 {
        match order {
            Order::Operations => self.operations,
            Order::Read => self.bytes.read,
            Order::Written => self.bytes.written,
            Order::Time => u64::try_from(self.time.as_nanos()).unwrap_or(u64::MAX),
        }
    }

    /// A key that sorts the heaviest first.
    pub fn rank(&self, order: Order) -> Reverse<(u64, u64)> {
        Reverse((self.weight(order), self.operations))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Process {
    pub pid: u32,
    /// Padded with NULs.
    command: [u8; 24],
}

impl Process {
    /// `name` ends at its first NUL, if it has one.
    pub fn new(pid: u32, name: &[u8]) -> Process {
        let mut command = [0; 24];
        for (to, from) in command.iter_mut().zip(until_nul(name)) {
            *to = *from;
        }
        Process { pid, command }
    }

    pub fn command(&self) -> &[u8] {
        until_nul(&self.command)
    }
}

fn until_nul(bytes: &[u8]) -> &[u8] {
    bytes.split(|byte| *byte == 0).next().unwrap_or_default()
}

/// The origin of a request, as far as the kernel reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Requester {
    pub uid: Option<u32>,
    pub process: Option<Process>,
}

/// Each request counts for one subject of each kind.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Subject {
    User(Option<u32>),
    Process(Requester),
    /// For a request about a name, its directory.  fused reports mount-local numbers.
    Inode(InodeNo),
}

impl Subject {
    /// The index of the table that counts this kind of subject: users, processes or inodes.
    pub fn table(&self) -> usize {
        match self {
            Subject::User(_) => 0,
            Subject::Process(_) => 1,
            Subject::Inode(_) => 2,
        }
    }

    /// The part that users other than root may see.  A command would reveal a file name.
    fn public(self) -> Option<Subject> {
        match self {
            Subject::User(_) => Some(self),
            Subject::Process(Requester { uid, process }) => {
                let process = process.map(|process| Process::new(process.pid, b""));
                Some(Subject::Process(Requester { uid, process }))
            }
            Subject::Inode(_) => None,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Row {
    pub subject: Subject,
    pub load: Load,
    /// For an inode: a path that it has now, from the root of the file system.
    pub path: Option<Vec<u8>>,
}

impl Row {
    /// Replaces the beginning of a long path by dots, so that the row fits a frame of the control
    /// socket.
    pub fn shorten_path(&mut self) {
        if let Some(path) = self.path.as_mut().filter(|p| p.len() > PATH_BYTES_MAX) {
            let excess = path.len() - PATH_BYTES_MAX;
            path.splice(..excess + 3, *b"...");
        }
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// All requests, including those that no row shows.
    pub total: Load,
    pub rows: Vec<Row>,
    /// A mount has not answered, so its requests are missing.
    pub is_partial: bool,
}

impl Report {
    /// Merges the rows of each subject, and keeps the `query.rows` heaviest of each kind.  Unless
    /// the report `is_for_root`, it first removes whatever could reveal a file name.
    pub fn reduce(&mut self, query: Query, is_for_root: bool) {
        let mut merged: BTreeMap<Subject, Row> = BTreeMap::new();
        for mut row in std::mem::take(&mut self.rows) {
            if !is_for_root {
                let Some(subject) = row.subject.public() else {
                    continue;
                };
                row.subject = subject;
                row.path = None;
            }
            row.shorten_path();
            let load = std::mem::take(&mut row.load);
            merged.entry(row.subject).or_insert(row).load.include(&load);
        }
        self.rows.extend(merged.into_values());
        self.rows.sort_by_key(|row| row.load.rank(query.order));
        let mut counts = [0_usize; TABLES];
        self.rows.retain(|row| {
            let count = &mut counts[row.subject.table()];
            *count += 1;
            *count <= usize::from(query.rows)
        });
    }
}

/// Why a node has no report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Missing {
    NoAnswer,
    /// Not sent any more; it keeps the encoding of `Busy`.
    OldRelease,
    /// The node is already serving `WATCHERS_MAX` queries.
    Busy,
}

/// A record on the control socket: the report of a node, without its rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLoad {
    pub node: NodeId,
    pub total: Result<Load, Missing>,
    pub is_partial: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reduced(subjects: &[Subject], is_for_root: bool) -> Vec<Row> {
        let row = |subject: &Subject| Row {
            subject: *subject,
            load: Load::of_request(Traffic::default(), Duration::MAX),
            path: Some(vec![b'x'; 5000]),
        };
        let mut report = Report::default();
        report.rows.extend(subjects.iter().map(row));
        let query = Query {
            seconds: 1,
            rows: 1,
            order: Order::Operations,
        };
        report.reduce(query, is_for_root);
        report.rows
    }

    #[test]
    fn rows_are_merged_and_limited() {
        let [light, heavy] = [1, 2].map(|n| Subject::Inode(InodeNo(n)));
        let rows = reduced(&[heavy, light, Subject::User(None), heavy], true);
        let got = Vec::from_iter(rows.iter().map(|row| (row.subject, row.load.operations)));
        assert_eq!(got, [(heavy, 2), (Subject::User(None), 1)]);
        let path = rows[0].path.as_ref().unwrap();
        assert!(path.len() == PATH_BYTES_MAX && path.starts_with(b"...x"));
    }

    #[test]
    fn only_root_sees_file_names() {
        let named = |name: &str| {
            let uid = Some(1);
            let process = Some(Process::new(7, name.as_bytes()));
            Subject::Process(Requester { uid, process })
        };
        let rows = reduced(&[named("secret"), Subject::Inode(InodeNo(2))], false);
        let got = Vec::from_iter(rows.into_iter().map(|row| (row.subject, row.path)));
        assert_eq!(got, [(named(""), None)]);
    }
}
