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

//! The replicated state of `dfsctl replace`: a node has lost its data directory and returns with an
//! empty one under the same node ID.  The leader takes it through these steps:
//!
//! ```text
//! Leaving   the node is being removed from the Raft membership, which needs a majority
//! Joining   a node with its ID and the cluster secret is accepted in its place
//! Member    the new data directory is a full member, or the node was removed
//! ```
//!
//! The record is kept forever, so that the old directory is never mistaken for its successor.

use super::effects::Change;
use super::error::OpResult;
use super::execution::Execution;
use super::op::ReplaceStep;
use super::session::OrphanRelease;
use crate::meta::schema::{REPLACEMENT, key};
use crate::meta::{MetaResult, View, WriteView};
use common::fs::{FsError, NodeId};
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub node: NodeId,
    pub step: ReplaceStep,
}

/// All past and current replacements, each with the store ID of the lost directory.
pub fn list(v: &View<'_>) -> MetaResult<Vec<(u64, Replacement)>> {
    let all = v.load_range(&[], &[REPLACEMENT], |store| store, "replacement")?;
    all.collect()
}

/// Saves the `step` reached in replacing the lost data directory of `node`, whose ID is `store`.
pub(super) fn put(
    tx: &mut WriteView<'_>,
    node: NodeId,
    store: u64,
    step: ReplaceStep,
) -> MetaResult<()> {
    let replacement = Replacement { node, step };
    tx.save(&key(REPLACEMENT, store), &replacement, "replacement")
}

impl Execution<'_, '_> {
    /// Advances the replacement of the lost data directory `store` of `node`.  `Alive` cancels it
    /// during the first step.  Repeating a step does nothing; skipping one is an error.
    pub(super) fn replace_store(
        &mut self,
        node: NodeId,
        store: u64,
        step: ReplaceStep,
    ) -> OpResult<()> {
        let key = key(REPLACEMENT, store);
        let was: Option<Replacement> = self.tx.load(&key, "replacement")?;
        match (was.map(|lost| lost.step), step) {
            (Some(ReplaceStep::Leaving), ReplaceStep::Alive) => return Ok(self.tx.delete(&key)?),
            (None, ReplaceStep::Leaving)
            | (Some(ReplaceStep::Leaving), ReplaceStep::Joining)
            | (Some(ReplaceStep::Joining), ReplaceStep::Member) => {}
            (Some(was), _) if was >= step => return Ok(()),
            (_, ReplaceStep::Alive) => return Ok(()),
            _ => return Err(FsError::Invalid.into()),
        }
        if step == ReplaceStep::Leaving {
            // The successor in an unfinished replacement is now lost too, so finish that one.
            for (store, lost) in list(self.tx)? {
                if lost.node == node && lost.step != ReplaceStep::Member {
                    put(self.tx, node, store, ReplaceStep::Member)?;
                    self.notify(Change::StoreRetired { node, store });
                }
            }
        }
        put(self.tx, node, store, step)?;
        if step == ReplaceStep::Joining {
            // The new data directory starts counting incarnations afresh, so its sessions could not
            // supersede the old ones.
            self.end_sessions(node, OrphanRelease::InBackground)?;
            self.revoke_tokens_of(node)?;
            self.notify(Change::StoreRetired { node, store });
        }
        Ok(())
    }
}
