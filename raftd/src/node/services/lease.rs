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

//! The lease on a service.  The holder renews it with the voters directly, so an election neither
//! ends it nor makes a successor wait longer.
//!
//! The first lease runs from the proposal of the claim, and a renewal that a majority has recorded
//! runs from its request.  The service process accepts a renewal only while it still has the lease.
//! So the lease has ended for good if, at one moment, a majority had no unexpired renewal on record.
//! The leader asks for that (expiry.rs).
//!
//! Voters keep their records in memory.  One that has none for a grant assumes the worst: that the
//! claim was made just now, or that it has recorded the lease of a restart just before its own start.

use super::process::Process;
use crate::env::clock::{boottime, tick};
use crate::fs::service::{ServiceNo, ServiceRecord};
use crate::node::Node;
use crate::peer::wire::{PeerMsg, ServiceLease};
use crate::util::Mutex;
use common::fs::NodeId;
use common::service::{LEASE_MAX, RaftdToService};
use common::timing::{PROBE_INTERVAL, RESTART_LEASE};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::time::Duration;

/// How long a voter may take to answer, before it is asked again.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(750);

/// The boot clock.  If it fails, this node renews nothing and reports no lease as ended.
pub fn now() -> Duration {
    boottime().unwrap_or_default()
}

/// The lease of the holder of a service.
pub fn lease_of(service: ServiceNo, record: &ServiceRecord) -> Option<ServiceLease> {
    record.holder.map(|holder| ServiceLease {
        service,
        fence: holder.fence,
        length: holder.lease,
    })
}

/// This voter's record of the last renewal of each service.
pub struct Ledger {
    started: Duration,
    entries: Mutex<BTreeMap<ServiceNo, Entry>>,
}

struct Entry {
    fence: u64,
    /// The serial number of the renewal; None if there has been none.
    serial: Option<u64>,
    until: Duration,
}

impl Ledger {
    pub fn new() -> Ledger {
        Ledger {
            started: now(),
            entries: Mutex::default(),
        }
    }

    /// Records a renewal, unless a later one is on record.  Returns whether it has.  A renewal can
    /// shorten the lease, because the holder shortens its own first.
    pub fn renew(&self, lease: ServiceLease, serial: u64) -> bool {
        let mut entries = self.entries.lock();
        let last = entries.get(&lease.service).map(|it| (it.fence, it.serial));
        let is_new = last < Some((lease.fence, Some(serial)));
        if is_new {
            let entry = Entry {
                fence: lease.fence,
                serial: Some(serial),
                until: now() + lease.length.min(LEASE_MAX),
            };
            entries.insert(lease.service, entry);
        }
        is_new
    }

    /// When `lease` ends by this voter's record, on the boot clock; None if it knows a later grant.
    pub fn end_of(&self, lease: ServiceLease) -> Option<Duration> {
        let mut entries = self.entries.lock();
        if entries
            .get(&lease.service)
            .is_none_or(|it| it.fence < lease.fence)
        {
            let entry = Entry {
                fence: lease.fence,
                serial: None,
                until: (now() + lease.length.min(LEASE_MAX)).max(self.started + RESTART_LEASE),
            };
            entries.insert(lease.service, entry);
        }
        let entry = entries.get(&lease.service)?;
        (entry.fence == lease.fence).then_some(entry.until)
    }

    /// The answer of this voter to a request about a lease.
    pub fn answer(&self, request: &PeerMsg) -> PeerMsg {
        match *request {
            PeerMsg::RenewService { lease, serial } if self.renew(lease, serial) => {
                PeerMsg::ServiceRenewed
            }
            PeerMsg::QueryService(lease) => {
                let ago = self.end_of(lease).and_then(|end| now().checked_sub(end));
                PeerMsg::ServiceEnded(ago)
            }
            _ => PeerMsg::Refused,
        }
    }
}

