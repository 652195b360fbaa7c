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

//! Quotas on the entire file system and on directory trees.
//!
//! An inode belongs to at most one quota tree, which it inherits from the directory in which it is
//! created.  Renames and links between trees are refused and quotas cannot nest, so the tree never
//! changes.
//!
//! Files that predate a quota are adopted into its tree incrementally, in cookie order, by the
//! leader's `Op::ScanQuota` entries.  A directory is queued for the scan when it is adopted itself,
//! and files created in it after that belong to the tree from the start.
//!
//! Dropping a quota only deletes its record.  Tree numbers are never reused, and an inode whose
//! tree has no record belongs to no tree.

use super::delegation::{RESERVE_BLOCKS, RESERVE_INODES};
use super::effects::Reply;
use super::error::OpResult;
use super::execution::Execution;
use super::inode::{self, Contents, Inode};
use super::superblock::{self, QuotaLimit, Superblock};
use super::{dirent, minfree};
use crate::meta::schema::{QUOTA, QUOTA_SCAN, key, key2};
use crate::meta::{MetaError, MetaResult, View, WriteView, decode};
use common::fs::{BLOCK, Cookie, FsError, InodeNo, Statfs, TreeNo};
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashSet};

/// Most directory entries that one scan entry examines, which takes a few milliseconds.
const BATCH_MAX: usize = 1000;
/// Most quotas.  Some operations examine all of them.
const QUOTAS_MAX: usize = 4096;

/// The free space that statfs(2) shows before any node has reported its capacity.
const UNKNOWN_BYTES: u64 = 1 << 50;
const UNKNOWN_INODES: u64 = 1 << 32;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Quota {
    pub root: InodeNo,
    pub limit: QuotaLimit,
    pub used_blocks: u64,
    pub used_inodes: u64,
    /// The scan of the files that predate the quota is not finished.
    pub counting: bool,
}

/// The quota of a tree; None for `TreeNo::NONE` or a dropped quota.
pub fn get(v: &View<'_>, tree: TreeNo) -> MetaResult<Option<Quota>> {
    match tree {
        TreeNo::NONE => Ok(None),
        tree => v.load(&key(QUOTA, tree.0), "quota"),
    }
}

/// The quota that the inode is charged to, if any.
pub fn of(v: &View<'_>, inode: &Inode) -> MetaResult<Option<Quota>> {
    get(v, inode.tree)
}

pub fn list(v: &View<'_>) -> MetaResult<Vec<Quota>> {
    let all = v.range(&[], &[QUOTA])?;
    all.map(|item| decode(item?.1, "quota")).collect()
}

/// The trees that are close to their byte limit.
pub fn low_on_space(v: &View<'_>) -> MetaResult<HashSet<TreeNo>> {
    let mut low = HashSet::new();
    for item in v.load_range(&[], &[QUOTA], TreeNo, "quota")? {
        let (tree, quota): (_, Quota) = item?;
        if quota.limit.is_low_on_space(quota.used_blocks) {
            low.insert(tree);
        }
    }
    Ok(low)
}

/// Total and free space, regardless of quotas and of what is reserved for root.
pub fn disk_statfs(sup: &Superblock) -> Statfs {
    let (bytes_free, inodes_free) = sup.free().unwrap_or((UNKNOWN_BYTES, UNKNOWN_INODES));
    let charged = sup.charged_blocks().saturating_mul(BLOCK);
    let used = charged.saturating_add(sup.snapshots.kept.size());
    Statfs {
        bytes: used.saturating_add(bytes_free),
        bytes_free,
        inodes: sup.used_inodes.saturating_add(inodes_free),
        inodes_free,
        bytes_available: bytes_free,
        inodes_available: inodes_free,
    }
}

/// Total and free space as seen from `dir`: the capacity, reduced by the quotas that apply there.
pub fn statfs(v: &View<'_>, dir: InodeNo) -> MetaResult<Statfs> {
    let sup = superblock::load(v)?;
    let mut statfs = disk_statfs(&sup);
    let limit = sup.limit;
    limit.clamp_statfs(&mut statfs, sup.charged_blocks(), sup.used_inodes);
    let tree = inode::get(v, dir)?.map_or(TreeNo::NONE, |inode| inode.tree);
    if let Some(quota) = get(v, tree)? {
        let limit = quota.limit;
        limit.clamp_statfs(&mut statfs, quota.used_blocks, quota.used_inodes);
    }
    let for_users = disk_statfs(&minfree::subtract(v, sup)?);
    statfs.bytes_available = statfs.bytes_free.min(for_users.bytes_free);
    statfs.inodes_available = statfs.inodes_free.min(for_users.inodes_free);
    Ok(statfs)
}

/// A quota tree whose scan is unfinished, if any.  Its quota may have been dropped meanwhile.
pub fn unfinished(v: &View<'_>) -> MetaResult<Option<TreeNo>> {
    Ok(v.first_number(&[], &[QUOTA_SCAN])?.map(TreeNo))
}

fn put(tx: &mut WriteView<'_>, tree: TreeNo, quota: &Quota) -> MetaResult<()> {
    tx.save(&key(QUOTA, tree.0), quota, "quota")
}

