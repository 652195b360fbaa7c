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

//! Resync: replaces this node's state with that of a peer.
//!
//! A node resyncs when it is new, when the entries that it lacks have been compacted, and when its
//! metadata are corrupt or have diverged.
//!
//! ```text
//!  leader                              this node
//!    LogGone  ---------------------->  marks the resync on disk, and restarts
//!  any peer with a complete copy
//!    <--------------  SnapshotRequest  all metadata as of one entry, in parts
//!    <------------------------  Fetch  the file data that differ (resync_data.rs)
//!                                      marks the transfer complete, and restarts
//!  leader
//!    Append   ---------------------->  the log after that entry
//! ```
//!
//! store/datadir/resync.rs explains why a crash at any point is safe; source.rs is the peer's side.
//! During the transfer this node votes and takes heartbeats, but serves no reads and normally
//! accepts no entries.  File data are copied as they are at the time, newer than the metadata;
//! replaying the log makes them consistent.  The leader retains that log up to its limit
//! (space/compaction.rs).  If that is not enough the resync starts over, with less to fetch.
//!
//! A node whose state is only outdated keeps that until the new one is whole (old_copy.rs).
//!
//! The source must have applied at least this node's checkpoint.  If it has not, it may be unable
//! to commit anything without this node.  So this node then accepts entries, without applying them,
//! and if necessary leads until the source has caught up.  As leader it proposes nothing from its
//! stale metadata, because it has no session and grants no read barrier.

mod old_copy;

use super::divergence::wait_diverged;
use super::resync_data::{BATCH_BYTES, DataTransfer, Progress};
use super::{APPLY_TIMEOUT, POLL, RETRY, nearest, no_source, request, source::unpack};
use crate::cluster::{membership::can_spare, rejoin::rejoin};
use crate::env::clock::{sleep, timeout};
use crate::env::file::is_full;
use crate::env::task::block_in_place;
use crate::meta::Meta;
use crate::metrics::RESYNC_FAILURES;
use crate::peer::wire::{Fetch, PeerMsg};
use crate::raft::{Consensus, vote_guard};
use crate::util::invalid;
use bytes::Bytes;
use common::{log_info, log_warn, log_warnx};
use std::io;
use std::time::Duration;

const TRIES: u32 = 5;
/// The pause before a failed resync starts over doubles within these bounds.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// Without a leader for this long, no other node can be elected.
const LEADERLESS_AFTER: Duration = Duration::from_secs(5);

/// Waits until a resync is needed, and marks that on disk.  If raftd was started so marked, does
/// the transfer, or first gets a new node ID if the log was lost.  Returns when raftd must restart.
pub async fn watch(consensus: &Consensus, progress: &Progress) {
    tokio::select! {
        () = begin_or_continue(consensus, progress) => {}
        () = old_copy::watch(consensus) => {}
    }
}

async fn begin_or_continue(consensus: &Consensus, progress: &Progress) {
    if consensus.store.is_resyncing() {
        return match consensus.store.rejoin_id() {
            Some(store) => rejoin(consensus, store.0).await,
            None => tokio::select! {
                () = resync(consensus, progress) => {}
                () = lead_lagging_source(consensus) => {}
            },
        };
    }
    let (cause, is_intact) = tokio::select! {
        () = wait_log_gone(consensus) => ("log: the missing entries were compacted", true),
        () = wait_corrupt(consensus) => ("metadata: corrupt on disk", false),
        () = wait_diverged(consensus) => ("state: diverged from the majority", false),
    };
    log_warnx!("{cause}: starting a resync");
    let store = &consensus.store;
    if !is_intact {
        return retry(|| store.begin_resync()).await;
    }
    if store.resync_upto() > 0 {
        // The result of the last resync counts as whole only after a checkpoint.
        let _ = timeout(APPLY_TIMEOUT, store.checkpoint_now()).await;
    }
    retry(|| store.begin_resync_with_old_copy()).await;
}

