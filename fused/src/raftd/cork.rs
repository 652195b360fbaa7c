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

//! The write that the control channel holds back, so that further ones can join it
//! (ops/data/joining.rs).

use super::RaftdChannel;
use super::payload::{Buffer, Payload};
use crate::util::lock;
use common::fs::{Cred, IO_MAX, InodeNo, ReqId};
use common::msg::{FsOp, FusedToRaftd, SMALL_WRITE_MAX};

struct Corked {
    id: ReqId,
    cred: Cred,
    op: FsOp,
    data: Buffer,
}

impl Corked {
    /// Whether the write `next` differs from this one only in continuing where it ends, and fits.
    fn is_continued_by(&self, cred: Cred, next: &FsOp) -> bool {
        let mut continuation = self.op.clone();
        let (FsOp::Write { offset, len, .. }, FsOp::Write { len: more, .. }) =
            (&mut continuation, next)
        else {
            return false;
        };
        let fits = *len as usize + *more as usize <= IO_MAX;
        *offset += u64::from(*len);
        *len = *more;
        fits && cred == self.cred && continuation == *next
    }
}

/// The messages that precede all others.  They are queued under the lock of the mount's state, where
/// no socket may be written.
#[derive(Default)]
pub(super) struct Cork {
    due: Vec<(FusedToRaftd, Payload)>,
    /// It follows those.
    corked: Option<Corked>,
}

impl Cork {
    fn release(&mut self) {
        if let Some(Corked { id, cred, op, data }) = self.corked.take() {
            let request = FusedToRaftd::Req { id, cred, op };
            self.due.push((request, data.into()));
        }
    }

    /// Takes the messages that must be sent now, and before `next`.
    pub fn take_before(&mut self, next: Option<&FusedToRaftd>) -> Vec<(FusedToRaftd, Payload)> {
        let written = self.corked.as_ref().and_then(|it| it.op.edit().inode());
        if next.is_some_and(|next| !may_overtake(next, written)) {
            self.release();
        }
        std::mem::take(&mut self.due)
    }
}

/// Whether `msg` cannot depend on a write to the file `written`.  Only the messages that are common
/// during a copy are worth the distinction.
fn may_overtake(msg: &FusedToRaftd, written: Option<InodeNo>) -> bool {
    match msg {
        FusedToRaftd::Req {
            op: FsOp::Read { ino, .. } | FsOp::Checksums { ino, .. } | FsOp::Accessed { ino },
            ..
        } => Some(*ino) != written,
        FusedToRaftd::LeaseUse { .. } | FusedToRaftd::DiskReads(_) => true,
        _ => false,
    }
}

impl RaftdChannel {
    /// Holds the write `op` back until `uncork`, or a message that may depend on it.  The write
    /// that was corked before becomes due, and so does the announcement of this one.
    pub fn cork(&self, id: ReqId, cred: Cred, op: FsOp, data: &[u8]) {
        let confirm = (data.len() > SMALL_WRITE_MAX).then_some(id);
        let announcement = FusedToRaftd::Corked { confirm };
        let data = Buffer::new(data);
        let mut cork = lock(&self.cork);
        cork.release();
        cork.due.push((announcement, Payload::new(&[])));
        cork.corked = Some(Corked { id, cred, op, data });
    }

    /// The ID and the length of the corked write.
    pub fn corked(&self) -> Option<(ReqId, usize)> {
        let cork = lock(&self.cork);
        cork.corked.as_ref().map(|it| (it.id, it.data.len()))
    }

    /// Adds the write `next` to the corked one, and returns the result.  None if that has been sent,
    /// has no room, or is not continued by `next`.
    pub fn extend_corked(&self, cred: Cred, next: &FsOp, data: &[u8]) -> Option<FsOp> {
        let mut cork = lock(&self.cork);
        let corked = cork.corked.as_mut();
        let corked = corked.filter(|it| it.is_continued_by(cred, next))?;
        corked.data.extend(data);
        if let FsOp::Write { len, .. } = &mut corked.op {
            *len += data.len() as u32;
        }
        Some(corked.op.clone())
    }

    /// Sends what `cork` has made due.
    pub fn send_due(&self) {
        if !lock(&self.cork).due.is_empty() {
            self.send_after_corked(None);
        }
    }

    /// Sends the corked write, if there is one.
    pub fn uncork(&self) {
        lock(&self.cork).release();
        self.send_due();
    }
}
