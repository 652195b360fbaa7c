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

//! Runs in raftd.  A majority of the nodes is lost for good, and this one goes on alone
//! (dfsctl recover): with all that its log has, agreed or not.
//!
//! ```text
//! recover    text, a line for each other node that this one has met:
//!              N ID    id of the node, decimal; id of its store, 16 hexadecimal digits
//! expelled   empty: another node has gone on without this one    (../expelled.rs)
//! ```
//!
//! With `recover` the log gets an entry at the start, by which this node is all members,
//! and none of those stores is talked to any more.  The tree hears of it when this node
//! leads (../members.rs); then the file goes.  Until then all of that is done again.

use super::known_peers::StoreId;
use crate::env::file;
use crate::store::Store;
use common::fs::NodeId;
use std::fs::remove_file;
use std::io;
use std::path::Path;

const NAME: &str = "recover";
const EXPELLED: &str = "expelled";

/// The lost ones; none: nothing is to be done.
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

pub fn save(dir: &Path, lost: &[(NodeId, StoreId)]) -> io::Result<()> {
    let lines = lost.iter().map(|(node, store)| format!("{node} {store}\n"));
    let text: String = lines.collect();
    file::replace(dir, NAME, 0o644, text.as_bytes())
}

impl Store {
    /// Whether this node had been expelled when raftd started.
    pub fn is_expelled(&self) -> bool {
        self.is_expelled
    }

    /// Takes effect at the next start.  Durable when this returns.
    pub fn expel(&self) -> io::Result<()> {
        file::replace(&self.dir, EXPELLED, 0o644, b"")
    }
}

/// Whether the node is expelled.  A recovery on this node ends that.
pub fn is_expelled(dir: &Path) -> io::Result<bool> {
    let is_expelled = dir.join(EXPELLED).try_exists()?;
    if is_expelled && dir.join(NAME).exists() {
        remove_file(dir.join(EXPELLED))?;
        file::sync_dir(dir)?;
        return Ok(false);
    }
    Ok(is_expelled)
}

pub fn end(dir: &Path) -> io::Result<()> {
    remove_file(dir.join(NAME))?;
    file::sync_dir(dir)
}
