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

//! Counts the rare paths that raftd takes, from its log and its metrics, and keeps the log
//! events that the checkers need.

use crate::{report, time};
use common::ctl::member::APPLY_STOPPED;
use common::fs::NodeId;
use raftd::metrics;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::time::Duration;

const LOSS: &str = "acknowledged changes: not committed";

pub const EARLY_COMMIT: &str = "raftd: early commit";
pub const OUTDATED_OFFER: &str = "raftd: outdated offer of an early commit";
pub const NON_LEADER_OFFER: &str = "raftd: offer of a node that does not lead";

/// A part of a log line, and the path that it shows.
const PATHS: &[(&str, &str)] = &[
    ("leader, term", "election won"),
    ("declining leadership", "leadership declined"),
    ("checkpoint Some", "checkpoint"),
    ("purge up to", "log compaction"),
    ("database compacted", "database compaction"),
    ("resync: complete", "resync"),
    ("the new copy is whole", "old copy replaced"),
    (
        "no room to keep the old copy: continuing",
        "old copy given up",
    ),
    ("resync: abandoned", "old copy restored"),
    (": repaired", "block repair"),
    ("log or metadata are lost", "rejoin after damage"),
    ("presumed dead: releasing", "session eviction"),
    ("releasing its locks", "lock expiry"),
    ("loss of locks: confirmed", "loss of locks confirmed"),
    ("revoking its delegation", "delegation revoked"),
    (LOSS, "uncommitted changes lost"),
    ("joining from", "member added"),
    ("promoted to voter", "member promoted"),
    ("no longer a voter", "member demoted"),
    ("has left", "member removed"),
    ("replacement complete", "member replaced"),
    ("apply resumed", "apply stalled"),
    ("wal: space available", "log stalled"),
    ("waiting for its queue", "request behind a queue"),
    ("delaying its writer", "back pressure"),
    ("proposal postponed", "proposal postponed"),
    ("committing entry", "early commit"),
    ("the offer is outdated", "outdated offer of an early commit"),
    ("fatal in", "fatal exit"),
];

/// The time and node ID of each session eviction.
static EVICTIONS: Mutex<Vec<(Duration, NodeId)>> = Mutex::new(Vec::new());

/// The start time and host of each rejoin after damage.
static REJOINS: Mutex<Vec<(Duration, usize)>> = Mutex::new(Vec::new());

/// The time from a host's report of lost locks until it has confirmed the loss.
struct LockLoss {
    host: usize,
    reported: Duration,
    confirmed: Option<Duration>,
}

static LOCK_LOSSES: Mutex<Vec<LockLoss>> = Mutex::new(Vec::new());

/// Parts of the log lines in which raftd reports a damaged data directory.
const DAMAGE: &[&str] = &[
    "log or metadata are lost",
    "corrupt",
    "damaged",
    "wrong checksum",
    "checksum mismatch",
];

/// The first such line of each host.
static DAMAGE_REPORTS: Mutex<BTreeMap<usize, String>> = Mutex::new(BTreeMap::new());

/// The hosts that have reported the loss of changes that an "ahead" mount had acknowledged.
static LOSSES: Mutex<BTreeSet<usize>> = Mutex::new(BTreeSet::new());

/// The first line in which each host has reported that apply has stopped.
static APPLY_STOPS: Mutex<BTreeMap<usize, String>> = Mutex::new(BTreeMap::new());

/// The hosts that have reported a full disk.
static SHORTAGES: Mutex<BTreeSet<usize>> = Mutex::new(BTreeSet::new());

/// The lines of each host about resyncs, until they are taken.
static RESYNC_LINES: Mutex<BTreeMap<usize, Vec<String>>> = Mutex::new(BTreeMap::new());

pub fn take_resync_lines(host: usize) -> Vec<String> {
    let lines = RESYNC_LINES.lock().unwrap().remove(&host);
    lines.unwrap_or_default()
}

