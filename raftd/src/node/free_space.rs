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

//! Judges the free space of this node's disk, and of the file system, for dfsctl health.

use super::alarm::see;
use super::Node;
use crate::fs::superblock::{self, Capacity, LOW_SPACE};
use crate::fs::{capacity, quota};
use crate::meta::{MetaResult, View};
use crate::store::reserves::{self, Use};
use common::ctl::health::{CtlDisk, CtlProblem, Severity};
use common::fs::{InodeNo, BLOCK};
use std::io;

/// Less free space than this percentage is a problem of that severity.
const THRESHOLDS: [(u64, Severity); 2] = [(2, Severity::Critical), (10, Severity::Warning)];

fn percent(free: u64, all: u64) -> u64 {
    let percent = (100 * u128::from(free)).checked_div(u128::from(all));
    percent.map_or(100, |percent| percent.min(100) as u64)
}

fn severity(free: u64, all: u64) -> Option<Severity> {
    let is_below = |(limit, _): &(u64, Severity)| percent(free, all) < *limit;
    THRESHOLDS.into_iter().find(is_below).map(|found| found.1)
}

fn megabytes(free: u64, all: u64) -> String {
    let percent = percent(free, all);
    format!("{} of {} MB free ({percent}%)", free >> 20, all >> 20)
}

impl Node {
    /// Measures the disk of the data directory.  This may wait for that disk.
    pub(super) fn disk(&self) -> io::Result<CtlDisk> {
        let disk = self.consensus.store.data().free_space()?.disk;
        let reserve = reserves::reserve(self.conf().reserve, disk.all);
        Ok(CtlDisk {
            bytes: disk.all,
            bytes_free: Use::FileData { reserve }.available(disk),
        })
    }
}

pub fn disk_problem(disk: CtlDisk) -> Option<CtlProblem> {
    let severity = match disk.bytes_free < LOW_SPACE {
        true => Severity::Critical,
        false => severity(disk.bytes_free, disk.bytes)?,
    };
    let text = format!("disk: {}", megabytes(disk.bytes_free, disk.bytes));
    let remedy = "free space on the disk of the data directory, or enlarge it";
    Some(CtlProblem::new(severity, "disk", text, remedy))
}

/// The problems of a file system that is running out of bytes or inodes.  Each belongs to the node
/// whose disk sets the limit, even if that node is down, or else to the quota on the root.
pub fn file_system_problems(v: &View<'_>) -> MetaResult<Vec<CtlProblem>> {
    let (sup, fs) = (superblock::load(v)?, quota::statfs(v, InodeNo::ROOT)?);
    let is_quota = |limit: u64, used, free| limit != 0 && limit.saturating_sub(used) <= free;
    let problem = |severity, left: String, is_quota, option, part: fn(Capacity) -> u64| {
        if is_quota {
            let text = format!("file system: {left}, limited by the quota on /");
            let remedy = format!("raise it with dfsctl quota {option} ... /, or delete files");
            return CtlProblem::new(severity, "space", text, remedy);
        }
        let nodes: Vec<_> = capacity::bytes(v).map(|(node, _)| node).collect();
        let reported = |node| capacity::reported(v, node).ok().flatten().map(part);
        let limit = sup.capacity.map(part);
        let text = format!("file system: {left}, limited by the disk of this node");
        let free = match sup.snapshots.newest {
            Some(_) => "delete files and drop snapshots",
            None => "delete files",
        };
        let remedy = format!("enlarge that disk, or {free}; {}", see("Disk full"));
        CtlProblem {
            node: nodes.into_iter().find(|node| reported(*node) == limit),
            ..CtlProblem::new(severity, "space", text, remedy)
        }
    };
    let bytes = severity(fs.bytes_available, fs.bytes).map(|severity| {
        let used = sup.charged_blocks().saturating_mul(BLOCK);
        let is_quota = is_quota(sup.limit.bytes, used, fs.bytes_available);
        let left = megabytes(fs.bytes_available, fs.bytes);
        problem(severity, left, is_quota, "-b", |c| c.bytes)
    });
    let inodes = severity(fs.inodes_available, fs.inodes).map(|severity| {
        let is_quota = is_quota(sup.limit.inodes, sup.used_inodes, fs.inodes_available);
        let left = format!("{} of {} inodes free", fs.inodes_available, fs.inodes);
        problem(severity, left, is_quota, "-i", |c| c.inodes)
    });
    Ok(bytes.into_iter().chain(inodes).collect())
}
