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

//! The peers that this node has met, and which key and data directory each had then.
//! Runs in raftd.  A node whose directory was lost and made anew under its old
//! id would have forgotten what it acknowledged and for whom it voted; and anybody
//! could say that he is a node.  So the others know the directory, not just the
//! node, by a number which names it and a key which proves it.
//!
//! ```text
//! peers, a text file, a line for each peer ever met:
//!   N ID KEY ADDR voter
//!               id of the node, decimal; id of its store, 16 hexadecimal digits;
//!               its public key, 64 of them, missing if the two have not met since
//!               a version without keys; its address and port, if the tree has it;
//!               and that word if it votes and has contents, as far as is known
//! ```
//!
//! It only grows, but for nodes that were replaced or have left, and a line is on disk
//! before the peer is talked to, so that whatever that peer acknowledges it acknowledges
//! with this directory.

use super::key::PublicKey;
use crate::env::file;
use crate::fs::op::Identity;
use crate::util::{Mutex, MutexGuard};
use common::fs::NodeId;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::io;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};

const NAME: &str = "peers";

/// Tells a data directory from any other, also of the same node.  Random, and
/// never 0.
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

/// What a meeting comes to.
#[derive(Debug, PartialEq, Eq)]
pub enum Meeting {
    First,
    Again,
    /// It had another store when it was met first.
    AnotherStore,
    /// The same, but it still has its key: it has lost its log (forgot.rs).
    Forgot,
    /// The same store and not its key.
    AnotherKey,
    /// The store is one that was lost.
    GivenUp,
}

#[derive(Clone, Copy, PartialEq, Eq)]
struct Peer {
    store: StoreId,
    key: Option<PublicKey>,
    addr: Option<SocketAddr>,
    is_voter: bool,
}

pub struct Met {
    dir: PathBuf,
    peers: Mutex<BTreeMap<NodeId, Peer>>,
    /// Those that were given up, as the tree has it (fs/replace.rs).
    lost: Mutex<Vec<(NodeId, StoreId)>>,
    /// Nodes that can come back with no directory at all (fs/member.rs).
    gone: Mutex<BTreeSet<NodeId>>,
    /// Nodes that have come without their logs, and not with them since.
    forgot: Mutex<BTreeSet<NodeId>>,
}

impl Met {
    pub fn open(dir: &Path) -> io::Result<Met> {
        let mut peers = BTreeMap::new();
        let text = file::read_optional(&dir.join(NAME))?.unwrap_or_default();
        for line in text.lines() {
            let (node, peer) = parse(line).ok_or(io::ErrorKind::InvalidData)?;
            peers.insert(node, peer);
        }
        Ok(Met {
            dir: dir.to_owned(),
            peers: Mutex::new(peers),
            lost: Mutex::default(),
            gone: Mutex::default(),
            forgot: Mutex::default(),
        })
    }

    pub fn store_of(&self, node: NodeId) -> Option<StoreId> {
        self.peers.lock().get(&node).map(|peer| peer.store)
    }

    /// All that it has met, with their stores.
    pub fn all(&self) -> Vec<(NodeId, StoreId)> {
        let peers = self.peers.lock();
        peers
            .iter()
            .map(|(node, peer)| (*node, peer.store))
            .collect()
    }

    pub fn key_of(&self, node: NodeId) -> Option<PublicKey> {
        self.peers.lock().get(&node)?.key
    }

    /// That directory is lost: its node will come with another one, which counts as
    /// met for the first time then.  Durably.
    pub fn give_up(&self, node: NodeId, store: StoreId) -> io::Result<()> {
        {
            let mut lost = self.lost();
            if !lost.contains(&(node, store)) {
                lost.push((node, store));
            }
        }
        self.forgot.lock().remove(&node);
        let mut peers = self.peers.lock();
        if peers.get(&node).is_some_and(|peer| peer.store == store) {
            peers.remove(&node);
            self.save(&peers)?;
        }
        Ok(())
    }

