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

//! Keeps the parents of the directories in use open, to avoid a hang in OpenBSD's kernel.
//!
//! That kernel resolves ".." itself, by the inode number of the directory in which it found the
//! child (dir_tree.rs).  If it has reclaimed that vnode meanwhile, it creates one without a type,
//! returns EIO and leaves it locked, which soon hangs the machine.  But it first sends a GETATTR for
//! the child, to check search permission.  That GETATTR succeeds only while the parent's vnode is
//! in use, and otherwise waits, and fails at its deadline.  The vnode is in use if:
//!
//! - dfsd's lookup process has the parent open.  It opens the ancestors first, one at a time.
//! - A thread has the parent locked and waits for the child, or has locked both, as unveil(2) does.
//!   The lookup process then waits for the same GETATTR.  fused cannot see locks, so it concludes
//!   this when the child's *finder*, the thread that last looked it up, has been stuck for
//!   `STUCK_TIME`, and the lookup process has begun its open(2) and shown no progress for
//!   `STUCK_TICKS`.  A pause of all of fused is one tick.
//!
//! If that conclusion is wrong and the kernel does lose a vnode, no later call may wait for it, or
//! the hang would spread upward.  So its LOOKUP fails, as do the GETATTRs of the directories below it.
//!
//! The lookup process also opens a moved directory, since only a lookup tells the kernel its new
//! parent, and at times the root, to find out whether that can still be locked.

use super::dir_tree::{DirTree, Link};
use crate::state::saved::{Fact, Saved};
use common::fs::{InodeNo, ReqId};
use common::lookup::dirs::{GRACE, OPEN_MAX, Request, name_of};
use std::collections::{HashMap, HashSet, VecDeque};
use std::fs::File;
use std::io::Write as _;
use std::time::{Duration, Instant};

/// How often `tick` and `advance` must be called while `is_busy`.
pub const TICK: Duration = Duration::from_millis(25);
const STUCK_TIME: Duration = Duration::from_millis(50);
/// This many ticks span at least `STUCK_TIME`.
const STUCK_TICKS: u32 = 3;
/// An unused directory is closed after this time, or the mount would stay busy.
const IDLE: Duration = Duration::from_secs(1);
/// If a thread sends a GETATTR for a directory within this time after it looked that directory up,
/// both requests may belong to one system call, which still has the parent locked.
const CALL_TIME: Duration = Duration::from_secs(1);
/// For this long after a takeover, a parent may still be locked by a thread whose LOOKUP the
/// previous fused answered, and of which this process therefore has no record.
const TAKEOVER_TIME: Duration = Duration::from_secs(2);
/// The most directories that are opened for one job, before the next one has its turn.
const STEPS_MAX: usize = 64;

const _: () = assert!(GRACE.as_millis() <= IDLE.as_millis());

/// A GETATTR whose reply is deferred.
#[derive(Clone, Copy)]
pub struct Getattr {
    pub ino: InodeNo,
    pub thread: u32,
    pub began: Instant,
}

/// Work that needs the parents of a directory open.
#[derive(Clone, Copy)]
enum Job {
    Reply(ReqId, Getattr),
    /// Open the directory in its new parent.
    Move(InodeNo),
}

impl Job {
    fn ino(&self) -> InodeNo {
        match self {
            Job::Reply(_, getattr) => getattr.ino,
            Job::Move(ino) => *ino,
        }
    }
}

struct OpenDir {
    used_at: Instant,
    /// A reply has relied on it.
    is_relied_on: bool,
}

/// The unanswered request to the lookup process.
#[derive(Clone, Copy)]
struct Opening {
    parent: InodeNo,
    dir: InodeNo,
    since: Instant,
    /// The ticks since the process last showed progress.  None until it has begun.
    quiet_ticks: Option<u32>,
}

#[derive(Default)]
pub struct OpenParents {
    /// The socket to the lookup process.  None on Linux.
    lookups: Option<File>,
    /// The thread ID of the lookup process, once it has looked up a name.
    lookup_thread: Option<u32>,
    pub tree: DirTree,
    open: HashMap<InodeNo, OpenDir>,
    opening: Option<Opening>,
    jobs: VecDeque<Job>,
    /// The directories to open next, from the last to the first.
    steps: Vec<InodeNo>,
    /// An open has failed, and the next one waits until then.
    retry_at: Option<Instant>,
    taken_over_at: Option<Instant>,
    /// The directories whose vnodes the kernel has locked for good.
    lost: HashMap<InodeNo, Saved>,
}

