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

//! Directory entries.  Each is stored twice: by name for lookup, and by cookie for readdir.
//! Cookies only increase, so concurrent changes cannot make a readdir resume at the wrong place.

use super::error::OpResult;
use super::inode::{self, Contents, Inode, kind_bits, kind_byte};
use crate::meta::schema::{BY_COOKIE, BY_NAME};
use crate::meta::versioned::{RawAccess, VersionedKey};
use crate::meta::{MetaError, MetaResult, View, WriteView, decode, number};
use common::fs::{Attr, Cookie, Dirent, FsError, InodeNo, NAME_MAX, S_IFDIR};
use serde::{Deserialize, Serialize};

/// The cookies of `.` and `..`, which have no records.
pub(super) const DOT: Cookie = Cookie(1);
pub const DOTDOT: Cookie = Cookie(2);
pub(super) const FIRST_COOKIE: Cookie = Cookie(3);

/// The bytes that an entry takes in the kernel's readdir buffer, with attributes if `plus`.  A
/// reply sized by this fills that buffer, and is smaller on the wire.
pub(super) fn entry_cost(name: &[u8], plus: bool) -> usize {
    let header = if plus { 152 } else { 24 };
    header + name.len().next_multiple_of(8)
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameRecord {
    pub ino: InodeNo,
    pub kind: u8,
    pub cookie: Cookie,
}

impl NameRecord {
    pub fn is_dir(&self) -> bool {
        kind_bits(self.kind) == S_IFDIR
    }
}

#[derive(Serialize, Deserialize)]
pub(super) struct CookieRecord<'a> {
    pub ino: InodeNo,
    pub kind: u8,
    pub name: &'a [u8],
}

pub(super) fn name_key(parent: InodeNo, name: &[u8]) -> VersionedKey<Vec<u8>> {
    BY_NAME.named_key(parent.0, name)
}

pub(super) fn cookie_key(parent: InodeNo, cookie: Cookie) -> VersionedKey<[u8; 17]> {
    BY_COOKIE.key2(parent.0, cookie.0)
}

pub(super) fn find(v: &View<'_>, parent: InodeNo, name: &[u8]) -> MetaResult<Option<NameRecord>> {
    // LMDB would reject a key that is too long.
    if name.len() > NAME_MAX {
        return Ok(None);
    }
    let value = name_key(parent, name).get(v)?;
    value.map(|value| decode(value, "dirent")).transpose()
}

/// Writes both records of an entry, the one by name and the one by readdir cookie.  They replace
/// any with the same name and cookie.
pub(super) fn set(
    tx: &mut WriteView<'_>,
    parent: InodeNo,
    name: &[u8],
    cookie: Cookie,
    ino: InodeNo,
    mode: u32,
    access: impl RawAccess,
) -> MetaResult<()> {
    let kind = kind_byte(mode);
    let entry = NameRecord { ino, kind, cookie };
    tx.save(name_key(parent, name).bytes(access), &entry, "dirent")?;
    let listed = CookieRecord { ino, kind, name };
    tx.save(cookie_key(parent, cookie).bytes(access), &listed, "dirent")
}

/// Appends an entry to a directory.  The caller saves `dir`.
pub(super) fn insert(
    tx: &mut WriteView<'_>,
    parent: InodeNo,
    dir: &mut Inode,
    name: &[u8],
    ino: InodeNo,
    mode: u32,
    access: impl RawAccess,
) -> MetaResult<()> {
    let Contents::Directory {
        cookie, entries, ..
    } = &mut dir.contents
    else {
        return Err(MetaError::Corrupt("directory"));
    };
    let at = *cookie;
    cookie.0 += 1;
    *entries += 1;
    set(tx, parent, name, at, ino, mode, access)
}

/// Deletes both records of an entry, by name and by readdir cookie.  The caller saves `dir`.
pub(super) fn remove(
    tx: &mut WriteView<'_>,
    parent: InodeNo,
    dir: &mut Inode,
    name: &[u8],
    entry: &NameRecord,
    access: impl RawAccess,
) -> MetaResult<()> {
    match &mut dir.contents {
        Contents::Directory { entries, .. } if *entries > 0 => *entries -= 1,
        _ => return Err(MetaError::Corrupt("directory")),
    }
    tx.delete(name_key(parent, name).bytes(access))?;
    tx.delete(cookie_key(parent, entry.cookie).bytes(access))
}

