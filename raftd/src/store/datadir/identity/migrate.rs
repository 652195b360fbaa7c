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

//! Migrates a data directory of an older format at startup.
//!
//! ```text
//! format 5 lacks            which is added
//! the key pair              here
//! checksums of records      by meta/migrate.rs
//! the peers' public keys    at the next handshake with each      (peer/handshake.rs)
//! checksums of file data    when a block is written or scrubbed  (repair/scrub.rs)
//! the member table          by the next leader                   (cluster/reconcile.rs)
//! ```
//!
//! The log needs no conversion.  Each step is atomic and is skipped when already done, and the
//! caller replaces `identity` last, so an interrupted migration is simply repeated.

use crate::meta;
use crate::store::datadir::key;
use crate::store::{at, StoreError};
use common::log_info;
use std::path::Path;

/// The format of the first release.
pub(super) const OLDEST_FORMAT: u32 = 5;
/// From this format on, only the number in `identity` changes.
pub(crate) const FIRST_COMPLETE_FORMAT: u32 = 10;

/// Durably adds what a directory of the given format lacks.
pub(super) fn run(dir: &Path, format: u32) -> Result<(), StoreError> {
    if format >= FIRST_COMPLETE_FORMAT {
        return Ok(());
    }
    log_info!("data directory: format {format}: migrating");
    key::make(dir).map_err(at(dir))?;
    Ok(meta::migrate::add_checksums(&dir.join("meta"))?)
}
