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

//! The operations that create files, and that add, remove and rename directory entries.

use super::existing::Create;
use super::lookup::EntryOut;
use crate::ops::cred::IsMember;
use crate::ops::data::OpenOut;
use crate::ops::errno::{RESTART, errno};
use crate::ops::process_table::NOTICED;
use crate::ops::request::attr_of;
use crate::ops::{Caller, Dentry, OnResponse, Ops, Reply, Response, Ticket};
use crate::state::access::{Access, WRITE, is_permitted};
use crate::state::ttl::Ttl;
use crate::util::lock;
use common::fs::{Attr, FsError, InodeNo, S_IFMT, S_IFREG, SYMLINK_MAX, check_name};
use common::msg::{FsOp, Kernel};
use nix::errno::Errno;
use std::time::Instant;

const RENAME_NOREPLACE: u32 = 1;
const RENAME_EXCHANGE: u32 = 2;
const RENAME_WHITEOUT: u32 = 4;

/// The mode of a new inode, with its file type, and the umask that raftd applies to it.
type Mode = (u32, u32);

impl Ops {
    /// Sends `op`, which creates a file in `dir`, with the group that `find_creator` chooses.  If
    /// that fails, `then` gets an error response; `Deadlock` becomes the errno `RESTART`.
    fn send_create(&self, caller: Caller, dir: InodeNo, op: FsOp, then: impl OnResponse) {
        self.find_creator(caller, dir, op, |ops, creator, op| {
            let error = match creator {
                Ok(creator) => return ops.request(creator.cred, op, then),
                Err(RESTART) => FsError::Deadlock,
                Err(_) => FsError::Io,
            };
            let ticket = Ticket::until(ops.deadline());
            then(ops, Response::local(ticket, 0, Err(error)));
        });
    }

    /// Sends `op`, a MKNOD, MKDIR, SYMLINK or LINK that creates `at`, and replies with the entry.
    fn make_entry(&self, caller: Caller, at: Dentry, op: FsOp, reply: Reply<EntryOut>) {
        if let Err(e) = check_name(at.name) {
            return reply(Err(errno(e)));
        }
        let parent = at.parent;
        let pid = caller.pid;
        // Linux does not repeat bind(2).
        let is_socket = matches!(op, FsOp::Mknod { mode, .. } if mode & S_IFMT == libc::S_IFSOCK);
        if !is_socket && self.must_give_way(pid, parent, false) {
            return self.restart_change(pid, parent, |_| reply(Err(Errno::ESTALE)));
        }
        let name = at.name.to_vec();
        let done = op.clone();
        self.send_create(caller, parent, op, move |ops, response| {
            let entry = ops.finish_entry(pid, &done, Dentry::new(parent, &name), response);
            reply(ops.retry_stale_once(pid, entry, Errno::ENOENT));
        });
    }

    /// Updates the caches if `op` has created the name `at`, and builds the reply.
    fn finish_entry(
        &self,
        pid: u32,
        op: &FsOp,
        at: Dentry,
        response: Response,
    ) -> Result<EntryOut, FsError> {
        let as_of = response.as_of();
        let attr = attr_of(response.result?);
        let mut state = lock(&self.state);
        state.note_local_mutation(op, response.dirs, as_of.index);
        let linked = matches!(op, FsOp::Link { .. });
        let counted = state.kernel == Kernel::Linux || !linked;
        drop(state);
        let mut entry = self.prepare_entry(pid, at, attr, as_of);
        if !counted {
            // OpenBSD ignores the reply to LINK, so it does not count as a lookup.
            self.forget(entry.attr.ino, 1);
        }
        if let Some(inode) = lock(&self.state).inodes.get(entry.attr.ino) {
            if linked {
                inode.kernel_cache.note_local_change(Instant::now());
            } else {
                inode.kernel_cache.note_creation(Instant::now());
            }
        }
        if linked {
            // Linux accepts these attributes even if the inode was invalidated meanwhile.
            entry.attr_ttl = Ttl::ZERO;
        }
        Ok(entry)
    }

