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

//! Attributes, and those of the file system.  fused only.

use super::errno::{errno, errno_to};
use super::request::{attr_of, unexpected, BRIEF};
use super::revalidate::Way;
use super::{Answer, Then};
use super::{Caller, DataReply, Known, Ops, Reply, State};
use crate::state::{Keeper, SHORT_TTL, TTL};
use crate::util::lock;
use common::fs::{
    Attr, Cred, Fh, FsError, InodeNo, ReqId, SetAttr, SetTime, Statfs, FILE_MAX, S_IFDIR,
};
use common::msg::{FsOp, FsRep};
use nix::errno::Errno;
use std::sync::MutexGuard;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

/// So long a new vnode of OpenBSD's waits for raftd, if there is an answer.
const FIRST_LOOK: Duration = Duration::from_millis(50);

/// So long a directory waits for the one above it, see parents.rs.
const UP_MAX: Duration = Duration::from_secs(1);

/// How old a time may be that means now, in seconds: its SETATTR may have waited
/// for others of the same file.
const TOUCH: i64 = 10;

/// A SETATTR under way.
pub struct Setting {
    ino: InodeNo,
    pid: u32,
    fh: Option<Fh>,
    pub(super) reply: Option<Reply<Known>>,
}

impl State {
    /// OpenBSD's kernel asks for the attributes of a vnode that it makes.  If that
    /// fails it leaves the vnode locked, and whoever comes to it later sleeps for
    /// ever, with the directory above it locked: in the end nobody can look up any
    /// path.  So then there is always an answer: what was told with the name; or
    /// for a directory that the kernel has forgotten and comes back to by "..",
    /// that it has been removed.
    ///
    /// And how long raftd may take to say better.
    fn first_look(&mut self, ino: InodeNo) -> Option<(Attr, Duration)> {
        if self.keeper == Keeper::Kernel || ino == InodeNo::ROOT {
            return None;
        }
        let told = match self.inodes.get(ino) {
            None => None,
            Some(inode) => match inode.first_look() {
                true => inode.told().cloned(),
                false => return None,
            },
        };
        Some(match told {
            Some(told) => (told, FIRST_LOOK),
            None => (removed(ino), BRIEF),
        })
    }

    /// A directory that the kernel comes back to, as it was told last.
    pub(super) fn directory(&mut self, ino: InodeNo) -> Attr {
        let told = self.inodes.get(ino).and_then(|inode| inode.told().cloned());
        told.unwrap_or_else(|| removed(ino))
    }
}

/// A directory without a name.
fn removed(ino: InodeNo) -> Attr {
    Attr {
        ino,
        mode: S_IFDIR,
        ..Attr::default()
    }
}

/// OpenBSD's kernel has no word for "now": touch(1) comes as two equal times of a
/// moment ago.  Whoever may write the file may say that, but only its owner any
/// other time.
fn touch(set: &mut SetAttr) {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let now = now.map_or(0, |since| since.as_secs() as i64);
    match (set.atime, set.mtime) {
        (Some(SetTime::At(atime)), Some(SetTime::At(mtime)))
            if atime == mtime && (now - TOUCH..=now).contains(&mtime.sec) =>
        {
            (set.atime, set.mtime) = (Some(SetTime::Now), Some(SetTime::Now));
        }
        _ => (),
    }
}

impl Ops {
    pub fn getattr(&self, caller: Caller, ino: InodeNo, reply: Reply<Known>) {
        let now = Instant::now();
        let mut state = lock(&self.state);
        match state.parents.lost(ino, caller.pid, now) {
            None => {
                drop(state);
                self.look(caller, ino, reply);
            }
            Some(up) => {
                let then = move |ops: &Ops, seen: Result<(), Errno>| {
                    if seen.is_err() {
                        lock(&ops.state).parents.give_up(up);
                    }
                    ops.look(caller, ino, reply);
                };
                let id = self.hold(&mut state, ReqId(0), now + UP_MAX, then);
                state.parents.ask(up, id, now);
            }
        }
    }

