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

//! Tells fused where a directory is after a remote rename, so that its kernel can follow it.

use super::{Client, FsResult};
use crate::env::task::{block_in_place, spawn};
use crate::fs::{inode, path};
use crate::store::fs_error;
use common::fs::{FsError, InodeNo, ReqId};
use common::lookup::PATH_LEN_MAX;
use common::msg::FsRep;
use std::sync::Arc;

impl Client {
    /// Replies with the current path of `dir` in this mount.  That runs in a task, because finding
    /// a name means scanning its directory.
    pub(super) fn serve_dir_path(self: &Arc<Self>, id: ReqId, dir: InodeNo) {
        let client = self.clone();
        spawn(async move {
            let index = client.applied();
            client.reply(id, index, block_in_place(|| client.dir_path(dir)));
        });
    }

    /// The path of `dir` relative to the mount's root.  `NotFound` if the directory was removed, is
    /// not below that root, or has too long a path.
    fn dir_path(&self, dir: InodeNo) -> FsResult {
        let meta = self.mounts.store.meta();
        let root = self.to_global_ino(InodeNo::ROOT)?;
        let dir = self.to_global_ino(dir)?;
        if inode::getattr(&meta.read(), dir).map_err(fs_error)?.nlink == 0 {
            return Err(FsError::NotFound);
        }
        let [root, dir] = [root, dir].map(|ino| path::of_directory(meta, ino));
        let (mut root, dir) = root.zip(dir).ok_or(FsError::NotFound)?;
        if !root.ends_with(b"/") {
            root.push(b'/');
        }
        match dir.strip_prefix(root.as_slice()) {
            Some(below) if below.len() <= PATH_LEN_MAX => Ok(FsRep::Target(below.to_vec())),
            _ => Err(FsError::NotFound),
        }
    }
}
