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

//! The key with which this node authenticates, and all that is derived from it.

use super::tls::Tls;
use crate::env::file;
use crate::store::datadir::key::{self, PublicKey};
use crate::store::datadir::lineage::Lineage;
use std::io;
use std::path::Path;

pub struct Credentials {
    pub key: PublicKey,
    /// The key pair.
    pub pkcs8: Vec<u8>,
    pub(super) lineage: Lineage,
    pub(super) tls: Tls,
}

impl Credentials {
    fn new(pkcs8: Vec<u8>, lineage: Lineage) -> io::Result<Credentials> {
        Ok(Credentials {
            key: key::public(&pkcs8)?,
            tls: Tls::new(&pkcs8).map_err(io::Error::other)?,
            pkcs8,
            lineage,
        })
    }

    /// Reads this node's key pair from the data directory `dir`, with its lineage: the signatures
    /// that link it to the keys that it has replaced.
    pub(super) fn load(dir: &Path) -> io::Result<Credentials> {
        let (pkcs8, lineage) = key::load(dir)?;
        if !lineage.is_empty() {
            // A killed raftd may not have synced the name of a new key.  Once a peer has seen that
            // key, a power cut must not bring the old one back.
            file::sync_dir(dir)?;
        }
        Credentials::new(pkcs8, Lineage::new(lineage))
    }

    pub(super) fn save(&self, dir: &Path) -> io::Result<()> {
        key::save(dir, &self.pkcs8, self.lineage.as_bytes())
    }

    /// A new key pair, with the proof that it succeeds this one.
    pub fn successor(&self) -> io::Result<Credentials> {
        let pkcs8 = key::generate()?;
        let lineage = self.lineage.extended(&self.pkcs8, key::public(&pkcs8)?)?;
        Credentials::new(pkcs8, lineage)
    }
}
