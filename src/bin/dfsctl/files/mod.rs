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

//! The commands that read and change files without a mount: get, put, ls, rm and txn.
//!
//! | module             | job                                                 |
//! | ------------------ | --------------------------------------------------- |
//! | `get`, `ls`        | reading a file; listing directories                 |
//! | `commit`           | uploading files and committing a transaction        |
//! | `in_use`           | refusing to change a directory that is in use       |
//! | `script`           | the language of txn                                 |
//! | `plan`             | a transaction as the user has given it, and its values |
//! | `quote`            | file names as text, for messages and for a shell    |
//! | `reader`           | reading file data, several requests at a time       |
//! | `session`          | requests to raftd, and their time limit             |
//! | `report`           | failures with their exit status; the progress line  |

pub mod commit;
mod get;
pub mod in_use;
mod ls;
pub mod plan;
pub mod quote;
pub mod reader;
pub mod report;
mod script;
pub mod session;

pub use quote::escape;

use crate::backup::remove::remove_tree;
use crate::client::restrict;
use common::getopt::Args;
use common::log_warn;
use common::sys::privilege::is_root;
use common::transaction::Expect;
use plan::{Action, Plan, Source, UserPath};
use report::{Failure, Outcome};
use session::Session;
use std::io::{self, Write};
use std::path::Path;

/// Connects to raftd, and then keeps only the pledge(2) promises `promises`.
fn attach(socket: &Path, promises: &str) -> Outcome<Session> {
    if !is_root() {
        return Err(Failure::error("need root privileges"));
    }
    let session = Session::open(socket)?;
    restrict(promises);
    Ok(session)
}

/// Runs dfsctl get, which copies a file to stdout.  Its only option, -v, prints the file version.
pub fn get(args: Args, socket: &Path, _as_json: bool) -> Outcome {
    let [path] = args.operands.as_slice() else {
        return Err(Failure::Usage);
    };
    let path = UserPath::from_os(path)?;
    let version = get::get(&mut attach(socket, "stdio")?, &path)?;
    if !args.options.is_empty() {
        eprintln!("{version}");
    }
    Ok(())
}

pub fn ls(args: Args, socket: &Path, as_json: bool) -> Outcome {
    let path = match args.operands.as_slice() {
        [] => UserPath::parse("/")?,
        [path] => UserPath::from_os(path)?,
        _ => return Err(Failure::Usage),
    };
    let format = match (as_json, args.has('l')) {
        (true, _) => ls::Format::Json,
        (false, true) => ls::Format::Long,
        (false, false) => ls::Format::Names,
    };
    ls::ls(&mut attach(socket, "stdio")?, &path, format, args.has('R'))
}

/// Runs dfsctl put, which atomically creates or replaces a file.  With -c the file must have the
/// given version, and with -x it must not exist.
pub fn put(args: Args, socket: &Path, _as_json: bool) -> Outcome {
    let (path, source) = match args.operands.as_slice() {
        [path] => (path, Source::Stdin),
        [path, file] if file == "-" => (path, Source::Stdin),
        [path, file] => (path, Source::file(file.into())?),
        _ => return Err(Failure::Usage),
    };
    let mut access = plan::default_access();
    let mut expect = None;
    let is_verbose = args.has('v');
    let is_forced = args.has('f');
    for (option, value) in args.options {
        let value = value.to_string_lossy();
        match option {
            'c' | 'x' if expect.is_some() => return Err(Failure::error("give -c or -x only once")),
            'c' => expect = Some(Expect::Version(plan::version(&value)?)),
            'x' => expect = Some(Expect::Absent),
            'm' => access.mode = Some(plan::mode(&value)?),
            'o' => (access.uid, access.gid) = plan::owner(&value)?,
            _ => {}
        }
    }
    let plan = Plan::single(
        UserPath::from_os(path)?,
        expect,
        Action::Put(source, access),
    );
    let versions = commit::commit(&mut attach(socket, "stdio rpath")?, &plan, is_forced)?;
    for version in versions.iter().filter(|_| is_verbose) {
        // The change is committed, so this must not affect the exit status.
        if let Err(e) = writeln!(io::stdout(), "{version}") {
            log_warn!(e, "dfsctl: stdout");
        }
    }
    Ok(())
}

/// Runs dfsctl rm.  With -c, the file must have the given version.  With -r, a directory is
/// removed with everything below it.
pub fn rm(args: Args, socket: &Path, _as_json: bool) -> Outcome {
    let versions = Vec::from_iter(args.options.iter().filter(|(option, _)| *option == 'c'));
    let (path, expect) = match (args.operands.as_slice(), versions.as_slice()) {
        ([path], []) => (path, None),
        // The version of a directory says nothing about its subdirectories.
        ([_], [_]) if args.has('r') => return Err(Failure::Usage),
        ([path], [(_, version)]) => (path, Some(plan::version(&version.to_string_lossy())?)),
        _ => return Err(Failure::Usage),
    };
    let path = UserPath::from_os(path)?;
    let mut session = attach(socket, "stdio")?;
    if args.has('r') {
        let top = session.locate(&path)?;
        let attr = session.stat(&top).map_err(|failure| failure.at(&path))?;
        // The root is refused below.
        if attr.is_dir() && top.names().next().is_some() {
            return remove_tree(session, top, attr.ino);
        }
    }
    let expect = expect.map(Expect::Version);
    let plan = Plan::single(path, expect, Action::Remove);
    commit::commit(&mut session, &plan, args.has('f')).map(drop)
}

/// Runs dfsctl txn, which commits a script from a file or stdin as one transaction.
pub fn txn(args: Args, socket: &Path, _as_json: bool) -> Outcome {
    let source = match args.operands.as_slice() {
        [] => Source::Stdin,
        [file] if file == "-" => Source::Stdin,
        [file] => Source::file(file.into())?,
        _ => return Err(Failure::Usage),
    };
    let plan = script::read(&source)?;
    crate::audit::note(&plan.summary());
    commit::commit(&mut attach(socket, "stdio rpath")?, &plan, args.has('f')).map(drop)
}