impl OpenParents {
    /// `lookups` must be a non-blocking socket.
    pub fn new(lookups: Option<File>) -> OpenParents {
        OpenParents {
            lookups,
            ..OpenParents::default()
        }
    }

    /// A duplicate of the socket to the lookup process, if there is one.
    pub fn clone_lookup_socket(&self) -> Option<File> {
        self.lookups.as_ref()?.try_clone().ok()
    }

    pub fn note_takeover(&mut self, now: Instant) {
        self.taken_over_at = Some(now);
    }

    /// Records that the kernel has created the vnode of `ino` without a type, and so has locked it
    /// for good.  Such a directory is called lost.
    pub fn note_lost(&mut self, ino: InodeNo) {
        self.lost.insert(ino, Fact::LostVnode { ino }.save());
    }

    /// Whether the kernel has locked the vnode of any directory for good.
    pub fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Whether the kernel has locked the vnode of `ino` for good, so that no call may wait for it.
    pub fn is_lost(&self, ino: InodeNo) -> bool {
        self.lost.contains_key(&ino)
    }

    /// Whether any possible parent of `ino`, or an ancestor of that, has a vnode that is locked for
    /// good.  Then ".." could lead to that directory, or the parent could be opened only through
    /// it.
    pub fn is_below_lost(&self, ino: InodeNo) -> bool {
        let is_cut_off = |link: &Link| self.tree.upward(link.parent).any(|at| self.is_lost(at));
        self.has_lost() && self.tree.links(ino).iter().any(is_cut_off)
    }

    /// Whether there are jobs to do or open directories to close, so that the timer must keep
    /// running.
    pub fn is_busy(&self) -> bool {
        !self.jobs.is_empty() || !self.open.is_empty()
    }

    /// How long the lookup process has been opening its present directory.
    pub fn blocked_for(&self, now: Instant) -> Duration {
        self.opening.map_or(Duration::ZERO, |o| now - o.since)
    }

    pub fn is_lookup_thread(&self, thread: u32) -> bool {
        self.lookup_thread == Some(thread)
    }

    /// The directory that the lookup process is opening, if it is `name` in `parent`.  Remembers
    /// `thread` as that process.
    pub fn resolve(&mut self, parent: InodeNo, name: &[u8], thread: u32) -> Option<InodeNo> {
        let opening = self.opening.filter(|opening| opening.parent == parent)?;
        (opening.dir != InodeNo::ROOT && name == name_of(opening.dir).as_bytes()).then(|| {
            self.lookup_thread = Some(thread);
            self.note_progress();
            opening.dir
        })
    }

    /// Records that the lookup process has begun its open(2), or has sent a request in it.
    pub fn note_progress(&mut self) {
        if let Some(opening) = &mut self.opening {
            opening.quiet_ticks = Some(0);
        }
    }

    /// Counts one more `TICK` in which the lookup process has shown no progress in its open(2).
    pub fn tick(&mut self) {
        if let Some(ticks) = self.opening.as_mut().and_then(|it| it.quiet_ticks.as_mut()) {
            *ticks = ticks.saturating_add(1);
        }
    }

    /// Whether `getattr` may succeed now, because the vnode of each possible parent is in use, so
    /// that ".." is safe.  If so, the open parents are marked as just used, which keeps them open
    /// for a while, and the reply must follow at once.
    pub fn admit(&mut self, getattr: Getattr, now: Instant) -> bool {
        let links = self.tree.links(getattr.ino);
        let is_in_use = |link: &Link| {
            self.open.contains_key(&link.parent) || self.is_locked(link, getattr, now)
        };
        if !links.iter().all(is_in_use) || self.is_below_lost(getattr.ino) {
            return false;
        }
        for link in links {
            if let Some(dir) = self.open.get_mut(&link.parent) {
                dir.used_at = now;
                dir.is_relied_on = true;
            }
        }
        true
    }

    /// Whether a thread is taken to hold the lock of `link.parent` until `getattr` is answered,
    /// which keeps that vnode in use.  fused cannot see locks.  It infers this when a thread that
    /// has looked up the child may still be in that call, and the lookup process is stuck at or
    /// above the parent.
    fn is_locked(&self, link: &Link, getattr: Getattr, now: Instant) -> bool {
        let may_hold = link.finder.is_some_and(|finder| {
            let is_own = finder.thread == getattr.thread && getattr.began < finder.at + CALL_TIME;
            (is_own || !finder.has_arrived) && finder.at + STUCK_TIME <= now
        });
        // A known finder has had the parent locked, so those of the predecessor are done.
        let is_unknown = link.finder.is_none()
            && self
                .taken_over_at
                .is_some_and(|at| getattr.began < at + TAKEOVER_TIME);
        let is_blocked_above = |opening: Opening| {
            let mut upward = self.tree.upward(link.parent);
            opening.quiet_ticks >= Some(STUCK_TICKS)
                && upward.any(|at| at == opening.dir || at == opening.parent)
        };
        (may_hold || is_unknown)
            && self.opening.is_some_and(is_blocked_above)
            && self.tree.may_have_vnode(link.parent)
    }

