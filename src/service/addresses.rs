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

use super::expiry::{Added, Expiry};
use common::service::Address;
use common::sys::address;
use common::{fatal, log_warn, log_warnx};
use std::io;
use std::sync::Arc;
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
    /// Those that this node may have.
    added: Vec<Added>,
    /// A removal has failed, and none has succeeded since.
    are_stuck: bool,
    /// When the kernel removes them, on the boot clock.
    expire_at: Duration,
    announcements: u32,
    expiry: Arc<Expiry>,
}

impl Addresses {
    pub fn new(name: &str, configured: &[Address]) -> Addresses {
        Addresses {
            name: name.into(),
            configured: configured.into(),
            added: Vec::new(),
            are_stuck: false,
            expire_at: Duration::ZERO,
            announcements: 0,
            expiry: Expiry::start().unwrap_or_else(|e| fatal!(e, "{name}: thread")),
        }
    }

    /// Takes over the addresses that an earlier process has added.  Their lease ends at `until`.
    pub fn inherit(&mut self, until: Duration) {
        for it in &self.configured {
            match address::owner(it.ip) {
                Ok(Some(interface)) if address::may_remove(it.ip) => {
                    self.added.push((it.clone(), interface));
                }
                Ok(_) => self.forget(it),
                Err(e) => log_warn!(e, "{}: address {it}", self.name),
            }
        }
        self.expiry.set(&self.added, until);
    }

    /// Adds the addresses, for a lease that lasts from `now` to `until`.  Logs a failure, and returns
    /// whether all were added.
    pub fn add(&mut self, now: Duration, until: Duration) -> bool {
        let lifetime = self.begin_lifetime(now, until);
        self.expiry.set(&self.added, until);
        for wanted in self.configured.clone() {
            if let Err(e) = self.add_one(&wanted, lifetime, until) {
                log_warn!(e, "{}: address {wanted}", self.name);
                return false;
            }
        }
        self.announcements = ANNOUNCEMENTS;
        self.announce();
        true
    }

    fn add_one(&mut self, wanted: &Address, lifetime: Duration, until: Duration) -> io::Result<()> {
        let Address { ip, prefix, .. } = *wanted;
        if let Some((_, interface)) = self.added.iter().find(|(it, _)| it == wanted) {
            let extend = || address::extend(interface, ip, prefix, lifetime);
            return self.expiry.while_leased(extend);
        }
        let interface = choose_interface(wanted)?;
        address::mark(ip, true)?;
        self.added.push((wanted.clone(), interface.clone()));
        self.expiry.set(&self.added, until);
        let add = || address::add(&interface, ip, prefix, lifetime);
        self.expiry.while_leased(add)
    }

    /// Whether the service can bind to all its addresses.
    pub fn are_usable(&self) -> bool {
        self.added.iter().all(|(it, _)| address::is_usable(it.ip))
    }

    /// Follows a renewal of the lease: gives the addresses a new lifetime, if theirs does not fit.
    pub fn renew(&mut self, now: Duration, until: Duration) {
        if self.added.is_empty() || self.are_stuck {
            return;
        }
        self.expiry.set(&self.added, until);
        let fitting = until + LIFETIME_SLACK..=until + 3 * LIFETIME_SLACK;
        if fitting.contains(&self.expire_at) {
            return;
        }
        let lifetime = self.begin_lifetime(now, until);
        // OpenBSD announces an IPv4 address only when it is added.
        let extend = match self.announcements {
            0 => address::extend,
            _ => address::add,
        };
        for (it, interface) in &self.added {
            let extend = || extend(interface, it.ip, it.prefix, lifetime);
            if let Err(e) = self.expiry.while_leased(extend) {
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

    /// Removes the addresses that dfsd has added, and returns whether all are gone.
    pub fn remove(&mut self) -> bool {
        // All come first, because the log and `forget` can block.
        let remove = |added: Added| (address::remove(&added.1, added.0.ip), added);
        let results = Vec::from_iter(self.added.drain(..).map(remove));
        for (result, (it, interface)) in results {
            match result {
                Ok(()) => self.forget(&it),
                Err(e) => {
                    if !self.are_stuck {
                        log_warn!(e, "{}: address {it}: not removed, retrying", self.name);
                    }
                    self.added.push((it, interface));
                }
            }
        }
        self.expiry.set(&self.added, Duration::ZERO);
        self.are_stuck = !self.added.is_empty();
        !self.are_stuck
    }

    /// Records that dfsd has not added this address, and warns if the node has it nevertheless.
    fn forget(&self, it: &Address) {
        let name = &self.name;
        match address::mark(it.ip, false).and_then(|()| address::owner(it.ip)) {
            Ok(None) => {}
            Ok(Some(interface)) => {
                log_warnx!("{name}: address {it}: another program has put it on {interface}");
            }
            Err(e) => log_warn!(e, "{name}: address {it}"),
        }
    }
}

/// The interface for an address that this node must not have yet.
fn choose_interface(wanted: &Address) -> io::Result<String> {
    match (address::owner(wanted.ip)?, &wanted.interface) {
        (Some(interface), _) => Err(io::Error::other(format!("already in use on {interface}"))),
        (None, Some(interface)) => Ok(interface.clone()),
        (None, None) => {
            let unknown = "no route leads to it, and dfsd.conf names no interface";
            address::interface_for(wanted.ip)?.ok_or_else(|| io::Error::other(unknown))
        }
    }
}
