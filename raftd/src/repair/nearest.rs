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

//! Orders the peers that can supply data, so that a long link is used only if the near ones fail.

use crate::peer::Peers;
use common::fs::NodeId;
use std::time::Duration;

/// A peer is near if its round trip takes at most twice that to the nearest one, plus this.
const MARGIN: Duration = Duration::from_millis(3);

#[derive(Clone, Copy)]
pub(super) struct Source {
    pub node: NodeId,
    pub is_distant: bool,
}

/// The live peers that have a complete copy: the near ones first, and otherwise those that have
/// applied the most.
pub(super) fn sources(peers: &Peers) -> Vec<Source> {
    let nodes = peers.sources().into_iter();
    let trips = Vec::from_iter(nodes.map(|node| (node, peers.recent_trip(node))));
    let nearest = trips.iter().filter_map(|(_, trip)| *trip).min();
    let limit = nearest.map(|trip| 2 * trip + MARGIN);
    let source = |(node, trip)| Source {
        node,
        is_distant: trip > limit,
    };
    let mut sources = Vec::from_iter(trips.into_iter().map(source));
    sources.sort_by_key(|source| source.is_distant);
    sources
}
