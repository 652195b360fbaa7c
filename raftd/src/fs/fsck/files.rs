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

//! Backing files in a salvage: each gets one owner, or is hidden, whichever records are lost.

use super::{BATCH, BY_COOKIE, Repair, flush, for_each, for_each_inode, placeholder, put_inode};
use crate::fs::dirent::decode_listed;
use crate::fs::file::{self, FileNo, FileRecord};
use crate::fs::inode::{self, Contents, Inode};
use crate::fs::snapshot::is_copy;
use crate::fs::{extent, superblock};
use crate::meta::schema::{FILE, key};
use crate::meta::{Meta, MetaResult, WriteView, number};
use common::fs::{BLOCK, InodeNo, S_IFREG, Time};

/// Calls `each` for every backing file.  No view is held during the call, so it may write.
pub fn for_each_file(
    meta: &Meta,
    mut each: impl FnMut(FileNo, Inode) -> MetaResult<()>,
) -> MetaResult<()> {
    let mut next = Some(InodeNo(0));
    while let Some(from) = next {
        let page = file::list(&meta.read(), from, BATCH)?;
        next = page.next;
        for (file, inode) in page.files {
            each(file, inode)?;
        }
        flush(meta)?;
    }
    Ok(())
}

/// Records that the inode `ino` has this backing file of `size` bytes.  Creates it if it is lost.
pub fn set_file(
    tx: &mut WriteView<'_>,
    ino: InodeNo,
    (file, size): (FileNo, u64),
    time: Time,
) -> MetaResult<()> {
    let mut inode = inode::get(tx, ino)?.unwrap_or(placeholder(S_IFREG, time));
    inode.contents = Contents::Backing { size, blocks: 0 };
    inode.other_file = (file != ino).then_some(file);
    if file::owner(tx, file)? != Some(ino) {
        file::put_record(tx, file, &FileRecord::owned_by(ino))?;
    }
    extent::free(tx, file, size.div_ceil(BLOCK)..u64::MAX, usize::MAX)?;
    put_inode(tx, ino, &inode)
}

/// Deletes the inode that owns a backing file, or marks an ownerless file as removed.  `fsck::run`
/// later deletes the records that refer to it.
pub fn remove(tx: &mut WriteView<'_>, file: FileNo) -> MetaResult<()> {
    match file::owner(tx, file)? {
        Some(ino) => inode::delete(tx, ino, Repair),
        None => file::put_hidden(tx, file, None, Repair),
    }
}

/// The highest inode number that may be in use, copies aside.
pub fn last_ino(meta: &Meta) -> MetaResult<InodeNo> {
    let mut last = superblock::find(&meta.read())?.map_or(InodeNo::ROOT, |sup| sup.next_ino);
    for_each_inode(meta, |ino, _| {
        last = if is_copy(ino) { last } else { last.max(ino) };
        Ok(())
    })?;
    for_each(meta, &[BY_COOKIE], |_, value| {
        last = last.max(decode_listed(value)?.ino);
        Ok(())
    })?;
    Ok(last)
}

/// Once all snapshots and hidden inodes are gone, makes the records of files agree with the inodes.
/// Returns the files that only snapshots had.
pub(super) fn rebuild_records(meta: &Meta) -> MetaResult<Vec<FileNo>> {
    let mut hidden = Vec::new();
    for_each(meta, &[FILE], |key, _| {
        let file = InodeNo(number(key, 1)?);
        let mut tx = meta.write();
        match file::owner(&tx, file)? {
            Some(ino) => file::put_record(&mut tx, file, &FileRecord::owned_by(ino)),
            None => {
                hidden.push(file);
                tx.delete(key)
            }
        }
    })?;
    for_each_inode(meta, |ino, _| claim(&mut meta.write(), ino))?;
    Ok(hidden)
}

/// Makes `ino` the owner of its backing file.  Of two inodes that have the same one, the older is
/// from an outdated page, and is deleted.
fn claim(tx: &mut WriteView<'_>, ino: InodeNo) -> MetaResult<()> {
    let found = inode::get(tx, ino)?.and_then(|it| Some((it.backing(ino)?, it.data_version)));
    let Some((file, data_version)) = found else {
        return Ok(());
    };
    if file::owner(tx, file)? == Some(ino) {
        return Ok(());
    }
    match file::get(tx, file)? {
        Some(rival) if rival.data_version > data_version => return inode::delete(tx, ino, Repair),
        Some(_) => remove(tx, file)?,
        // The record names an owner whose inode is lost, and which gets a new one later.
        None if file::record(tx, file)?.is_some() => return inode::delete(tx, ino, Repair),
        None => {}
    }
    if file == ino {
        tx.delete(&key(FILE, file.0))
    } else {
        file::put_record(tx, file, &FileRecord::owned_by(ino))
    }
}

/// Corrects the block counts in the records of files, and deletes those whose owner is gone.
pub(super) fn check_records(meta: &Meta) -> MetaResult<()> {
    for_each(meta, &[FILE], |key, _| {
        let file = InodeNo(number(key, 1)?);
        let mut tx = meta.write();
        match (file::owner(&tx, file)?, file::get(&tx, file)?) {
            (Some(_), None) => tx.delete(key),
            (None, Some(old)) => {
                let new = Inode::hidden(old.size(), extent::count(&tx, file)?, old.data_version);
                file::put_hidden(&mut tx, file, Some(&new), Repair)
            }
            _ => Ok(()),
        }
    })
}
