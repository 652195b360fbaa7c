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

//! The pinned store ID and public key of every peer that this node knows.
//!
//! A node ID alone is not enough.  A node whose data directory was recreated has lost its votes and
//! acknowledged entries, and anyone can claim an ID.  Each peer is therefore pinned to its
//! directory, which the store ID names and the key authenticates.
//!
//! ```text
//! peers, a text file with one line for each peer:  N ID KEY ADDR voter
//!   N      node ID, decimal
//!   ID     store ID, 16 hexadecimal digits
//!   KEY    public key, 64 hexadecimal digits; missing if the last handshake predates keys
//!   ADDR   address and port, if the pin is from the member table, a peer or a certificate
//!   voter  this word, if the peer was last known to vote and to store file data
//! ```
//!
//! A line is durable before any message is exchanged with the peer, so everything that the peer
//! acknowledges is tied to that directory.  Lines are removed only for nodes that were replaced,
//! have left, or have never been members (cluster/pins.rs).  A KEY that was replaced stands for its
//! successor (replaced_keys.rs).

use super::key::PublicKey;
use super::replaced_keys::ReplacedKeys;
use crate::env::file;
use crate::fs::op::Identity;
use crate::util::Mutex;
use common::fs::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::{fmt, io};

const NAME: &str = "peers";

/// Identifies a data directory, even among those of one node.  Random, and never 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StoreId(pub u64);

impl fmt::Display for StoreId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl StoreId {
    pub fn parse(text: &str) -> Option<StoreId> {
        let id = u64::from_str_radix(text, 16).ok()?;
        (id != 0 && text.len() == 16).then_some(StoreId(id))
    }
}

/// The result of checking a peer's store ID and key against the pinned ones.
#[derive(Debug, PartialEq, Eq)]
pub enum PinResult {
    Pinned,
    Matches,
    /// The peer has a different store ID and key.
    StoreMismatch,
    /// The peer has a new store ID but the same key: it has quarantined its log (quarantine.rs).
    LostState,
    /// The peer has the pinned store ID but a different key.
    KeyMismatch,
    /// The store was retired, or the node was removed.
    Retired,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct KnownPeer {
    store: StoreId,
    key: Option<PublicKey>,
    addr: Option<SocketAddr>,
    is_voter: bool,
}

pub struct KnownPeers {
    dir: PathBuf,
    peers: Mutex<BTreeMap<NodeId, KnownPeer>>,
    /// Data directories that the cluster has retired (fs/replace.rs).
    retired: Mutex<Vec<(NodeId, StoreId)>>,
    /// Nodes that were removed from the cluster, and cannot return (fs/member.rs).
    removed: Mutex<BTreeSet<NodeId>>,
    /// A copy of the pinned keys that can be read while the file is being written.
    keys: Mutex<BTreeMap<NodeId, PublicKey>>,
    /// Nodes whose last handshake showed that they have lost their log.
    awaiting_rejoin: Mutex<BTreeSet<NodeId>>,
    pub replaced: ReplacedKeys,
}

impl KnownPeers {
    pub fn open(dir: &Path) -> io::Result<KnownPeers> {
        let text = file::read_optional(&dir.join(NAME))?.unwrap_or_default();
        let peers: Option<_> = text.lines().map(parse).collect();
        let peers = peers.ok_or(io::ErrorKind::InvalidData)?;
        Ok(KnownPeers {
            dir: dir.to_owned(),
            keys: Mutex::new(keys(&peers)),
            peers: Mutex::new(peers),
            retired: Mutex::default(),
            removed: Mutex::default(),
            awaiting_rejoin: Mutex::default(),
            replaced: ReplacedKeys::load(dir),
        })
    }

    pub fn store_of(&self, node: NodeId) -> Option<StoreId> {
        self.peers.lock().get(&node).map(|peer| peer.store)
    }

    /// All known peers, with their store IDs.
    pub fn all(&self) -> Vec<(NodeId, StoreId)> {
        let peers = self.peers.lock();
        peers.iter().map(|(node, p)| (*node, p.store)).collect()
    }

    /// The public key that `node` must have: the pinned one or, after a rekey, its latest
    /// successor.
    pub fn key_of(&self, node: NodeId) -> Option<PublicKey> {
        self.current_key(self.peers.lock().get(&node)?)
    }

    /// The key in the pin of `node`, even if it was replaced.
    pub fn stored_key_of(&self, node: NodeId) -> Option<PublicKey> {
        self.peers.lock().get(&node)?.key
    }

