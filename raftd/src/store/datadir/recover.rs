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

//! Marker files of a forced recovery (dfsctl recover).
//!
//! After the permanent loss of a majority, one node continues as a one-node cluster with all
//! entries of its log, committed or not.
//!
//! ```text
//! recover    text, one line for each excluded peer:
//!              N ID    node ID, decimal; store ID, 16 hexadecimal digits
//! expelled   empty; a peer's recovery has excluded this node    (cluster/recover.rs)
//! ```
//!
//! While `recover` exists, every start appends a membership with this node alone, and refuses the
//! listed stores.  Once this node leads, it commits their removal and deletes the file
//! (cluster/recover.rs).

use super::known_peers::StoreId;
use crate::env::file;
use crate::env::file::fs::remove_file;
use crate::store::Store;
use common::fs::NodeId;
use std::io;
use std::path::Path;

const NAME: &str = "recover";
const EXPELLED: &str = "expelled";

/// The peers that a pending recovery excludes.  None if no recovery is pending.
pub fn load(dir: &Path) -> io::Result<Option<Vec<(NodeId, StoreId)>>> {
    let Some(text) = file::read_optional(&dir.join(NAME))? else {
        return Ok(None);
    };
    let lost: Option<Vec<_>> = text.lines().map(parse).collect();
    lost.map(Some).ok_or(io::ErrorKind::InvalidData.into())
}

fn parse(line: &str) -> Option<(NodeId, StoreId)> {
    let (node, store) = line.split_once(' ')?;
    Some((NodeId(node.parse().ok()?), StoreId::parse(store)?))
}

/// Durably schedules a forced recovery as a one-node cluster, without the `lost` peers.
pub fn save(dir: &Path, lost: &[(NodeId, StoreId)]) -> io::Result<()> {
    let lines = lost.iter().map(|(node, store)| format!("{node} {store}\n"));
    let text: String = lines.collect();
    file::replace(dir, NAME, 0o644, text.as_bytes())
}

impl Store {
    /// Whether, when raftd started, a peer's forced recovery had excluded this node.
    pub fn is_expelled(&self) -> bool {
        self.is_expelled
    }

    /// Durably marks this node as expelled.  Takes effect at the next start.
    pub fn expel(&self) -> io::Result<()> {
        file::replace(&self.dir, EXPELLED, 0o644, b"")
    }
}

/// Whether a peer's forced recovery has excluded this node.  If this node has a forced recovery of
/// its own pending, removes that marker instead and returns false.
pub fn load_or_clear_expulsion(dir: &Path) -> io::Result<bool> {
    let is_expelled = dir.join(EXPELLED).try_exists()?;
    if is_expelled && dir.join(NAME).exists() {
        remove_file(dir.join(EXPELLED))?;
        file::sync_dir(dir)?;
        return Ok(false);
    }
    Ok(is_expelled)
}

/// Durably removes the marker of a forced recovery that has completed.
pub fn end(dir: &Path) -> io::Result<()> {
    remove_file(dir.join(NAME))?;
    file::sync_dir(dir)
}
