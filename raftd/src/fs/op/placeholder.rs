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

//! Operations that only stand for something else.
//!
//! They are logged or sent to peers, so they keep their encoding, which is that of an operation on
//! delegations.  None of them grants or ends a delegation.

use super::Op;
use crate::fs::inode_set::InodeSet;
use common::fs::SessionId;

impl Op {
    /// An operation that uses up a sequence number, and always fails with `Invalid`: a session can
    /// release only its own delegation, and no session has this ID.
    pub fn filler() -> Op {
        Op::ReleaseDelegation {
            session: SessionId(0),
        }
    }

    /// Stands for any change to the inodes in `scope`, to take back the read leases that cover
    /// them.  It must not be proposed.
    pub fn any_change_to(scope: InodeSet) -> Op {
        Op::AcquirePartial { scope }
    }

    /// Stands for any change to any inode, to take back all read leases.  It must not be proposed.
    pub fn any_change() -> Op {
        Op::AcquireGlobal
    }
}
