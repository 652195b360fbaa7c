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

//! Sets the quotas of an archive, once its files exist: a tree may be over its quota.

use super::member::{label, names};
use super::Omissions;
use crate::backup::format::Quota;
use crate::backup::writer::Writer;
use crate::files::report::Outcome;
use common::fs::{FsError, InodeNo};
use common::msg::{FsOp, FsRep};

/// Sets `quotas` below `top`.  Limits of 0 remove a quota.  Returns those that raftd has refused.
pub fn set(writer: &mut Writer, top: InodeNo, quotas: &[Quota]) -> Outcome<Omissions> {
    let mut omissions = Vec::new();
    // The top comes last.  If it had the global quota, it cannot have one beside those below it.
    let (of_top, below): (Vec<_>, Vec<_>) = quotas.iter().partition(|q| q.path.is_empty());
    for quota in below.into_iter().chain(of_top) {
        let names = names(&quota.path).map_err(|f| f.at(label(&quota.path)))?;
        let names = names.into_iter().map(Vec::from).collect();
        let result = match writer.call(FsOp::Walk { dir: top, names })? {
            Ok(FsRep::Attr(attr)) => {
                let (ino, bytes, inodes) = (attr.ino, quota.bytes, quota.inodes);
                writer.call(FsOp::SetQuota { ino, bytes, inodes })?
            }
            other => other,
        };
        let reason = match result {
            Ok(_) => continue,
            Err(FsError::CrossTree) => "quotas cannot nest".into(),
            Err(e) => e.to_string(),
        };
        let path = label(&quota.path);
        omissions.push(format!("the quota of ./{path} is not set: {reason}"));
    }
    Ok(omissions)
}
