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

//! The tasks that renew this node's read lease and cache lease.

use super::{grant_cache_lease, ReadIndex, REQUEST_TIMEOUT, RETRY};
use crate::env::clock::{boottime, sleep, tick, Instant};
use crate::env::task::spawn;
use crate::peer::wire::PeerMsg;
use crate::raft::config::{HEARTBEAT, LEASE, OVERHANG};
use crate::raft::read_lease;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::pin::pin;

// A read lease is renewed when half of it is left.
const _: () = assert!(2 * HEARTBEAT.as_millis() <= read_lease::LENGTH.as_millis());

impl ReadIndex {
    pub fn start_renewals(&self) {
        spawn(self.clone().renew_read_lease());
        spawn(self.clone().renew_cache_lease());
    }

    /// Task: while this node wants a read lease, asks for one at each tick and after a revocation.
    /// At a distance several requests are in flight.
    async fn renew_read_lease(self) {
        let (held, mut requests) = (self.held_lease(), FuturesUnordered::new());
        let mut due = pin!(tick(HEARTBEAT));
        loop {
            tokio::select! {
                Some(_) = requests.next() => continue,
                () = held.wanted.notified() => {}
                () = &mut due, if held.is_wanted() => due.set(tick(HEARTBEAT)),
            }
            if held.is_wanted() {
                requests.push(self.request_read_lease());
            }
        }
    }

    async fn request_read_lease(&self) -> Option<()> {
        let leader = self.leader().filter(|id| *id != self.peers().me.node)?;
        let (link, asked) = (self.peers().control(leader).ok()?, boottime().ok()?);
        let reply = link
            .call(PeerMsg::ReadIndexWithLease, REQUEST_TIMEOUT)
            .await;
        let (index, id, except, length) = match reply.ok()? {
            PeerMsg::ReadLease { index, id, except } => (index, id, except, read_lease::LENGTH),
            PeerMsg::TimedReadLease {
                index,
                id,
                except,
                length,
            } => (index, id, except, length.min(read_lease::LENGTH_MAX)),
            _ => return None,
        };
        // A path may lead through an excluded directory, whose names a cache lease can still cover.
        if !except.is_empty() {
            self.cache_lease().wanted.notify_one();
        }
        // The old lease serves until the new one can.
        self.wait_applied(index, Instant::now() + length)
            .await
            .ok()?;
        self.held_lease().accept(id, index, except, asked + length);
        Some(())
    }

    /// Task: renews the cache lease while it is in use.
    async fn renew_cache_lease(self) {
        loop {
            self.cache_lease().wanted.notified().await;
            self.request_cache_lease().await;
            sleep(RETRY).await;
        }
    }

    async fn request_cache_lease(&self) -> Option<()> {
        let (asked, leader) = (self.cache_lease().begin_request()?, self.leader()?);
        // This node may have applied a delegation before the leader has.
        self.leases.exclude_delegated();
        let reply = match leader == self.peers().me.node {
            true => grant_cache_lease(&self.raft, &self.leases, leader)?,
            false => {
                let link = self.peers().control(leader).ok()?;
                link.call(PeerMsg::RequestCacheLease, LEASE).await.ok()?
            }
        };
        let PeerMsg::CacheLease {
            index,
            length,
            except,
        } = reply
        else {
            return None;
        };
        let length = length.min(LEASE + OVERHANG);
        // The old lease serves until the new one can.
        self.wait_applied(index, Instant::now() + length)
            .await
            .ok()?;
        self.cache_lease()
            .accept(asked + length, index, except)
            .await;
        Some(())
    }
}
