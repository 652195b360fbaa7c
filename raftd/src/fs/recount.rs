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

//! Recovery from wrong usage counters.
//!
//! The counters are updated incrementally, so an underflow means a bug in an earlier entry.  It
//! would recur on every node and in every replay, so it must not stop apply.  Instead the counter
//! becomes 0, a flag is set, and the leader proposes `Op::Recount`.

use super::effects::Change;
use super::execution::Execution;
use super::inode::{Contents, Inode};
use crate::meta::schema::{EXTENT, INODE, MISCOUNTED};
use crate::meta::{MetaResult, View};
use common::fs::TreeNo;
use std::collections::BTreeMap;

/// Whether a usage counter was found to be wrong, so that the leader should propose a recount.
pub fn is_due(v: &View<'_>) -> MetaResult<bool> {
    Ok(v.get(MISCOUNTED)?.is_some())
}

impl Execution<'_, '_> {
    /// Sets the flag that makes the leader propose a recount.
    pub(super) fn note_miscount(&mut self) {
        self.tx.put(MISCOUNTED, vec![1]);
        self.notify(Change::Miscounted);
    }

    /// Recomputes all usage counters from the inodes.  It must be a single entry to get a
    /// consistent result, so with millions of inodes it stalls apply for seconds.
    pub(super) fn recount(&mut self) -> MetaResult<()> {
        let mut sup = self.sup;
        sup.used_inodes = 0;
        sup.used_blocks = 0;
        sup.inline_blocks = 0;
        sup.extra_records = 0;
        sup.extents = 0;
        let mut trees: BTreeMap<TreeNo, (u64, u64)> = BTreeMap::new();
        for item in INODE.prefix().range(self.tx)? {
            let inode = Inode::decode(item?.1)?;
            if inode.is_hidden() {
                continue;
            }
            let backing = match inode.contents {
                Contents::Backing { blocks, .. } => blocks,
                _ => 0,
            };
            sup.used_inodes += 1;
            sup.used_blocks += backing;
            sup.inline_blocks += inode.blocks() - backing;
            sup.extra_records += inode.extra_records();
            if inode.tree != TreeNo::NONE {
                let (blocks, inodes) = trees.entry(inode.tree).or_default();
                *blocks += inode.blocks();
                *inodes += 1;
            }
        }
        for item in EXTENT.prefix().range(self.tx)? {
            item?;
            sup.extents += 1;
        }
        self.sup = sup;
        self.correct_quotas(&trees)?;
        self.recount_kept()?;
        self.tx.delete(MISCOUNTED)?;
        self.notify(Change::Recounted);
        Ok(())
    }
}
