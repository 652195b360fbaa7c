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

//! Refuses a call that the kernel may have allowed by permissions that are revoked.
//!
//! When a TTL has ended, Linux asks for the attributes before it checks a permission.  But it
//! discards the reply if the inode was written or invalidated meanwhile, and checks the old mode
//! (state/kernel_cache.rs).  And without a quorum, a directory's attributes come from the local
//! state.  So until the kernel has certainly accepted current ones, fused refuses what the old
//! permissions allow and the current ones do not.  Any other result is the kernel's.
//!
//! After a remote change of permissions, users of idmapped mounts and the kernel's NFS server can be
//! refused wrongly, until the file has been unchanged for a second.

use crate::ops::cred::IsMember;
use crate::ops::process_table::NOTICED;
use crate::ops::request::attr_of;
use crate::ops::{Caller, OnResume, Ops, Reply};
use crate::state::access::{Access, is_permitted};
use crate::util::lock;
use common::fs::{FsError, InodeNo};
use common::msg::{FsOp, Kernel};
use common::xattr::ACL_ACCESS;
use nix::errno::Errno;

impl Ops {
    /// Fails `reply` if the caller has lost the permission `wanted`, an inode and its permission
    /// bits (`check_revoked`).  Otherwise passes `reply` on to `then`.
    pub(in crate::ops) fn unless_revoked<T: 'static>(
        &self,
        caller: Caller,
        wanted: (InodeNo, u32),
        reply: Reply<T>,
        then: impl FnOnce(&Ops, Reply<T>) + Send + 'static,
    ) {
        self.check_revoked(caller, wanted, |ops, checked| match checked {
            Ok(()) => then(ops, reply),
            Err(e) => reply(Err(e)),
        });
    }

    /// Gives `then` EACCES if outdated permissions of `ino`, which the kernel may have used, grant
    /// the caller the bits `wanted` and the current ones do not.  raftd is asked for the current
    /// ones only if outdated ones are on record.
    pub(in crate::ops) fn check_revoked(
        &self,
        mut caller: Caller,
        (ino, wanted): (InodeNo, u32),
        then: impl OnResume,
    ) {
        let mut state = lock(&self.state);
        let is_checked = state.needs_lease && state.waits_for_quorum(&self.mount);
        let cache = state.inodes.kernel_cache(ino).filter(|_| is_checked);
        let old = cache.map_or(Vec::new(), |cache| cache.old_access());
        drop(state);
        if !old.is_empty() && self.allows_idmap() {
            caller.cred = self.current_cred(caller.pid);
        }
        if old.is_empty() || caller.cred.uid == 0 {
            return then(self, Ok(()));
        }
        let op = FsOp::GetattrLeased { ino };
        self.request(caller.cred, op, move |ops, response| {
            let current = match response.result {
                Ok(rep) => Access::of(&attr_of(rep)),
                Err(FsError::TimedOut) => return then(ops, Err(Errno::EIO)),
                // The request itself meets that error too.
                Err(_) => return then(ops, Ok(())),
            };
            let name = ACL_ACCESS.to_vec();
            let op = FsOp::Getxattr { ino, name };
            ops.request(caller.cred, op, move |ops, acl| {
                // OpenBSD has checked the mode alone, which raftd restricts to what the ACL grants.
                let acl = match ops.kernel {
                    Kernel::Linux => acl.data.to_vec(),
                    Kernel::OpenBsd => Vec::new(),
                };
                let is_revoked = move |is_member: IsMember| {
                    // If the groups are unknown, the result of the kernel stands.
                    let is_member = |group| is_member(group).or(Some(true));
                    let permits =
                        |access| is_permitted(access, &acl, caller.cred.uid, is_member, wanted);
                    !permits(current) && old.iter().copied().any(permits)
                };
                let without_groups =
                    is_revoked(&|group| (group == caller.cred.gid).then_some(true));
                let refuse = move |ops: &Ops, is_revoked: Result<bool, Errno>| {
                    let is_capable = || ops.is_capable(caller.pid, current, wanted) == Some(true);
                    if is_revoked.unwrap_or(without_groups) && !is_capable() {
                        then(ops, Err(Errno::EACCES));
                    } else {
                        then(ops, Ok(()));
                    }
                };
                ops.check_by_groups(caller, Ops::is_in_group, NOTICED, is_revoked, refuse);
            });
        });
    }
}