    fn lost(&self) -> MutexGuard<'_, Vec<(NodeId, StoreId)>> {
        self.lost.lock()
    }

    /// It is no member any more, and its number is nobody's.
    pub fn bury(&self, node: NodeId) {
        self.gone.lock().insert(node);
    }

    pub fn is_gone(&self, node: NodeId) -> bool {
        self.gone.lock().contains(&node)
    }

    /// Who waits to be taken in again under its number.
    pub fn forgot(&self) -> Vec<NodeId> {
        self.forgot.lock().iter().copied().collect()
    }

    pub fn is_lost(&self, store: StoreId) -> bool {
        self.lost().iter().any(|(_, lost)| *lost == store)
    }

    /// Whether the node has another data directory than at first, and all know.
    pub fn is_replaced(&self, node: NodeId) -> bool {
        self.lost().iter().any(|(lost, _)| *lost == node)
    }

    /// Where the members are that the tree knows.
    pub fn addresses(&self) -> Vec<(NodeId, SocketAddr)> {
        let peers = self.peers.lock();
        let known = peers.iter().filter_map(|(node, p)| Some((*node, p.addr?)));
        known.collect()
    }

    /// Whether another node can take in one that has lost all.
    pub fn has_voter_beside(&self, node: NodeId) -> bool {
        let peers = self.peers.lock();
        let mut others = peers.iter().filter(|(other, _)| **other != node);
        others.any(|(_, peer)| peer.is_voter && peer.addr.is_some())
    }

    /// Whether it is noted that these vote, and no others.
    pub fn has_voters(&self, voters: &BTreeSet<NodeId>) -> bool {
        let is_so = |(node, peer): (&NodeId, &Peer)| peer.is_voter == voters.contains(node);
        self.peers.lock().iter().all(is_so)
    }

    /// Those that vote by now, and have contents.  Durably.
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

    /// As the tree has it, which knows whom the members have met.  Durably.
    pub fn introduce(&self, node: NodeId, identity: &Identity) -> io::Result<()> {
        let store = StoreId(identity.store);
        if self.is_lost(store) {
            return Ok(());
        }
        let mut peers = self.peers.lock();
        let peer = Peer {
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
        self.forgot.lock().remove(&node);
        *peers = all;
        Ok(())
    }

    /// Durably; may wait for the disk while the key is not known.
    pub fn meet(&self, node: NodeId, store: StoreId, key: PublicKey) -> io::Result<Meeting> {
        let mut peers = self.peers.lock();
        if self.is_lost(store) || self.is_gone(node) {
            return Ok(Meeting::GivenUp);
        }
        let known = peers.get(&node);
        let addr = known.and_then(|peer| peer.addr);
        let is_voter = known.is_some_and(|peer| peer.is_voter);
        if known.is_none_or(|peer| peer.store == store) {
            self.forgot.lock().remove(&node);
        }
        match known {
            Some(known) if known.store != store && known.key == Some(key) => {
                self.forgot.lock().insert(node);
                return Ok(Meeting::Forgot);
            }
            Some(known) if known.store != store => return Ok(Meeting::AnotherStore),
            Some(Peer { key: Some(of), .. }) if *of == key => return Ok(Meeting::Again),
            Some(Peer { key: Some(_), .. }) => return Ok(Meeting::AnotherKey),
            Some(Peer { key: None, .. }) | None => {}
        }
        let mut all = peers.clone();
        let peer = Peer {
            store,
            key: Some(key),
            addr,
            is_voter,
        };
        all.insert(node, peer);
        self.save(&all)?;
        *peers = all;
        Ok(Meeting::First)
    }

    fn save(&self, peers: &BTreeMap<NodeId, Peer>) -> io::Result<()> {
        let mut text = String::new();
        for (node, peer) in peers {
            let Peer {
                store,
                key,
                addr,
                is_voter,
            } = peer;
            text += &format!("{node} {store}");
            if let Some(key) = key {
                text += &format!(" {key}");
            }
            if let Some(addr) = addr {
                text += &format!(" {addr}");
                if *is_voter {
                    text += " voter";
                }
            }
            text.push('\n');
        }
        file::replace(&self.dir, NAME, 0o644, text.as_bytes())
    }
}

