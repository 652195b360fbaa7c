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

//! The mount of a service.  It shows the service's directory, and marks its proposals, so that apply
//! refuses them once this node has lost the service (fs/service.rs).  Its locks are local, so other
//! mounts get none on its files.

use super::{Client, FsResult};
use crate::fs::OpResult;
use crate::fs::service::{self, ServiceRecord, ServiceTable};
use crate::meta::View;
use crate::store::fs_error;
use common::fs::{FsError, InodeNo, MountRoot};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

/// The directory of the service `name`, for which dfsd.conf has the path `subtree`.
pub(super) fn directory(v: &View<'_>, name: &str, subtree: &Path) -> OpResult<MountRoot> {
    let table = ServiceTable::load(v)?;
    let unknown = ServiceRecord::default();
    let record = table.find(name).map_or(&unknown, |(_, record)| record);
    // Only a claim reserves a directory, so a held volume must not follow the path.
    if record.holder.is_some() {
        return Ok(service::existing(v, record.dir)?.ok_or(FsError::NotFound)?);
    }
    service::directory(v, record, subtree.as_os_str().as_bytes())
}

impl Client {
    /// If this is the volume of a service, finds the number for its proposals.  Each mutation must
    /// pass this.
    pub(super) fn identify_service(&self) -> FsResult<()> {
        if let (Some(rule), None) = (&self.conf.service, self.service.get()) {
            let table = ServiceTable::load(&self.mounts.store.meta().read()).map_err(fs_error)?;
            let (number, _) = table.find(&rule.name).ok_or(FsError::Io)?;
            self.service.get_or_init(|| number);
        }
        Ok(())
    }

    /// Refuses a lock on a file in the mount's directory `dir`, if that belongs to a service.
    pub(super) fn check_not_in_volume(&self, dir: InodeNo) -> FsResult<()> {
        let dir = self.to_global_ino(dir)?;
        let owner = service::owner_of(&self.mounts.store.meta().read(), dir);
        owner
            .map_err(fs_error)?
            .map_or(Ok(()), |_| Err(FsError::NoLocks))
    }
}
