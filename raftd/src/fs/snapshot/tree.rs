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

//! Reading the files of one snapshot.  Inode numbers have no slot here.

use super::version::{self, Found};
use super::{BY_COOKIE, BY_NAME, EXTENT, Snapshot, Versioning, XATTR, get, quotas};
use crate::fs::dirent::{DOT, DOTDOT, NameRecord, decode_listed, entry_cost, name_key};
use crate::fs::extent::{self, EXTENT_BLOCKS, EXTENT_BYTES, SearchResult};
use crate::fs::file;
use crate::fs::inode::{self, Contents, Inode, kind_bits};
use crate::fs::xattr::xattr_key;
use crate::fs::{OpError, OpResult};
use crate::meta::schema::{key, key2};
use crate::meta::{MetaError, MetaResult, View, decode, number};
use common::fs::{Attr, Cookie, Dirent, FsError, InodeNo, NAME_MAX, S_IFDIR};
use common::snapshot::TreeQuota;
use common::xattr::namespace;

/// Most entries that `readdir` examines, including those of other snapshots.
const READDIR_STEP: usize = 4096;
/// The bitmap of a hole.
const NO_BLOCKS: &[u8] = &[0; 32];

/// A snapshot or the live tree, in a view that is not speculative.
pub struct Tree<'v, 'm> {
    v: &'v View<'m>,
    snapshot: Option<Snapshot>,
}

/// Where the data of an extent is: `len` bytes at `offset` in the backing file `ino`.  The rest
/// of the extent reads as zeros.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Location {
    pub ino: InodeNo,
    pub offset: u64,
    pub len: u64,
}

impl<'v, 'm> Tree<'v, 'm> {
    /// The file system as of snapshot `id`.  Fails with `Stale` if the snapshot has been dropped.
    pub fn open(v: &'v View<'m>, id: u64) -> OpResult<Tree<'v, 'm>> {
        Ok(Tree::of(v, get(v, id)?.ok_or(FsError::Stale)?))
    }

    pub fn of(v: &'v View<'m>, snapshot: Snapshot) -> Tree<'v, 'm> {
        let snapshot = Some(snapshot);
        Tree { v, snapshot }
    }

    pub fn live(v: &'v View<'m>) -> Tree<'v, 'm> {
        Tree { v, snapshot: None }
    }

    /// The snapshot ID at which records are read; u64::MAX for the live tree, which is newer than
    /// all.
    fn id(&self) -> u64 {
        self.snapshot.as_ref().map_or(u64::MAX, |s| s.id)
    }

    /// Loads an inode as this tree has it; `Stale` if it has none.  In a snapshot the access time
    /// is the modification time, because updates of the access time save no old value.
    pub fn inode(&self, ino: InodeNo) -> OpResult<Inode> {
        let Some(snapshot) = &self.snapshot else {
            return inode::load(self.v, ino);
        };
        let found = version::inode(self.v, ino, snapshot.id)?;
        let found = found.filter(|inode| !inode.is_hidden() && !snapshot.unborn.contains(ino));
        let mut inode = found.ok_or(FsError::Stale)?;
        inode.atime = inode.mtime;
        Ok(inode)
    }

    /// The quotas of the directories in this tree.  A removed directory keeps its quota until it is
    /// freed, so a snapshot may have recorded one whose inode is an orphan, or is gone by now.
    pub fn quotas(&self) -> OpResult<Vec<TreeQuota>> {
        let mut all = quotas(self.v, self.snapshot.as_ref().map(|s| s.id))?;
        all.retain(|quota| match self.inode(quota.dir) {
            Ok(dir) => dir.nlink > 0,
            // Damage is reported when the directory itself is read.
            Err(e) => !matches!(e, OpError::Fs(FsError::Stale)),
        });
        Ok(all)
    }

