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

//! Has openraft follow the members that the tree has (fs/member.rs), and does what an
//! administrator wants of them.  raftd only.
//!
//! The leader takes one step at a time, each of which can be taken again; what the next
//! one is can be seen in the tree and in openraft's members, so that any leader goes on.
//! No voter goes before a majority of those that stay is there.

use super::{join, replace};
use crate::env::clock::{sleep, tick, timeout, Instant};
use crate::env::task::block_in_place;
use crate::fs::op::{Identity, Op, ReplaceStep};
use crate::fs::{member, Member};
use crate::node::Engine;
use crate::peer::handshake::{NOBODY, VERSIONS};
use crate::peer::wire::{Candidate, LogId, PeerMsg, Vote};
use crate::peer::PeerView;
use crate::raft::transfer::{self, To};
use crate::session::expiry;
use crate::store::datadir::known_peers::StoreId;
use crate::store::types::{PeerNode, TypeConfig};
use common::conf::VOTERS_MAX;
use common::ctl::MemberRole;
use common::fs::NodeId;
use common::{log_debug, log_info};
use openraft::{ChangeMembers, RaftMetrics};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

const LOOK: Duration = Duration::from_millis(200);
/// An election is over by then.
const LEADERLESS: Duration = Duration::from_secs(3);
/// After its start a node has heard by then who is there, or refuses it.
const HEARS_AFTER: Duration = Duration::from_secs(4);
pub const LIMIT: Duration = Duration::from_secs(10);
/// Who lacks no more entries than this can vote without a delay for others.
const NEARLY: u64 = 1000;

/// The task, which runs for ever.
pub async fn run(engine: Arc<Engine>) {
    let (mut told, mut led) = (String::new(), Instant::now());
    loop {
        tick(LOOK).await;
        engine.keep_links();
        // The last one that it has heard of may be anywhere.
        let peers = engine.peers();
        let is_there =
            |leader| leader == peers.me.node || peers.view(leader).is_some_and(|view| view.up);
        if engine.metrics().current_leader.is_some_and(is_there) {
            led = Instant::now();
        } else if led.elapsed() > LEADERLESS {
            ask_for_members(&engine).await;
            led = Instant::now();
        }
        if !engine.raft().is_leader() {
            if let Err(e) = vouch(&engine).await {
                log_debug!("members: {e}");
            }
            continue;
        }
        if !is_due(&engine) {
            continue;
        }
        // A new leader may not have applied what it knows of the members.
        if engine.barrier.wait(Instant::now() + LIMIT).await.is_err() {
            continue;
        }
        let why = match timeout(LIMIT, step(&engine)).await {
            Ok(Ok(())) => String::new(),
            Ok(Err(e)) => e,
            Err(_) => "not in time".into(),
        };
        if why != told && !why.is_empty() {
            log_debug!("members: {why}");
        }
        told = why;
    }
}

/// Who leads may have come while this node was away, and is a stranger to it; or it is at
/// another address, which some other member knows.
async fn ask_for_members(engine: &Engine) {
    let (peers, met) = (engine.peers(), engine.store.met());
    for node in peers.nodes().into_keys() {
        let Ok(link) = peers.control(node) else {
            continue;
        };
        if let Ok(PeerMsg::MembersRep(there)) = link.call(PeerMsg::Members, LIMIT / 5).await {
            for (node, identity) in there {
                if let Err(e) = block_in_place(|| met.introduce(node, &identity)) {
                    log_debug!("peers: {e}");
                }
                peers.meet(node, identity.addr);
                if peers.missing().contains(&node) {
                    peers.find(node, identity.addr).await;
                }
            }
        }
    }
}

/// A node of dfsd.conf that has lost its directory comes with the secret of the cluster.
/// A leader that came by a token has none, and takes another member's word for it.
async fn vouch(engine: &Engine) -> Result<(), String> {
    let returned = || {
        let mut returned = unlisted(engine, &wanted(engine));
        let lost = replace::unfinished(engine);
        let is_awaited = |node| {
            let mut lost = lost.iter().map(|(_, lost)| lost);
            lost.any(|lost| lost.node == node && lost.step == ReplaceStep::Joining)
        };
        returned.retain(|(node, _)| is_awaited(*node));
        returned
    };
    if replace::unfinished(engine).is_empty() || returned().is_empty() {
        return Ok(());
    }
    let current = engine.barrier.wait(Instant::now() + LIMIT / 5).await;
    current.map_err(|e| e.to_string())?;
    for (node, identity) in returned() {
        propose(engine, Op::UpdateMember { node, identity }).await?;
    }
    Ok(())
}

