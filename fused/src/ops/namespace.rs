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

//! Names: looking them up, making them, taking them away, listing them.  fused
//! only.

use super::errno::errno;
use super::lookup::Entry;
use super::open::Opening;
use super::request::attr_of;
use super::revalidate::Way;
use super::Answer;
use super::{Caller, Ops, Reply};
use crate::state::Keeper;
use crate::util::lock;
use common::fs::{check_name, Attr, FsError, InodeNo, SYMLINK_MAX, S_IFMT, S_IFREG};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::{Duration, Instant};

const RENAME_NOREPLACE: u32 = 1;
const RENAME_EXCHANGE: u32 = 2;

impl Ops {
    /// MKNOD, MKDIR, SYMLINK, LINK: `op` makes the name.
    fn make(&self, caller: Caller, parent: InodeNo, name: &[u8], op: FsOp, reply: Reply<Entry>) {
        if let Err(e) = check_name(name) {
            return reply(Err(errno(e)));
        }
        let (name, done, pid) = (name.to_vec(), op.clone(), caller.pid);
        self.ask_to_make(caller, parent, op, move |ops, answer| match answer.result {
            Ok(rep) => {
                let told = (answer.dirs, answer.index);
                let entry = ops.made(&done, (parent, &name), attr_of(rep), told);
                lock(&ops.state).retries.end(pid);
                reply(Ok(entry));
            }
            Err(e) => reply(Err(ops.errno_in(pid, &[parent], e))),
        });
    }

    /// A name that this mount has made, which has left the directories so.
    fn made(
        &self,
        op: &FsOp,
        (parent, name): (InodeNo, &[u8]),
        attr: Attr,
        (dirs, index): (Vec<Attr>, u64),
    ) -> Entry {
        let mut state = lock(&self.state);
        state.tree_changed(op, dirs, index);
        let linked = matches!(op, FsOp::Link { .. });
        let counted = state.keeper == Keeper::Kernel || !linked;
        drop(state);
        let mut entry = self.entry(parent, name, attr, index);
        if !counted {
            // OpenBSD's kernel looks at nothing in the answer to a LINK.
            self.forget(entry.attr.ino, 1);
        }
        if let Some(inode) = lock(&self.state).inodes.get(entry.attr.ino) {
            match linked {
                true => inode.given.changes(Instant::now()),
                false => inode.given.made(Instant::now()),
            }
        }
        if linked {
            // Linux takes these without a look at what it was notified of.
            entry.attr_ttl = Duration::ZERO;
        }
        entry
    }

    /// `mode` with its type and, as everywhere, beside the umask.
    pub fn mknod(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        rdev: u32,
        reply: Reply<Entry>,
    ) {
        // OpenBSD's kernel makes a file so, and opens it next.
        if mode & S_IFMT == S_IFREG && lock(&self.state).keeper == Keeper::Fused {
            let (pid, flags) = (caller.pid, libc::O_RDWR | libc::O_EXCL);
            let then = move |ops: &Ops, made: Result<(Entry, Opening), Errno>| {
                reply(made.map(|(entry, opening)| {
                    ops.is_opened_next(pid, entry.attr.ino, opening.fh);
                    entry
                }));
            };
            return self.create(caller, parent, name, (mode, umask), flags, then);
        }
        let op = FsOp::Mknod {
            parent,
            name: name.to_vec(),
            mode,
            umask,
            rdev,
        };
        self.make(caller, parent, name, op, reply);
    }

    pub fn mkdir(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        reply: Reply<Entry>,
    ) {
        let op = FsOp::Mkdir {
            parent,
            name: name.to_vec(),
            mode,
            umask,
        };
        self.make(caller, parent, name, op, reply);
    }

    pub fn symlink(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        target: &[u8],
        reply: Reply<Entry>,
    ) {
        if target.len() > SYMLINK_MAX {
            return reply(Err(Errno::ENAMETOOLONG));
        }
        let op = FsOp::Symlink {
            parent,
            name: name.to_vec(),
            target: target.to_vec(),
        };
        self.make(caller, parent, name, op, reply);
    }

    pub fn link(
        &self,
        caller: Caller,
        ino: InodeNo,
        parent: InodeNo,
        name: &[u8],
        reply: Reply<Entry>,
    ) {
        let op = FsOp::Link {
            ino,
            parent,
            name: name.to_vec(),
        };
        self.make(caller, parent, name, op, reply);
    }

