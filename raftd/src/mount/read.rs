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

//! Requests that only look, answered from the applied state: at once, or when
//! what the mount itself has changed is applied, or behind a barrier.  raftd
//! only.

use super::request::{begin, Answer};
use super::Fused;
use crate::env::clock::{timeout_at, Instant};
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::inode::{self, Contents};
use crate::fs::inode_set::InodeSet;
use crate::fs::{dirent, quota, xattr};
use crate::meta::View;
use crate::store::read_error::fs_error;
use bytes::Bytes;
use common::checksum::{encode, BAD, UNKNOWN};
use common::fs::{Attr, Cookie, FsError, InodeNo, ReqId, BLOCK, IO_MAX};
use common::msg::{FsOp, FsRep, CHECKSUM_WINDOW};
use std::sync::Arc;
use std::time::Duration;

/// An answer that is right in itself waits no longer.
const TOLD_WITHIN: Duration = Duration::from_secs(1);

/// Bytes that ride behind their reply.
fn data(bytes: Bytes, bulk: &mut Bytes) -> FsRep {
    let len = bytes.len() as u32;
    *bulk = bytes;
    FsRep::Data { len }
}

/// What the name means.  Stale if the directory is removed, in which nothing is:
/// its own name may mean another one by now.
pub(super) fn lookup(v: &View<'_>, dir: InodeNo, name: &[u8]) -> Result<Attr, FsError> {
    let found = dirent::lookup(v, dir, name).map_err(fs_error);
    let is_removed = || inode::getattr(v, dir).is_ok_and(|attr| attr.nlink == 0);
    match found {
        Err(FsError::NotFound) if is_removed() => Err(FsError::Stale),
        found => found,
    }
}

impl Fused {
    /// A request that reads the applied state, once nothing is queued for
    /// its inode.
    pub(super) fn look(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        if !self.conf.strict || op == FsOp::Statfs {
            return self.look_here(id, op, deadline);
        }
        let fused = self.clone();
        begin(async move {
            match fused.pass_barrier(&InodeSet::all(), deadline).await {
                Ok(()) => fused.look_here(id, op, deadline),
                Err(e) => fused.reply(id, 0, Err(e)),
            }
        });
    }

    fn look_here(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        match self.unsettled(&op) {
            None => self.answer(id, op, deadline),
            Some(ino) => {
                let fused = self.clone();
                begin(async move {
                    match fused.mounts.settled(ino, deadline).await {
                        Ok(()) => fused.answer(id, op, deadline),
                        Err(e) => fused.reply(id, 0, Err(e)),
                    }
                });
            }
        }
    }

    /// The inode whose queued changes the request must see.  What is foreseen has
    /// them but for the bytes.
    fn unsettled(&self, op: &FsOp) -> Option<InodeNo> {
        let is_foreseen = self.mounts.ahead.is_speculating();
        let ino = match op {
            FsOp::LastByte { ino } if is_foreseen => self.real(*ino).ok()?,
            FsOp::Read { ino, .. } | FsOp::Seek { ino, .. } => self.real(*ino).ok()?,
            _ if is_foreseen => return None,
            FsOp::Getattr { ino } | FsOp::Getxattr { ino, .. } | FsOp::Listxattr { ino } => {
                self.real(*ino).ok()?
            }
            FsOp::Lookup { parent, name } => {
                let parent = self.real(*parent).ok()?;
                let meta = self.mounts.store.meta();
                let found = dirent::lookup(&meta.read_speculative(), parent, name).ok()?;
                found.ino
            }
            _ => return None,
        };
        self.mounts.has_queued(ino).then_some(ino)
    }