/// Up to `max` directories queued for the scan of `tree`, each with the cookie to continue after.
fn pending_dirs(v: &View<'_>, tree: TreeNo, max: usize) -> MetaResult<Vec<(InodeNo, Cookie)>> {
    let dirs = v.load_range(&[], &key(QUOTA_SCAN, tree.0), InodeNo, "quota scan")?;
    dirs.take(max).collect()
}

impl Execution<'_, '_> {
    /// The ID of the directory quota that an inode is charged to; `NONE` if that quota was dropped.
    pub(super) fn tree_of(&self, inode: &Inode) -> MetaResult<TreeNo> {
        Ok(match of(self.tx, inode)? {
            Some(_) => inode.tree,
            None => TreeNo::NONE,
        })
    }

    /// Fails with `Quota` if this many more blocks and inodes would exceed the global quota or the
    /// directory quota `tree`.  With `keeps_reserve`, a margin must also remain for operations that
    /// nodes have acknowledged under write delegations but not yet committed.
    pub(super) fn check_quota(&self, tree: TreeNo, blocks: u64, inodes: u64) -> OpResult<()> {
        // An acknowledged operation must not fail.  The reserve alone cannot ensure that, because a
        // scan or a recount can raise the usage by any amount.
        if self.options.is_acknowledged && self.options.partial_holder.is_some() {
            return Ok(());
        }
        let with = |more: u64, reserve| {
            if more > 0 && self.options.keeps_reserve {
                more.saturating_add(reserve)
            } else {
                more
            }
        };
        let blocks = with(blocks, RESERVE_BLOCKS);
        let inodes = with(inodes, RESERVE_INODES);
        let used = (self.sup.charged_blocks(), self.sup.used_inodes);
        self.sup.limit.check(used, blocks, inodes)?;
        if let Some(quota) = get(self.tx, tree)? {
            let used = (quota.used_blocks, quota.used_inodes);
            quota.limit.check(used, blocks, inodes)?;
        }
        Ok(())
    }

    /// Adds to the usage of the directory quota `tree`, or subtracts from it, without checking its
    /// limits.  A prediction changes no counter; an underflow requests a recount.
    pub(super) fn charge(&mut self, tree: TreeNo, blocks: i64, inodes: i64) -> MetaResult<()> {
        let Some(mut quota) = get(self.tx, tree)? else {
            return Ok(());
        };
        if (blocks, inodes) == (0, 0) || self.options.is_speculative {
            return Ok(());
        }
        let blocks = quota.used_blocks.checked_add_signed(blocks);
        let inodes = quota.used_inodes.checked_add_signed(inodes);
        self.miscounted |= blocks.is_none() || inodes.is_none();
        quota.used_blocks = blocks.unwrap_or(0);
        quota.used_inodes = inodes.unwrap_or(0);
        put(self.tx, tree, &quota)
    }

    /// Replaces the usage of every quota with the recounted blocks and inodes in `trees`.
    pub(super) fn correct_quotas(
        &mut self,
        trees: &BTreeMap<TreeNo, (u64, u64)>,
    ) -> MetaResult<()> {
        for mut quota in list(self.tx)? {
            if let Some(root) = inode::get(self.tx, quota.root)? {
                let used = trees.get(&root.tree).copied().unwrap_or_default();
                (quota.used_blocks, quota.used_inodes) = used;
                put(self.tx, root.tree, &quota)?;
            }
        }
        Ok(())
    }

    /// Sets the limits of the quota at directory `ino`; on the root, the global ones.  Creates the
    /// quota, with this entry's log index as its ID, unless it would nest with another
    /// (`CrossTree`).  Existing files are charged to it later, by a background scan.
    pub(super) fn set_quota(
        &mut self,
        ino: InodeNo,
        bytes: Option<u64>,
        inodes: Option<u64>,
    ) -> OpResult<Reply> {
        let mut inode = self.dir(ino)?;
        if ino == InodeNo::ROOT {
            self.sup.limit.set(bytes, inodes);
            return Ok(Reply::Done);
        }
        if let Some(mut quota) = of(self.tx, &inode)? {
            if quota.root != ino {
                return Err(FsError::CrossTree.into());
            }
            quota.limit.set(bytes, inodes);
            put(self.tx, inode.tree, &quota)?;
            return Ok(Reply::Done);
        }
        if self.is_under_quota(ino)? || self.contains_quota(ino)? {
            return Err(FsError::CrossTree.into());
        }
        if list(self.tx)?.len() >= QUOTAS_MAX {
            return Err(FsError::NoSpace.into());
        }
        let tree = TreeNo(self.index);
        let mut quota = Quota {
            root: ino,
            ..Quota::default()
        };
        quota.limit.set(bytes, inodes);
        put(self.tx, tree, &quota)?;
        self.charge_if_uncharged(tree, ino, &mut inode)?;
        self.put_quota_tree(ino, inode.tree)?;
        Ok(Reply::Done)
    }