/// Sends `request` to all voters.  True as soon as a majority has given an answer that `agrees`.
pub async fn ask_voters(
    node: &Node,
    request: impl Fn() -> PeerMsg,
    agrees: impl Fn(PeerMsg) -> bool,
) -> bool {
    let membership = node.consensus.metrics().membership_config;
    let ask = async |voter: NodeId| {
        if voter == node.consensus.id() {
            return Some((voter, node.services.ledger.answer(&request())));
        }
        let link = node.consensus.peers.control(voter).ok()?;
        Some((voter, link.call(request(), ANSWER_TIMEOUT).await.ok()?))
    };
    let mut answers = FuturesUnordered::from_iter(membership.voter_ids().map(ask));
    let mut agreed = BTreeSet::new();
    while let Some(answer) = answers.next().await {
        let Some((voter, reply)) = answer else {
            continue;
        };
        agreed.extend(agrees(reply).then_some(voter));
        let is_majority = |set: &BTreeSet<NodeId>| 2 * (set & &agreed).len() > set.len();
        if membership.get_joint_config().iter().all(is_majority) {
            return true;
        }
    }
    false
}

/// Task: renews the lease of the grant that `process` has.  It does so only while the process
/// answers and this node follows the log, so that neither can keep a service that cannot work.
pub async fn keep_renewing(node: &Node, process: &Process) -> Infallible {
    // The fencing number and the end of the lease in the last renewal that the process was sent.
    let mut last_sent = None;
    loop {
        tick(PROBE_INTERVAL).await;
        let sent = now();
        let Some(grant) = process.status().and_then(|status| status.grant) else {
            continue;
        };
        // Until the process has confirmed that renewal, the end of its lease is unknown.
        if last_sent.is_some_and(|(fence, until)| fence == grant.fence && until != grant.until) {
            continue;
        }
        let table = node.services.table();
        let mut leases = table
            .services
            .iter()
            .filter_map(|(no, it)| lease_of(*no, it));
        let Some(mut lease) = leases.find(|it| it.fence == grant.fence) else {
            continue;
        };
        if grant.until <= sent || !node.mounts.dirty.staleness.is_within(Some(lease.length)) {
            continue;
        }
        if node.services.is_restarting() {
            lease.length = lease.length.max(RESTART_LEASE);
        }
        let until = sent + lease.length;
        let fence = grant.fence;
        // Within a grant, all renewals come from one boot of one machine.
        let serial = sent.as_micros() as u64;
        let request = || PeerMsg::RenewService { lease, serial };
        let is_recorded = |reply| matches!(reply, PeerMsg::ServiceRenewed);
        // The process must have shortened its lease before any voter does.
        if until < grant.until || ask_voters(node, request, is_recorded).await {
            process.send(RaftdToService::Hold { fence, until });
            last_sent = Some((fence, until));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(fence: u64, seconds: u64) -> ServiceLease {
        ServiceLease {
            service: ServiceNo::MIN,
            fence,
            length: Duration::from_secs(seconds),
        }
    }

    #[test]
    fn the_latest_renewal_counts() {
        let ledger = Ledger::new();
        assert!(ledger.renew(lease(7, 500), 1));
        assert!(ledger.renew(lease(7, 0), 3));
        assert!(!ledger.renew(lease(7, 500), 2), "it was delayed");
        assert!(ledger.end_of(lease(7, 3)).unwrap() <= now());
        assert!(ledger.renew(lease(8, 500), 1));
        assert!(!ledger.renew(lease(7, 500), 4));
        assert_eq!(ledger.end_of(lease(7, 3)), None);
    }

    #[test]
    fn a_voter_without_a_record_assumes_the_longest_lease() {
        let before = now();
        let ledger = Ledger::new();
        assert!(ledger.end_of(lease(7, 3)).unwrap() >= before + RESTART_LEASE);
        assert!(ledger.end_of(lease(8, 500)).unwrap() >= before + Duration::from_secs(500));
        assert!(ledger.renew(lease(8, 0), 0));
        assert!(ledger.end_of(lease(8, 500)).unwrap() <= now());
    }
}
