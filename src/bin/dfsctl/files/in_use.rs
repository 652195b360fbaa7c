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
use common::fs::ReqId;
use common::in_use::{InUse, User};
use common::msg::{FsOp, FsRep};
use common::transaction::TreePath;

/// The paths that a command changes.
pub struct Guard {
    /// Empty if the command is forced.
    paths: Vec<TreePath>,
}

impl Guard {
    /// With `is_forced`, which is the option -f, every check passes.
    pub fn new<'p>(paths: impl IntoIterator<Item = &'p TreePath>, is_forced: bool) -> Guard {
        let paths = paths.into_iter().filter(|_| !is_forced).cloned().collect();
        Guard { paths }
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
        let is_foreign = |it: &&InUse| match it.user {
            User::Lock { pid, fence, .. } => !own.contains(fence, pid),
        };
        match found.iter().find(is_foreign) {
            Some(in_use) => Err(Failure::Error(self.refusal(session, in_use)?)),
            None => Ok(()),
        }
    }

    /// The message that names the directory, its user and the remedy.
    fn refusal(&self, session: &mut Session, in_use: &InUse) -> Outcome<String> {
        let path = self.paths.get(in_use.path as usize);
        let path = &path.ok_or_else(unexpected_reply)?.0;
        let dir = match session.call(FsOp::DirPath { ino: in_use.dir })? {
            Ok(FsRep::Target(below)) => [b"/", &below[..]].concat(),
            // Its path is too long, or it has just been removed.
            _ => format!("inode {}", in_use.dir).into_bytes(),
        };
        let word = for_shell(&dir);
        let path = escape(path);
        let dir = escape(&dir);
        Ok(match &in_use.user {
            User::Lock { node, pid, .. } => format!(
                "{path}: {dir} is in use by dfsctl lock, process {pid} on node {node}: \
                 nothing has changed: stop that command on all nodes, \
                 run this one under dfsctl lock {word}, or add -f"
            ),
        })
    }
}
