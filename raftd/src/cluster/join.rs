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

//! Creates a cluster (dfsctl init) and adds nodes to it (dfsctl join).
//!
//! ```text
//!  new node                             issuer of the token
//!    handshake with the secret; Join -> checks the token and the address
//!    <--------------  JoinOffer         the size of the file system
//!    checks its disk; JoinAccept ---->  commits Op::Join, which adds the member
//!                                       and marks the token as used
//!    <----------------  JoinRep         the new node ID, and all members
//! ```
//!
//! The new node then restarts and copies the file system (repair/resync.rs).  If the reply is lost
//! it may ask again: its key identifies it.

use super::membership::{TIMEOUT, current_members, has_voter_slot, member_table};
use super::token::{Token, fingerprint, is_revoked, sha256};
use super::{address, fit, introduce};
use crate::env::clock::{now, timeout};
use crate::env::net::TcpStream;
use crate::env::task::block_in_place;
use crate::fs::member;
use crate::fs::op::{Identity, Op, TokenHash};
use crate::peer::frame::Conn;
use crate::peer::handshake::{self, NO_NODE_ID};
use crate::peer::wire::{Denied, JoinReq, Joined, PeerMsg, RequestId};
use crate::raft::Consensus;
use crate::store::Store;
use crate::store::datadir::key::PublicKey;
use crate::store::fs_error;
use crate::util::invalid;
use common::conf::{Conf, is_cluster_name};
use common::ctl::MemberRole;
use common::fs::{FsError, NodeId};
use common::log::reason;
use common::{log_info, log_warnx};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);

/// Fails if the data directory already belongs to a cluster.
fn check_unused(consensus: &Consensus, conf: &Conf) -> Result<(), String> {
    if consensus.id() == NO_NODE_ID {
        return Ok(());
    }
    // The command may be a repetition, or meant for another machine.
    let advice = if conf.peers.is_empty() {
        "check the machine with dfsctl status"
    } else {
        "dfsd.conf has cluster, node and peer statements"
    };
    Err(format!(
        "this node is in cluster {} already: {advice}; \
         to join it as a new node, see \"Removing a node\" in dfs-guide(7)",
        consensus.peers.me.cluster
    ))
}

/// Fails if this node is the only member of a cluster, and so has the only copy of its files.
fn check_not_alone(consensus: &Consensus, conf: &Conf, token: &Token) -> Result<(), String> {
    let me = &consensus.peers.me;
    let peers = &consensus.peers;
    let has_peers = !peers.members().is_empty() || current_members(consensus).len() > 1;
    if me.node == NO_NODE_ID || has_peers || !conf.peers.is_empty() {
        return Ok(());
    }
    if token.fingerprint == fingerprint(&me.key()) {
        return Err("token: was made on this node: run dfsctl join on the new node".into());
    }
    Err(format!(
        "this node has a cluster {} of its own, and only the first node needs dfsctl init: \
         copy out the files that you need, which no other node has; \
         then stop dfsd, move {} away, start dfsd and join again",
        me.cluster,
        conf.data.display()
    ))
}

/// Makes this node the only member, node 1, of a new cluster; raftd must then restart.  Peers will
/// reach it at `addr`, or else at the address on which it listens.
pub async fn init(
    consensus: &Consensus,
    conf: &Conf,
    cluster: &str,
    addr: Option<IpAddr>,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let me = &consensus.peers.me;
    check_unused(consensus, conf)?;
    if !is_cluster_name(cluster) {
        return Err(format!("{cluster}: invalid cluster name"));
    }

    if !conf.cluster.is_empty() && conf.cluster != cluster {
        return Err(format!(
            "dfsd.conf: names cluster {}: use that name, or remove it and run dfsctl restart",
            conf.cluster
        ));
    }
    let addr = SocketAddr::new(addr.unwrap_or(conf.listen.ip()), conf.listen.port());
    if addr.ip().is_unspecified() {
        return Err(
            "address required: dfsctl init name address (where peers reach this node)".into(),
        );
    }
    address::check_first(consensus, conf, addr, warnings).await?;
    let identity = Identity {
        store: me.store.id().0,
        key: me.key().0,
        addr,
    };
    let node = NodeId(1);
    let stored = block_in_place(|| {
        me.store.known_peers().pin_member(node, &identity)?;
        me.store.set_cluster(cluster, node, false)
    });
    stored.map_err(|e| reason(&e))
}

/// Why the issuer does not add a node.
enum Refusal {
    Denied(Denied),
    /// The address cannot work, for this reason.
    Address(String),
    Revoked,
}

impl Refusal {
    /// Translates an error about `token`.  The state machine treats a revoked token as used.
    fn of_token(consensus: &Consensus, token: &TokenHash, e: FsError) -> Refusal {
        match e {
            FsError::Exists if is_revoked(consensus, token) => Refusal::Revoked,
            e => {
                let denied = Denied::from(e);
                // Its text sends the user to this log.
                match (denied, e) {
                    (Denied::Failed, FsError::TooBig) => log_warnx!("join: no node ID is left"),
                    (Denied::Failed, _) => log_warnx!("join: {e}"),
                    _ => {}
                }
                Refusal::Denied(denied)
            }
        }
    }

