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

//! The statements and options of dfsd.conf(5).

use super::check::{Draft, add_peer};
use super::hook;
use super::lex::Kind;
use super::mount::{self, MOUNT_OPTIONS};
use super::parser::{Keywords, Location, Parsed, Parser, Rule, lookup, many, one};
use super::print;
use super::service;
use super::value::show;
use common::conf::{self, DEFAULTS, Group, Peer, Source};
use common::ctl::snapshot::Period;
use common::fs::NodeId;
use common::log::reason;
use common::node_name;
use common::sys::privilege;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

pub const STATEMENTS: &[Rule<Draft>] = &[
    one("cluster", cluster),
    one("data", |p, draft, at| {
        draft.data = Some((p.directory("data", at)?, at.clone()));
        Ok(())
    }),
    many("discover", discover),
    one("drive flush", drive_flush).unreserved(),
    many("hook", hook).unreserved(),
    many("include", include),
    one("listen on", |p, draft, at| {
        draft.listen = Some((p.address("listen on", at)?, p.port(at)?));
        Ok(())
    }),
    one("lock lease", |p, draft, at| {
        let seconds = p.number("lock lease", conf::LOCK_LEASE_RANGE, at)?;
        draft.lock_lease = Some(Duration::from_secs(seconds));
        Ok(())
    }),
    one("log limit", |p, draft, at| {
        draft.log_limit = Some(p.size("log limit", conf::LOG_LIMIT_RANGE, at)?);
        Ok(())
    }),
    one("log slow", |p, draft, at| {
        let millis = p.number("log slow", conf::LOG_SLOW_RANGE, at)?;
        draft.log_slow = Some(Duration::from_millis(millis));
        Ok(())
    }),
    many("mount", mount::parse),
    one("name", name).unreserved(),
    one("node", |p, draft, at| {
        draft.node = Some((NodeId(p.number("node", conf::NODE_RANGE, at)?), at.clone()));
        Ok(())
    }),
    many("peer", peer),
    one("reserve", |p, draft, at| {
        draft.reserve = Some(p.size("reserve", conf::RESERVE_RANGE, at)?);
        Ok(())
    }),
    one("scrub", scrub),
    many("service", service::parse).unreserved(),
    one("socket", |p, draft, at| {
        draft.socket = Some((p.path("socket", conf::SOCKET_PATH_MAX, at)?, at.clone()));
        Ok(())
    }),
    one("socket group", socket_group).unreserved(),
];

#[derive(Default)]
struct PeerOptions {
    id: Option<NodeId>,
    descr: Option<String>,
}

const PEER_OPTIONS: &[Rule<PeerOptions>] = &[
    one("descr", |p, peer, at| {
        peer.descr = Some(p.text("descr", conf::LABEL_MAX, at)?);
        Ok(())
    }),
    one("id", |p, peer, at| {
        peer.id = Some(NodeId(p.number("id", conf::NODE_RANGE, at)?));
        Ok(())
    }),
];

pub const KEYWORDS: Keywords = Keywords {
    is_statement: |word| lookup(STATEMENTS, word).is_some(),
    is_statement_or_option: |word| {
        lookup(STATEMENTS, word).is_some_and(|rule| rule.is_reserved)
            || lookup(PEER_OPTIONS, word).is_some()
            || lookup(MOUNT_OPTIONS, word).is_some_and(|rule| rule.is_reserved)
    },
};

/// Parses an included file.  A relative name is looked up beside the including file.
fn include(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let name = p.string("a file name")?;
    let path = p.file.parent().unwrap_or(Path::new("")).join(&name);
    let result = p.parse_file(&path, STATEMENTS, draft);
    result.map_err(|e| p.error(at, format!("include {}: {e}", show(&name))))
}

fn cluster(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let name = p.text("cluster", conf::LABEL_MAX, at)?;
    if !conf::is_cluster_name(&name) {
        let rule = "may contain only letters, digits, \".\", \"_\" and \"-\"";
        return Err(p.error(at, format!("cluster {}: {rule}", show(&name))));
    }
    draft.cluster = name;
    Ok(())
}

