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

//! The description of each log operation, as far as apply and the leases of peers depend on it.

use crate::sample::sample;
use crate::samples::Samples;
use common::edit::Edit;
use common::fs::SetAttr;
use common::lock::LockRange;
use common::xattr::ACL_ACCESS;
use raftd::fs::op::{Class, Op, RenameHow};

fn properties(op: &Op) -> String {
    let edit = op.edit();
    let flags = [
        (op.is_visible(), "visible"),
        (op.is_mutation(), "mutation"),
        (matches!(op.describe(), Class::Global), "global"),
        (
            matches!(op.describe(), Class::Locking(None)),
            "keeps-leases",
        ),
        (op.is_self_contained(), "self-contained"),
        (op.is_checked_by_proposer(), "checked"),
        (edit.inode().is_some(), "inode"),
        (edit.written_file().is_some(), "written"),
        (edit.changed_access().is_some(), "access"),
        (edit.fence().is_some(), "fenced"),
        (edit.removes_names(), "removes"),
        (matches!(edit, Edit::Rename(_, _, true)), "exchanges"),
    ];
    let flags = Vec::from_iter(flags.iter().filter(|flag| flag.0).map(|flag| flag.1));
    // The low byte of a sampled number is its position in the operation.
    let inodes = Vec::from_iter(edit.inodes().map(|ino| ino.0 as u8));
    format!("{inodes:?} {}", flags.join(" ")).trim_end().into()
}

/// The sample with other values in the fields on which its description may depend.
fn variation(mut op: Op) -> Option<Op> {
    match &mut op {
        Op::Setattr { set, .. } => *set = SetAttr::default(),
        Op::SetXattr { name, .. } | Op::RemoveXattr { name, .. } => *name = ACL_ACCESS.into(),
        Op::Unlink { name, .. } | Op::Rmdir { name, .. } => *name = "db-wal".into(),
        Op::Rename { name, how, .. } => {
            *name = "db-wal".into();
            *how = RenameHow::Exchange;
        }
        Op::Lock { request, .. } | Op::UserLock { request, .. } => request.range = LockRange::EXEC,
        _ => return None,
    }
    Some(op)
}

#[test]
fn descriptions() {
    let mut samples = Samples::open("operations.ok");
    for variant in sample::<Op>("").unwrap().1.variants {
        let (op, _) = sample::<Op>(&variant.name).unwrap();
        samples.check(&variant.name, &properties(&op));
        if let Some(op) = variation(op) {
            samples.check(&format!("{}, varied", variant.name), &properties(&op));
        }
    }
    samples.finish();
}
