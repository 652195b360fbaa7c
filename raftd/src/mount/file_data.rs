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

//! Reads of file data and of block checksums, and the descriptors with which fused reads itself.
//!
//! A backing file lags behind the metadata while its queue has jobs (store/queue.rs).  A request
//! then waits for that queue, in a task of its own.  fused gets no checksums of a lagging file, and
//! distrusts those that it has once it learns of a change, so it never takes old data for new.

use super::read::versioned_data;
use super::request::run_or_spawn;
use super::{Client, FsResult, Mounts};
use crate::env::clock::{Instant, timeout_at};
use crate::env::task::off_runtime;
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::inode::{self, Contents};
use crate::store::fs_error;
use crate::store::pause::PausedFile;
use bytes::Bytes;
use common::checksum::{BAD, UNKNOWN, encode};
use common::ctl::Wait;
use common::fs::{Attr, BLOCK, FsError, IO_MAX, InodeNo, ReqId};
use common::msg::{CHECKSUM_WINDOW, CHECKSUMS_AT_OPEN, FsOp, FsRep, RaftdToFused};
use common::{log_debug, log_warn};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;

/// The backing file of an inode, without the writes that are not applied yet.
#[derive(Clone, Copy, PartialEq)]
pub(super) struct AppliedFile {
    pub number: InodeNo,
    size: u64,
    version: u64,
}

/// Some bytes of a file, with the size and the data version that it had when they were read.
struct FilePart {
    size: u64,
    version: u64,
    bytes: Bytes,
}

/// Why a read has no result.
pub(super) enum NoData {
    Failed(FsError),
    /// The read must be repeated with this backing file paused.
    Changing(InodeNo),
    /// These bytes of the backing file have failed their checksums.
    Mismatch {
        file: InodeNo,
        offset: u64,
        len: u64,
    },
    /// A write that creates or extends the backing file is acknowledged, but not applied.
    Unapplied,
}

impl From<FsError> for NoData {
    fn from(e: FsError) -> NoData {
        NoData::Failed(e)
    }
}

type Paused<'a> = Option<&'a PausedFile<'a>>;

impl Mounts {
    /// The backing file of `ino` as of the applied log, without predicted changes; None if it has
    /// none.
    pub(super) fn applied_file(&self, ino: InodeNo) -> FsResult<Option<AppliedFile>> {
        let inode = inode::get(&self.store.meta().read(), ino).map_err(fs_error)?;
        let file = inode.filter(|inode| matches!(inode.contents, Contents::Backing { .. }));
        Ok(file.map(|inode| AppliedFile {
            number: inode.file(ino),
            size: inode.size(),
            version: inode.data_version,
        }))
    }

    /// Calls `read` with the backing file of `ino`; None if it has none.
    /// Unless that file is `paused`, fails with `Changing` if it has queued changes or changes
    /// meanwhile.
    fn read_file<T>(
        &self,
        ino: InodeNo,
        paused: Paused,
        read: impl FnOnce(AppliedFile) -> Result<T, NoData>,
    ) -> Result<Option<T>, NoData> {
        let Some(file) = self.applied_file(ino)? else {
            return Ok(None);
        };
        if let Some(paused) = paused.filter(|paused| paused.file == file.number)
            && let Some(size) = paused.size
        {
            let version = paused.version;
            return off_runtime(|| {
                read(AppliedFile {
                    size,
                    version,
                    ..file
                })
            })
            .map(Some);
        }
        if !self.store.queues().has_jobs(file.number) {
            let result = off_runtime(|| read(file));
            if self.applied_file(ino)? == Some(file) {
                return result.map(Some);
            }
        }
        Err(NoData::Changing(file.number))
    }
}

