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

//! Lists the locks on the directories of this mount, for dfsctl health.  Linux only.
//!
//! Linux grants those itself, since fuse_dir_operations has no lock method, so they exclude nobody on
//! other mounts.  They appear only in /proc/locks.  An fcntl(2) lock on a directory is always shared,
//! and so is left out.

use crate::ops::Ops;
use crate::util::lock;
use common::fs::InodeNo;
use common::lock::LockKind;
use common::msg::{DIR_LOCKS_MAX, FusedToRaftd};
use std::collections::BTreeMap;
use std::io::{BufRead, BufReader, Read};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

/// The most bytes of /proc/locks that are read: about 100000 locks of the whole machine.
const TABLE_MAX: u64 = 6 << 20;
/// The most queries that are served at once.
const QUERIES_MAX: usize = 8;

static QUERIES: AtomicUsize = AtomicUsize::new(0);

/// Parses a line of proc_locks(5), if that shows a granted flock(2) lock on `device`.
fn parse(line: &str, device: (u32, u32)) -> Option<(InodeNo, LockKind)> {
    let words = Vec::from_iter(line.split_whitespace());
    let [_, "FLOCK", _, kind, _, file, ..] = words[..] else {
        return None;
    };
    let kind = match kind {
        "READ" => LockKind::Shared,
        "WRITE" => LockKind::Exclusive,
        _ => return None,
    };
    let mut numbers = file.split(':');
    let mut next_hex = || u32::from_str_radix(numbers.next()?, 16).ok();
    ((next_hex()?, next_hex()?) == device).then_some(())?;
    Some((InodeNo(numbers.next()?.parse().ok()?), kind))
}

impl Ops {
    /// Answers ListDirLocks from a new thread, because each read of /proc/locks waits for all
    /// processors.  If there are too many queries, or no thread, there is no answer.
    pub(in crate::ops) fn list_dir_locks(self: &Arc<Self>, number: u64) {
        let ops = self.clone();
        let answer = move || {
            let locks = Vec::from_iter(ops.dir_locks().unwrap_or_default());
            ops.control.send(&FusedToRaftd::DirLocks { number, locks });
            QUERIES.fetch_sub(1, Ordering::SeqCst);
        };
        let thread = thread::Builder::new().name("dirlocks".into());
        if QUERIES.fetch_add(1, Ordering::SeqCst) >= QUERIES_MAX || thread.spawn(answer).is_err() {
            QUERIES.fetch_sub(1, Ordering::SeqCst);
        }
    }

    /// The locked directories.  None if none is open, or /proc is not available.
    fn dir_locks(&self) -> Option<BTreeMap<InodeNo, LockKind>> {
        lock(&self.state).names.has_open_dirs().then_some(())?;
        let table = self.processes.as_ref()?.lock_table()?;
        let device = self.device()?;
        let lines = BufReader::new(table.take(TABLE_MAX)).lines();
        let locks = lines
            .map_while(Result::ok)
            .filter_map(|line| parse(&line, device));
        let mut found = BTreeMap::new();
        // The kernel grants no two kinds at once, so one lock stands for all on its directory.
        for (ino, kind) in locks {
            if found.len() < DIR_LOCKS_MAX && lock(&self.state).inodes.is_dir(ino) {
                found.insert(ino, kind);
            }
        }
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_granted_flocks_of_the_device_count() {
        let found = |line| parse(line, (0, 0x12b));
        let exclusive = "1: FLOCK  ADVISORY  WRITE 77 00:12b:19 0 EOF";
        assert_eq!(found(exclusive), Some((InodeNo(19), LockKind::Exclusive)));
        let shared = "2: FLOCK  ADVISORY  READ 77 00:12b:1 0 EOF";
        assert_eq!(found(shared), Some((InodeNo::ROOT, LockKind::Shared)));
        for other in [
            "1: -> FLOCK  ADVISORY  WRITE 78 00:12b:19 0 EOF",
            "3: POSIX  ADVISORY  READ 77 00:12b:19 0 EOF",
            "4: FLOCK  ADVISORY  WRITE 77 01:12b:19 0 EOF",
            "5: FLOCK  ADVISORY  WRITE 77 <none>:0 0 EOF",
            "6: FLOCK  ADVISORY  WRITE 77 00:12b",
            "",
        ] {
            assert_eq!(found(other), None, "{other}");
        }
    }
}
