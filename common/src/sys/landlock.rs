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

//! Enforces the file promises of pledge(2) on Linux, with landlock(7).  The restriction is
//! permanent, and threads created later inherit it.

use landlock::{
    ABI, Access, AccessFs, AccessNet, BitFlags, PathBeneath, PathFd, Ruleset, RulesetAttr,
    RulesetCreatedAttr, RulesetStatus, Scope,
};
use std::io::{self, ErrorKind::Unsupported};
use std::os::fd::BorrowedFd;

type AnyError = Box<dyn std::error::Error + Send + Sync>;

/// Limits this single-threaded process to the file access that `promises` allow, and to reading
/// under `below`.  It cannot execute, bind TCP ports, signal other processes or connect to abstract
/// sockets.  With the error `Unsupported`, the kernel limits at least the opening of files; with
/// any other, nothing.
pub fn restrict(promises: &str, below: Option<BorrowedFd<'_>>) -> io::Result<()> {
    match apply(promises, below) {
        Ok(RulesetStatus::FullyEnforced) => Ok(()),
        Ok(RulesetStatus::PartiallyEnforced) => {
            Err(io::Error::new(Unsupported, "only partly enforced"))
        }
        Ok(RulesetStatus::NotEnforced) => Err(io::Error::other("not supported by this kernel")),
        Err(e) => Err(io::Error::other(e)),
    }
}

/// Builds and enforces the ruleset of `restrict`.
fn apply(promises: &str, below: Option<BorrowedFd<'_>>) -> Result<RulesetStatus, AnyError> {
    let mut rules = Ruleset::default()
        .handle_access(AccessFs::from_all(ABI::V5))?
        .handle_access(AccessNet::BindTcp)?
        .scope(Scope::from_all(ABI::V6))?
        .create()?;
    let files = files(promises);
    if !files.is_empty() {
        rules = rules.add_rule(PathBeneath::new(PathFd::new("/")?, files))?;
    }
    if let Some(dir) = below {
        rules = rules.add_rule(PathBeneath::new(dir, AccessFs::ReadFile))?;
    }
    Ok(rules.restrict_self()?.ruleset)
}

/// The landlock rights that correspond to the file promises of pledge(2).
fn files(promises: &str) -> BitFlags<AccessFs> {
    let access = promises.split_whitespace().map(|promise| match promise {
        "rpath" => AccessFs::ReadFile | AccessFs::ReadDir,
        "wpath" => AccessFs::WriteFile | AccessFs::Truncate,
        // ABI 1 cannot allow renames between directories, so they are refused on every kernel.
        "cpath" => {
            AccessFs::MakeReg | AccessFs::MakeDir | AccessFs::RemoveFile | AccessFs::RemoveDir
        }
        _ => BitFlags::empty(),
    });
    access.fold(BitFlags::empty(), |all, some| all | some)
}
