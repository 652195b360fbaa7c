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

//! The table of fences, and the processes that each covers.
//!
//! A lock of flock(2) belongs to a descriptor, which other processes inherit.  The kernel does not say
//! which ones have it, and only root can read that in /proc.  So a fence covers all that may have it:
//!
//! | Process | Is fenced |
//! | --- | --- |
//! | a *holder*: it has requested the lock, or opened the descriptor | always; its mappings also after its exit |
//! | any other that is older than the descriptor | never |
//! | a newer descendant of a holder | always |
//! | any other newer process of the lock's user, or of any user if that is root | if no holder is traceable |
//!
//! The last row is for daemons, whose parent has exited, and for a /proc that hides the holders.  The
//! table misses a process that has lost its parent while a holder still runs, and one that was sent
//! the descriptor over a socket.  The kernel does not mark the locks of open file descriptions, so the
//! rule applies to all kinds of lock.
//!
//! Handles with the same holders are examined together, so the cost of a check does not grow with the
//! number of lost locks.

use crate::state::saved::{Fact, FenceTarget, Origin, Saved, SavedFence};
use common::fs::{Fh, InodeNo};
use common::msg::{FENCED_MAX, FencedHolder};
use common::sys::holder::{self, Holder};
use common::sys::pending::Processes;
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::Instant;

/// The most processes that are remembered as not fenced.
const CLEARED_MAX: usize = 4096;

/// A process that wants to make a change.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Suspect {
    /// Its ID or, if /proc hides that, the ID of its thread.
    pub pid: u32,
    pub started: Option<u64>,
    /// Its user, in case /proc does not show that.
    pub uid: Option<u32>,
}

/// The processes that the fences of a handle cover.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum Scope {
    Nobody,
    /// The holders, and the user of the lock.
    Heirs(BTreeSet<Holder>, u32),
    Everybody,
}

/// The fences of one handle.
struct FencedHandle {
    fences: Vec<(SavedFence, Saved)>,
    /// The time of its open, in the unit of start times.
    opened: u64,
    uid: u32,
}

impl FencedHandle {
    fn scope(&self) -> Scope {
        let mut holders = BTreeSet::new();
        for (fence, _) in &self.fences {
            match fence.target {
                FenceTarget::Process(holder) => holders.extend([holder]),
                FenceTarget::Nobody => {}
                FenceTarget::Everybody => return Scope::Everybody,
                FenceTarget::User => return Scope::Heirs(BTreeSet::new(), self.uid),
            }
        }
        if holders.is_empty() {
            return Scope::Nobody;
        }
        Scope::Heirs(holders, self.uid)
    }
}

/// The inodes of the handles that have one scope, by the time of their open.
type Group = BTreeMap<(u64, Fh), InodeNo>;

#[derive(Default)]
pub(super) struct Fences {
    handles: HashMap<Fh, FencedHandle>,
    groups: BTreeMap<Scope, Group>,
    /// The processes that no fence has covered.  They cannot inherit a descriptor later, so the exit
    /// of a holder does not concern them.
    cleared: HashSet<Suspect>,
    /// The last FLUSH of a fenced handle, which a RELEASE may follow.
    pub flushed_at: Option<Instant>,
}

impl Fences {
    pub fn is_empty(&self) -> bool {
        self.handles.is_empty()
    }

    pub fn has(&self, fh: Fh) -> bool {
        self.handles.contains_key(&fh)
    }

    /// Adds a fence for a handle with this `origin`, whose lock the user `uid` has taken.
    pub fn add(&mut self, fence: SavedFence, origin: Origin, uid: u32) {
        let mut handle = self.take(fence.fh).unwrap_or(FencedHandle {
            fences: Vec::new(),
            opened: origin.opened,
            uid,
        });
        handle.fences.push((fence, Fact::Fence(fence).save()));
        self.put(fence.fh, handle);
        self.cleared.clear();
    }

    /// Records a close of `fh` by the lock owner `owner`.  That ends the fence for the owner's own
    /// locks, but the entry stays until the RELEASE, since another process may share the descriptor.
    pub fn flush(&mut self, fh: Fh, owner: u64) {
        let Some(mut handle) = self.take(fh) else {
            return;
        };
        for (fence, saved) in handle.fences.iter_mut().filter(|it| it.0.owner == owner) {
            fence.target = FenceTarget::Nobody;
            *saved = Fact::Fence(*fence).save();
        }
        self.put(fh, handle);
        self.flushed_at = Some(Instant::now());
    }

