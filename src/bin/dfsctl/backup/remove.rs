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

//! dfsctl rm -r: removes a directory with everything below it.
//!
//! Programs may use the tree meanwhile, and what they move out of it must survive.  An unlink by
//! inode number would follow a moved directory, so the entries are removed in transactions, which
//! resolve each path when they are applied.  Only entries with very long paths are left to the
//! writer.  Nothing is created or renamed, so a removal needs no space and leaves nothing to clean up.

use super::writer::Writer;
use super::writer::postorder::Postorder;
use crate::confirm::confirm_loss;
use crate::files::commit::verdict;
use crate::files::escape;
use crate::files::in_use::Guard;
use crate::files::report::{Failure, Outcome, Progress};
use crate::files::session::{Session, unexpected_reply};
use common::fs::{FsError, InodeNo};
use common::msg::{FsOp, FsRep};
use common::transaction::{
    Abort, Condition, Expect, ITEMS_MAX, PATH_BYTES_MAX, Step, Transaction, TreePath, Version,
};

/// The longest path in a transaction.  With longer ones, a commit would remove too few entries.
const BY_PATH_MAX: usize = 4096;
/// The most walks of a tree that keeps getting new entries.
const PASSES_MAX: usize = 4;
/// How often a batch may fail because the entries of the top directory have just changed.
const RACES_MAX: usize = 3;
/// The errors of a removal whose entry another program has changed.
const CONFLICTS: [FsError; 5] = [
    FsError::NotFound,
    FsError::NotDir,
    FsError::IsDir,
    FsError::NotEmpty,
    FsError::Stale,
];

struct Removal {
    writer: Writer,
    /// The top directory.
    path: TreePath,
    ino: InodeNo,
    /// Nothing is at `path` any more.
    is_gone: bool,
    /// The entries for the next transaction, and the bytes of their paths.
    batch: Vec<(TreePath, InodeNo)>,
    batch_bytes: usize,
    /// The last directory that was not empty in this pass.  Those above it cannot be either.
    occupied: Option<TreePath>,
    removed: u64,
    progress: Progress,
}

/// Removes the directory `ino` at `path`, which is not the root.
pub fn remove_tree(mut session: Session, path: TreePath, ino: InodeNo) -> Outcome {
    let label = escape(&path.0);
    let guard = Guard::for_removal(&path);
    guard.check(&mut session)?;
    confirm_loss(&format!("{label}: removing it with everything below it"))?;
    // The confirmation may have taken any time.
    guard.check(&mut session)?;

    let mut writer = Writer::new(session);
    writer.set_label(&label);
    let mut removal = Removal {
        writer,
        path,
        ino,
        is_gone: false,
        batch: Vec::new(),
        batch_bytes: 0,
        occupied: None,
        removed: 0,
        progress: Progress::new(label, None),
    };
    removal.run().map_err(|failure| match failure {
        Failure::Error(text) if removal.removed > 0 => {
            Failure::Error(format!("{text}: the tree is partly removed"))
        }
        failure => failure,
    })
}

/// Whether `path` is `dir` or below it.
fn is_within(path: &TreePath, dir: &TreePath) -> bool {
    matches!(path.0.strip_prefix(&dir.0[..]), Some([] | [b'/', ..]))
}

impl Removal {
    fn run(&mut self) -> Outcome {
        for _ in 0..PASSES_MAX {
            match self.pass() {
                Err(failure) if CONFLICTS.iter().any(|e| failure == self.writer.failure(e)) => {
                    self.writer.abandon();
                }
                done => done?,
            }
            if self.is_gone || self.version()?.is_none() {
                return Ok(());
            }
        }
        let dir = escape(&self.path.0);
        Err(Failure::error("directory not empty: its entries keep changing").at(dir))
    }

    /// Walks the tree once, and removes each entry that is still in place.
    fn pass(&mut self) -> Outcome {
        self.take_batch();
        self.occupied = None;
        let mut parts = self.path.0.rsplitn(2, |byte| *byte == b'/');
        let name = parts.next().unwrap_or_default();
        let above = TreePath(parts.next().unwrap_or_default().into());
        let parent = self.writer.idle_session()?.stat(&above);
        let parent = parent.map_err(|failure| failure.at(self.writer.label()))?;
        let mut walk = Postorder::new(&parent.ino.into(), name, self.ino);
        // The entries that the writer may take until the place of the walk is checked again.
        let mut allowance: usize = 0;
        while let Some(visit) = walk.next(&mut self.writer)? {
            let parts = [&above.0, walk.path(), b"/", &visit.name];
            let len = parts.iter().map(|part| part.len()).sum();
            let path = (len <= BY_PATH_MAX.max(self.path.0.len())).then(|| parts.concat());
            let is_due = match path {
                Some(_) => !self.has_room(len),
                None => allowance == 0,
            };
            if is_due {
                let has_conflict = self.commit()?;
                if self.is_gone {
                    return Ok(());
                }
                walk.expire();
                // A check takes a lookup for each level.
                allowance = ITEMS_MAX.max(walk.depth());
                if has_conflict && walk.prune(&mut self.writer)? {
                    continue;
                }
            }
            if let Some(path) = path {
                self.add(TreePath(path), visit.ino);
            } else if !walk.prune(&mut self.writer)? {
                self.writer.remove_visited(visit)?;
                self.count(1);
                allowance -= 1;
            }
        }
        self.commit().map(drop)
    }

