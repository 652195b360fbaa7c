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

//! Detects and repairs damage to this node's copy of the file system.
//!
//! A corrupt block is fetched from a peer.  Corrupt or diverged metadata, and a log that ends
//! before the entries the leader still has, are repaired by a resync.
//!
//! | Module | Job |
//! | --- | --- |
//! | `resync`, `resync_data` | when to resync, the metadata and the old copy; the file data |
//! | `nearest` | which peers are asked first |
//! | `source` | serves metadata and blocks to peers |
//! | `blocks` | repairs blocks that failed their checksum |
//! | `scrub` | reads everything in the background to find damage |
//! | `divergence` | resyncs a node whose state digest differs from the majority's |
//! | `verify` | dfsctl verify: compares the disks of all nodes |

pub mod blocks;
pub mod divergence;
mod nearest;
pub mod resync;
pub mod resync_data;
pub mod scrub;
pub mod source;
pub mod verify;

use crate::env::clock::{Instant, sleep, timeout};
use crate::env::tuning::orders_allocation;
use crate::peer::wire::{PeerMsg, Pong};
use crate::raft::Consensus;
use crate::store::Store;
use crate::store::pause::PausedFile;
use crate::store::types::LogId;
use common::fs::{InodeNo, NodeId};
use std::io;
use std::time::Duration;
use tokio::runtime::Handle;

const APPLY_TIMEOUT: Duration = Duration::from_secs(10);
const POLL: Duration = Duration::from_millis(10);
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY: Duration = Duration::from_secs(1);

fn no_source() -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, "no peer has a copy")
}

/// Sends a request on the link for bulk data, and waits for the reply.
async fn request(consensus: &Consensus, node: NodeId, msg: PeerMsg) -> io::Result<PeerMsg> {
    let link = consensus.peers.entries(node)?;
    let answer = link.call(msg, REPLY_TIMEOUT).await;
    answer.map_err(|e| io::Error::new(e.kind(), format!("node {node}: {e}")))
}

/// The present status of `node`.
async fn ping(consensus: &Consensus, node: NodeId) -> Option<Pong> {
    let link = consensus.peers.control(node).ok()?;
    match link.call(PeerMsg::Ping, RETRY).await {
        Ok(PeerMsg::Pong(pong)) => Some(pong),
        _ => None,
    }
}

/// Waits for the queued disk jobs of a backing file, and keeps the file from changing until the
/// result is dropped.  Fails after a timeout.
async fn pause(store: &Store, file: InodeNo) -> io::Result<PausedFile<'_>> {
    // A peer should not wait for a node whose disk is full.
    if let Some(alarm) = store
        .queues()
        .failure()
        .filter(|_| store.queues().has_jobs(file))
    {
        return Err(io::Error::other(alarm));
    }
    store.pause_file(file, Instant::now() + APPLY_TIMEOUT).await
}

/// `pause` for a blocking thread.
fn pause_blocking(store: &Store, file: InodeNo) -> io::Result<PausedFile<'_>> {
    Handle::current().block_on(pause(store, file))
}

/// Waits until entry `index` is applied; false after a timeout.
async fn wait_applied(store: &Store, index: u64) -> bool {
    let started = Instant::now();
    while store.applied_index() < index {
        if started.elapsed() > APPLY_TIMEOUT {
            return false;
        }
        sleep(POLL).await;
    }
    true
}

/// Waits until replay has ended and apply is not stalled; until then, backing files may contain
/// data of unapplied entries.  False after a timeout.
async fn wait_consistent(store: &Store) -> bool {
    let consistent = async {
        while is_replaying(store) || store.queues().failure().is_some() {
            sleep(POLL).await;
        }
    };
    timeout(APPLY_TIMEOUT, consistent).await.is_ok()
}

/// Waits until the entries that were committed before the start are applied again.  Until then,
/// after a crash, backing files can be newer than the metadata.
async fn wait_replayed(store: &Store) {
    let known = store.log().recovered().committed.map_or(0, |id| id.index);
    while !wait_applied(store, known).await {}
}

/// Whether backing files may be newer than their checksums, so that a mismatch proves nothing.
/// That holds until this node has applied the log that it had at the start, all of which may have
/// been written before a crash, and the entries that data copied from a peer may include.
fn is_replaying(store: &Store) -> bool {
    store.applied_index() < inherited_tail(store).max(store.resync_upto())
}

/// Whether a block without a checksum may hold garbage from a power cut.  On FFS, that holds until
/// this node has applied the log that it had at the start (store/replay_zeros.rs), which goes
/// beyond `wait_replayed`.  To be called before the block is read.
fn may_have_garbage(store: &Store) -> bool {
    !orders_allocation() && store.applied_index() < inherited_tail(store)
}

/// The index of the last entry of the log that this raftd found at startup, or the present last
/// index if the log has been truncated below that.
fn inherited_tail(store: &Store) -> u64 {
    let index = |id: Option<LogId>| id.map_or(0, |id| id.index);
    index(store.log().recovered().last).min(index(store.log().last()))
}
