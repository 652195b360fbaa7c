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

//! The directories that are in use, and by whom.  The commands of dfsctl that change files ask for
//! those that they would disturb.  Apply does not depend on the answer.

use super::inode::{self, Contents};
use super::{dirent, lock, session};
use crate::meta::{MetaError, MetaResult, View};
use common::fs::InodeNo;
use common::in_use::{IN_USE_MAX, InUse, User};
use common::transaction::TreePath;
use std::collections::{BTreeMap, BTreeSet};

/// The directories in use that are at, above or below one of `paths`, up to `IN_USE_MAX`.
pub fn overlapping(v: &View<'_>, paths: &[TreePath]) -> MetaResult<Vec<InUse>> {
    let users = locked(v)?;
    if users.is_empty() {
        return Ok(Vec::new());
    }
    let reach = Reach::of(v, paths)?;
    let mut found = Vec::new();
    for (dir, user) in users {
        if let Some(path) = reach.path_that_overlaps(v, dir)? {
            found.push(InUse { path, dir, user });
        }
    }
    found.truncate(IN_USE_MAX);
    Ok(found)
}

/// The inodes on which dfsctl lock runs a command.  The lock of a hook does not count, because
/// its node keeps it between the runs.
fn locked(v: &View<'_>) -> MetaResult<Vec<(InodeNo, User)>> {
    let mut users = Vec::new();
    for (session, record) in session::sessions(v)? {
        // The commands of a lapsed session have ended.
        if lock::is_lapsed(v, session)? {
            continue;
        }
        for ino in lock::local_inodes(v, session)? {
            let locks = lock::get(v, ino)?;
            for held in locks.held.iter().filter(|it| it.owner.session == session) {
                if held.is_for_command() && held.owner.id != lock::HOOK_OWNER {
                    let user = User::Lock {
                        node: record.node,
                        pid: held.pid,
                        fence: held.index,
                    };
                    users.push((ino, user));
                }
            }
        }
    }
    Ok(users)
}

/// The directories that some paths lead to, each with the number of the first such path.
#[derive(Default)]
struct Reach {
    /// A path ends at or below these.
    passed: BTreeMap<InodeNo, u32>,
    /// A path ends at these.
    named: BTreeMap<InodeNo, u32>,
}

impl Reach {
    /// Follows each path as far as it leads through directories.
    fn of(v: &View<'_>, paths: &[TreePath]) -> MetaResult<Reach> {
        let mut reach = Reach::default();
        for (number, path) in (0..).zip(paths) {
            let mut names = path.names();
            let mut next = Some(InodeNo::ROOT);
            while let Some(dir) = next {
                reach.passed.entry(dir).or_insert(number);
                let Some(name) = names.next() else {
                    reach.named.entry(dir).or_insert(number);
                    break;
                };
                let entry = dirent::find(v, dir, name)?;
                next = entry.filter(|it| it.is_dir()).map(|it| it.ino);
            }
        }
        Ok(reach)
    }

    /// The number of a path that is at, below or above `dir`.  None if `dir` has been removed, or
    /// is no directory.
    fn path_that_overlaps(&self, v: &View<'_>, dir: InodeNo) -> MetaResult<Option<u32>> {
        if let Some(&path) = self.passed.get(&dir) {
            return Ok(Some(path));
        }
        let mut seen = BTreeSet::new();
        let mut at = dir;
        while at != InodeNo::ROOT {
            if !seen.insert(at) {
                return Err(MetaError::Corrupt("directory loop"));
            }
            let linked = inode::get(v, at)?.filter(|inode| inode.nlink > 0);
            let Some(Contents::Directory { parent, .. }) = linked.map(|it| it.contents) else {
                return Ok(None);
            };
            if let Some(&path) = self.named.get(&parent) {
                return Ok(Some(path));
            }
            at = parent;
        }
        Ok(None)
    }
}