    fn current_key(&self, peer: &KnownPeer) -> Option<PublicKey> {
        peer.key.map(|key| self.replaced.current(key))
    }

    /// Refuses a peer's lost data directory (`store`) from now on, and durably forgets its pinned
    /// ID and key.  The node's next directory is then accepted like a new peer's.
    pub fn retire_store(&self, node: NodeId, store: StoreId) -> io::Result<()> {
        let mut retired = self.retired.lock();
        if !retired.contains(&(node, store)) {
            retired.push((node, store));
        }
        drop(retired);
        self.awaiting_rejoin.lock().remove(&node);
        let mut peers = self.peers.lock();
        if peers.get(&node).is_some_and(|peer| peer.store == store) {
            peers.remove(&node);
            self.save(&peers)?;
        }
        Ok(())
    }

    /// Records that a node was removed, so that its ID is refused from now on.
    pub fn mark_removed(&self, node: NodeId) {
        self.removed.lock().insert(node);
    }

    pub fn is_removed(&self, node: NodeId) -> bool {
        self.removed.lock().contains(&node)
    }

    /// The nodes that have lost their log and wait to be readmitted under the same ID.
    pub fn awaiting_rejoin(&self) -> Vec<NodeId> {
        self.awaiting_rejoin.lock().iter().copied().collect()
    }

    /// Whether the cluster has declared this data directory lost, so that it must be refused.
    pub fn is_retired(&self, store: StoreId) -> bool {
        self.retired.lock().iter().any(|(_, id)| *id == store)
    }

    /// Whether a connection authenticated with these IDs and this key must be closed.  Never
    /// waits for the disk.
    pub fn is_revoked(&self, node: NodeId, store: StoreId, key: PublicKey) -> bool {
        let pinned = self.keys.lock().get(&node).copied();
        let is_unpinned = pinned.map(|pinned| self.replaced.current(pinned)) != Some(key);
        is_unpinned || self.is_retired(store) || self.is_removed(node)
    }

    /// Durably removes the pin of `node`, if that still has `key`.
    pub fn forget(&self, node: NodeId, key: PublicKey) -> io::Result<()> {
        let mut peers = self.peers.lock();
        let mut all = peers.clone();
        if all
            .remove(&node)
            .is_some_and(|peer| self.current_key(&peer) == Some(key))
        {
            self.save(&all)?;
            *peers = all;
        }
        Ok(())
    }

    /// Whether the cluster has retired a data directory of `node`.
    pub fn is_replaced(&self, node: NodeId) -> bool {
        self.retired.lock().iter().any(|(id, _)| *id == node)
    }

    /// The peers' addresses, as recorded from the member table.
    pub fn addresses(&self) -> Vec<(NodeId, SocketAddr)> {
        let peers = self.peers.lock();
        let known = peers.iter().filter_map(|(node, p)| Some((*node, p.addr?)));
        known.collect()
    }

    /// Whether a voter other than `node` is known, with an address through which to rejoin.
    pub fn has_other_voter(&self, node: NodeId) -> bool {
        let peers = self.peers.lock();
        let mut others = peers.iter().filter(|(other, _)| **other != node);
        others.any(|(_, peer)| peer.is_voter && peer.addr.is_some())
    }

    /// Whether the recorded voter flags match `voters`.
    pub fn has_voters(&self, voters: &BTreeSet<NodeId>) -> bool {
        let flag_matches =
            |(node, peer): (&NodeId, &KnownPeer)| peer.is_voter == voters.contains(node);
        self.peers.lock().iter().all(flag_matches)
    }

    /// Durably records which peers vote and store file data.
    pub fn set_voters(&self, voters: &BTreeSet<NodeId>) -> io::Result<()> {
        let mut peers = self.peers.lock();
        let mut all = peers.clone();
        for (node, peer) in &mut all {
            peer.is_voter = voters.contains(node);
        }
        self.save(&all)?;
        *peers = all;
        Ok(())
    }

    /// Durably pins a member as in the member table, replacing any older pin, unless it is retired.
    pub fn pin_member(&self, node: NodeId, identity: &Identity) -> io::Result<()> {
        let store = StoreId(identity.store);
        if self.is_retired(store) {
            return Ok(());
        }
        let mut peers = self.peers.lock();
        let peer = KnownPeer {
            store,
            key: Some(PublicKey(identity.key)),
            addr: Some(identity.addr),
            is_voter: peers.get(&node).is_some_and(|peer| peer.is_voter),
        };
        if peers.get(&node) == Some(&peer) {
            return Ok(());
        }
        let mut all = peers.clone();
        all.insert(node, peer);
        self.save(&all)?;
        self.awaiting_rejoin.lock().remove(&node);
        *peers = all;
        Ok(())
    }

