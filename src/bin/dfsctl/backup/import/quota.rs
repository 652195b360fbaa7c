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

//! Lists quotas, and sets those of an archive once its files exist: a tree may be over its quota.

use super::path::{label, names};
use crate::backup::format::Quota;
use crate::backup::writer::Writer;
use crate::client::{self, Reply};
use crate::files::report::{Failure, Outcome};
use crate::files::session::unexpected_reply;
use crate::watchdog::Watchdog;
use common::ctl::{CtlQuota, CtlReq};
use common::fs::{FsError, InodeNo};
use common::msg::{FsOp, FsRep};
use std::path::Path;

/// The names in one request.  A whole path may not fit into a message.
const WALK_NAMES: usize = 64;

/// Sets `quotas` below `top`.  Limits of 0 remove a quota.  Returns those that raftd has refused.
pub fn set(writer: &mut Writer, top: InodeNo, quotas: &[Quota]) -> Outcome<Vec<String>> {
    let mut omissions = Vec::new();
    // The top comes last.  If it had the global quota, it cannot have one beside those below it.
    let (of_top, below): (Vec<_>, Vec<_>) = quotas.iter().partition(|q| q.path.is_empty());
    for quota in below.into_iter().chain(of_top) {
        let names = names(&quota.path).map_err(|f| f.at(label(&quota.path)))?;
        let bytes = quota.bytes;
        let inodes = quota.inodes;
        let result = match walk(writer, top, &names)? {
            Ok(ino) => writer.call(FsOp::SetQuota { ino, bytes, inodes })?,
            Err(e) => Err(e),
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

/// Resolves `path` below `dir`, in several requests if it is long.  The inner error is that of the
/// lookup; the outer one is a failure of the session.
fn walk(
    writer: &mut Writer,
    mut dir: InodeNo,
    path: &[&[u8]],
) -> Outcome<Result<InodeNo, FsError>> {
    for part in path.chunks(WALK_NAMES) {
        let names = part.iter().map(|name| name.to_vec()).collect();
        match writer.call(FsOp::Walk { dir, names })? {
            Ok(FsRep::Attr(attr)) => dir = attr.ino,
            Ok(_) => return Err(unexpected_reply()),
            Err(e) => return Ok(Err(e)),
        }
    }
    Ok(Ok(dir))
}

/// The quotas of the live tree, with their usage.
pub fn list(socket: &Path) -> Outcome<Vec<CtlQuota>> {
    let req = CtlReq::ShowQuota(None);
    let _watchdog = Watchdog::for_request(&req, socket);
    let connection = client::connect(socket).map_err(|e| Failure::error(e).at(socket.display()));
    match client::request(&mut connection?, &req, |_| ()) {
        Ok(Reply::Records(records)) => Ok(records.quotas),
        Ok(Reply::Result(result)) => Err(Failure::error(result)),
        Ok(Reply::Error(text)) => Err(Failure::Error(text)),
        Ok(_) => Err(unexpected_reply()),
        Err(e) => Err(Failure::error(e).at(socket.display())),
    }
}
