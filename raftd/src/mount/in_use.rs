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

//! Tells dfsctl which directories in use its changes would disturb.

use super::{Client, FsResult};
use crate::env::clock::Instant;
use crate::env::task::block_in_place;
use crate::fs::in_use;
use crate::fs::inode_set::InodeSet;
use crate::store::fs_error;
use common::fs::{FsError, ReqId};
use common::msg::FsRep;
use common::transaction::{ITEMS_MAX, PATH_BYTES_MAX, TreePath};
use futures_util::future::try_join;

impl Client {
    /// Answers `FsOp::InUse` from a state that has every acknowledged change.  It accepts as many
    /// paths as a transaction can change.
    pub(super) async fn find_in_use(
        &self,
        id: ReqId,
        paths: &[TreePath],
        deadline: Instant,
    ) -> FsResult {
        if !self.kind.is_dfsctl() {
            return Err(FsError::NoPermission);
        }
        let bytes: usize = paths.iter().map(|path| path.0.len()).sum();
        if paths.len() > 2 * ITEMS_MAX || bytes > PATH_BYTES_MAX {
            return Err(FsError::TooBig);
        }
        let all = InodeSet::all();
        let names = self.pass_barrier(id, &all, deadline);
        // A read lease covers the names, but not the users of a directory.
        let users = self.mounts.read_barrier.wait(deadline);
        try_join(names, users).await?;
        let found = block_in_place(|| in_use::overlapping(&self.mounts.view(), paths));
        found.map(FsRep::InUse).map_err(fs_error)
    }
}
