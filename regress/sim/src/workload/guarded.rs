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

//! The files that the lock guards, and the same in each volume.  Each holder reads them all, and an
//! exclusive one then changes them, with several requests pending at once.  check/guarded.rs has the
//! rules.
//!
//! | Path | A mark is | Changes |
//! | --- | --- | --- |
//! | `/journal` | a record | appends |
//! | `/table` | an offset whose byte is set | writes |
//! | `/guarded` | a name in it | creations, renames, removals |

use super::caller::{Caller, attr_of, walk};
use super::files::write;
use super::history::now;
use super::names::{Area, create, mkdir};
use crate::check::file::Run;
use crate::check::guarded::{self, Change, Mark, View};
use crate::client::{Error, Pending, Reply, Result, Tenure};
use crate::random::{below, chance, pick};
use crate::report::count;
use common::fs::{Cookie, FsError, IO_MAX, InodeNo};
use common::msg::{ChannelKind, FsOp, FsRep};
use std::collections::BTreeSet;
use std::iter::once;
use std::path::Path;
use std::sync::{Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A holder that finds this many names creates no more.
const NAMES_MAX: usize = 3;

pub struct GuardedFiles {
    journal: Area,
    table: Area,
    dir: Area,
    history: Mutex<GuardedHistory>,
}

impl GuardedFiles {
    /// Creates them in the directory `top`.
    pub fn create(caller: &Caller, top: &Area) -> Result<GuardedFiles> {
        Ok(GuardedFiles {
            journal: caller.make(top, "journal", create)?,
            table: caller.make(top, "table", create)?,
            dir: caller.make(top, "guarded", mkdir)?,
            history: Mutex::default(),
        })
    }

    /// Whether `path` is one of the files that holders write.
    pub fn has_file(&self, path: &str) -> bool {
        self.journal.path == path || self.table.path == path
    }
}

#[derive(Default)]
struct GuardedHistory {
    changes: Vec<Change>,
    views: Vec<View>,
}

/// A change whose result has not been taken.
struct Unanswered {
    /// Its position in the history.
    number: usize,
    op: FsOp,
    pending: Pending,
    deadline: Instant,
    /// It is a write that fused acknowledges at once, so not even a live program waits for it.
    is_acknowledged: bool,
}

/// The program that runs under one grant of the lock, or of a service.
pub struct Holder<'a> {
    caller: &'a Caller<'a>,
    files: &'a GuardedFiles,
    /// The log index of the grant.
    grant: u64,
    /// The names that it has read.
    names: Vec<Mark>,
    unanswered: Vec<Unanswered>,
}

fn name(mark: Mark) -> Vec<u8> {
    mark.to_string().into()
}

impl Caller<'_> {
    fn read_bytes(&self, ino: InodeNo) -> Result<Vec<u8>> {
        let read = FsOp::Read {
            ino,
            offset: 0,
            size: IO_MAX as u32,
        };
        Ok(self.call_for_data(read)?.1)
    }

    /// Reads all marks, and separately the names among them, without a read barrier.
    fn read_marks(&self, files: &GuardedFiles) -> Result<(BTreeSet<Mark>, Vec<Mark>)> {
        for area in [&files.journal, &files.table, &files.dir] {
            let path = Path::new(&area.path).strip_prefix(&self.client.conf.subtree);
            self.resolve(&path.expect("in the mount").to_string_lossy(), area.ino)?;
        }
        let list = FsOp::Readdir {
            ino: files.dir.ino,
            after: Cookie(0),
            size: 32 << 10,
            plus: false,
        };
        let FsRep::Dirents { entries, .. } = self.call(list)? else {
            fail!("protocol: reply without entries");
        };
        let parse = |name: &[u8]| String::from_utf8_lossy(name).parse::<Mark>().ok();
        let names = Vec::from_iter(entries.iter().filter_map(|entry| parse(&entry.name)));
        let mut marks = BTreeSet::from_iter(names.iter().copied());
        for record in self
            .read_bytes(files.journal.ino)?
            .chunks(size_of::<Mark>())
        {
            let mark = record.try_into().map(Mark::from_le_bytes);
            if !mark.is_ok_and(|mark| marks.insert(mark)) {
                fail!("guarded files: torn or repeated record: {record:?}");
            }
        }
        let table = self.read_bytes(files.table.ino)?;
        marks.extend((0..).zip(table).filter(|it| it.1 != 0).map(|it| it.0));
        Ok((marks, names))
    }

    /// Checks the histories against the final files, after a read barrier.
    pub(super) fn check_guarded_files(&self) -> Result {
        self.call(walk(InodeNo::ROOT, ""))?;
        let layout = self.workload.layout();
        for files in once(&layout.guarded).chain(layout.volumes.values()) {
            let (last, _) = self.read_marks(files)?;
            let history = files.history.lock().unwrap();
            if let Err(report) = guarded::check(&history.changes, &history.views, &last) {
                fail!("guarded files: {}: {report}", files.dir.path);
            }
        }
        Ok(())
    }
}

