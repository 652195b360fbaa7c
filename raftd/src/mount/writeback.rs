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

//! What fused must know to write a mapping back without undoing the changes of others
//! (fused/src/ops/data/writeback.rs): the data version of each open file, and the bytes that have
//! changed since an earlier version.

use super::{Client, FsResult};
use crate::env::clock::Instant;
use crate::fs::inode;
use crate::store::fs_error;
use common::fs::{FsError, InodeNo};
use common::log_warnx;
use common::mask::{ByteMask, MASKED_MAX};
use common::msg::{FsRep, RaftdToFused};
use std::ops::Range;

impl Client {
    /// Serves `FsOp::RemoteBytes`.
    pub(super) async fn remote_bytes(
        &self,
        ino: InodeNo,
        offset: u64,
        len: u32,
        since: u64,
        deadline: Instant,
    ) -> FsResult {
        let ino = self.to_global_ino(ino)?;
        let end = offset.checked_add(len.into());
        let end = end.filter(|_| len as usize <= MASKED_MAX);
        let bytes = offset..end.ok_or(FsError::Invalid)?;
        let applied = || inode::getattr(&self.mounts.store.meta().read(), ino).map_err(fs_error);
        // fused's read may have seen speculative changes (`ahead yes`), which the history lacks.
        let latest = inode::getattr(&self.mounts.view(), ino).map_err(fs_error)?;
        if !applied().is_ok_and(|attr| attr.data_version >= latest.data_version) {
            self.mounts.proposer.flush(deadline).await?;
        }
        let attr = applied()?;
        let Some(mask) = self.find_remote_bytes(ino, since..attr.data_version, bytes) else {
            let point = self.conf.point.display();
            log_warnx!("mount {point}: inode {ino}: mapping has missed too many remote changes");
            return Err(FsError::Io);
        };
        Ok(FsRep::Mask(mask))
    }

    /// Selects those of `bytes` whose last change between two `versions` of the file was not made
    /// through this mount.  None if that is no longer known.
    fn find_remote_bytes(
        &self,
        ino: InodeNo,
        versions: Range<u64>,
        bytes: Range<u64>,
    ) -> Option<ByteMask> {
        let journal = self.mounts.proposer.journal();
        let history = self.mounts.store.history.get()?;
        let mut remote = ByteMask::new((bytes.end - bytes.start) as usize);
        for written in history.find(ino, versions, bytes.clone())? {
            let is_remote = !journal.is_from(self.kind.key()?, written.session, written.seq)?;
            let Some(mask) = written.mask else {
                remote.set_in_file(bytes.start, written.range, is_remote);
                continue;
            };
            let in_file = |at: usize| written.range.start + at as u64;
            for run in mask.runs() {
                remote.set_in_file(bytes.start, in_file(run.start)..in_file(run.end), is_remote);
            }
        }
        Some(remote)
    }

    /// Tells fused the data version of each open file as of log `index` or later: on a new
    /// connection, which may have missed invalidations, and after speculative changes are lost.
    pub(super) fn send_data_versions(&self, index: u64) {
        if self.conf.read_only {
            return;
        }
        let open = Vec::from_iter(self.open.lock().keys().copied());
        for global in open {
            let Some(ino) = self.to_local_ino(global) else {
                continue;
            };
            // The view holds apply back, so that no invalidation with a later version comes first.
            let view = self.mounts.store.meta().read();
            if let Some(attr) = inode::getattr(&view, global).ok().filter(|it| it.is_file()) {
                self.control.queue(&RaftdToFused::InvalInode {
                    ino,
                    data: Some(0..u64::MAX),
                    version: attr.data_version,
                    index,
                });
            }
        }
    }
}
