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

//! Creates a cluster (dfsctl init) and adds nodes to it (dfsctl token, dfsctl join).
//!
//! ```text
//!  new node                             issuer of the token
//!    handshake with the secret  --->    checks the token; commits Op::Join, which
//!                                       adds the member and marks the token as used
//!    <----------------  JoinRep         the new node ID, and all members
//! ```
//!
//! The new node then restarts and copies the file system (repair/resync.rs).  If the reply is lost
//! it may ask again: its key identifies it.
//!
//! A token is hexadecimal: `Token` in postcard, then its CRC-32C (4 bytes, little-endian).

use super::admin;
use super::membership::{commit, has_voter_slot, member_table, own_addr, TIMEOUT};
use crate::env::clock::{now, timeout};
use crate::env::net::TcpStream;
use crate::env::random::random_u64;
use crate::env::task::block_in_place;
use crate::fs::member;
use crate::fs::op::{Identity, Op, TokenHash};
use crate::peer::frame::Conn;
use crate::peer::handshake::{self, NO_NODE_ID};
use crate::peer::wire::{Denied, JoinReq, Joined, PeerMsg, RequestId};
use crate::raft::Consensus;
use crate::store::datadir::key::PublicKey;
use crate::store::read_error::fs_error;
use crate::store::Store;
use crate::util::invalid;
use common::conf::{is_cluster_name, parse_hex, Conf};
use common::ctl::MemberRole;
use common::fs::{FsError, NodeId};
use common::log::reason;
use common::log_info;
use ring::digest::{digest, SHA256};
use serde::{Deserialize, Serialize};
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// How long a token is valid, in seconds.
const LIFETIME: i64 = 3600;
/// Bytes that a witness needs for the log if dfsd.conf sets no log limit.
const WITNESS_SPACE: u64 = 4 << 30;

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Token {
    secret: [u8; 16],
    /// The first half of the SHA-256 of the issuer's public key.
    fingerprint: [u8; 16],
    addr: SocketAddr,
    cluster: String,
}

impl Token {
    fn encode(&self) -> Option<String> {
        let mut bytes = postcard::to_stdvec(self).ok()?;
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        Some(bytes.iter().map(|byte| format!("{byte:02x}")).collect())
    }

    /// Decodes a token; None if it is truncated or mistyped.
    fn parse(text: &str) -> Option<Token> {
        let bytes = parse_hex(text)?;
        let (token, crc) = bytes.split_last_chunk()?;
        let is_intact = crc32c::crc32c(token) == u32::from_le_bytes(*crc);
        let token: Token = postcard::from_bytes(token).ok().filter(|_| is_intact)?;
        is_cluster_name(&token.cluster).then_some(token)
    }
}

fn sha256(bytes: &[u8]) -> TokenHash {
    let digest = digest(&SHA256, bytes);
    digest.as_ref().try_into().unwrap_or_default()
}

fn fingerprint(key: &PublicKey) -> [u8; 16] {
    let hash = sha256(&key.0);
    hash.first_chunk().copied().unwrap_or_default()
}

/// Fails if the data directory already belongs to a cluster.
fn check_unused(consensus: &Consensus, conf: &Conf) -> Result<(), String> {
    let (cluster, data) = (&consensus.peers.me.cluster, conf.data.display());
    match consensus.id() {
        NO_NODE_ID => Ok(()),
        _ => Err(format!(
            "this node is in cluster {cluster} already: stop dfsd and empty {data} first"
        )),
    }
}

/// Makes this node the only member, node 1, of a new cluster; raftd must then restart.  Peers will
/// reach it at `addr`, or else at the address on which it listens.
pub fn init(
    consensus: &Consensus,
    conf: &Conf,
    cluster: &str,
    addr: Option<IpAddr>,
) -> Result<(), String> {
    let me = &consensus.peers.me;
    check_unused(consensus, conf)?;
    if !is_cluster_name(cluster) {
        return Err(format!("{cluster}: invalid cluster name"));
    }

    if !conf.cluster.is_empty() && conf.cluster != cluster {
        return Err(format!(
            "dfsd.conf: names cluster {}: use that name, or remove it",
            conf.cluster
        ));
    }
    let addr = SocketAddr::new(addr.unwrap_or(conf.listen.ip()), conf.listen.port());
    if addr.ip().is_unspecified() {
        return Err(
            "address required: dfsctl init name address (where peers reach this node)".into(),
        );
    }
    let identity = Identity {
        store: me.store.id().0,
        key: me.key.0,
        addr,
    };
    let node = NodeId(1);
    let stored = block_in_place(|| {
        me.store.known_peers().pin_member(node, &identity)?;
        me.store.set_cluster(cluster, node, false)
    });
    stored.map_err(|e| reason(&e))
}

