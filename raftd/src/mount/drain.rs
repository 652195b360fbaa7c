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

//! Drains the mounts: waits until every change that this node has accepted so far has its final
//! result.  That precedes the confirmation of a lost lock, and the release of a command's lock.
//!
//! A holder can change any file through any mount, so all are drained.  The wait has no limit: a
//! fused that is stopped or being replaced still holds changes, and sends them when it continues.
//!
//! | Where a change waits | How it is drained |
//! | --- | --- |
//! | a dirty mapping on Linux | fused has the kernel write it back |
//! | a dirty mapping on OpenBSD | sync(2); the kernel keeps it even after its process has exited |
//! | fused, the sockets, the backlog, the proposer | fused waits for the final replies |
//! | the backlog of a mount that is gone | its connection finishes |
//! | a request of dfsctl | it is answered, or refused if that dfsctl has gone |

use super::live::wait_finished;
use super::{Client, Mounts};
use crate::env::clock::{Instant, sleep, timeout};
use crate::env::file::inodes;
use crate::env::task::{spawn, spawn_blocking};
use crate::fs::lock;
use common::msg::RaftdToFused;
use common::{log_debug, log_warn};
use futures_util::future::join_all;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinHandle;

/// How often a drain checks for mounts that reconnect, and for the replies to dfsctl.
const POLL: Duration = Duration::from_millis(20);

impl Mounts {
    /// Task: on request, waits until all changes that this node has accepted have their final
    /// result. One such drain serves all waiting requests, and starts over if a connection ends
    /// during it.
    pub(super) async fn serve_drains(self: Arc<Self>) {
        loop {
            let requests = self.locks.drains.next().await;
            while !self.drain(requests.mappings).await {}
            requests.complete();
        }
    }

    /// Waits until every change that the mounts and dfsctl have accepted so far has its final
    /// result; with `mappings`, also dirty mapped pages.  Returns false if a fused disconnects
    /// meanwhile: its successor may repeat changes, so the caller must drain again.
    async fn drain(&self, mappings: bool) -> bool {
        let began = Instant::now();
        // Without a quorum, a forced writeback would fail, and the kernel would drop its pages.
        while !self.knows_open_files() || !self.is_connected() {
            sleep(POLL).await;
        }
        let mut clients = self.latest_clients();
        clients.retain(|client| !client.conf.read_only);
        // `watch_quorum` may not have told them yet.
        for client in &clients {
            client.push(&RaftdToFused::Quorum(true));
        }
        if !clients.is_empty() {
            self.sync_mappings().await;
        }
        let number = self.last_marker.fetch_add(1, Ordering::Relaxed) + 1;
        let drained = clients.iter().map(|client| client.drain(number, mappings));
        if join_all(drained).await.contains(&false) {
            return false;
        }
        for dfsctl in self.all().iter().filter(|client| client.kind.is_dfsctl()) {
            dfsctl.drain_dfsctl(began).await;
        }
        for finished in self.ending_connections() {
            wait_finished(Some(finished)).await;
        }
        true
    }

    /// Whether this node has a quorum and a valid lease on its locks.
    fn is_connected(&self) -> bool {
        self.locks.lease.is_valid() && *self.quorum.borrow()
    }

    /// Waits until this node has a quorum and a lock lease.
    pub async fn wait_connected(&self) {
        while !self.is_connected() {
            sleep(POLL).await;
        }
    }

    /// Has OpenBSD write back dirty mapped pages with sync(2); does nothing on Linux.  This cannot
    /// deadlock, because no FUSE request waits for a drain.
    async fn sync_mappings(&self) {
        let dir = self.store.dir().to_owned();
        if let Ok(Err(e)) = spawn_blocking(move || inodes::sync_mappings(&dir)).await {
            log_warn!(e, "sync");
        }
    }

    /// Refuses all new changes until those already accepted have their final result.  Apply does
    /// that after a lock is lost, but cannot if the log has no record of the loss, as after a
    /// rejoin.  The returned task ends with the fence.
    pub(super) fn fence_until_drained(self: &Arc<Self>) -> JoinHandle<()> {
        log_debug!("loss of locks: reported, without a record");
        self.fences.fetch_add(1, Ordering::SeqCst);
        let mounts = self.clone();
        spawn(async move {
            mounts.locks.drains.wait(true).await;
            mounts.fences.fetch_sub(1, Ordering::SeqCst);
            log_debug!("loss of locks: confirmed, without a record");
        })
    }

    /// Whether `fence_until_drained` is refusing all changes, because a mount has lost a lock.
    pub(super) fn is_fenced(&self) -> bool {
        self.fences.load(Ordering::SeqCst) > 0
    }

    /// Whether all changes of this node are refused, here or by apply, because it has lost a lock
    /// and has yet to finish the changes made under it.  May block.
    pub fn refuses_changes(&self) -> bool {
        // Metadata that cannot be read raises an alarm.
        let is_displaced = |id| lock::is_displaced(&self.store.meta().read(), id).unwrap_or(false);
        self.is_fenced() || self.proposer.session().is_some_and(is_displaced)
    }
}

impl Client {
    /// Sends fused a Drain with this `number`, and waits until it reports that all its accepted
    /// changes have their final result.  Returns false if the connection ends first.
    async fn drain(self: &Arc<Self>, number: u64, mappings: bool) -> bool {
        let mut drained = self.drained.subscribe();
        self.push(&RaftdToFused::Drain { number, mappings });
        while *drained.borrow_and_update() != number {
            if timeout(POLL, drained.changed()).await.is_err() && self.mounts.is_detached(self) {
                return false;
            }
        }
        true
    }

    /// Records that fused has answered the Drain with this `number`.  Only the highest counts: a
    /// late answer to the previous raftd has a lower one.
    pub(super) fn on_drained(&self, number: u64) {
        self.drained.send_modify(|last| *last = number.max(*last));
    }

    /// Waits until the mutations that this dfsctl has sent before `began` are answered.  If it has
    /// gone, its remaining requests are refused instead.
    async fn drain_dfsctl(&self, began: Instant) {
        // The socket of a killed dfsctl may still be full of requests.
        if self.control.has_hung_up() {
            self.finished.send_replace(true);
        }
        while !self.is_finished() && self.has_unanswered_mutation_before(began) {
            sleep(POLL).await;
        }
    }
}
