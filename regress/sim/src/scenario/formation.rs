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

//! Draws the layout of a cluster, and forms it as dfs-guide(7) describes.

use super::cluster::{Cluster, NAME};
use super::fault::{Fault, FaultId, Outage, between};
use super::node::Node;
use crate::random::{chance, millis, pick, range, shuffle};
use crate::report::count;
use crate::workload::Services;
use common::conf::{DEFAULTS, Peer};
use common::ctl::MemberRole::{self, Learner, Voter, Witness};
use common::ctl::{CtlPeer, CtlReq, PeerState};
use common::fs::NodeId;
use common::service::{DEFAULT_LEASE, LEASE_RANGE};
use common::timing::LOCK_LEASE_MIN;
use std::sync::Arc;
use std::thread::{scope, sleep};
use std::time::Duration;

/// The first members.  Hosts are numbered from 1, beginning with the founders.
#[derive(Debug)]
pub struct Layout {
    /// The number of voters with peer statements; None for one founder that runs dfsctl init.
    static_peers: Option<usize>,
    /// The nodes that join with a token.
    joining: Vec<MemberRole>,
    lock_lease: Duration,
    services: Services,
}

impl Layout {
    pub fn static_peers(voters: usize) -> Layout {
        Layout {
            static_peers: Some(voters),
            joining: Vec::new(),
            lock_lease: DEFAULTS.lock_lease,
            services: Services::default(),
        }
    }

    pub fn tokens(voters: usize) -> Layout {
        Layout {
            static_peers: None,
            joining: vec![Voter; voters - 1],
            lock_lease: DEFAULTS.lock_lease,
            services: Services::default(),
        }
    }

    pub fn with(mut self, role: MemberRole) -> Layout {
        self.joining.push(role);
        self
    }

    pub fn with_lock_lease(mut self, lease: Duration) -> Layout {
        self.lock_lease = lease;
        self
    }

    pub fn with_services(mut self, services: Services) -> Layout {
        self.services = services;
        self
    }

    /// Draws one or two services, mostly with the shortest lease.
    pub fn with_any_services(self) -> Layout {
        count("cluster: services");
        let shortest = Duration::from_secs(*LEASE_RANGE.start());
        self.with_services(Services {
            names: if chance(0.25) {
                &["db", "web"]
            } else {
                &["db"]
            },
            lease: *pick(&[shortest, shortest, DEFAULT_LEASE]),
        })
    }

    pub fn draw() -> Layout {
        let size = match range(1..=100) {
            1..=5 => 1,
            6..=10 => 2,
            11..=78 => 3,
            79..=87 => 4,
            88..=96 => 5,
            _ => *pick(&[6, 7]),
        };
        let mut others = Vec::new();
        if size >= 3 && chance(0.25) {
            others.push(Witness);
        }
        if size >= 2 && chance(if size == 3 { 0.05 } else { 0.35 }) {
            others.push(Learner);
        }
        let voters = size - others.len();
        // A static cluster of one node cannot grow.
        let founded = if chance(0.6) && (voters > 1 || size == 1) {
            Layout::static_peers(voters)
        } else {
            Layout::tokens(voters)
        };
        // With a short lease, more faults outlast it.
        let lease = *pick(&[LOCK_LEASE_MIN, LOCK_LEASE_MIN, DEFAULTS.lock_lease]);
        others
            .into_iter()
            .fold(founded, Layout::with)
            .with_lock_lease(lease)
    }
}

impl Cluster {
    /// Forms a cluster, and starts the workload on it.
    pub fn form(layout: Layout) -> Arc<Cluster> {
        trace!("scenario: forming {layout:?}");
        let cluster = Cluster::empty(layout.lock_lease, layout.services);
        let founders = match layout.static_peers {
            Some(voters) => cluster.start_static(voters),
            None => vec![cluster.init()],
        };
        scope(|threads| {
            for node in &founders {
                threads.spawn(|| cluster.await_role(node, Voter));
            }
        });
        scope(|threads| {
            for role in layout.joining {
                let node = cluster.add_host(role);
                let issuer = pick(&founders);
                let cluster = &cluster;
                threads.spawn(move || cluster.join(&node, role, issuer));
            }
        });
        count(&format!("cluster: size {}", cluster.nodes().len()));
        trace!("scenario: formed");
        cluster.workload.begin();
        cluster
    }

    /// Forms a cluster of three static peers without a workload.  Host 3 is down from before the
    /// first election until the returned fault is healed.  For that long the cluster stays at the
    /// lowest version of this release.
    pub fn form_at_lowest_version() -> (Arc<Cluster>, FaultId) {
        let cluster = Cluster::empty(DEFAULTS.lock_lease, Services::default());
        // A founder votes only once it has met all others.
        let partition = cluster.inject(Fault::Reject(between(&[1], &[2])));
        cluster.start_static(3);
        let remaining = [cluster.node(1), cluster.node(2)];
        let is_third = |peer: &CtlPeer| peer.id == NodeId(3) && peer.state == PeerState::Up;
        for node in &remaining {
            cluster.retry("handshake", || {
                let third = node.peers()?.into_iter().find(is_third);
                third.ok_or("node 3 is not up".into())
            });
        }
        let outage = cluster.inject(Fault::Down(3, Outage::Kill));
        cluster.heal(partition);
        for node in &remaining {
            cluster.await_role(node, Voter);
        }
        (cluster, outage)
    }

    fn start_static(&self, voters: usize) -> Vec<Arc<Node>> {
        count("cluster: static peers");
        let mut nodes: Vec<_> = (0..voters).map(|_| self.add_host(Voter)).collect();
        let peer = |node: &Arc<Node>| Peer {
            id: NodeId(node.index() as u64),
            addr: node.host.addr(),
            descr: None,
        };
        let peers: Vec<Peer> = nodes.iter().map(peer).collect();
        shuffle(&mut nodes);
        for node in &nodes {
            let settings = (NAME.into(), peer(node).id, peers.clone());
            node.host
                .edit_conf(|conf| (conf.cluster, conf.node, conf.peers) = settings);
            node.host.start();
            sleep(millis(1, 200));
        }
        nodes
    }

    fn init(&self) -> Arc<Node> {
        count("cluster: tokens");
        let node = self.add_host(Voter);
        node.host.start();
        let req = CtlReq::Init {
            cluster: NAME.into(),
            addr: Some(node.host.addr().ip()),
        };
        self.retry("init", || node.command(req.clone()));
        node
    }
}