    pub fn mknod(&self, caller: Caller, at: Dentry, mode: Mode, rdev: u32, reply: Reply<EntryOut>) {
        let (mode, umask) = mode;
        let is_openbsd = self.kernel == Kernel::OpenBsd;
        // OpenBSD creates regular files with MKNOD and then sends OPEN.  Do both in one request.
        if mode & S_IFMT == S_IFREG && is_openbsd {
            let pid = caller.pid;
            let flags = libc::O_RDWR | libc::O_EXCL;
            let then = move |ops: &Ops, created: Result<(EntryOut, OpenOut), Errno>| {
                reply(created.map(|(entry, opened)| {
                    ops.keep_preopened(pid, entry.attr.ino, opened.fh);
                    entry
                }));
            };
            return self.create(caller, at, (mode, umask), flags, then);
        }
        let rdev = match common::rdev::from_openbsd(rdev) {
            _ if !is_openbsd => rdev,
            Some(stored) => stored,
            None => return reply(Err(Errno::EINVAL)),
        };
        let op = FsOp::Mknod {
            parent: at.parent,
            name: at.name.to_vec(),
            mode,
            umask,
            rdev,
        };
        self.make_entry(caller, at, op, reply);
    }

    pub fn mkdir(&self, caller: Caller, at: Dentry, (mode, umask): Mode, reply: Reply<EntryOut>) {
        let op = FsOp::Mkdir {
            parent: at.parent,
            name: at.name.to_vec(),
            mode,
            umask,
        };
        self.make_entry(caller, at, op, reply);
    }

    pub fn symlink(&self, caller: Caller, at: Dentry, target: &[u8], reply: Reply<EntryOut>) {
        if target.len() > SYMLINK_MAX {
            return reply(Err(Errno::ENAMETOOLONG));
        }
        let op = FsOp::Symlink {
            parent: at.parent,
            name: at.name.to_vec(),
            target: target.to_vec(),
        };
        self.make_entry(caller, at, op, reply);
    }

    /// Fails with the unreported error of an acknowledged write: a program that publishes an open
    /// file, as with O_TMPFILE, would otherwise learn only at close that it is incomplete.
    /// Fails with ENOENT if the source is replaced during the call.
    pub fn link(&self, caller: Caller, ino: InodeNo, at: Dentry, reply: Reply<EntryOut>) {
        let parent = at.parent;
        let name = at.name.to_vec();
        let send = move |ops: &Ops| {
            let failed = lock(&ops.state).handles.any_error(ino);
            if let Some(e) = failed {
                return reply(Err(errno(e)));
            }
            let at = Dentry::new(parent, &name);
            let name = name.clone();
            ops.make_entry(caller, at, FsOp::Link { ino, parent, name }, reply);
        };
        self.after_pending(ino, None, Box::new(send));
    }

    /// Creates and opens a regular file.  `then` gets its entry and handle once the inode's queued
    /// invalidations have reached the kernel.  If those time out, the handle is closed.
    pub fn create(
        &self,
        caller: Caller,
        at: Dentry,
        (mode, umask): Mode,
        flags: i32,
        then: impl FnOnce(&Ops, Result<(EntryOut, OpenOut), Errno>) + Send + 'static,
    ) {
        if let Err(e) = check_name(at.name) {
            return then(self, Err(errno(e)));
        }
        if let Err(e) = self.end_walk(caller.pid, None, Errno::EROFS) {
            return then(self, Err(e));
        }
        if self.must_give_way(caller.pid, at.parent, false) {
            return self.restart_change(caller.pid, at.parent, |ops| then(ops, Err(Errno::ESTALE)));
        }
        self.send_create_file(Create {
            caller,
            parent: at.parent,
            name: at.name.to_vec(),
            mode,
            umask,
            flags,
            deadline: self.deadline(),
            then: Box::new(then),
        });
    }

