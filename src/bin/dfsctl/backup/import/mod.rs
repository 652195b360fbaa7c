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

//! dfsctl import: creates a tree from an archive, or applies an increment to it.
//!
//! | module               | job                                                   |
//! | -------------------- | ----------------------------------------------------- |
//! | `full`               | a full import, which is complete or leaves nothing    |
//! | `staging`            | the directory in which it builds the tree             |
//! | `increment`          | import -i                                             |
//! | `impact`             | what an increment destroys, and the space it needs    |
//! | `verify`             | import -n                                             |
//! | `origin`, `quota`    | the cluster that a tree came from; its quotas         |
//! | `extract`            | creating and replacing the members                    |
//! | `resolver`           | resolving their paths; the metadata of directories    |
//! | `archive`            | the members that export adds; the checksum            |
//! | `tar`                | the sequence of headers, and the end                  |
//! | `member`             | the name and type of one member                       |
//! | `attributes`         | its metadata                                          |
//! | `owners`             | its user and group, by ID or by name                  |
//! | `sparse`             | the ranges of its data                                |
//! | `header`, `pax`      | the fields of headers; the records of extended ones   |
//! | `path`, `omissions`  | checking paths; what cannot be restored               |
//! | `compression`        | gzip, bzip2, xz, zstd and lzma                        |
//! | `input`              | buffering                                             |
//!
//! An import needs 64 MiB of memory, plus twice the window of the compression.  Verifying an
//! archive or applying an increment takes another 50 bytes for each name.

mod archive;
mod attributes;
mod compression;
mod extract;
mod full;
mod header;
mod impact;
mod increment;
mod input;
mod member;
mod omissions;
mod origin;
mod owners;
mod path;
mod pax;
mod quota;
mod resolver;
mod sparse;
mod staging;
mod tar;
mod verify;

use super::Target;
use super::writer::Writer;
use crate::client::restrict;
use crate::confirm::advise;
use crate::files::plan::UserPath;
use crate::files::report::{Failure, Outcome, Progress};
use archive::Archive;
use common::getopt::Args;
use common::sys::privilege::{become_user, is_root, user};
use common::{log_warn, log_warnx};
use compression::{Decompressor, Format};
use input::Input;
use owners::Owners;
use std::fmt::Display;
use std::io::{self, IsTerminal};

/// Runs dfsctl import: creates a tree from the archive on stdin, applies an increment (-i), or only
/// verifies the archive (-n).  Privileges are dropped before the archive is parsed.
pub fn main(args: Args, target: &Target) -> Outcome {
    let is_forced = args.has('f');
    let is_increment = args.has('i');
    let owners = Owners::new(args.has('m'));
    let path = match args.operands.as_slice() {
        // Only export writes increments, and it records no names.
        _ if is_increment && args.has('m') => return Err(Failure::Usage),
        [] if args.has('n') => None,
        [path] => Some(UserPath::from_os(path)?),
        _ => return Err(Failure::Usage),
    };
    if io::stdin().is_terminal() {
        return Err(Failure::error(
            "stdin: is a terminal: redirect it from an archive",
        ));
    }
    if let Some(path) = path.as_ref().filter(|_| args.has('n')) {
        log_warnx!("dfsctl: {path}: not checked: -n reads only the archive");
    }
    let Some(path) = path.filter(|_| !args.has('n')) else {
        drop_privileges();
        let archive = open_stdin("stdin", is_forced, owners)?;
        if is_increment {
            archive.base()?;
        }
        return report("archive: can be imported", verify::verify(archive)?);
    };
    let mut session = target.attach()?;
    let mut writer = Writer::new(target.attach()?);
    writer.set_label(&path);
    let omissions = match target {
        Target::Socket(socket) if is_increment => {
            let quotas = quota::list(socket).unwrap_or_else(|failure| {
                advise(format!("warning: quotas not checked: {}", text(failure)));
                Vec::new()
            });
            drop_privileges();
            increment::import(&mut session, &mut writer, &path, &quotas, is_forced)?
        }
        _ => {
            drop_privileges();
            let archive = open_stdin(&path, is_forced, owners)?;
            full::import(&mut session, &mut writer, &path, archive, is_forced)?
        }
    };
    report(format_args!("{path}: imported"), omissions)
}

/// Opens the archive on stdin, decompressing it if necessary.  The progress line begins with
/// `label`.  `is_forced` accepts an archive without an end marker.
fn open_stdin(label: impl Display, is_forced: bool, owners: Owners) -> Outcome<Archive<'static>> {
    let mut stdin = Decompressor::open(Box::new(io::stdin()))?;
    let compression = stdin.format.map(Format::name);
    let read = move |buffer: &mut Vec<u8>| stdin.read(buffer);
    let mut input = Input::new(Box::new(read), Progress::new(label, None));
    input.compression = compression;
    Archive::open(input, is_forced, owners)
}

/// Succeeds if there are no `omissions`, the sentences about what could not be restored.  Otherwise
/// it returns them after `success`, as a failure with exit status 2.
fn report(success: impl Display, omissions: Vec<String>) -> Outcome {
    if omissions.is_empty() {
        Ok(())
    } else {
        Err(Failure::Condition(format!(
            "{success}, but {}",
            omissions.join("; ")
        )))
    }
}

/// Becomes the user nobody and enters the sandbox, before an untrusted archive is parsed.  The
/// parser keeps only the open sockets, and the names of users and groups.
fn drop_privileges() {
    let become_nobody = || user("nobody")?.map_or(Ok(()), become_user);
    // A container may have no other user to become.
    if let Some(Err(e)) = is_root().then(become_nobody) {
        log_warn!(e, "dfsctl: warning: cannot become nobody");
    }
    restrict("stdio getpw");
}

/// The message of a failure, to make it part of another.
fn text(failure: Failure) -> String {
    match failure {
        Failure::Usage => "invalid arguments".into(),
        Failure::Error(text) | Failure::Condition(text) | Failure::Unknown(text) => text,
    }
}
