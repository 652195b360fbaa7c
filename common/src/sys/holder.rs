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

//! Identifies the process that holds a file lock, its threads and its descendants.  None of this needs
//! privilege, and no signal is sent.  Linux only: OpenBSD does not pass lock requests to FUSE.

use super::pending::Processes;
use serde::{Deserialize, Serialize};
use std::sync::OnceLock;
use std::time::Duration;

/// The promise, not one of pledge(2), that this module needs.
pub const PROMISES: &[&str] = if cfg!(target_os = "linux") {
    &["holders"]
} else {
    &[]
};

/// The unit of start times in /proc: USER_HZ is 100 on all supported machines.
const TICK: Duration = Duration::from_millis(10);
/// The most ancestors of a process that are examined.
const ANCESTORS_MAX: usize = 1024;

/// One process.  Besides its ID, it has two marks that a later process with that ID cannot share.
/// Either may be unavailable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Holder {
    /// 0 stands for all processes outside this PID namespace, which cannot be told apart.
    pub pid: u32,
    /// The inode number of a pidfd.  Before Linux 6.9 it is the same for all processes.
    inode: Option<u64>,
    /// The start time, unless /proc hides it or the inode number is enough.
    started: Option<u64>,
}

impl Holder {
    /// The process that has the ID `pid` now.
    pub fn find(pid: u32, processes: Option<&Processes>) -> Holder {
        let inode = pidfd_inode(pid);
        let processes = processes.filter(|_| !is_unique(inode));
        Holder {
            pid,
            inode,
            started: processes.and_then(|processes| processes.start_time(pid)),
        }
    }

    /// Whether this process still exists, and `thread` is one of its threads.  `started` is the
    /// start time of that thread's process, if it is known.
    pub fn has_thread(&self, thread: u32, started: Option<u64>) -> bool {
        if self.pid == 0 || thread == 0 {
            return self.pid == thread;
        }
        let present = || Holder {
            started,
            ..Holder::find(self.pid, None)
        };
        is_thread_of(self.pid, thread) && !self.differs(&present())
    }

    /// Whether this process still exists.  Its start time is read only if the pidfd proves nothing,
    /// because that can block.
    pub fn exists(&self, processes: Option<&Processes>) -> bool {
        let processes = processes.filter(|_| !is_unique(self.inode));
        self.has_thread(self.pid, processes.and_then(|it| it.start_time(self.pid)))
    }

    /// Whether `ancestors` finds this process for its descendants.  That ends with its exit, at which
    /// its children get another parent.  The processes outside this PID namespace are all one
    /// holder, which includes their descendants.
    pub fn is_traceable(&self, processes: Option<&Processes>) -> bool {
        let is_visible = || processes.and_then(|it| it.parent(self.pid)).is_some();
        self.pid == 0 || is_visible() && self.has_thread(self.pid, None)
    }

    /// Whether `other` is provably another process, although it has the same ID.  A mark that is
    /// unavailable on either side proves nothing.
    fn differs(&self, other: &Holder) -> bool {
        let differ = |a: Option<u64>, b: Option<u64>| a.zip(b).is_some_and(|(a, b)| a != b);
        differ(self.inode, other.inode) || differ(self.started, other.started)
    }
}

/// Whether `inode`, the number of a pidfd, is known to identify one process.
fn is_unique(inode: Option<u64>) -> bool {
    static OWN: OnceLock<u64> = OnceLock::new();
    let own = OWN.get().copied().or_else(|| {
        let own = pidfd_inode(std::process::id())?;
        Some(*OWN.get_or_init(|| own))
    });
    inode.zip(own).is_some_and(|(inode, own)| inode != own)
}

/// The ID of the process of `thread`, which outlasts the thread's own.  Returns `thread` itself if
/// /proc hides that.
pub fn process_of(thread: u32, processes: Option<&Processes>) -> u32 {
    if is_thread_of(thread, thread) {
        return thread;
    }
    let process = processes.and_then(|processes| processes.process(thread));
    process.map_or(thread, |process| process.pid)
}

