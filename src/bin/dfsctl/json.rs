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

//! The output of `dfsctl -j`.  Its keys are a stable interface.

use crate::client::Records;
use crate::output::{alarms, limit, notices};
use common::ctl::describe::Report;
use common::ctl::health::{CtlNode, CtlProblem};
use common::ctl::hook::CtlHook;
use common::ctl::member::CtlToken;
use common::ctl::snapshot::{CtlSchedule, CtlSnapshot, CtlSnapshotTotals};
use common::ctl::{
    CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRecovery, CtlRequest, CtlSource, CtlSummary,
    CtlSync, PeerState, Role,
};
use common::fs::NodeId;
use common::node_name::{NodeName, NodeNames};
use common::text::is_unprintable;
use std::fmt::Display;

/// Formats a report as one object on one line.
pub fn format(report: Report, records: &Records) -> String {
    let names = &records.names;
    let reply = object(|o| match report {
        Report::Names => o.list("names", &names.0, name_record),
        Report::Peers => peers(o, records),
        Report::Mounts => o.list("mounts", &records.mounts, mount),
        Report::Quota(_) => o.list("quotas", &records.quotas, quota),
        Report::MinFree => {
            o.plain("bytes", records.minfree.bytes);
            o.plain("inodes", records.minfree.inodes);
        }
        Report::Locks => o.list("locks", &records.locks, |o, l| {
            lock(o, l);
            o.node_name("node_name", names, Some(l.node));
        }),
        Report::Hooks => o.list("hooks", &records.hooks, hook),
        Report::Snapshots => {
            o.list("snapshots", &records.snapshots, snapshot);
            o.list("schedules", &records.schedules, schedule);
            snapshot_totals(o, &records.snapshot_totals.unwrap_or_default());
        }
        Report::Verify => {
            verify(o, records);
            all_names(o, names);
        }
        Report::Sync => o.list("syncs", &records.syncs, |o, s| {
            sync(o, s);
            o.node_name("node_name", names, Some(s.node));
        }),
        Report::Tokens => o.list("tokens", &records.tokens, |o, t| {
            token(o, t);
            o.node_name("replaces_name", names, t.replaces);
            o.node_name("issuer_name", names, t.issuer);
        }),
        Report::Recoveries => {
            o.list("recoveries", &records.recoveries, recovery);
            all_names(o, names);
        }
        Report::Discovery => o.list("sources", &records.sources, source),
        Report::Requests => {
            o.list("requests", &records.requests, |o, r| {
                request(o, r);
                o.node_name("node_name", names, r.wait.node());
            });
            o.plain("omitted", records.omitted);
        }
        Report::Log => records.log.iter().for_each(|l| log(o, l)),
        // cluster.rs, health.rs, service.rs and top.rs have their own formats.
        Report::Cluster | Report::Health | Report::Load(_) | Report::Services => (),
        // Metrics have no JSON form.
        Report::Metrics => (),
        Report::Summary => {
            records.summary.iter().for_each(|s| summary(o, s));
            peers(o, records);
            o.list("mounts", &records.mounts, mount);
            let with_alarms = |n: &CtlNode| {
                let alarms = array(&alarms(records, n), quoted);
                object(|o| {
                    node(o, n);
                    o.nullable("alarms", n.has_reported.then_some(alarms));
                    o.node_name("name", names, Some(n.id));
                })
            };
            o.plain("nodes", array(&records.nodes, with_alarms));
            o.plain("notices", array(&notices(records), quoted));
            if let Some(s) = &records.summary {
                o.node_name("node_name", names, Some(s.node));
                o.node_name("leader_name", names, s.leader);
            }
        }
    });
    reply + "\n"
}

/// Formats the result of dfsctl health as one object on one line.
pub fn health(status: &str, summary: &str, records: &Records) -> String {
    let names = &records.names;
    let reply = object(|o| {
        o.string("status", &status);
        o.string("summary", &summary);
        o.list("nodes", &records.nodes, |o, n| {
            node(o, n);
            o.node_name("name", names, Some(n.id));
        });
        o.list("problems", &records.problems, |o, p| {
            problem(o, p);
            o.node_name("node_name", names, p.node);
        });
        let totals = records.snapshot_totals.as_ref();
        o.nullable(
            "snapshots",
            totals.map(|t| object(|o| snapshot_totals(o, t))),
        );
    });
    reply + "\n"
}

fn peers(o: &mut Object, records: &Records) {
    o.list("peers", &records.peers, |o, p| {
        peer(o, p);
        o.node_name("name", &records.names, Some(p.id));
    });
}