    /// The message that tells the joining node of this refusal.
    fn reply(self) -> PeerMsg {
        let text = match self {
            Refusal::Denied(denied) => return PeerMsg::JoinRep(Err(denied)),
            Refusal::Address(text) => text,
            Refusal::Revoked => "token: revoked: make a new one with dfsctl token".into(),
        };
        PeerMsg::JoinRefused(text)
    }
}

/// Serves the join request of a node that has connected from address `from`.  `proof` begins with
/// the token's secret; `key` is the node's public key.  The caller may instead be a member that
/// introduces itself.
pub async fn admit(
    consensus: &Consensus,
    conf: &Conf,
    conn: Conn,
    from: IpAddr,
    proof: [u8; 32],
    key: PublicKey,
) -> io::Result<()> {
    let mut reader = conn.reader;
    let mut writer = conn.writer;
    reader.restrict();
    let frame = timeout(TIMEOUT, reader.read()).await?;
    let (id, request) = match frame? {
        Some((id, PeerMsg::Join(request))) => (id, request),
        Some((_, PeerMsg::Introduce { addr, chain })) => {
            return introduce::accept(consensus, key, addr, &chain);
        }
        _ => return Err(invalid("expected a join request")),
    };
    let token = sha256(&proof.first_chunk::<16>().copied().unwrap_or_default());
    let addr = SocketAddr::new(request.addr.unwrap_or(from), request.port);
    let identity = Identity {
        store: conn.store.0,
        key: key.0,
        addr,
    };
    let warnings = match check_request(consensus, &token, &identity, request.role, from).await {
        Ok(warnings) => warnings,
        Err(refusal) => return writer.write(id, refusal.reply()).await,
    };
    let space = fit::space_needed(&consensus.store).map_err(io::Error::other)?;
    let offer = PeerMsg::JoinOffer { space, warnings };
    writer.write(id, offer).await?;
    let Some((_, PeerMsg::JoinAccept)) = timeout(TIMEOUT, reader.read()).await?? else {
        return Err(invalid("the node has withdrawn its join request"));
    };
    let op = Op::Join {
        token,
        identity,
        role: request.role,
        min_id: min_new_id(consensus, conf),
    };
    let committed = consensus.commit(op, TIMEOUT).await;
    let reply = match committed.and_then(|()| join_reply(consensus, |m| m.key == key.0)) {
        Ok(joined) => {
            log_info!("node {}: joining from {addr}", joined.node);
            PeerMsg::JoinRep(Ok(joined))
        }
        Err(e) => Refusal::of_token(consensus, &token, e).reply(),
    };
    writer.write(id, reply).await
}

/// Checks a join request without changing anything.  Returns warnings for the joining node.
async fn check_request(
    consensus: &Consensus,
    token: &TokenHash,
    identity: &Identity,
    role: MemberRole,
    from: IpAddr,
) -> Result<Vec<String>, Refusal> {
    use MemberRole::{Learner, Voter, Witness};
    if identity.store == 0 || !matches!(role, Voter | Learner | Witness) {
        return Err(Refusal::Denied(Denied::Failed));
    }
    // Check locally first, so that an invalid token costs no log entry.
    let known = member::check_token(&consensus.store.meta().read(), token, identity, now());
    known.map_err(|e| Refusal::of_token(consensus, token, fs_error(e)))?;
    let members = member_table(consensus);
    // A node that repeats its request already has its voter slot.
    let is_known = members.iter().any(|(_, m)| m.identity.key == identity.key);
    if role != Learner && !is_known && !has_voter_slot(consensus) {
        return Err(Refusal::Denied(Denied::Full));
    }
    let mut warnings = Vec::new();
    let usable = address::check_member(consensus, identity, Some(from), &mut warnings).await;
    usable.map_err(Refusal::Address)?;
    // An unreachable node would copy the file system and never become a voter.
    let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(identity.addr)).await else {
        return Err(Refusal::Denied(Denied::Unreachable(identity.addr)));
    };
    Ok(warnings)
}

/// The lowest ID for a new member.  Lower ones may belong to nodes of dfsd.conf.
pub(super) fn min_new_id(consensus: &Consensus, conf: &Conf) -> NodeId {
    let members = consensus.metrics().membership_config;
    let ids = members.nodes().map(|(id, _)| *id);
    let last = ids.chain(conf.peers.iter().map(|peer| peer.id)).max();
    NodeId(last.map_or(1, |last| last.0 + 1))
}

/// The reply to a node that has joined or rejoined: its ID, its role and all members.  That node is
/// the newest entry in the member table whose identity `matches`.
pub(super) fn join_reply(
    consensus: &Consensus,
    matches: impl Fn(&Identity) -> bool,
) -> Result<Joined, FsError> {
    let table = member_table(consensus);
    let own = table.iter().rev().find(|(_, m)| matches(&m.identity));
    let (node, own) = own.ok_or(FsError::Io)?;
    let current = table.iter().filter(|(_, m)| m.role != MemberRole::Removed);
    Ok(Joined {
        node: *node,
        role: own.role,
        members: current.map(|(node, m)| (*node, m.identity)).collect(),
    })
}