pub fn has_lacked_space(host: usize) -> bool {
    SHORTAGES.lock().unwrap().contains(&host)
}

pub fn apply_stop(host: usize) -> Option<String> {
    APPLY_STOPS.lock().unwrap().get(&host).cloned()
}

pub fn has_lost_changes(host: usize) -> bool {
    LOSSES.lock().unwrap().contains(&host)
}

pub fn damage_report(host: usize) -> Option<String> {
    DAMAGE_REPORTS.lock().unwrap().get(&host).cloned()
}

pub fn has_rejoined_since(host: usize, time: Duration) -> bool {
    let rejoins = REJOINS.lock().unwrap();
    rejoins.iter().any(|&(at, of)| of == host && at >= time)
}

pub fn evicted_since(time: Duration) -> Vec<NodeId> {
    let evictions = EVICTIONS.lock().unwrap();
    let recent = evictions.iter().filter(|(at, _)| *at >= time);
    recent.map(|(_, node)| *node).collect()
}

/// When `host` reported each loss of locks that it had not confirmed before `time`.
pub fn lock_losses_since(host: usize, time: Duration) -> Vec<Duration> {
    let losses = LOCK_LOSSES.lock().unwrap();
    let is_recent = |loss: &&LockLoss| loss.confirmed.is_none_or(|at| at >= time);
    let own = losses.iter().filter(|loss| loss.host == host);
    own.filter(is_recent).map(|loss| loss.reported).collect()
}

pub fn note_log_line(host: usize, line: &str) {
    if line.contains("resync") {
        let mut lines = RESYNC_LINES.lock().unwrap();
        lines.entry(host).or_default().push(line.into());
    }
    if line.contains("loss of locks: reported") {
        LOCK_LOSSES.lock().unwrap().push(LockLoss {
            host,
            reported: time::now(),
            confirmed: None,
        });
    }
    if line.contains("loss of locks: confirmed") {
        let mut losses = LOCK_LOSSES.lock().unwrap();
        for loss in losses.iter_mut().filter(|loss| loss.host == host) {
            loss.confirmed.get_or_insert(time::now());
        }
    }
    if DAMAGE.iter().any(|text| line.contains(text)) && !line.contains("corrupt on the peer") {
        let mut reports = DAMAGE_REPORTS.lock().unwrap();
        reports.entry(host).or_insert_with(|| line.into());
    }
    if line.contains("log or metadata are lost") {
        REJOINS.lock().unwrap().push((time::now(), host));
    }
    if line.contains(APPLY_STOPPED) {
        let mut stops = APPLY_STOPS.lock().unwrap();
        stops.entry(host).or_insert_with(|| line.into());
    }
    if line.contains("No space left") || line.contains("disk full") {
        SHORTAGES.lock().unwrap().insert(host);
    }
    if line.contains("early commit: sender is not the leader") {
        report::count(NON_LEADER_OFFER);
    }
    if line.contains(LOSS) {
        LOSSES.lock().unwrap().insert(host);
    }
    if let Some((subject, _)) = line.split_once(": presumed dead: releasing") {
        let id = subject.rsplit(' ').next().and_then(|id| id.parse().ok());
        let eviction = (time::now(), NodeId(id.expect("node ID")));
        EVICTIONS.lock().unwrap().push(eviction);
    }
    for (_, path) in PATHS.iter().filter(|(text, _)| line.contains(text)) {
        report::count(&format!("raftd: {path}"));
    }
}

/// Call it at the end of a run.  The metrics are statics, so they sum up all nodes.
pub fn collect() {
    for (_, path) in PATHS {
        report::add(&format!("raftd: {path}"), 0);
    }
    for (name, histogram) in [
        ("raftd: recall", &metrics::RECALL),
        ("raftd: commit", &metrics::COMMIT),
    ] {
        report::add(name, histogram.counts().buckets.iter().sum());
    }
}
