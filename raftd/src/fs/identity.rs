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

//! The identity of the cluster, the generations of inodes, and the origins of imported trees.
//!
//! A file handle is an inode number and a generation.  Numbers repeat in a new cluster, and after a
//! recovery or salvage that has lost log entries.  The generation is therefore a hash of the
//! identity and the time of birth.  An inode that predates the identity has generation 0, as its
//! handles do.

use super::execution::Execution;
use super::{OpResult, delegation, inode, revoked};
use crate::meta::schema::{IDENTITY, ORIGINS};
use crate::meta::{MetaResult, View};
use common::fs::{FsError, InodeNo, SessionId, Time};
use common::identity::{ClusterId, ClusterIdentity};

/// The origins of only this many directories are known.  The oldest is forgotten first.
const ORIGINS_MAX: usize = 256;

pub fn get(v: &View<'_>) -> MetaResult<Option<ClusterIdentity>> {
    v.load(IDENTITY, "cluster identity")
}

/// The generation of an inode that is born at `time`.
pub(super) fn generation(v: &View<'_>, time: Time) -> MetaResult<u32> {
    Ok(get(v)?.map_or(0, |identity| {
        let ClusterId([high, low]) = identity.id;
        let words = [high, low, time.sec as u64, time.nsec.into()];
        crc32c::crc32c(words.map(u64::to_le_bytes).as_flattened()).max(1)
    }))
}

/// The directories into which archives were imported, oldest first, each with the source cluster.
fn origins(v: &View<'_>) -> MetaResult<Vec<(InodeNo, ClusterId)>> {
    Ok(v.load(ORIGINS, "origins")?.unwrap_or_default())
}

/// The cluster whose archive was imported into `dir`, if that is known.
pub fn origin(v: &View<'_>, dir: InodeNo) -> MetaResult<Option<ClusterId>> {
    let found = origins(v)?.into_iter().find(|(ino, _)| *ino == dir);
    Ok(found.map(|(_, cluster)| cluster))
}

impl Execution<'_, '_> {
    /// Gives the cluster its identity, unless it has one.  Inode generations derive from it, so
    /// this fails with `Busy` while a node may have acknowledged an uncommitted inode with
    /// generation 0.
    pub(super) fn set_cluster_id(&mut self, id: ClusterId, by: Option<SessionId>) -> OpResult<()> {
        if get(self.tx)?.is_some() {
            return Ok(());
        }
        // If a session proposes this (`by`), another's delegation would have blocked it.
        let is_delegated = by.is_none() && !delegation::all(self.tx)?.is_empty();
        if is_delegated || !revoked::all(self.tx)?.is_empty() {
            return Err(FsError::Busy.into());
        }
        let index = self.index;
        let identity = ClusterIdentity { id, index };
        Ok(self.tx.save(IDENTITY, &identity, "cluster identity")?)
    }

    /// Records which cluster's archive was imported into `dir`; None deletes that record.  Also
    /// forgets deleted directories and, beyond `ORIGINS_MAX`, the oldest ones.
    pub(super) fn set_origin(&mut self, dir: InodeNo, cluster: Option<ClusterId>) -> OpResult<()> {
        let mut all = Vec::new();
        for (ino, origin) in origins(self.tx)? {
            if ino != dir && inode::get(self.tx, ino)?.is_some() {
                all.push((ino, origin));
            }
        }
        all.extend(cluster.map(|cluster| (dir, cluster)));
        all.drain(..all.len().saturating_sub(ORIGINS_MAX));
        if all.is_empty() {
            Ok(self.tx.delete(ORIGINS)?)
        } else {
            Ok(self.tx.save(ORIGINS, &all, "origins")?)
        }
    }
}
