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

//! Executes a plan: uploads its files into staged files, and commits one transaction.
//!
//! Until the transaction is sent, a failure leaves the file system unchanged: raftd frees the
//! staged files when the socket closes.  After that, only the reply tells what has happened.

use super::in_use::{Guard, Pace};
use super::plan::{Action, Item, Plan, Source};
use super::report::{Failure, Outcome, Progress};
use super::session::{Answer, Session, unexpected_reply};
use common::fs::{FsError, IO_MAX, KillPriv, ReqId};
use common::msg::{FsOp, FsRep};
use common::transaction::{
    Abort, Condition, Expect, PATH_BYTES_MAX, Step, Transaction, TreePath, Version,
};
use std::collections::{HashMap, HashSet};
use std::io::Read;

/// Writes that may be sent before raftd has accepted them.  It delays that to slow a writer down.
const UNACCEPTED_MAX: usize = 2;

/// Uploads the files of `plan` and commits all its steps in one transaction.  Returns the versions
/// of the files that were put, in the order of the steps.  `is_forced` lets it change directories
/// that are in use.
pub fn commit(session: &mut Session, plan: &Plan, is_forced: bool) -> Outcome<Vec<Version>> {
    let mut transaction = translate(session, plan)?;
    let changed = transaction.steps.iter().flat_map(Step::paths);
    let mut upload = Upload {
        session,
        plan,
        guard: Guard::new(changed, Pace::Atomic, is_forced),
        writes: HashMap::new(),
        unaccepted: HashSet::new(),
        failed: None,
    };
    upload.stage(&mut transaction)?;
    let mut versions = Vec::new();
    let mut conditions = transaction.conditions.clone();
    for (item, step) in plan.steps.iter().zip(&mut transaction.steps) {
        if let (Action::Put(source, _), Step::Put { staged, .. }) = (&item.what, step) {
            upload.fill(item, source, staged, &mut conditions)?;
            versions.push(*staged);
        }
    }
    upload.check_in_use()?;
    upload.finish(transaction).map(|()| versions)
}

/// Builds the transaction, without its staged files, and checks it against the limits.
fn translate(session: &mut Session, plan: &Plan) -> Outcome<Transaction> {
    let (mut transaction, mut tested, mut changed) = <(Transaction, _, _)>::default();
    for item in &plan.conditions {
        let path = session.locate(&item.path)?;
        let expect = item.what;
        check_once(&mut tested, &path, item, "tested")?;
        transaction.conditions.push(Condition { path, expect });
    }
    for item in &plan.steps {
        let path = session.locate(&item.path)?;
        let step = match &item.what {
            Action::Put(..) if item.path.has_slash() => {
                return Err(Failure::error("the path of a file must not end with /").at(item));
            }
            Action::Rename { to, .. } if to.has_slash() => {
                return Err(Failure::error("the new path must not end with /").at(item));
            }
            Action::Put(_, access) => Step::Put {
                path,
                staged: Version::default(),
                access: *access,
            },
            &Action::Mkdir(access) => Step::Mkdir { path, access },
            Action::Remove => Step::Remove { path },
            Action::Rename { to, exchange } => Step::Rename {
                from: path,
                to: session.locate(to)?,
                exchange: *exchange,
            },
        };
        for path in step.paths() {
            if path.names().next().is_none() {
                return Err(Failure::error("the root directory cannot be changed").at(item));
            }
            check_once(&mut changed, path, item, "changed")?;
        }
        transaction.steps.push(step);
    }
    if transaction.is_within_limits() {
        Ok(transaction)
    } else {
        Err(Failure::error(format!(
            "the paths are longer than {PATH_BYTES_MAX} bytes in all"
        )))
    }
}

/// Fails if `lines`, which has the line of each earlier path, already has `path`.  A script can
/// have only one condition and one change for each path.
fn check_once<T>(
    lines: &mut HashMap<Vec<u8>, usize>,
    path: &TreePath,
    item: &Item<T>,
    verb: &str,
) -> Outcome {
    let line = item.line.unwrap_or_default();
    let Some(first) = lines.insert(path.0.clone(), line) else {
        return Ok(());
    };
    let path = String::from_utf8_lossy(&path.0);
    Err(Failure::error(format!(
        "line {line}: {path}: {verb} twice, first in line {first}"
    )))
}

