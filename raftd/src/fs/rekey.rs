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

//! The replicated records of replaced node keys.  They are kept forever, so that nodes that join
//! later refuse the old keys too.

use crate::meta::schema::REPLACED_KEY;
use crate::meta::{MetaError, MetaResult, View, WriteView, decode};

type NodeKey = [u8; 32];

fn key(old: &NodeKey) -> Vec<u8> {
    [&[REPLACED_KEY], &old[..]].concat()
}

/// All replaced keys, each with its successor.
pub fn list(v: &View<'_>) -> MetaResult<Vec<(NodeKey, NodeKey)>> {
    let mut all = Vec::new();
    for item in v.range(&[], &[REPLACED_KEY])? {
        let (key, value) = item?;
        let old = key.last_chunk().ok_or(MetaError::Corrupt("node key"))?;
        all.push((*old, decode(value, "node key")?));
    }
    Ok(all)
}

pub(super) fn is_replaced(v: &View<'_>, old: &NodeKey) -> MetaResult<bool> {
    Ok(v.get(&key(old))?.is_some())
}

pub(super) fn put(tx: &mut WriteView<'_>, old: &NodeKey, new: &NodeKey) -> MetaResult<()> {
    tx.save(&key(old), new, "node key")
}
