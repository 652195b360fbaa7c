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

//! The replicated records of the services, and the log operation that changes them.  `service`
//! executes that.

use crate::meta::schema::{DRAINED, SERVICE};
use crate::meta::{MetaError, MetaResult, View};
use common::ctl::service::{LastFailure, ServiceCommand};
use common::fs::{MountRoot, NodeId};
use common::service::Failure;
use serde::{Deserialize, Serialize};
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU8;
use std::time::Duration;

/// Identifies a service while any node is a candidate for it.
pub type ServiceNo = NonZeroU8;

/// What a node says of itself as a candidate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Offer {
    pub priority: u8,
    /// The path of the volume's directory in its dfsd.conf.
    pub subtree: Vec<u8>,
    /// It could start the service now.  The end of a grant clears this.
    pub is_ready: bool,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    pub offer: Offer,
    /// How often the service has failed there since it was last stable, or started by command.
    pub failures: u32,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holder {
    pub node: NodeId,
    /// The log index of the claim.
    pub fence: u64,
    /// The time of the claim, in seconds since 1970.
    pub since: i64,
    pub lease: Duration,
    pub is_started: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    /// It comes first, so that `is_held_by` need not decode the rest.
    pub holder: Option<Holder>,
    pub name: String,
    /// The directory of its volume, from a claim until its removal.  It may have been renamed.
    pub dir: Option<MountRoot>,
    /// It has been stopped since the last claim, so the next one prefers the configured path.
    pub follows_path: bool,
    pub is_stopped: bool,
    /// The node to which it is being moved.
    pub target: Option<NodeId>,
    pub candidates: BTreeMap<NodeId, Candidate>,
    /// All its failures so far.
    pub failures: u64,
    pub last_failure: Option<LastFailure>,
}

impl ServiceRecord {
    /// Whether `node` has the grant with this fencing number, or any node if that is None.
    pub(super) fn has_grant(&self, node: Option<NodeId>, fence: u64) -> bool {
        let is_it = |it: Holder| it.fence == fence && node.is_none_or(|node| node == it.node);
        self.holder.is_some_and(is_it)
    }

    /// The directory in which others get no locks: from a claim until the service has stopped.
    pub fn reserved_dir(&self) -> Option<MountRoot> {
        self.dir
            .filter(|_| self.holder.is_some() || !self.follows_path)
    }

    pub(super) fn forget_failures(&mut self) {
        self.candidates.values_mut().for_each(|it| it.failures = 0);
    }

    /// Ends the present grant at `time`.  Its node must enroll again before it gets another.
    pub(super) fn end_grant(&mut self, failure: Option<Failure>, time: i64) {
        let Some(Holder { node, .. }) = self.holder.take() else {
            return;
        };
        if let Some(candidate) = self.candidates.get_mut(&node) {
            let counts = failure.is_some_and(|it| it != Failure::Lease);
            candidate.failures = candidate.failures.saturating_add(counts.into());
            candidate.offer.is_ready = false;
        }
        if let Some(what) = failure {
            self.failures += 1;
            self.last_failure = Some(LastFailure { node, what, time });
        }
    }
}

/// All services of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServiceTable {
    pub services: BTreeMap<ServiceNo, ServiceRecord>,
    /// The nodes that must hold no service.
    pub drained: BTreeSet<NodeId>,
}

impl ServiceTable {
    pub fn load(v: &View<'_>) -> MetaResult<ServiceTable> {
        let mut services = BTreeMap::new();
        for found in v.load_range(&[], &[SERVICE], |number| number, "service")? {
            let (number, record) = found?;
            let number = u8::try_from(number).ok().and_then(ServiceNo::new);
            services.insert(number.ok_or(MetaError::Corrupt("service"))?, record);
        }
        let drained = v.load(DRAINED, "drained nodes")?.unwrap_or_default();
        Ok(ServiceTable { services, drained })
    }

    pub fn find(&self, name: &str) -> Option<(ServiceNo, &ServiceRecord)> {
        let found = self.services.iter().find(|(_, it)| it.name == name);
        found.map(|(number, record)| (*number, record))
    }

    /// Whether the holder must stop the service, because of a stop, a move, a drain, or the removal
    /// of its directory.
    pub fn must_yield(&self, record: &ServiceRecord) -> bool {
        let is_unwanted = |it: Holder| {
            let is_moving = record.target.is_some() || self.drained.contains(&it.node);
            record.is_stopped || is_moving || record.dir.is_none()
        };
        record.holder.is_some_and(is_unwanted)
    }

    /// The other nodes that may claim the service, the best first: the target of a move, then those
    /// with fewer failures, then those with a higher priority.
    pub fn successors(&self, record: &ServiceRecord) -> Vec<NodeId> {
        let holder = record.holder.map(|it| it.node);
        let mut ready = Vec::from_iter(record.candidates.iter().filter(|(node, it)| {
            it.offer.is_ready && !self.drained.contains(node) && holder != Some(**node)
        }));
        ready.sort_by_key(|(node, it)| {
            (
                record.target != Some(**node),
                it.failures,
                Reverse(it.offer.priority),
            )
        });
        ready.into_iter().map(|(node, _)| *node).collect()
    }
}

/// What `Op::Service` does.  Unless it names a node, it concerns the one that proposes it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceOp {
    Enroll(Offer),
    /// The node no longer has the block, or is no longer a member.
    Withdraw(NodeId),
    Claim {
        lease: Duration,
    },
    /// The service has passed its first check under this grant.
    Started {
        fence: u64,
    },
    /// It has run for long enough that earlier failures no longer count.
    Stable {
        fence: u64,
    },
    Release {
        fence: u64,
        failure: Option<Failure>,
    },
    /// The holder's lease has ended.  Leader only.
    Expire {
        fence: u64,
    },
    Command(ServiceCommand),
}