struct Upload<'a> {
    session: &'a mut Session,
    plan: &'a Plan,
    guard: Guard,
    /// The writes that have no result yet, each with its step.
    writes: HashMap<ReqId, &'a Item<Action>>,
    unaccepted: HashSet<ReqId>,
    /// The failure of the first write that has failed.
    failed: Option<Failure>,
}

impl<'a> Upload<'a> {
    /// Creates the staged files.  The requests are sent together, so that they share a commit.
    fn stage(&mut self, transaction: &mut Transaction) -> Outcome {
        let mut waiting = HashMap::new();
        for (item, step) in self.plan.steps.iter().zip(&mut transaction.steps) {
            if let Step::Put { path, staged, .. } = step {
                let op = FsOp::Stage { path: path.clone() };
                waiting.insert(self.session.send(op, Vec::new())?, (item, staged));
            }
        }
        while !waiting.is_empty() {
            let answer = self.session.receive()?;
            match (waiting.remove(&answer.id), answer.result) {
                (Some((_, staged)), Some(Ok(FsRep::Attr(attr)))) => *staged = Version::of(&attr),
                (Some((item, _)), Some(Err(e))) => return Err(refused(e).at(item)),
                _ => return Err(unexpected_reply()),
            }
        }
        Ok(())
    }

    /// Copies `source` to the staged file, and advances `staged` to the version that it will have.
    /// Before the first large file, it tests the conditions in `untested` and empties that list, to
    /// save an upload for a transaction that would fail.
    fn fill(
        &mut self,
        item: &'a Item<Action>,
        source: &Source,
        staged: &mut Version,
        untested: &mut Vec<Condition>,
    ) -> Outcome {
        let file = source.open()?;
        let total = file.metadata().ok().filter(|meta| meta.is_file());
        let mut progress = Progress::new(&item.path, total.map(|meta| meta.len()));
        let mut offset = 0;
        loop {
            let mut data = Vec::with_capacity(IO_MAX);
            let read = (&file).take(IO_MAX as u64).read_to_end(&mut data);
            let len = read.map_err(|e| Failure::error(e).at(source))?;
            if len == IO_MAX && offset == 0 {
                self.check_before_upload(item, std::mem::take(untested))?;
            }
            if len > 0 {
                let write = FsOp::Write {
                    ino: staged.ino,
                    offset,
                    len: len as u32,
                    append: false,
                    kill_priv: KillPriv::No,
                    sync: false,
                    mask: None,
                };
                self.write(item, write, data)?;
                staged.data_version += 1;
            }
            if len < IO_MAX {
                return Ok(());
            }
            offset += len as u64;
            progress.update(offset);
        }
    }

    /// Fails if a step would change a directory that is in use.
    fn check_in_use(&mut self) -> Outcome {
        let Some(id) = self.guard.ask(self.session)? else {
            return Ok(());
        };
        let answer = self.wait(id)?;
        self.guard.judge(self.session, &answer)
    }

    /// Fails if the transaction would fail now: on a directory in use, on these conditions or, if
    /// its only step is `item`, because that has no directory.
    fn check_before_upload(&mut self, item: &Item<Action>, conditions: Vec<Condition>) -> Outcome {
        self.check_in_use()?;
        if !conditions.is_empty() {
            let steps = Vec::new();
            match self.finish(Transaction { conditions, steps }) {
                // The real transaction will decide.
                Ok(()) | Err(Failure::Unknown(_)) => {}
                Err(failure) => return Err(failure),
            }
        }
        if self.plan.steps.len() == 1 {
            let path = self.session.tree_path(&item.path);
            self.session
                .check_parent(&path)
                .map_err(|f| creation_failure(f, item))?;
        }
        Ok(())
    }

    /// Sends one write of the step `item`, without waiting for its result.  It first waits while
    /// raftd has not accepted enough of the earlier writes, and fails if one of those has failed.
    fn write(&mut self, item: &'a Item<Action>, op: FsOp, data: Vec<u8>) -> Outcome {
        while self.unaccepted.len() >= UNACCEPTED_MAX {
            self.receive()?;
        }
        if let Some(failure) = self.failed.take() {
            return Err(failure);
        }
        let id = self.session.send(op, data)?;
        self.writes.insert(id, item);
        self.unaccepted.insert(id);
        Ok(())
    }