/// Returns when the leader has compacted entries that this node lacks, and a peer can serve a
/// resync.  Without such a peer, the local copy may be the last one and must stay.
async fn wait_log_gone(consensus: &Consensus) {
    let peers = &consensus.peers;
    peers.log_gone.notified().await;
    loop {
        for node in peers.sources() {
            // The role of a newer member is unknown here, but a witness refuses this request.
            let reply = request(consensus, node, PeerMsg::Fetch(Fetch::default())).await;
            if matches!(reply, Ok(PeerMsg::FetchRep(_))) {
                return;
            }
        }
        sleep(RETRY).await;
    }
}

/// Returns when the metadata are corrupt and the cluster can spare this node.  If the Raft log is
/// corrupt instead, `quarantine_wal` sets it aside and restarts raftd; otherwise it is a no-op.
async fn wait_corrupt(consensus: &Consensus) {
    let me = consensus.id();
    while consensus.store.meta().alarm().is_none() || !can_spare(consensus, me) {
        if can_spare(consensus, me) {
            block_in_place(|| consensus.store.quarantine_wal());
        }
        sleep(RETRY).await;
    }
}

/// Repeats a blocking disk operation until it succeeds.
async fn retry(mut operation: impl FnMut() -> io::Result<()>) {
    while let Err(e) = block_in_place(&mut operation) {
        log_warn!(e, "resync");
        sleep(RETRY).await;
    }
}

/// Copies the state of the peers, starting over with backoff after each error.  Then records on
/// disk that it is complete, and the last entry whose writes the data may include (`upto`).
async fn resync(consensus: &Consensus, progress: &Progress) {
    let mut logged = String::new();
    let mut attempt = 0;
    let mut pause = PAUSE_MIN / 2;
    // After a timeout, try anyway: the loop logs the failure and retries.
    let _ = timeout(PAUSE_MIN, wait_for_source(consensus)).await;
    let upto = loop {
        let transfer = async {
            let new = transfer_metadata(consensus, attempt).await?;
            DataTransfer::new(consensus, progress, new)?.run().await
        };
        let cause = match transfer.await {
            Ok(upto) => break upto,
            Err(e) => {
                let store = &consensus.store;
                let is_full = is_disk_full(consensus, &e);
                progress.set_disk_full(is_full);
                // After an error, `old_copy::watch` tries again.
                let _ = block_in_place(|| store.old_copy().review(store.data(), is_full));
                e.to_string()
            }
        };
        // Ask the peers to retain their entire log again; the pause lets them learn of that.
        consensus.peers.set_resync_index(0);
        RESYNC_FAILURES.add(1);
        attempt += 1;
        pause = PAUSE_MAX.min(2 * pause);
        if cause != logged {
            log_warnx!("resync: {cause}");
            logged = cause;
        }
        sleep(PAUSE_MIN).await;
        let _ = timeout(pause - PAUSE_MIN, wait_for_room(consensus, progress)).await;
    };
    retry(|| consensus.store.end_resync(upto)).await;
    log_info!("resync: complete");
}

/// Returns when a transfer that lacked room for the old copy has much more, or no old copy.
async fn wait_for_room(consensus: &Consensus, progress: &Progress) {
    let store = &consensus.store;
    let Some(missing) = progress.missing() else {
        return std::future::pending().await;
    };
    let free = || block_in_place(|| store.data().free_space()).unwrap_or(0);
    let wanted = free().saturating_add(missing / 2);
    while store.old_copy().exists() && free() < wanted {
        sleep(RETRY).await;
    }
    progress.set_missing(0);
    progress.set_disk_full(false);
}