    /// Checks a peer's store ID and key against the pinned ones.  On first contact pins them
    /// durably, which blocks on the disk.
    pub fn verify_or_pin(
        &self,
        node: NodeId,
        store: StoreId,
        key: PublicKey,
    ) -> io::Result<PinResult> {
        let mut peers = self.peers.lock();
        if self.is_retired(store) || self.is_removed(node) {
            return Ok(PinResult::Retired);
        }
        let known = peers.get(&node);
        if known.is_none_or(|peer| peer.store == store) {
            self.awaiting_rejoin.lock().remove(&node);
        }
        let has_key = known.and_then(|peer| self.current_key(peer)) == Some(key);
        match known {
            Some(known) if known.store != store && has_key => {
                self.awaiting_rejoin.lock().insert(node);
                return Ok(PinResult::LostState);
            }
            Some(known) if known.store != store => return Ok(PinResult::StoreMismatch),
            Some(_) if has_key => return Ok(PinResult::Matches),
            Some(KnownPeer { key: Some(_), .. }) => return Ok(PinResult::KeyMismatch),
            Some(KnownPeer { key: None, .. }) | None => {}
        }
        let mut all = peers.clone();
        let peer = KnownPeer {
            store,
            key: Some(key),
            addr: known.and_then(|peer| peer.addr),
            is_voter: known.is_some_and(|peer| peer.is_voter),
        };
        all.insert(node, peer);
        self.save(&all)?;
        *peers = all;
        Ok(PinResult::Pinned)
    }

