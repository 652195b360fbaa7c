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

//! Judges the free space of this node's disk, of the file system and of quotas, for dfsctl health.

use super::Node;
use super::alarm::see_procedure;
use crate::env::file::Disk;
use crate::env::tuning::scaled;
use crate::fs::superblock::{self, Capacity, LOW_SPACE, QuotaLimit};
use crate::fs::{capacity, quota};
use crate::meta::{MetaResult, View};
use crate::store::reserves::{self, Use};
use common::ctl::health::{CtlDisk, CtlProblem, Severity};
use common::fs::{BLOCK, IO_MAX, InodeNo};

/// Less free space than this percentage is a problem of that severity.
const THRESHOLDS: [(u64, Severity); 2] = [(2, Severity::Critical), (10, Severity::Warning)];

fn percent(free: u64, all: u64) -> u64 {
    let percent = (100 * u128::from(free)).checked_div(u128::from(all));
    percent.map_or(0, |percent| percent.min(100) as u64)
}

/// How severe it is that only `free` of `all` bytes or inodes are left; None if that is enough.
fn severity(free: u64, all: u64) -> Option<Severity> {
    let is_below = |(limit, _): &(u64, Severity)| percent(free, all) < *limit;
    THRESHOLDS.into_iter().find(is_below).map(|found| found.1)
}

/// Formats free space, as in "5 of 100 MB free (5%)".
fn free_bytes(free: u64, all: u64) -> String {
    let percent = percent(free, all);
    let (shift, unit) = if (1..1 << 20).contains(&all) {
        (10, "KB")
    } else {
        (20, "MB")
    };
    format!(
        "{} of {} {unit} free ({percent}%)",
        free >> shift,
        all >> shift
    )
}

/// Whether ordinary writes fail under a quota of `limit` bytes.  A write is refused whole, so a
/// small quota is full while a large share of it is free.
fn refuses_writes(free: u64, limit: u64) -> bool {
    free < (limit / 2).clamp(BLOCK, IO_MAX as u64)
}

/// The option of dfsctl quota that raises a limit on bytes so that at least half of it is free.
fn option_to_raise_bytes(limit: u64, used: u64) -> String {
    // Twice the size, in megabytes.
    format!("-b {}M", limit.max(used).div_ceil(1 << 19))
}

/// The option of dfsctl quota that raises a limit on inodes so that at least half of it is free.
fn option_to_raise_inodes(limit: u64, used: u64) -> String {
    format!("-i {}", limit.max(used).saturating_mul(2))
}

/// For each limit of a directory quota that is nearly reached: the free percentage, the free amount
/// as text, and the option of dfsctl quota that raises the limit.
pub fn quota_shortages(quota: &quota::Quota) -> Vec<(u64, String, String)> {
    let QuotaLimit { bytes, inodes } = quota.limit;
    let used = quota.used_blocks.saturating_mul(BLOCK);
    let mut found = Vec::new();
    let free = bytes.saturating_sub(used);
    if bytes != 0 && (severity(free, bytes).is_some() || refuses_writes(free, bytes)) {
        let left = free_bytes(free, bytes);
        let option = option_to_raise_bytes(bytes, used);
        found.push((percent(free, bytes), left, option));
    }
    let free = inodes.saturating_sub(quota.used_inodes);
    if inodes != 0 && severity(free, inodes).is_some() {
        let left = format!("{free} of {inodes} inodes free");
        let option = option_to_raise_inodes(inodes, quota.used_inodes);
        found.push((percent(free, inodes), left, option));
    }
    found
}

impl Node {
    /// The part of the data directory's `disk` that the file system may use.
    pub(super) fn usable(&self, disk: Disk) -> CtlDisk {
        let reserve = reserves::reserve(self.conf().reserve, disk.all);
        CtlDisk {
            bytes: disk.all,
            bytes_free: Use::FileData { reserve }.available(disk),
        }
    }
}

/// The problem if the data directory's `disk` is running out of inodes.  A disk that reports no
/// total has none.
pub fn inode_problem(disk: Disk) -> Option<CtlProblem> {
    let free = disk.inodes_free.saturating_sub(reserves::inode_floor(disk));
    let severity = severity(free, disk.inodes).filter(|_| disk.inodes > 0)?;
    let text = format!("disk: {free} of {} inodes free", disk.inodes);
    let remedy = format!(
        "free inodes on the disk, but not in the data directory, or add more; {}",
        see_procedure("Disk full")
    );
    Some(CtlProblem::new(severity, "disk", text, remedy))
}

