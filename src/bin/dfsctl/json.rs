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
use common::ctl::{
    CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRecovery, CtlReq, CtlSource, CtlSummary,
    CtlSync, PeerState, Role,
};
use common::fs::NodeId;
use common::text::is_unprintable;
use std::fmt::{self, Write};

/// Formats the reply to `req` as one object on one line.
pub fn format(req: &CtlReq, records: &Records) -> String {
    let mut object = Object::default();
    match req {
        CtlReq::ShowPeers => object.list("peers", &records.peers, peer),
        CtlReq::ShowMounts => object.list("mounts", &records.mounts, mount),
        CtlReq::ShowQuota(_) => object.list("quotas", &records.quotas, quota),
        CtlReq::ShowLocks => object.list("locks", &records.locks, lock),
        CtlReq::Verify => verify(&mut object, records),
        CtlReq::ShowSync => object.list("syncs", &records.syncs, sync),
        CtlReq::ShowRecoveries => {
            object.list("recoveries", &records.recoveries, recovery);
        }
        CtlReq::ShowDiscovery => object.list("sources", &records.sources, source),
        CtlReq::ShowLog => {
            if let Some(l) = &records.log {
                log(&mut object, l);
            }
        }
        _ => {
            if let Some(s) = &records.summary {
                summary(&mut object, s);
            }
            object.list("peers", &records.peers, peer);
            object.list("mounts", &records.mounts, mount);
        }
    }
    object.close() + "\n"
}

fn verify(o: &mut Object, records: &Records) {
    let differing = records.differing.iter().map(|(d, path)| {
        let mut o = Object::default();
        o.field("nodes", &numbers(&d.nodes));
        o.string("what", Some(&d.what));
        if let Some(path) = path {
            o.string("path", Some(path));
        }
        o.close()
    });
    let differing: Vec<String> = differing.collect();
    o.field("differing", &format!("[{}]", differing.join(",")));
    if let Some(v) = &records.verified {
        o.field("nodes", &numbers(&v.nodes));
        o.field("missing", &numbers(&v.missing));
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
    o.string("kind", Some(l.kind.name()));
    o.plain("start", l.range.start);
    o.plain("end", l.range.end);
    o.plain("held", l.held);
}

fn summary(o: &mut Object, s: &CtlSummary) {
    o.string("cluster", Some(&s.cluster));
    o.plain("node", s.node);
    o.string("role", role(s.role).as_deref());
    o.number("leader", s.leader.map(|id| id.0));
    o.plain("term", s.term);
    o.plain("applied", s.applied);
    o.plain("committed", s.committed);
    o.plain("quorum", s.quorum);
    o.plain("current", s.current);
    o.number("age", s.age);
    o.string("alarm", s.alarm.as_deref());
    o.plain("version", s.version);
    o.plain("newest_version", s.newest_version);
    o.plain("bytes", s.bytes);
    o.plain("bytes_free", s.bytes_free);
    o.plain("inodes", s.inodes);
    o.plain("inodes_free", s.inodes_free);
}

fn peer(o: &mut Object, p: &CtlPeer) {
    o.plain("id", p.id);
    o.string("addr", Some(&p.addr));
    o.string("descr", p.descr.as_deref());
    o.string("role", role(p.role).as_deref());
    o.number("matched", p.matched);
    o.number("lag", p.lag);
    o.number("round_trip", p.round_trip);
    o.plain("since", p.since);
    o.plain("this_node", p.state == PeerState::ThisNode);
    o.string("state", Some(&p.state.to_string()));
    o.string("member", p.member.map(|role| role.to_string()).as_deref());
}

fn sync(o: &mut Object, s: &CtlSync) {
    o.plain("node", s.node);
    o.plain("files", s.files);
    o.plain("all_files", s.all_files);
    o.plain("bytes", s.bytes);
    o.plain("all_bytes", s.all_bytes);
    o.plain("seconds", s.seconds);
}

fn recovery(o: &mut Object, r: &CtlRecovery) {
    o.plain("time", r.time);
    o.plain("node", r.node);
    o.plain("index", r.index);
    o.field("lost", &numbers(&r.lost));
}

fn source(o: &mut Object, s: &CtlSource) {
    o.string("source", Some(&s.source));
    let found: Vec<String> = s
        .found
        .iter()
        .map(|addr| quoted(&addr.to_string()))
        .collect();
    o.field("found", &format!("[{}]", found.join(",")));
    o.string("error", s.error.as_deref());
}

fn mount(o: &mut Object, m: &CtlMount) {
    o.plain("id", m.id);
    o.string("point", Some(&m.point));
    o.string("subtree", Some(&m.subtree));
    o.plain("read_only", m.read_only);
    o.plain("open", m.open);
    o.string("state", Some(&m.state.to_string()));
}

fn quota(o: &mut Object, q: &CtlQuota) {
    o.string("path", Some(&q.path));
    o.plain("used_bytes", q.used_bytes);
    o.number("limit_bytes", Some(q.limit_bytes).filter(|n| *n != 0));
    o.plain("used_inodes", q.used_inodes);
    o.number("limit_inodes", Some(q.limit_inodes).filter(|n| *n != 0));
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

fn role(role: Role) -> Option<String> {
    (role != Role::Unknown).then(|| role.to_string())
}

/// A JSON object being written.
#[derive(Default)]
struct Object(String);

impl Object {
    fn field(&mut self, name: &str, value: &str) {
        self.0.push(if self.0.is_empty() { '{' } else { ',' });
        let _ = write!(self.0, "\"{name}\":{value}");
    }

    /// Adds a number or a boolean, without quotes.
    fn plain(&mut self, name: &str, value: impl fmt::Display) {
        self.field(name, &value.to_string());
    }

    fn number(&mut self, name: &str, value: Option<u64>) {
        self.field(name, &value.map_or("null".into(), |n| n.to_string()));
    }

    fn string(&mut self, name: &str, value: Option<&str>) {
        self.field(name, &value.map_or("null".into(), quoted));
    }

    fn list<T>(&mut self, name: &str, records: &[T], fields: fn(&mut Object, &T)) {
        let objects: Vec<String> = records
            .iter()
            .map(|record| {
                let mut object = Object::default();
                fields(&mut object, record);
                object.close()
            })
            .collect();
        self.field(name, &format!("[{}]", objects.join(",")));
    }

    fn close(mut self) -> String {
        if self.0.is_empty() {
            self.0.push('{');
        }
        self.0 + "}"
    }
}

fn numbers(nodes: &[NodeId]) -> String {
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    format!("[{}]", nodes.join(","))
}

fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => out.extend(['\\', c]),
            c if is_unprintable(c) => {
                let _ = write!(out, "\\u{:04x}", u32::from(c));
            }
            c => out.push(c),
        }
    }
    out + "\""
}