/// Stands for election while the source lags and there is no leader, since this node may have the
/// newest log.  Transfers leadership once a source has caught up.  Never returns.
async fn lead_lagging_source(consensus: &Consensus) {
    let raft = &consensus.raft;
    let peers = &consensus.peers;
    let store = &consensus.store;
    let has_caught_up = |node| Some(peers.applied(node)) >= store.checkpointed().index();
    let mut leaderless = Duration::ZERO;
    loop {
        sleep(RETRY).await;
        leaderless = (leaderless + RETRY).min(consensus.leases.since_leader_contact());
        if raft.is_leader() {
            leaderless = Duration::ZERO;
            if peers.sources().into_iter().any(has_caught_up) {
                consensus.transfer_leadership().await;
            }
        } else if store.source_lags()
            && leaderless >= LEADERLESS_AFTER
            && vote_guard::may_vote(raft, peers, peers.own_last_index())
        {
            let pre_vote = true;
            let _ = raft.trigger().elect(pre_vote).await;
        }
    }
}

/// Returns when the first attempt can succeed: a new raftd is not yet connected to its peers.  If
/// the leader no longer retains the log for this node, it must be the source, so that it does again.
async fn wait_for_source(consensus: &Consensus) {
    let peers = &consensus.peers;
    loop {
        let sources = peers.sources();
        let metrics = consensus.metrics();
        let is_retained = metrics.last_log_index > Some(peers.compaction_index());
        let is_suitable = |node| is_retained || metrics.current_leader == Some(node);
        if sources.into_iter().any(is_suitable) {
            return;
        }
        sleep(POLL).await;
    }
}

/// Whether lack of space has caused `e`.  An error of the database does not say so in its kind.
fn is_disk_full(consensus: &Consensus, e: &io::Error) -> bool {
    is_full(e) || matches!(consensus.store.data().free_space(), Ok(0))
}

/// Copies a peer's metadata, in parts, into a new database, and verifies its
/// digest.  The first `attempt` asks a near peer: the leader if possible, which then retains the log
/// without waiting for its next ping.  Later ones rotate.
async fn transfer_metadata(consensus: &Consensus, attempt: usize) -> io::Result<Meta> {
    let mut sources = nearest::sources(&consensus.peers);
    let leader = consensus.metrics().current_leader;
    sources.sort_by_key(|source| (source.is_distant, Some(source.node) != leader));
    let node = sources.get(attempt % sources.len().max(1));
    let node = node.ok_or_else(no_source)?.node;
    let new = block_in_place(|| consensus.store.new_meta()).map_err(io::Error::other)?;
    let mut snapshot = None;
    let mut from = Vec::new();
    let mut tries = 0;
    let mut parts = Vec::<Bytes>::new();
    let mut bytes = 0;
    loop {
        let msg = PeerMsg::SnapshotRequest {
            snapshot,
            from: from.clone(),
        };
        let part = match request(consensus, node, msg).await {
            Ok(PeerMsg::SnapshotRep(part)) => part,
            Ok(_) => {
                let cause = format!("node {node}: busy serving another resync");
                return Err(io::Error::other(cause));
            }
            // The peer keeps the export open for longer than a reconnection takes.
            Err(_) if tries < TRIES => {
                tries += 1;
                sleep(RETRY).await;
                continue;
            }
            Err(e) => return Err(e),
        };
        tries = 0;
        snapshot = Some(part.snapshot);
        parts.push(part.records.bytes()?);
        bytes += part.records.len as usize;
        if bytes >= BATCH_BYTES || part.next.is_none() {
            block_in_place(|| import(&new, &parts))?;
            parts.clear();
            bytes = 0;
        }
        match part.next {
            Some(next) if next > from => from = next,
            Some(_) => return Err(invalid("metadata out of order")),
            None => break,
        }
    }
    if !block_in_place(|| new.matches_digest()).map_err(io::Error::other)? {
        let cause = "metadata: digest mismatch after transfer: starting over";
        return Err(invalid(cause));
    }
    Ok(new)
}

/// Decodes `parts` of a peer's metadata, and stores their records in the `new` database.
fn import(new: &Meta, parts: &[Bytes]) -> io::Result<()> {
    let mut records = Vec::new();
    for part in parts {
        records.extend(unpack(part).ok_or_else(|| invalid("malformed metadata"))?);
    }
    new.import(&records).map_err(io::Error::other)
}