/// The parent of process `pid`, the parent of that, and so on, as far as /proc shows them.
pub fn ancestors(pid: u32, processes: Option<&Processes>) -> Vec<u32> {
    let parent = |pid: &u32| processes?.parent(*pid).filter(|parent| *parent != 0);
    let all = std::iter::successors(parent(&pid), parent);
    all.take(ANCESTORS_MAX).collect()
}

/// The start time of a process that starts at `time` on the boot clock.
pub fn start_time_at(time: Duration) -> u64 {
    (time.as_millis() / TICK.as_millis()) as u64
}

/// Whether `thread` exists and belongs to `process`, as tested with signal 0, which is not
/// delivered.  EPERM means that the thread exists, and is another user's.
#[cfg(target_os = "linux")]
fn is_thread_of(process: u32, thread: u32) -> bool {
    // SAFETY: the call takes only numbers.
    let result = unsafe { libc::syscall(libc::SYS_tgkill, process, thread, 0) };
    result == 0 || nix::Error::last() == nix::Error::EPERM
}

/// The inode number of a pidfd for `pid`.  Since Linux 6.9, it tells this process from a later one
/// with the same ID.
#[cfg(target_os = "linux")]
fn pidfd_inode(pid: u32) -> Option<u64> {
    use std::os::fd::{FromRawFd, OwnedFd};
    // SAFETY: the call takes only numbers.
    let fd = unsafe { libc::syscall(libc::SYS_pidfd_open, pid, 0) };
    let fd = i32::try_from(fd).ok().filter(|fd| *fd >= 0)?;
    // SAFETY: the kernel has just returned this descriptor, and nothing else owns it.
    let fd = unsafe { OwnedFd::from_raw_fd(fd) };
    Some(nix::sys::stat::fstat(&fd).ok()?.st_ino)
}

#[cfg(not(target_os = "linux"))]
fn is_thread_of(_process: u32, _thread: u32) -> bool {
    false
}

#[cfg(not(target_os = "linux"))]
fn pidfd_inode(_pid: u32) -> Option<u64> {
    None
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    fn thread_id() -> u32 {
        nix::unistd::gettid().as_raw().unsigned_abs()
    }

    #[test]
    fn a_process_has_exactly_its_own_threads() {
        let own = Holder::find(std::process::id(), None);
        let mut child = std::process::Command::new("true").spawn().unwrap();
        let other = Holder::find(child.id(), None);
        let is_own = move || own.has_thread(thread_id(), None);
        assert!(std::thread::spawn(is_own).join().unwrap());
        assert!(!own.has_thread(child.id(), None) && !own.has_thread(0, None));
        assert!(other.exists(None) && !other.has_thread(thread_id(), None));
        child.wait().unwrap();
        assert!(!other.exists(None));
    }

    #[test]
    fn a_child_is_traced_until_it_exits() {
        let Some(processes) = &Processes::open() else {
            return;
        };
        let now = || start_time_at(crate::sys::poll::boottime().unwrap());
        let before = now();
        let mut child = std::process::Command::new("sleep")
            .arg("600")
            .spawn()
            .unwrap();
        let holder = Holder::find(child.id(), Some(processes));
        assert!((before..=now()).contains(&processes.start_time(child.id()).unwrap()));
        assert_ne!(holder.started.is_some(), is_unique(holder.inode));
        let parent = std::os::unix::process::parent_id();
        let found = ancestors(child.id(), Some(processes));
        assert!(found.starts_with(&[std::process::id(), parent]));
        assert!(holder.is_traceable(Some(processes)) && !holder.is_traceable(None));
        child.kill().unwrap();
        child.wait().unwrap();
        assert!(!holder.is_traceable(Some(processes)));
    }

    #[test]
    fn either_mark_tells_a_reused_id() {
        let processes = Processes::open();
        let own = Holder::find(std::process::id(), processes.as_ref());
        assert!(own.exists(processes.as_ref()));
        assert_eq!(own.started.is_some(), processes.is_some());
        let mut earlier = own;
        earlier.inode = own.inode.map(|inode| inode + 1);
        assert_eq!(earlier.exists(processes.as_ref()), own.inode.is_none());
        earlier = own;
        earlier.started = own.started.map(|started| started + 1);
        assert_eq!(earlier.exists(processes.as_ref()), own.started.is_none());
    }
}