/// The members that have not left, where this node reaches them.
pub fn there(engine: &Engine) -> Vec<(NodeId, Identity)> {
    let members = wanted(engine).into_iter();
    let there = members.filter(|(_, member)| member.role != MemberRole::Removed);
    let now = |(node, Member { identity, .. })| {
        let addr = engine.peers().has_moved(node).unwrap_or(identity.addr);
        (node, Identity { addr, ..identity })
    };
    there.map(now).collect()
}

/// Whether another node can vote, with those that are to.
pub fn has_room(engine: &Engine) -> bool {
    let votes = |role| matches!(role, MemberRole::Voter | MemberRole::Witness);
    let wanted = wanted(engine).into_iter();
    let wanted = wanted.filter(|(_, member)| votes(member.role)).count();
    let voters = engine.metrics().membership_config.voter_ids().count();
    wanted.max(voters) < VOTERS_MAX
}

/// Whether there may be anything to do.
fn is_due(engine: &Engine) -> bool {
    let wanted = wanted(engine);
    let m = engine.metrics();
    let is_so = |(node, member): &(NodeId, Member)| {
        let is_member = m.membership_config.nodes().any(|(id, _)| id == node);
        let is_voter = is_voter(&m, *node);
        match member.role {
            MemberRole::Removed => !is_member,
            MemberRole::Leaving => false,
            MemberRole::Learner => is_member && !is_voter,
            MemberRole::Voter | MemberRole::Witness => is_voter,
        }
    };
    m.membership_config.get_joint_config().len() > 1
        || engine.store.lost().is_some()
        || !replace::unfinished(engine).is_empty()
        || !replace::forgotten(engine).is_empty()
        || next_level(engine, None).is_some()
        || !unlisted(engine, &wanted).is_empty()
        || !wanted.iter().all(is_so)
}

/// What the tree has.
fn wanted(engine: &Engine) -> Vec<(NodeId, Member)> {
    member::list(&engine.store.meta().read()).unwrap_or_default()
}

/// All that can be done now, one after the other.
async fn step(engine: &Engine) -> Result<(), String> {
    if engine.metrics().membership_config.get_joint_config().len() > 1 {
        // A leader was lost in the middle of a change.
        return change(engine, ChangeMembers::AddVoterIds([].into()), true).await;
    }
    if let Some(level) = next_level(engine, None) {
        propose(engine, Op::SetClusterVersion(level)).await?;
        log_info!("all members know version {level}");
    }
    if let Some(lost) = engine.store.lost() {
        return note_recovery(engine, &lost).await;
    }
    for (node, store) in replace::forgotten(engine) {
        replace::take_back(engine, node, store).await?;
    }
    let replaced = replace::unfinished(engine);
    // One that has to wait holds up no other.
    let mut done = Ok(());
    for (store, lost) in &replaced {
        done = replace::advance(engine, *store, *lost).await.and(done);
    }
    for (node, identity) in unlisted(engine, &wanted(engine)) {
        done = propose(engine, Op::UpdateMember { node, identity })
            .await
            .and(done);
    }
    let wanted = wanted(engine);
    for (node, member) in &wanted {
        let (node, member) = (*node, *member);
        let is_replaced = replaced.iter().any(|(_, lost)| lost.node == node);
        // One that has forgotten may not have heard its new number yet.
        let is_awaited = member.role == MemberRole::Leaving
            && wanted.iter().any(|(next, other)| {
                let is_it = other.identity.key == member.identity.key && *next != node;
                let is_up = engine.peers().view(*next).is_some_and(|view| view.up);
                is_it && !is_up && !matches!(other.role, MemberRole::Leaving | MemberRole::Removed)
            });
        if !is_awaited && (!is_replaced || member.role == MemberRole::Leaving) {
            done = follow(engine, node, member.role).await.and(done);
        }
    }
    done
}