    fn answer(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        if self.too_old() {
            return self.reply(id, 0, Err(FsError::NoQuorum));
        }
        let tells = matches!(
            op,
            FsOp::Lookup { .. } | FsOp::Getattr { .. } | FsOp::Readdir { .. }
        );
        let order = tells.then(|| self.in_order());
        let seen = self.seen();
        let mut bulk = Bytes::new();
        let answer = match &op {
            FsOp::Lookup { parent, name } => match self.lookup(*parent, name) {
                Err(FsError::NotFound | FsError::Stale) if !seen.is_last(|| self.scope(&op)) => {
                    drop(order);
                    return self.look_again(id, op, deadline);
                }
                found => found,
            },
            FsOp::Walk { .. } => return self.look_again(id, op, deadline),
            FsOp::Getattr { ino } => self.getattr(*ino).map(FsRep::Attr),
            FsOp::Readlink { ino } => self.readlink(*ino),
            FsOp::Read { .. } | FsOp::LastByte { .. } => match self.contents(&op) {
                Ok(None) => return self.read_again(id, op, deadline),
                Ok(Some((rep, bytes))) => {
                    bulk = bytes;
                    Ok(rep)
                }
                Err(e) => Err(e),
            },
            FsOp::Checksums { ino, block, count } => {
                let sums = self.sums(*ino, *block, u64::from(*count));
                sums.map(|(size, sums)| data(encode(size, &sums).into(), &mut bulk))
            }
            FsOp::Getxattr { ino, name } => self
                .getxattr(*ino, name)
                .map(|value| data(value, &mut bulk)),
            FsOp::Listxattr { ino } => self.listxattr(*ino).map(|list| data(list, &mut bulk)),
            FsOp::Readdir {
                ino,
                after,
                size,
                plus,
            } => self.readdir(*ino, *after, *size, *plus),
            FsOp::Seek { ino, offset, hole } => self.seek(*ino, *offset, *hole),
            FsOp::Statfs => self.statfs(),
            _ => Err(FsError::Unsupported),
        };
        let index = seen.index(|| self.told_of(&op, &answer));
        // The program is given these attributes, whatever the kernel keeps; so
        // it must hear first that what it keeps is older.
        if matches!(op, FsOp::Getattr { .. }) && self.untold() > index {
            let fused = self.clone();
            return begin(async move {
                fused.told(deadline.min(Instant::now() + TOLD_WITHIN)).await;
                fused.reply(id, index, answer);
            });
        }
        self.reply_with(id, index, answer, None, bulk);
    }

    /// The inodes of which an answer tells something.
    fn told_of(&self, op: &FsOp, answer: &Answer) -> InodeSet {
        let mut scope = match answer {
            Ok(FsRep::Entry { attr, .. }) => self.scope_of([attr.ino]),
            Ok(FsRep::Dirents { entries, .. }) => {
                let attrs = entries.iter().filter_map(|entry| entry.attr.as_ref());
                self.scope_of(attrs.map(|attr| attr.ino))
            }
            _ => InodeSet::default(),
        };
        scope.add(&self.scope(op));
        scope
    }

    /// What was read is not what was written.  An entry that is being applied may do
    /// that; otherwise the disk has, and another node has it right.
    fn read_again(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        let fused = self.clone();
        begin(async move {
            let store = &fused.mounts.store;
            // A change may be foreseen since it was looked for.
            if let Some(ino) = fused.unsettled(&op) {
                let _ = fused.mounts.settled(ino, deadline).await;
            }
            let (index, read) = loop {
                let mended = store.damage.repaired.notified();
                let between = store.between_entries().await;
                let index = fused.applied();
                match fused.contents(&op) {
                    Ok(None) => {}
                    Ok(Some(read)) => break (index, Ok(read)),
                    Err(e) => break (index, Err(e)),
                }
                if between.is_some() {
                    fused.report(&op);
                }
                drop(between);
                if timeout_at(deadline, mended).await.is_err() {
                    break (index, Err(FsError::Io));
                }
            };
            match read {
                Ok((rep, bytes)) => fused.reply_with(id, index, Ok(rep), None, bytes),
                Err(e) => fused.reply(id, index, Err(e)),
            }
        });
    }

    /// The extents of which the request wants something.
    fn report(&self, op: &FsOp) {
        let (ino, offset, size) = match op {
            FsOp::Read { ino, offset, size } => {
                (*ino, *offset, u64::from(*size).min(IO_MAX as u64))
            }
            FsOp::LastByte { ino } => {
                let size = self.getattr(*ino).map_or(0, |attr| attr.size);
                (*ino, size.saturating_sub(1), 1)
            }
            _ => return,
        };
        if let Ok(ino) = self.real(ino) {
            let last = offset.saturating_add(size.max(1) - 1);
            for extent in offset / EXTENT_BYTES..=last / EXTENT_BYTES {
                self.mounts.store.damage.report((ino, extent));
            }
        }
    }

    /// Of files, and the bytes that ride behind.  None: the disk has something else than
    /// was written.
    fn contents(&self, op: &FsOp) -> Result<Option<(FsRep, Bytes)>, FsError> {
        let mut bulk = Bytes::new();
        let rep = match op {
            FsOp::Read { ino, offset, size } => {
                let read = self.read(*ino, *offset, *size)?;
                read.map(|bytes| data(bytes, &mut bulk))
            }
            FsOp::LastByte { ino } => self.end(*ino)?,
            _ => return Err(FsError::Unsupported),
        };
        Ok(rep.map(|rep| (rep, bulk)))
    }

