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

//! The cluster from whose archives a tree was imported.  Two clusters may have the same name and
//! trees that look equal, so only this record tells their increments apart.

use crate::backup::format::Begin;
use crate::backup::tree::{self, Tree};
use crate::backup::writer::Writer;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::fs::InodeNo;
use common::msg::FsOp;
use common::snapshot::BackupOp;

/// Records in `dir` which cluster the archive came from, if that has an identity, so that later
/// increments can be checked.  Returns a sentence for the user if that fails.
pub fn record(writer: &mut Writer, dir: InodeNo, begin: &Begin) -> Option<String> {
    let cluster = Some(begin.id?);
    let reason = match writer.call(FsOp::Backup(BackupOp::SetOrigin { dir, cluster })) {
        Ok(Ok(_)) => return None,
        Ok(Err(e)) => e.to_string(),
        Err(failure) => super::text(failure),
    };
    Some(format!("its origin is not recorded: {reason}"))
}

/// Fails if the increment belongs to another cluster than the tree `dir`.
pub fn check(session: &mut Session, dir: InodeNo, begin: &Begin) -> Outcome {
    let (Some(id), Some(origin)) = (begin.id, tree::origin(session, dir)?) else {
        return Ok(());
    };
    if id == origin || begin.origin == Some(origin) {
        return Ok(());
    }
    let ours = Tree::open(session, None)?.identity;
    if ours.is_some_and(|ours| ours.id == id) {
        Ok(())
    } else {
        Err(Failure::Error(format!(
            "was imported from cluster {origin}, but the increment is from cluster {id} ({}): \
             use the increments of that cluster, or -f if this one is meant",
            begin.cluster
        )))
    }
}