/// The tree shall know for ever that this node has gone on alone.
async fn note_recovery(engine: &Engine, lost: &[(NodeId, StoreId)]) -> Result<(), String> {
    let members = engine.metrics().membership_config;
    let op = Op::Recover {
        node: engine.peers().me.node,
        last: members.log_id().map_or(0, |id| id.index),
        lost: lost.iter().map(|(node, store)| (*node, store.0)).collect(),
    };
    propose(engine, op).await?;
    // Until the disk has that, only this file tells who is refused.
    let (store, mut checkpoints) = (&engine.store, engine.store.checkpoints());
    let applied = store.shown();
    while checkpoints.borrow_and_update().index() < Some(applied) {
        store.hurry_checkpoint();
        checkpoints.changed().await.map_err(|e| e.to_string())?;
    }
    let ended = block_in_place(|| engine.store.end_recovery());
    ended.map_err(|e| e.to_string())
}

/// Has a member be what the tree says, or a step nearer to it.
async fn follow(engine: &Engine, node: NodeId, role: MemberRole) -> Result<(), String> {
    let m = engine.metrics();
    let members = &m.membership_config;
    let is_voter = is_voter(&m, node);
    let is_member = members.nodes().any(|(id, _)| *id == node);
    match role {
        MemberRole::Leaving | MemberRole::Removed | MemberRole::Learner if is_voter => {
            if !can_go(engine, node) {
                return Err(format!("node {node} stays: the others cannot go on alone"));
            }
            if node == engine.peers().me.node {
                transfer::hand_over(&engine.consensus, To::Anybody).await;
                return Ok(());
            }
            change(engine, ChangeMembers::RemoveVoters([node].into()), true).await?;
            log_info!("node {node}: votes no more");
        }
        MemberRole::Leaving | MemberRole::Removed if is_member && !has_heard(engine, &m, node) => {}
        MemberRole::Leaving | MemberRole::Removed if is_member => {
            change(engine, ChangeMembers::RemoveNodes([node].into()), false).await?;
        }
        MemberRole::Leaving if has_locks(engine, node) => {
            return Err(format!("node {node} may still count on its locks"));
        }
        MemberRole::Leaving => {
            let role = MemberRole::Removed;
            propose(engine, Op::SetRole { node, role }).await?;
            log_info!("node {node}: has left");
        }
        MemberRole::Removed => {}
        MemberRole::Voter | MemberRole::Witness | MemberRole::Learner if !is_member => {
            let added = engine.raft().add_learner(node, PeerNode, false).await;
            added.map_err(|e| e.to_string())?;
        }
        MemberRole::Voter | MemberRole::Witness if !is_voter => {
            let is_room = members.voter_ids().count() < VOTERS_MAX;
            if is_room && is_nearly_current(engine, node) {
                change(engine, ChangeMembers::AddVoterIds([node].into()), false).await?;
                log_info!("node {node}: votes");
            }
        }
        MemberRole::Voter | MemberRole::Witness | MemberRole::Learner => {}
    }
    Ok(())
}

/// Whether a node knows that it votes no more, and that this is agreed; or is down.
fn has_heard(engine: &Engine, m: &RaftMetrics<TypeConfig>, node: NodeId) -> bool {
    let is_up = engine.peers().view(node).is_some_and(|view| view.up);
    let changed = m.membership_config.log_id().map_or(0, |id| id.index);
    !is_up || engine.peers().applied(node) >= changed
}

/// Whether a node that is cut off may count on locks, which end with its session: until
/// the leader has taken them away, when its lease has run out (lease.rs).
pub fn has_locks(engine: &Engine, node: NodeId) -> bool {
    let mut sessions = expiry::sessions(&engine.store).into_iter();
    sessions.any(|(_, session, has_locks)| session.node == node && has_locks)
}

fn is_voter(m: &RaftMetrics<TypeConfig>, node: NodeId) -> bool {
    m.membership_config.voter_ids().any(|id| id == node)
}

fn matched(m: &RaftMetrics<TypeConfig>, node: NodeId) -> u64 {
    let matched = m.replication.as_ref().and_then(|all| all.get(&node));
    matched.copied().flatten().map_or(0, |id| id.index)
}

/// Whether a learner has all but a little.
pub fn is_nearly_current(engine: &Engine, node: NodeId) -> bool {
    let m = engine.metrics();
    let matched = matched(&m, node);
    let last = m.last_log_index.unwrap_or(0);
    let view = engine.peers().view(node);
    let is_whole = view.is_some_and(|view| view.up && view.resync.is_none());
    matched > 0 && is_whole && last.saturating_sub(matched) <= NEARLY
}