    /// Receives an answer, and records it if it is about a write.
    fn receive(&mut self) -> Outcome<Answer> {
        let answer = self.session.receive()?;
        self.unaccepted.remove(&answer.id);
        if let Some(result) = &answer.result
            && let (Some(item), Err(e)) = (self.writes.remove(&answer.id), result)
        {
            self.failed.get_or_insert_with(|| refused(*e).at(item));
        }
        Ok(answer)
    }

    /// Receives answers until request `id` has its result.
    fn wait(&mut self, id: ReqId) -> Outcome<Answer> {
        loop {
            let answer = self.receive()?;
            if answer.id == id && answer.result.is_some() {
                return Ok(answer);
            }
        }
    }

    /// Commits the transaction.  It is sent without waiting for the results of the writes, so that
    /// it can share a commit with the last ones.  It fails if one of them has.
    fn finish(&mut self, transaction: Transaction) -> Outcome {
        // raftd cannot act on a request that was sent only in part.
        let id = self
            .session
            .send(FsOp::Transaction(transaction), Vec::new())?;
        let failure = match verdict(self.wait(id)) {
            Ok(None) => return Ok(()),
            Ok(Some(abort)) => self.explain(abort).unwrap_or_else(unexpected_reply),
            Err(failure @ Failure::Unknown(_)) => return Err(failure),
            Err(failure) => failure,
        };
        Err(self.failed.take().unwrap_or(failure))
    }

    /// Turns raftd's reason for aborting the transaction into a message about the user's step or
    /// condition.  Returns None if the plan has none with that number.
    fn explain(&self, abort: Abort) -> Option<Failure> {
        Some(match abort {
            Abort::Step { number, error } => {
                let item = self.plan.steps.get(number as usize)?;
                match &item.what {
                    Action::Rename { to, .. } => refused(error).at(format_args!("{item} to {to}")),
                    Action::Remove => refused(error).at(item),
                    Action::Put(..) | Action::Mkdir(_) => creation_failure(refused(error), item),
                }
            }
            Abort::Symlink { number } => {
                let item = self.plan.conditions.get(number as usize)?;
                Failure::error("leads through a symbolic link, which is not followed").at(item)
            }
            Abort::Condition { number, found } => {
                let item = self.plan.conditions.get(number as usize)?;
                let state = match (found, item.what) {
                    (None, _) => "does not exist".into(),
                    (Some(found), Expect::Version(wanted)) => {
                        format!("has version {found}, not {wanted}")
                    }
                    (Some(_), _) => "exists".into(),
                };
                Failure::Condition(format!("condition failed: {state}")).at(item)
            }
        })
    }
}

/// Interprets the wait for a transaction that has been sent.  Returns None if it is committed.
pub fn verdict(waited: Outcome<Answer>) -> Outcome<Option<Abort>> {
    let answer = waited.map_err(Failure::in_doubt)?;
    match answer.result.ok_or_else(unexpected_reply)? {
        Ok(FsRep::Done) => Ok(None),
        Ok(FsRep::Aborted(abort)) => Ok(Some(abort)),
        // These are raised before the transaction is proposed.
        Err(e @ (FsError::NoQuorum | FsError::Unsupported | FsError::TooBig)) => Err(refused(e)),
        Err(e) => Err(Failure::error(e).in_doubt()),
        Ok(_) => Err(unexpected_reply().in_doubt()),
    }
}

/// The failure of a step that creates a name.  Only its directory can be missing.
fn creation_failure(failure: Failure, item: &Item<Action>) -> Failure {
    match item.path.as_path().parent() {
        Some(dir) if failure == Failure::error(FsError::NotFound) => {
            let dir = dir.display();
            Failure::Error(format!(
                "{item}: not found: create the directory {dir} first"
            ))
        }
        _ => failure.at(item),
    }
}

/// Turns an error from raftd into a failure.  `Stale` means that a staged file, the nameless file
/// that receives an upload, is gone or lacks a write.
fn refused(error: FsError) -> Failure {
    match error {
        FsError::Stale => Failure::error("the upload was interrupted: try again"),
        error => Failure::error(error),
    }
}
