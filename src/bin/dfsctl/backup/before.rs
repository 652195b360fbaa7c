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

//! The snapshot that a command takes before it changes the live tree, so that it can be undone.

use super::tree::Tree;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::ctl::snapshot::Utc;
use common::fs::FsError;
use std::time::SystemTime;

/// Takes the snapshot before-COMMAND-TIME, with a further number if that name is in use.
pub fn take_before(session: &mut Session, command: &str) -> Outcome<Tree> {
    let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default();
    let stem = format!("before-{command}-{}", Utc(now.as_secs() as i64).compact());
    let (mut name, mut number) = (stem.clone(), 1);
    loop {
        match Tree::take(session, &name) {
            Err(failure) if failure == Failure::error(FsError::Exists).at(&name) => number += 1,
            taken => return taken,
        }
        name = format!("{stem}.{number}");
    }
}

/// The command that returns `path` to its state in `before`, for sh(1).
pub fn undo_command(before: &Tree, path: &str, existed: bool) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@,".contains(c);
    let path = match path.chars().all(is_plain) {
        true => path.into(),
        false => format!("'{}'", path.replace('\'', r"'\''")),
    };
    let option = if existed { "" } else { "-d " };
    format!("dfsctl snapshot restore {option}{} {path}", before.name)
}