    /// As fused wants them, with the size up to which it may read.
    pub(super) fn sums(
        &self,
        ino: InodeNo,
        block: u64,
        count: u64,
    ) -> Result<(u64, Vec<u32>), FsError> {
        let ino = self.real(ino)?;
        let size = self.applied_file(ino)?.map_or(0, |(size, _)| size);
        let count = count.min(2 * CHECKSUM_WINDOW);
        let mut sums = self
            .mounts
            .store
            .checksums(ino, block, count)
            .map_err(|e| {
                common::log_warn!(e, "inode {ino}: checksums");
                FsError::Io
            })?;
        // The kernel may know of a size that is only foreseen, and would take a short read
        // for the end.  What fits no checksum fused reads through us, and that waits.
        let foreseen = inode::getattr(&self.mounts.store.meta().read_speculative(), ino);
        if foreseen.is_ok_and(|attr| attr.size > size) {
            let whole = (size / BLOCK).saturating_sub(block).min(count);
            sums.resize(whole as usize, UNKNOWN);
            sums.resize(count as usize, BAD);
        }
        Ok((size, sums))
    }

    /// Size and version of what apply has put into the backing file, if there is one yet.
    fn applied_file(&self, ino: InodeNo) -> Result<Option<(u64, u64)>, FsError> {
        let inode = inode::get(&self.mounts.store.meta().read(), ino);
        let inode = inode.map_err(fs_error)?;
        let file = inode.filter(|inode| matches!(inode.contents, Contents::Backing { .. }));
        Ok(file.map(|inode| (inode.size(), inode.data_version)))
    }

    /// A name is not there only behind a barrier: whoever was told of it by
    /// the node that made it must find it here, and OPEN, which has a barrier
    /// of its own, gets only to names that are found.
    fn look_again(self: &Arc<Self>, id: ReqId, op: FsOp, deadline: Instant) {
        let fused = self.clone();
        begin(async move {
            let waited = fused.pass_barrier(&fused.scope(&op), deadline).await;
            let index = fused.applied();
            let answer = match (waited, &op) {
                (Ok(()), FsOp::Lookup { parent, name }) => {
                    let found = fused.lookup(*parent, name);
                    fused.told_if_stale(found, deadline).await
                }
                (Ok(()), FsOp::Walk { dir, names }) => {
                    let found = fused.walk(*dir, names);
                    fused.told_if_stale(found, deadline).await
                }
                (Ok(()), _) => Err(FsError::Unsupported),
                (Err(e), _) => Err(e),
            };
            fused.reply(id, index, answer);
        });
    }

    /// That a directory is gone the mount hears after which name it has lost.
    pub(super) async fn told_if_stale(&self, found: Answer, deadline: Instant) -> Answer {
        if !matches!(found, Err(FsError::Stale)) {
            return found;
        }
        match self.told(deadline).await {
            true => found,
            false => Err(FsError::TimedOut),
        }
    }

    /// The last entry that the state may show; of which the mounts perhaps have
    /// not been told yet.
    fn untold(&self) -> u64 {
        let seen = self.mounts.store.visible_index();
        // Of an entry that waits for the disk they are told when it is over: that may
        // take days.  Till then a directory that it has removed may still have its name.
        match self.mounts.store.alarm() {
            Some(_) => seen.saturating_sub(1),
            None => seen,
        }
    }

    /// The mounts have been told of all that the state shows; false if not in
    /// time.
    async fn told(&self, deadline: Instant) -> bool {
        let seen = self.untold();
        let mut applied = self.mounts.applied.clone();
        let told = applied.wait_for(|applied| *applied >= seen);
        let in_time = timeout_at(deadline, told).await;
        in_time.is_ok()
    }

    fn lookup(&self, parent: InodeNo, name: &[u8]) -> Answer {
        let name = match (parent, name) {
            // Nothing of the tree is seen above the mount.
            (InodeNo::ROOT, b"..") => b".",
            (_, name) => name,
        };
        let parent = self.real(parent)?;
        let attr = {
            let reader = self.mounts.store.meta().read_speculative();
            lookup(&reader, parent, name)?
        };
        let attr = self.show_attr(attr);
        Ok(FsRep::Entry {
            attr,
            created: false,
        })
    }

    fn walk(&self, dir: InodeNo, names: &[Vec<u8>]) -> Answer {
        let dir = self.real(dir)?;
        let attr = {
            let reader = self.mounts.store.meta().read_speculative();
            let mut attr = inode::getattr(&reader, dir).map_err(fs_error)?;
            for name in names {
                if attr.is_symlink() {
                    break;
                }
                attr = lookup(&reader, attr.ino, name)?;
                if self.conf.dirty && self.is_unsure(attr.ino) {
                    return Err(FsError::Io);
                }
            }
            attr
        };
        Ok(FsRep::Attr(self.show_attr(attr)))
    }

    fn getattr(&self, ino: InodeNo) -> Result<Attr, FsError> {
        self.getattr_real(self.real(ino)?)
    }

    pub(super) fn getattr_real(&self, ino: InodeNo) -> Result<Attr, FsError> {
        let attr =
            inode::getattr(&self.mounts.store.meta().read_speculative(), ino).map_err(fs_error)?;
        Ok(self.show_attr(attr))
    }

