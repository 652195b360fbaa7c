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

//! The commands that copy trees: export, import, mirror, snapshot diff and snapshot restore.
//! rm -r is here too, because it shares their writer.
//!
//! | module              | job                                                      |
//! | ------------------- | -------------------------------------------------------- |
//! | `export`, `archive` | choosing the members of an archive; writing them         |
//! | `import`            | reading an archive                                       |
//! | `restore`, `mirror` | copying a snapshot to the live tree; to a local one      |
//! | `format`, `acl`     | the archive format; ACLs as text                         |
//! | `diff`              | walking one tree or two; snapshot diff                   |
//! | `tree`              | reading names and attributes                             |
//! | `writer`            | changing the live tree                                   |
//! | `remove`            | rm -r                                                    |
//! | `status`            | asking for the status of the node                        |
//! | `offline`           | starting a raftd on the data directory of a stopped node |

mod acl;
mod archive;
pub mod diff;
pub mod export;
mod format;
pub mod import;
pub mod mirror;
pub(crate) mod offline;
pub mod remove;
pub mod restore;
mod status;
mod tree;
mod writer;

use crate::client::{Records, restrict};
use crate::files::report::{Failure, Outcome};
use crate::files::session::Session;
use common::ctl::CtlRep;
use common::msg::FsOp;
use common::snapshot::{BackupOp, decode};
use common::sys::privilege::is_root;
use std::path::{Path, PathBuf};

/// Where the file system is.
pub enum Target {
    /// The control socket of a running dfsd.
    Socket(PathBuf),
    /// The data directory of a stopped node.
    Directory(PathBuf),
}

impl Target {
    /// Opens a session with the running dfsd.  The caller then reduces its pledge(2) promises.
    fn attach(&self) -> Outcome<Session> {
        match self {
            Target::Directory(_) => Err(Failure::error("-D: this command needs a running dfsd")),
            Target::Socket(_) if !is_root() => Err(Failure::error("need root privileges")),
            Target::Socket(socket) => Session::open(socket),
        }
    }
}

/// The records of dfsctl show snapshots, from the data directory of a stopped node.
pub fn read_snapshots(directory: &Path) -> Outcome<Records> {
    // The list is needed most when there is damage, to choose what to export.
    let mut session = offline::open(directory, true, true)?;
    restrict("stdio");
    let id = session.send(FsOp::Backup(BackupOp::ShowSnapshots), Vec::new())?;
    let answer = session.wait(id)?;
    answer.reply()?;
    let mut records = Records::default();
    for record in decode::<Vec<CtlRep>>(answer.data()).map_err(Failure::error)? {
        records.add(record);
    }
    Ok(records)
}
