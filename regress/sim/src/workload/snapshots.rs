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

//! Takes, schedules, reads and drops snapshots.
//!
//! All reads of a snapshot must be equal.  The first also enters the history, as a read of each
//! object during the command that took the snapshot.

use super::caller::Caller;
use super::files::object;
use super::history::now;
use super::{DFSCTL_TIMEOUT, Workload, locks};
use crate::check::Moment;
use crate::check::directory::{DirOp, Outcome, TOP};
use crate::check::file::{File, FileOp};
use crate::check::linearize::Event;
use crate::client::{Error, Result};
use crate::ctl;
use crate::host::Host;
use crate::random::{below, pick, range};
use crate::report::count;
use common::ctl::snapshot::SnapshotState;
use common::ctl::{CtlRep, CtlReq, CtlResult};
use common::fs::{Attr, InodeNo};
use common::msg::{FsOp, FsRep};
use common::snapshot::{OpenSnapshot, OpenedSnapshot, Schedule, TreePage, decode, split_ino};
use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

/// The period of the schedule, in seconds.
const PERIOD: u64 = 2;

/// The attributes and data of each path.
pub type Contents = BTreeMap<String, (Attr, File)>;

/// The start of a command, and its end if it has succeeded.
type Interval = (Moment, Option<Moment>);

#[derive(Default)]
pub struct Snapshots {
    /// The commands for each name.  No name is taken twice.
    takes: BTreeMap<String, Interval>,
    drops: BTreeMap<String, Interval>,
    /// The first read of each snapshot, by its log index.
    contents: BTreeMap<u64, Arc<Contents>>,
}

/// Runs a command, and returns when it succeeded.
fn command(host: &Host, request: CtlReq, counter: &str) -> Result<Moment> {
    let replies = ctl::request(host, request, DFSCTL_TIMEOUT).unwrap_or_default();
    if replies.last() != Some(&CtlRep::Result(CtlResult::Ok)) {
        return Err(Error::Indeterminate);
    }
    count(counter);
    Ok(now())
}

impl Workload {
    fn snapshots(&self) -> MutexGuard<'_, Snapshots> {
        self.snapshots.lock().unwrap()
    }

    /// Runs a random snapshot command.
    pub(super) fn use_snapshots(&self, host: &Arc<Host>) -> Result {
        let names = self.list_snapshots(host)?;
        match below(18) {
            10.. => self.dfsctl(host, |caller| caller.restore(&names)),
            0 => {
                let period = PERIOD;
                let keep = range(0..=2) as u32;
                let request = CtlReq::SetSchedule(Schedule { period, keep }, None);
                command(host, request, "op: snapshot schedule").map(drop)
            }
            1 => self.dfsctl(host, |caller| caller.read_snapshot(OpenSnapshot::Temporary)),
            _ if names.len() as u64 <= below(3) => self.take_snapshot(host),
            2..=4 => self.drop_snapshot(host, pick(&names).clone()),
            _ => {
                let which = OpenSnapshot::Existing(pick(&names).clone());
                self.dfsctl(host, |caller| caller.read_snapshot(which))
            }
        }
    }

    /// Takes a snapshot or drops one, so that there are seldom more than two.
    pub(super) fn take_or_drop_snapshot(&self, host: &Host) -> Result {
        match self.list_snapshots(host)? {
            names if names.len() as u64 <= below(2) => self.take_snapshot(host),
            names => self.drop_snapshot(host, pick(&names).clone()),
        }
    }

    /// Ends the schedule, and drops all snapshots.
    pub(super) fn drop_snapshots(&self, host: &Host) -> Result {
        let request = CtlReq::SetSchedule(
            Schedule {
                period: PERIOD,
                keep: 0,
            },
            None,
        );
        let replies = ctl::request(host, CtlReq::ShowSnapshots, DFSCTL_TIMEOUT);
        let replies = replies.or(Err(Error::NotExecuted))?;
        if replies.iter().any(|r| matches!(r, CtlRep::Schedule(_))) {
            command(host, request, "op: snapshot schedule")?;
        }
        let mut names = self.list_snapshots(host)?.into_iter();
        names.try_for_each(|name| self.drop_snapshot(host, name))
    }

    fn take_snapshot(&self, host: &Host) -> Result {
        let name = format!("s{}", self.unique());
        let start = now();
        self.snapshots().takes.insert(name.clone(), (start, None));
        let end = command(
            host,
            CtlReq::TakeSnapshot(name.clone()),
            "op: snapshot take",
        )?;
        self.snapshots().takes.insert(name, (start, Some(end)));
        Ok(())
    }

    fn drop_snapshot(&self, host: &Host, name: String) -> Result {
        let start = now();
        self.snapshots()
            .drops
            .entry(name.clone())
            .or_insert((start, None));
        let end = command(
            host,
            CtlReq::DropSnapshot(name.clone()),
            "op: snapshot drop",
        )?;
        self.snapshots().drops.insert(name, (start, Some(end)));
        Ok(())
    }

    /// Lists the snapshots, and checks the list against the commands that have succeeded.
    fn list_snapshots(&self, host: &Host) -> Result<Vec<String>> {
        let start = now();
        let mut names = Vec::new();
        let replies = ctl::request(host, CtlReq::ShowSnapshots, DFSCTL_TIMEOUT);
        for reply in replies.or(Err(Error::NotExecuted))? {
            match reply {
                CtlRep::Snapshot(snapshot) => match snapshot.state {
                    SnapshotState::Ready | SnapshotState::InUse | SnapshotState::Held => {
                        names.push(snapshot.name)
                    }
                    SnapshotState::Temporary | SnapshotState::Dropping => {}
                },
                CtlRep::Schedule(_) | CtlRep::SnapshotTotals(_) | CtlRep::End => {}
                // An error, or the warning that the node is not current.
                _ => return Err(Error::NotExecuted),
            }
        }
        let is_complete = |(_, end): &Interval| end.is_some_and(|end| end < start);
        let snapshots = self.snapshots();
        for (name, take) in &snapshots.takes {
            let problem = match (names.contains(name), snapshots.drops.get(name)) {
                (false, None) if is_complete(take) => "missing",
                (true, Some(drop)) if is_complete(drop) => "listed after its drop",
                _ => continue,
            };
            fail!("snapshot: {problem}: host{}: {name}", host.index);
        }
        Ok(names)
    }

    /// Reads the snapshots that commands have taken.
    pub(super) fn read_snapshots(&self, host: &Arc<Host>) -> Result {
        for name in self.list_snapshots(host)? {
            if self.snapshots().takes.contains_key(&name) {
                self.dfsctl(host, |caller| {
                    caller.read_snapshot(OpenSnapshot::Existing(name))
                })?;
            }
        }
        Ok(())
    }
}

