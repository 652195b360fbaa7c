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

//! Explains to the administrator why a member is out of reach, and what to do about it.

use super::Peers;
use super::expected::Call;
use super::link::{CONNECT_TIMEOUT, RETRY_MAX};
use super::refusal::Refusal;
use crate::env::clock::{Instant, sleep};
use common::ctl::health::{CtlProblem, Severity};
use common::fs::NodeId;
use common::log::reason;
use common::log_warnx;
use std::io;
use std::net::IpAddr;
use std::time::Duration;

/// A refused caller counts for this long.  A live peer calls again sooner (link.rs).
const REFUSAL_LIFETIME: Duration = Duration::from_secs(5);
const UPGRADE: &str = "upgrade the node with the older release";
/// That procedure keeps the old data directory, which may have changes that no other node has.
pub const EMPTY: &str = "follow \"Emptying a node\" in dfs-repair(7), and join again";

// A refused peer calls again before its refusal is forgotten, so that is logged only once.
const _: () =
    assert!(CONNECT_TIMEOUT.as_millis() + RETRY_MAX.as_millis() < REFUSAL_LIFETIME.as_millis());

/// Why a member does not answer.
pub struct Diagnosis {
    /// Its remedy gives up no node, so it is safe in any state of the cluster.
    pub problem: CtlProblem,
    /// The further remedy that gives up the member.  It holds only if the cluster can spare that.
    pub if_lost: Option<String>,
}

impl Peers {
    /// Records why a caller was refused, if it has a peer's address.  Of two nodes with different
    /// versions or cluster names, only the one that is called learns the reason.  The caller is not
    /// authenticated, so this serves only as an explanation.
    pub(super) fn note_refused_caller(&self, from: IpAddr, e: &io::Error) {
        let Some(refusal @ (Refusal::Versions { .. } | Refusal::ClusterName)) = Refusal::of(e)
        else {
            return;
        };
        let mut is_new = false;
        let mut table = self.table.lock();
        for peer in table.values_mut().filter(|peer| peer.addr.ip() == from) {
            let last = peer.refused_call.replace((refusal.clone(), Instant::now()));
            is_new |= last.is_none_or(|(_, at)| at.elapsed() >= REFUSAL_LIFETIME);
        }
        drop(table);
        if is_new && matches!(refusal, Refusal::Versions { .. }) {
            log_warnx!("{from}: refused: {refusal}: {UPGRADE}");
        }
    }

    /// The latest connection attempt by a cluster that expects a different member at this address
    /// (expected.rs).  None if that is old, or has come from this node's own cluster.
    pub fn foreign_call(&self) -> Option<Call> {
        let (call, at) = self.me.calls.latest()?;
        let is_removed = self.me.store.known_peers().is_removed(call.from);
        let is_known = is_removed || self.is_configured(call.from);
        let is_member = |id: &NodeId| self.get(*id, |p| p.addr.ip()) == Some(call.addr);
        let is_own =
            (is_known && call.cluster == self.me.cluster) || self.members().iter().any(is_member);
        (at.elapsed() < REFUSAL_LIFETIME && !is_own).then_some(call)
    }

    /// On a node without peers that has just started: waits until any cluster that still counts
    /// this machine as a member has had the time to connect, so that `foreign_call` is reliable.
    pub async fn await_foreign_calls(&self) {
        if self.members().is_empty() {
            sleep((RETRY_MAX * 3 / 2).saturating_sub(self.started.elapsed())).await;
        }
    }

    /// The other members, in order of ID.
    pub fn members(&self) -> Vec<NodeId> {
        let mut members = self.ids(|peer| peer.links.is_some());
        members.sort();
        members
    }

    /// The problem of each member to which there is no connection.
    pub fn unreachable(&self) -> Vec<CtlProblem> {
        let is_down = |id: &NodeId| self.control(*id).is_ok_and(|link| link.check().is_err());
        let down = self.members().into_iter().filter(is_down);
        down.map(|id| self.diagnose(id).problem).collect()
    }

