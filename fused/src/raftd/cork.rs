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

//! The append that a channel holds back, so that further ones can join it (data/write.rs).

use super::{RaftdChannel, SMALL_PAYLOAD_MAX};
use crate::util::lock;
use common::fs::ReqId;
use common::msg::{FsOp, FusedToRaftd};

pub(super) struct Corked {
    pub request: FusedToRaftd,
    pub data: Vec<u8>,
}

impl RaftdChannel {
    /// Holds `request` back until `uncork` or the next message.  False if another one is corked.
    pub fn cork(&self, request: &FusedToRaftd, data: &[u8]) -> bool {
        let mut corked = lock(&self.corked);
        let is_free = corked.is_none();
        corked.get_or_insert_with(|| Corked {
            request: request.clone(),
            data: data.to_vec(),
        });
        is_free
    }

    /// Adds the data of the write `next` to request `id`, if that is still corked and has room,
    /// and `next` differs from it only in continuing where it ends.
    pub fn extend_corked(&self, id: ReqId, next: &FsOp, data: &[u8]) -> bool {
        let mut corked = lock(&self.corked);
        let Some(Corked {
            request: FusedToRaftd::Req { id: of, op, .. },
            data: held,
        }) = &mut *corked
        else {
            return false;
        };
        let mut continuation = op.clone();
        let (FsOp::Write { offset, len, .. }, FsOp::Write { len: total, .. }) =
            (&mut continuation, op)
        else {
            return false;
        };
        *offset += held.len() as u64;
        *len = data.len() as u32;
        if *of != id || continuation != *next || held.len() + data.len() > SMALL_PAYLOAD_MAX {
            return false;
        }
        held.extend_from_slice(data);
        *total = held.len() as u32;
        true
    }

    /// Sends the append that is being held back, if there is one.
    pub fn uncork(&self) {
        if lock(&self.corked).is_some() {
            self.send_after_corked(None);
        }
    }
}