/// The problem if little of the data directory's `disk` is free, in bytes or as a percentage.
pub fn disk_problem(disk: CtlDisk) -> Option<CtlProblem> {
    let severity = if disk.bytes_free < scaled(LOW_SPACE) {
        Severity::Critical
    } else {
        severity(disk.bytes_free, disk.bytes)?
    };
    let text = format!("disk: {}", free_bytes(disk.bytes_free, disk.bytes));
    let remedy = format!(
        "free space on the disk, but not in the data directory, or enlarge it; {}",
        see_procedure("Disk full")
    );
    Some(CtlProblem::new(severity, "disk", text, remedy))
}

/// The problems of a file system that is running out of bytes or inodes.  Each belongs to the node
/// whose disk sets the limit, even if that node is down, or else to the quota on the root.
pub fn file_system_problems(v: &View<'_>) -> MetaResult<Vec<CtlProblem>> {
    let sup = superblock::load(v)?;
    let fs = quota::statfs(v, InodeNo::ROOT)?;
    let is_quota = |limit: u64, used, free| limit != 0 && limit.saturating_sub(used) <= free;
    let problem = |severity, left: String, is_quota, option: String, part: fn(Capacity) -> u64| {
        if is_quota {
            let text = format!("file system: {left}, limited by the quota on /");
            let remedy = format!("raise it with dfsctl quota {option} /, or delete files");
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
        let remedy = format!(
            "enlarge that disk, or {free}; {}",
            see_procedure("Disk full")
        );
        CtlProblem {
            node: nodes.into_iter().find(|node| reported(*node) == limit),
            ..CtlProblem::new(severity, "space", text, remedy)
        }
    };
    let is_tight = refuses_writes(fs.bytes_available, fs.bytes).then_some(Severity::Warning);
    let bytes = severity(fs.bytes_available, fs.bytes)
        .or(is_tight)
        .map(|severity| {
            let used = sup.charged_blocks().saturating_mul(BLOCK);
            let is_quota = is_quota(sup.limit.bytes, used, fs.bytes_available);
            let left = free_bytes(fs.bytes_available, fs.bytes);
            let option = option_to_raise_bytes(sup.limit.bytes, used);
            problem(severity, left, is_quota, option, |c| c.bytes)
        });
    let inodes = severity(fs.inodes_available, fs.inodes).map(|severity| {
        let is_quota = is_quota(sup.limit.inodes, sup.used_inodes, fs.inodes_available);
        let left = format!("{} of {} inodes free", fs.inodes_available, fs.inodes);
        let option = option_to_raise_inodes(sup.limit.inodes, sup.used_inodes);
        problem(severity, left, is_quota, option, |c| c.inodes)
    });
    Ok(bytes.into_iter().chain(inodes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_capacity_of_zero_is_full() {
        assert_eq!(severity(0, 0), Some(Severity::Critical));
        assert_eq!(free_bytes(0, 0), "0 of 0 MB free (0%)");
    }

    #[test]
    fn a_quota_is_full_before_its_limit() {
        let options = |kilobytes: u64, used: u64, inodes: u64| {
            let quota = quota::Quota {
                limit: QuotaLimit {
                    bytes: kilobytes << 10,
                    inodes,
                },
                used_blocks: (used << 10) / BLOCK,
                used_inodes: 10,
                ..Default::default()
            };
            Vec::from_iter(quota_shortages(&quota).into_iter().map(|found| found.2)).join(" ")
        };
        assert_eq!(options(0, 5000, 0), "");
        assert_eq!(options(64, 0, 20), "");
        assert_eq!(options(1, 0, 0), "-b 1M");
        assert_eq!(options(1536, 1024, 0), "-b 3M");
        assert_eq!(options(102_400, 90_000, 10), "-i 20");
        assert_eq!(options(102_400, 95_000, 0), "-b 200M");
        assert_eq!(options(1024, 8192, 1), "-b 16M -i 20");
    }
}