/// Serves dfsctl join: gets a node ID from the issuer of `token`.  raftd must then restart.
/// With `force`, joins even if the disk seems too small, as one that compresses data does.
pub async fn join(
    consensus: &Consensus,
    conf: &Conf,
    token: &str,
    role: MemberRole,
    force: bool,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let store = &consensus.store;
    let token = Token::parse(token);
    if let Some(token) = &token {
        check_not_alone(consensus, conf, token)?;
    }
    check_unused(consensus, conf)?;
    let token = token.ok_or("not a token, or an incomplete one")?;

    if !conf.cluster.is_empty() && conf.cluster != token.cluster {
        let cluster = token.cluster;
        let conf = &conf.cluster;
        return Err(format!(
            "token: is of cluster {cluster}, dfsd.conf has {conf}"
        ));
    }
    if conf.listen.ip().is_unspecified() && conf.listen.is_ipv4() && token.addr.is_ipv6() {
        return Err(format!("cluster uses IPv6: {}", address::LISTEN_ON_IPV6));
    }
    if role == MemberRole::Witness {
        if !conf.mounts.is_empty() {
            let cause = "a witness has no file data to mount: \
                         remove the mounts from dfsd.conf, and run dfsctl reload";
            return Err(cause.into());
        }
        fit::check_witness_log(store, conf)?;
    }
    let reply = request_join(consensus, conf, &token, role, force).await;
    let hint = |e: &io::Error| match e.kind() {
        _ if token.addr.ip().is_loopback() => {
            ": if the issuer is another machine, correct its \"listen on\", \
             run dfsctl restart and dfsctl address there, and make a new token"
        }
        io::ErrorKind::TimedOut
        | io::ErrorKind::HostUnreachable
        | io::ErrorKind::ConnectionRefused => {
            ": start the node that made the token, or allow that TCP port between all nodes"
        }
        _ => "",
    };
    let describe = |e| format!("{}: {}{}", token.addr, reason(&e), hint(&e));
    let (joined, more) = reply.map_err(describe)??;
    warnings.extend(more);
    let done = block_in_place(|| {
        pin_members(store, &joined)?;
        // Mark the resync first: a member with an empty log would initialize a new cluster.
        store.begin_resync()?;
        let is_witness = joined.role == MemberRole::Witness;
        store.set_cluster(&token.cluster, joined.node, is_witness)
    });
    done.map_err(|e| reason(&e))
}

/// Connects to the issuer of the token, checks its key, and asks it to add this node.  The inner
/// error is a refusal by either node.
async fn request_join(
    consensus: &Consensus,
    conf: &Conf,
    token: &Token,
    role: MemberRole,
    force: bool,
) -> io::Result<Result<(Joined, Vec<String>), String>> {
    let matches = |key: &PublicKey| fingerprint(key) == token.fingerprint;
    let me = &consensus.peers.me;
    let mut conn = handshake::join(me, &token.cluster, token.addr, matches, &token.secret).await?;
    let addr = Some(conf.listen.ip()).filter(|ip| !ip.is_unspecified());
    let port = conf.listen.port();
    let msg = PeerMsg::Join(JoinReq { addr, port, role });
    conn.writer.write(RequestId(1), msg).await?;
    let mut reply = read_reply(&mut conn).await?;
    let mut all_warnings = Vec::new();
    if let PeerMsg::JoinOffer { space, warnings } = reply {
        all_warnings = warnings;
        match fit::check(&me.store, conf, &space, role == MemberRole::Witness) {
            Ok(warning) => all_warnings.extend(warning),
            Err(_) if force => {}
            Err(refusal) => return Ok(Err(refusal)),
        }
        conn.writer.write(RequestId(2), PeerMsg::JoinAccept).await?;
        reply = read_reply(&mut conn).await?;
    }
    match reply {
        PeerMsg::JoinRep(Ok(joined)) => Ok(Ok((joined, all_warnings))),
        PeerMsg::JoinRep(Err(denied)) => Ok(Err(denied.to_string())),
        PeerMsg::JoinRefused(refusal) => Ok(Err(refusal)),
        _ => Err(invalid("unexpected reply to the join request")),
    }
}

/// Reads the next message of the token's issuer.  An issuer that hangs up has refused the request.
async fn read_reply(conn: &mut Conn) -> io::Result<PeerMsg> {
    match timeout(2 * TIMEOUT, conn.reader.read()).await?? {
        Some((_, reply)) => Ok(reply),
        None => Err(invalid(
            "refused: run dfsctl log verbose there, try again, and see its log",
        )),
    }
}

/// Records the members' keys and addresses in the data directory.
pub(super) fn pin_members(store: &Store, joined: &Joined) -> io::Result<()> {
    for (node, identity) in &joined.members {
        store.known_peers().pin_member(*node, identity)?;
    }
    Ok(())
}
