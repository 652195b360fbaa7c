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

//! Access times, with the rules of the Linux mount option `relatime`: a file that is read
//! repeatedly costs at most one log entry a day.

use super::effects::Reply;
use super::error::OpResult;
use super::inode;
use super::txn::Txn;
use common::fs::{atime_due, InodeNo, Time};

impl Txn<'_, '_> {
    /// Updates the atime of inodes that were read, without changing their ctime.  Skips an inode
    /// whose ctime differs from the one at the read, because a user may have set its atime since.
    pub(super) fn update_atime(&mut self, inodes: &[(InodeNo, Time)]) -> OpResult<Reply> {
        for (ino, ctime) in inodes {
            let Some(mut inode) = inode::get(self.tx, *ino)? else {
                continue;
            };
            let attr = inode.attr(*ino);
            if inode.ctime == *ctime && self.time.sec >= atime_due(&attr) {
                inode.atime = self.time;
                inode::put(self.tx, *ino, &inode)?;
                self.inode_changed(*ino, None);
            }
        }
        Ok(Reply::Done)
    }
}
