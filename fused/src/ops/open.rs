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

//! OPEN and RELEASE.

use super::request::attr_of;
use super::Answer;
use super::{Caller, Ops, Reply, State};
use crate::state::backing::Backing;
use crate::state::handle::Handle;
use crate::state::Keeper;
use crate::util::lock;
use common::fs::{Attr, Fh, InodeNo, ReqId};
use common::msg::{FsOp, FsRep};
use common::sys::file::O_DIRECT;
use nix::errno::Errno;
use std::sync::MutexGuard;
use std::time::{Duration, Instant};

/// Who makes a file on OpenBSD opens it by then, or wanted no more than the name.
const OPENED_BY: Duration = Duration::from_secs(1);

/// How a file was opened.
#[derive(Clone, Copy)]
pub struct Opening {
    pub fh: Fh,
    /// The kernel's pages are still right.
    pub keep_cache: bool,
    /// Past the kernel's pages.
    pub direct: bool,
    /// There is never anything to flush at close.
    pub no_flush: bool,
}

impl State {
    pub(super) fn open(&mut self, ino: InodeNo, flags: i32) -> Opening {
        let write = flags & libc::O_ACCMODE != libc::O_RDONLY;
        let sync = flags & (libc::O_SYNC | libc::O_DSYNC) != 0 || self.strict;
        // The kernel's own idea of the end of the file is not good enough.  Nor
        // for O_DIRECT, where it even cuts the file there when a write fails;
        // nor where others have just changed it.
        let inode = self.inodes.get_or_new(ino);
        let unsure = inode.given.is_unsure();
        let direct = flags & (libc::O_APPEND | O_DIRECT) != 0 || self.strict || unsure;
        inode.busy().opens += 1;
        let fh = self.handles.open(Handle::new(ino, write, sync, direct));
        Opening {
            fh,
            keep_cache: false,
            direct,
            no_flush: !write,
        }
    }

    /// The pages are kept if they are of the contents that are opened now, and none of
    /// them old.
    pub(super) fn keep_cache(&mut self, attr: &Attr) -> bool {
        let version = Some(attr.data_version);
        let inode = self.inodes.get_or_new(attr.ino);
        let is_same = std::mem::replace(&mut inode.version, version) == version;
        is_same && !inode.given.is_old()
    }
}

impl Ops {
    pub fn open(
        &self,
        Caller { cred, pid }: Caller,
        ino: InodeNo,
        flags: i32,
        reply: Reply<Opening>,
    ) {
        let write = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if write && self.mount.read_only {
            return reply(Err(Errno::EROFS));
        }
        if let Some(opening) = self.opened_before(pid, ino, flags) {
            return reply(Ok(opening));
        }
        let held = lock(&self.state).retries.may_open(pid, ino, Instant::now());
        let op = FsOp::Open { ino, write, held };
        self.ask(cred, op, move |ops, answer| {
            ops.opened((pid, held), ino, flags, answer, reply);
        });
    }

    /// The thread has made the file, which is open by `fh`, and is about to open it.
    pub(super) fn is_opened_next(&self, pid: u32, ino: InodeNo, fh: Fh) {
        let mut state = lock(&self.state);
        let until = Instant::now() + OPENED_BY;
        let id = self.hold(&mut state, ReqId(0), until, move |ops, _| {
            lock(&ops.state).to_open.remove(&ino);
            ops.release(fh);
        });
        state.to_open.insert(ino, (pid, fh, id));
    }

    /// By that handle, which goes.
    fn opened_before(&self, pid: u32, ino: InodeNo, flags: i32) -> Option<Opening> {
        let mut state = lock(&self.state);
        let (maker, before, id) = *state.to_open.get(&ino)?;
        if maker != pid || state.requests.remove(id).is_none() {
            return None;
        }
        state.to_open.remove(&ino);
        let opening = state.open(ino, flags);
        state.handles.close(before);
        // That kernel says nothing of the close of one that only reads, which could wait
        // for attributes.
        let writes = flags & libc::O_ACCMODE != libc::O_RDONLY;
        if writes {
            state.handles.made(opening.fh, pid);
        }
        let busy = state.inodes.get_or_new(ino).busy();
        busy.opens -= 1;
        busy.made = writes.then_some(opening.fh);
        Some(Opening {
            no_flush: false,
            ..opening
        })
    }