    /// Ends all fences of `fh`, whose last descriptor has been closed.
    pub fn release(&mut self, fh: Fh) {
        self.take(fh);
    }

    fn take(&mut self, fh: Fh) -> Option<FencedHandle> {
        let handle = self.handles.remove(&fh)?;
        let scope = handle.scope();
        if let Some(group) = self.groups.get_mut(&scope) {
            group.remove(&(handle.opened, fh));
            if group.is_empty() {
                self.groups.remove(&scope);
            }
        }
        Some(handle)
    }

    fn put(&mut self, fh: Fh, handle: FencedHandle) {
        if let Some((fence, _)) = handle.fences.first() {
            let group = self.groups.entry(handle.scope()).or_default();
            group.insert((handle.opened, fh), fence.ino);
            self.handles.insert(fh, handle);
        }
    }

    /// Whether a fence covers `suspect`.  An unknown start time or user counts against it.
    pub fn covers(&mut self, suspect: Suspect, processes: Option<&Processes>) -> bool {
        if self.cleared.contains(&suspect) {
            return false;
        }
        let Suspect { pid, started, .. } = suspect;
        let ancestors = LazyCell::new(|| holder::ancestors(pid, processes));
        let shown_uid = || Some(processes?.cred(pid)?.uid);
        let own_uid = LazyCell::new(|| shown_uid().or(suspect.uid));
        let is_heir = |holders: &BTreeSet<Holder>, uid: u32| {
            let is_ancestor =
                |it: &Holder| ancestors.contains(&it.pid) && it.has_thread(it.pid, None);
            let has_user = || uid == 0 || own_uid.is_none_or(|own| own == uid);
            // In this order, a holder that exits meanwhile is noticed.
            holders.iter().any(is_ancestor) || has_user() && !is_traceable(holders, processes)
        };
        let is_covered = self.groups.iter().any(|(scope, group)| match scope {
            Scope::Nobody => false,
            Scope::Everybody => true,
            Scope::Heirs(holders, uid) => {
                let opened = group
                    .first_key_value()
                    .map_or(0, |((opened, _), _)| *opened);
                // A holder may have exited, and left its mappings to a child.  A later process with
                // its ID is newer than the descriptor.
                let was_holder =
                    |it: &Holder| it.pid == pid && started.is_some_and(|at| at <= opened);
                holders
                    .iter()
                    .any(|it| was_holder(it) || it.has_thread(pid, started))
                    || started.is_none_or(|at| at >= opened) && is_heir(holders, *uid)
            }
        });
        // Without its start time, a process cannot be told from the next one with its ID.
        if !is_covered && started.is_some() {
            if self.cleared.len() >= CLEARED_MAX {
                self.cleared.clear();
            }
            self.cleared.insert(suspect);
        }
        is_covered
    }

    /// A copy of the table, so that /proc can be read for dfsctl health without the mount's lock.
    pub fn summary(&self) -> Summary {
        let inodes = |group: &Group| group.values().copied().take(FENCED_MAX).collect();
        let groups = self.groups.iter();
        Summary(
            groups
                .map(|(scope, group)| (scope.clone(), inodes(group)))
                .collect(),
        )
    }
}

fn is_traceable(holders: &BTreeSet<Holder>, processes: Option<&Processes>) -> bool {
    holders.iter().any(|holder| holder.is_traceable(processes))
}

/// Each scope with some of its inodes.
pub(super) struct Summary(Vec<(Scope, Vec<InodeNo>)>);

