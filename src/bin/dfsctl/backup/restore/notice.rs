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

//! What a restore tells the user: warnings, what it destroys, and advice after a failure.

use super::plan::{Plan, Tally};
use super::{Job, Place, prefix};
use crate::backup::tree::Tree;
use crate::confirm::{advise, confirm_loss};
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use crate::output::size;
use common::fs::FsError;
use common::lock::database_of;

/// Warns of a destination that may be meant as a local path, and of files in use.
pub fn warn(job: &Job, place: &Place, plan: &Plan) {
    if let Some(count) = job.missing_parents(place).next() {
        let to = escape(&job.to.0);
        let top = escape(&prefix(&job.to, count).0);
        advise(format!(
            "{to}: this path is in the cluster's file system, not on the local disk: \
             the restore creates {top} there"
        ));
    }
    for (path, lock) in &plan.databases {
        let path = escape(path);
        let pid = lock.pid;
        let node = lock.node;
        advise(format!(
            "{path}: SQLite database in use by process {pid} on node {node}, \
             which can corrupt it after a restore"
        ));
    }
    let is_named = |path: &[u8]| {
        plan.databases
            .contains_key(database_of(path).unwrap_or(path))
    };
    let locked = Vec::from_iter(plan.locked.iter().filter(|(path, _)| !is_named(path)));
    for (path, lock) in &locked {
        let path = escape(path);
        let pid = lock.pid;
        let node = lock.node;
        advise(format!(
            "{path}: locked by process {pid} on node {node}, which keeps the old file \
             and loses what it writes to it: restart that program"
        ));
    }
    // The audit log keeps only the beginning and the end of the list.
    if let count @ 2.. = locked.len() {
        advise(format!("{count} locked files: see dfsctl show locks"));
    }
}

/// Says what the restore destroys, if anything, and fails if the user declines.
pub fn confirm(job: &Job, plan: &Plan) -> Outcome {
    if plan.removed.names == 0 && plan.replaced.names == 0 {
        return Ok(());
    }
    let files = |tally: &Tally| {
        let plural = if tally.names == 1 { "" } else { "s" };
        format!("{} file{plural} ({})", tally.names, size(tally.bytes))
    };
    let to = escape(&job.to.0);
    let name = &job.snapshot.name;
    let what = if job.from == job.to {
        format!("restoring it from snapshot {name}")
    } else {
        format!(
            "replacing all of it by {} of snapshot {name}",
            escape(&job.from.0)
        )
    };
    let removed = files(&plan.removed);
    let replaced = files(&plan.replaced);
    confirm_loss(&format!(
        "{to}: {what} removes {removed} and replaces {replaced}"
    ))
}

/// Adds advice to a failure after the first change.  Undoing may copy too, so it is no remedy for
/// a lack of space or quota.
pub fn explain_incomplete(failure: Failure, job: &Job, before: &Tree) -> Failure {
    let (Failure::Error(text) | Failure::Condition(text) | Failure::Unknown(text)) = failure else {
        return failure;
    };
    let is = |error: FsError| matches!(Failure::error(error), Failure::Error(end) if text.ends_with(&end));
    let source = &job.snapshot.name;
    let before = &before.name;
    let advice = if is(FsError::Quota) {
        "raise the quota, then repeat the restore"
    } else if is(FsError::NoSpace) {
        &format!(
            "add space and repeat the restore, or copy the files out with dfsctl export -f {source}"
        )
    } else {
        "repeat or undo the restore"
    };
    Failure::Error(format!(
        "{text}: the restore is incomplete: keep the snapshots {source} and {before}, which have \
         all files: {advice}"
    ))
}