    /// Queues the deferred reply `id`, until `advance` returns it.
    pub fn defer(&mut self, id: ReqId, getattr: Getattr) {
        self.jobs.push_back(Job::Reply(id, getattr));
    }

    /// Drops the replies for which `has_timed_out` is true.
    pub fn cancel(&mut self, mut has_timed_out: impl FnMut(ReqId) -> bool) {
        self.jobs
            .retain(|job| !matches!(job, Job::Reply(id, _) if has_timed_out(*id)));
    }

    /// Has the kernel learn that `ino` has moved.  `ancestors` runs from a directory with a known
    /// path down to the new parent.
    pub fn queue_move(&mut self, ino: InodeNo, ancestors: &[InodeNo]) {
        if !self.tree.contains(ino) {
            return;
        }
        let children = ancestors.iter().skip(1).chain([&ino]);
        for (parent, child) in ancestors.iter().zip(children) {
            let is_queued = |job: &Job| matches!(job, Job::Move(ino) if ino == child);
            if self.tree.set_parent(*child, *parent) && !self.jobs.iter().any(is_queued) {
                self.jobs.push_back(Job::Move(*child));
            }
        }
    }

    /// Has the lookup process open the root, to find out whether that can still be locked, unless
    /// the process is at work anyway.
    pub fn probe(&mut self, now: Instant) {
        if self.opening.is_none() {
            self.send_open(InodeNo::ROOT, InodeNo::ROOT, now);
        }
    }

    /// Records the answer of the lookup process to the pending open; `is_open` says whether it has
    /// succeeded.  After a failure the next open waits for a `TICK`.  A directory that nothing
    /// needs is closed again at once.
    pub fn finish_open(&mut self, is_open: bool, now: Instant) {
        let Some(Opening { dir, .. }) = self.opening.take() else {
            return;
        };
        if !is_open {
            self.steps.clear();
            self.retry_at = Some(now + TICK);
        } else if !self.is_busy() {
            self.send(Request::Close(dir));
        } else {
            let used_at = now;
            let is_relied_on = false;
            self.open.entry(dir).or_insert(OpenDir {
                used_at,
                is_relied_on,
            });
        }
    }

    /// Gives the lookup process its next work, and returns the replies to send at once.
    pub fn advance(&mut self, now: Instant) -> Vec<ReqId> {
        let mut ready = Vec::new();
        let mut jobs = std::mem::take(&mut self.jobs);
        jobs.retain(|job| match *job {
            Job::Reply(id, getattr)
                if self.is_below_lost(getattr.ino) || self.admit(getattr, now) =>
            {
                ready.push(id);
                false
            }
            Job::Reply(..) => true,
            Job::Move(ino) if self.is_lost(ino) || self.is_below_lost(ino) => false,
            Job::Move(ino) => self.tree.may_have_vnode(ino) && self.tree.has_path(ino),
        });
        self.jobs = jobs;
        // While that process is blocked, it could not open a directory again.
        if self.opening.is_none() && self.retry_at.is_none_or(|at| at <= now) {
            self.open_next(now);
            if self.opening.is_none() {
                self.close_idle(now);
            }
        }
        ready
    }

    /// Asks the lookup process to open the next directory on the way to the current job's goal.
    /// When there is none, plans the steps for the next job; jobs that still need a parent opened
    /// go to the back of the queue.
    fn open_next(&mut self, now: Instant) {
        for _ in 0..=self.jobs.len() {
            if let Some(dir) = self.steps.pop() {
                let parent = self.tree.parent(dir).unwrap_or(InodeNo::ROOT);
                let is_reachable =
                    dir == InodeNo::ROOT || (self.tree.contains(dir) && self.is_enterable(parent));
                if is_reachable && self.make_room(parent, now) {
                    return self.send_open(parent, dir, now);
                }
                self.steps.clear();
            }
            let Some(job) = self.jobs.pop_front() else {
                return;
            };
            // A moved directory may be locked for a GETATTR, so all its parents are opened first.
            let mut parents = self.tree.links(job.ino()).iter().map(|link| link.parent);
            match parents.find(|parent| !self.is_enterable(*parent)) {
                Some(parent) => {
                    self.steps = self.steps_to(parent);
                    self.jobs.push_back(job);
                }
                None => self.steps = vec![job.ino()],
            }
        }
    }

