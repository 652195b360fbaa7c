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

//! The `service` statement: its options and their checks.

use super::check::{Draft, add_mount};
use super::lex::Kind;
use super::mount::MOUNT_OPTIONS;
use super::parser::{Location, Parsed, Parser, Rule, many, one};
use super::print;
use super::value::show;
use common::conf::{self, Mount, MountId};
use common::service::{self, Address, Service, ServiceRule};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

/// The longest timeout.  The end of the lease ends the calls on a volume.  An error before that would
/// reach a service that goes on running, and some take it for a missing file.
const VOLUME_TIMEOUT: Duration = Duration::from_secs(*conf::TIMEOUT_RANGE.end());
const _: () = assert!(2 * service::LEASE_MAX.as_secs() < VOLUME_TIMEOUT.as_secs());

#[derive(Default)]
struct Options {
    name: String,
    mount: Option<(Mount, Location)>,
    start: Option<String>,
    stop: Option<String>,
    check: Option<String>,
    addresses: Vec<Address>,
    priority: u8,
    lease: Option<Duration>,
    interval: Option<Duration>,
    timeout: Option<Duration>,
}

const OPTIONS: &[Rule<Options>] = &[
    many("address", address),
    one("check", |p, options, at| {
        options.check = Some(p.text("check", conf::PATH_MAX, at)?);
        Ok(())
    }),
    one("interval", |p, options, at| {
        let seconds = p.number("interval", service::INTERVAL_RANGE, at)?;
        options.interval = Some(Duration::from_secs(seconds));
        Ok(())
    }),
    one("lease", |p, options, at| {
        let seconds = p.number("lease", service::LEASE_RANGE, at)?;
        options.lease = Some(Duration::from_secs(seconds));
        Ok(())
    }),
    one("mount", mount),
    one("priority", |p, options, at| {
        let priority = p.number("priority", service::PRIORITY_RANGE, at)?;
        options.priority = u8::try_from(priority).unwrap_or(u8::MAX);
        Ok(())
    }),
    one("start", |p, options, at| {
        options.start = Some(p.text("start", conf::PATH_MAX, at)?);
        Ok(())
    }),
    one("stop", |p, options, at| {
        options.stop = Some(p.text("stop", conf::PATH_MAX, at)?);
        Ok(())
    }),
    one("timeout", |p, options, at| {
        let seconds = p.number("timeout", service::TIMEOUT_RANGE, at)?;
        options.timeout = Some(Duration::from_secs(seconds));
        Ok(())
    }),
];

/// Parses `mount directory [subtree path] [{ options }]`, and reports the options that a volume
/// cannot have.
fn mount(p: &mut Parser, options: &mut Options, at: &Location) -> Parsed<()> {
    let mut mount = Mount::new(MountId(0), p.directory("mount", at)?);
    mount.subtree = Path::new("/").join(&options.name);
    mount.auto = false;
    mount.local_lock = true;
    mount.wait = true;
    mount.timeout = VOLUME_TIMEOUT;
    if p.take_word("subtree") {
        mount.subtree = p.directory("subtree", at)?;
    }
    if p.peek() == Kind::Open {
        p.block("mount", MOUNT_OPTIONS, &mut mount)?;
    }
    for (option, is_set) in [
        ("ahead yes", mount.ahead),
        ("auto yes", mount.auto),
        ("dirty yes", mount.dirty),
        ("local lock no", !mount.local_lock),
        ("snapshots", mount.snapshots.is_some()),
        ("subtree /", mount.subtree == Path::new("/")),
        ("timeout", mount.timeout != VOLUME_TIMEOUT),
        ("wait no", !mount.wait),
    ] {
        if is_set {
            p.error(at, format!("\"{option}\": not for the mount of a service"));
        }
    }
    options.mount = Some((mount, at.clone()));
    Ok(())
}

/// Parses `address address[/prefix] [interface name]`.
fn address(p: &mut Parser, options: &mut Options, at: &Location) -> Parsed<()> {
    let text = p.string("an address")?;
    let (ip, prefix) =
        parse_address(&text).map_err(|e| p.error(at, format!("address {}: {e}", show(&text))))?;
    let mut interface = None;
    if p.take_word("interface") {
        let name = p.text("interface", service::INTERFACE_MAX, at)?;
        if !conf::is_cluster_name(&name) || name.starts_with('-') {
            return Err(p.error(at, format!("interface {}: not a name", show(&name))));
        }
        interface = Some(name);
    }
    if options.addresses.iter().any(|other| other.ip == ip) {
        p.error(at, format!("address {ip} already used by this service"));
    }
    if options.addresses.len() == service::ADDRESSES_MAX {
        p.error(
            at,
            format!("more than {} addresses", service::ADDRESSES_MAX),
        );
    }
    options.addresses.push(Address {
        ip,
        prefix,
        interface,
    });
    Ok(())
}