/// Whether the other voters can go on without that one, as far as this node hears of
/// them: a majority that takes entries, and somebody who has the contents.
pub fn can_go(engine: &Engine, node: NodeId) -> bool {
    let peers = engine.peers();
    let (me, store) = (peers.me.node, &engine.store);
    let is_whole = |id: &NodeId| match peers.view(*id) {
        _ if *id == me => !store.is_resyncing(),
        Some(p) => p.up && p.resync.is_none() && !p.needs_resync,
        None => false,
    };
    let is_witness = |id: &NodeId| match *id == me {
        true => store.is_witness(),
        false => peers.view(*id).is_some_and(|p| p.is_witness),
    };
    let members = engine.metrics().membership_config;
    let others: BTreeSet<NodeId> = members.voter_ids().filter(|id| *id != node).collect();
    let whole: Vec<&NodeId> = others.iter().filter(|id| is_whole(id)).collect();
    2 * whole.len() > others.len() && whole.iter().any(|id| !is_witness(id))
}

pub async fn change(
    engine: &Engine,
    how: ChangeMembers<NodeId, PeerNode>,
    retain: bool,
) -> Result<(), String> {
    let changed = engine.raft().change_membership(how, retain).await;
    changed.map(drop).map_err(|e| e.to_string())
}

async fn propose(engine: &Engine, op: Op) -> Result<(), String> {
    let done = engine.proposer.carry_out(op, LIMIT).await;
    done.map(drop).map_err(|e| e.to_string())
}

/// The version that all members speak, but maybe one that is about to go, if the tree may
/// have what it brought by now.
fn next_level(engine: &Engine, without: Option<NodeId>) -> Option<u16> {
    let (peers, members) = (engine.peers(), engine.metrics().membership_config);
    // One that has only just stopped may come back with another.
    let is_there = |node| peers.control(node).is_ok_and(|link| link.check().is_ok());
    let speaks = |node: NodeId| match peers.view(node) {
        _ if node == peers.me.node || Some(node) == without => Some(*VERSIONS.end()),
        Some(view) if view.up && is_there(node) => peers.version(node),
        _ => None,
    };
    let all: Option<Vec<u16>> = members.nodes().map(|(id, _)| speaks(*id)).collect();
    let least = all?.into_iter().min()?.min(*VERSIONS.end());
    (least > engine.store.level()).then_some(least)
}

/// Members of which the tree does not know enough, and what this node knows of them.
fn unlisted(engine: &Engine, wanted: &[(NodeId, Member)]) -> Vec<(NodeId, Identity)> {
    let (peers, met) = (engine.peers(), engine.store.met());
    let members = engine.metrics().membership_config;
    let nodes = peers.nodes();
    let known = |node: NodeId| {
        let is_me = node == peers.me.node;
        let known = wanted.iter().find(|(id, _)| *id == node);
        if known.is_some_and(|(_, m)| matches!(m.role, MemberRole::Leaving | MemberRole::Removed)) {
            return None;
        }
        let known = known.map(|(_, member)| member.identity);
        if known.is_none() && !members.voter_ids().any(|id| id == node) {
            return None;
        }
        let addr = match is_me {
            true => join::own_addr(engine)?,
            false => nodes.get(&node)?.0,
        };
        let identity = Identity {
            store: if is_me {
                engine.store.id()
            } else {
                met.store_of(node)?
            }
            .0,
            key: if is_me {
                peers.me.key
            } else {
                met.key_of(node)?
            }
            .0,
            addr: match known {
                Some(known) => peers.has_moved(node).unwrap_or(known.addr),
                None => addr,
            },
        };
        (known != Some(identity)).then_some((node, identity))
    };
    members.nodes().filter_map(|(id, _)| known(*id)).collect()
}

/// The member, or why there is none.
fn find(engine: &Engine, node: NodeId) -> Result<Member, String> {
    let found = member::get(&engine.store.meta().read(), node);
    let found = found.map_err(|e| e.to_string())?;
    let found = found.filter(|member| member.role != MemberRole::Removed);
    found.ok_or("no such node".into())
}

async fn is_current(engine: &Engine) -> Result<(), String> {
    let current = engine.barrier.wait(Instant::now() + LIMIT).await;
    current.map_err(|e| e.to_string())
}