impl Client {
    /// Executes a request for file data or checksums, which go into `bulk`.
    pub(super) fn serve_file_data(
        &self,
        op: &FsOp,
        paused: Paused,
        bulk: &mut Bytes,
    ) -> Result<FsRep, NoData> {
        match *op {
            FsOp::Read { ino, offset, size } => {
                let ino = self.to_global_ino(ino)?;
                let FilePart {
                    size: end,
                    version,
                    bytes,
                } = self.read(ino, paused, |_| offset, size)?;
                // The kernel fills a short read with zeros, although it may know a larger size by now.
                if bytes.len() < (size as usize).min(IO_MAX) {
                    self.check_size(ino, |latest| latest <= end.max(offset))?;
                }
                self.send_backing(ino);
                Ok(versioned_data(bytes, version, bulk))
            }
            FsOp::LastByte { ino } => {
                let ino = self.to_global_ino(ino)?;
                let FilePart { size, bytes, .. } =
                    self.read(ino, paused, |size| size.saturating_sub(1), 1)?;
                self.check_size(ino, |latest| latest >= size)?;
                let last = bytes.first().copied().unwrap_or(0);
                Ok(FsRep::LastByte { size, last })
            }
            FsOp::Checksums {
                ino,
                file: wanted,
                block,
                count,
            } => {
                let ino = self.to_global_ino(ino)?;
                let read = |AppliedFile {
                                number: file,
                                size,
                                version,
                            }| {
                    // The inode has left the file of which fused has a descriptor.
                    if file != wanted {
                        self.note_missing_descriptor(ino);
                        return Err(FsError::Stale.into());
                    }
                    let checksums = self.checksums(ino, (file, size), block, count.into())?;
                    Ok((encode(size, &checksums), version))
                };
                let (encoded, version) = self
                    .mounts
                    .read_file(ino, paused, read)?
                    .ok_or(FsError::Invalid)?;
                Ok(versioned_data(encoded, version, bulk))
            }
            _ => Err(FsError::Unsupported.into()),
        }
    }

    /// Checks that the file's latest size, including predicted writes, passes `is_valid`.
    /// Otherwise the read has seen an outdated size, and the error says what to wait for before a
    /// retry.
    fn check_size(&self, ino: InodeNo, is_valid: impl Fn(u64) -> bool) -> Result<(), NoData> {
        let latest = inode::load(&self.mounts.view(), ino).map_err(fs_error)?;
        if is_valid(latest.size()) || matches!(latest.contents, Contents::Inline(_)) {
            return Ok(());
        }
        match self.mounts.applied_file(ino)? {
            Some(file) if !is_valid(file.size) => Err(NoData::Changing(file.number)),
            _ => Err(NoData::Unapplied),
        }
    }

    /// Repeats a read that has had no result because of `cause`, without blocking the channel's
    /// thread, and replies.
    pub(super) fn read_later(
        self: &Arc<Self>,
        id: ReqId,
        op: FsOp,
        cause: NoData,
        deadline: Instant,
    ) {
        let client = self.clone();
        run_or_spawn(async move {
            let index = client.applied();
            let mut bulk = Bytes::new();
            let answer = client
                .read_paused(id, &op, cause, deadline, &mut bulk)
                .await;
            // Linux must drop its page at the old end before it gets a larger size.
            if matches!(op, FsOp::LastByte { .. }) {
                client.wait_invalidated(deadline).await;
            }
            client.reply_with(id, index, answer, bulk);
        });
    }