/// Parses `drive flush yes | no`.
fn drive_flush(p: &mut Parser, draft: &mut Draft, _: &Location) -> Parsed<()> {
    let mut flushes = true;
    p.yesno(&mut flushes)?;
    draft.skips_drive_flush = !flushes;
    Ok(())
}

/// Parses the `name` statement, which gives this node its name.
fn name(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let name = p.text("name", conf::LABEL_MAX, at)?;
    node_name::check(&name).map_err(|rule| p.error(at, format!("name {}: {rule}", show(&name))))?;
    draft.name = name;
    Ok(())
}

/// Parses `socket group name`, and looks up the ID of that group for the control socket.
fn socket_group(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let name = p.text("socket group", conf::LABEL_MAX, at)?;
    let cause = match privilege::group(&name) {
        Ok(Some(gid)) => {
            draft.socket_group = Some(Group { name, gid });
            return Ok(());
        }
        Ok(None) => "no such group".into(),
        Err(e) => reason(&e),
    };
    Err(p.error(at, format!("socket group {}: {cause}", show(&name))))
}

/// Parses `scrub size [from hour to hour] [every period]`: background checksum verification.
fn scrub(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let rate = p.size("scrub", conf::SCRUB_RANGE, at)?;
    let mut hours = None;
    if p.take_word("from") {
        let from = p.number("hour", conf::HOUR_RANGE, at)?;
        p.require(&Kind::Word("to".into()))?;
        hours = Some((from, p.number("hour", conf::HOUR_RANGE, at)?));
    }
    if p.take_word("every") {
        let text = p.string("a period")?;
        let Ok(Period(seconds)) = text.parse() else {
            let rule = "not a period from 1s to 366d";
            return Err(p.error(at, format!("every {}: {rule}", show(&text))));
        };
        draft.scrub_interval = Some(Duration::from_secs(seconds));
    }
    draft.scrub = Some((rate, hours));
    Ok(())
}

/// Parses a `discover` statement: a source from which to learn the addresses of other nodes.
fn discover(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let kind = p.word("a source")?;
    let source = match kind.as_str() {
        "command" => Source::Command(p.text("command", conf::PATH_MAX, at)?),
        "dns" => {
            let name = p.host_name("dns", at)?;
            Source::Dns(name, p.port(at)?.unwrap_or(DEFAULTS.port))
        }
        "file" => Source::File(p.path("file", conf::PATH_MAX, at)?),
        "multicast" if p.peek() == Kind::Newline => Source::Multicast(DEFAULTS.multicast.into()),
        "multicast" => Source::Multicast(p.multicast_group(at)?),
        "srv" => Source::Srv(p.host_name("srv", at)?),
        _ => {
            let text = format!("discover {kind}: not command, dns, file, multicast or srv");
            return Err(p.error(at, text));
        }
    };
    if draft.discover.len() == conf::SOURCES_MAX {
        p.error(at, format!("more than {} sources", conf::SOURCES_MAX));
    }
    draft.discover.push(source);
    Ok(())
}

/// Parses `peer address [port N] { options }`.  A missing ID is reported only if the block had no
/// other error, which may be its cause.
fn peer(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let ip = p.address("peer", at)?;
    let port = p.port(at)?.unwrap_or(DEFAULTS.port);
    let before = p.errors.len();
    let mut options = PeerOptions::default();
    p.block("peer", PEER_OPTIONS, &mut options)?;
    let addr = SocketAddr::new(ip, port);
    let descr = options.descr;
    if let Some(id) = options.id {
        add_peer(p, draft, Peer { id, addr, descr }, at);
    } else if p.errors.len() == before {
        p.error(at, format!("peer {}: no id", print::addr(addr)));
    }
    Ok(())
}

fn hook(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    hook::parse(p, &mut draft.hooks, at)
}
