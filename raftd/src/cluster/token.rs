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

//! Join tokens: dfsctl token, show tokens and revoke.  fs/token.rs has their replicated records.
//!
//! A token is hexadecimal: `Token` in postcard, then its CRC-32C (4 bytes, little-endian).  Its ID
//! is the beginning of the hash of its secret, so the ID admits no node.

use super::admin;
use super::membership::{TIMEOUT, commit, own_addr};
use crate::env::clock::now;
use crate::env::random::random_u64;
use crate::fs::op::{Op, TokenHash};
use crate::fs::token as records;
use crate::raft::Consensus;
use crate::store::datadir::key::PublicKey;
use crate::store::fs_error;
use common::conf::{Conf, is_cluster_name, parse_hex};
use common::ctl::member::CtlToken;
use common::fs::{FsError, NodeId};
use common::log_info;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use std::net::SocketAddr;

/// How long a token is valid, in seconds.
const LIFETIME: i64 = 3600;
const ID_BYTES: usize = 8;
const UNKNOWN: &str = "no such token: see dfsctl show tokens";

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    pub secret: [u8; 16],
    /// The first half of the SHA-256 of the issuer's public key.
    pub fingerprint: [u8; 16],
    pub addr: SocketAddr,
    pub cluster: String,
}

impl Token {
    /// The token as the user sees it: in hexadecimal, with a checksum that reveals typing errors.
    pub fn encode(&self) -> Option<String> {
        let mut bytes = postcard::to_vec(self).ok()?;
        bytes.extend_from_slice(&crc32c::crc32c(&bytes).to_le_bytes());
        Some(hex(&bytes))
    }

    /// Decodes a token; None if it is truncated or mistyped.
    pub fn parse(text: &str) -> Option<Token> {
        let bytes = parse_hex(text)?;
        let (token, crc) = bytes.split_last_chunk()?;
        let is_intact = crc32c::crc32c(token) == u32::from_le_bytes(*crc);
        let token: Token = postcard::from_bytes(token).ok().filter(|_| is_intact)?;
        is_cluster_name(&token.cluster).then_some(token)
    }
}

pub(super) fn sha256(bytes: &[u8]) -> TokenHash {
    let digest = digest(&SHA256, bytes);
    digest.as_ref().try_into().unwrap_or_default()
}

/// The short hash of `key` in a token, by which the joining node recognizes the token's issuer.
pub(super) fn fingerprint(key: &PublicKey) -> [u8; 16] {
    let hash = sha256(&key.0);
    hash.first_chunk().copied().unwrap_or_default()
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The ID by which dfsctl and the log name a token: the first bytes of its hash, in hexadecimal.
fn id(token: &TokenHash) -> String {
    hex(&token[..ID_BYTES])
}

/// Serves dfsctl token: commits the hash of a random secret, and returns a token that admits one
/// node within LIFETIME seconds.  The member `lost`, which must be down, is removed first.
pub async fn create(
    consensus: &Consensus,
    conf: &Conf,
    lost: Option<NodeId>,
    warnings: &mut Vec<String>,
) -> Result<String, String> {
    if conf.peers.len() == 1 {
        // If this node lost its data directory, it would create a second cluster of this name.
        return Err(
            "remove cluster, node and peer from dfsd.conf first, and run dfsctl restart".into(),
        );
    }

    let me = &consensus.peers.me;
    let addr = own_addr(consensus, conf)
        .ok_or("address of this node unknown: set \"listen on\" to it, and run dfsctl restart")?;
    if let Some(node) = lost.filter(|node| !me.store.known_peers().is_removed(*node)) {
        admin::sync(consensus).await?;
        // Only here can the ID be a slip.  Without it, a lost node would keep its vote.
        let is_down = admin::check_down(consensus, node).await;
        is_down.map_err(|e| format!("{e}; to add a node, use dfsctl token without an ID"))?;
        admin::remove_down(consensus, node).await?;
        warnings.push(format!(
            "node {node}: removed permanently: its successor must join with an empty data \
             directory, and gets a new node ID"
        ));
        if conf.peer(node).is_some() {
            warnings.push(format!(
                "node {node}: was a static member: remove its peer statement on all nodes, \
                 and cluster, node and peer from the dfsd.conf of its successor"
            ));
        }
    }
    let (Ok(low), Ok(high)) = (random_u64(), random_u64()) else {
        return Err("token: cannot get random numbers".into());
    };
    let secret = (u128::from(high) << 64 | u128::from(low)).to_le_bytes();
    let token = sha256(&secret);
    let mut until = now();
    until.sec = until.sec.saturating_add(LIFETIME);
    let op = Op::IssueToken {
        token,
        until,
        issuer: me.node,
        replaces: lost,
    };
    commit(consensus, op).await?;
    log_info!("token {}: created", id(&token));
    // Before the commit, this node may have been unaware of a change of its address.
    let addr = own_addr(consensus, conf).unwrap_or(addr);
    let token = Token {
        secret,
        fingerprint: fingerprint(&me.key()),
        addr,
        cluster: me.cluster.clone(),
    };
    token.encode().ok_or("token: cannot encode it".into())
}

/// Serves dfsctl show tokens: the tokens of all nodes that can still be used, oldest first.
pub async fn list(consensus: &Consensus) -> Result<Vec<CtlToken>, FsError> {
    consensus.sync(TIMEOUT).await?;
    let meta = consensus.store.meta().read();
    let now = now();
    let mut all = records::list(&meta).map_err(fs_error)?;
    all.retain(|(_, record)| !record.used && record.until >= now);
    all.sort_by_key(|(_, record)| (record.until.sec, record.until.nsec));
    let show = |(token, record): &(TokenHash, records::TokenRecord)| {
        Ok(CtlToken {
            id: id(token),
            expires: record.until.sec,
            replaces: records::note(&meta, token).map_err(fs_error)?.replaces,
            issuer: records::issuer(&meta, token).map_err(fs_error)?,
        })
    };
    all.iter().map(show).collect()
}

/// Serves dfsctl revoke.  `text` is a token or its ID.
pub async fn revoke(consensus: &Consensus, text: &str) -> Result<(), String> {
    let whole = Token::parse(text).map(|token| sha256(&token.secret).to_vec());
    let prefix = whole.or_else(|| parse_hex(text).filter(|id| id.len() == ID_BYTES));
    let prefix = prefix.ok_or("not a token or a token ID: see dfsctl show tokens")?;
    admin::sync(consensus).await?;
    let all = records::list(&consensus.store.meta().read());
    let all = all.map_err(|e| fs_error(e).to_string())?;
    let found = all.iter().find(|(token, _)| token.starts_with(&prefix));
    let token = found.ok_or(UNKNOWN)?.0;
    let revoked = consensus.commit(Op::RevokeToken { token }, TIMEOUT).await;
    revoked.map_err(|e| match e {
        FsError::NotFound => UNKNOWN.into(),
        FsError::Exists => "token: used already: see dfsctl status for the new node".into(),
        e => e.to_string(),
    })?;
    log_info!("token {}: revoked", id(&token));
    Ok(())
}

pub(super) fn is_revoked(consensus: &Consensus, token: &TokenHash) -> bool {
    records::note(&consensus.store.meta().read(), token).is_ok_and(|note| note.revoked)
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
