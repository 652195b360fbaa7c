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

//! The problems of file locks, for dfsctl health and show locks: SQLite transactions that block
//! another mount.
//!
//! Every node knows the locks, so only the node that is asked looks for these.  No file name then
//! passes through a peer, which might not know that it is private.

use super::Node;
use super::directories::display_path;
use super::report::REPORT_TIMEOUT;
use crate::env::clock::Instant;
use crate::env::task::spawn_blocking;
use crate::fs::{lock, session};
use crate::meta::MetaResult;
use common::ctl::health::{CtlProblem, Severity::Warning};
use common::fs::{InodeNo, NodeId};
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

/// A mount that takes this long to yield a guard has made SQLite refuse at least one attempt.
const BLOCKED_AFTER: Duration = Duration::from_secs(2);
/// The most blockers that are named.
const NAMED_MAX: usize = 8;

/// A mount that does not yield the guard of an SQLite database.
#[derive(Clone)]
pub struct Blocker {
    /// The write-ahead log.
    pub ino: InodeNo,
    /// Its path; only for root, and only if it is found in time.
    pub path: Option<String>,
    pub node: NodeId,
    /// The fencing number of the guard.
    pub fence: u64,
    age: Duration,
}

impl Blocker {
    fn problem(self) -> CtlProblem {
        let file = self.path.unwrap_or_else(|| format!("inode {}", self.ino));
        let age = self.age.as_secs();
        let text = format!("SQLite: a transaction has blocked another mount for {age} s: {file}");
        let remedy = "end it; run long readers and backups on the mount of the writer";
        CtlProblem::new(Warning, "sqlite", text, remedy).of(self.node)
    }
}

impl Node {
    pub(super) async fn lock_problems(self: &Arc<Self>, is_root: bool) -> Vec<CtlProblem> {
        let blockers = self.blockers(is_root).await;
        blockers.into_iter().map(Blocker::problem).collect()
    }

    /// The mounts that have kept another mount from an SQLite database for the longest time, with
    /// paths only for root.  There are none while the disk hangs, which is a problem of its own.
    pub(super) async fn blockers(self: &Arc<Self>, is_root: bool) -> Vec<Blocker> {
        if self.mounts.guard_recalls.inodes().is_empty() {
            return Vec::new();
        }
        let node = self.clone();
        let run = self.blocker_search.join(|done| {
            // Metadata that cannot be read raises an alarm.
            let find = move || node.find_blockers().unwrap_or_default();
            spawn_blocking(move || drop(done.send(Some(find()))));
        });
        let found = run.wait(Instant::now() + REPORT_TIMEOUT).await;
        let mut blockers = found.unwrap_or_default();
        if is_root {
            let inodes = blockers.iter().map(|blocker| blocker.ino).collect();
            let paths = self.paths.find(self.consensus.store.clone(), inodes).await;
            for blocker in &mut blockers {
                blocker.path = paths.get(&blocker.ino).map(|path| display_path(path));
            }
        }
        blockers
    }

    /// Finds the guards (a mount's lock on an SQLite database) that were recalled at least
    /// `BLOCKED_AFTER` ago and are still held, oldest first.  May block on the metadata.
    fn find_blockers(&self) -> MetaResult<Vec<Blocker>> {
        let recalls = &self.mounts.guard_recalls;
        let v = self.consensus.store.meta().read();
        let mut blockers = Vec::new();
        for ino in recalls.inodes() {
            for held in lock::get(&v, ino)?.held {
                let Some(age) = recalls.age(ino, &held).filter(|age| *age >= BLOCKED_AFTER) else {
                    continue;
                };
                let holder = session::session(&v, held.owner.session)?;
                blockers.push(Blocker {
                    ino,
                    path: None,
                    node: holder.map(|holder| holder.node).unwrap_or_default(),
                    fence: held.index,
                    age,
                });
            }
        }
        blockers.sort_by_key(|blocker| Reverse(blocker.age));
        blockers.truncate(NAMED_MAX);
        Ok(blockers)
    }
}
