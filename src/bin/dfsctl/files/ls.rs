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

//! dfsctl ls: lists a directory, or the whole tree below it, sorted by name.

use super::plan::UserPath;
use super::quote::escape;
use super::report::{Failure, Outcome};
use super::session::Session;
use crate::json::object;
use common::fs::{Attr, Cookie, FsError, InodeNo, S_IFDIR, S_IFLNK, S_IFMT, S_IFREG};
use common::msg::{FsOp, FsRep};
use common::sys::file::Stdout;
use common::transaction::Version;
use std::io::{self, BufWriter, Write};

/// The bytes of entries that one request asks for.
const BATCH_BYTES: u32 = 128 << 10;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Format {
    Names,
    Long,
    Json,
}

/// A name as it is printed, with its attributes.
type Entry = (String, Attr);

/// Prints the entries of the directory `path`, and with `recurses` everything below it.  Any other
/// file is printed by itself.  A reader that closes stdout early is no error.
pub fn ls(session: &mut Session, path: &UserPath, format: Format, recurses: bool) -> Outcome {
    let top = session.locate(path).and_then(|top| session.stat(&top));
    let top = top.map_err(|failure| failure.at(path))?;
    let prefix = |dir: &str| format!("{}/", dir.trim_end_matches('/'));
    let name = escape(path.as_bytes());
    // The entries that are still to be printed, the next one last.
    let mut stack = match (top.is_dir(), recurses) {
        (false, _) => vec![(name, top)],
        (true, false) => entries(session, top.ino, "")?,
        (true, true) => entries(session, top.ino, &prefix(&name))?,
    };
    let (head, separator, tail) = match format {
        Format::Json => ("{\"entries\":[", ",", "]}\n"),
        _ => ("", "", ""),
    };
    let out = Stdout::open().map_err(|e| Failure::error(e).at("stdout"))?;
    let mut out = BufWriter::new(out);
    let mut before = "";
    let mut written = out.write_all(head.as_bytes());
    while let Some((name, attr)) = stack.pop().filter(|_| written.is_ok()) {
        if recurses && attr.is_dir() {
            stack.extend(entries(session, attr.ino, &prefix(&name))?);
        }
        let line = line(session, format, &name, &attr)?;
        written = write!(out, "{before}{line}");
        before = separator;
    }
    match written
        .and_then(|()| write!(out, "{tail}"))
        .and_then(|()| out.flush())
        .and_then(|()| out.into_parts().0.finish())
    {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => Err(Failure::error(e).at("stdout")),
        _ => Ok(()),
    }
}

/// Sends a request about an inode; None if that has been deleted since it was listed.
fn ask(session: &mut Session, op: FsOp) -> Outcome<Option<FsRep>> {
    match session.call(op)? {
        Err(FsError::Stale) => Ok(None),
        result => result.map(Some).map_err(Failure::error),
    }
}

/// The entries of a directory in reverse order, each name after `prefix`.
fn entries(session: &mut Session, ino: InodeNo, prefix: &str) -> Outcome<Vec<Entry>> {
    let mut all = Vec::new();
    let mut after = Cookie(0);
    // Entries that are added during the listing could otherwise keep it from ending.
    let mut end = None;
    while end.is_none_or(|end| after < end) {
        let readdir = FsOp::Readdir {
            ino,
            after,
            size: BATCH_BYTES,
            plus: true,
        };
        let Some(FsRep::Dirents { entries, last }) = ask(session, readdir)? else {
            break;
        };
        after = entries.last().map_or(last, |entry| entry.next);
        end.get_or_insert(last);
        for entry in entries {
            let attr = match entry.attr {
                _ if entry.name == b"." || entry.name == b".." => continue,
                Some(attr) => *attr,
                // raftd omits the attributes of a file that has pending writes.
                None => match ask(session, FsOp::Getattr { ino: entry.ino })? {
                    Some(FsRep::Attr(attr)) => attr,
                    _ => continue,
                },
            };
            all.push((format!("{prefix}{}", escape(&entry.name)), attr));
        }
    }
    all.sort_by(|a, b| b.0.cmp(&a.0));
    // A name that was removed and created again during the listing has come twice.
    all.dedup_by(|a, b| a.0 == b.0);
    Ok(all)
}

/// Formats one entry.  The long and JSON formats ask raftd for the target of a symbolic link.
fn line(session: &mut Session, format: Format, name: &str, attr: &Attr) -> Outcome<String> {
    if format == Format::Names {
        return Ok(format!("{name}\n"));
    }
    let readlink = attr
        .is_symlink()
        .then_some(FsOp::Readlink { ino: attr.ino });
    let target = match readlink.map(|op| ask(session, op)).transpose()? {
        Some(Some(FsRep::Target(target))) => Some(escape(&target)),
        _ => None,
    };
    let kind = match attr.mode & S_IFMT {
        S_IFREG => "file",
        S_IFDIR => "dir",
        S_IFLNK => "link",
        _ => "special",
    };
    let mode = format!("{:04o}", attr.mode & !S_IFMT);
    let version = Version::of(attr);
    if format == Format::Long {
        let uid = attr.uid;
        let gid = attr.gid;
        let size = attr.size;
        let version = version.to_string();
        let target = target.map_or(String::new(), |target| format!(" -> {target}"));
        return Ok(format!(
            "{kind:<7} {mode} {uid:>5} {gid:>5} {size:>12} {version:>12} {name}{target}\n"
        ));
    }
    Ok(object(|o| {
        o.string("name", &name);
        o.string("type", &kind);
        o.string("mode", &mode);
        o.plain("uid", attr.uid);
        o.plain("gid", attr.gid);
        o.plain("size", attr.size);
        o.plain("mtime", attr.mtime.sec);
        o.string("version", &version);
        target.iter().for_each(|target| o.string("target", target));
    }))
}