impl Summary {
    /// The fences that refuse anything, those without a known process first.  With `fence_mount`,
    /// each fence refuses the changes of all processes.
    pub fn report(self, fence_mount: bool, processes: Option<&Processes>) -> Vec<FencedHolder> {
        let mut all = BTreeSet::new();
        for (scope, inodes) in self.0 {
            let mut pids = Vec::new();
            let user = match scope {
                Scope::Nobody if !fence_mount => continue,
                Scope::Nobody => None,
                Scope::Everybody => Some(0),
                Scope::Heirs(holders, uid) => {
                    let is_running =
                        |it: &&Holder| it.is_traceable(processes) && it.exists(processes);
                    let running = holders.iter().filter(is_running);
                    pids.extend(running.map(|holder| holder.pid));
                    pids.is_empty().then_some(uid)
                }
            };
            let user = user.filter(|_| !fence_mount);
            if pids.is_empty() {
                pids.push(0);
            }
            for pid in pids {
                all.extend(inodes.iter().map(|&ino| FencedHolder { pid, ino, user }));
            }
        }
        all.into_iter().take(FENCED_MAX).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OPENED: u64 = 100;
    const USER: u32 = 1000;

    /// The fences of `count` handles of this process.  Without /proc it is not traceable.
    fn fences(count: u64, uid: u32) -> Fences {
        let mut fences = Fences::default();
        let target = FenceTarget::Process(Holder::find(std::process::id(), None));
        for n in 0..count {
            let ino = InodeNo(n);
            let fh = Fh(n);
            let opened = OPENED + n;
            let origin = Origin {
                opened,
                ..Origin::default()
            };
            fences.add(
                SavedFence {
                    ino,
                    fh,
                    owner: n,
                    target,
                },
                origin,
                uid,
            );
        }
        fences
    }

    fn covers(fences: &mut Fences, started: Option<u64>, uid: Option<u32>) -> bool {
        fences.covers(
            Suspect {
                pid: 1,
                started,
                uid,
            },
            None,
        )
    }

    #[test]
    fn an_untraceable_holder_fences_the_newer_processes_of_its_user() {
        for (lock_uid, started, uid, want) in [
            (USER, Some(OPENED), Some(USER), true),
            (USER, Some(OPENED - 1), Some(USER), false),
            (USER, Some(OPENED), Some(0), false),
            (USER, None, Some(USER), true),
            (USER, Some(OPENED), None, true),
            (0, Some(OPENED), Some(USER), true),
            (0, Some(OPENED - 1), Some(0), false),
        ] {
            let got = covers(&mut fences(2, lock_uid), started, uid);
            assert_eq!(got, want, "{lock_uid} {started:?} {uid:?}");
        }
        let report = fences(1, USER).summary().report(false, None);
        assert_eq!(
            Vec::from_iter(report.iter().map(|it| it.user)),
            [Some(USER)]
        );
    }

    #[test]
    fn a_holder_that_has_exited_is_still_covered() {
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let pid = child.id();
        let fence = SavedFence {
            ino: InodeNo(1),
            fh: Fh(1),
            owner: 1,
            target: FenceTarget::Process(Holder::find(pid, None)),
        };
        child.wait().unwrap();
        let origin = Origin {
            opened: OPENED,
            ..Origin::default()
        };
        let mut fences = Fences::default();
        fences.add(fence, origin, USER);
        for (started, want) in [(OPENED - 1, true), (OPENED, true), (OPENED + 1, false)] {
            let suspect = Suspect {
                pid,
                started: Some(started),
                uid: Some(0),
            };
            assert_eq!(fences.covers(suspect, None), want, "{started}");
        }
    }

    #[test]
    fn a_new_fence_has_all_processes_examined_again() {
        let mut fences = fences(1, USER);
        assert!(!covers(&mut fences, Some(OPENED), Some(0)));
        let target = FenceTarget::Everybody;
        let fence = SavedFence {
            ino: InodeNo(9),
            fh: Fh(9),
            owner: 9,
            target,
        };
        fences.add(fence, Origin::default(), 0);
        assert!(covers(&mut fences, Some(OPENED), Some(0)));
    }

    #[test]
    fn the_locks_of_one_holder_are_examined_together() {
        let mut fences = fences(1000, USER);
        assert_eq!(fences.groups.len(), 1);
        (1..1000).for_each(|n| fences.release(Fh(n)));
        fences.flush(Fh(0), 7);
        assert!(covers(&mut fences, None, None), "closed by another owner");
        fences.flush(Fh(0), 0);
        assert!(!covers(&mut fences, None, None) && fences.has(Fh(0)));
        fences.release(Fh(0));
        assert!(fences.is_empty() && fences.groups.is_empty());
    }
}