/// Waits until the tree or openraft says so.
async fn until(is_so: impl Fn() -> bool) -> Result<(), String> {
    // Locks that nobody renews last as long as that.
    let end = Instant::now() + 2 * LIMIT;
    while !is_so() {
        if Instant::now() > end {
            return Err("begun, and not done yet: see dfsctl status".into());
        }
        sleep(LOOK / 4).await;
    }
    Ok(())
}

/// A majority is lost for good: from the next start on this node is all members.
pub async fn recover(engine: &Engine, cluster: &str) -> Result<(), String> {
    let (me, peers) = (&engine.peers().me, engine.peers());
    if me.node == NOBODY || cluster != me.cluster {
        return Err("not the name of this cluster".into());
    }
    if engine.store.is_witness() {
        return Err("a witness has no contents: recover on another node".into());
    }
    let store = &engine.store;
    if !store.is_resyncing() && store.taken_upto() > 0 {
        // A checkpoint will say that it has all.
        store.hurry_checkpoint();
        let _ = until(|| store.taken_upto() == 0).await;
    }
    if store.is_resyncing() || store.taken_upto() > 0 {
        return Err("this node does not have all of the tree: see \"Salvage\" in dfsd(8)".into());
    }
    let m = engine.metrics();
    let members = &m.membership_config;
    if members.voter_ids().all(|id| id == me.node) {
        return Err("nobody is missing".into());
    }
    // By then it has tried to reach them.
    sleep(HEARS_AFTER.saturating_sub(engine.started.elapsed())).await;
    // Who has forgotten or takes the tree of others is there, and of no help.
    let is_up = |id: &NodeId| {
        let is_whole = |p: PeerView| p.up && p.resync.is_none();
        *id == me.node || peers.view(*id).is_some_and(is_whole)
    };
    let expels = |id: &&NodeId| **id != me.node && peers.expels(**id);
    if let Some((node, _)) = members.nodes().find(|(id, _)| expels(id)) {
        return Err(format!("node {node} is up: this one is no member any more"));
    }
    let voters: Vec<NodeId> = members.voter_ids().collect();
    if 2 * voters.iter().filter(|id| is_up(id)).count() > voters.len() {
        return Err("a majority is there: use dfsctl remove, or stop it first".into());
    }
    let all: Vec<NodeId> = members.nodes().map(|(id, _)| *id).collect();
    check_last(engine, &all).await?;
    let mut lost = engine.store.met().all();
    lost.retain(|(node, _)| *node != me.node);
    let begun = block_in_place(|| engine.store.go_alone(&lost));
    begun.map_err(|e| e.to_string())
}

/// Refuses if another node that is up has entries that this one lacks, or later ones in
/// their place: the question is that of a candidate, which changes nothing.
async fn check_last(engine: &Engine, nodes: &[NodeId]) -> Result<(), String> {
    let (m, peers) = (engine.metrics(), engine.peers());
    let own = engine.store.log().last().map(LogId::from);
    let vote = Vote {
        term: m.current_term + 1,
        node: peers.me.node,
        committed: false,
    };
    let ask = Candidate {
        vote,
        last: own,
        transfer: false,
    };
    let order = |id: Option<LogId>| id.map(|id| (id.term, id.index));
    for node in nodes.iter().filter(|id| **id != peers.me.node) {
        let is_whole = |p: PeerView| p.up && !p.is_witness && p.resync.is_none();
        if !peers.view(*node).is_some_and(is_whole) {
            continue;
        }
        let link = peers.control(*node).map_err(|e| e.to_string())?;
        match link.call(PeerMsg::PreVote(ask), LIMIT / 5).await {
            Ok(PeerMsg::VoteRep(voted)) if order(voted.last) > order(own) => {
                return Err(format!("node {node} has more than this one: recover there"));
            }
            Ok(PeerMsg::VoteRep(_)) => {}
            _ => {
                return Err(format!(
                    "node {node} is up, and may have more than this one"
                ))
            }
        }
    }
    Ok(())
}

/// Whether this node wanted to leave, and others go on without it.
pub fn has_left(engine: &Engine) -> bool {
    let node = engine.peers().me.node;
    let own = member::get(&engine.store.meta().read(), node)
        .ok()
        .flatten();
    let leaves = own.is_some_and(|m| matches!(m.role, MemberRole::Leaving | MemberRole::Removed));
    let members = engine.metrics().committed_membership_config;
    leaves && !members.voter_ids().any(|id| id == node)
}