    /// Repeats a read until it has a result, with changes to its backing file held back.  If the
    /// data are corrupt, reports them and waits for their repair, or fails with EIO at the
    /// deadline.
    async fn read_paused(
        &self,
        id: ReqId,
        op: &FsOp,
        mut cause: NoData,
        deadline: Instant,
        bulk: &mut Bytes,
    ) -> FsResult {
        let damage = &self.mounts.store.damage;
        loop {
            let repaired = damage.repaired.notified();
            let mut applied = self.mounts.applied.clone();
            applied.mark_unchanged();
            let paused = match cause {
                NoData::Failed(e) => return Err(e),
                NoData::Changing(file) | NoData::Mismatch { file, .. } => {
                    Some(self.pause_file(id, file, deadline).await?)
                }
                NoData::Unapplied => None,
            };
            cause = match self.serve_file_data(op, paused.as_ref(), bulk) {
                Ok(reply) => return Ok(reply),
                Err(cause) => cause,
            };
            let was_paused = paused.map(|paused| paused.file);
            match cause {
                NoData::Mismatch { file, offset, len } if was_paused == Some(file) => {
                    for extent in offset / EXTENT_BYTES..(offset + len).div_ceil(EXTENT_BYTES) {
                        damage.report((file, extent));
                    }
                    self.set_step(id, Wait::Repair);
                    timeout_at(deadline, repaired).await.or(Err(FsError::Io))?;
                }
                NoData::Unapplied => {
                    self.mounts.proposer.flush_batch();
                    let changed = timeout_at(deadline, applied.changed()).await;
                    changed.or(Err(FsError::TimedOut))?.or(Err(FsError::Io))?;
                }
                NoData::Changing(_) if Instant::now() >= deadline => return Err(FsError::TimedOut),
                _ => {}
            }
        }
    }

