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

//! Finds out who has the data of a file of the snapshot, so that it need not be copied.

use super::{Job, join, prefix};
use crate::backup::tree::{Node, Tree};
use crate::files::report::Outcome;
use crate::files::session::{Session, unexpected_reply};
use common::fs::{Attr, INLINE_MAX, InodeNo};
use common::msg::{FsOp, FsRep};
use common::snapshot::{BackupOp, DataOwner, split_ino};
use common::transaction::TreePath;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Nodes release a removed file within a moment, unless a program has it open.
pub const RELEASE_TIMEOUT: Duration = Duration::from_secs(30);
/// The plan waits only this long for a release, and a longer wait is announced.
pub const PATIENCE: Duration = Duration::from_secs(5);
pub const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Asks raftd who has the data of the snapshot's file `ino`, a number that includes the snapshot's
/// slot.  Returns None if the data must be copied.
pub fn ask(session: &mut Session, ino: InodeNo) -> Outcome<Option<DataOwner>> {
    match session.call(FsOp::Backup(BackupOp::DataOwner { ino }))? {
        Ok(FsRep::DataOwner(owner)) => Ok(owner),
        Ok(_) => Err(unexpected_reply()),
        // Copying reports the error, with the path.
        Err(_) => Ok(None),
    }
}

/// The attributes of an inode, unless it has been freed.
fn getattr(session: &mut Session, ino: InodeNo) -> Outcome<Option<Attr>> {
    Ok(match session.call(FsOp::Getattr { ino })? {
        Ok(FsRep::Attr(attr)) => Some(attr),
        _ => None,
    })
}

/// If the snapshot's file `source` still exists as a live inode with the same data, returns that
/// inode's link count.  The number `source` includes the snapshot's slot.
pub fn original_link_count(session: &mut Session, source: InodeNo) -> Outcome<Option<u32>> {
    let Some(now) = getattr(session, split_ino(source).1)? else {
        return Ok(None);
    };
    let then = getattr(session, source)?.map(|attr| attr.data_version);
    Ok((then == Some(now.data_version)).then_some(now.nlink))
}

/// The temporary file of an interrupted restore of the single file `node`, if it has adopted the
/// data.  It lies beside the destination, where no walk finds it.
pub fn find_leftover(session: &mut Session, job: &Job, node: &Node) -> Outcome<Option<InodeNo>> {
    let mut patience = Duration::ZERO;
    let Some(DataOwner::File { ino, nlink: 1 }) = find(session, node, &mut patience)? else {
        return Ok(None);
    };
    let name = job.temporary_name(job.to.names().last().unwrap_or_default(), node);
    let dir = prefix(&job.to, job.depth().saturating_sub(1));
    let found = Tree::live().find(session, &TreePath(join(&dir, &name)))?;
    Ok(found.is_some_and(|it| it.ino() == ino.0).then_some(ino))
}

/// Asks who has the data of `node`, waiting up to `patience` for a removed file to release it.
/// After waiting in vain it sets that to zero, so that many open files take no longer than one.
/// Returns None if the data must be copied, as for a small file.
pub fn find(
    session: &mut Session,
    node: &Node,
    patience: &mut Duration,
) -> Outcome<Option<DataOwner>> {
    if !node.attr.is_file() || node.attr.size <= INLINE_MAX as u64 || node.attr.blocks == 0 {
        return Ok(None);
    }
    let start = Instant::now();
    loop {
        match ask(session, node.attr.ino)? {
            Some(DataOwner::Orphan) if start.elapsed() < *patience => sleep(POLL_INTERVAL),
            Some(DataOwner::Orphan) => {
                *patience = Duration::ZERO;
                return Ok(Some(DataOwner::Orphan));
            }
            owner => return Ok(owner),
        }
    }
}
