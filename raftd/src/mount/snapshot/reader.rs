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

//! Answers read-only requests about snapshots, and with slot 0 about the live tree.
//!
//! It needs no running node, so the offline export uses it too.  File data is read without the
//! metadata lock, so apply may copy and overwrite an extent meanwhile.  The reader notices that by
//! locating the extent again.

use crate::fs::extent::{EXTENT_BYTES, SearchResult};
use crate::fs::inode::Contents;
use crate::fs::snapshot::{self, Location, Tree};
use crate::fs::{OpError, OpResult};
use crate::meta::{Meta, View};
use crate::mount::read::{SEEK_STEP, seek_with};
use crate::store::fs_error;
use common::fs::{Attr, Cookie, Dirent, FsError, IO_MAX, InodeNo};
use common::log_warn;
use common::snapshot::{DataOwner, TreeQuota, join_ino, split_ino};
use std::io;

/// The metadata and the backing files that a reader uses.
pub trait Source {
    fn meta(&self) -> &Meta;

    /// Like `Store::read_verified`.
    fn read_verified(&self, ino: InodeNo, offset: u64, len: usize) -> io::Result<Option<Vec<u8>>>;

    /// The ID of the snapshot that has this slot.
    fn snapshot_id(&self, v: &View<'_>, slot: u16) -> OpResult<u64> {
        find_slot(v, slot)
    }

    /// The value of `TreeFile::is_uncertain` for an inode, whose number includes its slot.
    fn is_uncertain(&self, _ino: InodeNo) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadError {
    Failed(FsError),
    /// This extent of a backing file is corrupt or missing, unless its queue has jobs.
    Unverified {
        file: InodeNo,
        extent: u64,
    },
}

impl From<FsError> for ReadError {
    fn from(e: FsError) -> ReadError {
        ReadError::Failed(e)
    }
}

/// Converts an error for the client.  Corrupt metadata fails only this read, so that a backup can
/// save the rest.
pub(super) fn read_error(e: impl Into<OpError>) -> FsError {
    match e.into() {
        OpError::Meta(e) if e.is_damage() => FsError::Io,
        e => fs_error(e),
    }
}

/// Searches all snapshots for the one with this slot, and returns its ID.
pub(super) fn find_slot(v: &View<'_>, slot: u16) -> OpResult<u64> {
    let found = snapshot::list(v)?.into_iter().find(|s| s.slot == slot);
    Ok(found.ok_or(FsError::Stale)?.id)
}

/// An inode of a snapshot or of the live tree.  Each method takes the metadata lock briefly.
pub(super) struct Reader<'s, S> {
    pub source: &'s S,
    pub slot: u16,
    /// Without the slot.
    pub ino: InodeNo,
}

impl<'s, S: Source> Reader<'s, S> {
    pub fn new(source: &'s S, ino: InodeNo) -> Self {
        let (slot, ino) = split_ino(ino);
        Reader { source, slot, ino }
    }

    /// The ID of the snapshot; None for the live tree.
    fn id(&self, v: &View<'_>) -> OpResult<Option<u64>> {
        let slot = Some(self.slot).filter(|slot| *slot != 0);
        slot.map(|slot| self.source.snapshot_id(v, slot))
            .transpose()
    }

    /// Calls `read` with the inode's tree, under the metadata lock.
    pub fn with_tree<T>(&self, read: impl FnOnce(&Tree) -> OpResult<T>) -> Result<T, FsError> {
        let v = self.source.meta().read();
        let result = self.id(&v).and_then(|id| match id {
            Some(id) => read(&Tree::open(&v, id)?),
            None => read(&Tree::live(&v)),
        });
        result.map_err(read_error)
    }

    /// Resolves `names` from this inode on, stopping at a symbolic link.
    pub fn walk(&self, names: &[Vec<u8>]) -> Result<Attr, FsError> {
        let mut attr = self.with_tree(|tree| {
            let mut attr = tree.inode(self.ino)?.attr(self.ino);
            for name in names {
                if attr.is_symlink() {
                    break;
                }
                attr = tree.lookup(attr.ino, name)?;
            }
            Ok(attr)
        })?;
        attr.ino = join_ino(self.slot, attr.ino);
        Ok(attr)
    }

    pub fn getattr(&self) -> Result<Attr, FsError> {
        self.walk(&[])
    }

    pub fn lookup(&self, name: &[u8]) -> Result<Attr, FsError> {
        let mut attr = self.with_tree(|tree| tree.lookup(self.ino, name))?;
        attr.ino = join_ino(self.slot, attr.ino);
        Ok(attr)
    }

    pub fn readlink(&self) -> Result<Vec<u8>, FsError> {
        match self.with_tree(|tree| tree.inode(self.ino))?.contents {
            Contents::Symlink(target) => Ok(target),
            _ => Err(FsError::Invalid),
        }
    }

    pub fn xattr(&self, name: &[u8]) -> Result<Vec<u8>, FsError> {
        self.with_tree(|tree| Ok(tree.xattr(self.ino, name)?.to_vec()))
    }

    /// The names of the extended attributes, each terminated by a NUL.
    pub fn xattr_names(&self) -> Result<Vec<u8>, FsError> {
        self.with_tree(|tree| {
            let names = tree.xattrs(self.ino)?.into_iter().map(|(name, _)| name);
            Ok(names.flat_map(|name| [name, b"\0"].concat()).collect())
        })
    }

