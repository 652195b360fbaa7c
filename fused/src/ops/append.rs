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

//! Joins the small appends of a mount with `async append`, which would otherwise each cost every
//! node a separate write.
//!
//! An append is corked, that is held back, while an earlier write to its file is pending.  Further
//! appends through the same handle extend it.  It is sent when a write completes, or before any
//! other message on the control channel, so nothing that depends on it can overtake it.

use super::{Completion, Ops, State};
use common::fs::Fh;
use common::msg::FsOp;

impl Ops {
    /// Adds the append `op` through `fh` to the corked one.  False if it does not continue that.
    pub(super) fn extend_corked(&self, state: &mut State, fh: Fh, op: &FsOp, data: &[u8]) -> bool {
        let Some(id) = state.last_corked else {
            return false;
        };
        let completion = state
            .inflight
            .get(id)
            .map(|request| &mut request.completion);
        let Some(Completion::Write(write)) = completion else {
            return false;
        };
        if write.fh != Some(fh) || !self.control.extend_corked(id, op, data) {
            return false;
        }
        write.len += data.len() as u32;
        let (ino, end) = write.inode_and_end();
        state.control_bytes += data.len() as u64;
        state.inodes.get_or_new(ino).grow(end);
        true
    }
}
