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

//! Capacity.

use super::session;
use super::superblock::Capacity;
use crate::meta::schema::{key, CAPACITY, DISK_PRESSURE};
use crate::meta::{decode, number, MetaError, View, WriteView};
use common::fs::NodeId;

impl Capacity {
    fn minimum(self, other: Option<Capacity>) -> Capacity {
        other.map_or(self, |other| Capacity {
            bytes: self.bytes.min(other.bytes),
            inodes: self.inodes.min(other.inodes),
        })
    }
}

/// What each voter can hold, as far as they have said.
fn capacities<'v>(
    v: &'v View<'_>,
) -> Result<impl Iterator<Item = Result<(NodeId, Capacity), MetaError>> + 'v, MetaError> {
    Ok(v.range(&[], &[CAPACITY])?.map(|item| {
        let (key, value) = item?;
        let capacity = decode(value, "capacity")?;
        Ok((NodeId(number(key, 1)?), capacity))
    }))
}

/// What this voter has last said that it can hold.
pub fn reported(v: &View<'_>, node: NodeId) -> Result<Option<Capacity>, MetaError> {
    v.load(&key(CAPACITY, node.0), "capacity")
}

/// Whether others have filled this voter's disk, as far as it has said.
pub fn has_disk_pressure(v: &View<'_>, node: NodeId) -> Result<bool, MetaError> {
    Ok(v.get(&key(DISK_PRESSURE, node.0))?.is_some())
}

/// The bytes that each node can hold, of those that have said.
pub fn bytes<'v>(v: &'v View<'_>) -> impl Iterator<Item = (NodeId, u64)> + 'v {
    let reports = capacities(v).into_iter().flatten().filter_map(Result::ok);
    reports.map(|(node, capacity)| (node, capacity.bytes))
}

/// Takes down what a voter can hold.
pub(super) fn report(
    tx: &mut WriteView<'_>,
    node: NodeId,
    capacity: Capacity,
) -> Result<(), MetaError> {
    tx.save(&key(CAPACITY, node.0), &capacity, "capacity")
}

/// Takes down that others have filled the disk of a voter, or no longer.
pub(super) fn set_disk_pressure(
    tx: &mut WriteView<'_>,
    node: NodeId,
    active: bool,
) -> Result<(), MetaError> {
    let key = key(DISK_PRESSURE, node.0);
    match active {
        true => {
            tx.put(&key, vec![1]);
            Ok(())
        }
        false => tx.delete(&key),
    }
}

/// The node is no member any more.
pub(super) fn forget(tx: &mut WriteView<'_>, node: NodeId) -> Result<(), MetaError> {
    tx.delete(&key(CAPACITY, node.0))?;
    tx.delete(&key(DISK_PRESSURE, node.0))
}

/// The least that any node can hold whose disk counts.
pub(super) fn minimum(v: &View<'_>) -> Result<Option<Capacity>, MetaError> {
    let capacities = counted(v)?.into_iter();
    Ok(capacities.fold(None, |minimum, (_, c)| Some(c.minimum(minimum))))
}

/// The nodes whose disks count: those that are not away, and whose disk other programs have
/// not filled.  If that leaves no majority, those that are not away; if none is left, all.
pub(super) fn counted(v: &View<'_>) -> Result<Vec<(NodeId, Capacity)>, MetaError> {
    let evicted = session::evicted_nodes(v)?;
    let all: Vec<_> = capacities(v)?.collect::<Result<_, _>>()?;
    let (mut present, mut without_pressure) = (Vec::new(), Vec::new());
    for &(node, capacity) in all.iter().filter(|(node, _)| !evicted.contains(node)) {
        present.push((node, capacity));
        if !has_disk_pressure(v, node)? {
            without_pressure.push((node, capacity));
        }
    }
    Ok(
        match (2 * without_pressure.len() > all.len(), present.is_empty()) {
            (true, _) => without_pressure,
            (false, false) => present,
            (false, true) => all,
        },
    )
}
