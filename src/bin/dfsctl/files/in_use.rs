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

//! Refuses to change a path at, above or below a directory that is in use.
//!
//! The rule looks only at the paths, not at what differs below them: a program that runs can change
//! any of its files before the command does.  The check reserves nothing, so a command makes it just
//! before its first change.

use super::escape;
use super::quote::for_shell;
use super::report::{Failure, Outcome};
use super::session::{Answer, Session, unexpected_reply};
use crate::own_locks::OwnLocks;
use common::fs::{InodeNo, ReqId};
use common::in_use::{InUse, User};
use common::msg::{FsOp, FsRep};
use common::transaction::TreePath;

/// The paths that a command changes.
pub struct Guard {
    /// Empty if the command is forced.
    paths: Vec<TreePath>,
    pace: Pace,
    can_force: bool,
}

/// How the changes of a command become visible.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Pace {
    /// A new directory appears complete, so it may be one that a service waits for.
    Atomic,
    /// Such a service would start on a part of its files.
    Gradual,
}

impl Guard {
    /// With `is_forced`, which is the option -f, every check passes.
    pub fn new<'p>(
        paths: impl IntoIterator<Item = &'p TreePath>,
        pace: Pace,
        is_forced: bool,
    ) -> Guard {
        let paths = paths.into_iter().filter(|_| !is_forced).cloned().collect();
        Guard {
            paths,
            pace,
            can_force: true,
        }
    }

    /// For the removal of a tree, which -f does not force: users type rm -rf out of habit.  It cannot
    /// make the directory of a waiting service appear.
    pub fn for_removal(path: &TreePath) -> Guard {
        Guard {
            can_force: false,
            ..Guard::new([path], Pace::Atomic, false)
        }
    }

    /// Fails if one of the paths overlaps a directory that is in use, except by the caller.
    pub fn check(&self, session: &mut Session) -> Outcome {
        let Some(id) = self.ask(session)? else {
            return Ok(());
        };
        let answer = session.wait(id)?;
        self.judge(session, &answer)
    }

    /// The first half of `check`, for a caller that receives the answers itself.  Returns None if
    /// there is nothing to ask.
    pub fn ask(&self, session: &mut Session) -> Outcome<Option<ReqId>> {
        if self.paths.is_empty() {
            return Ok(None);
        }
        let paths = self.paths.clone();
        session.send(FsOp::InUse { paths }, Vec::new()).map(Some)
    }

    /// The second half of `check`.
    pub fn judge(&self, session: &mut Session, answer: &Answer) -> Outcome {
        let FsRep::InUse(found) = answer.reply()? else {
            return Err(unexpected_reply());
        };
        let own = OwnLocks::from_env();
        let objects = |it: &&InUse| match it.user {
            User::Lock { pid, fence, .. } => !own.contains(fence, pid),
            User::Service { .. } => it.dir.is_some() || self.pace == Pace::Gradual,
        };
        let Some(in_use) = found.iter().find(objects) else {
            return Ok(());
        };
        let mut refusal = self.refusal(session, in_use)?;
        if self.can_force {
            refusal += ", or add -f";
        }
        Err(Failure::Error(refusal))
    }

    /// The message that names the directory, its user and the remedy.
    fn refusal(&self, session: &mut Session, in_use: &InUse) -> Outcome<String> {
        let path = self.paths.get(in_use.path as usize);
        let path = escape(&path.ok_or_else(unexpected_reply)?.0);
        Ok(match (&in_use.user, in_use.dir) {
            (User::Lock { node, pid, .. }, Some(dir)) => {
                let dir = path_of(session, dir)?;
                let word = for_shell(&dir);
                let dir = escape(&dir);
                format!(
                    "{path}: {dir} is in use by dfsctl lock, process {pid} on node {node}: \
                     nothing has changed: stop that command on all nodes, \
                     or run this one under dfsctl lock {word}"
                )
            }
            (User::Lock { .. }, None) => return Err(unexpected_reply()),
            (User::Service { name, holder }, dir) => {
                let state = match dir {
                    Some(dir) => {
                        let dir = escape(&path_of(session, dir)?);
                        let on = holder.map_or(String::new(), |node| format!(" on node {node}"));
                        format!("{dir} is in use by service {name}{on}")
                    }
                    None => format!("service {name} would start before its directory is complete"),
                };
                format!("{path}: {state}: nothing has changed: run dfsctl service stop {name}")
            }
        })
    }
}

/// The path of the directory, or else its inode number.
fn path_of(session: &mut Session, ino: InodeNo) -> Outcome<Vec<u8>> {
    Ok(match session.call(FsOp::DirPath { ino })? {
        Ok(FsRep::Target(below)) => [b"/", &below[..]].concat(),
        // Its path is too long, or it has just been removed.
        _ => format!("inode {ino}").into_bytes(),
    })
}
