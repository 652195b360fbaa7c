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

//! Backing files and their owners.  Extents, their versions, checksums and `DataOp`s go by the
//! number of the backing file, which need not be that of its inode (snapshot/adopt.rs).
//!
//! | `FileRecord` | What has the size, the blocks and the data version |
//! | --- | --- |
//! | none | the inode of the same number, which may be hidden |
//! | `Owned` | that inode, whose `other_file` is this one |
//! | `Hidden` | the record: only snapshots read the file |
//! | `Removed` | nothing: snapshots have only copies of its extents |
//!
//! A file has at most one owner, its only writer.  Its number comes from the counter of inodes and
//! is never reused, and its data version only rises.

use super::inode::{self, Inode, inode_key};
use crate::meta::schema::{FILE, key};
use crate::meta::versioned::RawAccess;
use crate::meta::{MetaResult, View, WriteView, decode};
use common::fs::InodeNo;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The raw access of `get_from`, which only reads records.
#[derive(Clone, Copy)]
struct Reading;

impl RawAccess for Reading {}

/// The number of a backing file.
pub type FileNo = InodeNo;

/// Set in the number of a copy for a snapshot.  Copies have their own counter, because holders of
/// delegations predict the ordinary numbers.
pub const COPY_BIT: u64 = 1 << 62;

