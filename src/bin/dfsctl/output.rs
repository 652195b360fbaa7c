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

//! The text output of dfsctl: tables and progress lines.  Scripts may parse the tables.
//! Every string from raftd goes through `visible`.

use crate::client::Records;
use Align::{Left, Right};
use common::conf::DEFAULTS;
use common::ctl::describe::Report;
use common::ctl::health::CtlNode;
use common::ctl::hook::CtlHook;
use common::ctl::member::CtlToken;
use common::ctl::snapshot::{CtlSchedule, CtlSnapshot, Period, Utc};
use common::ctl::{
    CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRecovery, CtlRequest, CtlSource, CtlSummary,
    CtlSync, CtlVerified, MemberRole, Role,
};
use common::fatal;
use common::fs::{MinFree, NodeId};
use common::lock::LockRange;
use common::node_name::{NodeName, NodeNames};
use common::snapshot::Grace;
use common::text::is_unprintable;
use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

/// Formats a report as complete lines.  Scripts count the lines of a table, and its
/// fields from both ends, so names and notices appear only `with_names`, which is -N.
pub fn columns(report: Report, records: &Records, with_names: bool) -> String {
    let names = with_names.then_some(&records.names);
    // The names take the room that short addresses leave.
    let longest = records.peers.iter().map(|p| address(&p.addr).len()).max();
    let width = longest.filter(|_| with_names).map_or(21, |n| n.max(7));
    let peers = || node_table(&peer_columns(width), &records.peers, names, |p| p.id);
    match report {
        Report::Peers => peers(),
        Report::Names => table(NAMES, &records.names.0),
        Report::Mounts => table(MOUNTS, &records.mounts),
        Report::Log => match records.log.as_slice() {
            [] => String::new(),
            log => table(LOG_INDEXES, log) + &table(LOG_USAGE, log),
        },
        Report::Quota(_) => table(QUOTAS, &records.quotas),
        Report::MinFree => table(MINFREE, &[records.minfree]),
        Report::Locks => locks(&records.locks, names),
        Report::Hooks => table(HOOKS, &records.hooks),
        Report::Snapshots => snapshots(records),
        Report::Verify => verify(records, with_names),
        Report::Sync => node_table(SYNCS, &records.syncs, names, |s| s.node),
        Report::Tokens => tokens(&records.tokens, names),
        Report::Recoveries => {
            let names = names.filter(|_| !records.recoveries.is_empty());
            let legend = names.and_then(|names| legend(names.0.iter()));
            recoveries(&records.recoveries) + &as_line(legend)
        }
        Report::Discovery => records.sources.iter().map(source).collect(),
        Report::Metrics => records.metrics.iter().map(|l| visible(l) + "\n").collect(),
        Report::Requests => {
            let out = annotated_table(REQUESTS, &records.requests, names, |r| r.wait.node());
            match records.omitted {
                0 => out,
                n => out + &format!("and {n} more\n"),
            }
        }
        // cluster.rs, health.rs, service.rs and top.rs have their own formats.
        Report::Cluster | Report::Health | Report::Load(_) | Report::Services => String::new(),
        Report::Summary => {
            let mut out = records
                .summary
                .as_ref()
                .map(|s| summary(s, names))
                .unwrap_or_default();
            out += &peers();
            if !records.mounts.is_empty() {
                out += &table(MOUNTS, &records.mounts);
            }
            out += &disks_and_alarms(records, names);
            if with_names {
                let notices = notices(records).into_iter();
                out.extend(notices.map(|text| format!("notice: {}\n", visible(text))));
            }
            out
        }
    }
}

