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

//! dfsctl quota.  The rules are in fs/quota.rs.

use super::Node;
use crate::fs::op::Op;
use crate::fs::quota::{self, Quota};
use crate::fs::{inode, path, superblock, OpError};
use crate::store::read_error::fs_error;
use common::ctl::{CtlQuota, CtlResult};
use common::fs::{FsError, InodeNo, BLOCK};
use std::path::Path;
use std::time::Duration;

const TIMEOUT: Duration = Duration::from_secs(10);

fn refused(e: OpError) -> CtlResult {
    CtlResult::Refused(fs_error(e))
}

/// The inode at `path`, taking every acknowledged change into account.
async fn resolve(node: &Node, path: &Path) -> Result<InodeNo, CtlResult> {
    let found = node.resolve_current(path, TIMEOUT).await;
    found.map_err(CtlResult::Refused)
}

/// Sets or removes a quota: commits the operation that `op` builds for the inode at `path`.
pub async fn change(node: &Node, path: &Path, op: impl FnOnce(InodeNo) -> Op) -> CtlResult {
    let ino = match resolve(node, path).await {
        Ok(ino) => ino,
        Err(result) => return result,
    };
    let op = op(ino);
    let drops = matches!(op, Op::DropQuota { .. });
    match node.consensus.commit(op, TIMEOUT).await {
        Ok(()) => CtlResult::Ok,
        Err(FsError::CrossTree) => CtlResult::NestedQuota,
        Err(FsError::NotFound) if drops => CtlResult::NoQuota,
        Err(e) => CtlResult::Refused(e),
    }
}

/// The quota that applies to `path`.  Without a path: the global quota, then all others.
pub async fn show(node: &Node, path: Option<&Path>) -> Result<Vec<CtlQuota>, CtlResult> {
    let ino = resolve(node, path.unwrap_or(Path::new("/"))).await?;
    let quotas = quotas_of(node, path.map(|_| ino)).map_err(refused)?;
    let mut records = Vec::new();
    if quotas.is_empty() || path.is_none() {
        records.push(global_quota(node).map_err(refused)?);
    }
    for quota in quotas {
        // A directory that was removed meanwhile has no path.
        if let Some(path) = path::of_directory(node.consensus.store.meta(), quota.root) {
            records.push(CtlQuota {
                path: String::from_utf8_lossy(&path).into_owned(),
                used_bytes: quota.used_blocks.saturating_mul(BLOCK),
                limit_bytes: quota.limit.bytes,
                used_inodes: quota.used_inodes,
                limit_inodes: quota.limit.inodes,
                counting: quota.counting,
            });
        }
    }
    Ok(records)
}

/// The directory quota that covers `ino`, if any; without an inode, all directory quotas.
fn quotas_of(node: &Node, ino: Option<InodeNo>) -> Result<Vec<Quota>, OpError> {
    let reader = node.consensus.store.meta().read();
    match ino {
        None => Ok(quota::list(&reader)?),
        Some(ino) => {
            let inode = inode::load(&reader, ino)?;
            Ok(quota::of(&reader, &inode)?.into_iter().collect())
        }
    }
}

/// The usage and the limits of the entire file system, as a record for dfsctl quota.
fn global_quota(node: &Node) -> Result<CtlQuota, OpError> {
    let sup = superblock::load(&node.consensus.store.meta().read())?;
    Ok(CtlQuota {
        path: "/".into(),
        used_bytes: sup.charged_blocks().saturating_mul(BLOCK),
        limit_bytes: sup.limit.bytes,
        used_inodes: sup.used_inodes,
        limit_inodes: sup.limit.inodes,
        counting: false,
    })
}