/// Iterates over the entries whose cookies are greater than `after`.
pub(super) fn entries_after<'v>(
    v: &'v View<'_>,
    dir: InodeNo,
    after: Cookie,
) -> MetaResult<impl Iterator<Item = MetaResult<(Cookie, CookieRecord<'v>)>>> {
    let from = BY_COOKIE.key2(dir.0, after.0.saturating_add(1));
    Ok(BY_COOKIE.key(dir.0).range_from(v, &from)?.map(|item| {
        let (key, value) = item?;
        Ok((Cookie(number(key, 9)?), decode_listed(value)?))
    }))
}

/// Decodes the by-cookie record of a directory entry, which is the one that readdir lists.
pub(super) fn decode_listed(value: &[u8]) -> MetaResult<CookieRecord<'_>> {
    match postcard::take_from_bytes(value) {
        Ok((listed, [])) => Ok(listed),
        _ => Err(MetaError::Corrupt("dirent")),
    }
}

fn parent_of(v: &View<'_>, dir: InodeNo) -> OpResult<InodeNo> {
    match inode::load(v, dir)?.contents {
        Contents::Directory { parent, .. } => Ok(parent),
        _ => Err(FsError::NotDir.into()),
    }
}

/// Whether `dir` is `ancestor` or lies beneath it.  `inodes` is the number of all inodes: a longer
/// chain of parents must be a loop, and is reported as corruption.
pub fn is_within(v: &View<'_>, dir: InodeNo, ancestor: InodeNo, inodes: u64) -> OpResult<bool> {
    let mut at = dir;
    for _ in 0..=inodes {
        if at == ancestor {
            return Ok(true);
        }
        if at == InodeNo::ROOT {
            return Ok(false);
        }
        at = parent_of(v, at)?;
    }
    Err(MetaError::Corrupt("directory loop").into())
}

pub fn lookup(v: &View<'_>, parent: InodeNo, name: &[u8]) -> OpResult<Attr> {
    let up = parent_of(v, parent)?;
    if name.len() > NAME_MAX {
        return Err(FsError::NameTooLong.into());
    }
    let ino = match name {
        b"." => parent,
        b".." => up,
        name => find(v, parent, name)?.ok_or(FsError::NotFound)?.ino,
    };
    inode::getattr(v, ino)
}

/// Whether `name` in `parent` refers to `ino`.
pub fn is_named(v: &View<'_>, parent: InodeNo, name: &[u8], ino: InodeNo) -> MetaResult<bool> {
    Ok(find(v, parent, name)?.is_some_and(|e| e.ino == ino))
}

/// Resolves `path` from the directory `from`, without following symbolic links.
pub fn walk(v: &View<'_>, from: InodeNo, path: &[u8]) -> OpResult<InodeNo> {
    let mut names = path.split(|&b| b == b'/').filter(|name| !name.is_empty());
    names.try_fold(from, |at, name| Ok(lookup(v, at, name)?.ino))
}

/// The highest readdir cookie that `dir` has assigned so far.
pub fn last(v: &View<'_>, dir: InodeNo) -> OpResult<Cookie> {
    match inode::load(v, dir)?.contents {
        Contents::Directory { cookie, .. } => Ok(Cookie(cookie.0.saturating_sub(1))),
        _ => Err(FsError::NotDir.into()),
    }
}

/// Returns the entries after cookie `after` (0 is the start): about `max_bytes` of them, but at
/// least one.  `plus` adds their attributes.  The flag is true if the end was reached.
pub fn readdir(
    v: &View<'_>,
    dir: InodeNo,
    after: Cookie,
    max_bytes: usize,
    plus: bool,
) -> OpResult<(Vec<Dirent>, bool)> {
    let parent = parent_of(v, dir)?;
    let mut entries = Vec::new();
    let mut bytes = 0;
    for (cookie, ino, name) in [(DOT, dir, &b"."[..]), (DOTDOT, parent, b"..")] {
        if after < cookie {
            bytes += entry_cost(name, plus);
            entries.push(Dirent {
                ino,
                next: cookie,
                kind: S_IFDIR,
                name: name.to_vec(),
                attr: None,
            });
        }
    }
    for item in entries_after(v, dir, after)? {
        let (next, listed) = item?;
        bytes += entry_cost(listed.name, plus);
        if bytes > max_bytes && !entries.is_empty() {
            return Ok((entries, false));
        }
        entries.push(Dirent {
            ino: listed.ino,
            next,
            kind: kind_bits(listed.kind),
            name: listed.name.to_vec(),
            attr: match plus.then(|| inode::linked(v, listed.ino)) {
                // List the name even if its inode is corrupt; a later getattr reports the error.
                None | Some(Err(MetaError::Damaged { .. })) => None,
                Some(inode) => Some(Box::new(inode?.attr(listed.ino))),
            },
        });
    }
    Ok((entries, true))
}
