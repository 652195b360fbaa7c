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

//! Tells the mounts whether this node can recover after its start.

use super::Node;
use crate::cluster::membership;
use crate::env::clock::tick;
use crate::mount::prospect::Prospect;
use crate::peer::handshake::NO_NODE_ID;
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(200);

impl Node {
    /// False before init or join, and after this node has left or was removed.
    pub(super) fn is_member(&self) -> bool {
        let consensus = &self.consensus;
        consensus.id() != NO_NODE_ID
            && !consensus.store.is_expelled()
            && !membership::has_left(consensus)
    }

    /// Task: tells the mounts what this node's recovery after its start depends on, and ends once
    /// it has recovered as a member.  The replay of the log can reveal that the node has left, and
    /// it can still recover then, until the leader completes its removal.
    pub(super) async fn watch_prospect(self: Arc<Self>) {
        let store = &self.consensus.store;
        let peers = &self.consensus.peers;
        let mut recovered = self.mounts.recovered.clone();
        while !*recovered.borrow_and_update() || !self.is_member() {
            self.mounts.set_prospect(if !self.is_member() {
                Prospect::Never
            } else if store.is_resyncing() && !peers.sources().is_empty() {
                Prospect::Resync
            } else {
                Prospect::Quorum
            });
            tokio::select! {
                biased;
                Ok(()) = recovered.changed() => {}
                () = tick(INTERVAL) => {}
            }
        }
        self.mounts.set_prospect(Prospect::Quorum);
    }
}
