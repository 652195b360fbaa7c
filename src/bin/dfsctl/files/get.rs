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
use super::report::{Failure, Outcome, Progress};
use super::session::{unexpected_reply, Answer, Session};
use common::fs::{Attr, FsError, ReqId, IO_MAX};
use common::msg::{FsOp, FsRep};
use common::transaction::Version;
use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, IsTerminal, Write};
use std::os::fd::AsFd;

/// Reads that are requested at a time.  A stalled reader makes raftd keep no more than these.
const READS_MAX: usize = 3;

const CHANGED: &str = "written to through a mount during the read: try again";

pub fn get(session: &mut Session, path: &UserPath) -> Outcome<Version> {
    let attr = open(session, path).map_err(|failure| failure.at(path))?;
    let stdout = io::stdout().as_fd().try_clone_to_owned();
    let mut out = File::from(stdout.map_err(|e| Failure::error(e).at("stdout"))?);
    let mut progress = (!out.is_terminal()).then(|| Progress::new(path, Some(attr.size)));
    let (mut reads, mut written) = (Reads::default(), 0);
    while let Some(answer) = reads.next(session, &attr).map_err(|f| f.at(path))? {
        match out.write_all(answer.data()) {
            Ok(()) => written += answer.data().len() as u64,
            // As with the other commands, a reader such as head(1) may stop early.
            Err(e) if e.kind() == io::ErrorKind::BrokenPipe => return Ok(Version::of(&attr)),
            Err(e) => return Err(Failure::error(e).at("stdout")),
        }
        progress.iter_mut().for_each(|line| line.update(written));
    }
    match session.call(FsOp::Getattr { ino: attr.ino })? {
        Ok(FsRep::Attr(now)) if now.data_version == attr.data_version && written == attr.size => {
            Ok(Version::of(&attr))
        }
        Ok(_) => Err(Failure::error(CHANGED).at(path)),
        Err(e) => Err(Failure::error(e).at(path)),
    }
}

/// Looks the file up and pins it, so that it stays readable if it is replaced or removed.
fn open(session: &mut Session, path: &UserPath) -> Outcome<Attr> {
    let path = session.tree_path(path);
    loop {
        let ino = match session.stat(&path)? {
            attr if attr.is_file() => attr.ino,
            attr if attr.is_dir() => return Err(Failure::error(FsError::IsDir)),
            attr if attr.is_symlink() => {
                return Err(Failure::error("is a symbolic link, which is not followed"))
            }
            _ => return Err(Failure::error("not a regular file")),
        };
        let (write, held) = (false, true);
        match session.call(FsOp::Open { ino, write, held })? {
            Ok(FsRep::Opened { attr, .. }) => return Ok(attr),
            Ok(_) => return Err(unexpected_reply()),
            // The file was deleted meanwhile, and the path may name another one.
            Err(FsError::Stale) => {}
            Err(e) => return Err(Failure::error(e)),
        }
    }
}

/// The outstanding reads of a file.
#[derive(Default)]
struct Reads {
    offset: u64,
    /// In file order.
    requested: VecDeque<ReqId>,
}

impl Reads {
    /// The next part of the file; None at its end.
    fn next(&mut self, session: &mut Session, attr: &Attr) -> Outcome<Option<Answer>> {
        while self.offset < attr.size && self.requested.len() < READS_MAX {
            let (ino, offset) = (attr.ino, self.offset);
            let size = (attr.size - offset).min(IO_MAX as u64) as u32;
            let id = session.send(FsOp::Read { ino, offset, size }, Vec::new())?;
            self.requested.push_back(id);
            self.offset += u64::from(size);
        }
        let Some(id) = self.requested.pop_front() else {
            return Ok(None);
        };
        let answer = session.wait(id)?;
        match answer.reply()? {
            FsRep::Data { .. } => Ok(Some(answer)),
            _ => Err(unexpected_reply()),
        }
    }
}