/// Formats the first lines of dfsctl status.  "Current" means caught up with the cluster.
fn summary(s: &CtlSummary, names: Option<&NodeNames>) -> String {
    let alarm = s.alarm.as_deref().map(visible);
    let alarm = alarm.map_or(String::new(), |text| format!("alarm: {text}\n"));
    // Before init or join the node has no Raft state worth showing.
    if s.node == NodeId(0) {
        return alarm;
    }
    let mut out = format!("node {}, ", label(s.node, names));
    out += &match (s.role, s.leader) {
        (Role::Unknown, _) => "stopping".into(),
        (Role::Follower | Role::Learner, Some(leader)) => {
            format!("{} of {}", s.role, label(leader, names))
        }
        (role, _) => role.to_string(),
    };
    out += &format!(", term {}, applied {}", s.term, s.applied);
    if !s.quorum {
        out += ", no quorum";
    }
    match (s.current, s.age) {
        (true, _) => {}
        (false, Some(age)) => out += &format!(", not current for {}", duration(age)),
        (false, None) => out += ", not current since its start",
    }
    if s.version < s.newest_version {
        out += &format!(", version {} of {}", s.version, s.newest_version);
    }
    out + "\n" + &alarm
}

/// Formats the last table of dfsctl status: a line for each node, or for each of its alarms.
fn disks_and_alarms(records: &Records, names: Option<&NodeNames>) -> String {
    let mut rows = Vec::new();
    for node in &records.nodes {
        let mut alarms = alarms(records, node);
        if alarms.is_empty() {
            alarms.push(if node.has_reported { "none" } else { "-" });
        }
        rows.extend(alarms.into_iter().map(|alarm| (*node, visible(alarm))));
    }
    if rows.is_empty() {
        String::new()
    } else {
        node_table(NODES, &rows, names, |(n, _)| n.id)
    }
}

/// The alarms of `node` in the reply to dfsctl status.
pub fn alarms<'a>(records: &'a Records, node: &CtlNode) -> Vec<&'a str> {
    let own = records.problems.iter().filter(|p| p.node == Some(node.id));
    own.map(|p| p.text.as_str()).collect()
}

/// The notices about the whole cluster in the reply to dfsctl status.
pub fn notices(records: &Records) -> Vec<&str> {
    let general = records.problems.iter().filter(|p| p.node.is_none());
    general.map(|p| p.text.as_str()).collect()
}

/// Scripts find the line of a member by its leading number, so that is not first here.
const NODES: &[Column<(CtlNode, String)>] = &[
    ("Free", Right(6), |(n, _)| {
        or_dash(n.disk.map(|disk| size(disk.bytes_free)))
    }),
    ("Disk", Right(6), |(n, _)| {
        or_dash(n.disk.map(|disk| size(disk.bytes)))
    }),
    ("Node", Right(5), |(n, _)| n.id.to_string()),
    ("Alarm", Left(0), |(_, alarm)| alarm.clone()),
];

/// The alignment and the least width of a column.
#[derive(Clone, Copy)]
pub enum Align {
    Left(usize),
    Right(usize),
}