/// Adds the names of all nodes, if any are known.  This is for replies that have arrays of node
/// IDs, where a name cannot stand beside its ID.
fn all_names(o: &mut Object, names: &NodeNames) {
    if !names.0.is_empty() {
        o.list("names", &names.0, name_record);
    }
}

fn name_record(o: &mut Object, n: &NodeName) {
    o.plain("id", n.id);
    o.string("name", &n.name);
    o.plain("removed", n.is_removed);
}

fn node(o: &mut Object, n: &CtlNode) {
    o.plain("id", n.id);
    o.plain("reporting", n.has_reported);
    o.nullable("disk_bytes", n.disk.map(|disk| disk.bytes));
    o.nullable("disk_bytes_free", n.disk.map(|disk| disk.bytes_free));
}

fn problem(o: &mut Object, p: &CtlProblem) {
    o.string("severity", &p.severity);
    o.nullable("node", p.node);
    o.string("kind", &p.kind);
    o.string("text", &p.text);
    o.string("remedy", &p.remedy);
}

fn verify(o: &mut Object, records: &Records) {
    o.list("differing", &records.differing, |o, (d, path)| {
        o.plain("nodes", array(&d.nodes, NodeId::to_string));
        o.string("what", &d.what);
        if let Some(path) = path {
            o.string("path", path);
        }
    });
    if let Some(v) = &records.verified {
        o.plain("nodes", array(&v.nodes, NodeId::to_string));
        o.plain("missing", array(&v.missing, NodeId::to_string));
        o.plain("records", v.records);
        o.plain("bytes", v.bytes);
        o.plain("changing", v.changing);
        o.plain("complete", v.complete);
    }
}

fn lock(o: &mut Object, l: &CtlLock) {
    o.plain("number", l.id);
    o.plain("inode", l.ino);
    o.plain("node", l.node);
    o.plain("pid", l.pid);
    o.string("kind", &l.kind.name());
    o.plain("start", l.range.start);
    o.plain("end", l.range.end);
    o.plain("held", l.held);
    if let Some(path) = &l.path {
        o.string("path", path);
    }
}

fn request(o: &mut Object, r: &CtlRequest) {
    o.string("mount", &r.mount);
    o.string("operation", &r.operation);
    o.plain("inode", r.ino);
    o.nullable("uid", r.uid);
    o.plain("seconds", r.millis as f64 / 1e3);
    o.string("waits_for", &r.wait.name());
    o.nullable("node", r.wait.node());
}

fn summary(o: &mut Object, s: &CtlSummary) {
    o.string("cluster", &s.cluster);
    o.plain("node", s.node);
    o.nullable("role", role(s.role));
    o.nullable("leader", s.leader);
    o.plain("term", s.term);
    o.plain("applied", s.applied);
    o.plain("committed", s.committed);
    o.plain("quorum", s.quorum);
    o.plain("current", s.current);
    o.nullable("age", s.age);
    o.nullable("alarm", s.alarm.as_ref().map(quoted));
    o.plain("version", s.version);
    o.plain("newest_version", s.newest_version);
    o.plain("bytes", s.bytes);
    o.plain("bytes_free", s.bytes_free);
    o.plain("inodes", s.inodes);
    o.plain("inodes_free", s.inodes_free);
}

fn peer(o: &mut Object, p: &CtlPeer) {
    o.plain("id", p.id);
    o.string("addr", &p.addr);
    o.nullable("descr", p.descr.as_ref().map(quoted));
    o.nullable("role", role(p.role));
    o.nullable("matched", p.matched);
    o.nullable("lag", p.lag);
    o.nullable("round_trip", p.round_trip);
    o.plain("since", p.since);
    o.plain("this_node", p.state == PeerState::ThisNode);
    o.string("state", &p.state);
    o.nullable("member", p.member.as_ref().map(quoted));
}

fn sync(o: &mut Object, s: &CtlSync) {
    o.plain("node", s.node);
    o.plain("files", s.files);
    o.plain("all_files", s.all_files);
    o.plain("bytes", s.bytes);
    o.plain("all_bytes", s.all_bytes);
    o.plain("seconds", s.seconds);
}

fn token(o: &mut Object, t: &CtlToken) {
    o.string("id", &t.id);
    o.plain("expires", t.expires);
    o.nullable("replaces", t.replaces);
    o.nullable("issuer", t.issuer);
}

fn recovery(o: &mut Object, r: &CtlRecovery) {
    o.plain("time", r.time);
    o.plain("node", r.node);
    o.plain("index", r.index);
    o.plain("lost", array(&r.lost, NodeId::to_string));
}

fn source(o: &mut Object, s: &CtlSource) {
    o.string("source", &s.source);
    o.plain("found", array(&s.found, quoted));
    o.nullable("error", s.error.as_ref().map(quoted));
}

