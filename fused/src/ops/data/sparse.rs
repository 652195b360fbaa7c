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

//! FALLOCATE and LSEEK: reserving space, making holes and finding them.
//!
//! A FALLOCATE is a pending mutation, so reads of its range wait for it.  The kernel drops its own
//! pages of a zeroed range when it gets the reply.

use crate::ops::errno::errno;
use crate::ops::request::{attr_of, unexpected_response};
use crate::ops::{Caller, Completion, FilePos, Ops, Reply, Response, Ticket, Wake};
use crate::state::Outdated;
use crate::util::lock;
use common::fs::{
    Cred, FILE_MAX, Fallocate, FallocateMode, Fh, FsError, InodeNo, KillPriv, RESERVE_MAX, Statfs,
};
use common::msg::{FsOp, FsRep, FusedToRaftd};
use nix::errno::Errno;

/// The values of the FUSE protocol, which are the same on every system.
const FALLOC_KEEP_SIZE: i32 = 0x01;
const FALLOC_PUNCH_HOLE: i32 = 0x02;
const FALLOC_ZERO_RANGE: i32 = 0x10;

type OpenFile = (InodeNo, Fh);

/// Checks the arguments of a FALLOCATE.  Punching a hole requires the KEEP_SIZE flag.
fn validate(mode: i32, offset: u64, len: u64, kill_priv: KillPriv) -> Result<Fallocate, Errno> {
    let keep_size = mode & FALLOC_KEEP_SIZE != 0;
    let how = match mode & !FALLOC_KEEP_SIZE {
        0 => FallocateMode::Reserve,
        FALLOC_PUNCH_HOLE if keep_size => FallocateMode::Punch,
        FALLOC_ZERO_RANGE => FallocateMode::Zero,
        _ => return Err(Errno::EOPNOTSUPP),
    };
    if len == 0 {
        return Err(Errno::EINVAL);
    }
    if offset.checked_add(len).is_none_or(|end| end > FILE_MAX) {
        return Err(Errno::EFBIG);
    }
    Ok(Fallocate {
        how,
        offset,
        len,
        keep_size,
        kill_priv,
    })
}

impl Ops {
    /// Handles FALLOCATE.  Above `RESERVE_MAX` it is not atomic, so free space is checked first.
    pub fn fallocate(&self, caller: Caller, at: FilePos, len: u64, mode: i32, reply: Reply<()>) {
        let cred = caller.cred;
        let file = (at.ino, at.fh);
        let kill_priv = self.kill_priv(caller, at.ino, cred.uid != 0);
        match validate(mode, at.offset, len, kill_priv) {
            Ok(what) if what.how != FallocateMode::Punch && what.len > RESERVE_MAX => {
                self.allocate_if_fits(cred, file, what, reply);
            }
            Ok(what) => self.allocate(cred, file, what, reply),
            Err(e) => reply(Err(e)),
        }
    }

    /// Starts an allocation that takes several log entries, or fails with ENOSPC if it exceeds the
    /// free space plus what the file already has.  This avoids filling the disk only to fail.
    fn allocate_if_fits(&self, cred: Cred, file: OpenFile, what: Fallocate, reply: Reply<()>) {
        let (ino, _) = file;
        self.request(cred, FsOp::Getattr { ino }, move |ops, response| {
            let allocated = match response.result {
                Ok(rep) => attr_of(rep).blocks.saturating_mul(512),
                Err(e) => return reply(Err(errno(e))),
            };
            ops.request(cred, FsOp::Statfs, move |ops, response| {
                let free = |st: Statfs| match cred.uid {
                    0 => st.bytes_free,
                    _ => st.bytes_available,
                };
                match response.result {
                    Ok(FsRep::Statfs(st)) if what.len.saturating_sub(allocated) > free(st) => {
                        reply(Err(Errno::ENOSPC));
                    }
                    Ok(FsRep::Statfs(_)) => ops.allocate(cred, file, what, reply),
                    Ok(_) => unexpected_response(),
                    Err(e) => reply(Err(errno(e))),
                }
            });
        });
    }