/// The heading of a column, its alignment, and the function that formats a record's cell.
pub type Column<T> = (&'static str, Align, fn(&T) -> String);

/// Formats the headings, and a line for each record.  Columns are one space apart, or two where a
/// left-aligned one follows a right-aligned one.
pub fn table<T>(columns: &[Column<T>], records: &[T]) -> String {
    let line = |record: Option<&T>| {
        let mut line = String::new();
        let mut gap = "";
        for (heading, align, cell) in columns {
            let text = record.map_or(heading.to_string(), cell);
            line += &match *align {
                Left(width) => format!("{gap}{text:<width$} "),
                Right(width) => format!("{text:>width$} "),
            };
            gap = if let Right(_) = align { " " } else { "" };
        }
        line.trim_end().to_string() + "\n"
    };
    line(None) + &records.iter().map(Some).map(line).collect::<String>()
}

/// Like `table`.  With `names`, a first column has the name of each record's `node`.
fn node_table<T>(
    columns: &[Column<T>],
    records: &[T],
    names: Option<&NodeNames>,
    node: fn(&T) -> NodeId,
) -> String {
    let text = table(columns, records);
    let Some(names) = names else {
        return text;
    };
    let name = |record: &T| or_dash(names.get(node(record)).map(visible));
    prepend_column("Name", records.iter().map(name), &text)
}

/// Adds a first column to the table `text`.
fn prepend_column(heading: &str, rows: impl Iterator<Item = String>, text: &str) -> String {
    let mut cells = vec![heading.to_string()];
    cells.extend(rows);
    let width = cells.iter().map(String::len).fold(0, usize::max);
    let mut out = String::new();
    for (cell, line) in cells.iter().zip(text.lines()) {
        out += &format!("{cell:<width$} {line}\n");
    }
    out
}

/// Like `table`, for records whose last cell may refer to a `node`.  Its name follows that cell.
fn annotated_table<T>(
    columns: &[Column<T>],
    records: &[T],
    names: Option<&NodeNames>,
    node: fn(&T) -> Option<NodeId>,
) -> String {
    let nodes = std::iter::once(None).chain(records.iter().map(node));
    let mut out = String::new();
    for (line, id) in table(columns, records).lines().zip(nodes) {
        let name = id.map(|id| name_suffix(id, names)).unwrap_or_default();
        out += &format!("{line}{name}\n");
    }
    out
}

/// Such as "3 (web3)", or "3" without a name.
pub fn label(id: NodeId, names: Option<&NodeNames>) -> String {
    format!("{id}{}", name_suffix(id, names))
}

/// Such as " (web3)", to follow a node ID.  It is empty if the node's name is not in `names`.
fn name_suffix(id: NodeId, names: Option<&NodeNames>) -> String {
    let name = names.and_then(|names| names.get(id));
    name.map_or(String::new(), |name| format!(" ({})", visible(name)))
}

/// Such as "names: 1=web1 2=web2".  None if there are no `nodes`.
pub fn legend<'a>(nodes: impl Iterator<Item = &'a NodeName>) -> Option<String> {
    let pairs = Vec::from_iter(nodes.map(|n| format!("{}={}", n.id, visible(&n.name))));
    (!pairs.is_empty()).then(|| format!("names: {}", pairs.join(" ")))
}

fn as_line(text: Option<String>) -> String {
    text.map_or(String::new(), |text| text + "\n")
}

const NAMES: &[Column<NodeName>] = &[
    ("Node", Right(5), |n| n.id.to_string()),
    ("Name", Left(20), |n| visible(&n.name)),
    ("State", Left(0), |n| {
        if n.is_removed { "removed" } else { "member" }.into()
    }),
];

/// The columns of the table of members.  A star marks the leader.
fn peer_columns(address_width: usize) -> [Column<CtlPeer>; 8] {
    [
        ("  Node", Left(6), |p| match p.role {
            Role::Leader => format!("*{:>5}", p.id),
            _ => format!(" {:>5}", p.id),
        }),
        ("Address", Left(address_width), |p| {
            visible(&address(&p.addr))
        }),
        ("Role", Left(9), |p| match (p.role, p.member) {
            (Role::Follower, Some(MemberRole::Witness)) => MemberRole::Witness.to_string(),
            (role, _) => role.to_string(),
        }),
        ("Match", Right(8), |p| or_dash(p.matched)),
        ("Lag", Right(6), |p| or_dash(p.lag)),
        ("RTT", Right(5), |p| milliseconds(p.round_trip)),
        ("Up/Down", Right(8), |p| duration(p.since)),
        ("State", Left(0), |p| p.state.to_string()),
    ]
}

/// Omits the port if it is the default.
fn address(addr: &str) -> String {
    match addr.parse::<SocketAddr>() {
        Ok(addr) if addr.port() == DEFAULTS.port => addr.ip().to_string(),
        _ => addr.into(),
    }
}

fn milliseconds(microseconds: Option<u64>) -> String {
    match microseconds {
        None => "-".into(),
        Some(us) if us < 9950 => format!("{:.1}", us as f64 / 1e3),
        Some(us) => format!("{:.0}", us as f64 / 1e3),
    }
}

pub fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".into(), |value| value.to_string())
}

const MOUNTS: &[Column<CtlMount>] = &[
    ("Mount", Left(20), |m| visible(&m.point)),
    ("Subtree", Left(16), |m| visible(&m.subtree)),
    ("Mode", Left(4), |m| {
        if m.read_only { "ro" } else { "rw" }.into()
    }),
    ("Open", Right(5), |m| m.open.to_string()),
    ("State", Left(0), |m| m.state.to_string()),
];

