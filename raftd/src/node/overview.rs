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

//! dfsctl show cluster.  Each member is asked, so that no quorum is needed and nothing is stale.

use super::Node;
use super::status::SHOW_TIMEOUT;
use crate::peer::handshake::NO_NODE_ID;
use crate::peer::wire::PeerMsg;
use common::ctl::CtlRep;
use common::ctl::cluster::{CtlCluster, CtlOverview, Scrub};
use common::fs::NodeId;
use common::node_name::NodeName;
use futures_util::future::join_all;
use std::iter::once;

/// A peer's release is cut to this many characters.
const RELEASE_MAX: usize = 64;

impl Node {
    /// The records of dfsctl show cluster: the release and the last scrub of each member.  A node
    /// that is no member lists only itself.
    pub(super) async fn show_cluster(&self) -> Vec<CtlRep> {
        let conf = self.conf();
        let me = self.consensus.id();
        let is_member = self.is_member();
        let mut peers = self.consensus.peers.members();
        peers.retain(|_| is_member);
        let ask = |id| async move { record(id, self.ask_overview(id).await) };
        let mut members = join_all(peers.into_iter().map(ask)).await;
        members.push(record(me, Some(self.own_overview())));
        members.sort_by_key(|member| member.id);
        let cluster = CtlCluster {
            name: conf.cluster,
            node: me,
            is_member,
        };
        // The names that accompany every reply leave out a node without an ID.
        let name = (me == NO_NODE_ID && !conf.name.is_empty()).then_some(NodeName {
            id: me,
            name: conf.name,
            is_removed: false,
        });
        let records = once(CtlRep::Cluster(cluster)).chain(name.map(CtlRep::Name));
        records
            .chain(members.into_iter().map(CtlRep::Overview))
            .collect()
    }

    pub(super) fn own_overview(&self) -> PeerMsg {
        PeerMsg::OverviewRep {
            release: env!("CARGO_PKG_VERSION").into(),
            last_scrub: self.last_scrub.get(),
        }
    }

    /// Asks peer `id` for its release and last scrub; None if it does not answer.
    async fn ask_overview(&self, id: NodeId) -> Option<PeerMsg> {
        let link = self.consensus.peers.control(id).ok()?;
        link.call(PeerMsg::Overview, SHOW_TIMEOUT).await.ok()
    }
}

/// Turns the `reply` of member `id` into its line of dfsctl show cluster.
fn record(id: NodeId, reply: Option<PeerMsg>) -> CtlOverview {
    let (release, scrub) = match reply {
        Some(PeerMsg::OverviewRep {
            release,
            last_scrub,
        }) => (
            Some(release.chars().take(RELEASE_MAX).collect()),
            last_scrub.map_or(Scrub::NotRecorded, Scrub::Completed),
        ),
        _ => (None, Scrub::Unknown),
    };
    CtlOverview { id, release, scrub }
}