    /// Whether the lookup process can look up a name in `dir`.  It waits for the lock of `dir`,
    /// which may be held for a GETATTR, so the parent of `dir` must be open too.
    fn is_enterable(&self, dir: InodeNo) -> bool {
        let is_open = |at: InodeNo| self.open.contains_key(&at);
        is_open(dir) && self.tree.parent(dir).is_none_or(is_open)
    }

    /// The directories that must still be opened to reach `dir`, the topmost last, since they are
    /// popped.  Only the topmost `STEPS_MAX` are returned.
    fn steps_to(&self, dir: InodeNo) -> Vec<InodeNo> {
        let upward = self
            .tree
            .upward(dir)
            .take_while(|at| !self.is_enterable(*at));
        let mut steps = Vec::from_iter(upward.filter(|at| !self.open.contains_key(at)));
        steps.split_off(steps.len().saturating_sub(STEPS_MAX))
    }

    /// Returns whether another directory can be opened in `parent`.  At `OPEN_MAX`, it first closes
    /// the least recently used one that neither this open nor a recent reply needs, and fails if
    /// there is none.
    fn make_room(&mut self, parent: InodeNo, now: Instant) -> bool {
        if self.open.len() < OPEN_MAX {
            return true;
        }
        let needed = [Some(InodeNo::ROOT), Some(parent), self.tree.parent(parent)];
        let unused = self.open.iter().filter(|(ino, dir)| {
            !needed.contains(&Some(**ino)) && (!dir.is_relied_on || dir.used_at + GRACE <= now)
        });
        let oldest = unused
            .min_by_key(|(_, dir)| dir.used_at)
            .map(|(ino, _)| *ino);
        oldest.map(|ino| self.close(ino)).is_some()
    }

    /// Closes the directories that have been unused for `IDLE`.  The ancestors of those in use stay
    /// open, or each step up would start from the root again.  The root is closed last, because
    /// nothing shows when the kernel reclaims its vnode.
    fn close_idle(&mut self, now: Instant) {
        let mut needed = HashSet::new();
        for (ino, _) in self.open.iter().filter(|(_, dir)| now < dir.used_at + IDLE) {
            // `all` stops at the first ancestor that is in the set already.
            self.tree.upward(*ino).all(|at| needed.insert(at));
        }
        let is_last = self.open.len() == 1;
        let idle = self
            .open
            .keys()
            .filter(|ino| !needed.contains(ino) && (is_last || **ino != InodeNo::ROOT));
        for ino in Vec::from_iter(idle.copied()) {
            self.close(ino);
        }
    }

    fn close(&mut self, ino: InodeNo) {
        self.open.remove(&ino);
        self.send(Request::Close(ino));
    }

    fn send_open(&mut self, parent: InodeNo, dir: InodeNo, since: Instant) {
        self.opening = Some(Opening {
            parent,
            dir,
            since,
            quiet_ticks: None,
        });
        self.send(Request::Open { parent, dir });
    }

    /// Writes `request` to the lookup process.  Errors are ignored: the socket has room for all
    /// requests that can be unread, and if the process has died, the thread that reads from it
    /// notices.
    fn send(&self, request: Request) {
        if let Some(mut lookups) = self.lookups.as_ref() {
            let _ = lookups.write_all(&request.encode());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ancestors_stay_open_while_a_parent_is_in_use() {
        let mut parents = OpenParents::new(None);
        let began = Instant::now();
        for dir in 2..=5 {
            parents
                .tree
                .note_lookup(InodeNo(dir), InodeNo(dir - 1), 7, began);
        }
        let getattr = |dir| Getattr {
            ino: InodeNo(dir),
            thread: 8,
            began,
        };
        parents.defer(ReqId(1), getattr(5));
        for _ in 1..=4 {
            assert!(parents.advance(began).is_empty());
            parents.finish_open(true, began);
        }
        assert_eq!(parents.advance(began), [ReqId(1)]);

        let later = began + 2 * IDLE;
        assert!(parents.admit(getattr(5), later));
        parents.advance(later);
        assert!(parents.admit(getattr(4), later));
        parents.advance(later + IDLE);
        assert!(!parents.admit(getattr(4), later + IDLE));
    }
}
