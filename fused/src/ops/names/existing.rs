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

//! Opens the file that another node has created between a failed LOOKUP and its CREATE.
//!
//! ESTALE would make the kernel start again and open the file as usual, but it does so only once.
//! So fused replies with the existing file.  The kernel takes that for a new one, so fused checks
//! the permissions and truncates it.  It leaves the first refusal to the kernel, which knows the
//! caller's capabilities, by ESTALE.

use super::lookup::EntryOut;
use crate::ops::data::OpenOut;
use crate::ops::errno::errno;
use crate::ops::request::attr_of;
use crate::ops::{Caller, Dentry, Ops, Response};
use crate::state::access::{Access, WRITE, is_permitted, wanted_by};
use crate::state::ttl::Ttl;
use crate::util::lock;
use common::fs::{Attr, FsError, InodeNo, SetAttr, SetTime};
use common::msg::{FsOp, LookedUp};
use common::xattr::ACL_ACCESS;
use nix::errno::Errno;
use std::time::Instant;

const S_ISVTX: u32 = 0o1000;

pub(in crate::ops) type OnCreated =
    Box<dyn FnOnce(&Ops, Result<(EntryOut, OpenOut), Errno>) + Send>;

/// A CREATE request.
pub(in crate::ops) struct Create {
    pub caller: Caller,
    pub parent: InodeNo,
    pub name: Vec<u8>,
    pub mode: u32,
    pub umask: u32,
    pub flags: i32,
    pub deadline: Instant,
    pub then: OnCreated,
}

