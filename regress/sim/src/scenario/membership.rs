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

//! The procedures of the manual that change the members.  Faults may interrupt any step, so each is
//! repeated until it succeeds, as an administrator would.

use super::cluster::{Cluster, NAME};
use super::fault::{Fault, Outage, around};
use super::node::{Attempt, Node, Phase};
use super::{choose, ms, secs};
use crate::digests;
use crate::random::{chance, millis};
use crate::report::count;
use common::ctl::MemberRole::{self, Learner, Voter, Witness};
use common::ctl::{CtlPeer, CtlReq, PeerState, Role};
use common::fs::NodeId;
use std::net::SocketAddr;
use std::thread::sleep;

/// The role of node `id` in the member table, if it is up and the Raft membership agrees.
pub fn role_in_effect(peers: &[CtlPeer], id: NodeId) -> Attempt<MemberRole> {
    let peer = peers.iter().find(|peer| peer.id == id);
    let peer = peer.ok_or(format!("node {id}: not a member"))?;
    let is_up = matches!(peer.state, PeerState::Up | PeerState::ThisNode);
    match (peer.member, peer.role) {
        (Some(role @ (Voter | Witness)), Role::Leader | Role::Follower) if is_up => Ok(role),
        (Some(Learner), Role::Learner) if is_up => Ok(Learner),
        (member, role) => Err(format!("node {id}: {}, {role}, {member:?}", peer.state)),
    }
}

/// Accepts the refusal with `text`, which means that an earlier attempt has taken effect.
pub fn or_done<T>(result: Attempt<T>, text: &str) -> Attempt {
    match result {
        Err(cause) if !cause.contains(text) => Err(cause),
        _ => Ok(()),
    }
}

impl Cluster {
    /// Ok if the leader's members pass `check`, and that membership is committed.  dfsctl does not
    /// show the latter, so the leader must commit a later entry in the same term.
    fn confirm(&self, check: impl Fn(&[CtlPeer]) -> Attempt) -> Attempt {
        let leader = self.current_leader()?;
        check(&leader.peers()?)?;
        let term = leader.summary()?.term;
        leader.commit()?;
        sleep(ms(250));
        leader.commit()?;
        if leader.summary()?.term == term {
            check(&leader.peers()?)
        } else {
            Err("the leader has changed".into())
        }
    }

    fn confirm_role(&self, node: &Node, role: MemberRole) -> Attempt {
        let id = node.own_row()?.id;
        self.confirm(|peers| match role_in_effect(peers, id)? {
            found if found == role => Ok(()),
            found => Err(format!("node {id}: is a {found}")),
        })?;
        if !node.is_current() {
            return Err(format!("node {id}: not current"));
        }
        let mut state = node.edit();
        state.id = id;
        state.phase = Phase::Member;
        state.is_damaged = false;
        state.votes = (!state.has_pending_role).then_some(role != Learner);
        Ok(())
    }

    pub fn confirm_removal(&self, id: NodeId) -> Attempt {
        self.confirm(|peers| match peers.iter().find(|peer| peer.id == id) {
            Some(peer) => Err(format!("node {id}: still {}", peer.state)),
            None => Ok(()),
        })
    }

    /// Waits until `node` is a current member with `role`.
    pub fn await_role(&self, node: &Node, role: MemberRole) {
        self.retry("new member", || self.confirm_role(node, role));
    }

    /// Starts `node`, which has an empty data directory, and joins it with a token from `issuer`.
    pub fn join(&self, node: &Node, role: MemberRole, issuer: &Node) {
        self.enable(node);
        let new_token = || self.retry("token", || issuer.token(None));
        let mut token = new_token();
        self.retry("join", || {
            let result = node.command(CtlReq::Join {
                token: token.clone(),
                role,
                force: false,
            });
            if result
                .as_ref()
                .is_err_and(|cause| cause.contains("expired") || cause.contains("revoked"))
            {
                token = new_token();
            }
            or_done(result, &format!("is in cluster {NAME} already"))
        });
        self.await_role(node, role);
        count(&format!("membership: {role} joined"));
    }

    pub fn set_voter(&self, node: &Node, votes: bool) {
        let (role, what) = if votes {
            (Voter, "promote")
        } else {
            (Learner, "demote")
        };
        node.edit().votes = None;
        self.retry(what, || {
            let req = CtlReq::SetVoter {
                node: node.state().id,
                votes,
            };
            let result = self.any_member()?.command(req);
            node.edit().has_pending_role |= result.is_err();
            result
        });
        self.retry(what, || self.confirm_role(node, role));
        count(&format!("membership: {what}d"));
    }