const HOOKS: &[Column<CtlHook>] = &[
    ("Hook", Left(20), |h| visible(&h.name)),
    ("On", Left(6), |h| h.event.to_string()),
    ("Runs", Right(7), |h| h.runs.to_string()),
    ("Failed", Right(7), |h| h.failures.to_string()),
    ("Last", Right(8), |h| or_dash(h.age.map(duration))),
    ("Result", Left(9), |h| or_dash(h.result)),
    ("State", Left(0), |h| h.state.to_string()),
];

/// Formats the snapshots, their total, and each schedule as the command that sets it.
fn snapshots(records: &Records) -> String {
    let names = records.snapshots.iter().map(|s| s.name.len());
    let width = names.fold(22, usize::max);
    let columns: &[Column<CtlSnapshot>] = &[
        ("Snapshot", Left(width), |s| visible(&s.name)),
        ("Time", Left(20), |s| Utc(s.time).to_string()),
        ("Index", Right(10), |s| s.index.to_string()),
        // Not rounded, so that the column adds up.
        ("Kept", Right(13), |s| s.kept_bytes.to_string()),
        ("State", Left(0), |s| s.state.to_string()),
    ];
    let total = records.snapshot_totals.unwrap_or_default().kept_bytes;
    let total = format!("{:width$} {total:>45}\n", "total:");
    let schedules: String = records.schedules.iter().map(schedule).collect();
    table(columns, &records.snapshots) + &total + &schedules
}

/// Formats a snapshot schedule in the words of the command that sets it, without a default grace.
fn schedule(s: &CtlSchedule) -> String {
    let grace = match s.grace {
        Grace::DEFAULT => String::new(),
        Grace::Seconds(seconds) => format!(" grace {}", Period(seconds)),
        Grace::Never => " grace never".into(),
    };
    let period = Period(s.period);
    format!("schedule: every {period} keep {}{grace}\n", s.keep)
}

const QUOTAS: &[Column<CtlQuota>] = &[
    ("Directory", Left(32), |q| visible(&q.path)),
    ("Used", Right(6), |q| size(q.used_bytes)),
    ("Limit", Right(6), |q| {
        or_dash(limit(q.limit_bytes).map(size))
    }),
    ("Inodes", Right(10), |q| q.used_inodes.to_string()),
    ("Limit", Right(10), |q| or_dash(limit(q.limit_inodes))),
    ("State", Left(0), |q| {
        if q.counting { "counting" } else { "" }.into()
    }),
];

const MINFREE: &[Column<MinFree>] = &[
    ("Space", Right(6), |m| size(m.bytes)),
    ("Inodes", Right(10), |m| m.inodes.to_string()),
];

/// A quota limit, of which 0 means none.
pub fn limit(n: u64) -> Option<u64> {
    (n != 0).then_some(n)
}

const LOCKS: &[Column<CtlLock>] = &[
    ("Number", Right(10), |l| l.id.to_string()),
    ("Inode", Right(10), |l| l.ino.to_string()),
    ("Node", Right(5), |l| l.node.to_string()),
    ("Pid", Right(7), |l| l.pid.to_string()),
    ("Kind", Left(9), |l| l.kind.name().into()),
    ("Bytes", Left(21), |l| match l.range.end {
        end if end >= LockRange::WHOLE.end => format!("{}-", l.range.start),
        end => format!("{}-{end}", l.range.start),
    }),
    ("State", Left(5), |l| {
        if l.held { "held" } else { "waits" }.into()
    }),
];
const LOCK_FILE: Column<CtlLock> = ("File", Left(0), |l| {
    l.path.as_deref().map(visible).unwrap_or_default()
});

/// The table has a column for files only if a lock names one, so that it is otherwise unchanged.
fn locks(locks: &[CtlLock], names: Option<&NodeNames>) -> String {
    let mut columns = LOCKS.to_vec();
    if locks.iter().any(|lock| lock.path.is_some()) {
        columns.push(LOCK_FILE);
    }
    node_table(&columns, locks, names, |l| l.node)
}