    fn opened(
        &self,
        (pid, held): (u32, bool),
        ino: InodeNo,
        flags: i32,
        answer: Answer<'_>,
        reply: Reply<Opening>,
    ) {
        let (attr, sums) = match answer.result {
            Ok(FsRep::Opened { attr, sums }) => (attr, sums),
            Ok(rep) => (attr_of(rep), Vec::new()),
            Err(e) => return reply(Err(self.errno_to_retry(pid, e))),
        };
        let (id, index, deadline) = (answer.id, answer.index, answer.deadline);
        let mut state = lock(&self.state);
        // OpenBSD's kernel has no operations for a FIFO or a device on such a mount:
        // it would read and write here, and what is written would be gone.
        if state.keeper == Keeper::Fused && !attr.is_file() && !attr.is_dir() {
            drop(state);
            self.release_inode(ino);
            return reply(Err(Errno::EOPNOTSUPP));
        }
        let lost = match state.lost.is_stale(ino, id, index) {
            true => Some(ino),
            false => state.lost_on_the_way(ino),
        };
        if let Some(lost) = lost.filter(|_| !held) {
            state.retries.begin(pid, Instant::now());
            return self.stale_open(state, (ino, lost), id, deadline, reply);
        }
        state.retries.end(pid);
        let keep_cache = state.keep_cache(&attr) && state.keeper == Keeper::Kernel;
        let opening = state.open(ino, flags);
        let mut opening = Opening {
            keep_cache,
            // A close may have to unlock.
            no_flush: opening.no_flush && self.mount.local_lock,
            ..opening
        };
        if let Some(fd) = answer.fd {
            let is_old = state.changes.inode_since(ino, index) || index < state.resized;
            let first = (!is_old).then_some((attr.size, sums));
            let backing = Backing::new(fd, first);
            state.inodes.set_backing(ino, backing);
        }
        let killed = state.inodes.get_or_new(ino).note(&attr, index);
        opening.keep_cache &= !state.must_see_access(&self.mount, ino, flags);
        match state.keeper {
            Keeper::Kernel => (),
            Keeper::Fused => drop(state.known(attr, index)),
        }
        if killed {
            self.drop_inode(&mut state, ino, None);
        }
        let then = move |ops: &Ops, done: Result<(), Errno>| {
            if done.is_err() {
                ops.release(opening.fh);
            }
            reply(done.map(|()| opening));
        };
        // By other descriptors pages may be filled, so that notifications come.
        let busy = state.inodes.if_busy(ino);
        let beside = busy.is_some_and(|busy| busy.opens > 1);
        drop(state);
        match beside {
            true => self.tell_end((pid, ino), id, deadline, Box::new(then)),
            false => self.before_look((pid, ino), id, deadline, Box::new(then)),
        }
    }

    /// The kernel may have decided on this OPEN by a name which the inode, or a
    /// directory on the way, has lost.  It is told ESTALE, looks the name up again
    /// and tries once more; so not before it has dropped the old name.
    fn stale_open(
        &self,
        mut state: MutexGuard<'_, State>,
        (ino, lost): (InodeNo, InodeNo),
        id: ReqId,
        deadline: Instant,
        reply: Reply<Opening>,
    ) {
        let then = move |_: &Ops, _| reply(Err(Errno::ESTALE));
        if state.lost.hold(lost, id) {
            self.hold(&mut state, id, deadline, then);
            drop(state);
        } else {
            drop(state);
            then(self, Ok(()));
        }
        self.release_inode(ino);
    }

    /// Of the file that was opened, whichever one the kernel names with it.
    pub fn release(&self, fh: Fh) {
        let mut state = lock(&self.state);
        let Some(ino) = state.handles.get(fh).map(|handle| handle.ino) else {
            return;
        };
        let owners = state.locks.closed(ino, fh);
        if !owners.is_empty() {
            drop(state);
            for owner in owners {
                self.unlock_owner(ino, owner, |_| ());
            }
            state = lock(&self.state);
        }
        if state.handles.close(fh).is_some() {
            if let Some(busy) = state.inodes.if_busy(ino) {
                busy.opens = busy.opens.saturating_sub(1);
            }
            state.inodes.tidy(ino);
            drop(state);
            self.release_inode(ino);
        }
    }
}