/// This node wants to be no member any more; it can stop when this returns.
pub async fn leave(engine: &Engine) -> Result<(), String> {
    let node = engine.peers().me.node;
    if has_left(engine) {
        return Ok(());
    }
    is_current(engine).await?;
    find(engine, node)?;
    check_rest(engine, node)?;
    // What has been answered would be lost behind that.
    engine.ahead().stop().await;
    let role = MemberRole::Leaving;
    propose(engine, Op::SetRole { node, role }).await?;
    until(|| has_left(engine)).await
}

fn check_rest(engine: &Engine, without: NodeId) -> Result<(), String> {
    let members = engine.metrics().membership_config;
    if members.voter_ids().all(|id| id == without) {
        return Err("nobody else votes".into());
    }
    match can_go(engine, without) {
        true => Ok(()),
        false => Err("the others would have no majority, or nobody with contents".into()),
    }
}

/// Whether another member reaches the node that this one does not.
async fn is_heard_by(engine: &Engine, other: NodeId, node: NodeId) -> bool {
    let peers = engine.peers();
    let is_up = other != node && peers.view(other).is_some_and(|view| view.up);
    match peers.control(other) {
        Ok(link) if is_up => {
            let answer = link.call(PeerMsg::Hears(node), LIMIT / 2).await;
            matches!(answer, Ok(PeerMsg::HearsRep(true)))
        }
        _ => false,
    }
}

/// A node that is down shall be no member any more.
pub async fn remove(engine: &Engine, node: NodeId) -> Result<(), String> {
    is_current(engine).await?;
    // One that was late for a ping is not down.
    if node == engine.peers().me.node || engine.peers().answers(node).await {
        return Err("it is up: type dfsctl leave there".into());
    }
    let members = engine.metrics().membership_config;
    if !members.nodes().any(|(id, _)| *id == node) {
        find(engine, node)?;
    }
    for (other, _) in members.nodes() {
        if is_heard_by(engine, *other, node).await {
            return Err(format!(
                "node {other} hears it: type dfsctl leave there, or stop it"
            ));
        }
    }
    check_rest(engine, node)?;
    if let Some(level) = next_level(engine, Some(node)) {
        // Nobody waits for it to be upgraded.
        propose(engine, Op::SetClusterVersion(level)).await?;
        until(|| find(engine, node).is_ok()).await?;
    }
    let member = find(engine, node)?;
    let role = MemberRole::Leaving;
    for (next, other) in wanted(engine) {
        // Under another number it is awaited, and as dead.
        let is_it = other.identity.key == member.identity.key && next != node;
        let is_there = !matches!(other.role, MemberRole::Leaving | MemberRole::Removed);
        if is_it && is_there && !engine.peers().answers(next).await {
            propose(engine, Op::SetRole { node: next, role }).await?;
        }
    }
    propose(engine, Op::SetRole { node, role }).await?;
    until(|| find(engine, node).is_err()).await
}

/// Whether it shall vote.
pub async fn set_votes(engine: &Engine, node: NodeId, votes: bool) -> Result<(), String> {
    is_current(engine).await?;
    let member = find(engine, node)?;
    let role = match (member.role, votes) {
        (MemberRole::Voter | MemberRole::Learner, true) => MemberRole::Voter,
        (MemberRole::Voter | MemberRole::Learner, false) => MemberRole::Learner,
        (MemberRole::Witness, true) => return Ok(()),
        (MemberRole::Witness, false) => return Err("a witness is there to vote".into()),
        (MemberRole::Leaving | MemberRole::Removed, _) => return Err("it leaves".into()),
    };
    if !votes {
        check_rest(engine, node)?;
    } else if member.role == MemberRole::Learner && !has_room(engine) {
        return Err("seven nodes vote already".into());
    }
    propose(engine, Op::SetRole { node, role }).await?;
    until(|| is_voter(&engine.metrics(), node) == votes).await
}

/// The others reach it there from now on.
pub async fn set_address(engine: &Engine, node: NodeId, addr: SocketAddr) -> Result<(), String> {
    is_current(engine).await?;
    let member = find(engine, node)?;
    let identity = Identity {
        addr,
        ..member.identity
    };
    propose(engine, Op::UpdateMember { node, identity }).await
}
