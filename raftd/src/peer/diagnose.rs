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

use super::link::{CONNECT_TIMEOUT, RETRY_MAX};
use super::refusal::Refusal;
use super::Peers;
use crate::env::clock::Instant;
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
/// The kind of problem of a member that takes no connection, and the remedy that needs no quorum.
pub const DOWN: &str = "down";
pub const BRING_UP: &str = "start dfsd on it, or repair the network";

// A refused peer calls again before its refusal is forgotten, so that is logged only once.
const _: () =
    assert!(CONNECT_TIMEOUT.as_millis() + RETRY_MAX.as_millis() < REFUSAL_LIFETIME.as_millis());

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
        down.map(|id| self.diagnose(id)).collect()
    }

    /// The problem of member `id`, which does not answer.
    pub fn diagnose(&self, id: NodeId) -> CtlProblem {
        let link = self.control(id);
        let refusal = link.as_ref().ok().and_then(|link| link.refusal());
        let refusal = refusal.map(|refusal| match refusal {
            Refusal::Closed => self.refused_call(id).unwrap_or(refusal),
            _ => refusal,
        });
        let addr = self.get(id, |peer| peer.addr.to_string());
        let addr = addr.unwrap_or_default();
        let (kind, text, remedy) = match (refusal, link.and_then(|link| link.check())) {
            (Some(Refusal::Silent), _) => (
                "hung",
                format!("hung: {addr} accepts connections but does not answer"),
                "check its disk and its load, or run dfsctl restart on it".into(),
            ),
            (Some(refusal), _) => (
                "refused",
                format!("refused: {refusal}"),
                self.remedy(id, &refusal),
            ),
            (None, Err(e)) if e.kind() == io::ErrorKind::InvalidData => (
                "refused",
                format!("refused: {e}"),
                format!("check what listens on {addr}"),
            ),
            (None, state) => {
                let cause = state.map_or_else(|e| reason(&e), |()| "no answer".into());
                let remedy = format!("{BRING_UP}; if it is lost for good, dfsctl remove {id}");
                (DOWN, format!("down: {addr}: {cause}"), remedy)
            }
        };
        CtlProblem::new(Severity::Warning, kind, text, remedy).of(id)
    }

    fn refused_call(&self, id: NodeId) -> Option<Refusal> {
        let (refusal, at) = self.get(id, |peer| peer.refused_call.clone())??;
        (at.elapsed() < REFUSAL_LIFETIME).then_some(refusal)
    }

    fn remedy(&self, id: NodeId, refusal: &Refusal) -> String {
        let me = self.me.node;
        let replace = |node| match self.is_configured(node) {
            true => format!("stop node {node}, then dfsctl replace {node} on another node"),
            false => format!("stop node {node}, then dfsctl token {node} on another node"),
        };
        let changed = |node| {
            let replace = replace(node);
            format!("check that its data disk is mounted; if the data is lost, {replace}")
        };
        match refusal {
            Refusal::Versions { .. } => UPGRADE.into(),
            Refusal::ClusterName => "correct the cluster name in its dfsd.conf".into(),
            Refusal::OtherNode { .. } => format!("correct the address: dfsctl address {id} ..."),
            Refusal::Secret => "copy dfsd.key from a working node, and run dfsctl restart".into(),
            Refusal::Removed | Refusal::OwnClone => {
                format!("stop node {me}, empty its data directory and join again")
            }
            Refusal::OwnStoreChanged => changed(me),
            Refusal::PeerStoreChanged | Refusal::KeyChanged | Refusal::KeyReplaced => changed(id),
            Refusal::PeerClone => "stop the copy, and empty its data directory".into(),
            Refusal::LostState => "wait; that needs a quorum of the other nodes".into(),
            Refusal::Retired => "stop it, empty its data directory and start it again".into(),
            Refusal::Closed | Refusal::Silent => {
                let replace = replace(id);
                format!("run dfsctl health on it; if it has lost its data, {replace}")
            }
        }
    }
}
