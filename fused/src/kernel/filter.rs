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

//! Keeps the requests of an events process (ops/events) from `Device`, so that none is executed.
//!
//! fuser sees only `Filter`, and each of its methods that takes a caller comes from one macro, which
//! tests that caller first.  A request that is missing here reaches nobody, and fails with ENOSYS.
//! Only GETXATTR is passed on for that process too, since it changes nothing.
//! The same table says which requests a writer announces to the watchers on other mounts.

use super::convert::{attr_reply, dentry, empty_reply, entry_reply, inode, open_reply};
use super::requests::Device;
use crate::ops::events::{Replayed, is_ghost};
use crate::state::latency::Tag;
use common::fs::Fh;
use common::histogram::RequestClass as Class;
use fuser::{
    CopyFileRangeFlags, Errno, FallocateFlags, FileHandle, FileType, Filesystem, INodeNo,
    IoctlFlags, KernelConfig, LockOwner, LockType, Mode, OpenFlags, Owner, RenameFlags, ReplyAttr,
    ReplyCopyFileRange, ReplyCreate, ReplyData, ReplyDirectory, ReplyDirectoryPlus, ReplyEmpty,
    ReplyEntry, ReplyIoctl, ReplyLock, ReplyLseek, ReplyOpen, ReplyStatfs, ReplyStatx, ReplyWrite,
    ReplyXattr, Request, RequestId, SecurityContext, SetAttr, StatxMask, Whence, WriteFlags,
    XattrFlags,
};
use std::ffi::OsStr;
use std::io;
use std::path::Path;

pub(super) struct Filter(pub Device);

/// Defines requests.  That of an events process goes to the closure after `replayed`, or else fails.
/// Any other goes to `Device`, after the announcement of the inode that it `changes`.
macro_rules! requests {
    ($(fn $name:ident($($arg:ident: $type:ty),*) -> $reply:ty
       $(, changes $changed:ident)? $(, replayed $replayed:expr)?;)*) => {$(
        fn $name(&self, req: &Request, $($arg: $type,)* reply: $reply) {
            if let Some(_process) = self.0.ops.replayed_by(req.pid()) {
                return requests!(@replayed self, req, _process, reply $(, $replayed)?);
            }
            $(self.0.ops.announce_change(inode($changed));)?
            self.0.$name(req, $($arg,)* reply);
        }
    )*};
    (@replayed $self:ident, $req:ident, $process:ident, $reply:ident) => {
        $reply.error(Errno::EPERM)
    };
    (@replayed $self:ident, $req:ident, $process:ident, $reply:ident, $replayed:expr) => {
        answer($process, $self.0.tag($req, INodeNo::ROOT, Class::Other), $reply, $replayed)
    };
}

/// Calls `replayed`.  This gives the closure its types.
fn answer<'o, R>(
    process: Replayed<'o>,
    tag: Tag,
    reply: R,
    replayed: impl FnOnce(Replayed<'o>, Tag, R),
) {
    replayed(process, tag, reply);
}

impl Filesystem for Filter {
    fn init(&mut self, req: &Request, config: &mut KernelConfig) -> io::Result<()> {
        self.0.init(req, config)
    }

    fn destroy(&self) {
        self.0.destroy();
    }

    fn interrupt(&self, req: &Request, id: RequestId) -> Result<(), Errno> {
        self.0.interrupt(req, id)
    }

    fn forget(&self, req: &Request, ino: INodeNo, nlookup: u64) {
        self.0.forget(req, ino, nlookup);
    }

    /// The kernel sends this by itself, and an events process has no real handle.
    fn release(
        &self,
        req: &Request,
        ino: INodeNo,
        fh: FileHandle,
        flags: OpenFlags,
        owner: Option<LockOwner>,
        flush: bool,
        reply: ReplyEmpty,
    ) {
        self.0.ops.announce_close(Fh(fh.0));
        self.0.release(req, ino, fh, flags, owner, flush, reply);
    }

    /// The kernel caches an ACL for all programs, so an events process too must get the real one.
    fn getxattr(&self, req: &Request, ino: INodeNo, name: &OsStr, size: u32, reply: ReplyXattr) {
        if is_ghost(inode(ino)) && self.0.ops.replayed_by(req.pid()).is_some() {
            return reply.error(Errno::NO_XATTR);
        }
        self.0.getxattr(req, ino, name, size, reply);
    }

