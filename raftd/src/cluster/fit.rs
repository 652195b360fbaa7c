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

//! Decides whether the file system fits on the disk of a node that wants to join.

use crate::fs::{quota, superblock};
use crate::meta::MetaResult;
use crate::peer::wire::SpaceNeeded;
use crate::store::{Store, reserves};
use common::conf::Conf;
use common::fs::{BLOCK, InodeNo};
use common::log::reason;

const MB: u64 = 1 << 20;
/// Bytes that a witness needs for the log if dfsd.conf sets no log limit.
const WITNESS_SPACE: u64 = 4 << 30;
/// A loss of less than this part of the free space gets no warning: equal disks differ a little.
const SHRINK_SHARE: u64 = 5;

/// On a member: the sizes of the file system, which a joining node compares with its disk.
pub(super) fn space_needed(store: &Store) -> MetaResult<SpaceNeeded> {
    let metadata = store.meta().space()?.used();
    let meta = store.meta().read();
    let statfs = quota::statfs(&meta, InodeNo::ROOT)?;
    let totals = superblock::load(&meta)?;
    Ok(SpaceNeeded {
        file_data: totals.data_blocks().saturating_mul(BLOCK),
        metadata,
        capacity: statfs.bytes,
        // Until a node has reported its capacity, statfs has a placeholder.
        free: totals.capacity.map_or(0, |_| statfs.bytes_free),
    })
}

/// Fails unless this node has the space for the entire log, which a witness must store.
pub(super) fn check_witness_log(store: &Store, conf: &Conf) -> Result<(), String> {
    let free = store.data().free_space().map_err(|e| reason(&e))?;
    let needed = match conf.log_limit {
        0 => WITNESS_SPACE,
        limit => limit,
    };
    if free < needed {
        let needed = needed / MB;
        let free = free / MB;
        return Err(format!(
            "a witness needs {needed} MB free for the log, and has {free} MB: \
             enlarge the disk, or set the same lower \"log limit\" on all nodes \
             and run dfsctl reload"
        ));
    }
    Ok(())
}

/// On the joining node: fails unless its disk can hold its copy and its reserve.  Returns a warning
/// if the disk would reduce the capacity of the file system.
pub(super) fn check(
    store: &Store,
    conf: &Conf,
    space: &SpaceNeeded,
    is_witness: bool,
) -> Result<Option<String>, String> {
    // A node that has just started is still creating its log.
    let log = store.log().unallocated();
    let disk = store.data().disk().map_err(|e| reason(&e))?;
    let free = reserves::Use::Apply.available(disk);
    let file_data = if is_witness { 0 } else { space.file_data };
    let copy = file_data.saturating_add(space.metadata);
    let needed = copy.saturating_add(log + reserves::reserve(conf.reserve, disk.all));
    let Some(left) = free.checked_sub(needed) else {
        let needed = needed.div_ceil(MB);
        let free = free / MB;
        return Err(format!(
            "{}: disk too small: needs {needed} MB, has {free} MB available: \
             enlarge it and join with the same token",
            conf.data.display()
        ));
    };
    let lost = space.free.saturating_sub(left);
    let before = space.capacity;
    let after = space.capacity.saturating_sub(lost);
    // A witness reports no capacity.
    Ok((!is_witness && lost > space.free / SHRINK_SHARE).then(|| {
        format!(
            "this disk shrinks the file system from {} MB to {} MB on all nodes: \
             enlarge it, or use dfsctl leave",
            before / MB,
            after / MB
        )
    }))
}
