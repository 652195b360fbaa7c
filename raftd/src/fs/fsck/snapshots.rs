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

//! Snapshots in a salvage: finding those that read damaged data, and removing them.
//!
//! A snapshot shares its unchanged records with the live tree, and the absence of a version means
//! "unchanged".  So after the loss of any record of a file, no snapshot can be trusted, and
//! `remove_all` is the only choice.  Otherwise the state machine removes snapshots one by one.

use super::{
    BY_COOKIE, BY_NAME, EXTENT, INODE, Repair, XATTR, execute, files, flush, for_each,
    for_each_inode,
};
use crate::fs::extent::EXTENT_BYTES;
use crate::fs::snapshot::{self, COPY_BIT, Snapshot, Tree, is_copy};
use crate::fs::{DataOp, Effects, OpError, file, inode, orphan, superblock};
use crate::meta::pages::LostKeys;
use crate::meta::schema::{
    FILE, HOLDS, ORPHAN, QUOTA, SESSION, SNAPSHOT, SNAPSHOT_QUOTAS, SUPERBLOCK, TRIM, VERSION,
    VERSIONS_OF, key,
};
use crate::meta::{Meta, MetaResult, View, number};
use common::fs::InodeNo;
use std::collections::{BTreeMap, BTreeSet};

const OWN_TAGS: [u8; 4] = [SNAPSHOT, SNAPSHOT_QUOTAS, VERSION, VERSIONS_OF];
/// The records of the live tree that snapshots read, or that hiding a file needs.
const SHARED_TAGS: [u8; 10] = [
    SUPERBLOCK, INODE, FILE, BY_NAME, BY_COOKIE, EXTENT, XATTR, ORPHAN, TRIM, QUOTA,
];

/// What is wrong with a backing file.
pub enum Damage {
    Missing,
    /// The offset of the first wrong block of each extent that has one.
    Blocks(Vec<u64>),
}

/// Whether snapshots may depend on any of these records.
pub fn depend_on(lost: &LostKeys) -> bool {
    let mut tags = OWN_TAGS.iter().chain(&SHARED_TAGS);
    tags.any(|tag| lost.intersects(&[*tag], &[*tag]))
}

/// Deletes all snapshots, whatever is left of them.  Returns the files that only they had.
pub fn remove_all(meta: &Meta) -> MetaResult<Vec<InodeNo>> {
    for tag in OWN_TAGS.into_iter().chain([HOLDS]) {
        for_each(meta, &[tag], |key, _| meta.write().delete(key))?;
    }
    let mut hidden = Vec::new();
    for_each_inode(meta, |ino, inode| {
        if !inode.is_hidden() {
            return Ok(());
        }
        hidden.push(ino);
        inode::delete(&mut meta.write(), ino, Repair)
    })?;
    hidden.extend(files::rebuild_records(meta)?);
    let mut tx = meta.write();
    if let Some(mut sup) = superblock::find(&tx)? {
        sup.snapshots.newest = None;
        superblock::save(&mut tx, &sup)?;
    }
    Ok(hidden)
}

/// Ends all sessions, which frees their snapshot pins and the unlinked files that they held open. A
/// file that a snapshot has is kept as a hidden inode.  Returns the backing files to delete.
pub fn end_sessions(meta: &Meta) -> MetaResult<Vec<InodeNo>> {
    for_each(meta, &[SESSION], |key, _| meta.write().delete(key))?;
    let orphans = orphan::list(&meta.read())?;
    let mut dead = Vec::new();
    for (ino, sessions) in orphans {
        for session in sessions {
            let effects = execute(&mut meta.write(), |exec| exec.release(&[ino], session))?;
            dead.extend(removed(effects));
        }
        flush(meta)?;
    }
    Ok(dead)
}

/// Drops these snapshots, and purges all dropped ones.  Returns the inodes whose backing files are
/// no longer needed.  The caller must shorten the remaining hidden files to their inodes.
pub fn remove(meta: &Meta, ids: &BTreeSet<u64>) -> MetaResult<Vec<InodeNo>> {
    for id in ids {
        meta.write().delete(&key(HOLDS, *id))?;
        execute(&mut meta.write(), |exec| match exec.drop_snapshot(*id) {
            Err(OpError::Meta(e)) => Err(e),
            // It is dropped already.
            Ok(()) | Err(OpError::Fs(_)) => Ok(()),
        })?;
    }
    let mut dead = Vec::new();
    while snapshot::is_purge_due(&meta.read())? {
        let effects = execute(&mut meta.write(), |exec| exec.purge_snapshot())?;
        dead.extend(removed(effects));
        flush(meta)?;
    }
    Ok(dead)
}