    #[allow(clippy::too_many_arguments)]
    pub fn create(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        flags: i32,
        then: impl FnOnce(&Ops, Result<(Entry, Opening), Errno>) + Send + 'static,
    ) {
        if let Err(e) = check_name(name) {
            return then(self, Err(errno(e)));
        }
        let name = name.to_vec();
        let op = FsOp::Create {
            parent,
            name: name.clone(),
            mode,
            umask,
            excl: flags & libc::O_EXCL != 0,
        };
        let (done, pid) = (op.clone(), caller.pid);
        self.ask_to_make(caller, parent, op, move |ops, answer| {
            match answer.result {
                Ok(rep) => {
                    let told = (answer.dirs, answer.index);
                    let entry = ops.made(&done, (parent, &name), attr_of(rep), told);
                    let (ino, attr) = (entry.attr.ino, &entry.attr);
                    let opening = {
                        let mut state = lock(&ops.state);
                        state.retries.end(pid);
                        let keep_cache = state.keep_cache(attr);
                        let opening = state.open(ino, flags);
                        // Attributes set while it is new are awaited at close.
                        state.handles.made(opening.fh, pid);
                        state.inodes.get_or_new(ino).busy().made = Some(opening.fh);
                        Opening {
                            keep_cache,
                            no_flush: false,
                            ..opening
                        }
                    };
                    ops.after_invalidation(ino, answer.id, answer.deadline, move |ops, done| {
                        if done.is_err() {
                            ops.release(opening.fh);
                            ops.forget(ino, 1);
                            // It is there, and the kernel is told that it failed.
                            ops.stale_name(parent, &name, None);
                            ops.stale_inode(parent, Some(0));
                        }
                        then(ops, done.map(|()| (entry, opening)));
                    });
                }
                Err(e) => then(ops, Err(ops.errno_in(pid, &[parent], e))),
            }
        });
    }

    pub fn unlink(&self, caller: Caller, parent: InodeNo, name: &[u8], reply: Reply<()>) {
        if let Err(e) = check_name(name) {
            return reply(Err(errno(e)));
        }
        let name = name.to_vec();
        self.ask_unnamed(caller, FsOp::Unlink { parent, name }, reply);
    }

    pub fn rmdir(&self, caller: Caller, parent: InodeNo, name: &[u8], reply: Reply<()>) {
        if let Err(e) = check_name(name) {
            return reply(Err(errno(e)));
        }
        let name = name.to_vec();
        self.ask_unnamed(caller, FsOp::Rmdir { parent, name }, reply);
    }

    /// `flags` are those of renameat2(2).
    #[allow(clippy::too_many_arguments)]
    pub fn rename(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        new_parent: InodeNo,
        new_name: &[u8],
        flags: u32,
        reply: Reply<()>,
    ) {
        let both = RENAME_NOREPLACE | RENAME_EXCHANGE;
        if flags & !both != 0 || flags == both {
            return reply(Err(Errno::EINVAL));
        }
        if let Err(e) = check_name(name).and(check_name(new_name)) {
            return reply(Err(errno(e)));
        }
        let op = FsOp::Rename {
            parent,
            name: name.to_vec(),
            new_parent,
            new_name: new_name.to_vec(),
            no_replace: flags & RENAME_NOREPLACE != 0,
            exchange: flags & RENAME_EXCHANGE != 0,
        };
        self.ask_unnamed(caller, op, reply);
    }

    /// The same for one that takes names away.
    fn ask_unnamed(&self, caller: Caller, op: FsOp, reply: Reply<()>) {
        let (done, pid) = (op.clone(), caller.pid);
        let dirs = match &op {
            FsOp::Unlink { parent, .. } | FsOp::Rmdir { parent, .. } => vec![*parent],
            FsOp::Rename {
                parent, new_parent, ..
            } => vec![*parent, *new_parent],
            _ => Vec::new(),
        };
        let ways = dirs.clone();
        let then = move |ops: &Ops, answer: Answer<'_>| {
            if answer.result.is_ok() {
                ops.show_moved(&done);
                let mut state = lock(&ops.state);
                state.tree_changed(&done, answer.dirs, answer.index);
                state.retries.end(pid);
            }
            let result = answer.result.map(drop);
            reply(result.map_err(|e| match (e, &done) {
                // unlink(2) there, where the kernel does not look at the type.
                (FsError::IsDir, FsOp::Unlink { .. }) if ops.keeper() == Keeper::Fused => {
                    Errno::EPERM
                }
                (e, _) => ops.errno_in(pid, &dirs, e),
            }));
        };
        let ways = (ways, Way::ByPath);
        self.ask_by_path(self.deadline(), caller, ways, op, Box::new(then));
    }
}
