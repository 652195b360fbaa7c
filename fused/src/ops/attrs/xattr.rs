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

//! Extended attributes.
//!
//! Linux reads one before the first write to a file (capabilities), and two before a user other
//! than the owner accesses it (ACLs).  Most files have none, as a flag in their attributes says;
//! fused then replies without asking raftd.

use crate::ops::errno::errno;
use crate::ops::request::unexpected_response;
use crate::ops::{Caller, Completion, DataReply, Ops, Reply, Response, State};
use crate::state::access::{Access, CAP_FOWNER};
use crate::state::attr_readers::ANY_THREAD;
use crate::util::lock;
use common::edit::{Edit, Part};
use common::fs::{Attr, Cred, FsError, InodeNo, S_IFMT, S_ISGID, SetAttr};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use common::xattr::{ACL_ACCESS, Namespace, XATTR_SIZE_MAX, XattrMode, namespace};
use nix::errno::Errno;
use std::time::Instant;

const XATTR_CREATE: i32 = 1;
const XATTR_REPLACE: i32 = 2;

/// Parses the flags of setxattr(2).
fn parse_xattr_flags(flags: i32) -> Option<XattrMode> {
    match flags {
        0 => Some(XattrMode::Any),
        XATTR_CREATE => Some(XattrMode::Create),
        XATTR_REPLACE => Some(XattrMode::Replace),
        _ => None,
    }
}

/// Returns `data`, or ERANGE if it exceeds `size`.  A `size` of 0 asks for the length only.
fn check_fits(data: &[u8], size: u32) -> Result<&[u8], Errno> {
    if size == 0 || data.len() <= size as usize {
        Ok(data)
    } else {
        Err(errno(FsError::Range))
    }
}

/// Filters a NUL-separated list of attribute names: only root sees the `trusted` namespace.
fn visible_names(list: &[u8], cred: Cred) -> Vec<u8> {
    let names = list.split_inclusive(|&b| b == 0);
    let hidden = |name: &[u8]| {
        let name = name.strip_suffix(b"\0").unwrap_or(name);
        cred.uid != 0 && namespace(name) == Ok(Namespace::Trusted)
    };
    let visible = names.filter(|name| !hidden(name));
    visible.flatten().copied().collect()
}

impl State {
    /// Marks it as unknown whether `ino` has extended attributes.
    pub(in crate::ops) fn forget_xattrs(&mut self, ino: InodeNo) {
        if let Some(inode) = self.inodes.get(ino) {
            inode.has_xattrs = None;
        }
    }

    /// Updates the caches after this mount has changed an extended attribute at log `index`.
    /// Returns whether that cleared a set-ID bit that the kernel still caches.
    fn note_xattr_change(&mut self, attr: &Attr, index: u64, sets_mode: bool) -> bool {
        let stale = self.changes.inode_changed_since(attr.ino, index);
        let suid_cleared = self.inodes.get(attr.ino).is_some_and(|inode| {
            inode.has_xattrs = (!stale && inode.is_newest(index)).then_some(attr.xattrs);
            let suid_cleared = inode.record_unsent(attr, index);
            if sets_mode {
                inode.set_access(Access::of(attr));
            }
            suid_cleared
        });
        self.note_local_inode_change(attr.ino, Some(attr), index);
        suid_cleared
    }
}

impl Ops {
    /// Whether `ino` is known to have no extended attributes.  Always false on a `strict` mount.
    fn has_no_xattrs(&self, ino: InodeNo) -> bool {
        let mut state = lock(&self.state);
        let inode = state.inodes.get(ino);
        inode.is_some_and(|inode| inode.has_xattrs == Some(false)) && !self.mount.strict
    }

    pub fn getxattr(&self, caller: Caller, ino: InodeNo, name: &[u8], size: u32, reply: DataReply) {
        if let Err(e) = namespace(name) {
            return reply(Err(errno(e)));
        }
        if self.has_no_xattrs(ino) {
            return reply(Err(errno(FsError::NoAttr)));
        }
        let cred = caller.cred;
        let name = name.to_vec();
        let op = FsOp::Getxattr { ino, name };
        self.request(cred, op, move |_, response| match response.result {
            Ok(FsRep::Data { .. }) => reply(check_fits(response.data, size)),
            Ok(_) => unexpected_response(),
            Err(e) => reply(Err(errno(e))),
        });
    }

    pub fn listxattr(&self, caller: Caller, ino: InodeNo, size: u32, reply: DataReply) {
        if self.has_no_xattrs(ino) {
            return reply(Ok(&[]));
        }
        let cred = caller.cred;
        let op = FsOp::Listxattr { ino };
        self.request(cred, op, move |_, response| match response.result {
            Ok(FsRep::Data { .. }) => reply(check_fits(&visible_names(response.data, cred), size)),
            Ok(_) => unexpected_response(),
            Err(e) => reply(Err(errno(e))),
        });
    }

    /// Handles SETXATTR.  `flags` are those of setxattr(2).  `position` is for macOS and must be 0.
    /// raftd is told the `owner` against which the kernel checked permission, as it may be stale.
    #[allow(clippy::too_many_arguments)]
    pub fn setxattr(
        &self,
        caller: Caller,
        ino: InodeNo,
        name: &[u8],
        value: &[u8],
        flags: i32,
        position: u32,
        reply: Reply<()>,
    ) {
        let Some(how) = parse_xattr_flags(flags).filter(|_| position == 0) else {
            return reply(Err(Errno::EINVAL));
        };
        if value.len() > XATTR_SIZE_MAX {
            return reply(Err(errno(FsError::TooLong)));
        }
        let owner = self.checked_owner(caller, ino, CAP_FOWNER);
        let mut state = lock(&self.state);
        let group = state.inodes.get(ino).and_then(|inode| inode.group);
        drop(state);
        let op = FsOp::Setxattr {
            ino,
            name: name.to_vec(),
            len: value.len() as u32,
            how,
            owner,
        };
        if name == ACL_ACCESS && caller.cred.uid != 0 {
            self.set_access_acl(caller, group, op, value, reply);
        } else {
            self.change_xattr(caller, op, value, |_, done| reply(done.map(drop)));
        }
    }