    /// Durably writes `peers` to the file, then updates the copy of their keys that `is_revoked`
    /// reads.
    fn save(&self, peers: &BTreeMap<NodeId, KnownPeer>) -> io::Result<()> {
        let mut text = String::new();
        for (node, peer) in peers {
            text += &format!("{node} {}", peer.store);
            if let Some(key) = peer.key {
                text += &format!(" {key}");
            }
            if let Some(addr) = peer.addr {
                text += &format!(" {addr}");
                if peer.is_voter {
                    text += " voter";
                }
            }
            text.push('\n');
        }
        file::replace(&self.dir, NAME, 0o644, text.as_bytes())?;
        *self.keys.lock() = keys(peers);
        Ok(())
    }
}

fn keys(peers: &BTreeMap<NodeId, KnownPeer>) -> BTreeMap<NodeId, PublicKey> {
    let known = peers.iter().filter_map(|(node, p)| Some((*node, p.key?)));
    known.collect()
}

fn parse(line: &str) -> Option<(NodeId, KnownPeer)> {
    let mut words = line.split(' ');
    let node = NodeId(words.next()?.parse().ok()?);
    let store = StoreId::parse(words.next()?)?;
    let key = words.next().map(PublicKey::parse);
    let addr = words.next().map(|addr| addr.parse().ok());
    let peer = KnownPeer {
        store,
        // Key and address are optional, but must be valid if present.
        key: key.map_or(Some(None), |key| key.map(Some))?,
        addr: addr.map_or(Some(None), |addr: Option<_>| addr.map(Some))?,
        is_voter: match words.next() {
            None => false,
            Some("voter") => true,
            Some(_) => return None,
        },
    };
    words.next().is_none().then_some((node, peer))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::store::test_dir;
    use std::fs;

    fn verify(pins: &KnownPeers, node: u64, store: StoreId, key: PublicKey) -> PinResult {
        pins.verify_or_pin(NodeId(node), store, key).unwrap()
    }

    #[test]
    fn a_peer_is_pinned_once() {
        let dir = test_dir("pinned");
        let pins = KnownPeers::open(&dir).unwrap();
        let a = StoreId(0xab);
        let b = StoreId(0xcd);
        let k = PublicKey([1; 32]);
        let l = PublicKey([0xfe; 32]);
        assert_eq!(pins.store_of(NodeId(2)), None);
        assert_eq!(verify(&pins, 2, a, k), PinResult::Pinned);
        assert_eq!(verify(&pins, 3, b, l), PinResult::Pinned);
        let pins = KnownPeers::open(&dir).unwrap();
        assert_eq!(verify(&pins, 2, a, k), PinResult::Matches);
        assert_eq!(verify(&pins, 2, b, l), PinResult::StoreMismatch);
        assert_eq!(pins.awaiting_rejoin(), []);
        assert_eq!(verify(&pins, 2, b, k), PinResult::LostState);
        assert_eq!(pins.awaiting_rejoin(), [NodeId(2)]);
        assert_eq!(verify(&pins, 2, a, l), PinResult::KeyMismatch);
        assert_eq!(verify(&pins, 2, a, k), PinResult::Matches);
        assert_eq!(pins.awaiting_rejoin(), []);
        assert_eq!(pins.store_of(NodeId(2)), Some(a));
        assert_eq!(pins.key_of(NodeId(3)), Some(l));
        for _ in 0..2 {
            pins.retire_store(NodeId(2), a).unwrap();
            assert_eq!(verify(&pins, 2, a, k), PinResult::Retired);
        }
        assert_eq!(verify(&pins, 2, b, l), PinResult::Pinned);
        pins.retire_store(NodeId(2), a).unwrap();
        let pins = KnownPeers::open(&dir).unwrap();
        assert_eq!(verify(&pins, 2, b, l), PinResult::Matches);
        let identity = Identity {
            store: 7,
            key: [9; 32],
            addr: "[2001:db8::1]:7400".parse().unwrap(),
        };
        pins.pin_member(NodeId(4), &identity).unwrap();
        assert!(!pins.has_other_voter(NodeId(3)));
        pins.set_voters(&[NodeId(4)].into()).unwrap();
        let retired = Identity {
            store: a.0,
            ..identity
        };
        pins.retire_store(NodeId(5), a).unwrap();
        pins.pin_member(NodeId(5), &retired).unwrap();
        let pins = KnownPeers::open(&dir).unwrap();
        assert_eq!(pins.addresses(), [(NodeId(4), identity.addr)]);
        assert!(pins.has_other_voter(NodeId(3)) && !pins.has_other_voter(NodeId(4)));
        let key = PublicKey(identity.key);
        assert_eq!(verify(&pins, 4, StoreId(7), key), PinResult::Matches);
        for bad in [
            "2",
            "2 ab",
            "x 00000000000000ab",
            "2 0000000000000000",
            "2 00000000000000ab ab",
            "2 00000000000000ab 192.0.2.1:7400",
        ] {
            fs::write(dir.join("peers"), bad).unwrap();
            assert!(KnownPeers::open(&dir).is_err(), "{bad}");
        }
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_connection_lasts_only_while_its_key_is_pinned() {
        let dir = test_dir("revoked");
        let pins = KnownPeers::open(&dir).unwrap();
        let node = NodeId(2);
        let pin = |key| {
            let store = 7;
            let addr = "192.0.2.2:7400".parse().unwrap();
            let key = [key; 32];
            pins.pin_member(node, &Identity { store, key, addr })
        };
        let revoked = || [1, 2].map(|key| pins.is_revoked(node, StoreId(7), PublicKey([key; 32])));
        pin(1).unwrap();
        pin(2).unwrap();
        assert_eq!(revoked(), [true, false]);
        pin(1).unwrap();
        pins.forget(node, PublicKey([2; 32])).unwrap();
        assert_eq!(revoked(), [false, true]);
        pins.forget(node, PublicKey([1; 32])).unwrap();
        assert_eq!(revoked(), [true, true]);
        assert_eq!(KnownPeers::open(&dir).unwrap().all(), []);
        pin(2).unwrap();
        assert_eq!(revoked(), [true, false]);
        pins.mark_removed(node);
        assert_eq!(revoked(), [true, true]);
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_key_is_added_to_a_pinned_store() {
        let dir = test_dir("keys");
        fs::write(dir.join("peers"), "2 00000000000000ab\n").unwrap();
        let pins = KnownPeers::open(&dir).unwrap();
        let k = PublicKey([1; 32]);
        let l = PublicKey([2; 32]);
        assert_eq!(pins.key_of(NodeId(2)), None);
        let other = verify(&pins, 2, StoreId(0xcd), k);
        assert_eq!(other, PinResult::StoreMismatch);
        assert_eq!(verify(&pins, 2, StoreId(0xab), k), PinResult::Pinned);
        assert_eq!(verify(&pins, 2, StoreId(0xab), l), PinResult::KeyMismatch);
        fs::remove_dir_all(dir).unwrap();
    }
}