    requests! {
        fn lookup(dir: INodeNo, name: &OsStr) -> ReplyEntry,
            replayed |it, tag, reply| it.lookup(dentry(dir, name), entry_reply(tag, reply));
        fn getattr(ino: INodeNo, fh: Option<FileHandle>) -> ReplyAttr,
            replayed |it, tag, reply| it.getattr(inode(ino), attr_reply(tag, reply));
        fn setattr(ino: INodeNo, set: SetAttr, fh: Option<FileHandle>, kill: bool) -> ReplyAttr,
            changes ino,
            replayed |it, tag, reply| it.setattr(inode(ino), attr_reply(tag, reply));
        fn mknod(dir: INodeNo, name: &OsStr, kind: FileType, mode: Mode, umask: Mode, rdev: u32,
            owner: Owner, labels: &[SecurityContext<'_>]) -> ReplyEntry,
            replayed |it, tag, reply| it.create(dentry(dir, name), entry_reply(tag, reply));
        fn mkdir(dir: INodeNo, name: &OsStr, mode: Mode, umask: Mode, owner: Owner,
            labels: &[SecurityContext<'_>]) -> ReplyEntry,
            replayed |it, tag, reply| it.create(dentry(dir, name), entry_reply(tag, reply));
        fn unlink(dir: INodeNo, name: &OsStr) -> ReplyEmpty,
            replayed |it, tag, reply| it.remove(dentry(dir, name), empty_reply(tag, reply));
        fn rmdir(dir: INodeNo, name: &OsStr) -> ReplyEmpty,
            replayed |it, tag, reply| it.remove(dentry(dir, name), empty_reply(tag, reply));
        fn rename(dir: INodeNo, name: &OsStr, new_dir: INodeNo, new_name: &OsStr,
            flags: RenameFlags, owner: Option<Owner>) -> ReplyEmpty,
            replayed |it, tag, reply| {
                it.rename(dentry(dir, name), dentry(new_dir, new_name), empty_reply(tag, reply))
            };
        fn open(ino: INodeNo, flags: OpenFlags, kill: bool) -> ReplyOpen,
            replayed |it, tag, reply| it.open(inode(ino), open_reply(tag, reply));
        fn removexattr(ino: INodeNo, name: &OsStr) -> ReplyEmpty,
            changes ino,
            replayed |it, tag, reply| it.removexattr(inode(ino), empty_reply(tag, reply));

        // The writeback of a mapping has no caller, even if a replay has caused it.
        fn write(ino: INodeNo, fh: FileHandle, offset: u64, data: &[u8], how: WriteFlags,
            flags: OpenFlags, owner: Option<LockOwner>) -> ReplyWrite, changes ino;
        fn fallocate(ino: INodeNo, fh: FileHandle, offset: u64, len: u64, mode: FallocateFlags)
            -> ReplyEmpty, changes ino;
        fn copy_file_range(source: INodeNo, source_fh: FileHandle, from: u64, ino: INodeNo,
            fh: FileHandle, to: u64, len: u64, flags: CopyFileRangeFlags)
            -> ReplyCopyFileRange, changes ino;
        fn setxattr(ino: INodeNo, name: &OsStr, value: &[u8], flags: XattrFlags, position: u32,
            kill: bool) -> ReplyEmpty, changes ino;

        fn create(dir: INodeNo, name: &OsStr, mode: Mode, umask: Mode, flags: OpenFlags, kill: bool,
            owner: Owner, labels: &[SecurityContext<'_>]) -> ReplyCreate;
        fn tmpfile(dir: INodeNo, mode: Mode, umask: Mode, flags: OpenFlags, kill: bool, owner: Owner,
            labels: &[SecurityContext<'_>]) -> ReplyCreate;
        fn symlink(dir: INodeNo, name: &OsStr, target: &Path, owner: Owner,
            labels: &[SecurityContext<'_>]) -> ReplyEntry;
        fn link(ino: INodeNo, dir: INodeNo, name: &OsStr) -> ReplyEntry;
        fn statx(ino: INodeNo, fh: Option<FileHandle>, mask: StatxMask) -> ReplyStatx;
        fn statfs(ino: INodeNo) -> ReplyStatfs;
        fn readlink(ino: INodeNo) -> ReplyData;
        fn listxattr(ino: INodeNo, size: u32) -> ReplyXattr;
        fn read(ino: INodeNo, fh: FileHandle, offset: u64, size: u32, flags: OpenFlags,
            owner: Option<LockOwner>) -> ReplyData;
        fn lseek(ino: INodeNo, fh: FileHandle, offset: u64, whence: Whence) -> ReplyLseek;
        fn flush(ino: INodeNo, fh: FileHandle, owner: LockOwner) -> ReplyEmpty;
        fn fsync(ino: INodeNo, fh: FileHandle, is_data: bool) -> ReplyEmpty;
        fn syncfs(ino: INodeNo) -> ReplyEmpty;
        fn opendir(ino: INodeNo, flags: OpenFlags) -> ReplyOpen;
        fn readdir(ino: INodeNo, fh: FileHandle, offset: u64) -> ReplyDirectory;
        fn readdirplus(ino: INodeNo, fh: FileHandle, offset: u64) -> ReplyDirectoryPlus;
        fn fsyncdir(ino: INodeNo, fh: FileHandle, is_data: bool) -> ReplyEmpty;
        fn releasedir(ino: INodeNo, fh: FileHandle, flags: OpenFlags) -> ReplyEmpty;
        fn getlk(ino: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64,
            kind: LockType) -> ReplyLock;
        fn setlk(ino: INodeNo, fh: FileHandle, owner: LockOwner, start: u64, end: u64,
            kind: LockType, pid: u32, waits: bool) -> ReplyEmpty;
        fn flock(ino: INodeNo, fh: FileHandle, owner: LockOwner, kind: LockType, pid: u32,
            waits: bool) -> ReplyEmpty;
        fn ioctl(ino: INodeNo, fh: FileHandle, flags: IoctlFlags, command: u32, input: &[u8],
            size: u32) -> ReplyIoctl;
    }
}