    /// Sends a FALLOCATE to raftd.  A reservation above `RESERVE_MAX`, the limit for one log entry,
    /// goes in pieces, each after the previous one's response.  If one fails, earlier ones remain.
    fn allocate(&self, cred: Cred, file: OpenFile, mut what: Fallocate, reply: Reply<()>) {
        let (ino, fh) = file;
        let offset = what.offset;
        let mut rest = None;
        if what.how != FallocateMode::Punch && what.len > RESERVE_MAX {
            rest = Some(Fallocate {
                offset: offset + RESERVE_MAX,
                len: what.len - RESERVE_MAX,
                ..what
            });
            what.len = RESERVE_MAX;
        }
        let op = FsOp::Fallocate { ino, what };
        let mut state = lock(&self.state);
        let lost_lock = state.handles.has_lost_lock(fh).then_some(FsError::Io);
        if let Some(e) = lost_lock.or_else(|| state.local_refusal(&self.mount, &op)) {
            drop(state);
            return reply(Err(errno(e)));
        }
        // The kernel extends its file size to this when it gets the reply.
        let end = if what.keep_size { 0 } else { offset + what.len };
        let then = Completion::Callback(Box::new(move |ops, response| match rest {
            None => ops.finish_fallocate(file, end, response, reply),
            Some(_) if response.result.is_err() => ops.finish_fallocate(file, 0, response, reply),
            Some(rest) => {
                ops.finish_fallocate(file, 0, response, Box::new(|_| ()));
                ops.allocate(cred, file, rest, reply);
            }
        }));
        let id = self.register(&mut state, self.deadline(), &op, then);
        // The range is open-ended, because the end of the file may move.
        let inode = state.inodes.get_or_new(ino);
        inode.begin_mutation(id, offset..u64::MAX, Outdated::AttrsAndData);
        let channel = self.channel_for(&state, ino);
        drop(state);
        channel.send(&FusedToRaftd::Req { id, cred, op });
    }

    /// Completes one FALLOCATE request.  Its reply extends the kernel's file size to `end`.
    fn finish_fallocate(&self, file: OpenFile, end: u64, response: Response, reply: Reply<()>) {
        let (ino, fh) = file;
        let mut state = lock(&self.state);
        let ready = state.inodes.end_pending(ino, response.ticket.id);
        let attr = match response.result {
            Ok(FsRep::Attr(attr)) => attr,
            Ok(_) => unexpected_response(),
            Err(e) => return self.fail_mutation(state, ino, Some(fh), e, Some(reply), ready),
        };
        state.inodes.invalidate_checksums(ino, Some(0));
        state.data.note_change(response.index);
        let inode = state.inodes.get_or_new(ino);
        let suid_cleared = inode.record_write(&attr, response.index, end);
        state.inodes.drop_if_unused(ino);
        state.note_local_inode_change(ino, Some(&attr), response.index);
        drop(state);
        ready.into_iter().for_each(|wake| wake(self));
        if suid_cleared {
            self.invalidate_inode(ino, None);
        }
        reply(Ok(()));
    }

    /// Handles SEEK_DATA and SEEK_HOLE, once earlier writes and mapped changes past `offset` are
    /// applied.
    pub fn lseek(&self, cred: Cred, ino: InodeNo, offset: u64, hole: bool, reply: Reply<u64>) {
        let op = FsOp::Seek { ino, offset, hole };
        let seek = move |ops: &Ops, stored: Result<(), Errno>| match stored {
            Ok(()) => ops.request(cred, op, move |_, response| match response.result {
                Ok(FsRep::Offset(at)) => reply(Ok(at)),
                Ok(_) => unexpected_response(),
                Err(e) => reply(Err(errno(e))),
            }),
            Err(e) => reply(Err(e)),
        };
        let id = self.defer_reply(&mut lock(&self.state), Ticket::until(self.deadline()), seek);
        let resume: Wake = Box::new(move |ops| ops.resume_reply(id));
        let wait = move |ops: &Ops| ops.after_pending(ino, Some(offset..u64::MAX), resume);
        self.store_mapped_changes(ino, offset, Box::new(wait));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_and_ranges() {
        let none = KillPriv::No;
        for (mode, offset, len, want) in [
            (0, 0, 0, Errno::EINVAL),
            (0, 1 << 63, 1, Errno::EFBIG),
            (0, u64::MAX, u64::MAX, Errno::EFBIG),
            (1, FILE_MAX, 1, Errno::EFBIG),
            (2, 0, 1, Errno::EOPNOTSUPP),
            (0x13, 0, 1, Errno::EOPNOTSUPP),
            (8, 0, 4096, Errno::EOPNOTSUPP),
            (0x20, 0, 4096, Errno::EOPNOTSUPP),
            (0x40, 0, 4096, Errno::EOPNOTSUPP),
            (-1, 0, 4096, Errno::EOPNOTSUPP),
        ] {
            assert_eq!(validate(mode, offset, len, none), Err(want), "{mode:#x}");
        }
        for (mode, how, keep_size) in [
            (0, FallocateMode::Reserve, false),
            (1, FallocateMode::Reserve, true),
            (3, FallocateMode::Punch, true),
            (0x10, FallocateMode::Zero, false),
            (0x11, FallocateMode::Zero, true),
        ] {
            let got = validate(mode, 1, FILE_MAX - 1, none).unwrap();
            assert_eq!((got.how, got.keep_size), (how, keep_size));
        }
    }
}
