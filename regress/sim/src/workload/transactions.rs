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

//! dfsctl txn on the names that the mounts also change.  Files there are written only while they
//! are staged, so the inode number determines the file version.

use super::caller::{Caller, attr_of};
use super::files::{object, write};
use super::history::now;
use super::names::{Area, NAMES};
use crate::check::directory::{DirOp, Name, RenameMode, TOP};
use crate::check::file::FileOp;
use crate::client::{Error, Result};
use crate::random::{below, chance, shuffle};
use crate::report::count;
use common::fs::FsError;
use common::msg::{ChannelKind, FsOp, FsRep};
use common::transaction::{Abort, Access, Condition, Expect, Step, Transaction, TreePath, Version};

fn path(area: &Area, name: Name) -> TreePath {
    TreePath(format!("{}/{}", area.path, name.1).into())
}

impl Caller<'_> {
    /// Stages a file with random data.  Returns the step that puts it, for the model and for raftd.
    fn stage(&mut self, area: &Area, name: Name) -> Result<(DirOp, Step)> {
        let path = path(area, name);
        let access = Access::default();
        let ino = attr_of(self.call(FsOp::Stage { path: path.clone() })?).ino;
        let start = now();
        let run = self.draw_run();
        let (op, data) = write(ino, run, 0, false, false);
        let (written, _) = self
            .client
            .wait(self.client.send(op, data, ChannelKind::Bulk))?;
        let event = self.event(start, true, FileOp::Write(run, 0));
        self.history.files.push(object(ino), event);
        let staged = Version::of(&attr_of(written));
        Ok((
            DirOp::Put(ino.0, name),
            Step::Put {
                path,
                staged,
                access,
            },
        ))
    }

    /// Draws a step that changes `from`, and possibly `to`.
    fn draw_step(&mut self, area: &Area, from: Name, to: Name) -> Result<(DirOp, Step)> {
        let mode = match below(5) {
            0 => RenameMode::Replace,
            1 => RenameMode::Exchange,
            2 => {
                let path = path(area, from);
                return Ok((DirOp::Remove(from), Step::Remove { path }));
            }
            _ => return self.stage(area, from),
        };
        let step = Step::Rename {
            from: path(area, from),
            to: path(area, to),
            exchange: mode == RenameMode::Exchange,
        };
        Ok((DirOp::Rename(from, to, mode), step))
    }

    /// Commits two random steps, on the condition that some names are as they were just read.
    pub fn transact(&mut self, area: &Area) -> Result {
        if self.workload.history().trees.is_saturated(&area.object()) {
            return Ok(());
        }
        let mut names = NAMES.map(|name| Name(TOP, name));
        shuffle(&mut names);
        let mut expected = Vec::new();
        let mut conditions = Vec::new();
        for name in names.into_iter().filter(|_| chance(0.5)) {
            let path = path(area, name);
            let found = self.lookup(area, name)?;
            let expect = match &found {
                Some(attr) if attr.is_dir() => continue,
                Some(attr) => Expect::Version(Version::of(attr)),
                None => Expect::Absent,
            };
            expected.push((name, found.map(|attr| attr.ino.0)));
            conditions.push(Condition { path, expect });
        }
        let both = [
            self.stage(area, names[0])?,
            self.draw_step(area, names[1], names[2])?,
        ];
        let (ops, steps) = both.into_iter().unzip();
        let start = now();
        let op = DirOp::Transaction(expected, ops);
        let result = match self.call(FsOp::Transaction(Transaction { conditions, steps })) {
            Ok(FsRep::Aborted(Abort::Step { error, .. })) => Err(match error {
                // An eviction has freed a staged file; dfsctl says to try again.
                FsError::Stale => Error::NotExecuted,
                _ => self.classify(Error::Fs(error), &op),
            }),
            result => result,
        };
        self.record_names(area, start, op, &result);
        count(match result? {
            FsRep::Done => "op: transaction",
            _ => "op: transaction with a failed condition",
        });
        Ok(())
    }
}