/// Parses a numeric unicast address, and the length of its prefix.  The default is a single host.
fn parse_address(text: &str) -> Result<(IpAddr, u8), String> {
    let (ip, prefix) = text
        .split_once('/')
        .map_or((text, None), |(a, b)| (a, Some(b)));
    let ip: IpAddr = ip.parse().or(Err("not a numeric address"))?;
    let (bits, is_special) = match ip {
        IpAddr::V4(ip) => (32, ip.is_broadcast()),
        IpAddr::V6(ip) => (
            128,
            ip.is_unicast_link_local() || ip.to_ipv4_mapped().is_some(),
        ),
    };
    if is_special || ip.is_multicast() || ip.is_unspecified() || ip.is_loopback() {
        return Err("cannot move between nodes".into());
    }
    let prefix = prefix.map_or(Some(bits), |text| text.parse().ok());
    let prefix = prefix.filter(|length| (1..=bits).contains(length));
    Ok((
        ip,
        prefix.ok_or(format!("prefix length out of range (1 to {bits})"))?,
    ))
}

/// Parses `service name { options }`, and adds the service and its mount.  A missing option is
/// reported only if the statement had no other error, which may be its cause.
pub fn parse(p: &mut Parser, draft: &mut Draft, at: &Location) -> Parsed<()> {
    let before = p.errors.len();
    let name = p.string("a name")?;
    if !conf::is_cluster_name(&name) || name.starts_with(['-', '.']) {
        let rule = "letters, digits, \".\", \"_\" and \"-\", and not begin with \".\" or \"-\"";
        p.error(
            at,
            format!("service name: must be 1 to {} {rule}", conf::LABEL_MAX),
        );
    }
    let mut options = Options {
        name: name.clone(),
        ..Options::default()
    };
    p.block("service", OPTIONS, &mut options)?;
    if p.errors.len() > before {
        return Ok(());
    }
    for (option, is_set) in [
        ("mount", options.mount.is_some()),
        ("start", options.start.is_some()),
        ("stop", options.stop.is_some()),
    ] {
        if !is_set {
            p.error(at, format!("service {name}: no \"{option}\" option"));
        }
    }
    let (Some((mut mount, mount_at)), Some(start), Some(stop)) =
        (options.mount, options.start, options.stop)
    else {
        return Ok(());
    };
    let service = Service {
        name: name.clone(),
        point: mount.point.clone(),
        start,
        stop,
        check: options.check,
        addresses: options.addresses,
        interval: options.interval.unwrap_or(service::DEFAULT_INTERVAL),
        timeout: options.timeout.unwrap_or(service::DEFAULT_TIMEOUT),
    };
    check_against_others(p, draft, &service, &mount, at);
    mount.id = draft.next_mount_id();
    mount.service = Some(ServiceRule {
        name,
        priority: options.priority,
        lease: options.lease.unwrap_or(service::DEFAULT_LEASE),
    });
    add_mount(p, draft, mount, &mount_at);
    draft.services.push((service, at.clone()));
    Ok(())
}

/// Reports a name, an address or a directory that an earlier service has too.
fn check_against_others(
    p: &mut Parser,
    draft: &Draft,
    service: &Service,
    mount: &Mount,
    at: &Location,
) {
    let name = &service.name;
    for (other, first) in &draft.services {
        let line = first.relative_to(at);
        if other.name == *name {
            p.error(at, format!("service {name} already used at {line}"));
            return;
        }
        for Address { ip, .. } in &service.addresses {
            if other.addresses.iter().any(|it| it.ip == *ip) {
                p.error(at, format!("address {ip} already used at {line}"));
            }
        }
    }
    for (other, first) in draft.mounts.iter().filter(|(m, _)| m.service.is_some()) {
        if other.subtree.starts_with(&mount.subtree) || mount.subtree.starts_with(&other.subtree) {
            let subtree = print::quote(&mount.subtree.to_string_lossy());
            let line = first.relative_to(at);
            p.error(
                at,
                format!("subtree {subtree} overlaps that of the service at {line}"),
            );
        }
    }
}
