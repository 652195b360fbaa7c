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

//! The replicated names of the nodes.
//!
//! They are outside the member table, in which a static member has no entry at first.  The name
//! of a removed node stays, because tokens and forced recoveries still refer to that node.

use super::error::OpResult;
use crate::meta::schema::{NODE_NAME, key};
use crate::meta::{MetaResult, View, WriteView};
use common::conf::{NODE_RANGE, is_cluster_name};
use common::fs::{FsError, NodeId};
use std::collections::BTreeMap;

/// The name of a node; empty if it has none.
pub fn get(v: &View<'_>, node: NodeId) -> MetaResult<String> {
    let name: Option<String> = v.load(&key(NODE_NAME, node.0), "node name")?;
    Ok(name.unwrap_or_default())
}

pub fn list(v: &View<'_>) -> MetaResult<BTreeMap<NodeId, String>> {
    v.load_range(&[], &[NODE_NAME], NodeId, "node name")?
        .collect()
}

/// Sets the name of a node; an empty name removes it.  Reserved words are not refused here, because
/// they may differ between releases, and all nodes must get the same result.
pub(super) fn set(tx: &mut WriteView<'_>, node: NodeId, name: &str) -> OpResult<()> {
    let key = key(NODE_NAME, node.0);
    if name.is_empty() {
        Ok(tx.delete(&key)?)
    } else if is_cluster_name(name) && NODE_RANGE.contains(&node.0) {
        Ok(tx.save(&key, &name, "node name")?)
    } else {
        Err(FsError::Invalid.into())
    }
}
