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

//! Checks the address that dfsctl init, join or address is about to give to a member.
//!
//! An address that cannot work is refused.  One that may be right, for example behind NAT, gets a
//! warning.  Both are texts for dfsctl.

use super::membership::current_members;
use crate::fs::op::Identity;
use crate::peer::handshake;
use crate::raft::Consensus;
use common::conf::Conf;
use common::fs::NodeId;
use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

pub(super) const LISTEN_ON_IPV6: &str = "set \"listen on ::\" in dfsd.conf, and run dfsctl restart";

/// The text that tells the user to record `addr` for `node` with dfsctl address.  A wildcard `addr`
/// gives only the port, which the command needs too: it would otherwise record the default.
pub(super) fn advise(node: NodeId, addr: SocketAddr) -> String {
    let ip = addr.ip();
    let port = addr.port();
    if ip.is_unspecified() {
        format!("run dfsctl address {node} ADDRESS {port} with the present address")
    } else {
        format!("run dfsctl address {node} {ip} {port}")
    }
}

/// Fails if no node can have `addr`.
fn check_unicast(addr: SocketAddr) -> Result<(), String> {
    let ip = addr.ip().to_canonical();
    let kind = match ip {
        _ if addr.port() == 0 => return Err("port 0: not the port of a node".into()),
        _ if ip.is_unspecified() => "the unspecified",
        _ if ip.is_multicast() => "a multicast",
        IpAddr::V4(Ipv4Addr::BROADCAST) => "the broadcast",
        // It has no meaning without an interface, which differs from node to node.
        IpAddr::V6(ip) if ip.is_unicast_link_local() => "a link-local",
        _ => return Ok(()),
    };
    Err(format!(
        "{ip}: is {kind} address: use one at which other nodes reach the node"
    ))
}

/// Checks `addr` for dfsctl init: fails if this node certainly cannot be reached there.  If it only
/// fails to reach itself there, adds to `warnings`, because NAT may forward that address.
pub(super) async fn check_first(
    consensus: &Consensus,
    conf: &Conf,
    addr: SocketAddr,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    check_unicast(addr)?;
    let ip = addr.ip().to_canonical();
    let listen = conf.listen.ip();
    if ip == listen {
        return Ok(());
    }
    if ip.is_loopback() && !listen.is_unspecified() {
        return Err(format!(
            "{ip}: dfsd listens on {listen} only: use that address, or change \"listen on\" \
             and run dfsctl restart"
        ));
    }
    if ip.is_ipv6() && listen == Ipv4Addr::UNSPECIFIED {
        return Err(format!("{ip}: dfsd listens on IPv4 only: {LISTEN_ON_IPV6}"));
    }
    if !handshake::reaches_self(&consensus.peers.me, addr).await {
        warnings.push(format!(
            "{addr}: this node cannot reach itself there: unless NAT forwards that address, {}",
            advise(NodeId(1), conf.listen)
        ));
    }
    Ok(())
}

/// Checks the address of a new or moved member against those of the other members.  `from` is the
/// address from which a joining node has connected.
pub(super) async fn check_member(
    consensus: &Consensus,
    member: &Identity,
    from: Option<IpAddr>,
    warnings: &mut Vec<String>,
) -> Result<(), String> {
    let addr = member.addr;
    check_unicast(addr)?;
    let ip = addr.ip().to_canonical();
    let members = current_members(consensus);
    let others = members.iter().filter(|(_, m)| m.key != member.key);
    let hosts = others.map(|(_, m)| m.addr.ip()).chain(from);
    let hosts = hosts.map(|ip| ip.to_canonical());
    let hosts: BTreeSet<IpAddr> = hosts.filter(|ip| !ip.is_loopback()).collect();
    if ip.is_loopback() && hosts.len() > 1 {
        return Err(format!(
            "{ip}: is a loopback address, and there are members on other machines: \
             use one that they can reach"
        ));
    }
    if let Some(host) = hosts.first().filter(|_| ip.is_loopback() && from.is_none()) {
        warnings.push(format!(
            "{ip}: is a loopback address: this works only if the node runs on the machine {host}"
        ));
    }
    for (node, other) in members {
        let is_same = other.addr.ip().to_canonical() == ip && other.addr.port() == addr.port();
        if !is_same || other.key == member.key {
            continue;
        }
        if node == consensus.id() || consensus.peers.is_alive(node).await {
            return Err(format!(
                "{addr}: is the address of node {node}: use another address or port"
            ));
        }
        // A machine that was reinstalled may join before its former self is removed.
        warnings.push(format!(
            "{addr}: is also the address of node {node}, which is down: \
             if it is lost, run dfsctl remove {node}; if it has moved, {}",
            advise(
                node,
                SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), addr.port())
            )
        ));
    }
    Ok(())
}
