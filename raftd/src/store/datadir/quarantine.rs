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

//! Sets a corrupt log or database aside.
//!
//! The node thereby loses its vote and the entries that it has acknowledged.  It keeps its file
//! data, but must rejoin the cluster with a new store ID (cluster/rejoin.rs).
//!
//! ```text
//! forgot     text, one line: the new store ID, 16 hexadecimal digits
//! wal.bad/   the damaged log, kept until the node has rejoined
//! meta.bad/  the database, if it cannot be opened
//! ```

use super::known_peers::StoreId;
use crate::env::file;
use crate::env::file::fs::{remove_dir_all, remove_file, rename};
use crate::env::random::random_u64;
use crate::store::wal;
use crate::util::ignore_missing;
use common::log_warn;
use std::io;
use std::path::Path;

const NAME: &str = "forgot";

/// If this node is marked as having lost its log, the new store ID with which it must rejoin.
pub fn load(dir: &Path) -> io::Result<Option<StoreId>> {
    let parse = |text: String| StoreId::parse(text.trim_end()).ok_or(io::ErrorKind::InvalidData);
    let text = file::read_optional(&dir.join(NAME))?;
    Ok(text.map(parse).transpose()?)
}

/// Durably marks the node as having lost its log, unless it is marked.  Returns the new store ID.
pub fn begin(dir: &Path) -> io::Result<StoreId> {
    if let Some(id) = load(dir)? {
        return Ok(id);
    }
    let id = StoreId(random_u64()?.max(1));
    file::replace(dir, NAME, 0o644, format!("{id}\n").as_bytes())?;
    Ok(id)
}

/// Replaces the subdirectory `part` by an empty one.  Keeps it as `part.bad`, unless that exists.
pub fn set_aside(dir: &Path, part: &str) -> io::Result<()> {
    let is = dir.join(part);
    let bad = dir.join(format!("{part}.bad"));
    if bad.exists() {
        ignore_missing(remove_dir_all(&is))?;
    } else if is.exists() {
        rename(&is, &bad)?;
    }
    make(dir)
}

/// Frees the spare segments of the quarantined log: on a full disk the new log needs their space.
/// This must follow `set_aside`, because the loss of a corrupt spare can make the log valid again.
pub fn remove_spares(dir: &Path) {
    if let Err(e) = ignore_missing(wal::remove_spares(&dir.join("wal.bad"))) {
        log_warn!(e, "wal: cannot remove spare segments");
    }
}

/// Creates the subdirectories that an interrupted `set_aside` has left missing.
pub fn make(dir: &Path) -> io::Result<()> {
    for part in ["wal", "meta"] {
        file::inodes::create_dir(&dir.join(part))?;
    }
    file::sync_dir(dir)
}

/// Removes the marker and the quarantined files, after the node has rejoined.
pub fn end(dir: &Path) -> io::Result<()> {
    for part in ["wal.bad", "meta.bad"] {
        ignore_missing(remove_dir_all(dir.join(part)))?;
    }
    remove_file(dir.join(NAME))?;
    file::sync_dir(dir)
}