    /// Sends a CREATE to raftd, and opens a handle for the new file.  If another node has created
    /// the name meanwhile and O_EXCL is not set, that file is opened instead (existing.rs).
    pub(in crate::ops) fn send_create_file(&self, create: Create) {
        let Create {
            caller,
            parent,
            mode,
            umask,
            flags,
            ..
        } = create;
        let name = create.name.clone();
        let excl = flags & libc::O_EXCL != 0;
        let op = FsOp::Create {
            parent,
            name: name.clone(),
            mode,
            umask,
            excl,
        };
        let done = op.clone();
        let pid = caller.pid;
        self.send_create(caller, parent, op, move |ops, response| {
            let ticket = response.ticket;
            let entry = match ops.finish_entry(pid, &done, Dentry::new(parent, &name), response) {
                Err(FsError::Stale) if !excl => return ops.open_existing(create),
                entry => ops.retry_stale_once(pid, entry, Errno::ENOENT),
            };
            let entry = match entry {
                Ok(entry) => entry,
                Err(e) => return (create.then)(ops, Err(e)),
            };
            let ino = entry.attr.ino;
            let mut state = lock(&ops.state);
            let keep_cache = state.revalidate_page_cache(&entry.attr);
            let mut opened = state.open_handle(ino, flags);
            opened.keep_cache = keep_cache;
            opened.no_flush = false;
            // The creator's SETATTRs are acknowledged early, so its close waits.
            state.handles.set_creator(opened.fh, pid);
            state.inodes.activate(ino).created_by = Some(opened.fh);
            drop(state);
            ops.after_inode_notified(ino, ticket, move |ops, done| {
                if done.is_err() {
                    ops.release(opened.fh);
                    ops.forget(ino, 1);
                    // The file exists, although the kernel gets an error.
                    ops.invalidate_name(parent, &name, None);
                    ops.invalidate_inode(parent, Some(0));
                }
                (create.then)(ops, done.map(|()| (entry, opened)));
            });
        });
    }

    pub fn unlink(&self, caller: Caller, at: Dentry, reply: Reply<()>) {
        let parent = at.parent;
        let name = at.name.to_vec();
        self.remove_entry(caller, FsOp::Unlink { parent, name }, reply);
    }

    pub fn rmdir(&self, caller: Caller, at: Dentry, reply: Reply<()>) {
        let parent = at.parent;
        let name = at.name.to_vec();
        self.remove_entry(caller, FsOp::Rmdir { parent, name }, reply);
    }

    /// Renames an entry.  `flags` are those of renameat2(2).
    pub fn rename(&self, caller: Caller, from: Dentry, to: Dentry, flags: u32, reply: Reply<()>) {
        if flags != RENAME_EXCHANGE && flags & !(RENAME_NOREPLACE | RENAME_WHITEOUT) != 0 {
            return reply(Err(Errno::EINVAL));
        }
        let op = FsOp::Rename {
            parent: from.parent,
            name: from.name.to_vec(),
            new_parent: to.parent,
            new_name: to.name.to_vec(),
            no_replace: flags & RENAME_NOREPLACE != 0,
            exchange: flags & RENAME_EXCHANGE != 0,
            whiteout: flags & RENAME_WHITEOUT != 0,
        };
        if from.parent == to.parent || caller.cred.uid == 0 || self.kernel == Kernel::Linux {
            return self.remove_entry(caller, op, reply);
        }
        // A directory's ".." changes, for which OpenBSD does not check write permission.
        let then = move |ops: &Ops, moved: Result<Attr, FsError>| {
            let moved = match moved {
                Ok(attr) => attr,
                Err(e) => return reply(ops.retry_stale_once(caller.pid, Err(e), Errno::ENOENT)),
            };
            let may_move = move |is_member: IsMember| {
                let uid = caller.cred.uid;
                !moved.is_dir() || is_permitted(Access::of(&moved), &[], uid, is_member, WRITE)
            };
            let rename = move |ops: &Ops, may_move| match may_move {
                Ok(true) => ops.remove_entry(caller, op, reply),
                Ok(false) => reply(Err(Errno::EACCES)),
                // The kernel would return success.
                Err(RESTART) => reply(Err(Errno::EINTR)),
                Err(e) => reply(Err(e)),
            };
            ops.check_by_groups(caller, Ops::verified_membership, NOTICED, may_move, rename);
        };
        let cached = lock(&self.state).cached_name(from);
        if let Some(moved) = cached {
            return then(self, Ok(moved));
        }
        let parent = from.parent;
        let name = from.name.to_vec();
        self.request(caller.cred, FsOp::Lookup { parent, name }, |ops, found| {
            then(ops, found.result.map(attr_of));
        });
    }

