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

//! The operations that create, remove and rename directory entries.

use super::errno::errno;
use super::lookup::EntryOut;
use super::open::OpenOut;
use super::request::attr_of;
use super::revalidate::Resolution;
use super::{Caller, Ops, Reply, Response};
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::{check_name, Attr, FsError, InodeNo, SYMLINK_MAX, S_IFMT, S_IFREG};
use common::msg::FsOp;
use nix::errno::Errno;
use std::time::{Duration, Instant};

const RENAME_NOREPLACE: u32 = 1;
const RENAME_EXCHANGE: u32 = 2;

impl Ops {
    /// Sends `op`, a MKNOD, MKDIR, SYMLINK or LINK that creates `name`, and replies with the entry.
    fn make_entry(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        op: FsOp,
        reply: Reply<EntryOut>,
    ) {
        if let Err(e) = check_name(name) {
            return reply(Err(errno(e)));
        }
        let (name, done, pid) = (name.to_vec(), op.clone(), caller.pid);
        self.request_new_entry(caller, parent, op, move |ops, response| {
            match response.result {
                Ok(rep) => {
                    let applied = (response.dirs, response.index);
                    let entry = ops.finish_entry(&done, (parent, &name), attr_of(rep), applied);
                    lock(&ops.state).estale.end(pid);
                    reply(Ok(entry));
                }
                Err(e) => reply(Err(ops.errno_for_dirs(pid, &[parent], e))),
            }
        });
    }

    /// Updates the caches after `op` has created a name, and builds the reply.  `dirs` has the new
    /// attributes of the directory, as of log `index`.
    fn finish_entry(
        &self,
        op: &FsOp,
        (parent, name): (InodeNo, &[u8]),
        attr: Attr,
        (dirs, index): (Vec<Attr>, u64),
    ) -> EntryOut {
        let mut state = lock(&self.state);
        state.local_mutation(op, dirs, index);
        let linked = matches!(op, FsOp::Link { .. });
        let counted = state.cache_mode == CacheMode::Kernel || !linked;
        drop(state);
        let mut entry = self.entry_out(parent, name, attr, index);
        if !counted {
            // OpenBSD ignores the reply to LINK, so it does not count as a lookup.
            self.forget(entry.attr.ino, 1);
        }
        if let Some(inode) = lock(&self.state).inodes.get(entry.attr.ino) {
            match linked {
                true => inode.kernel_cache.local_change(Instant::now()),
                false => inode.kernel_cache.created(Instant::now()),
            }
        }
        if linked {
            // Linux accepts these attributes even if the inode was invalidated meanwhile.
            entry.attr_ttl = Duration::ZERO;
        }
        entry
    }