impl Ops {
    /// Opens the existing file, or creates one after all if it has been removed again.
    pub(super) fn open_existing(&self, create: Create) {
        let parent = create.parent;
        let name = create.name.clone();
        let deadline = create.deadline;
        let cred = create.caller.cred;
        let op = FsOp::LookupCurrent { parent, name };
        self.request_until(deadline, cred, op, move |ops, response| {
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(FsError::NotFound) => return ops.send_create_file(create),
                Err(e) => {
                    let failed = ops.retry_stale_once(create.caller.pid, Err(e), Errno::ENOENT);
                    return (create.then)(ops, failed);
                }
            };
            // The reply to CREATE can only be a regular file.
            match attr {
                _ if attr.is_file() => ops.check_directory(create, attr),
                _ if attr.is_dir() => ops.fail_existing(create, attr.ino, FsError::IsDir),
                _ => ops.fail_existing(create, attr.ino, FsError::Stale),
            }
        });
    }

    /// Sends `op`, one step in opening the existing file `ino`, and passes the response to `next`.
    /// Any error but that of a missing ACL fails the CREATE instead, and releases the file's pin.
    fn step(
        &self,
        create: Create,
        ino: InodeNo,
        op: FsOp,
        next: impl FnOnce(&Ops, Create, Response<'_>) + Send + 'static,
    ) {
        let deadline = create.deadline;
        let cred = create.caller.cred;
        self.request_until(deadline, cred, op, move |ops, response| {
            match response.result {
                Ok(_) | Err(FsError::NoAttr) => next(ops, create, response),
                Err(e) => ops.fail_existing(create, ino, e),
            }
        });
    }

    /// Refuses another user's file in a shared sticky directory, as fs.protected_regular does.
    fn check_directory(&self, create: Create, attr: Attr) {
        let op = FsOp::Getattr { ino: create.parent };
        self.step(create, attr.ino, op, move |ops, create, response| {
            let is_foreign = |dir: Attr| {
                let is_shared = dir.mode & S_ISVTX != 0 && dir.mode & 0o022 != 0;
                is_shared && ![dir.uid, create.caller.cred.uid].contains(&attr.uid)
            };
            if response.result.map(attr_of).map_or(true, is_foreign) {
                ops.fail_existing(create, attr.ino, FsError::NoPermission)
            } else {
                ops.check_permission(create, attr)
            }
        });
    }

    /// Fetches the file's ACL and checks that the caller may open it, which the kernel does not
    /// check for a file that it takes to be new.  If so, goes on to the next step.
    fn check_permission(&self, create: Create, attr: Attr) {
        let ino = attr.ino;
        let name = ACL_ACCESS.to_vec();
        let op = FsOp::Getxattr { ino, name };
        self.step(create, ino, op, move |ops, create, response| {
            let caller = create.caller;
            let wanted = wanted_by(create.flags);
            // On an idmapped mount, the groups in /proc are not translated as the caller's IDs are.
            let is_mapped = ops.allows_idmap() && ops.current_cred(caller.pid) != caller.cred;
            let is_member = |group| {
                if is_mapped {
                    (group == caller.cred.gid).then_some(true)
                } else {
                    ops.is_in_group(caller, group)
                }
            };
            let access = Access::of(&attr);
            let uid = caller.cred.uid;
            if !is_permitted(access, response.data, uid, is_member, wanted) {
                ops.fail_existing(create, ino, FsError::NoPermission)
            } else if wanted & WRITE != 0 {
                ops.check_not_running(create, ino)
            } else {
                ops.truncate_existing(create, ino)
            }
        });
    }

    /// Fails the CREATE with ETXTBSY if another mount executes the file, and otherwise goes on to
    /// truncate it.  To find out, it opens the file for writing for a moment, which raftd then
    /// refuses.
    fn check_not_running(&self, create: Create, ino: InodeNo) {
        let write = true;
        let looked_up = LookedUp::Pinned;
        let op = FsOp::Open {
            ino,
            write,
            looked_up,
        };
        self.step(create, ino, op, move |ops, create, _| {
            ops.release_inode(ino);
            ops.truncate_existing(create, ino);
        });
    }

    /// Truncates the file if the flags say so, and replies with its current attributes.
    fn truncate_existing(&self, create: Create, ino: InodeNo) {
        let caller = create.caller;
        let truncates = create.flags & libc::O_TRUNC != 0;
        let op = if truncates {
            FsOp::Setattr {
                ino,
                set: SetAttr {
                    size: Some(0),
                    mtime: Some(SetTime::Now),
                    kill_priv: self.kill_priv(caller, ino, caller.cred.uid != 0),
                    ..SetAttr::default()
                },
                early: false,
                owner: None,
            }
        } else {
            FsOp::Getattr { ino }
        };
        self.step(create, ino, op, move |ops, create, response| {
            let as_of = response.as_of();
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(e) => return ops.fail_existing(create, ino, e),
            };
            if truncates {
                lock(&ops.state).note_setattr(&attr, response.index);
            }
            let at = Dentry::new(create.parent, &create.name);
            let mut entry = ops.prepare_entry(create.caller.pid, at, attr, as_of);
            let mut state = lock(&ops.state);
            // Linux accepts these attributes even if the inode was invalidated meanwhile.
            entry.attr_ttl = Ttl::ZERO;
            let inode = state.inodes.get_or_new(ino);
            inode.kernel_cache.note_local_change(Instant::now());
            inode.kernel_cache.size_bounds.include(entry.attr.size);
            if inode.is_open() {
                inode.kernel_cache.size_bounds.fix_min();
            }
            // The pin of the lookup becomes that of the handle.
            let mut opened = state.open_handle(ino, create.flags);
            opened.no_flush = false;
            drop(state);
            (create.then)(ops, Ok((entry, opened)));
        });
    }

    /// Fails the CREATE with `e`, and releases the pin of the existing file `ino`.  A missing
    /// permission first gives ESTALE, so that Linux repeats the open and decides itself.
    fn fail_existing(&self, create: Create, ino: InodeNo, e: FsError) {
        self.release_inode(ino);
        let failed = match e {
            FsError::Busy => Err(Errno::ETXTBSY),
            FsError::NoPermission => {
                self.retry_stale_once(create.caller.pid, Err(FsError::Stale), Errno::EACCES)
            }
            e => Err(errno(e)),
        };
        (create.then)(self, failed);
    }
}