impl Caller<'_> {
    fn read_snapshot(&mut self, which: OpenSnapshot) -> Result {
        self.open_snapshot(which).map(drop)
    }

    /// Reads and checks a snapshot, which stays pinned.
    pub(super) fn open_snapshot(
        &mut self,
        which: OpenSnapshot,
    ) -> Result<(OpenedSnapshot, Arc<Contents>)> {
        let start = now();
        let FsRep::Snapshot(snapshot) = self.call(FsOp::OpenSnapshot(which.clone()))? else {
            fail!("protocol: reply without a snapshot");
        };
        let opened = now();
        let name = &snapshot.name;
        let mut contents = Contents::new();
        self.read_directory(snapshot.root, "", &mut contents)?;
        count("op: snapshot read");
        let contents = Arc::new(contents);
        let mut snapshots = self.workload.snapshots();
        let first = snapshots
            .contents
            .entry(snapshot.index)
            .or_insert(contents.clone())
            .clone();
        let take = match which {
            OpenSnapshot::Temporary => Some((start, None)),
            _ => snapshots.takes.get(name).copied(),
        };
        drop(snapshots);
        for path in first.keys().chain(contents.keys()) {
            let client = &self.client.name;
            let was = first.get(path);
            let is = contents.get(path);
            if was != is {
                fail!("snapshot: changed: {client}: {name}: {path}\n  was {was:?}\n  is {is:?}");
            }
        }
        if let Some((start, end)) = take.filter(|_| Arc::ptr_eq(&first, &contents)) {
            self.record_snapshot(name, &contents, (start, end.or(Some(opened))));
        }
        Ok((*snapshot, contents))
    }

    fn read_directory(&self, dir: InodeNo, path: &str, contents: &mut Contents) -> Result {
        let mut next = Some(Vec::new());
        while let Some(after) = next {
            let with_data = true;
            let (_, page) = self.call_for_data(FsOp::ListTree {
                dir,
                after,
                with_data,
            })?;
            let page: TreePage = decode(&page).expect("tree page");
            for entry in page.entries {
                let path = format!("{path}/{}", String::from_utf8_lossy(&entry.name));
                let file = entry.file.map_err(|e| self.classify(Error::Fs(e), &path))?;
                let mut data = File::from_bytes(&file.data);
                if file.attr.is_dir() {
                    self.read_directory(file.attr.ino, &path, contents)?;
                } else if file.data.len() as u64 != file.attr.size {
                    data = self.read_data(file.attr.ino)?;
                }
                contents.insert(path, (file.attr, data));
            }
            next = page.next;
        }
        Ok(())
    }

    fn record_snapshot(&mut self, name: &str, contents: &Contents, take: Interval) {
        fn event<Op>(name: &str, (start, end): Interval, op: Op) -> Event<Op> {
            let client = format!("snapshot {name}");
            let after = None;
            Event {
                client,
                start,
                end,
                after,
                op,
            }
        }
        let live = |attr: &Attr| split_ino(attr.ino).1;
        // These files have no history of the usual kind.
        let layout = self.workload.layout();
        let is_under_lock = |path: &str| {
            let mut guarded = layout.volumes.values().chain([&layout.guarded]);
            path == locks::PATH || guarded.any(|files| files.has_file(path))
        };
        for (path, (attr, data)) in contents {
            if attr.is_file() && !is_under_lock(path) {
                let read = event(name, take, FileOp::Read(data.clone()));
                self.history.files.push(object(live(attr)), read);
            }
        }
        for area in self.workload.layout().areas() {
            let entries = contents.iter().filter_map(|(path, (attr, _))| {
                let name = path.strip_prefix(&area.object())?.parse().ok()?;
                Some((name, live(attr).0))
            });
            let list = (DirOp::List(TOP), Outcome::Entries(entries.collect()));
            self.history
                .trees
                .push(area.object(), event(name, take, list));
        }
    }
}
