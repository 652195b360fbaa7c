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
use common::conf::DEFAULTS;
use common::ctl::{
    CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRecovery, CtlReq, CtlSource, CtlSummary,
    CtlSync, CtlVerified, MemberRole, Role,
};
use common::fatal;
use common::fs::NodeId;
use common::lock::LockRange;
use common::text::is_unprintable;
use std::fmt;
use std::io::{self, IsTerminal, Write};
use std::net::SocketAddr;
use std::time::UNIX_EPOCH;

/// Formats the reply to `req` as complete lines.
pub fn columns(req: &CtlReq, records: &Records) -> String {
    match req {
        CtlReq::ShowPeers => peers(&records.peers),
        CtlReq::ShowMounts => mounts(&records.mounts),
        CtlReq::ShowLog => records.log.as_ref().map(log).unwrap_or_default(),
        CtlReq::ShowQuota(_) => quotas(&records.quotas),
        CtlReq::ShowLocks => locks(&records.locks),
        CtlReq::Verify => verify(records),
        CtlReq::ShowSync => syncs(&records.syncs),
        CtlReq::ShowRecoveries => recoveries(&records.recoveries),
        CtlReq::ShowDiscovery => records.sources.iter().map(source).collect(),
        _ => {
            let mut out = records.summary.as_ref().map(summary).unwrap_or_default();
            out += &peers(&records.peers);
            if !records.mounts.is_empty() {
                out += &mounts(&records.mounts);
            }
            out
        }
    }
}

/// Formats the first lines of dfsctl status: the node's Raft state, whether it has caught up with
/// the cluster ("current"), and any alarm.
fn summary(s: &CtlSummary) -> String {
    let alarm = s
        .alarm
        .as_ref()
        .map(|alarm| format!("alarm: {}\n", visible(alarm)));
    let alarm = alarm.unwrap_or_default();
    // Before init or join the node has no Raft state worth showing.
    if s.node == NodeId(0) {
        return alarm;
    }
    let mut out = format!("node {}, ", s.node);
    out += &match (s.role, s.leader) {
        (Role::Unknown, _) => "stopping".into(),
        (Role::Follower | Role::Learner, Some(leader)) => format!("{} of {leader}", s.role),
        (role, _) => role.to_string(),
    };
    out += &format!(", term {}, applied {}", s.term, s.applied);
    if !s.quorum {
        out += ", no quorum";
    }
    match (s.current, s.age) {
        (true, _) => {}
        (false, Some(age)) => out += &format!(", not current for {}", Age(age)),
        (false, None) => out += ", not current since its start",
    }
    if s.version < s.newest_version {
        out += &format!(", version {} of {}", s.version, s.newest_version);
    }
    out + "\n" + &alarm
}