/// The backing files that `effects` asks to remove.
fn removed(effects: Effects) -> impl Iterator<Item = InodeNo> {
    effects.data.into_iter().filter_map(|op| match op {
        DataOp::Remove { ino } => Some(ino),
        _ => None,
    })
}

/// The IDs of the snapshots that would show any of this damage.
pub fn affected(v: &View<'_>, damage: &BTreeMap<InodeNo, Damage>) -> MetaResult<BTreeSet<u64>> {
    // For each damaged copy: the file and the extent that it was made of.
    let mut sources = BTreeMap::new();
    for item in v.range(&[], &[VERSION, EXTENT])? {
        let (key, value) = item?;
        let copy = number(value, 1).ok().map(InodeNo);
        if let Some(copy) = copy.filter(|copy| damage.contains_key(copy)) {
            sources.insert(copy, (InodeNo(number(key, 2)?), number(key, 10)?));
        }
    }
    let is_affected = |snapshot: Snapshot| {
        let tree = Tree::of(v, snapshot);
        for (damaged, damage) in damage {
            let source = sources.get(damaged);
            let file = source.map_or(*damaged, |(file, _)| *file);
            let owner = file::owner(v, file)?;
            let shows = |ino| match (tree.inode(ino)?.file(ino) == file, source, damage) {
                // Its name is removed, even if the snapshot needs none of its data.
                (has_file, None, Damage::Missing) => Ok(has_file || owner == Some(ino)),
                (false, ..) => Ok(false),
                (true, Some((_, extent)), _) => Ok(tree
                    .locate(ino, *extent)?
                    .is_some_and(|at| at.ino == *damaged)),
                (true, None, Damage::Blocks(offsets)) => shows_blocks(&tree, ino, offsets),
            };
            for ino in file::owners(v, file)? {
                match shows(ino) {
                    Ok(true) => return Ok(true),
                    // The snapshot does not have that inode.
                    Ok(false) | Err(OpError::Fs(_)) => {}
                    Err(OpError::Meta(e)) => return Err(e),
                }
            }
        }
        Ok(false)
    };
    let mut ids = BTreeSet::new();
    for snapshot in snapshot::list(v)?.into_iter().filter(|s| !s.is_dropped) {
        let id = snapshot.id;
        ids.extend(is_affected(snapshot)?.then_some(id));
    }
    Ok(ids)
}

/// Whether `tree` reads the backing file of `ino` at any of these offsets.  A hole counts as read,
/// because it may be one that a lost entry has filled.
fn shows_blocks(tree: &Tree<'_, '_>, ino: InodeNo, offsets: &[u64]) -> Result<bool, OpError> {
    let inode::Contents::Backing { size, .. } = tree.inode(ino)?.contents else {
        return Ok(false);
    };
    for offset in offsets.iter().filter(|offset| **offset < size) {
        let at = tree.locate(ino, offset / EXTENT_BYTES)?;
        if !at.is_some_and(|at| is_copy(at.ino)) {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Whether the counter of snapshot copies has already passed the number of this copy.
pub fn is_assigned(v: &View<'_>, copy: InodeNo) -> MetaResult<bool> {
    let copies = superblock::find(v)?.map_or(0, |sup| sup.snapshots.copies);
    Ok(copy_number(copy) < copies)
}

/// Raises the counter of snapshot copies past `copy`, so that no later copy gets its number.
pub fn reserve(meta: &Meta, copy: InodeNo) -> MetaResult<()> {
    let mut tx = meta.write();
    let mut sup = superblock::load(&tx)?;
    sup.snapshots.copies = sup.snapshots.copies.max(copy_number(copy) + 1);
    superblock::save(&mut tx, &sup)
}

fn copy_number(copy: InodeNo) -> u64 {
    copy.0 & !COPY_BIT
}
