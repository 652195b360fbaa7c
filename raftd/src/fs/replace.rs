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

//! Nodes whose data directories are lost, and that come back with empty ones.  Runs in
//! raftd, pure: ../replace.rs takes the steps.
//!
//! ```text
//! Leaving   it votes no more: a majority of the others has to say so
//! Joining   whoever comes with its id and the secret of the cluster is taken for it
//! Member    it votes again
//! ```
//!
//! The record stays for ever, so that a directory that was given up is never taken
//! for the one that has come in its place.

use super::effects::Change;
use super::error::OpError;
use super::op::ReplaceStep;
use super::txn::Txn;
use crate::meta::schema::{key, REPLACEMENT};
use crate::meta::{decode, number, MetaError, View, WriteView};
use common::fs::{FsError, NodeId};
use serde::{Deserialize, Serialize};

/// A data directory that is lost.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    pub node: NodeId,
    pub step: ReplaceStep,
}

/// All that there have been, with the ids of their stores.
pub fn list(v: &View<'_>) -> Result<Vec<(u64, Replacement)>, MetaError> {
    let lost = |item: Result<(&[u8], &[u8]), MetaError>| {
        let (key, value) = item?;
        Ok((number(key, 1)?, decode(value, "lost directory")?))
    };
    v.range(&[], &[REPLACEMENT])?.map(lost).collect()
}

/// That directory is never taken for one of its node again.
pub(super) fn put(
    tx: &mut WriteView<'_>,
    node: NodeId,
    store: u64,
    step: ReplaceStep,
) -> Result<(), MetaError> {
    tx.save(
        &key(REPLACEMENT, store),
        &Replacement { node, step },
        "lost directory",
    )
}

impl Txn<'_, '_> {
    /// One step after the other, whoever says it how often.
    pub(super) fn replace_store(
        &mut self,
        node: NodeId,
        store: u64,
        step: ReplaceStep,
    ) -> Result<(), OpError> {
        let key = key(REPLACEMENT, store);
        let was: Option<Replacement> = self.tx.load(&key, "lost directory")?;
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
            // What came in place of another one is lost itself.
            for (store, lost) in list(self.tx)? {
                if lost.node == node && lost.step != ReplaceStep::Member {
                    put(self.tx, node, store, ReplaceStep::Member)?;
                    self.effects
                        .changes
                        .push(Change::StoreRetired { node, store });
                }
            }
        }
        put(self.tx, node, store, step)?;
        if step == ReplaceStep::Joining {
            // What comes may count its runs from less on.
            self.end_sessions(node, false)?;
            self.effects
                .changes
                .push(Change::StoreRetired { node, store });
        }
        Ok(())
    }
}