/// Serves dfsctl token: commits the hash of a random secret, and returns a token that admits one
/// node within LIFETIME seconds.  The member `lost`, which must be down, is removed first.
pub async fn create_token(
    consensus: &Consensus,
    conf: &Conf,
    lost: Option<NodeId>,
) -> Result<String, String> {
    if conf.peers.len() == 1 {
        // If this node lost its data directory, it would create a second cluster of this name.
        return Err("remove cluster, node and peer from dfsd.conf first, and restart".into());
    }

    let me = &consensus.peers.me;
    let addr = own_addr(consensus, conf)
        .ok_or("address of this node unknown: add \"listen on\" to dfsd.conf")?;
    if let Some(node) = lost.filter(|node| !me.store.known_peers().is_removed(*node)) {
        admin::remove(consensus, node).await?;
    }
    let (Ok(low), Ok(high)) = (random_u64(), random_u64()) else {
        return Err("token: cannot get random numbers".into());
    };
    let secret = (u128::from(high) << 64 | u128::from(low)).to_le_bytes();
    let (token, mut until) = (sha256(&secret), now());
    until.sec = until.sec.saturating_add(LIFETIME);
    commit(consensus, Op::AddToken { token, until }).await?;
    let token = Token {
        secret,
        fingerprint: fingerprint(&me.key),
        addr,
        cluster: me.cluster.clone(),
    };
    token.encode().ok_or("token: cannot encode it".into())
}

/// Serves the join request of a node that has connected from address `from`.  `proof` begins with
/// the token's secret; `key` is the node's public key.
pub async fn admit(
    consensus: &Consensus,
    conf: &Conf,
    conn: Conn,
    from: IpAddr,
    proof: [u8; 32],
    key: PublicKey,
) -> io::Result<()> {
    let (mut reader, mut writer) = (conn.reader, conn.writer);
    reader.restrict();
    let frame = timeout(TIMEOUT, reader.read()).await?;
    let Some((id, PeerMsg::Join(request))) = frame? else {
        return Err(invalid("expected a join request"));
    };
    let secret = proof.first_chunk::<16>().copied().unwrap_or_default();
    let identity = Identity {
        store: conn.store.0,
        key: key.0,
        addr: SocketAddr::new(request.addr.unwrap_or(from), request.port),
    };
    let joined = add_member(consensus, conf, &secret, identity, request.role).await;
    if let Ok(joined) = &joined {
        log_info!("node {}: joining from {}", joined.node, identity.addr);
    }
    writer.write(id, PeerMsg::JoinRep(joined)).await
}

/// Checks a join request with the token's `secret`, and commits the new member.
async fn add_member(
    consensus: &Consensus,
    conf: &Conf,
    secret: &[u8],
    identity: Identity,
    role: MemberRole,
) -> Result<Joined, Denied> {
    use MemberRole::{Learner, Voter, Witness};
    if identity.store == 0 || !matches!(role, Voter | Learner | Witness) {
        return Err(Denied::Failed);
    }
    let token = sha256(secret);
    // Check locally first, so that an invalid token costs no log entry.
    let known = member::check_token(&consensus.store.meta().read(), &token, &identity, now());
    known.map_err(fs_error)?;
    let members = member_table(consensus);
    // A node that repeats its request already has its voter slot.
    let is_known = members.iter().any(|(_, m)| m.identity.key == identity.key);
    if role != Learner && !is_known && !has_voter_slot(consensus) {
        return Err(Denied::Full);
    }
    // An unreachable node would copy the file system and never become a voter.
    let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(identity.addr)).await else {
        return Err(Denied::Unreachable(identity.addr));
    };
    let op = Op::Join {
        token,
        identity,
        role,
        min_id: min_new_id(consensus, conf),
    };
    consensus.commit(op, TIMEOUT).await?;
    Ok(join_reply(consensus, |other| other.key == identity.key)?)
}

