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

//! Admission of overwrites for nodes whose local file system copies on write.
//!
//! On such a node an overwrite may take disk space although the file does not grow.  If apply ran
//! out of space for a committed write, it could not reach the later entries that remove files.  So
//! the state machine counts all written blocks, each such node reports the count up to which its
//! disk is sure to last, and an overwrite beyond that fails with ENOSPC.  Without such a node
//! nothing is counted.

use super::capacity;
use super::error::OpResult;
use super::execution::Execution;
use crate::meta::schema::OVERWRITE_LIMITS;
use crate::meta::{MetaResult, View, WriteView};
use common::fs::{FsError, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct OverwriteLimits {
    /// Blocks written while any node had a limit.
    pub written: u64,
    /// The value of `written` up to which each node accepts overwrites, by node ID.
    pub nodes: Vec<(NodeId, u64)>,
}

impl OverwriteLimits {
    /// The count of written blocks up to which `node` accepts overwrites; None if it has no limit.
    pub fn of(&self, node: NodeId) -> Option<u64> {
        let found = self.nodes.iter().find(|(id, _)| *id == node);
        found.map(|(_, limit)| *limit)
    }
}

pub fn load(v: &View<'_>) -> MetaResult<OverwriteLimits> {
    Ok(v.load(OVERWRITE_LIMITS, "overwrite limits")?
        .unwrap_or_default())
}

/// Sets or removes the value of the written-blocks counter up to which `node` accepts overwrites.
pub(super) fn set(tx: &mut WriteView<'_>, node: NodeId, limit: Option<u64>) -> MetaResult<()> {
    let mut limits = load(tx)?;
    if limits.of(node) == limit {
        return Ok(());
    }
    limits.nodes.retain(|(id, _)| *id != node);
    limits.nodes.extend(limit.map(|limit| (node, limit)));
    limits.nodes.sort_unstable();
    tx.save(OVERWRITE_LIMITS, &limits, "overwrite limits")
}

impl Execution<'_, '_> {
    /// Adds `blocks` to the count of written blocks, and returns the record for `count_write` to
    /// save.  On a copy-on-write disk even overwrites take space, so they fail with ENOSPC past the
    /// limit of a node that counts for the capacity, unless success was already reported.
    pub(super) fn admit_write(&self, blocks: u64, overwrites: bool) -> OpResult<OverwriteLimits> {
        let mut limits = load(self.tx)?;
        limits.written = limits.written.saturating_add(blocks);
        let is_over = |node| limits.of(node).is_some_and(|limit| limit < limits.written);
        let is_any_over = limits.nodes.iter().any(|(node, _)| is_over(*node));
        if overwrites && is_any_over && !self.options.is_acknowledged {
            let counted = capacity::counted(self.tx)?;
            if counted.into_iter().any(|(node, _)| is_over(node)) {
                return Err(FsError::NoSpace.into());
            }
        }
        Ok(limits)
    }

    /// Saves the count of written blocks, unless no node limits it or this is only a prediction.
    pub(super) fn count_write(&mut self, limits: &OverwriteLimits) -> MetaResult<()> {
        if limits.nodes.is_empty() || self.options.is_speculative {
            Ok(())
        } else {
            self.tx.save(OVERWRITE_LIMITS, limits, "overwrite limits")
        }
    }
}