const REQUESTS: &[Column<CtlRequest>] = &[
    ("Mount", Left(20), |r| visible(&r.mount)),
    ("Operation", Left(11), |r| visible(&r.operation)),
    ("Inode", Right(10), |r| r.ino.to_string()),
    ("Uid", Right(6), |r| or_dash(r.uid)),
    ("Seconds", Right(8), |r| {
        format!("{:.3}", r.millis as f64 / 1e3)
    }),
    ("Waits for", Left(0), |r| r.wait.to_string()),
];

/// Describes in one line the progress of copying all data to a node.
pub fn progress(s: &CtlSync) -> String {
    if s.all_files == 0 {
        return "copying metadata".into();
    }
    let files = s.files;
    let all = s.all_files;
    let done = size(s.bytes);
    let of = size(s.all_bytes);
    let rate = size(rate(s));
    let left = time_left(s);
    format!("{files} of {all} files, {done} of {of}, {rate}/s, {left} left")
}

/// The average bytes per second so far.
fn rate(s: &CtlSync) -> u64 {
    s.bytes / s.seconds.max(1)
}

/// Formats the time remaining at the average rate.
fn time_left(s: &CtlSync) -> String {
    let seconds = s.all_bytes.saturating_sub(s.bytes).checked_div(rate(s));
    or_dash(seconds.map(duration))
}

const SYNCS: &[Column<CtlSync>] = &[
    ("Node", Right(5), |s| s.node.to_string()),
    ("Files", Right(10), |s| s.files.to_string()),
    ("Of", Right(10), |s| s.all_files.to_string()),
    ("Bytes", Right(6), |s| size(s.bytes)),
    ("Of", Right(6), |s| size(s.all_bytes)),
    ("Rate", Right(6), |s| size(rate(s))),
    ("Left", Right(9), time_left),
];

const TOKENS: &[Column<CtlToken>] = &[
    ("ID", Left(16), |t| visible(&t.id)),
    ("Expires", Right(9), |t| {
        let now = UNIX_EPOCH.elapsed().map_or(0, |now| now.as_secs());
        duration((t.expires.max(0) as u64).saturating_sub(now))
    }),
    ("Replaces", Right(9), |t| or_dash(t.replaces)),
];

/// With `names`, a first column has the issuer of each token.
fn tokens(tokens: &[CtlToken], names: Option<&NodeNames>) -> String {
    let text = annotated_table(TOKENS, tokens, names, |t| t.replaces);
    let issuer = |t: &CtlToken| or_dash(t.issuer.map(|id| label(id, names)));
    match names {
        Some(_) => prepend_column("Issuer", tokens.iter().map(issuer), &text),
        None => text,
    }
}

/// Formats a line for each past use of dfsctl recover, with the nodes that it has left out.
fn recoveries(recoveries: &[CtlRecovery]) -> String {
    let now = UNIX_EPOCH.elapsed().map_or(0, |now| now.as_secs());
    let line = |r: &CtlRecovery| {
        let ago = duration(now.saturating_sub(r.time.max(0) as u64));
        let node = r.node;
        let index = r.index;
        let lost = nodes(&r.lost);
        let without = if lost.is_empty() {
            ""
        } else {
            ", without node "
        };
        format!(
            "{ago} ago node {node} was recovered as a one-node cluster at entry {index}{without}{lost}\n"
        )
    };
    recoveries.iter().map(line).collect()
}

/// Formats one discovery source, with the peer addresses that it has found or its error.
fn source(s: &CtlSource) -> String {
    let mut out = visible(&s.source) + ":";
    for addr in &s.found {
        out += &format!(" {}", address(&addr.to_string()));
    }
    match &s.error {
        Some(error) => out += &format!(" ({})", visible(error)),
        None if s.found.is_empty() => out += " nothing",
        None => {}
    }
    out + "\n"
}

