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

//! Names a file and the mounts that use it, for a problem that concerns several nodes.

use super::Node;
use super::directories::display_path;
use common::ctl::audit::shorten;
use common::fs::{InodeNo, NodeId};
use std::collections::{BTreeMap, BTreeSet};

/// The most files that are named.
const NAMED_MAX: usize = 8;
/// The longest list of nodes and mount points, so that it fits a problem together with a path.
const PLACES_MAX: usize = 230;

/// The nodes that use a file, each with those of its mount points that are known to.
pub(super) type Places = BTreeMap<NodeId, BTreeSet<String>>;

/// Names a node, and its mount points if there are several.
fn place((node, points): (NodeId, BTreeSet<String>)) -> String {
    if points.len() < 2 {
        return format!("node {node}");
    }
    format!("node {node} ({})", Vec::from_iter(points).join(", "))
}

impl Node {
    /// The name and the list of places for the first few `files`.  Only root is told the paths.
    pub(super) async fn name_places(
        &self,
        files: BTreeMap<InodeNo, Places>,
        is_root: bool,
    ) -> Vec<(String, String)> {
        let inodes = files.keys().copied().take(NAMED_MAX).filter(|_| is_root);
        let store = self.consensus.store.clone();
        let paths = self.paths.find(store, inodes.collect()).await;
        let describe = |(ino, places): (InodeNo, Places)| {
            let path = paths.get(&ino).map(|path| display_path(path));
            let places = Vec::from_iter(places.into_iter().map(place)).join(", ");
            (
                path.unwrap_or_else(|| format!("inode {ino}")),
                shorten(&places, PLACES_MAX),
            )
        };
        files.into_iter().take(NAMED_MAX).map(describe).collect()
    }
}
