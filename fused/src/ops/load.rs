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

//! Serves the queries of dfsctl top, and finds the user and the process behind a request.
//!
//! Both kernels send the ID of a thread.  Its process is looked up when the request arrives, because
//! it may have exited by the end of the query.  On OpenBSD another thread does that (process_table.rs),
//! and until it has, the thread counts as a process without a name.

use super::Ops;
use super::process_table::{ProcessTable, RECENT};
use crate::state::latency::METER;
use crate::util::lock;
use common::fs::Fh;
use common::load::{Process, Query, Report, Requester, Subject};
use common::msg::{FusedToRaftd, Kernel};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread;
use std::time::Instant;

/// The command of a thread whose process is not known yet.  No file can have that name.
const UNNAMED: &[u8] = b"/";

/// The process of each thread that was looked up since the given time.
type RecentProcesses = (Instant, BTreeMap<u32, Option<Process>>);

static PROCESSES: Mutex<Option<RecentProcesses>> = Mutex::new(None);

impl Ops {
    /// Answers MeasureLoad from a new thread.  Without a window or a thread there is no answer, and
    /// raftd marks its report as partial.
    pub(super) fn measure_load(&self, number: u64, query: Query) {
        let Some(window) = METER.open(query) else {
            return;
        };
        let control = self.control.clone();
        let table = self.process_table.clone();
        let _ = thread::Builder::new().name("load".into()).spawn(move || {
            thread::sleep(query.length());
            let mut report = window.close();
            name_threads(&mut report, &table);
            if !METER.is_watched() {
                table.forget_processes();
            }
            control.send(&FusedToRaftd::Load { number, report });
        });
    }

    /// The origin of a request with these IDs in its header.  Linux sends thread 0, and user 0 or
    /// none, with writeback and RELEASE.  Those count for the user who has opened `fh`.
    pub fn requester(&self, thread: u32, uid: Option<u32>, fh: Option<Fh>) -> Requester {
        if thread == 0 {
            let opener = fh.and_then(|fh| lock(&self.state).handles.user(fh));
            let uid = uid.filter(|uid| *uid != 0).or(opener).filter(is_known);
            return Requester { uid, process: None };
        }
        let uid = uid.unwrap_or_else(|| self.recent_cred(thread).uid);
        Requester {
            uid: Some(uid).filter(is_known),
            process: self.recent_process(thread, uid),
        }
    }

    /// The process to which `thread` belongs, from a cache that is refreshed after `RECENT`.  On
    /// OpenBSD another thread looks it up, and an unnamed placeholder stands in until then.
    fn recent_process(&self, thread: u32, uid: u32) -> Option<Process> {
        if self.kernel == Kernel::OpenBsd {
            let known = self.process_table.process(thread, uid);
            return Some(known.unwrap_or_else(|| Process::new(thread, UNNAMED)));
        }
        let mut recent = lock(&PROCESSES);
        recent.take_if(|(since, _)| since.elapsed() > RECENT);
        let (_, known) = recent.get_or_insert_with(|| (Instant::now(), BTreeMap::new()));
        let look_up = || self.processes.as_ref()?.process(thread);
        *known.entry(thread).or_insert_with(look_up)
    }
}

/// Replaces the placeholders in `report`, for threads whose process was unknown when they were
/// counted, by their processes.  raftd adds up the rows that are then equal.
fn name_threads(report: &mut Report, table: &ProcessTable) {
    for row in &mut report.rows {
        if let Subject::Process(Requester { process, .. }) = &mut row.subject
            && let Some(thread) = process.filter(|it| it.command() == UNNAMED)
        {
            *process = table.known_process(thread.pid);
        }
    }
}

fn is_known(uid: &u32) -> bool {
    *uid != super::cred::UNKNOWN.uid
}