/// Whether `ino` numbers a copy of an extent, made for a snapshot before the extent changed.
pub fn is_copy(ino: InodeNo) -> bool {
    ino.0 & COPY_BIT != 0
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileRecord {
    pub(super) state: State,
    /// The earlier owners, as long as one of their versions has this file.  So there is at most one
    /// for each snapshot.
    pub(super) former: Vec<InodeNo>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum State {
    Owned(InodeNo),
    Hidden {
        size: u64,
        blocks: u64,
        data_version: u64,
    },
    Removed,
}

impl FileRecord {
    pub(super) fn owned_by(ino: InodeNo) -> FileRecord {
        let state = State::Owned(ino);
        let former = Vec::new();
        FileRecord { state, former }
    }

    fn owner(&self) -> Option<InodeNo> {
        match self.state {
            State::Owned(ino) => Some(ino),
            _ => None,
        }
    }

    /// The inodes that have had this backing file and are still recorded, then its current owner.
    fn into_owners(mut self) -> Vec<InodeNo> {
        self.former.extend(self.owner());
        self.former
    }
}

/// The ownership record of a backing file.  Without one, it belongs to the inode of its number.
pub(super) fn record(v: &View<'_>, file: FileNo) -> MetaResult<Option<FileRecord>> {
    v.load(&key(FILE, file.0), "file")
}

/// Stores the ownership record of a backing file.  The record of a removed file is deleted once it
/// lists no former owner, that is, once no snapshot shows an inode with that file.
pub(super) fn put_record(
    tx: &mut WriteView<'_>,
    file: FileNo,
    record: &FileRecord,
) -> MetaResult<()> {
    if record.state == State::Removed && record.former.is_empty() {
        tx.delete(&key(FILE, file.0))
    } else {
        tx.save(&key(FILE, file.0), record, "file")
    }
}

/// Changes the state of an existing backing file.  The inode that has owned it so far is recorded
/// as a former owner, because snapshots may still show that inode with this file.
pub(super) fn set_state(tx: &mut WriteView<'_>, file: FileNo, state: State) -> MetaResult<()> {
    let former = owners(tx, file)?;
    put_record(tx, file, &FileRecord { state, former })
}

/// Stores the size, blocks and data version of a backing file that only snapshots read; None marks
/// it as removed.  They go into the file's record if it has one, or else into a hidden inode.
pub(super) fn put_hidden(
    tx: &mut WriteView<'_>,
    file: FileNo,
    hidden: Option<&Inode>,
    access: impl RawAccess,
) -> MetaResult<()> {
    let state = hidden.map_or(State::Removed, |inode| State::Hidden {
        size: inode.size(),
        blocks: inode.contents_blocks(),
        data_version: inode.data_version,
    });
    match (record(tx, file)?, hidden) {
        (Some(_), _) => set_state(tx, file, state),
        (None, Some(inode)) => inode::put(tx, file, inode, access),
        (None, None) => inode::delete(tx, file, access),
    }
}

/// The number of the backing file that the live inode `ino` has, or would get.
pub fn of(v: &View<'_>, ino: InodeNo) -> MetaResult<FileNo> {
    Ok(inode::get(v, ino)?.map_or(ino, |inode| inode.file(ino)))
}

/// The inode that owns a backing file: the one in the file's record or, without a record, the one
/// of the same number, which may not exist.  None if the record says hidden or removed.
pub fn owner(v: &View<'_>, file: FileNo) -> MetaResult<Option<InodeNo>> {
    Ok(record(v, file)?.map_or(Some(file), |record| record.owner()))
}

/// Reads the first `limit` records of backing files, and returns (owner, file) for each file that
/// an inode owns.
pub fn owned(v: &View<'_>, limit: usize) -> MetaResult<Vec<(InodeNo, FileNo)>> {
    let mut all = Vec::new();
    for item in v.load_range(&[], &[FILE], InodeNo, "file")?.take(limit) {
        let (file, record): (_, FileRecord) = item?;
        all.extend(record.owner().map(|ino| (ino, file)));
    }
    Ok(all)
}

/// The inodes that may have the file, in the live tree or in a snapshot.
pub(super) fn owners(v: &View<'_>, file: FileNo) -> MetaResult<Vec<InodeNo>> {
    Ok(record(v, file)?.map_or_else(|| vec![file], FileRecord::into_owners))
}

/// The inode that has the size and blocks of a backing file: its owner, or a hidden inode if only
/// snapshots read the file.  None if there is no such file.
pub fn get(v: &View<'_>, file: FileNo) -> MetaResult<Option<Inode>> {
    get_from(file, |key| v.get(key))
}

/// The inode that owns a backing file, or a hidden inode if only snapshots read the file; None if
/// there is no such file.  Unlike `get`, this fetches each record by calling `read` with its key.
pub fn get_from<T: AsRef<[u8]>>(
    file: FileNo,
    read: impl Fn(&[u8]) -> MetaResult<Option<T>>,
) -> MetaResult<Option<Inode>> {
    let record = read(&key(FILE, file.0))?.map(|it| decode::<FileRecord>(it.as_ref(), "file"));
    Ok(
        match record
            .transpose()?
            .map_or(State::Owned(file), |it| it.state)
        {
            State::Owned(ino) => {
                let inode = read(inode_key(ino).bytes(Reading))?;
                inode
                    .map(|it| Inode::decode(it.as_ref()))
                    .transpose()?
                    .filter(|it| it.backing(ino) == Some(file))
            }
            State::Hidden {
                size,
                blocks,
                data_version,
            } => Some(Inode::hidden(size, blocks, data_version)),
            State::Removed => None,
        },
    )
}

/// The size of a backing file; None if there is no such file.
pub fn size(v: &View<'_>, file: FileNo) -> MetaResult<Option<u64>> {
    Ok(get(v, file)?.map(|inode| inode.size()))
}

/// A part of the list of all backing files.
pub struct Page {
    /// What `get` returns for each.  May be empty even if more pages follow.
    pub files: Vec<(FileNo, Inode)>,
    /// How many inodes without a backing file lie among them.
    pub others: u64,
    /// The number at which the next page begins; None at the end.
    pub next: Option<FileNo>,
}

/// Lists the backing files in order, from the number `from` on.  Examines up to `limit` numbers.
pub fn list(v: &View<'_>, from: FileNo, limit: usize) -> MetaResult<Page> {
    let inodes = inode::list(v, from, limit)?.into_iter();
    let mut numbers = BTreeMap::from_iter(inodes.map(|(ino, inode)| (ino, Some(inode))));
    for item in v
        .load_range(&key(FILE, from.0), &[FILE], InodeNo, "file")?
        .take(limit)
    {
        let (file, _): (_, FileRecord) = item?;
        numbers.insert(file, None);
    }
    let mut files = Vec::new();
    let mut others = 0;
    let mut next = None;
    for (file, inode) in numbers.into_iter().take(limit) {
        next = Some(InodeNo(file.0 + 1));
        match inode {
            None => files.extend(get(v, file)?.map(|inode| (file, inode))),
            Some(inode) if inode.backing(file) == Some(file) => files.push((file, inode)),
            Some(inode) => others += u64::from(inode.other_file.is_none()),
        }
    }
    Ok(Page {
        files,
        others,
        next,
    })
}
