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

//! Measures the load of this node for dfsctl top.  Each fused counts for its mount, because it
//! answers many requests without raftd.  raftd counts only the requests of dfsctl's file commands.

use super::{Client, FsResult, Mounts};
use crate::env::clock::{sleep, timeout};
use crate::util::Mutex;
use common::fs::InodeNo;
use common::load::{Load, Process, Query, Report, Requester, Subject, Traffic};
use common::msg::{FsRep, RaftdToFused};
use common::snapshot::split_ino;
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Duration;
use tokio::sync::oneshot;

/// The time that a fused gets to answer, beyond that of the query.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct LoadState {
    /// For a fused: the unanswered queries, by their numbers.
    queries: Mutex<BTreeMap<u64, oneshot::Sender<Report>>>,
    /// For a dfsctl: the process ID in its messages.
    pub pid: AtomicU32,
}

impl Mounts {
    /// Counts the requests of all mounts and dfsctl clients for the duration of `query`, for dfsctl
    /// top.  A user, process or inode may have a row for each mount.  The caller must not cancel
    /// this.
    pub async fn measure_load(&self, query: Query) -> Report {
        let window = self.meter.open(query);
        let clients = self.kernel_clients();
        let own = async move {
            sleep(query.length()).await;
            Some(window?.close())
        };
        let mounts = join_all(clients.iter().map(|client| client.measure_load(query)));
        let (own, mounts) = tokio::join!(own, mounts);
        let mut sum = Report::default();
        for report in mounts.into_iter().chain([own]) {
            sum.is_partial |= report.is_none();
            let report = report.unwrap_or_default();
            sum.total.include(&report.total);
            sum.rows.extend(report.rows);
        }
        sum
    }
}

impl Client {
    /// Has this fused count its requests for the duration of `query`, and returns its report with
    /// global inode numbers.  None if it is late.
    async fn measure_load(&self, query: Query) -> Option<Report> {
        let number = self.mounts.next_query.fetch_add(1, Relaxed);
        let (sender, answer) = oneshot::channel();
        self.load.queries.lock().insert(number, sender);
        self.push(&RaftdToFused::MeasureLoad { number, query });
        let answer = timeout(query.length() + ANSWER_TIMEOUT, answer).await;
        self.load.queries.lock().remove(&number);
        let mut report = answer.ok()?.ok()?;
        report.rows.retain_mut(|row| match &mut row.subject {
            // The top directory of a snapshot mount is not in the file system.
            Subject::Inode(ino) if self.conf.snapshots.is_some() => split_ino(*ino).0 != 0,
            Subject::Inode(ino) if *ino == InodeNo::ROOT => {
                let root = self.root();
                *ino = root.unwrap_or_default();
                root.is_some()
            }
            _ => true,
        });
        Some(report)
    }

    /// Passes fused's report to the load query `number`, unless that has timed out.
    pub(super) fn on_load_measured(&self, number: u64, report: Report) {
        if let Some(sender) = self.load.queries.lock().remove(&number) {
            let _ = sender.send(report);
        }
    }

    /// Counts an answered request of a dfsctl, which came with `sent` bytes of file data.
    pub(super) fn count_load(&self, ino: InodeNo, sent: u32, result: &FsResult, took: Duration) {
        let mut bytes = Traffic::default();
        match result {
            Ok(FsRep::Data { len, .. }) => bytes.read = u64::from(*len),
            Ok(_) => bytes.written = u64::from(sent),
            Err(_) => {}
        }
        let from = Requester {
            uid: Some(0),
            process: Some(Process::new(self.load.pid.load(Relaxed), b"dfsctl")),
        };
        let load = Load::of_request(bytes, took);
        self.mounts.meter.record(from, ino, &load);
    }
}