    fn readlink(&self, ino: InodeNo) -> Answer {
        let ino = self.real(ino)?;
        let target = inode::readlink(&self.mounts.store.meta().read_speculative(), ino);
        target.map(FsRep::Target).map_err(fs_error)
    }

    /// None: it is not what was written.
    fn read(&self, ino: InodeNo, offset: u64, size: u32) -> Result<Option<Bytes>, FsError> {
        let ino = self.real(ino)?;
        let size = (size as usize).min(IO_MAX);
        let inode =
            inode::load(&self.mounts.store.meta().read_speculative(), ino).map_err(fs_error)?;
        match &inode.contents {
            Contents::Inline(bytes) => {
                let from = usize::try_from(offset).unwrap_or(usize::MAX);
                let from = from.min(bytes.len());
                let to = from.saturating_add(size).min(bytes.len());
                let bytes = bytes.get(from..to).unwrap_or(&[]);
                Ok(Some(Bytes::copy_from_slice(bytes)))
            }
            Contents::Backing { .. } => self.read_backing(ino, offset, size),
            _ => Err(FsError::Invalid),
        }
    }

    /// Nothing of what it has behind the end of the inode, before or after a change.
    fn read_backing(
        &self,
        ino: InodeNo,
        offset: u64,
        len: usize,
    ) -> Result<Option<Bytes>, FsError> {
        let Some(file @ (size, _)) = self.applied_file(ino)? else {
            // It is foreseen, and not there yet.
            return Ok(None);
        };
        let len = size.saturating_sub(offset).min(len as u64) as usize;
        let read = match len {
            0 => Some(Vec::new()),
            _ => self
                .mounts
                .store
                .read_verified(ino, offset, len)
                .map_err(|e| {
                    common::log_warn!(e, "inode {ino}: read");
                    FsError::Io
                })?,
        };
        let is_still = !self.mounts.store.log().indirect().is_marked(ino)
            || self.applied_file(ino)? == Some(file);
        Ok(read.filter(|_| is_still).map(Bytes::from))
    }

    fn end(&self, ino: InodeNo) -> Result<Option<FsRep>, FsError> {
        // What was foreseen while this waited has no last byte yet.
        let size = match self.applied_file(self.real(ino)?)? {
            Some((size, _)) => size,
            None => self.getattr(ino)?.size,
        };
        let last = match size.checked_sub(1) {
            Some(at) => match self.read(ino, at, 1)? {
                Some(byte) => byte.first().copied(),
                None => return Ok(None),
            },
            None => None,
        };
        let last = last.unwrap_or(0);
        Ok(Some(FsRep::LastByte { size, last }))
    }

    fn getxattr(&self, ino: InodeNo, name: &[u8]) -> Result<Bytes, FsError> {
        let ino = self.real(ino)?;
        let value = xattr::get(&self.mounts.store.meta().read_speculative(), ino, name);
        value.map(Bytes::from).map_err(fs_error)
    }

    fn listxattr(&self, ino: InodeNo) -> Result<Bytes, FsError> {
        let ino = self.real(ino)?;
        let list = xattr::list(&self.mounts.store.meta().read_speculative(), ino);
        list.map(Bytes::from).map_err(fs_error)
    }

    fn readdir(&self, ino: InodeNo, after: Cookie, size: u32, plus: bool) -> Answer {
        let ino = self.real(ino)?;
        let size = (size as usize).min(IO_MAX);
        // Before the state is read: what is resolved meanwhile may be missing
        // in it, and the kernel knows a larger size already.
        let is_foreseen = self.mounts.ahead.is_speculating();
        let queued = self.mounts.queued_inodes();
        let (mut entries, last) = {
            let reader = self.mounts.store.meta().read_speculative();
            let last = dirent::last(&reader, ino).map_err(fs_error)?;
            let listed = dirent::readdir(&reader, ino, after, size, plus);
            (listed.map_err(fs_error)?.0, last)
        };
        for entry in &mut entries {
            let is_queued = |ino| queued.contains(&ino) || self.mounts.has_queued(ino);
            let is_sure = |ino| !self.is_unsure(ino) && (is_foreseen || !is_queued(ino));
            let attr = entry.attr.take().filter(|_| is_sure(entry.ino));
            entry.attr = attr.map(|attr| Box::new(self.show_attr(*attr)));
            entry.ino = self.shown(entry.ino).unwrap_or(entry.ino);
        }
        Ok(FsRep::Dirents { entries, last })
    }

    fn statfs(&self) -> Answer {
        let root = self.real(InodeNo::ROOT).unwrap_or(InodeNo::ROOT);
        let statfs = quota::statfs(&self.mounts.store.meta().read_speculative(), root);
        statfs.map(FsRep::Statfs).map_err(fs_error)
    }
}
