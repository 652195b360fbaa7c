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
//! | module      | job                                                          |
//! | ----------- | ------------------------------------------------------------ |
//! | `full`      | a full import, which is complete or leaves nothing           |
//! | `staging`   | the directory in which it builds the tree                    |
//! | `increment` | import -i                                                    |
//! | `quota`     | restoring quotas                                             |
//! | `extract`   | creating and replacing the members                           |
//! | `paths`     | resolving their paths; the metadata of directories           |
//! | `archive`   | the members that export adds; the checksum                   |
//! | `tar`       | headers, padding and limits                                  |
//! | `member`    | checking one member                                          |
//! | `input`     | buffering                                                    |

mod archive;
mod extract;
mod full;
mod increment;
mod input;
mod member;
mod paths;
mod quota;
mod staging;
mod tar;

use super::writer::Writer;
use super::{Target, IMPORT};
use crate::client::restrict;
use crate::files::plan::UserPath;
use crate::files::report::{Failure, Outcome};
use common::getopt::getopt;
use common::log_warn;
use common::sys::privilege::{become_user, user};
use std::ffi::OsString;
use std::io::{self, IsTerminal};

/// The start of every temporary name.
const TEMPORARY: &str = ".dfsd-import.";

/// What a successful import could not restore, one sentence each.
type Omissions = Vec<String>;

pub fn main(words: &[OsString], target: &Target) -> Outcome {
    let args = getopt(words.to_vec(), "i").ok_or(Failure::Usage(IMPORT))?;
    let [path] = args.operands.as_slice() else {
        return Err(Failure::Usage(IMPORT));
    };
    let path = UserPath::from_os(path)?;
    if io::stdin().is_terminal() {
        return Err(Failure::error(
            "stdin: is a terminal: redirect it from an archive",
        ));
    }
    let (mut session, mut writer) = (target.attach()?, Writer::new(target.attach()?));
    drop_privileges();
    writer.set_label(&path);
    let omissions = match args.options.is_empty() {
        true => full::import(&mut session, &mut writer, &path)?,
        false => increment::import(&mut session, &mut writer, &path)?,
    };
    match omissions.is_empty() {
        true => Ok(()),
        false => Err(Failure::Condition(format!(
            "{path}: imported, but {}",
            omissions.join("; ")
        ))),
    }
}

/// Leaves the parser only the open sockets, and the names of users and groups for ACLs.
fn drop_privileges() {
    // A container may have no other user to become.
    if let Err(e) = user("nobody").and_then(|nobody| nobody.map_or(Ok(()), become_user)) {
        log_warn!(e, "dfsctl: warning: cannot become nobody");
    }
    restrict("stdio getpw");
}

/// The message of a failure, to make it part of another.
fn text(failure: Failure) -> String {
    match failure {
        Failure::Usage(synopsis) => synopsis.into(),
        Failure::Error(text) | Failure::Condition(text) | Failure::Unknown(text) => text,
    }
}
