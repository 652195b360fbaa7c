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

//! The addresses of a service on this node.

use common::service::Address;
use common::sys::address;
use common::{log_warn, log_warnx};
use std::io;
use std::time::Duration;

/// An address outlasts the lease by one to three seconds, where the kernel has lifetimes.  That
/// only matters if this process is killed or frozen.
const LIFETIME_SLACK: Duration = Duration::from_secs(1);
/// A new address is announced this often, about a second apart, in case a packet is lost.
const ANNOUNCEMENTS: u32 = 3;

pub struct Addresses {
    /// The prefix of log messages.
    name: String,
    configured: Vec<Address>,
    /// Those that this node has, each with its interface.
    added: Vec<(Address, String)>,
    /// When the kernel removes them, on the boot clock.
    expire_at: Duration,
    announcements: u32,
}

impl Addresses {
    pub fn new(name: &str, configured: &[Address]) -> Addresses {
        Addresses {
            name: name.into(),
            configured: configured.into(),
            added: Vec::new(),
            expire_at: Duration::ZERO,
            announcements: 0,
        }
    }

    /// Adds the addresses, for a lease that lasts from `now` to `until`.  With `is_inherited`, this
    /// node may have them already.  Logs a failure, and returns whether all were added.
    pub fn add(&mut self, now: Duration, until: Duration, is_inherited: bool) -> bool {
        let lifetime = self.begin_lifetime(now, until);
        for wanted in self.configured.clone() {
            match add_one(&wanted, lifetime, is_inherited) {
                Ok(interface) => self.added.push((wanted, interface)),
                Err(e) => {
                    log_warn!(e, "{}: address {wanted}", self.name);
                    return false;
                }
            }
        }
        self.announcements = ANNOUNCEMENTS;
        self.announce();
        true
    }

    /// Whether the service can bind to all its addresses.
    pub fn are_usable(&self) -> bool {
        self.added.iter().all(|(it, _)| address::is_usable(it.ip))
    }

    /// Follows a renewal of the lease: gives the addresses a new lifetime, if theirs does not fit.
    pub fn renew(&mut self, now: Duration, until: Duration) {
        let fitting = until + LIFETIME_SLACK..=until + 3 * LIFETIME_SLACK;
        if self.added.is_empty() || fitting.contains(&self.expire_at) {
            return;
        }
        let lifetime = self.begin_lifetime(now, until);
        for (it, interface) in &self.added {
            if let Err(e) = address::extend(interface, it.ip, it.prefix, lifetime) {
                log_warn!(e, "{}: address {it}", self.name);
            }
        }
        self.announce();
    }

    /// Returns a lifetime in whole seconds for the lease, and records its end.
    fn begin_lifetime(&mut self, now: Duration, until: Duration) -> Duration {
        let left = until.saturating_sub(now) + 3 * LIFETIME_SLACK;
        let lifetime = Duration::from_secs(left.as_secs());
        self.expire_at = now + lifetime;
        lifetime
    }

    fn announce(&mut self) {
        let Some(left) = self.announcements.checked_sub(1) else {
            return;
        };
        self.announcements = left;
        for (it, interface) in &self.added {
            if let Err(e) = address::announce(interface, it.ip) {
                log_warn!(e, "{}: address {it}: announcement", self.name);
            }
        }
    }

    /// Removes each configured address that this node has, even if an earlier process has added it.
    pub fn remove(&mut self) {
        self.added.clear();
        for it in &self.configured {
            let remove = |interface: String| address::remove(&interface, it.ip);
            let removed = address::owner(it.ip).and_then(|owner| owner.map_or(Ok(()), remove));
            match removed.and_then(|()| address::owner(it.ip)) {
                Ok(None) => {}
                Ok(Some(interface)) => {
                    log_warnx!(
                        "{}: address {it}: another program has put it on {interface}",
                        self.name
                    );
                }
                Err(e) => log_warn!(e, "{}: address {it}", self.name),
            }
        }
    }
}

/// Adds one address, and returns its interface.
fn add_one(wanted: &Address, lifetime: Duration, is_inherited: bool) -> io::Result<String> {
    let Address { ip, prefix, .. } = *wanted;
    match (address::owner(ip)?, &wanted.interface) {
        (Some(interface), _) if is_inherited => {
            address::extend(&interface, ip, prefix, lifetime).map(|()| interface)
        }
        (Some(interface), _) => Err(io::Error::other(format!("already in use on {interface}"))),
        (None, Some(interface)) => {
            address::add(interface, ip, prefix, lifetime).map(|()| interface.clone())
        }
        (None, None) => {
            let unknown = "no route leads to it, and dfsd.conf names no interface";
            let interface = address::interface_for(ip)?.ok_or_else(|| io::Error::other(unknown))?;
            address::add(&interface, ip, prefix, lifetime).map(|()| interface)
        }
    }
}