fn mount(o: &mut Object, m: &CtlMount) {
    o.plain("id", m.id);
    o.string("point", &m.point);
    o.string("subtree", &m.subtree);
    o.plain("read_only", m.read_only);
    o.plain("open", m.open);
    o.string("state", &m.state);
}

fn hook(o: &mut Object, h: &CtlHook) {
    o.string("name", &h.name);
    o.string("on", &h.event);
    o.plain("runs", h.runs);
    o.plain("failures", h.failures);
    o.nullable("age", h.age);
    o.nullable("result", h.result.as_ref().map(quoted));
    o.string("state", &h.state);
}

fn snapshot(o: &mut Object, s: &CtlSnapshot) {
    o.string("name", &s.name);
    o.plain("time", s.time);
    o.plain("index", s.index);
    o.plain("kept_bytes", s.kept_bytes);
    o.nullable("period", s.period);
    o.string("state", &s.state);
    o.plain("held", s.is_held);
}

fn schedule(o: &mut Object, s: &CtlSchedule) {
    o.plain("period", s.period);
    o.plain("keep", s.keep);
    o.nullable("grace", s.grace.seconds());
}

fn snapshot_totals(o: &mut Object, t: &CtlSnapshotTotals) {
    o.plain("count", t.count);
    o.nullable("newest_age", t.age);
    o.plain("kept_bytes", t.kept_bytes);
}

fn quota(o: &mut Object, q: &CtlQuota) {
    o.string("path", &q.path);
    o.plain("used_bytes", q.used_bytes);
    o.nullable("limit_bytes", limit(q.limit_bytes));
    o.plain("used_inodes", q.used_inodes);
    o.nullable("limit_inodes", limit(q.limit_inodes));
    o.plain("counting", q.counting);
}

fn log(o: &mut Object, l: &CtlLog) {
    o.plain("first", l.first);
    o.plain("last", l.last);
    o.plain("flushed", l.flushed);
    o.plain("committed", l.committed);
    o.plain("applied", l.applied);
    o.plain("checkpoint", l.checkpoint);
    o.plain("floor", l.floor);
    o.plain("segments", l.segments);
    o.plain("spare", l.spare);
    o.plain("bytes", l.bytes);
    o.plain("limit", l.limit);
    o.plain("groups", l.groups);
    o.plain("flushes", l.flushes);
    o.plain("written", l.written);
    o.plain("checkpoints", l.checkpoints);
    o.plain("ahead", l.ahead);
    o.plain("recalls", l.recalls);
    o.plain("unasked", l.unasked);
}

/// The role as a JSON string; None, which is printed as null, if it is unknown.
fn role(role: Role) -> Option<String> {
    (role != Role::Unknown).then(|| quoted(&role))
}

/// The members of a JSON object being written, each as `"name":value`.
pub struct Object(Vec<String>);

impl Object {
    /// Adds a value that already prints as JSON, such as a number or a boolean.
    pub fn plain(&mut self, name: &str, value: impl Display) {
        self.0.push(format!("\"{name}\":{value}"));
    }

    /// Adds a value like `plain`, or null for None.
    pub fn nullable(&mut self, name: &str, value: Option<impl Display>) {
        self.plain(name, value.map_or("null".into(), |v| v.to_string()));
    }

    pub fn string(&mut self, name: &str, value: &impl Display) {
        self.plain(name, quoted(value));
    }

    /// Adds the name of `node`, if it is known.
    pub fn node_name(&mut self, key: &str, names: &NodeNames, node: Option<NodeId>) {
        if let Some(name) = node.and_then(|id| names.get(id)) {
            self.string(key, &name);
        }
    }

    /// Adds an array with an object for each record.
    fn list<T>(&mut self, name: &str, records: &[T], fields: impl Fn(&mut Object, &T)) {
        self.plain(name, array(records, |record| object(|o| fields(o, record))));
    }
}

/// Returns a JSON object with the members that `add_fields` adds.
pub fn object(add_fields: impl FnOnce(&mut Object)) -> String {
    let mut object = Object(Vec::new());
    add_fields(&mut object);
    format!("{{{}}}", object.0.join(","))
}

pub fn array<T>(items: &[T], to_json: impl Fn(&T) -> String) -> String {
    let items: Vec<String> = items.iter().map(to_json).collect();
    format!("[{}]", items.join(","))
}

/// Formats `text` as a JSON string.
pub fn quoted(text: &impl Display) -> String {
    let mut out = String::from("\"");
    for c in text.to_string().chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if is_unprintable(c) => out += &format!("\\u{:04x}", u32::from(c)),
            c => out.push(c),
        }
    }
    out + "\""
}
