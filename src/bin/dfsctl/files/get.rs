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

//! dfsctl get: copies one version of a file to stdout.

use super::plan::UserPath;
use super::reader::{Reader, SHORT};
use super::report::{Failure, Outcome, Progress};
use super::session::{Session, unexpected_reply};
use common::fs::{Attr, FsError};
use common::msg::{FsOp, FsRep, LookedUp};
use common::sys::file::Stdout;
use common::transaction::Version;
use std::io::{self, IsTerminal, Write};

const CHANGED: &str = "written to through a mount during the read: try again";

/// Copies the file at `path` to stdout, and returns its version.  Fails if the file was written to
/// during the copy, because the output could then mix two versions.
pub fn get(session: &mut Session, path: &UserPath) -> Outcome<Version> {
    let attr = open(session, path).map_err(|failure| failure.at(path))?;
    let at_stdout = |e| Failure::error(e).at("stdout");
    let mut out = Stdout::open().map_err(at_stdout)?;
    let mut progress = (!io::stdout().is_terminal()).then(|| Progress::new(path, Some(attr.size)));
    let failed = |failure: Failure| {
        if failure == Failure::error(SHORT) {
            Failure::error(CHANGED).at(path)
        } else {
            failure.at(path)
        }
    };
    let mut reader = Reader::dense(&attr);
    let mut written = 0;
    while let Some((_, data)) = reader.next(session).map_err(failed)? {
        match out.write_all(data) {
            Ok(()) => written += data.len() as u64,
            // As with the other commands, a reader such as head(1) may stop early.
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => return Ok(Version::of(&attr)),
            Err(e) => return Err(at_stdout(e)),
        }
        progress.iter_mut().for_each(|line| line.update(written));
    }
    match session.call(FsOp::Getattr { ino: attr.ino })? {
        Ok(FsRep::Attr(now)) if now.data_version == attr.data_version => {}
        Ok(_) => return Err(Failure::error(CHANGED).at(path)),
        Err(e) => return Err(Failure::error(e).at(path)),
    }
    out.finish().map_err(at_stdout)?;
    Ok(Version::of(&attr))
}

/// Looks the file up and pins it, so that it stays readable if it is replaced or removed.
fn open(session: &mut Session, path: &UserPath) -> Outcome<Attr> {
    let path = session.locate(path)?;
    loop {
        let ino = match session.stat(&path)? {
            attr if attr.is_file() => attr.ino,
            attr if attr.is_dir() => return Err(Failure::error(FsError::IsDir)),
            attr if attr.is_symlink() => {
                return Err(Failure::error("is a symbolic link, which is not followed"));
            }
            _ => return Err(Failure::error("not a regular file")),
        };
        let write = false;
        let looked_up = LookedUp::Pinned;
        match session.call(FsOp::Open {
            ino,
            write,
            looked_up,
        })? {
            Ok(FsRep::Opened { attr, .. }) => return Ok(attr),
            Ok(_) => return Err(unexpected_reply()),
            // The file was deleted meanwhile, and the path may name another one.
            Err(FsError::Stale) => {}
            Err(e) => return Err(Failure::error(e)),
        }
    }
}