    /// The cookie from which the entries of `dir` are newer than the snapshot.
    pub(super) fn next_cookie(&self, dir: InodeNo) -> MetaResult<Cookie> {
        match version::inode(self.v, dir, self.id())?.map(|inode| inode.contents) {
            Some(Contents::Directory { cookie, .. }) => Ok(cookie),
            _ => Err(MetaError::Corrupt("directory")),
        }
    }

    /// The parent of the directory `ino`, and the cookie from which its entries are newer than this
    /// tree.  Unlike `next_cookie`, this treats a wrong `ino` as a client's error, not as
    /// corruption.
    fn dir(&self, ino: InodeNo) -> OpResult<(InodeNo, Cookie)> {
        match self.inode(ino)?.contents {
            Contents::Directory { parent, cookie, .. } => Ok((parent, cookie)),
            _ => Err(FsError::NotDir.into()),
        }
    }

    pub fn lookup(&self, dir: InodeNo, name: &[u8]) -> OpResult<Attr> {
        let (parent, end) = self.dir(dir)?;
        let ino = match name {
            b"." => dir,
            b".." => parent,
            _ if name.len() > NAME_MAX => return Err(FsError::NameTooLong.into()),
            _ if name.contains(&0) => return Err(FsError::NotFound.into()),
            _ => {
                let found =
                    version::find(self.v, name_key(dir, name).bytes(Versioning), self.id())?;
                entry_before(found, end)?.ok_or(FsError::NotFound)?
            }
        };
        Ok(self.inode(ino)?.attr(ino))
    }

    /// Iterates over the names in `dir` that sort after `after`, each with its inode.  A name that
    /// only another snapshot or the live tree has comes with None, so that the caller can pause
    /// there.
    pub fn names(
        &self,
        dir: InodeNo,
        after: &[u8],
    ) -> OpResult<impl Iterator<Item = MetaResult<(&'v [u8], Option<InodeNo>)>> + use<'v, 'm>> {
        let (_, end) = self.dir(dir)?;
        if after.len() > NAME_MAX {
            return Err(FsError::NameTooLong.into());
        }
        // The byte 1 sorts after the versions of `after`, and not after any longer name.
        let from = [name_key(dir, after).bytes(Versioning), &[1]].concat();
        let prefix = key(BY_NAME, dir.0);
        Ok(
            version::range(self.v, &from, &prefix, self.id())?.map(move |item| {
                let (key, found) = item?;
                let name = key.get(prefix.len()..).unwrap_or_default();
                Ok((name, entry_before(found, end)?))
            }),
        )
    }

    /// Like `dirent::readdir`, but returns the cookie after which to continue, or None at the end.
    /// There may be no entries although the end is not reached.
    pub fn readdir(
        &self,
        dir: InodeNo,
        after: Cookie,
        max_bytes: usize,
        plus: bool,
    ) -> OpResult<(Vec<Dirent>, Option<Cookie>)> {
        let (parent, end) = self.dir(dir)?;
        let dots = [(DOT, dir, &b"."[..]), (DOTDOT, parent, b"..")].into_iter();
        let dots = dots
            .filter(|dot| after < dot.0)
            .map(|(next, ino, name)| Dirent {
                ino,
                next,
                kind: S_IFDIR,
                name: name.to_vec(),
                attr: None,
            });
        let mut entries: Vec<Dirent> = dots.collect();
        let mut bytes = entries.len() * entry_cost(b"..", plus);
        let mut done = after.max(DOTDOT);
        let from = key2(BY_COOKIE, dir.0, done.0.saturating_add(1));
        let records = version::range(self.v, &from, &key(BY_COOKIE, dir.0), self.id())?;
        for (examined, item) in records.enumerate() {
            let (key, found) = item?;
            let next = Cookie(number(key, 9)?);
            if next >= end {
                break;
            }
            let listed = found.value().map(decode_listed).transpose()?;
            bytes += listed.as_ref().map_or(0, |it| entry_cost(it.name, plus));
            if examined == READDIR_STEP || (bytes > max_bytes && !entries.is_empty()) {
                return Ok((entries, Some(done)));
            }
            done = next;
            entries.extend(listed.map(|listed| {
                // List the name even if its inode is corrupt; a later getattr reports the error.
                let inode = plus.then(|| self.inode(listed.ino).ok()).flatten();
                Dirent {
                    ino: listed.ino,
                    next,
                    kind: kind_bits(listed.kind),
                    name: listed.name.to_vec(),
                    attr: inode.map(|inode| Box::new(inode.attr(listed.ino))),
                }
            }));
        }
        Ok((entries, None))
    }