    /// Removes the quota at directory `ino`; on the root, the global limits.  Fails with `NotFound`
    /// if another directory has no quota of its own.
    pub(super) fn drop_quota(&mut self, ino: InodeNo) -> OpResult<Reply> {
        if ino == InodeNo::ROOT {
            self.sup.limit = QuotaLimit::default();
            return Ok(Reply::Done);
        }
        let inode = self.dir(ino)?;
        if self.forget_quota(ino, &inode)? {
            Ok(Reply::Done)
        } else {
            Err(FsError::NotFound.into())
        }
    }

    /// Deletes the quota rooted at `ino`, and returns whether there was one.  Inodes keep its ID.
    pub(super) fn forget_quota(&mut self, ino: InodeNo, inode: &Inode) -> MetaResult<bool> {
        if of(self.tx, inode)?.is_none_or(|quota| quota.root != ino) {
            return Ok(false);
        }
        self.tx.delete(&key(QUOTA, inode.tree.0))?;
        Ok(true)
    }

    /// Whether this directory or one above it has a quota.
    pub(super) fn is_under_quota(&self, dir: InodeNo) -> OpResult<bool> {
        let mut at = dir;
        for _ in 0..=self.sup.used_inodes {
            let inode = inode::load(self.tx, at)?;
            if of(self.tx, &inode)?.is_some_and(|quota| quota.root == at) {
                return Ok(true);
            }
            match inode.contents {
                _ if at == InodeNo::ROOT => return Ok(false),
                Contents::Directory { parent, .. } => at = parent,
                _ => return Err(FsError::NotDir.into()),
            }
        }
        Err(MetaError::Corrupt("directory loop").into())
    }

    /// Whether this directory or one beneath it has a quota.
    pub(super) fn contains_quota(&self, dir: InodeNo) -> OpResult<bool> {
        for quota in list(self.tx)? {
            // A removed directory that is still open is not beneath anything.
            let root = inode::get(self.tx, quota.root)?;
            if root.is_some_and(|root| root.nlink > 0)
                && dirent::is_within(self.tx, quota.root, dir, self.sup.used_inodes)?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Charges an inode to the directory quota `tree`, unless it already has one.  A directory is
    /// queued, so that the background scan charges its entries too.  The caller saves the inode.
    pub(super) fn charge_if_uncharged(
        &mut self,
        tree: TreeNo,
        ino: InodeNo,
        inode: &mut Inode,
    ) -> MetaResult<()> {
        if of(self.tx, inode)?.is_some() {
            return Ok(());
        }
        inode.tree = tree;
        self.charge(tree, inode.blocks() as i64, 1)?;
        match inode.contents {
            Contents::Directory { entries, .. } if entries > 0 => {
                self.continue_scan(tree, ino, Cookie(0))
            }
            _ => Ok(()),
        }
    }

    /// Queues the entries of `dir` after cookie `after` to be charged to the new quota `tree`.
    fn continue_scan(&mut self, tree: TreeNo, dir: InodeNo, after: Cookie) -> MetaResult<()> {
        self.tx
            .save(&key2(QUOTA_SCAN, tree.0, dir.0), &after, "quota scan")?;
        self.set_counting(tree, true)
    }

    /// Records whether the scan of the files that predate the quota `tree` is still unfinished.
    fn set_counting(&mut self, tree: TreeNo, counting: bool) -> MetaResult<()> {
        match get(self.tx, tree)? {
            Some(quota) if quota.counting != counting => {
                put(self.tx, tree, &Quota { counting, ..quota })
            }
            _ => Ok(()),
        }
    }

    /// Continues the background scan of a new quota: charges up to `max` more of the files that
    /// predate it.  If the quota was dropped, deletes its queue of directories instead.
    pub(super) fn scan_quota(&mut self, tree: TreeNo, max: u32) -> MetaResult<()> {
        let mut left = (max as usize).min(BATCH_MAX);
        if get(self.tx, tree)?.is_none() {
            for (dir, _) in pending_dirs(self.tx, tree, left)? {
                self.tx.delete(&key2(QUOTA_SCAN, tree.0, dir.0))?;
            }
            return Ok(());
        }
        while left > 0 {
            let Some((dir, after)) = pending_dirs(self.tx, tree, 1)?.pop() else {
                break;
            };
            let found = dirent::entries_after(self.tx, dir, after)?.take(left);
            let found = found.map(|item| item.map(|(cookie, entry)| (cookie, entry.ino)));
            let found: Vec<_> = found.collect::<MetaResult<_>>()?;
            for (_, ino) in &found {
                let mut inode = inode::linked(self.tx, *ino)?;
                if inode.tree != tree {
                    self.charge_if_uncharged(tree, *ino, &mut inode)?;
                    self.put_quota_tree(*ino, inode.tree)?;
                }
            }
            match found.last() {
                Some((cookie, _)) if found.len() == left => {
                    self.continue_scan(tree, dir, *cookie)?
                }
                _ => self.tx.delete(&key2(QUOTA_SCAN, tree.0, dir.0))?,
            }
            left = left.saturating_sub(1 + found.len());
        }
        if pending_dirs(self.tx, tree, 1)?.is_empty() {
            self.set_counting(tree, false)
        } else {
            Ok(())
        }
    }
}
