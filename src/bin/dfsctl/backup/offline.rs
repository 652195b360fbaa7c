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

//! dfsctl -D: a session with a raftd that reads the data directory of a stopped node.

#[allow(dead_code)]
#[path = "../../../libexec.rs"]
mod libexec;

use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::msg::BULK_BUF;
use common::sys::socket::{set_bufs, socketpair};
use std::io::{BufRead, BufReader};
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::Duration;

/// A failing disk can take minutes to give up on a read.
const TIMEOUT: Duration = Duration::from_secs(3600);

/// Executes raftd for `directory`, and waits until it has replayed the log, however long that takes.
/// raftd/src/offline.rs describes its side.  raftd exits when the session is dropped.  Past damage
/// to the metadata, it can serve either the live tree or, with `is_for_snapshot`, the snapshots.
pub fn open(directory: &Path, keep_going: bool, is_for_snapshot: bool) -> Outcome<Session> {
    let (ours, theirs) = socketpair().map_err(|e| Failure::error(e).at("socketpair"))?;
    for end in [&ours, &theirs] {
        set_bufs(end.as_fd(), BULK_BUF).map_err(|e| Failure::error(e).at("setsockopt"))?;
    }
    let program = libexec::path("raftd", false);
    let failed = |e| Failure::error(e).at(format_args!("exec: {}", program.display()));
    let mut raftd = Command::new(&program)
        .arg("-o")
        .arg(directory)
        .args(keep_going.then_some("-k"))
        .args(is_for_snapshot.then_some("-f"))
        .stdin(theirs)
        .stdout(Stdio::piped())
        .spawn()
        .map_err(failed)?;
    let first_line = |stdout| BufReader::new(stdout).lines().next()?.ok();
    let text = match raftd.stdout.take().and_then(first_line) {
        Some(line) if line == "ready" || line == "losses" => {
            let mut session = Session::new(ours);
            session.set_timeout(TIMEOUT);
            session.has_losses = line == "losses";
            return Ok(session);
        }
        Some(line) => line,
        None => format!("raftd has failed: {}", raftd.wait().map_err(failed)?),
    };
    Err(Failure::Error(text).at(escape(directory.as_os_str().as_bytes())))
}
