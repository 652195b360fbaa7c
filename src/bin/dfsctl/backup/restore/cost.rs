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

//! Upper bounds of the space that raftd counts for each change (see its fs/superblock.rs).
//!
//! | Change                    | Quota                | Metadata on disk                       |
//! | ------------------------- | -------------------- | -------------------------------------- |
//! | new inode                 | 1 inode              | a record, with its removal reserve     |
//! | data up to `INLINE_MAX`   | 1 block              | none                                   |
//! | longer data               | its blocks of data   | extents and checksums                  |
//! | attributes, if long       | their blocks         | a record for each block, with reserves |
//! | hard link                 | none                 | a record, with its removal reserve     |
//! | changed or removed inode  | none                 | versions of it and of its attributes   |
//! | replaced or removed name  | none                 | two versions                           |
//!
//! All figures are bytes.  The undo snapshot keeps removed data, so a removal frees only quota.

use crate::backup::tree::Node;
use common::ctl::CtlLog;
use common::fs::{BLOCK, INLINE_MAX};

pub const RECORD: u64 = BLOCK;
/// While a snapshot exists, this much is set aside for the removal of each inode and hard link.
pub const RESERVE: u64 = RECORD / 4;
pub const LINK: u64 = RECORD + RESERVE;

const EXTENT_BYTES: u64 = 1 << 20;
const EXTENT_RECORD: u64 = RECORD / 32;
/// The checksums of so many blocks are in the metadata.  A file of 4 bytes a block has the rest.
const INLINE_CHECKSUMS: u64 = 16;
/// The keys of a version and the database's overhead, without any name.
const VERSION: usize = 96;
/// An inode record, without inline data.
const INODE: usize = 128;
/// The log is compacted before it exceeds this size by a segment, unless a node is down.
const LOG_PEAK: u64 = 320 << 20;
/// raftd keeps three spare segments, or two on a disk that holds fewer segments than this.
const SMALL_DISK: u64 = 32;

/// The bytes that are charged for attributes whose names and values have this length together.
pub fn xattr_bytes(length: usize) -> u64 {
    match length <= INLINE_MAX {
        true => 0,
        false => (length as u64).next_multiple_of(BLOCK),
    }
}

pub fn xattrs(node: &Node) -> u64 {
    let lengths = node.xattrs.iter().map(|(n, value)| n.len() + value.len());
    xattr_bytes(lengths.sum())
}

/// The bytes that `node` is charged to its quota.
pub fn charge(node: &Node) -> u64 {
    node.attr.blocks.saturating_mul(512)
}

/// The quota for the data of a copy of `node` that is stored in its inode.
pub fn inline_data(node: &Node) -> u64 {
    let is_inline = node.attr.is_file() && (1..=INLINE_MAX as u64).contains(&node.attr.size);
    u64::from(is_inline) * BLOCK
}

/// The data blocks of a copy of `node`, if none of its allocated blocks contains only zeros.
pub fn data(node: &Node) -> u64 {
    if !node.attr.is_file() || node.attr.size <= INLINE_MAX as u64 {
        return 0;
    }
    let allocated = charge(node).saturating_sub(xattrs(node));
    allocated.min(node.attr.size.div_ceil(BLOCK).saturating_mul(BLOCK))
}

/// The extent records and checksums of a file of this size that has `data` bytes allocated.
pub fn data_metadata(size: u64, data: u64) -> u64 {
    let extents = size.div_ceil(EXTENT_BYTES).min(data / BLOCK);
    let with_checksum = size.div_ceil(BLOCK).saturating_sub(INLINE_CHECKSUMS);
    let checksum_blocks = with_checksum.div_ceil(BLOCK / 4).min(data / BLOCK);
    extents * EXTENT_RECORD + checksum_blocks * BLOCK
}

/// Metadata that raftd counts as additional records of an inode.
pub fn extra_records(bytes: u64) -> u64 {
    bytes / RECORD * LINK
}

/// The metadata of a new inode like `node`, without its attributes and data.
pub fn inode(node: &Node) -> u64 {
    let has_long_target = node.target.len() > INLINE_MAX;
    LINK + u64::from(has_long_target) * 2 * LINK
}

/// Database pages are at least half full.
fn versions(bytes: usize) -> u64 {
    2 * bytes as u64
}

/// The versions that the undo snapshot keeps of a changed or removed inode.
pub fn inode_versions(node: &Node) -> u64 {
    let inline = match inline_data(node) {
        0 => node.target.len(),
        _ => node.attr.size as usize,
    };
    versions(VERSION + INODE + inline) + xattr_versions(node)
}

pub fn xattr_versions(node: &Node) -> u64 {
    let sizes = node.xattrs.iter();
    versions(sizes.map(|(n, v)| VERSION + 2 * n.len() + v.len()).sum())
}

/// The space that the log takes from a file system of this `size` while `written` bytes pass
/// through it.  Less than half a segment counts as nothing, although it may be what fills the
/// current segment: otherwise no file could be restored on a nearly full disk.
pub fn log_growth(log: &CtlLog, size: u64, written: u64, is_node_down: bool) -> u64 {
    let segment = log.bytes.checked_div(log.segments).unwrap_or(0);
    if segment == 0 || written < segment / 2 {
        return 0;
    }
    let peak = match is_node_down {
        true => log.limit.max(LOG_PEAK),
        false => LOG_PEAK,
    };
    let until_peak = (peak / segment + 1).saturating_sub(log.segments);
    let spares = if size / segment < SMALL_DISK { 2 } else { 3 };
    let new = written.div_ceil(segment).min(until_peak);
    new.saturating_sub(log.spare.saturating_sub(spares)) * segment
}

/// The versions of a directory entry, which is stored by name and by position.
pub fn name_versions(name: &[u8]) -> u64 {
    versions(2 * VERSION + 24 + 3 * name.len())
}
