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

//! The task that renews this node's read lease.

use super::{REQUEST_TIMEOUT, RETRY, ReadIndex, grant_lease};
use crate::env::clock::{Instant, sleep, tick};
use crate::peer::wire::{Lease, PeerMsg};
use crate::raft::read_lease::now;
use common::timing::{HEARTBEAT, READ_LEASE_MAX};
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::pin::pin;

impl ReadIndex {
    /// Task: asks the leader for a read lease whenever one is due.  If the leader is distant,
    /// several requests are in flight.
    pub async fn renew_lease(self) {
        let held = self.held_lease();
        let mut requests = FuturesUnordered::new();
        let mut due = pin!(self.until_due());
        loop {
            tokio::select! {
                Some((request @ (number, _), lease)) = requests.next() => {
                    if let Some(Lease { index, lengths, except }) = lease {
                        held.accept(request, index, lengths, except).await;
                    }
                    held.end_request(number);
                }
                () = &mut due => {
                    due.set(self.until_due());
                    let request = held.begin_request().map(|number| (number, now()));
                    requests.extend(request.map(|it| self.request_lease().map(move |lease| (it, lease))));
                }
            }
        }
    }

    /// Waits until the next request for a lease: a heartbeat if this node has read recently, and
    /// otherwise until a lease is wanted.  The pause limits the rate of requests on demand.  `tick`
    /// needs none, since it waits for at least half a heartbeat.
    async fn until_due(&self) {
        if self.held_lease().has_read_recently() {
            tick(HEARTBEAT).await;
        } else {
            sleep(RETRY).await;
            self.held_lease().wanted.notified().await;
        }
    }

    /// Asks the leader, which may be this node, for a read lease, and waits until this node has
    /// applied the index from which it holds.  None if either fails.
    async fn request_lease(&self) -> Option<Lease> {
        let leader = self.leader()?;
        let peers = self.peers();
        let contents = true;
        // This node may have applied a delegation before the leader has.
        self.leases.exclude_delegated();
        let lease = if leader == peers.me.node {
            grant_lease(&self.raft, &self.leases, leader, contents)?
        } else {
            let link = peers.control(leader).ok()?;
            match link
                .call(PeerMsg::RequestLease { contents }, REQUEST_TIMEOUT)
                .await
            {
                Ok(PeerMsg::Lease(lease)) => lease,
                _ => return None,
            }
        };
        // The old lease serves until the new one can.
        let applied = self.wait_applied(lease.index, Instant::now() + READ_LEASE_MAX);
        applied.await.ok().map(|()| lease)
    }
}