    /// Explains why member `id` does not answer.
    pub fn diagnose(&self, id: NodeId) -> Diagnosis {
        let link = self.control(id);
        let refusal = link.as_ref().ok().and_then(|link| link.refusal());
        let refusal = refusal.map(|refusal| match refusal {
            Refusal::Closed => self.refused_call(id).unwrap_or(refusal),
            _ => refusal,
        });
        let addr = self.get(id, |peer| peer.addr.to_string());
        let addr = addr.unwrap_or_default();
        let remove = format!("if it is lost for good, run dfsctl remove {id}");
        let diagnosis = |kind, text: String, remedy: String, if_lost| Diagnosis {
            problem: CtlProblem::new(Severity::Warning, kind, text, remedy).of(id),
            if_lost,
        };
        // Whatever answers there is a working member, which no remedy may stop or replace.
        if let Some(successor) = self.successor_at_address(id) {
            let kind = if refusal.is_some() { "refused" } else { "down" };
            let text = format!("replaced: its address {addr} is now that of node {successor}");
            let remedy = format!("if it has moved, start it and run dfsctl address {id} ADDRESS");
            return diagnosis(kind, text, remedy, Some(remove));
        }
        match (refusal, link.and_then(|link| link.check())) {
            (Some(Refusal::Silent), _) => {
                let text = format!("hung: {addr} accepts connections but does not answer");
                let remedy = "check its disk and its load, or run dfsctl restart on it";
                diagnosis("hung", text, remedy.into(), None)
            }
            (Some(refusal), _) => {
                let (remedy, if_lost) = self.remedies(id, &addr, &refusal);
                diagnosis("refused", format!("refused: {refusal}"), remedy, if_lost)
            }
            (None, Err(e)) if e.kind() == io::ErrorKind::InvalidData => diagnosis(
                "refused",
                format!("refused: {e}"),
                wrong_node_remedy(&addr),
                None,
            ),
            (None, state) => {
                let cause = state.map_or_else(|e| reason(&e), |()| "no answer".into());
                let text = format!("down: {addr}: {cause}");
                let remedy = "start dfsd on it, or repair the network";
                diagnosis("down", text, remedy.into(), Some(remove))
            }
        }
    }

    /// The working member, perhaps this node, that has the same address as member `id`.
    fn successor_at_address(&self, id: NodeId) -> Option<NodeId> {
        let table = self.table.lock();
        let addr = table.get(&id)?.addr;
        let mut others = table.iter().filter(|(other, _)| **other != id);
        let found = others.find(|(other, p)| p.addr == addr && (p.up || **other == self.me.node));
        found.map(|(other, _)| *other)
    }

    /// Why this node has refused a connection from the address of peer `id`, if that was recent.
    fn refused_call(&self, id: NodeId) -> Option<Refusal> {
        let (refusal, at) = self.get(id, |peer| peer.refused_call.clone())??;
        (at.elapsed() < REFUSAL_LIFETIME).then_some(refusal)
    }

    /// The advice after a failed handshake with member `id` at `addr`: a remedy that is always
    /// safe, and perhaps one that gives up the member's data (`Diagnosis::if_lost`).
    fn remedies(&self, id: NodeId, addr: &str, refusal: &Refusal) -> (String, Option<String>) {
        let mut if_lost = None;
        let remedy = match refusal {
            Refusal::Versions { .. } => UPGRADE.into(),
            Refusal::ClusterName if self.is_configured(id) => {
                let correct = "if that node has the wrong one, stop it, correct it, \
                               and move its data directory away";
                if_lost = Some(correct.into());
                "compare the cluster name in dfsd.conf on both nodes".into()
            }
            Refusal::OtherNode { .. } => wrong_node_remedy(addr),
            Refusal::Secret => {
                "copy dfsd.key from a working node to the new one, and run dfsctl restart there"
                    .into()
            }
            Refusal::Removed | Refusal::OwnClone => {
                format!("on node {}, {EMPTY}", self.me.node)
            }
            // Only a node that is in the cluster can judge whether this one may be replaced.
            Refusal::OwnStoreChanged => format!(
                "check that the data disk of node {} is mounted; \
                 if its data is lost, run dfsctl health on another node",
                self.me.node
            ),
            Refusal::PeerStoreChanged | Refusal::KeyChanged | Refusal::KeyReplaced => {
                if_lost = Some(self.replacement_advice(id));
                "check that its data disk is mounted".into()
            }
            Refusal::PeerClone => format!("on the copy, {EMPTY}"),
            Refusal::LostState => "wait; that needs a quorum of the other nodes".into(),
            Refusal::Retired => "stop it, move its data directory away and start it again".into(),
            Refusal::ClusterName | Refusal::Closed | Refusal::Silent => {
                if_lost = Some(self.replacement_advice(id));
                "run dfsctl health on it".into()
            }
        };
        (remedy, if_lost)
    }

    /// The advice on how the machine of member `id` can return with an empty data directory.
    fn replacement_advice(&self, id: NodeId) -> String {
        if self.is_configured(id) {
            format!("if its data is lost, run dfsctl replace {id} on another node")
        } else {
            format!("if its data is lost, run dfsctl token {id} on another node, and let it join")
        }
    }
}

/// The remedy if something other than the member answers at its address.
fn wrong_node_remedy(addr: &str) -> String {
    format!("check what listens on {addr}")
}
