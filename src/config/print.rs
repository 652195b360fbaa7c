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

//! Formats a configuration for `dfsd -nv`, in a form that parses back to the same.

use common::conf::{Conf, Mount, Peer, SnapshotAccess, Source, DEFAULTS};
use common::ctl::snapshot::Period;
use common::hook::{Hook, HookEvent};
use std::net::SocketAddr;
use std::path::Path;

pub fn print_config(conf: &Conf) -> String {
    let mut out = String::new();
    if !conf.cluster.is_empty() {
        out += &format!("cluster {}\n", quote(&conf.cluster));
    }
    if !conf.peers.is_empty() {
        out += &format!("node {}\n", conf.node);
    }
    if !conf.name.is_empty() {
        out += &format!("name {}\n", quote(&conf.name));
    }
    out += &format!("listen on {}\n", addr(conf.listen));
    out += &format!("data {}\n", path(&conf.data));
    out += &format!("socket {}\n", path(&conf.socket));
    if let Some(group) = &conf.socket_group {
        out += &format!("socket group {}\n", quote(&group.name));
    }
    out += &format!("lock lease {}\n", conf.lock_lease.as_secs());
    // 0 stands for the default, which depends on the disk.
    for (name, bytes) in [("log limit", conf.log_limit), ("reserve", conf.reserve)] {
        if bytes != 0 {
            out += &format!("{name} {}\n", size(bytes));
        }
    }
    if conf.log_slow != DEFAULTS.log_slow {
        out += &format!("log slow {}\n", conf.log_slow.as_millis());
    }
    out += &format!("scrub {}", size(conf.scrub_rate));
    if let Some((from, to)) = conf.scrub_hours {
        out += &format!(" from {from} to {to}");
    }
    if conf.scrub_interval != DEFAULTS.scrub_interval {
        out += &format!(" every {}", Period(conf.scrub_interval.as_secs()));
    }
    out.push('\n');
    for source in &conf.discover {
        out += &format!("discover {}\n", print_source(source));
    }
    if !conf.peers.is_empty() {
        out.push('\n');
    }
    out.extend(conf.peers.iter().map(print_peer));
    out.extend(conf.mounts.iter().map(print_mount));
    out.extend(conf.hooks.iter().map(print_hook));
    out
}

fn print_source(source: &Source) -> String {
    match source {
        Source::Command(text) => format!("command {}", quote(text)),
        Source::File(file) => format!("file {}", path(file)),
        // These need no quotes.
        Source::Dns(..) | Source::Multicast(_) | Source::Srv(_) => source.to_string(),
    }
}

fn print_peer(peer: &Peer) -> String {
    let (id, addr) = (peer.id, addr(peer.addr));
    match peer.descr.as_deref().map(quote) {
        None => format!("peer {addr} {{ id {id} }}\n"),
        Some(descr) => format!("peer {addr} {{\n\tid {id}\n\tdescr {descr}\n}}\n"),
    }
}

fn print_mount(mount: &Mount) -> String {
    let mut out = format!("\nmount {} {{\n", path(&mount.point));
    out += &format!("\tsubtree {}\n", path(&mount.subtree));
    out += &format!("\tread only {}\n", yesno(mount.read_only));
    out += &format!("\ttimeout {}\n", mount.timeout.as_secs());
    out += &format!("\tnosuid {}\n", yesno(mount.nosuid));
    out += &format!("\tnodev {}\n", yesno(mount.nodev));
    out += &format!("\tnoexec {}\n", yesno(mount.noexec));
    out += &format!("\tnoatime {}\n", yesno(mount.noatime));
    out += &format!("\tgrpid {}\n", yesno(mount.grpid));
    out += &format!("\tstrict {}\n", yesno(mount.strict));
    out += &format!("\tdirty {}\n", yesno(mount.dirty));
    if let Some(maxage) = mount.maxage {
        out += &format!("\tmaxage {}\n", maxage.as_secs());
    }
    out += &format!("\tlocal lock {}\n", yesno(mount.local_lock));
    out += &format!("\tasync close {}\n", yesno(mount.async_close));
    out += &format!("\tasync append {}\n", yesno(mount.async_append));
    out += &format!("\tahead {}\n", yesno(mount.ahead));
    out += &format!("\tauto {}\n", yesno(mount.auto));
    out += match mount.snapshots {
        Some(SnapshotAccess::Root) => "\tsnapshots yes\n",
        Some(SnapshotAccess::Public) => "\tsnapshots public\n",
        None => "",
    };
    out + "}\n"
}

fn print_hook(Hook { rule, command }: &Hook) -> String {
    let mut out = format!("\nhook {} {{\n", quote(&rule.name));
    if rule.event != HookEvent::Change {
        out += &format!("\ton {}\n", rule.event);
    }
    for watched in &rule.paths {
        out += &format!("\ton change {}\n", path(watched));
    }
    out += &format!("\trun {}\n", quote(&command.run));
    out += &format!("\tuser {}\n", quote(&command.user));
    out += &format!("\tdelay {}\n", rule.delay.as_secs());
    out += &format!("\ttimeout {}\n", command.timeout.as_secs());
    if let Some(lock) = &rule.lock {
        out += &format!("\tlock {}\n", path(lock));
    }
    out + "}\n"
}

pub fn yesno(value: bool) -> &'static str {
    match value {
        true => "yes",
        false => "no",
    }
}

/// Formats an address in the syntax of dfsd.conf.
pub fn addr(addr: SocketAddr) -> String {
    format!("{} port {}", addr.ip(), addr.port())
}

/// Formats a size with the largest unit that divides it.
pub fn size(bytes: u64) -> String {
    for (suffix, shift) in [("T", 40), ("G", 30), ("M", 20), ("K", 10)] {
        if bytes != 0 && bytes.is_multiple_of(1 << shift) {
            return format!("{}{suffix}", bytes >> shift);
        }
    }
    bytes.to_string()
}

/// Quotes a path.  It came from the UTF-8 configuration file, so the conversion loses nothing.
fn path(path: &Path) -> String {
    quote(&path.to_string_lossy())
}

/// Quotes a string so that the lexer reads it back unchanged.
pub fn quote(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    #[test]
    fn sizes_parse_back() {
        let sizes = [0, 1, 1023, 1 << 10, 1025, 3 << 20, 5 << 30, 7 << 40];
        for n in sizes.into_iter().chain([1 << 63, u64::MAX]) {
            assert_eq!(common::text::parse_size(&super::size(n)), Some(Some(n)));
        }
    }
}