/// The lowest ID for a new member.  Lower ones may belong to nodes of dfsd.conf.
pub(super) fn min_new_id(consensus: &Consensus, conf: &Conf) -> NodeId {
    let members = consensus.metrics().membership_config;
    let ids = members.nodes().map(|(id, _)| *id);
    let last = ids.chain(conf.peers.iter().map(|peer| peer.id)).max();
    NodeId(last.map_or(1, |last| last.0 + 1))
}

/// The reply for a new member, which is the newest one whose identity `matches`.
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
pub async fn join(
    consensus: &Consensus,
    conf: &Conf,
    token: &str,
    role: MemberRole,
) -> Result<(), String> {
    let store = &consensus.store;
    check_unused(consensus, conf)?;
    let token = Token::parse(token).ok_or("not a token, or an incomplete one")?;

    if !conf.cluster.is_empty() && conf.cluster != token.cluster {
        let (cluster, conf) = (token.cluster, &conf.cluster);
        return Err(format!(
            "token: is of cluster {cluster}, dfsd.conf has {conf}"
        ));
    }
    if conf.listen.ip().is_unspecified() && conf.listen.is_ipv4() && token.addr.is_ipv6() {
        return Err("cluster uses IPv6: add \"listen on ::\" to dfsd.conf".into());
    }
    if role == MemberRole::Witness {
        check_witness(consensus, conf)?;
    }
    let reply = request_join(consensus, conf, &token, role).await;
    let reply = reply.map_err(|e| format!("{}: {}", token.addr, reason(&e)))?;
    let joined = reply.map_err(|e| e.to_string())?;
    let done = block_in_place(|| {
        pin_members(store, &joined)?;
        // Mark the resync first: a member with an empty log would initialize a new cluster.
        store.begin_resync()?;
        let is_witness = joined.role == MemberRole::Witness;
        store.set_cluster(&token.cluster, joined.node, is_witness)
    });
    done.map_err(|e| reason(&e))
}

/// Fails unless this node can be a witness: it needs space for the entire log, and no mounts.
fn check_witness(consensus: &Consensus, conf: &Conf) -> Result<(), String> {
    if !conf.mounts.is_empty() {
        return Err("a witness has no file data to mount: remove the mounts from dfsd.conf".into());
    }
    let data = consensus.store.data();
    let free = data.free_space().map_err(|e| reason(&e))?;
    let need = match conf.log_limit {
        0 => WITNESS_SPACE,
        limit => limit,
    };
    if free.bytes < need {
        let megabytes = need >> 20;
        return Err(format!("a witness needs {megabytes} MB free for the log"));
    }
    Ok(())
}

/// Connects to the issuer of the token, checks its key, and asks it to add this node.
async fn request_join(
    consensus: &Consensus,
    conf: &Conf,
    token: &Token,
    role: MemberRole,
) -> io::Result<Result<Joined, Denied>> {
    let matches = |key: &PublicKey| fingerprint(key) == token.fingerprint;
    let me = &consensus.peers.me;
    let mut conn = handshake::join(me, &token.cluster, token.addr, matches, &token.secret).await?;
    let addr = Some(conf.listen.ip()).filter(|ip| !ip.is_unspecified());
    let port = conf.listen.port();
    let msg = PeerMsg::Join(JoinReq { addr, port, role });
    conn.writer.write(RequestId(1), msg).await?;
    match timeout(2 * TIMEOUT, conn.reader.read()).await?? {
        Some((_, PeerMsg::JoinRep(joined))) => Ok(joined),
        Some(_) => Err(invalid("unexpected reply to the join request")),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_damaged_token_is_rejected() {
        let token = Token {
            secret: [1; 16],
            fingerprint: [2; 16],
            addr: "[2001:db8::1]:7400".parse().unwrap(),
            cluster: "prod".into(),
        };
        let text = token.encode().unwrap();
        let golden = "0101010101010101010101010101010102020202020202020202020202020202\
                      0120010db8000000000000000000000001e8390470726f644ef141b0";
        assert_eq!(text, golden);
        assert_eq!(Token::parse(&text), Some(token));
        for n in 0..text.len() {
            let mut other = text.clone().into_bytes();
            other[n] = if other[n] == b'0' { b'1' } else { b'0' };
            assert_eq!(Token::parse(std::str::from_utf8(&other).unwrap()), None);
            assert_eq!(Token::parse(&text[..n]), None);
        }
        assert_eq!(Token::parse("\u{fc}\u{fc}"), None);
    }
}
