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
use super::service::{self, ServiceTable};
use super::{OpError, dirent, lock, session};
use crate::meta::{MetaError, MetaResult, View};
use common::fs::InodeNo;
use common::in_use::{IN_USE_MAX, InUse, User};
use common::transaction::TreePath;
use std::collections::{BTreeMap, BTreeSet};

/// A directory that is in use.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Directory {
    Existing(InodeNo),
    /// Its user waits for it to appear at this path.
    Awaited(TreePath),
}

/// The directories in use that are at, above or below one of `paths`, up to `IN_USE_MAX`.
pub fn overlapping(v: &View<'_>, paths: &[TreePath]) -> MetaResult<Vec<InUse>> {
    let mut users = of_services(v)?;
    users.extend(of_locks(v)?);
    if users.is_empty() {
        return Ok(Vec::new());
    }
    let reach = Reach::of(v, paths)?;
    let mut found = Vec::new();
    for (directory, user) in users {
        let (dir, path) = match directory {
            Directory::Existing(dir) => (Some(dir), reach.path_that_overlaps(v, dir)?),
            Directory::Awaited(at) => {
                let overlaps = |path: &TreePath| path.names().zip(at.names()).all(|(a, b)| a == b);
                (None, paths.iter().position(overlaps).map(|it| it as u32))
            }
        };
        found.extend(path.map(|path| InUse { path, dir, user }));
    }
    found.truncate(IN_USE_MAX);
    Ok(found)
}

/// The directory that the holder of each service has and, unless the service is stopped, those that
/// its candidates would get.  A service therefore keeps its directory in use while it moves.
fn of_services(v: &View<'_>) -> MetaResult<Vec<(Directory, User)>> {
    let mut users = Vec::new();
    for record in ServiceTable::load(v)?.services.values() {
        let holder = record.holder.map(|it| it.node);
        let held = service::existing(v, holder.and(record.dir))?;
        let mut dirs = BTreeSet::from_iter(held.map(|dir| Directory::Existing(dir.ino)));
        for candidate in record.candidates.values().filter(|_| !record.is_stopped) {
            let subtree = &candidate.offer.subtree;
            dirs.insert(match service::directory(v, record, subtree) {
                Ok(dir) => Directory::Existing(dir.ino),
                Err(OpError::Fs(_)) => Directory::Awaited(TreePath(subtree.clone())),
                Err(OpError::Meta(e)) => return Err(e),
            });
        }
        for dir in dirs {
            let name = record.name.clone();
            users.push((dir, User::Service { name, holder }));
        }
    }
    Ok(users)
}

/// The inodes on which dfsctl lock runs a command.  The lock of a hook does not count, because
/// its node keeps it between the runs.
fn of_locks(v: &View<'_>) -> MetaResult<Vec<(Directory, User)>> {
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
                    users.push((Directory::Existing(ino), user));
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