fn parse(line: &str) -> Option<(NodeId, Peer)> {
    let mut words = line.split(' ');
    let node = NodeId(words.next()?.parse().ok()?);
    let store = StoreId::parse(words.next()?)?;
    let key = words.next().map(PublicKey::parse);
    let addr = words.next().map(|addr| addr.parse().ok());
    let peer = Peer {
        store,
        // Either there is none, or it is one.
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
    use std::fs;

    #[test]
    fn a_peer_is_met_once() {
        let dir = std::env::temp_dir().join(format!("dfsd-met-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        let met = Met::open(&dir).unwrap();
        let (a, b) = (StoreId(0xab), StoreId(0xcd));
        let (k, l) = (PublicKey([1; 32]), PublicKey([0xfe; 32]));
        assert_eq!(met.store_of(NodeId(2)), None);
        assert_eq!(met.meet(NodeId(2), a, k).unwrap(), Meeting::First);
        assert_eq!(met.meet(NodeId(3), b, l).unwrap(), Meeting::First);
        let met = Met::open(&dir).unwrap();
        assert_eq!(met.meet(NodeId(2), a, k).unwrap(), Meeting::Again);
        assert_eq!(met.meet(NodeId(2), b, l).unwrap(), Meeting::AnotherStore);
        assert_eq!(met.forgot(), []);
        assert_eq!(met.meet(NodeId(2), b, k).unwrap(), Meeting::Forgot);
        assert_eq!(met.forgot(), [NodeId(2)]);
        assert_eq!(met.meet(NodeId(2), a, l).unwrap(), Meeting::AnotherKey);
        assert_eq!(met.meet(NodeId(2), a, k).unwrap(), Meeting::Again);
        assert_eq!(met.forgot(), []);
        assert_eq!(met.store_of(NodeId(2)), Some(a));
        assert_eq!(met.key_of(NodeId(3)), Some(l));
        for _ in 0..2 {
            met.give_up(NodeId(2), a).unwrap();
            assert_eq!(met.meet(NodeId(2), a, k).unwrap(), Meeting::GivenUp);
        }
        assert_eq!(met.meet(NodeId(2), b, l).unwrap(), Meeting::First);
        met.give_up(NodeId(2), a).unwrap();
        let met = Met::open(&dir).unwrap();
        assert_eq!(met.meet(NodeId(2), b, l).unwrap(), Meeting::Again);
        let identity = Identity {
            store: 7,
            key: [9; 32],
            addr: "[2001:db8::1]:7400".parse().unwrap(),
        };
        met.introduce(NodeId(4), &identity).unwrap();
        assert!(!met.has_voter_beside(NodeId(3)));
        met.set_voters(&[NodeId(4)].into()).unwrap();
        let lost = Identity {
            store: a.0,
            ..identity
        };
        met.give_up(NodeId(5), a).unwrap();
        met.introduce(NodeId(5), &lost).unwrap();
        let met = Met::open(&dir).unwrap();
        assert_eq!(met.addresses(), [(NodeId(4), identity.addr)]);
        assert!(met.has_voter_beside(NodeId(3)) && !met.has_voter_beside(NodeId(4)));
        let key = PublicKey(identity.key);
        assert_eq!(
            met.meet(NodeId(4), StoreId(7), key).unwrap(),
            Meeting::Again
        );
        for bad in [
            "2",
            "2 ab",
            "x 00000000000000ab",
            "2 0000000000000000",
            "2 00000000000000ab ab",
            "2 00000000000000ab 192.0.2.1:7400",
        ] {
            fs::write(dir.join("peers"), bad).unwrap();
            assert!(Met::open(&dir).is_err(), "{bad}");
        }
        fs::remove_dir_all(dir).unwrap();
    }

    #[test]
    fn a_key_is_added_to_the_store_that_was_met() {
        let dir = std::env::temp_dir().join(format!("dfsd-keys-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        fs::write(dir.join("peers"), "2 00000000000000ab\n").unwrap();
        let met = Met::open(&dir).unwrap();
        let (k, l) = (PublicKey([1; 32]), PublicKey([2; 32]));
        assert_eq!(met.key_of(NodeId(2)), None);
        let other = met.meet(NodeId(2), StoreId(0xcd), k).unwrap();
        assert_eq!(other, Meeting::AnotherStore);
        assert_eq!(
            met.meet(NodeId(2), StoreId(0xab), k).unwrap(),
            Meeting::First
        );
        assert_eq!(
            met.meet(NodeId(2), StoreId(0xab), l).unwrap(),
            Meeting::AnotherKey
        );
        fs::remove_dir_all(dir).unwrap();
    }
}