    pub fn leave(&self, node: &Node) {
        let id = node.state().id;
        self.retry("leave", || match node.command(CtlReq::Leave) {
            Ok(_) => Ok(()),
            Err(cause) => self.confirm_removal(id).or(Err(cause)),
        });
        node.edit().is_disabled = true;
        self.retry("leave", || self.confirm_removal(id));
        node.edit().phase = Phase::Removed;
        count("membership: left");
    }

    /// Removes a node that is dead or only unreachable, and then lets it return.  It often holds
    /// the lock, which another node then waits for.
    pub fn remove(&self, node: &Node) {
        let id = node.state().id;
        let host = node.index();
        if let Some(waiter) = self.any_member().ok().filter(|_| chance(0.6)) {
            self.workload.hold_lock(&node.host, secs(8));
            sleep(ms(100));
            self.workload.hold_lock(&waiter.host, secs(1));
        }
        let absence = self.inject(if chance(0.5) {
            Fault::Down(host, Outage::PowerLoss)
        } else {
            Fault::Cut(around(host))
        });
        self.retry("remove", || {
            or_done(
                self.any_member()?.command(CtlReq::Remove(id)),
                "no such node",
            )
        });
        self.retry("remove", || self.confirm_removal(id));
        node.edit().phase = Phase::Removed;
        sleep(millis(300, 3000));
        self.heal(absence);
        count("membership: removed");
    }

    /// Empties the data directory of `node`, and readmits it through `helper`.
    pub fn replace_disk(&self, node: &Node, role: MemberRole, helper: &Node) {
        let id = node.state().id;
        wipe(node);
        if node.is_static() && helper.is_static() {
            self.retry("replace", || helper.command(CtlReq::Replace(id)));
            self.enable(node);
            self.await_role(node, role);
            count("membership: disk replaced, same ID");
        } else {
            self.retry("successor token", || helper.token(Some(id)));
            remove_peer_statements(node);
            self.join(node, role, helper);
            count("membership: disk replaced, new ID");
        }
    }

    /// Gives `node` a port on which nothing listens, and then corrects that.
    pub fn change_address(&self, node: &Node) {
        let id = node.state().id;
        let right = node.host.addr();
        let set = |addr| {
            self.any_member()?
                .command(CtlReq::SetAddress { node: id, addr })
        };
        if set(SocketAddr::new(right.ip(), right.port() + 1)).is_ok() {
            sleep(millis(10, 3000));
        }
        self.retry("address", || set(right));
        node.edit().phase = Phase::Member;
        node.edit().is_damaged = false;
        count("membership: address changed");
    }

    /// Runs a forced recovery on a random node, if one is suitable.
    pub fn force_recovery(&self) {
        let is_suitable =
            |n: &Node| n.is_intact() && !n.is_witness && !self.other_voters(n).is_empty();
        if let Some(survivor) = choose(self.select(is_suitable)) {
            self.recover_on(&survivor, 0.5);
        }
    }

    /// Loses all other nodes, recovers `survivor`, and adds a node with probability `regrowth`.
    pub fn recover_on(&self, survivor: &Node, regrowth: f64) {
        let lost = self.select(|node| node.index() != survivor.index());
        for node in &lost {
            wipe(node);
            node.edit().phase = Phase::Removed;
        }
        self.retry("recover", || survivor.command(CtlReq::Recover(NAME.into())));
        digests::compare();
        if chance(0.5) {
            sleep(millis(1, 2000));
            self.heal(self.inject(Fault::Down(survivor.index(), Outage::PowerLoss)));
        }
        self.await_role(survivor, Voter);
        count("membership: forced recovery");
        if let Some(node) = choose(lost).filter(|_| chance(regrowth)) {
            remove_peer_statements(&node);
            self.match_largest_disk(&node);
            let role = if node.is_witness { Witness } else { Voter };
            self.join(&node, role, survivor);
        }
        self.expect_members();
        self.expect_clean();
    }

    fn enable(&self, node: &Node) {
        node.edit().is_disabled = false;
        self.start(node);
    }
}

pub fn wipe(node: &Node) {
    trace!("fault: host {}: disk lost", node.index());
    count("fault: lost disk");
    node.edit().is_disabled = true;
    node.host.power_off();
    node.host.wipe();
}

fn remove_peer_statements(node: &Node) {
    node.host
        .edit_conf(|conf| (conf.cluster, conf.node, conf.peers) = Default::default());
}