    /// Sends `op`, an UNLINK, RMDIR or RENAME, and updates the caches if it succeeds.
    fn remove_entry(&self, caller: Caller, op: FsOp, reply: Reply<()>) {
        if let Err(e) = op.edit().names().try_for_each(|(_, name)| check_name(name)) {
            return reply(Err(errno(e)));
        }
        let pid = caller.pid;
        let holds_mutex =
            matches!(op, FsOp::Rename { parent, new_parent, .. } if parent != new_parent);
        if let Some((dir, _)) = op.edit().names().next()
            && self.must_give_way(pid, dir, holds_mutex)
        {
            return self.restart_change(pid, dir, |_| reply(Err(Errno::ESTALE)));
        }
        let done = op.clone();
        self.end_lookups(pid, &op);
        let then = move |ops: &Ops, response: Response<'_>| {
            if response.result.is_ok() {
                ops.update_renamed_parent(&done);
                lock(&ops.state).note_local_mutation(&done, response.dirs, response.index);
                ops.note_removed_names(&done, response.index);
            }
            ops.move_gated_names(&done, response.result.is_ok());
            let result = ops.retry_stale_once(pid, response.result.map(drop), Errno::ENOENT);
            reply(result.map_err(|e| match (e, &done) {
                // OpenBSD leaves the type check to the file system; its unlink(2) gives EPERM.
                (Errno::EISDIR, FsOp::Unlink { .. }) if ops.kernel == Kernel::OpenBsd => {
                    Errno::EPERM
                }
                (e, _) => e,
            }));
        };
        let sent = op.clone();
        self.prepare_gates(&op, move |ops, _| ops.request(caller.cred, sent, then));
    }

    /// Creates and opens a file without a name.  LINK can give it one.
    pub fn tmpfile(
        &self,
        caller: Caller,
        parent: InodeNo,
        (mode, umask): (u32, u32),
        flags: i32,
        reply: Reply<(EntryOut, OpenOut)>,
    ) {
        if let Err(e) = self.end_walk(caller.pid, None, Errno::EROFS) {
            return reply(Err(e));
        }
        let op = FsOp::Tmpfile {
            parent,
            mode,
            umask,
        };
        self.send_create(caller, parent, op, move |ops, response| {
            let as_of = response.as_of();
            let attr = match ops.retry_stale_once(caller.pid, response.result, Errno::ENOENT) {
                Ok(rep) => attr_of(rep),
                Err(e) => return reply(Err(e)),
            };
            let ino = attr.ino;
            let mut state = lock(&ops.state);
            let out = state.prepare_lookup_attr(attr, as_of);
            if let Some(cache) = state.inodes.kernel_cache(ino) {
                cache.note_creation(Instant::now());
            }
            // Called only to record the data version: a new file has no pages to keep.
            state.revalidate_page_cache(&out.attr);
            let opened = state.open_handle(ino, flags);
            drop(state);
            reply(Ok((out.into(), opened)));
        });
    }
}