/// Formats the result of comparing the nodes' data: each difference, what was skipped, and a total.
fn verify(records: &Records, with_names: bool) -> String {
    let mut out = String::new();
    for (d, path) in &records.differing {
        out += &format!("node {}: {}\n", nodes(&d.nodes), visible(&d.what));
        if let Some(path) = path {
            out += &format!("    {}\n", visible(path));
        }
    }
    let Some(v) = &records.verified else {
        return out;
    };
    if !v.missing.is_empty() {
        out += &format!("node {}: not compared\n", nodes(&v.missing));
    }
    if v.changing > 0 {
        let count = v.changing;
        out += &format!("{count} skipped: kept changing during the comparison\n");
    }
    if with_names {
        out += &as_line(legend(records.names.members()));
    }
    let differing = match records.differing.len() {
        0 => "nothing differs".into(),
        1 => "1 difference".into(),
        n => format!("{n} differences"),
    };
    let incomplete = if v.complete { "" } else { ", incomplete" };
    out + &format!("{}: {differing}{incomplete}\n", verify_progress(v))
}

/// Says how much dfsctl verify has compared, for its progress line and its last line.
pub fn verify_progress(v: &CtlVerified) -> String {
    let nodes = nodes(&v.nodes);
    let records = v.records;
    let bytes = size(v.bytes);
    format!("node {nodes}: {records} records and {bytes} compared")
}

fn nodes(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    nodes.join(", ")
}

const LOG_INDEXES: &[Column<CtlLog>] = &[
    ("First", Right(10), |l| l.first.to_string()),
    ("Last", Right(10), |l| l.last.to_string()),
    ("Flushed", Right(10), |l| l.flushed.to_string()),
    ("Committed", Right(10), |l| l.committed.to_string()),
    ("Applied", Right(10), |l| l.applied.to_string()),
    ("Checkpoint", Right(10), |l| l.checkpoint.to_string()),
    ("Floor", Right(10), |l| l.floor.to_string()),
];

const LOG_USAGE: &[Column<CtlLog>] = &[
    ("Segments", Right(10), |l| l.segments.to_string()),
    ("Spare", Right(10), |l| l.spare.to_string()),
    ("Bytes", Right(10), |l| size(l.bytes)),
    ("Limit", Right(10), |l| size(l.limit)),
    ("Groups", Right(10), |l| l.groups.to_string()),
    ("Flushes", Right(10), |l| l.flushes.to_string()),
    ("Written", Right(10), |l| size(l.written)),
];

/// Formats a size with at most three digits and a unit.
pub fn size(bytes: u64) -> String {
    let mut unit = 0;
    let mut rest = bytes as f64;
    while rest >= 999.5 && unit < 6 {
        rest /= 1024.0;
        unit += 1;
    }
    let suffix = ["B", "K", "M", "G", "T", "P", "E"][unit];
    let decimals = if unit > 0 && rest < 9.95 { 1 } else { 0 };
    format!("{rest:.decimals$}{suffix}")
}

/// Formats a number with its noun, such as "1 file" or "2 files".
pub fn count(number: u64, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats seconds as 02:14:07, 1d03h22m or 01w2d03h.
pub fn duration(seconds: u64) -> String {
    let sec = seconds % 60;
    let min = seconds / 60 % 60;
    let hour = seconds / 3600 % 24;
    match (seconds / (7 * 86400), seconds / 86400 % 7) {
        (0, 0) => format!("{hour:02}:{min:02}:{sec:02}"),
        (0, day) => format!("{day}d{hour:02}h{min:02}m"),
        (week, day) => format!("{week:02}w{day}d{hour:02}h"),
    }
}

/// Escapes the whole of `text` if a terminal could act on any of it.
pub fn visible(text: &str) -> String {
    if text.chars().any(is_unprintable) {
        text.escape_default().to_string()
    } else {
        text.into()
    }
}

/// Shows a progress line in place of the previous one, if stderr is a terminal.
pub fn show_progress(text: &str) {
    let mut err = io::stderr();
    if err.is_terminal() {
        let _ = write!(err, "\r\x1b[K{text}");
    }
}

/// Writes to stdout.  A closed pipe, as with head(1), is not an error.
pub fn print(text: &str) {
    let mut out = io::stdout().lock();
    match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => fatal!(e, "stdout"),
        _ => (),
    }
}
