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

//! The node's key pair, with which it authenticates to peers (peer/handshake.rs).  Anyone who has
//! the private key can impersonate the node, so it never leaves the data directory.
//!
//! ```text
//! key, mode 0600: the Ed25519 key pair, PKCS #8 (RFC 5958) in DER;
//!                 after dfsctl rekey, its lineage follows (lineage.rs)
//! ```

use crate::env::file;
use crate::env::file::fs::read;
use ring::rand::SystemRandom;
use ring::signature::{ED25519, Ed25519KeyPair, KeyPair, UnparsedPublicKey};
use std::path::Path;
use std::{fmt, io};

const NAME: &str = "key";

/// An Ed25519 public key (RFC 8032).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct PublicKey(pub [u8; 32]);

impl fmt::Display for PublicKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl PublicKey {
    pub fn parse(text: &str) -> Option<PublicKey> {
        let bytes = common::conf::parse_hex(text)?;
        bytes.try_into().ok().map(PublicKey)
    }

    pub fn has_signed(&self, text: &[u8], signature: &[u8]) -> bool {
        let key = UnparsedPublicKey::new(&ED25519, &self.0);
        key.verify(text, signature).is_ok()
    }
}

/// Durably creates the key pair, unless it exists.
pub fn make(dir: &Path) -> io::Result<()> {
    if dir.join(NAME).exists() {
        return Ok(());
    }
    save(dir, &generate()?, &[])
}

pub fn generate() -> io::Result<Vec<u8>> {
    let pair = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new());
    let pair = pair.map_err(|e| io::Error::other(e.to_string()))?;
    Ok(pair.as_ref().to_vec())
}

/// Durably stores the key pair and its lineage, the proof that it has succeeded the node's earlier
/// keys.  One file has both, so that no crash leaves a key without its lineage.
pub fn save(dir: &Path, pkcs8: &[u8], lineage: &[u8]) -> io::Result<()> {
    file::replace(dir, NAME, 0o600, &[pkcs8, lineage].concat())
}

/// The key pair and its lineage.
pub fn load(dir: &Path) -> io::Result<(Vec<u8>, Vec<u8>)> {
    let mut pkcs8 = read(dir.join(NAME))?;
    // The pair is a DER sequence of under 128 bytes: a tag, a length byte and the contents.
    let len = pkcs8.get(1).map_or(0, |len| 2 + usize::from(*len));
    let lineage = pkcs8.split_off(len.min(pkcs8.len()));
    Ok((pkcs8, lineage))
}

fn pair(pkcs8: &[u8]) -> io::Result<Ed25519KeyPair> {
    let pair = Ed25519KeyPair::from_pkcs8_maybe_unchecked(pkcs8);
    pair.map_err(|e| io::Error::other(e.to_string()))
}

/// Returns the 64-byte signature of `text`.
pub fn sign(pkcs8: &[u8], text: &[u8]) -> io::Result<Vec<u8>> {
    Ok(pair(pkcs8)?.sign(text).as_ref().to_vec())
}

pub fn public(pkcs8: &[u8]) -> io::Result<PublicKey> {
    let pair = pair(pkcs8)?;
    let key = pair.public_key().as_ref().try_into();
    key.map(PublicKey).map_err(io::Error::other)
}