    /// Whether the next transaction can take a path of `len` bytes, beside its condition.
    fn has_room(&self, len: usize) -> bool {
        self.batch.len() + 1 < ITEMS_MAX
            && self.path.0.len() + self.batch_bytes + len <= PATH_BYTES_MAX
    }

    fn add(&mut self, path: TreePath, ino: InodeNo) {
        if !self.occupied.iter().any(|dir| is_within(dir, &path)) {
            self.batch_bytes += path.0.len();
            self.batch.push((path, ino));
        }
    }

    fn take_batch(&mut self) -> Vec<(TreePath, InodeNo)> {
        self.batch_bytes = 0;
        std::mem::take(&mut self.batch)
    }

    fn count(&mut self, entries: usize) {
        self.removed += entries as u64;
        self.progress.update_removed(self.removed);
    }

    /// The version of the top directory, or None if it is gone.  Fails if another file has its path.
    fn version(&mut self) -> Outcome<Option<Version>> {
        let absent = [FsError::NotFound, FsError::NotDir].map(Failure::error);
        match self.writer.idle_session()?.stat(&self.path) {
            Ok(attr) if attr.ino == self.ino => Ok(Some(Version::of(&attr))),
            Ok(_) => Err(self.writer.failure("replaced during the removal")),
            Err(failure) if absent.contains(&failure) => Ok(None),
            Err(failure) => Err(failure.at(self.writer.label())),
        }
    }

    /// Removes the entries of the batch, except those that other programs have changed.  Returns
    /// whether there were such entries.
    fn commit(&mut self) -> Outcome<bool> {
        let mut has_conflict = false;
        let mut races = 0;
        loop {
            let version = self.version()?;
            self.is_gone = version.is_none();
            if self.is_gone || self.batch.is_empty() {
                return Ok(has_conflict);
            }
            // The condition spares the same names in a tree that replaces this one.  It also fails
            // at each new entry of the top directory, which must not stall the removal.
            match self.send(version.filter(|_| races < RACES_MAX))? {
                None => {
                    let batch = self.take_batch();
                    self.is_gone = batch.last().is_some_and(|(path, _)| *path == self.path);
                    self.count(batch.len());
                    return Ok(has_conflict);
                }
                Some(Abort::Condition { .. } | Abort::Symlink { .. }) => races += 1,
                Some(Abort::Step { number, error }) => {
                    self.drop_failed(number as usize, error)?;
                    has_conflict = true;
                }
            }
        }
    }

    /// Sends the batch as a transaction, which requires that the top directory has `version`.
    fn send(&mut self, version: Option<Version>) -> Outcome<Option<Abort>> {
        let condition = version.map(|version| Condition {
            path: self.path.clone(),
            expect: Expect::Version(version),
        });
        let paths = self.batch.iter().map(|(path, _)| path.clone());
        let transaction = Transaction {
            conditions: Vec::from_iter(condition),
            steps: Vec::from_iter(paths.map(|path| Step::Remove { path })),
        };
        let session = self.writer.idle_session()?;
        let id = session.send(FsOp::Transaction(transaction), Vec::new())?;
        verdict(session.wait(id)).map_err(|failure| failure.at(self.writer.label()))
    }

    /// Drops the entry `number` from the batch after it has failed with `error`.  Also drops all
    /// others that are no longer in place, since each would cost a commit.
    fn drop_failed(&mut self, number: usize, error: FsError) -> Outcome {
        let mut batch = self.take_batch();
        if number >= batch.len() {
            return Err(unexpected_reply());
        }
        let (failed, _) = batch.remove(number);
        match error {
            FsError::NotEmpty => self.occupied = Some(failed),
            _ if CONFLICTS.contains(&error) => {}
            _ => return Err(Failure::error(error).at(escape(&failed.0))),
        }
        let session = self.writer.idle_session()?;
        let mut requests = Vec::new();
        for (path, _) in &batch {
            let dir = InodeNo::ROOT;
            let names = path.names().map(Vec::from).collect();
            requests.push(session.queue(FsOp::Walk { dir, names }, Vec::new())?);
        }
        for ((path, ino), id) in batch.into_iter().zip(requests) {
            match self.writer.idle_session()?.wait(id)?.result {
                Some(Ok(FsRep::Attr(attr))) if attr.ino == ino => self.add(path, ino),
                Some(Err(e)) if !CONFLICTS.contains(&e) => return Err(self.writer.failure(e)),
                _ => {}
            }
        }
        Ok(())
    }
}
