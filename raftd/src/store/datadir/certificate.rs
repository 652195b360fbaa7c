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

//! Member certificates, with which a node proves its membership to a peer that was absent when it
//! joined (cluster/introduce.rs).
//!
//! In a certificate, one member signs the ID, store ID and key of another.  The signer may be new
//! to the absent peer too, so a node keeps a chain: the signer's chain, then its own certificate.
//! A node that replaces its key appends a certificate for the new one, signed with the old one.
//!
//! ```text
//! chain: the certificates in postcard, oldest first, then their CRC-32C (4 bytes, little-endian)
//! ```
//!
//! A signature covers CONTEXT, the node ID and the store ID (8 bytes each, little-endian), and the
//! key.

use super::checked;
use super::key::{self, PublicKey};
use super::known_peers::{KnownPeers, StoreId};
use crate::fs::op::Identity;
use crate::store::Store;
use common::fs::NodeId;
use serde::{Deserialize, Serialize};
use std::io;

const NAME: &str = "chain";
/// Distinguishes a certificate from everything else that a node key signs.
const CONTEXT: &[u8] = b"dfsdcert";
/// The most certificates in a chain.  The oldest ones are dropped.
pub const CHAIN_MAX: usize = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificate {
    pub signer: NodeId,
    pub node: NodeId,
    pub store: u64,
    pub key: [u8; 32],
    /// In two halves, because serde supports arrays of at most 32 elements.
    signature: [[u8; 32]; 2],
}

impl Certificate {
    /// Certifies the member `node`.  `pkcs8` is the key pair of `signer`.
    pub fn new(signer: NodeId, pkcs8: &[u8], node: NodeId, of: &Identity) -> io::Result<Self> {
        let mut new = Certificate {
            signer,
            node,
            store: of.store,
            key: of.key,
            signature: Default::default(),
        };
        let signature = key::sign(pkcs8, &new.signed_bytes())?;
        let bytes = new.signature.as_flattened_mut();
        bytes.copy_from_slice(&signature);
        Ok(new)
    }

    fn signed_bytes(&self) -> Vec<u8> {
        let node = self.node.0.to_le_bytes();
        let store = self.store.to_le_bytes();
        [CONTEXT, &node, &store, &self.key].concat()
    }
}

/// The last certificate of `chain`, if it is valid.  A certificate is valid if its signer is pinned
/// or is certified by the preceding valid one, neither node is known to be removed, its store is
/// not retired, and its key is not replaced.
pub fn verify(chain: &[Certificate], known_peers: &KnownPeers) -> Option<Certificate> {
    if chain.len() > CHAIN_MAX {
        return None;
    }
    chain.iter().fold(None, |previous, next| {
        let certified = previous.filter(|valid: &Certificate| valid.node == next.signer);
        let pinned = known_peers.key_of(next.signer);
        let signer = certified.map(|valid| PublicKey(valid.key)).or(pinned)?;
        let is_revoked = known_peers.is_removed(next.signer)
            || known_peers.is_removed(next.node)
            || known_peers.replaced.contains(PublicKey(next.key))
            || known_peers.is_retired(StoreId(next.store));
        let signature = next.signature.as_flattened();
        (!is_revoked && signer.has_signed(&next.signed_bytes(), signature)).then_some(*next)
    })
}

impl Store {
    /// This node's chain; empty if it is missing or damaged, since a peer can issue another.
    pub fn chain(&self) -> Vec<Certificate> {
        checked::load(&self.dir, NAME)
    }

    pub fn save_chain(&self, chain: &[Certificate]) -> io::Result<()> {
        checked::save(&self.dir, NAME, chain)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::test_dir;

    fn pkcs8(node: u64) -> Vec<u8> {
        let seed = format!("{node:064x}");
        common::conf::parse_hex(&format!("302e020100300506032b657004220420{seed}")).unwrap()
    }

    fn identity(node: u64) -> Identity {
        Identity {
            store: node,
            key: key::public(&pkcs8(node)).unwrap().0,
            addr: "192.0.2.1:7400".parse().unwrap(),
        }
    }

    /// A chain in which each of `nodes` certifies the next.
    fn chain(nodes: &[u64]) -> Vec<Certificate> {
        let certify = |pair: &[u64]| {
            let signer = pair[0];
            let node = pair[1];
            Certificate::new(
                NodeId(signer),
                &pkcs8(signer),
                NodeId(node),
                &identity(node),
            )
            .unwrap()
        };
        nodes.windows(2).map(certify).collect()
    }

    #[test]
    fn a_chain_must_lead_from_a_pinned_member_through_members() {
        let dir = test_dir("chain");
        let pins = KnownPeers::open(&dir).unwrap();
        pins.pin_member(NodeId(2), &identity(2)).unwrap();
        let node_of = |chain: &[Certificate]| verify(chain, &pins).map(|valid| valid.node.0);
        assert_eq!(node_of(&chain(&[2, 4])), Some(4));
        assert_eq!(node_of(&chain(&[1, 2, 4, 5])), Some(5));
        assert_eq!(node_of(&[]), None);
        assert_eq!(node_of(&chain(&[4, 5])), None);
        assert_eq!(node_of(&[chain(&[2, 4]), chain(&[5, 6])].concat()), None);
        assert_eq!(node_of(&chain(&Vec::from_iter(2..=18))), Some(18));
        assert_eq!(node_of(&chain(&Vec::from_iter(2..=19))), None);

        let edits: [fn(&mut Certificate); 4] = [
            |edited| edited.node = NodeId(9),
            |edited| edited.store = 9,
            |edited| edited.key = identity(9).key,
            |edited| edited.signature[1][0] ^= 1,
        ];
        for edit in edits {
            for at in 0..2 {
                let mut edited = chain(&[2, 4, 5]);
                edit(&mut edited[at]);
                assert_eq!(node_of(&edited), None);
            }
        }
        let forged = Certificate::new(NodeId(2), &pkcs8(9), NodeId(9), &identity(9));
        assert_eq!(node_of(&[forged.unwrap()]), None);

        pins.mark_removed(NodeId(4));
        pins.retire_store(NodeId(5), StoreId(5)).unwrap();
        for revoked in [4, 5] {
            assert_eq!(node_of(&chain(&[2, revoked])), None);
            assert_eq!(node_of(&chain(&[2, revoked, 6])), None);
        }
        assert_eq!(node_of(&chain(&[4, 2, 6])), Some(6));
        pins.mark_removed(NodeId(2));
        assert_eq!(node_of(&chain(&[2, 6])), None);
        std::fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_replaced_key_is_neither_certified_nor_a_signer() {
        let dir = test_dir("chain-rekey");
        let pins = KnownPeers::open(&dir).unwrap();
        for node in [1, 2] {
            pins.pin_member(NodeId(node), &identity(node)).unwrap();
        }
        // Node 2 changes to key 9, and then certifies node 4.
        let sign = |with, node, key| {
            Certificate::new(NodeId(2), &pkcs8(with), NodeId(node), &identity(key)).unwrap()
        };
        let renewed = [chain(&[1, 2]), vec![sign(2, 2, 9), sign(9, 4, 4)]].concat();
        assert!(verify(&renewed, &pins).is_some());
        pins.replaced
            .insert(PublicKey(identity(2).key), PublicKey(identity(9).key));
        assert!(verify(&renewed, &pins).is_some());
        for old in [chain(&[1, 2]), chain(&[2, 4]), chain(&[1, 2, 4])] {
            assert_eq!(verify(&old, &pins), None);
        }
        std::fs::remove_dir_all(dir).unwrap();
    }
}
