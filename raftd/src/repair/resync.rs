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

//! A node that lacks entries which no log has any more takes the tree of the others; so
//! do a new one, and one whose disk has changed its database.  raftd only.
//!
//! ```text
//!  leader                          this node
//!    LogGone  ------------------>  notes that it resyncs, and starts anew
//!  any that has the tree
//!    <------------------  Borrow   all metadata as of a checkpoint, part by part
//!    <------------------  Fetch    contents of the files that are others here
//!                                  notes that all has come, and starts anew
//!  leader
//!    Append   ------------------>  the log behind that checkpoint
//! ```
//!
//! What that is on the disk, and why it can end anywhere, is in store/resync.rs, and what
//! the others do for it in lend.rs.
//! Meanwhile this node votes and hears who leads, but takes no entries, and nothing
//! is read here.  Contents are given as they are by then, later than the checkpoint:
//! the log brings the rest to that.  It is kept for this node within its limit
//! (log_space.rs); when that was not enough, all begins anew, with less to fetch.

use super::divergence::wait_diverged;
use super::fetch::{request, RETRY};
use super::resync_data::{DataTransfer, Progress, BATCH_BYTES};
use super::source::unpack;
use crate::cluster::membership::can_spare;
use crate::cluster::rejoin::rejoin;
use crate::env::clock::sleep;
use crate::env::task::block_in_place;
use crate::meta::Meta;
use crate::peer::wire::PeerMsg;
use crate::raft::Consensus;
use crate::util::invalid;
use bytes::Bytes;
use common::{log_info, log_warn, log_warnx};
use std::io;
use std::time::Duration;

const TRIES: u32 = 5;
/// Before all begins anew, which costs the others something.
const PAUSE_MIN: Duration = Duration::from_secs(2);
const PAUSE_MAX: Duration = Duration::from_secs(60);

/// The task: waits until this node is left behind, or does what follows from that.
pub async fn watch(consensus: &Consensus, progress: &Progress) {
    match consensus.store.is_resyncing() {
        true => match consensus.store.rejoin_id() {
            Some(store) => rejoin(consensus, store.0).await,
            None => resync(consensus, progress).await,
        },
        false => {
            let why = tokio::select! {
                () = wait_log_gone(consensus) => "log: the missing entries were compacted",
                () = wait_corrupt(consensus) => "metadata: corrupt on disk",
                () = wait_diverged(consensus) => "state: diverged from the majority",
            };
            log_warnx!("{why}: starting a resync");
            retry(|| consensus.store.begin_resync()).await;
        }
    }
}

/// Until no log has what this node lacks, and somebody has the tree: if not, what is here
/// may be the last one.
async fn wait_log_gone(consensus: &Consensus) {
    let peers = &consensus.peers;
    peers.left_behind.notified().await;
    while peers.sources().is_empty() {
        sleep(RETRY).await;
    }
}

/// Until a record is wrong, and others can go on meanwhile.
async fn wait_corrupt(consensus: &Consensus) {
    let me = consensus.id();
    while consensus.store.meta().alarm().is_none() || !can_spare(consensus, me) {
        if can_spare(consensus, me) {
            block_in_place(|| consensus.store.quarantine_wal());
        }
        sleep(RETRY).await;
    }
}

async fn retry(mut what: impl FnMut() -> io::Result<()>) {
    while let Err(e) = block_in_place(&mut what) {
        log_warn!(e, "resync");
        sleep(RETRY).await;
    }
}

/// However often something comes between.
async fn resync(consensus: &Consensus, progress: &Progress) {
    let mut logged = String::new();
    let (mut attempt, mut pause) = (0, PAUSE_MIN / 2);
    let upto = loop {
        let result = match transfer_metadata(consensus, attempt).await {
            Ok(new) => DataTransfer::new(consensus, progress, new).run().await,
            Err(e) => Err(e),
        };
        let e = match result {
            Ok(upto) => break upto,
            Err(e) => e,
        };
        // The others shall keep all the log again, and know it before it goes on.
        consensus.peers.set_resync_index(0);
        attempt += 1;
        pause = PAUSE_MAX.min(2 * pause);
        let why = e.to_string();
        if why != logged {
            log_warnx!("resync: {why}");
            logged = why;
        }
        sleep(pause).await;
    };
    retry(|| consensus.store.end_resync(upto)).await;
    log_info!("resync: complete");
}

/// First from the leader, who keeps the log, and another time from another.
async fn transfer_metadata(consensus: &Consensus, attempt: usize) -> io::Result<Meta> {
    let mut sources = consensus.peers.sources();
    let leader = consensus.metrics().current_leader;
    sources.sort_by_key(|node| Some(*node) != leader);
    let Some(node) = sources.get(attempt % sources.len().max(1)).copied() else {
        return Err(io::Error::new(
            io::ErrorKind::NotFound,
            "no peer has a copy",
        ));
    };
    let new = block_in_place(|| consensus.store.new_meta()).map_err(io::Error::other)?;
    let (mut snapshot, mut from, mut tries) = (None, Vec::new(), 0);
    let (mut parts, mut bytes) = (Vec::<Bytes>::new(), 0);
    loop {
        let msg = PeerMsg::SnapshotRequest {
            snapshot,
            from: from.clone(),
        };
        let part = match request(consensus, node, msg).await {
            Ok(PeerMsg::SnapshotRep(part)) => part,
            Ok(_) => {
                return Err(io::Error::other(format!(
                    "node {node}: busy serving another resync"
                )))
            }
            // The loan lasts longer than it takes to connect anew.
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
    match block_in_place(|| new.matches_digest()).map_err(io::Error::other)? {
        true => Ok(new),
        false => Err(invalid(
            "metadata: digest mismatch after transfer: starting over",
        )),
    }
}

fn import(new: &Meta, parts: &[Bytes]) -> io::Result<()> {
    let mut records = Vec::new();
    for part in parts {
        records.extend(unpack(part).ok_or_else(|| invalid("malformed metadata"))?);
    }
    new.import(&records).map_err(io::Error::other)
}
