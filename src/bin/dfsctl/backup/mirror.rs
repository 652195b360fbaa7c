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

//! dfsctl mirror: makes a local directory equal to a directory of a snapshot.
//!
//! | module     | job                                                          |
//! | ---------- | ------------------------------------------------------------ |
//! | `own`      | claiming and locking the directory; the completion marker    |
//! | `source`   | refusing a cluster that the mirror was not made from         |
//! | `moves`    | finding renamed files, and keeping their copies for `update` |
//! | `prune`    | first pass: removing what the snapshot does not have         |
//! | `update`   | second pass: writing what differs                            |
//! | `exposure` | the warning about set-ID files and devices                   |
//! | `state`    | the list of files that the last complete run has left        |
//! | `cursor`   | the current local directory of a pass, and its sorted names  |
//!
//! Removals come first, so that their space is free for the rest.  Both passes look at the local
//! tree itself, so they also repair what an interrupted run or another program has left.
//!
//! This runs as root in directories that users may change meanwhile.  The process is confined to
//! the mirror, names each file relative to an open directory, and prepares new files in `.dfsd`.
//! On OpenBSD it makes no pledge(2), under which chmod(2) would drop the set-ID and sticky bits.

mod cursor;
mod exposure;
mod moves;
mod own;
mod prune;
mod source;
mod state;
mod update;

use super::tree::Tree;
use super::{Target, status};
use crate::files::escape;
use crate::files::plan::UserPath;
use crate::files::report::{Failure, Outcome};
use common::fs::FsError;
use common::getopt::Args;
use moves::Moves;
use own::Claim;
use source::Source;
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// Runs dfsctl mirror: makes a local directory equal to a directory of a snapshot.  It checks that
/// the mirror came from this cluster, removes what the snapshot lacks, and then writes what
/// differs.
pub fn main(args: Args, target: &Target) -> Outcome {
    let [path, directory] = args.operands.as_slice() else {
        return Err(Failure::Usage);
    };
    let Target::Socket(socket) = target else {
        return Err(Failure::error("mirror needs a running dfsd: omit -D"));
    };
    let path = UserPath::from_os(path)?;
    let directory = Label(directory.into());
    let mut session = target.attach()?;
    let path = session
        .locate(&path)
        .map_err(|f| status::explain(f, target))?;
    let name = args.options.last().map(|(_, name)| name.as_os_str());
    let tree = Tree::open(&mut session, name).map_err(|f| status::explain(f, target))?;
    tree.refuse_link(&mut session, &path, true)?;
    let root = tree.get(&mut session, &path)?;
    if !root.attr.is_dir() {
        return Err(Failure::error(FsError::NotDir).at(escape(&path.0)));
    }
    let source = Source::new(socket, &tree, &path)?;

    let at_top = |e| directory.failure(b"", e);
    let claim = Claim::new(&directory.0).map_err(at_top)?;
    let origin = source.admit(&mut session, &tree, &claim);
    let origin = origin.map_err(|failure| failure.at(directory.of(b"")))?;
    let mirror = claim.begin(&origin).map_err(at_top)?;
    let mut moves = Moves::find(&mut session, &root, &mirror, &directory)?;
    prune::prune(&mut session, &root, &mirror.top, &mut moves, &directory)?;
    let omitted = update::update(&mut session, &root, &mirror, moves, &directory)?;
    mirror.finish(&tree).map_err(at_top)?;
    match omitted {
        0 => Ok(()),
        _ => Err(Failure::Condition("complete except for the above".into()).at(directory.of(b""))),
    }
}

/// The directory as the user has named it, for messages.
struct Label(PathBuf);

impl Label {
    /// The printable name of `path`, which is relative to the directory.
    fn of(&self, path: &[u8]) -> String {
        let top = escape(self.0.as_os_str().as_bytes());
        match path {
            [] => top,
            _ => format!("{}/{}", top.trim_end_matches('/'), escape(path)),
        }
    }

    /// The failure for a local error at `path`, with advice if the local disk or quota is full.
    fn failure(&self, path: &[u8], error: io::Error) -> Failure {
        use io::ErrorKind::{QuotaExceeded, StorageFull};
        let mut text = common::log::reason(&error);
        if matches!(error.kind(), StorageFull | QuotaExceeded) {
            text += ": the mirror is incomplete: free some local space and run it again";
        }
        Failure::Error(text).at(self.of(path))
    }
}