    fn look(&self, Caller { cred, pid }: Caller, ino: InodeNo, reply: Reply<Known>) {
        let is_root = ino == InodeNo::ROOT;
        let mut state = lock(&self.state);
        let first = state.first_look(ino);
        if let Some(attr) = state.kept(ino) {
            drop(state);
            let ttl = Duration::ZERO;
            return reply(Ok(Known { attr, ttl }));
        }
        let cached = is_root && state.root.is_some() && !state.strict;
        let told = match state.strict {
            true => None,
            false => state.dirs.get(ino),
        };
        drop(state);
        let deadline = match &first {
            Some((_, patience)) => Instant::now() + *patience,
            None => self.brief_deadline(cached),
        };
        // A change behind it may have been answered before.
        let most = if told.is_some() { SHORT_TTL } else { TTL };
        let then = move |ops: &Ops, answer: Answer<'_>| {
            let mut state = lock(&ops.state);
            let known = match answer.result {
                Ok(rep) => {
                    let attr = attr_of(rep);
                    if state.keeper == Keeper::Kernel && state.dirs.overtakes(pid, &attr) {
                        ops.drop_inode(&mut state, ino, None);
                    }
                    let known = state.known(attr, answer.index);
                    Ok(state.with_lost_name(known))
                }
                Err(e) => Err(e),
            };
            let known = known.map(|known| Known {
                ttl: known.ttl.min(most),
                ..known
            });
            state.answered(pid, ino, answer.index);
            let known = match (known, is_root) {
                (known, false) => known.or_else(|e| {
                    let ttl = Duration::ZERO;
                    first.map(|(attr, _)| Known { attr, ttl }).ok_or(e)
                }),
                (Ok(known), true) => {
                    state.root = Some(known.attr.clone());
                    Ok(known)
                }
                (Err(e), true) if state.strict => Err(e),
                // The subtree has no directory.
                (Err(FsError::NotFound), true) => {
                    state.root = None;
                    Err(FsError::NotFound)
                }
                (Err(e), true) => state.root.clone().ok_or(e).map(|attr| Known {
                    attr,
                    ttl: Duration::ZERO,
                }),
            };
            let strict = state.strict;
            drop(state);
            let known = known.map_err(|e| ops.errno_to_retry(pid, e));
            // What the kernel keeps may be older, and the next look be answered
            // from that.  The answer is right in itself, and waits not for long.
            match strict {
                true => reply(known),
                false => {
                    let until = answer.deadline.min(Instant::now() + BRIEF);
                    ops.after_invalidation(ino, answer.id, until, |_, _| reply(known));
                }
            }
        };
        match told {
            Some((attr, index)) => then(self, Answer::told(deadline, index, attr)),
            None => self.ask_by(deadline, cred, FsOp::Getattr { ino }, then),
        }
    }

    pub fn setattr(
        &self,
        caller: Caller,
        ino: InodeNo,
        fh: Option<Fh>,
        mut set: SetAttr,
        reply: Reply<Known>,
    ) {
        let Caller { cred, pid } = caller;
        let gives_away = set.uid.is_some() || set.gid.is_some();
        let kills = gives_away || (set.size.is_some() && cred.uid != 0);
        set.kill_priv = self.kill_priv(caller, ino, kills);
        if set.size.is_some_and(|size| size > FILE_MAX) {
            return reply(Err(Errno::EFBIG));
        }
        let set_to = set.size;
        let set_size = set_to.is_some();
        let mut state = lock(&self.state);
        // By path as well, as tar does it.
        let made = state.inodes.if_busy(ino).and_then(|busy| busy.made);
        let maker = made.and_then(|made| state.handles.made_by(made, ino, pid));
        let early = maker.is_some() && !set_size;
        let fh = if early { maker } else { fh };
        let owner = state.owner(ino);
        if state.keeper == Keeper::Fused && cred.uid != 0 && owner != Some(cred.uid) {
            touch(&mut set);
        }
        let op = FsOp::Setattr {
            ino,
            set,
            early,
            owner,
        };
        if set_size && fh.is_some_and(|fh| state.handles.is_lost(fh)) {
            drop(state);
            return reply(Err(Errno::EIO));
        }
        if let (Some(size), Some(fh)) = (set_to, fh) {
            let told = state.told_size(ino);
            if let Some(e) = state.handles.takes_back(fh, pid, size, told) {
                drop(state);
                return self.not_cut(cred, ino, (size, e), reply);
            }
        }
        let way = match state.way_to(&self.mount, pid, ino, &op) {
            Ok(way) => way,
            Err(e) => {
                drop(state);
                return reply(Err(errno(e)));
            }
        };
        let setting = Setting {
            ino,
            pid,
            fh,
            reply: Some(reply),
        };
        self.send_setattr(state, cred, (op, way), setting);
    }

    fn send_setattr(
        &self,
        mut state: MutexGuard<'_, State>,
        cred: Cred,
        (op, way): (FsOp, Way),
        setting: Setting,
    ) {
        let FsOp::Setattr { ino, set, .. } = &op else {
            unexpected();
        };
        let (ino, set_size) = (*ino, set.size.is_some());
        let range = if set_size { 0..u64::MAX } else { 0..0 };
        let then = Then::Setattr(Box::new(setting));
        let id = self.register(&mut state, self.deadline(), &op, then);
        let inode = state.inodes.get_or_new(ino);
        inode.clear(set_size);
        inode.given.changes(Instant::now());
        inode.busy().pending.begin(id, range);
        let lane = self.lane_of(&state, ino);
        let req = state.request(way, id, cred, op);
        drop(state);
        lane.send(&req);
    }

    /// What is not cut because a WRITE has failed with that error.  The kernel
    /// does not look at the answer; but a program may have asked, and must not
    /// believe that there is nothing behind `size` if there is, or that nothing
    /// will be: a write whose time is over may still be made.
    fn not_cut(&self, cred: Cred, ino: InodeNo, (size, error): (u64, Errno), reply: Reply<Known>) {
        let refused = [Errno::EDQUOT, Errno::ENOSPC, Errno::EFBIG, Errno::EROFS];
        let is_over = refused.contains(&error);
        // Not by getattr: that may wait for notifications, and these for writes
        // that the kernel sends when it has cut the file.
        self.ask(cred, FsOp::Getattr { ino }, move |ops, answer| {
            let known = match answer.result {
                Ok(rep) => lock(&ops.state).known_by_change(attr_of(rep), answer.index),
                Err(_) => return reply(Err(error)),
            };
            match is_over && known.attr.size == size {
                true => reply(Ok(known)),
                false => reply(Err(error)),
            }
        });
    }

    /// A SETATTR is applied, or never will be.
    pub(super) fn set(&self, setting: Setting, answer: Answer<'_>) {
        let ino = setting.ino;
        let mut state = lock(&self.state);
        let ready = state.inodes.end_pending(ino, answer.id);
        let attr = match answer.result {
            Ok(rep) => attr_of(rep),
            Err(e) => {
                match e {
                    FsError::Stale => state.retries.begin(setting.pid, Instant::now()),
                    FsError::Moved => state.retries.begin_moved(setting.pid, Instant::now()),
                    _ => (),
                }
                let reply = setting.reply.map(errno_to);
                return self.change_failed(state, ino, setting.fh, e, reply, ready);
            }
        };
        if let Some(inode) = state.inodes.get(ino) {
            inode.version = Some(attr.data_version);
        }
        state.inodes.changed(ino, Some(attr.size));
        state.resized = state.resized.max(answer.index);
        state.changed(ino, None, answer.index);
        let known = state.known_by_change(attr, answer.index);
        state.inodes.tidy(ino);
        drop(state);
        ready.into_iter().for_each(|wake| wake(self));
        lock(&self.state).retries.end(setting.pid);
        if let Some(reply) = setting.reply {
            reply(Ok(known));
        }
    }

    pub fn readlink(&self, cred: Cred, ino: InodeNo, reply: DataReply) {
        let accessed = lock(&self.state).take_access(&self.mount, ino);
        if accessed {
            self.accessed(ino);
        }
        self.ask(cred, FsOp::Readlink { ino }, |_, answer| {
            match answer.result {
                Ok(FsRep::Target(target)) => reply(Ok(&target)),
                Ok(_) => unexpected(),
                Err(e) => reply(Err(errno(e))),
            }
        });
    }

    pub fn statfs(&self, cred: Cred, reply: Reply<Statfs>) {
        let cached = lock(&self.state).statfs.is_some();
        let deadline = self.brief_deadline(cached);
        self.ask_by(deadline, cred, FsOp::Statfs, |ops, answer| {
            let mut state = lock(&ops.state);
            let statfs = match answer.result {
                Ok(FsRep::Statfs(statfs)) => Ok(*state.statfs.insert(statfs)),
                Ok(_) => unexpected(),
                Err(e) => state.statfs.ok_or(e),
            };
            drop(state);
            reply(statfs.map_err(errno));
        });
    }
}