    pub fn xattr(&self, ino: InodeNo, name: &[u8]) -> OpResult<&'v [u8]> {
        // These two calls only check that the inode exists and that the name is valid.
        self.inode(ino)?;
        namespace(name)?;
        let found = version::find(self.v, xattr_key(ino, name).bytes(Versioning), self.id())?;
        Ok(found.value().ok_or(FsError::NoAttr)?)
    }

    /// The names and values of all extended attributes, in the order of the names.
    pub fn xattrs(&self, ino: InodeNo) -> OpResult<Vec<(&'v [u8], &'v [u8])>> {
        self.inode(ino)?;
        let prefix = key(XATTR, ino.0);
        let mut all = Vec::new();
        for item in version::range(self.v, &prefix, &prefix, self.id())? {
            let (key, found) = item?;
            all.extend(key.get(prefix.len()..).zip(found.value()));
        }
        Ok(all)
    }

    /// Where the data of extent number `extent` of the file `ino` is stored; None for a hole.  If
    /// that is the live backing file and not a copy, apply may change it: locate it again after
    /// reading.
    pub fn locate(&self, ino: InodeNo, extent: u64) -> OpResult<Option<Location>> {
        let base = extent.saturating_mul(EXTENT_BYTES);
        let inode = self.inode(ino)?;
        let ino = inode.file(ino);
        let wanted = inode.size().saturating_sub(base);
        let (ino, offset) = match version::find(self.v, &key2(EXTENT, ino.0, extent), self.id())? {
            Found::Live(Some(_)) => (ino, base),
            Found::Live(None) => return Ok(None),
            Found::Version(old) => match version::copy_of(old)? {
                Some(copy) => (copy, 0),
                None => return Ok(None),
            },
        };
        // A file is freed if the snapshots have copies of all its data, but may leave records.
        let stored = file::size(self.v, ino)?.unwrap_or(0);
        let len = wanted.min(stored.saturating_sub(offset)).min(EXTENT_BYTES);
        Ok((len > 0).then_some(Location { ino, offset, len }))
    }

    /// Finds the first hole or the first data at or after block `from` of a file with a backing
    /// file, in at most `max` extents.  The result may lie beyond the end of the file.
    pub fn seek(&self, ino: InodeNo, from: u64, max: usize, hole: bool) -> OpResult<SearchResult> {
        let ino = self.inode(ino)?.file(ino);
        let v = self.v;
        let first = key2(EXTENT, ino.0, from / EXTENT_BLOCKS);
        let bitmaps = version::range(v, &first, &key(EXTENT, ino.0), self.id())?.map(|item| {
            let (key, found) = item?;
            let bitmap = match found {
                Found::Live(bitmap) => bitmap,
                Found::Version(old) => match version::copy_of(old)? {
                    Some(copy) => v.get(&key2(EXTENT, copy.0, 0))?,
                    None => None,
                },
            };
            Ok((number(key, 9)?, bitmap.unwrap_or(NO_BLOCKS)))
        });
        Ok(extent::search(bitmaps, from, max, hole)?)
    }
}

/// The inode of a directory entry, unless the entry does not exist or was created after the
/// snapshot.  `end` is the cookie that the directory's next entry was to get at that time.
fn entry_before(found: Found<'_>, end: Cookie) -> MetaResult<Option<InodeNo>> {
    let entry = found.value().map(|it| decode::<NameRecord>(it, "dirent"));
    let entry = entry.transpose()?.filter(|entry| entry.cookie < end);
    Ok(entry.map(|entry| entry.ino))
}