    /// Sets an access ACL, which clears the set-group-ID bit unless the caller is in the file's
    /// `group`.  A log entry carries one group ID, so the file's is sent if the caller has it.
    /// raftd does not clear a directory's bit; a SETATTR follows for that, and the gap is harmless.
    fn set_access_acl(
        &self,
        mut caller: Caller,
        group: Option<u32>,
        op: FsOp,
        value: &[u8],
        reply: Reply<()>,
    ) {
        if let Some(group) = group.filter(|group| self.is_in_group(caller, *group) == Some(true)) {
            caller.cred.gid = group;
        }
        self.change_xattr(caller, op, value, move |ops, done| match done {
            Ok(attr)
                if attr.is_dir()
                    && attr.mode & S_ISGID != 0
                    && ops.is_in_group(caller, attr.gid) == Some(false) =>
            {
                let set = SetAttr {
                    mode: Some(attr.mode & !S_IFMT & !S_ISGID),
                    ..SetAttr::default()
                };
                let reply = Box::new(|done: Result<_, _>| reply(done.map(drop)));
                ops.setattr(caller, attr.ino, None, set, reply);
            }
            done => reply(done.map(drop)),
        });
    }

    pub fn removexattr(&self, caller: Caller, ino: InodeNo, name: &[u8], reply: Reply<()>) {
        let op = FsOp::Removexattr {
            ino,
            name: name.to_vec(),
            owner: self.checked_owner(caller, ino, CAP_FOWNER),
        };
        self.change_xattr(caller, op, &[], |_, done| reply(done.map(drop)));
    }

    /// Sends `op`, a SETXATTR or REMOVEXATTR, and passes the new attributes to `then`.
    fn change_xattr(
        &self,
        caller: Caller,
        op: FsOp,
        value: &[u8],
        then: impl FnOnce(&Ops, Result<Attr, Errno>) + Send + 'static,
    ) {
        let Edit::Inode(ino, Part::Xattr(name)) = op.edit() else {
            return then(self, Err(errno(FsError::Unsupported)));
        };
        if let Err(e) = namespace(name) {
            return then(self, Err(errno(e)));
        }
        let cred = caller.cred;
        let sets_mode = name == ACL_ACCESS;
        let mut state = lock(&self.state);
        if let Some(e) = state.local_refusal(&self.mount, &op) {
            drop(state);
            return then(self, Err(errno(e)));
        }
        state.forget_xattrs(ino);
        let then = Completion::Callback(Box::new(move |ops: &Ops, response: Response| {
            let attr = match response.result {
                Ok(FsRep::Attr(attr)) => attr,
                Ok(_) => unexpected_response(),
                Err(e) => return then(ops, Err(errno(e))),
            };
            let mut state = lock(&ops.state);
            let suid_cleared = state.note_xattr_change(&attr, response.index, sets_mode);
            // Linux learns the new mode from its next GETATTR.  If that had to invalidate the old
            // attributes, Linux would discard the reply and check permissions against the old mode.
            let cache = state.inodes.kernel_cache(ino).filter(|_| sets_mode);
            let has_old_mode = cache.is_some_and(|cache| {
                cache.readers().suspend_ttl(Instant::now());
                cache.must_invalidate(ANY_THREAD, &attr)
            });
            drop(state);
            if suid_cleared || has_old_mode {
                ops.invalidate_inode(ino, None);
            }
            if has_old_mode {
                ops.after_inode_notified(ino, response.ticket, |ops, _| then(ops, Ok(attr)))
            } else {
                then(ops, Ok(attr))
            }
        }));
        let id = self.register(&mut state, self.deadline(), &op, then);
        drop(state);
        self.control
            .send_with(&FusedToRaftd::Req { id, cred, op }, value);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn value_must_fit_the_buffer() {
        assert_eq!(check_fits(b"abc", 0), Ok(&b"abc"[..]));
        assert_eq!(check_fits(b"abc", 3), Ok(&b"abc"[..]));
        assert_eq!(check_fits(b"abc", 2), Err(Errno::ERANGE));
        assert_eq!(check_fits(b"", 0), Ok(&b""[..]));
    }

    #[test]
    fn only_root_sees_trusted_names() {
        let list = b"user.a\0trusted.b\0security.c\0";
        let cred = |uid| Cred { uid, gid: 0 };
        assert_eq!(visible_names(list, cred(0)), list);
        assert_eq!(visible_names(list, cred(1)), b"user.a\0security.c\0");
        assert_eq!(visible_names(b"trusted.b\0", cred(1)), b"");
        assert_eq!(visible_names(b"", cred(1)), b"");
    }

    #[test]
    fn flags() {
        assert_eq!(parse_xattr_flags(0), Some(XattrMode::Any));
        assert_eq!(parse_xattr_flags(1), Some(XattrMode::Create));
        assert_eq!(parse_xattr_flags(2), Some(XattrMode::Replace));
        for other in [3, 4, -1, i32::MAX] {
            assert_eq!(parse_xattr_flags(other), None);
        }
    }
}