    /// Waits until the changes queued for a backing file are done, and holds back later ones until
    /// the result is dropped.  Request `id` is shown as waiting for the disk meanwhile.
    pub(super) async fn pause_file(
        &self,
        id: ReqId,
        file: InodeNo,
        until: Instant,
    ) -> FsResult<PausedFile<'_>> {
        log_debug!("inode {file}: waiting for its queue");
        let paused = self.in_step(id, Wait::Disk, self.mounts.store.pause_file(file, until));
        paused.await.map_err(|e| match e.kind() {
            io::ErrorKind::TimedOut => FsError::TimedOut,
            _ => FsError::Io,
        })
    }

    /// Reads up to `len` verified bytes of a file, from `offset(size)`.  It never
    /// reads beyond its size, where the backing file may have uncommitted writes.
    fn read(
        &self,
        ino: InodeNo,
        paused: Paused,
        offset: impl Fn(u64) -> u64,
        len: u32,
    ) -> Result<FilePart, NoData> {
        let within = |size: u64| {
            let offset = offset(size).min(size);
            (offset, (size - offset).min(len.into()).min(IO_MAX as u64))
        };
        let inode = inode::load(&self.mounts.view(), ino).map_err(fs_error)?;
        match &inode.contents {
            Contents::Inline(bytes) => {
                let (offset, len) = within(inode.size());
                let part = bytes.get(offset as usize..(offset + len) as usize);
                return Ok(FilePart {
                    size: inode.size(),
                    version: inode.data_version,
                    bytes: Bytes::copy_from_slice(part.unwrap_or_default()),
                });
            }
            Contents::Backing { .. } => {}
            _ => return Err(FsError::Invalid.into()),
        }
        let read = |AppliedFile {
                        number: file,
                        size,
                        version,
                    }| {
            let (offset, len) = within(size);
            let read = match len {
                0 => Ok(Some(Vec::new())),
                _ => self.mounts.store.read_verified(file, offset, len as usize),
            };
            let read = read.inspect_err(|e| log_warn!(e, "inode {ino}: read"));
            let bytes = read
                .or(Err(FsError::Io))?
                .ok_or(NoData::Mismatch { file, offset, len })?;
            Ok(FilePart {
                size,
                version,
                bytes: bytes.into(),
            })
        };
        self.mounts
            .read_file(ino, paused, read)?
            .ok_or(NoData::Unapplied)
    }

    /// The checksums of `count` blocks from `block` on, with which fused verifies its own reads of
    /// the backing file of `ino`.
    fn checksums(
        &self,
        ino: InodeNo,
        (file, size): (InodeNo, u64),
        block: u64,
        count: u64,
    ) -> FsResult<Vec<u32>> {
        let count = count.min(2 * CHECKSUM_WINDOW);
        // Beyond the end of a small file, the store would search for a checksum file in vain.
        let within = size.div_ceil(BLOCK).saturating_sub(block).min(count);
        let loaded = self.mounts.store.checksums(file, block, within);
        let loaded = loaded.inspect_err(|e| log_warn!(e, "inode {ino}: checksums"));
        let mut checksums = loaded.map_err(|_| FsError::Io)?;
        // Later changes may have given the kernel another size, and it would take a short read for
        // the end of the file.  `BAD` never matches, so fused reads through raftd, which waits.
        let latest = inode::getattr(&self.mounts.view(), ino).map_or(size, |attr| attr.size);
        if latest != size {
            let whole_blocks = (size.min(latest) / BLOCK).saturating_sub(block).min(count);
            checksums.resize(whole_blocks as usize, UNKNOWN);
            checksums.resize(count as usize, BAD);
        }
        Ok(checksums)
    }

    /// For the reply to an open: a read-only descriptor of the backing file, its number, and the
    /// checksums of its first blocks.  Without them fused reads through raftd, so an open waits for
    /// no queue.
    pub(super) fn open_backing(&self, attr: &Attr) -> Option<(OwnedFd, (InodeNo, Vec<u32>))> {
        if !attr.is_file() || !self.reads_directly() {
            return None;
        }
        let open = |AppliedFile {
                        number: file, size, ..
                    }| {
            if size != attr.size {
                return Err(NoData::Changing(file));
            }
            let fd = self
                .mounts
                .store
                .data()
                .open_read(file)
                .or(Err(FsError::Io))?;
            Ok((
                fd,
                (
                    file,
                    self.checksums(attr.ino, (file, size), 0, CHECKSUMS_AT_OPEN)?,
                ),
            ))
        };
        let opened = self.mounts.read_file(attr.ino, None, open);
        opened
            .inspect_err(|_| self.note_missing_descriptor(attr.ino))
            .ok()?
    }

    /// Notes that fused lacks the descriptor of an open file.  It gets one at its next read.
    pub(super) fn note_missing_descriptor(&self, ino: InodeNo) {
        if let Some(open) = self.open.lock().get_mut(&ino) {
            open.lacks_backing = self.reads_directly();
        }
    }

    /// Makes fused close its descriptor for `ino`, whose data is now in `file`.  Otherwise the old
    /// file would keep its disk space until the inode is read or closed.
    pub(super) fn revoke_backing(&self, ino: InodeNo, file: InodeNo) {
        if let Some(local) = self.to_local_ino(ino).filter(|_| self.has_open(ino)) {
            self.push(&RaftdToFused::Backing { ino: local, file });
            self.note_missing_descriptor(ino);
        }
    }

    /// Call this after sending fused a descriptor of the backing file `sent`.  If the inode has
    /// another file by now, revokes the descriptor, since the first revocation may have preceded
    /// it.
    pub(super) fn recheck_backing(&self, ino: InodeNo, sent: InodeNo) {
        match self.mounts.applied_file(ino) {
            Ok(Some(file)) if file.number != sent => self.revoke_backing(ino, file.number),
            _ => {}
        }
    }

    /// Sends fused a descriptor of the backing file of `ino` if it lacks one, so that it can read
    /// the file itself.  None if nothing was sent; that is no error, as fused then reads through
    /// raftd.
    fn send_backing(&self, ino: InodeNo) -> Option<()> {
        let is_owed = std::mem::take(&mut self.open.lock().get_mut(&ino)?.lacks_backing);
        let local = self.to_local_ino(ino).filter(|_| is_owed)?;
        let file = self.mounts.applied_file(ino).ok()??;
        let fd = off_runtime(|| self.mounts.store.data().open_read(file.number)).ok()?;
        let msg = RaftdToFused::Backing {
            ino: local,
            file: file.number,
        };
        self.control.send(&msg, Some(fd), Bytes::new());
        self.recheck_backing(ino, file.number);
        Some(())
    }
}