    /// Who now has the unchanged backing file that this inode has in its snapshot; None if a
    /// restore must copy the data.  `Invalid` for an inode of the live tree.
    pub fn data_owner(&self) -> Result<Option<DataOwner>, FsError> {
        let v = self.source.meta().read();
        let id = self.id(&v).map_err(read_error)?.ok_or(FsError::Invalid)?;
        snapshot::data_owner(&v, id, self.ino).map_err(read_error)
    }

    /// The quotas of the inode's tree.
    pub fn quotas(&self) -> Result<Vec<TreeQuota>, FsError> {
        let mut quotas = self.with_tree(|tree| tree.quotas())?;
        for quota in &mut quotas {
            quota.dir = join_ino(self.slot, quota.dir);
        }
        Ok(quotas)
    }

    /// The entries after cookie `after`, of which there are none only at the end, and the cookie
    /// of the directory's last entry.
    pub fn readdir(
        &self,
        mut after: Cookie,
        size: u32,
        plus: bool,
    ) -> Result<(Vec<Dirent>, Cookie), FsError> {
        let size = (size as usize).min(IO_MAX);
        let mut entries = loop {
            match self.with_tree(|tree| tree.readdir(self.ino, after, size, plus))? {
                (entries, Some(next)) if entries.is_empty() => after = next,
                (entries, _) => break entries,
            }
        };
        for entry in &mut entries {
            entry.ino = join_ino(self.slot, entry.ino);
            if let Some(attr) = &mut entry.attr {
                attr.ino = entry.ino;
            }
        }
        match self.with_tree(|tree| tree.inode(self.ino))?.contents {
            Contents::Directory { cookie, .. } => Ok((entries, Cookie(cookie.0.saturating_sub(1)))),
            _ => Err(FsError::NotDir),
        }
    }

    /// Finds the next hole (if `hole`) or data at or after `offset`.
    pub fn seek(&self, offset: u64, hole: bool) -> Result<u64, FsError> {
        let search = |tree: &Tree, from| match tree.inode(self.ino)?.contents {
            Contents::Inline(bytes) if hole => Ok((bytes.len() as u64, SearchResult::NotFound)),
            Contents::Inline(bytes) => Ok((bytes.len() as u64, SearchResult::Found(from))),
            Contents::Backing { size, .. } => {
                Ok((size, tree.seek(self.ino, from, SEEK_STEP, hole)?))
            }
            Contents::Directory { .. } => Err(FsError::IsDir.into()),
            _ => Err(FsError::Invalid.into()),
        };
        seek_with(offset, hole, |from| {
            self.with_tree(|tree| search(tree, from))
        })
    }

    /// Reads up to `len` bytes, and fewer only at the end of the file.
    pub fn read(&self, offset: u64, len: u64) -> Result<Vec<u8>, ReadError> {
        let inode = self.with_tree(|tree| tree.inode(self.ino))?;
        let end = offset.saturating_add(len.min(IO_MAX as u64));
        let mut at = offset.min(inode.size());
        let end = end.min(inode.size());
        match inode.contents {
            Contents::Inline(bytes) => {
                return Ok(bytes.get(at as usize..end as usize).unwrap_or(&[]).to_vec());
            }
            Contents::Backing { .. } => {}
            _ => return Err(FsError::Invalid.into()),
        }
        let mut bytes = Vec::new();
        while at < end {
            let extent = at / EXTENT_BYTES;
            let skip = at % EXTENT_BYTES;
            let len = (end - at).min(EXTENT_BYTES - skip);
            let mut part = self.read_extent(extent, skip, len)?;
            if bytes.is_empty() {
                bytes = part;
            } else {
                bytes.append(&mut part);
            }
            at += len;
        }
        Ok(bytes)
    }

    /// Reads `len` bytes of an extent of a file with a backing file, after its first `skip`.
    pub fn read_extent(&self, extent: u64, skip: u64, len: u64) -> Result<Vec<u8>, ReadError> {
        let mut bytes = self.read_stored(extent, skip, len)?;
        bytes.resize(len as usize, 0);
        Ok(bytes)
    }

    /// Reads and verifies up to `len` bytes of an extent after its first `skip`, without the final
    /// zeros that are not stored.  `Unverified` if they are corrupt, or apply has moved them
    /// meanwhile.
    fn read_stored(&self, extent: u64, skip: u64, len: u64) -> Result<Vec<u8>, ReadError> {
        let locate = || self.with_tree(|tree| tree.locate(self.ino, extent));
        let digest = || self.source.meta().read().digest();
        let before = digest();
        let Some(at) = locate()?.filter(|at| at.len > skip) else {
            return Ok(Vec::new());
        };
        let Location { ino, offset, .. } = at;
        let len = len.min(at.len - skip) as usize;
        let read = self.source.read_verified(ino, offset + skip, len);
        let read = read.inspect_err(|e| log_warn!(e, "inode {ino}: read"));
        let read = read.map_err(|_| FsError::Io)?;
        // The digest covers all metadata, and is much cheaper than the lookups.
        let is_unmoved = (before.is_some() && digest() == before) || locate()? == Some(at);
        let read = read.filter(|bytes| is_unmoved && bytes.len() == len);
        read.ok_or(ReadError::Unverified {
            file: ino,
            extent: offset / EXTENT_BYTES,
        })
    }
}
