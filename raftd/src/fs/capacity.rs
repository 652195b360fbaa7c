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

//! The disk capacities that nodes report through the log, and their minimum.

use super::superblock::Capacity;
use crate::meta::schema::{CAPACITY, DISK_PRESSURE, EVICTED, key};
use crate::meta::{MetaResult, View, WriteView, decode};
use common::fs::NodeId;

pub fn reported(v: &View<'_>, node: NodeId) -> MetaResult<Option<Capacity>> {
    v.load(&key(CAPACITY, node.0), "capacity")
}

/// Whether `node` has reported that other programs have filled its disk.
pub fn has_disk_pressure(v: &View<'_>, node: NodeId) -> MetaResult<bool> {
    Ok(v.get(&key(DISK_PRESSURE, node.0))?.is_some())
}

/// The reported capacity of each node, in bytes.  Unreadable records are skipped.
pub fn bytes<'v, 'm>(v: &'v View<'m>) -> impl Iterator<Item = (NodeId, u64)> + use<'v, 'm> {
    let reports = v.load_range::<_, Capacity>(&[], &[CAPACITY], NodeId, "capacity");
    let reports = reports.into_iter().flatten().filter_map(Result::ok);
    reports.map(|(node, capacity)| (node, capacity.bytes))
}

pub(super) fn report(tx: &mut WriteView<'_>, node: NodeId, capacity: Capacity) -> MetaResult<()> {
    tx.save(&key(CAPACITY, node.0), &capacity, "capacity")
}

pub(super) fn set_disk_pressure(
    tx: &mut WriteView<'_>,
    node: NodeId,
    active: bool,
) -> MetaResult<()> {
    let key = key(DISK_PRESSURE, node.0);
    if active {
        tx.put(&key, vec![1]);
    } else {
        tx.delete(&key)?;
    }
    Ok(())
}

/// Deletes the reports of a removed member.
pub(super) fn forget(tx: &mut WriteView<'_>, node: NodeId) -> MetaResult<()> {
    tx.delete(&key(CAPACITY, node.0))?;
    tx.delete(&key(DISK_PRESSURE, node.0))
}

/// The smallest `counted` capacity, since every node stores a full copy.  None without reports.
pub(super) fn minimum(v: &View<'_>) -> MetaResult<Option<Capacity>> {
    let capacities = counted(v)?.into_iter().map(|(_, capacity)| capacity);
    Ok(capacities.reduce(|a, b| Capacity {
        bytes: a.bytes.min(b.bytes),
        inodes: a.inodes.min(b.inodes),
    }))
}

/// The nodes whose disk capacity limits the file system.  Nodes presumed dead (evicted) and nodes
/// whose disk other programs have filled (pressure) are left out, if a majority remains.  Otherwise
/// only the evicted ones are left out, if any node remains.
pub fn counted(v: &View<'_>) -> MetaResult<Vec<(NodeId, Capacity)>> {
    let evicted = v.range(&[], &[EVICTED])?;
    let evicted = evicted.map(|item| decode(item?.1, "eviction"));
    let evicted: Vec<NodeId> = evicted.collect::<MetaResult<_>>()?;
    let all = v.load_range(&[], &[CAPACITY], NodeId, "capacity")?;
    let all: Vec<(NodeId, Capacity)> = all.collect::<MetaResult<_>>()?;
    let mut present = Vec::new();
    let mut without_pressure = Vec::new();
    for &(node, capacity) in all.iter().filter(|(node, _)| !evicted.contains(node)) {
        present.push((node, capacity));
        if !has_disk_pressure(v, node)? {
            without_pressure.push((node, capacity));
        }
    }
    if 2 * without_pressure.len() > all.len() {
        return Ok(without_pressure);
    }
    Ok(if present.is_empty() { all } else { present })
}