impl<'a> Holder<'a> {
    /// Reads the files under a lock or service that was granted at the log index `grant`.  The grant
    /// itself must make the changes of earlier holders visible.
    pub fn begin(
        caller: &'a Caller<'a>,
        files: &'a GuardedFiles,
        grant: u64,
    ) -> Result<Holder<'a>> {
        let (marks, names) = caller.read_marks(files)?;
        let holder = Holder {
            caller,
            files,
            grant,
            names,
            unanswered: Vec::new(),
        };
        holder.history().views.push(View {
            client: caller.client.name.clone(),
            grant,
            end: now(),
            marks,
        });
        Ok(holder)
    }

    fn history(&self) -> MutexGuard<'a, GuardedHistory> {
        self.files.history.lock().unwrap()
    }

    /// Draws a change that adds `mark`, or one that only removes a name.  Returns its request and
    /// bytes, and the name that it removes.
    fn draw(&self, history: &GuardedHistory, mark: Mark) -> (FsOp, Vec<u8>, Option<Mark>) {
        let files = self.files;
        let parent = files.dir.ino;
        let is_taken = |old: Mark| history.changes.iter().any(|it| it.removes == Some(old));
        let free = Vec::from_iter(self.names.iter().copied().filter(|old| !is_taken(*old)));
        let old = free.first().copied();
        let run = |len| Run { byte: 1, len };
        match (below(6), old) {
            (0, Some(from)) => {
                let name = name(from);
                (FsOp::Unlink { parent, name }, Vec::new(), old)
            }
            (1, Some(from)) => {
                let rename = FsOp::Rename {
                    parent,
                    name: name(from),
                    new_parent: parent,
                    new_name: name(mark),
                    no_replace: false,
                    exchange: false,
                    whiteout: false,
                };
                (rename, Vec::new(), old)
            }
            (0..=2, _) if free.len() < NAMES_MAX => (create(parent, name(mark)), Vec::new(), None),
            (3, _) => {
                let (op, data) = write(files.table.ino, run(1), mark.into(), false, chance(0.3));
                (op, data, None)
            }
            _ => {
                let record = Vec::from(mark.to_le_bytes());
                let run = run(record.len() as u64);
                let (op, _) = write(files.journal.ino, run, 0, true, chance(0.3));
                (op, record, None)
            }
        }
    }

    /// Begins a random change, unless `tenure` has ended.
    pub fn change(&mut self, tenure: Tenure) {
        self.take_results(|change| change.deadline <= Instant::now());
        let client = &self.caller.client;
        let mut history = self.history();
        let number = history.changes.len();
        let mark = number as Mark;
        let (op, data, removes) = self.draw(&history, mark);
        let channel = match op {
            FsOp::Write { .. } => *pick(&[ChannelKind::Control, ChannelKind::Bulk]),
            _ => ChannelKind::Control,
        };
        let start = now();
        let Some(pending) = client.send_under(tenure, op.clone(), data, channel) else {
            return;
        };
        let text = format!("{}: change {mark}: {op:?}", client.name);
        trace!("{text}, {channel:?} channel, under {tenure:?}");
        history.changes.push(Change {
            text,
            grant: self.grant,
            start,
            adds: (!matches!(op, FsOp::Unlink { .. })).then_some(mark),
            removes,
            is_done: None,
        });
        self.unanswered.push(Unanswered {
            number,
            is_acknowledged: channel == ChannelKind::Control
                && matches!(op, FsOp::Write { sync: false, .. }),
            op,
            pending,
            deadline: Instant::now() + client.conf.timeout,
        });
    }

    /// Waits for the changes that an unlock must follow: those in which the program is blocked,
    /// or has been killed.
    pub fn await_calls(&mut self) {
        self.take_results(|change| !change.is_acknowledged);
    }

    /// Waits for the remaining changes, which are subject to the mount's timeout even if the
    /// program has gone.
    pub fn finish(mut self) {
        self.take_results(|_| false);
        if !self.unanswered.is_empty() {
            count("op: holder ends with changes pending");
        }
        self.take_results(|_| true);
    }

    /// Records the results that have arrived, and waits for the changes that `must_end` selects.
    fn take_results(&mut self, must_end: impl Fn(&Unanswered) -> bool) {
        for change in std::mem::take(&mut self.unanswered) {
            let reply = match change.pending.poll(Duration::ZERO) {
                Some(reply) => reply,
                None if must_end(&change) => {
                    let client = &self.caller.client;
                    client.wait_until(change.pending, change.deadline)
                }
                None => {
                    self.unanswered.push(change);
                    continue;
                }
            };
            self.record(change.number, &change.op, reply);
        }
    }

    fn record(&self, number: usize, op: &FsOp, reply: Reply) {
        let caller = self.caller;
        let result = reply.map(|(reply, _)| reply);
        let outcome = result.as_ref().map(drop);
        trace!("{}: change {number}: {outcome:?}", caller.client.name);
        let is_done = match result.map_err(|e| caller.classify_change(e, op)) {
            Ok(reply) => {
                if matches!(op, FsOp::Create { .. }) {
                    caller.client.release(attr_of(reply).ino);
                }
                count(match caller.holding {
                    Some(_) => "service: change of a volume",
                    None => "op: change of a guarded file",
                });
                Some(true)
            }
            Err(Error::Indeterminate) => None,
            Err(Error::NotExecuted) => Some(false),
            // A write gives up if snapshots keep interrupting it.
            Err(Error::Fs(FsError::Busy)) => Some(false),
            Err(Error::Fs(e)) => caller.unexpected(e, op),
        };
        self.history().changes[number].is_done = is_done;
    }
}