    /// Creates a node.  `mode` includes the file type; raftd applies the umask.
    pub fn mknod(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        rdev: u32,
        reply: Reply<EntryOut>,
    ) {
        // OpenBSD creates regular files with MKNOD and then sends OPEN.  Do both in one request.
        if mode & S_IFMT == S_IFREG && lock(&self.state).cache_mode == CacheMode::Fused {
            let (pid, flags) = (caller.pid, libc::O_RDWR | libc::O_EXCL);
            let then = move |ops: &Ops, created: Result<(EntryOut, OpenOut), Errno>| {
                reply(created.map(|(entry, opened)| {
                    ops.keep_preopened(pid, entry.attr.ino, opened.fh);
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
        self.make_entry(caller, parent, name, op, reply);
    }

    pub fn mkdir(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        reply: Reply<EntryOut>,
    ) {
        let op = FsOp::Mkdir {
            parent,
            name: name.to_vec(),
            mode,
            umask,
        };
        self.make_entry(caller, parent, name, op, reply);
    }

    pub fn symlink(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        target: &[u8],
        reply: Reply<EntryOut>,
    ) {
        if target.len() > SYMLINK_MAX {
            return reply(Err(Errno::ENAMETOOLONG));
        }
        let op = FsOp::Symlink {
            parent,
            name: name.to_vec(),
            target: target.to_vec(),
        };
        self.make_entry(caller, parent, name, op, reply);
    }

    pub fn link(
        &self,
        caller: Caller,
        ino: InodeNo,
        parent: InodeNo,
        name: &[u8],
        reply: Reply<EntryOut>,
    ) {
        let op = FsOp::Link {
            ino,
            parent,
            name: name.to_vec(),
        };
        self.make_entry(caller, parent, name, op, reply);
    }

    /// Creates and opens a regular file.  `then` gets its entry and handle once the inode's queued
    /// invalidations have reached the kernel.  If those time out, the handle is closed.
    #[allow(clippy::too_many_arguments)]
    pub fn create(
        &self,
        caller: Caller,
        parent: InodeNo,
        name: &[u8],
        (mode, umask): (u32, u32),
        flags: i32,
        then: impl FnOnce(&Ops, Result<(EntryOut, OpenOut), Errno>) + Send + 'static,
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
        self.request_new_entry(caller, parent, op, move |ops, response| {
            match response.result {
                Ok(rep) => {
                    let applied = (response.dirs, response.index);
                    let entry = ops.finish_entry(&done, (parent, &name), attr_of(rep), applied);
                    let (ino, attr) = (entry.attr.ino, &entry.attr);
                    let opened = {
                        let mut state = lock(&ops.state);
                        state.estale.end(pid);
                        let keep_cache = state.may_keep_cache(attr);
                        let opened = state.open_handle(ino, flags);
                        // The creator's SETATTRs are acknowledged early, so its close waits.
                        state.handles.set_creator(opened.fh, pid);
                        state.inodes.get_or_new(ino).active().created_by = Some(opened.fh);
                        OpenOut {
                            keep_cache,
                            no_flush: false,
                            ..opened
                        }
                    };
                    ops.after_inode_notified(
                        ino,
                        response.id,
                        response.deadline,
                        move |ops, done| {
                            if done.is_err() {
                                ops.release(opened.fh);
                                ops.forget(ino, 1);
                                // The file exists, although the kernel gets an error.
                                ops.invalidate_name(parent, &name, None);
                                ops.invalidate_inode(parent, Some(0));
                            }
                            then(ops, done.map(|()| (entry, opened)));
                        },
                    );
                }
                Err(e) => then(ops, Err(ops.errno_for_dirs(pid, &[parent], e))),
            }
        });
    }

    pub fn unlink(&self, caller: Caller, parent: InodeNo, name: &[u8], reply: Reply<()>) {
        if let Err(e) = check_name(name) {
            return reply(Err(errno(e)));
        }
        let name = name.to_vec();
        self.remove_entry(caller, FsOp::Unlink { parent, name }, reply);
    }

    pub fn rmdir(&self, caller: Caller, parent: InodeNo, name: &[u8], reply: Reply<()>) {
        if let Err(e) = check_name(name) {
            return reply(Err(errno(e)));
        }
        let name = name.to_vec();
        self.remove_entry(caller, FsOp::Rmdir { parent, name }, reply);
    }

    /// Renames an entry.  `flags` are those of renameat2(2).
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
        self.remove_entry(caller, op, reply);
    }

    /// Sends `op`, an UNLINK, RMDIR or RENAME, and updates the caches if it succeeds.
    fn remove_entry(&self, caller: Caller, op: FsOp, reply: Reply<()>) {
        let (done, pid) = (op.clone(), caller.pid);
        let dirs = match &op {
            FsOp::Unlink { parent, .. } | FsOp::Rmdir { parent, .. } => vec![*parent],
            FsOp::Rename {
                parent, new_parent, ..
            } => vec![*parent, *new_parent],
            _ => Vec::new(),
        };
        let inodes = dirs.clone();
        let then = move |ops: &Ops, response: Response<'_>| {
            if response.result.is_ok() {
                ops.update_renamed_parent(&done);
                let mut state = lock(&ops.state);
                state.local_mutation(&done, response.dirs, response.index);
                state.estale.end(pid);
            }
            let result = response.result.map(drop);
            reply(result.map_err(|e| match (e, &done) {
                // OpenBSD leaves the type check to the file system; its unlink(2) gives EPERM.
                (FsError::IsDir, FsOp::Unlink { .. }) if ops.cache_mode() == CacheMode::Fused => {
                    Errno::EPERM
                }
                (e, _) => ops.errno_for_dirs(pid, &dirs, e),
            }));
        };
        let inodes = (inodes, Resolution::Cached);
        self.request_by_path(self.deadline(), caller, inodes, op, Box::new(then));
    }
}
