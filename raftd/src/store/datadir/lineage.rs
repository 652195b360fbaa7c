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

//! The lineage of a node key: the proof that it has succeeded the node's earlier keys.
//!
//! ```text
//! a link of 96 bytes for each earlier key, oldest first:
//!  offset size
//!       0   32  the earlier public key
//!      32   64  its signature of CONTEXT and the next public key
//! ```

use super::key::{self, PublicKey};
use std::io;

pub const LINK_LEN: usize = 96;
/// The most links, because every handshake carries them.  The oldest ones are dropped, so a
/// member that has missed more rekeys than this needs a third node to learn the key.
const LINKS_MAX: usize = 64;
/// Distinguishes a link from everything else that a node key signs.
const CONTEXT: &[u8] = b"dfsdnext";

#[derive(Default)]
pub struct Lineage(Vec<u8>);

impl Lineage {
    /// Takes the last LINKS_MAX whole links of `bytes`, without verifying them.
    pub fn new(mut bytes: Vec<u8>) -> Lineage {
        let count = bytes.len() / LINK_LEN;
        bytes.truncate(count * LINK_LEN);
        Lineage(bytes.split_off(count.saturating_sub(LINKS_MAX) * LINK_LEN))
    }

    pub fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    pub fn count(&self) -> u8 {
        (self.0.len() / LINK_LEN) as u8
    }

    /// Returns this lineage with one more link, in which the current key pair `pkcs8` signs its
    /// successor `next`.
    pub fn extended(&self, pkcs8: &[u8], next: PublicKey) -> io::Result<Lineage> {
        let mut bytes = self.0.clone();
        bytes.extend(key::public(pkcs8)?.0);
        bytes.extend(key::sign(pkcs8, &signed_bytes(next))?);
        Ok(Lineage::new(bytes))
    }

    /// The earlier keys and their signatures, newest first.
    fn links(&self) -> impl Iterator<Item = (PublicKey, &[u8])> {
        self.0.rchunks(LINK_LEN).filter_map(|link| {
            let (key, signature) = link.split_first_chunk::<32>()?;
            Some((PublicKey(*key), signature))
        })
    }

    /// The key that was replaced last.
    pub fn predecessor(&self) -> Option<PublicKey> {
        self.links().next().map(|(key, _)| key)
    }

    /// The keys that `last` has succeeded, back to `first`.  None unless each has signed the next.
    pub fn verify(&self, first: PublicKey, last: PublicKey) -> Option<Vec<PublicKey>> {
        let count = self.links().position(|(key, _)| key == first)? + 1;
        let mut keys: Vec<PublicKey> = Vec::new();
        for (key, signature) in self.links().take(count) {
            let next = keys.last().copied().unwrap_or(last);
            if key == last || !key.has_signed(&signed_bytes(next), signature) {
                return None;
            }
            keys.push(key);
        }
        Some(keys)
    }
}

fn signed_bytes(next: PublicKey) -> Vec<u8> {
    [CONTEXT, &next.0].concat()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lineage after `count` replacements, and all keys, oldest first.
    fn history(count: usize) -> (Lineage, Vec<PublicKey>) {
        let pairs = Vec::from_iter((0..=count).map(|_| key::generate().unwrap()));
        let keys = Vec::from_iter(pairs.iter().map(|pair| key::public(pair).unwrap()));
        let mut lineage = Lineage::default();
        for (pair, next) in pairs.iter().zip(&keys[1..]) {
            lineage = lineage.extended(pair, *next).unwrap();
        }
        (lineage, keys)
    }

    #[test]
    fn every_link_must_be_intact() {
        let (lineage, k) = history(2);
        assert_eq!(lineage.verify(k[0], k[2]), Some(vec![k[1], k[0]]));
        assert_eq!(lineage.verify(k[1], k[2]), Some(vec![k[1]]));
        assert_eq!(lineage.verify(k[2], k[0]), None);
        assert_eq!(lineage.verify(k[0], PublicKey([1; 32])), None);
        for at in 0..2 * LINK_LEN {
            let mut bytes = lineage.as_bytes().to_vec();
            assert_eq!(Lineage::new(bytes[..at].to_vec()).verify(k[0], k[2]), None);
            bytes[at] ^= 1;
            assert_eq!(Lineage::new(bytes).verify(k[0], k[2]), None);
        }
    }

    #[test]
    fn the_oldest_links_are_dropped() {
        let (lineage, k) = history(LINKS_MAX + 1);
        assert!(lineage.verify(k[0], k[LINKS_MAX + 1]).is_none());
        assert!(lineage.verify(k[1], k[LINKS_MAX + 1]).is_some());
    }
}
