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

//! Decodes the requests that write data: the writing process, and whether the data come from the
//! page cache.

use super::Device;
use crate::kernel::convert::{call, errno, sent_cred};
use crate::kernel::handover::is_resent;
use crate::kernel::serial::Serial;
use crate::ops::abandon::Changed;
use crate::ops::data::{CopyIn, WriteIn};
use crate::ops::interrupt::CallKind;
use crate::ops::{Caller, FilePos, Reply};
use common::histogram::RequestClass as Class;
use fuser::{OpenFlags, ReplyCopyFileRange, ReplyWrite, Request, WriteFlags};

impl Device {
    /// Decodes a WRITE and passes it to `Ops`.  In the body, `mapped` means writeback from the page
    /// cache, and `kills` that set-ID bits must be cleared.  A failure is recorded, because Linux
    /// may try to undo the write with a truncation.
    pub(super) fn start_write(
        &self,
        req: &Request,
        at: FilePos,
        data: &[u8],
        write_flags: WriteFlags,
        flags: OpenFlags,
        reply: ReplyWrite,
    ) {
        let tag = self.handle_tag(req, at.ino, Some(at.fh), Class::Write);
        let mapped = write_flags.contains(WriteFlags::FUSE_WRITE_CACHE);
        if !mapped {
            self.ops.end_size_check(req.pid(), at.ino);
        }
        let kills = if self.killpriv_v2 {
            write_flags.contains(WriteFlags::FUSE_WRITE_KILL_SUIDGID)
        } else {
            !mapped && self.cred(req).uid != 0
        };
        // Not `self.caller`: the thread need not be waiting for this WRITE.
        let pid = req.pid();
        let cred = if mapped {
            self.ops.opener_cred(at.fh)
        } else {
            sent_cred(req).unwrap_or_else(|| self.ops.writer_cred(pid))
        };
        let mut write = WriteIn {
            at,
            data,
            flags: flags.0,
            pid,
            mapped,
            mask: None,
            kill_priv: self.ops.kill_priv(Caller { cred, pid }, at.ino, kills),
            is_ambiguous: false,
        };
        self.ops.recognize_append(pid, &mut write);
        let flags = write.flags;
        let appends = flags & libc::O_APPEND != 0;
        let ops = self.ops.clone();
        let len = data.len() as u64;
        let reply = Serial::new(tag, reply);
        let reply: Reply<u32> = Box::new(move |result| match result {
            Ok(len) => {
                if !mapped {
                    ops.note_written(at.ino, at.offset + u64::from(len));
                }
                reply.send_counted(len.into(), |reply| reply.written(len));
            }
            Err(e) => {
                if !mapped {
                    ops.expect_rollback(at, len, flags, pid, e);
                    ops.note_failed_write(at);
                }
                reply.send(|reply| reply.error(errno(e)));
            }
        });
        // The predecessor may have applied it.
        if appends && !mapped && is_resent(req) {
            return reply(Err(nix::errno::Errno::EIO));
        }
        let kind = if mapped {
            CallKind::Writeback(at.ino)
        } else {
            CallKind::Mutation
        };
        let reply = self
            .ops
            .interruptible_as(call(req), kind, Changed::inode(at.ino), reply);
        self.ops.write(cred, write, reply);
    }

    /// Passes a COPY_FILE_RANGE to `Ops`.  It counts as a write to its target.
    pub(super) fn start_copy(
        &self,
        req: &Request,
        (from, to): (FilePos, FilePos),
        len: u64,
        reply: ReplyCopyFileRange,
    ) {
        let tag = self.handle_tag(req, to.ino, Some(to.fh), Class::Write);
        self.ops.end_size_check(req.pid(), to.ino);
        let reply = Serial::new(tag, reply);
        let reply: Reply<u64> = Box::new(move |result| match result {
            Ok(len) => reply.send_counted(len, |reply| reply.copied(len)),
            Err(e) => reply.send(|reply| reply.error(errno(e))),
        });
        let copy = CopyIn {
            id: call(req).id,
            caller: self.verified_caller(req),
            from,
            to,
            len,
        };
        let reply = self.interruptible_mutation(req, Changed::inode(to.ino), reply);
        self.ops.copy_range(copy, reply);
    }
}
