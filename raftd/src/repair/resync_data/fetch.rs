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

//! Chooses the peer from which a resync fetches file data.

use crate::env::clock::sleep;
use crate::peer::wire::{Block, Blocks, Fetch, PeerMsg};
use crate::raft::Consensus;
use crate::repair::{RETRY, request};
use common::checksum::UNVERIFIED;
use common::fs::NodeId;

/// Fetches file data from the peers in turn, and retries forever.  `number` selects the first among
/// those that have applied `fetch.after`, which `sources` lists first; any other peer would hold
/// the request until its timeout.  A reply with corrupt blocks is accepted only after two tries per
/// peer; the flag is set if that peer is replaying its log.
pub(super) async fn fetch_blocks(
    consensus: &Consensus,
    number: usize,
    fetch: Fetch,
) -> (Blocks, bool) {
    let has_caught_up = |node: &NodeId| consensus.peers.applied(*node) >= fetch.after;
    let ready = consensus
        .peers
        .sources()
        .into_iter()
        .take_while(has_caught_up);
    let first = number % ready.count().max(1);
    let mut attempt = first;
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
                    let is_replaying = !is_intact && has_unapplied(consensus, *node, &blocks).await;
                    return (blocks, is_replaying);
                }
            }
        }
        attempt += 1;
        // Pause only after all have failed: one of them may be a witness whose role is unknown.
        if (attempt - first).is_multiple_of(sources.len().max(1)) {
            sleep(RETRY).await;
        }
    }
}

/// Whether `blocks` may include the writes of entries that their sender has not applied yet.
async fn has_unapplied(consensus: &Consensus, node: NodeId, blocks: &Blocks) -> bool {
    let Ok(link) = consensus.peers.control(node) else {
        return false;
    };
    let pong = link.call(PeerMsg::Ping, RETRY).await;
    matches!(pong, Ok(PeerMsg::Pong(pong)) if pong.applied < blocks.upto.saturating_sub(1))
}
