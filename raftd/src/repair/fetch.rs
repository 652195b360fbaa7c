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

//! Requests to a peer that serves a snapshot or blocks (source.rs).

use crate::env::clock::sleep;
use crate::peer::wire::{Block, Blocks, Fetch, PeerMsg};
use crate::raft::Consensus;
use common::checksum::UNVERIFIED;
use common::fs::NodeId;
use std::io;
use std::time::Duration;

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
pub(super) const RETRY: Duration = Duration::from_secs(1);

pub(super) fn no_source() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "no peer has a copy")
}

/// Sends a request on the link for bulk data, and waits for the reply.
pub async fn request(consensus: &Consensus, node: NodeId, msg: PeerMsg) -> io::Result<PeerMsg> {
    let link = consensus.peers.entries(node)?;
    let answer = link.call(msg, REPLY_TIMEOUT).await;
    answer.map_err(|e| io::Error::new(e.kind(), format!("node {node}: {e}")))
}

/// Fetches file data from the peers in turn, starting with the one that `attempt` selects, and
/// retries forever.  A reply with corrupt blocks is accepted only after two tries per peer.
pub(super) async fn fetch_blocks(
    consensus: &Consensus,
    mut attempt: usize,
    fetch: Fetch,
) -> Blocks {
    let mut tried = 0;
    loop {
        let sources = consensus.peers.sources();
        if let Some(node) = sources.get(attempt % sources.len().max(1)) {
            let reply = request(consensus, *node, PeerMsg::Fetch(fetch.clone())).await;
            if let Ok(PeerMsg::FetchRep(blocks)) = reply {
                // Another peer may have intact copies.  A reply with unverified blocks does not
                // count as a try: after a crash, that peer soon verifies them.
                let states = || blocks.states.iter().flatten();
                tried += usize::from(!states().any(|state| *state == Block::Corrupt(UNVERIFIED)));
                let is_intact = !states().any(|state| matches!(state, Block::Corrupt(_)));
                if is_intact || tried >= 2 * sources.len() {
                    return blocks;
                }
            }
        }
        attempt += 1;
        sleep(RETRY).await;
    }
}