fn peers(peers: &[CtlPeer]) -> String {
    let row = |star: char, cells: [String; 8]| {
        let [node, addr, role, matched, lag, rtt, age, state] = cells;
        format!("{star}{node:>5} {addr:<21} {role:<9} {matched:>8} {lag:>6} {rtt:>5} {age:>8}  {state}\n")
    };
    let names = [
        "Node", "Address", "Role", "Match", "Lag", "RTT", "Up/Down", "State",
    ];
    let mut out = row(' ', names.map(String::from));
    for p in peers {
        let cells = [
            p.id.to_string(),
            visible(&address(&p.addr)),
            match (p.role, p.member) {
                (Role::Follower, Some(MemberRole::Witness)) => MemberRole::Witness.to_string(),
                (role, _) => role.to_string(),
            },
            or_dash(p.matched),
            or_dash(p.lag),
            milliseconds(p.round_trip),
            Age(p.since).to_string(),
            p.state.to_string(),
        ];
        out += &row(if p.role == Role::Leader { '*' } else { ' ' }, cells);
    }
    out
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

fn or_dash(n: Option<u64>) -> String {
    n.map_or("-".into(), |n| n.to_string())
}

fn mounts(mounts: &[CtlMount]) -> String {
    let row = |cells: [String; 5]| {
        let [point, subtree, mode, open, state] = cells;
        format!("{point:<20} {subtree:<16} {mode:<4} {open:>5}  {state}\n")
    };
    let mut out = row(["Mount", "Subtree", "Mode", "Open", "State"].map(String::from));
    for m in mounts {
        out += &row([
            visible(&m.point),
            visible(&m.subtree),
            if m.read_only { "ro" } else { "rw" }.into(),
            m.open.to_string(),
            m.state.to_string(),
        ]);
    }
    out
}

fn quotas(quotas: &[CtlQuota]) -> String {
    let row = |cells: [String; 6]| {
        let [path, used, limit, inodes, inode_limit, state] = cells;
        let row =
            format!("{path:<32} {used:>6} {limit:>6} {inodes:>10} {inode_limit:>10}  {state}");
        row.trim_end().to_string() + "\n"
    };
    let limit = |limit: u64, text: String| if limit == 0 { "-".into() } else { text };
    let names = ["Directory", "Used", "Limit", "Inodes", "Limit", "State"];
    let mut out = row(names.map(String::from));
    for q in quotas {
        out += &row([
            visible(&q.path),
            size(q.used_bytes),
            limit(q.limit_bytes, size(q.limit_bytes)),
            q.used_inodes.to_string(),
            limit(q.limit_inodes, q.limit_inodes.to_string()),
            if q.counting { "counting" } else { "" }.into(),
        ]);
    }
    out
}

fn locks(locks: &[CtlLock]) -> String {
    let row = |cells: [String; 7]| {
        let [id, ino, node, pid, kind, range, state] = cells;
        format!("{id:>10} {ino:>10} {node:>5} {pid:>7}  {kind:<9} {range:<21} {state}\n")
    };
    let names = ["Number", "Inode", "Node", "Pid", "Kind", "Bytes", "State"];
    let mut out = row(names.map(String::from));
    for l in locks {
        let end = match l.range.end >= LockRange::WHOLE.end {
            true => String::new(),
            false => l.range.end.to_string(),
        };
        out += &row([
            l.id.to_string(),
            l.ino.to_string(),
            l.node.to_string(),
            l.pid.to_string(),
            l.kind.name().into(),
            format!("{}-{end}", l.range.start),
            if l.held { "held" } else { "waits" }.into(),
        ]);
    }
    out
}

/// Describes in one line the progress of copying all data to a node.
pub fn progress(s: &CtlSync) -> String {
    if s.all_files == 0 {
        return "copying metadata".into();
    }
    let (files, all) = (s.files, s.all_files);
    let (done, of, rate) = (size(s.bytes), size(s.all_bytes), size(rate(s)));
    let left = left(s).map_or("-".into(), |left| Age(left).to_string());
    format!("{files} of {all} files, {done} of {of}, {rate}/s, {left} left")
}

/// The average bytes per second so far.
fn rate(s: &CtlSync) -> u64 {
    s.bytes / s.seconds.max(1)
}

/// The seconds remaining at the average rate.
fn left(s: &CtlSync) -> Option<u64> {
    s.all_bytes.saturating_sub(s.bytes).checked_div(rate(s))
}

/// Formats the table of nodes that are receiving a full copy of the data, with their progress.
fn syncs(syncs: &[CtlSync]) -> String {
    let row = |cells: [String; 7]| {
        let [node, files, all, bytes, of, rate, left] = cells;
        format!("{node:>5} {files:>10} {all:>10} {bytes:>6} {of:>6} {rate:>6} {left:>9}\n")
    };
    let names = ["Node", "Files", "Of", "Bytes", "Of", "Rate", "Left"];
    let mut out = row(names.map(String::from));
    for s in syncs {
        out += &row([
            s.node.to_string(),
            s.files.to_string(),
            s.all_files.to_string(),
            size(s.bytes),
            size(s.all_bytes),
            size(rate(s)),
            left(s).map_or("-".into(), |left| Age(left).to_string()),
        ]);
    }
    out
}

fn recoveries(recoveries: &[CtlRecovery]) -> String {
    let now = UNIX_EPOCH.elapsed().map_or(0, |now| now.as_secs());
    let line = |r: &CtlRecovery| {
        let ago = Age(now.saturating_sub(r.time.max(0) as u64));
        let (node, index, lost) = (r.node, r.index, nodes(&r.lost));
        let without = if lost.is_empty() {
            ""
        } else {
            ", without node "
        };
        format!("{ago} ago node {node} was recovered as a one-node cluster at entry {index}{without}{lost}\n")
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
fn verify(records: &Records) -> String {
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
        out += &format!(
            "{} skipped: kept changing during the comparison\n",
            v.changing
        );
    }
    let differing = match records.differing.len() {
        0 => "nothing differs".into(),
        1 => "1 difference".into(),
        n => format!("{n} differences"),
    };
    let incomplete = if v.complete { "" } else { ", incomplete" };
    out + &format!("{}: {differing}{incomplete}\n", compared(v))
}

pub fn compared(v: &CtlVerified) -> String {
    let (records, bytes) = (v.records, size(v.bytes));
    format!(
        "node {}: {records} records and {bytes} compared",
        nodes(&v.nodes)
    )
}

fn nodes(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    nodes.join(", ")
}

fn log(l: &CtlLog) -> String {
    let row = |cells: [String; 7]| {
        let [a, b, c, d, e, f, g] = cells;
        format!("{a:>10} {b:>10} {c:>10} {d:>10} {e:>10} {f:>10} {g:>10}\n")
    };
    let names = |names: [&str; 7]| row(names.map(String::from));
    let indexes = [
        l.first,
        l.last,
        l.flushed,
        l.committed,
        l.applied,
        l.checkpoint,
        l.floor,
    ];
    let mut out = names([
        "First",
        "Last",
        "Flushed",
        "Committed",
        "Applied",
        "Checkpoint",
        "Floor",
    ]);
    out += &row(indexes.map(|n| n.to_string()));
    out += &names([
        "Segments", "Spare", "Bytes", "Limit", "Groups", "Flushes", "Written",
    ]);
    out += &row([
        l.segments.to_string(),
        l.spare.to_string(),
        size(l.bytes),
        size(l.limit),
        l.groups.to_string(),
        l.flushes.to_string(),
        size(l.written),
    ]);
    out
}

/// Formats a size with at most three digits and a unit.
fn size(bytes: u64) -> String {
    let mut unit = 0;
    let mut rest = bytes as f64;
    while rest >= 999.5 && unit < 6 {
        rest /= 1024.0;
        unit += 1;
    }
    let suffix = ["B", "K", "M", "G", "T", "P", "E"][unit];
    if unit > 0 && rest < 9.95 {
        format!("{rest:.1}{suffix}")
    } else {
        format!("{rest:.0}{suffix}")
    }
}

/// Seconds as 02:14:07, 1d03h22m or 01w2d03h.
struct Age(u64);

impl fmt::Display for Age {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (sec, min, hour) = (self.0 % 60, self.0 / 60 % 60, self.0 / 3600 % 24);
        let (day, week) = (self.0 / 86400 % 7, self.0 / (7 * 86400));
        if week > 0 {
            write!(f, "{week:02}w{day}d{hour:02}h")
        } else if day > 0 {
            write!(f, "{day}d{hour:02}h{min:02}m")
        } else {
            write!(f, "{hour:02}:{min:02}:{sec:02}")
        }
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
