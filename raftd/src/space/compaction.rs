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

//! Log compaction.
//!
//! The log can be freed up to an index that a local checkpoint covers and that no peer needs.  The
//! leader determines the latter, the compaction index, and commits it, so that no later leader has
//! freed more.  Peers also send it to each other with their applied index.  A node that was down
//! can thus free log before it has replayed up to that entry.
//!
//! A dead peer holds back the compaction index until the log reaches its limit.  Then the log is no
//! longer retained for it, and it needs a resync.  The same goes for a live peer that keeps falling
//! behind.  The limit comes from the leader's dfsd.conf, or else from the smallest disk of a live
//! node, because the cluster may stall when that disk is full.  A log that runs out of space below
//! its limit is freed by its own node, since the cluster may be unable to commit anything.

use crate::env::clock::{Instant, tick, timeout};
use crate::env::tuning::{Tunable, scaled};
use crate::fs::op::Op;
use crate::fs::{capacity, superblock};
use crate::raft::Consensus;
use crate::session::expiry;
use crate::store::types::LogId;
use crate::store::{SHRINK_MAX, limits};
use crate::util::Mutex;
use common::conf::Conf;
use common::fs::{BLOCK, NodeId};
use common::{log_debug, log_warn, log_warnx};
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A new compaction index is proposed when it frees this many entries, or when this many bytes were
/// logged since the last one.
const ADVANCE_ENTRIES: u64 = 4096;
pub const ADVANCE_BYTES: u64 = 64 << 20;
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a peer may be silent or stuck before its log is dropped, which forces a resync.
const RETENTION_GRACE: Duration = Duration::from_secs(60);
/// `RETENTION_GRACE` while changes wait for space.  It covers the age of the peers' last pings.
const STALL_GRACE: Duration = Duration::from_secs(2);
const _: () = assert!(2 * STALL_GRACE.as_millis() < SHRINK_MAX.as_millis());
const PEAK_WINDOW: Duration = Duration::from_secs(3600);
/// How long to wait for openraft to register a checkpoint as its snapshot.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// Task: on the leader, proposes a higher compaction index whenever that is worth an entry.
pub async fn advance_compaction_index(consensus: Consensus, log_limit: Arc<LogLimit>) {
    let logged = || {
        let stats = consensus.store.log().stats();
        stats.written + stats.indirect
    };
    let mut written = logged();
    let mut proposed = 0;
    let mut lags = HashMap::new();
    loop {
        tick(POLL_INTERVAL).await;
        // Followers also call this, to keep the disk history that they need as leader.
        let limit = log_limit.get(&consensus);
        let Some(index) = unneeded_index(&consensus, limit, &mut lags) else {
            continue;
        };
        let now = consensus.store.compaction_index().max(proposed);
        let bytes = logged();
        let is_much_logged = bytes.saturating_sub(written) >= scaled(ADVANCE_BYTES);
        let step = Tunable::CompactionEntries.or(ADVANCE_ENTRIES);
        if index >= now.saturating_add(step) || (index > now && is_much_logged) {
            written = bytes;
            proposed = index;
            log_debug!("log: compaction index {index}");
            // Use a short timeout: later, a peer may need those entries again.
            let op = Op::SetCompactionIndex { index };
            consensus.submit(op, ADVANCE_TIMEOUT).await;
        }
    }
}

/// Computes the log size above which the log is no longer retained for a dead peer.
pub struct LogLimit {
    conf: watch::Receiver<Conf>,
    /// The capacity of each node's disk.
    disks: Mutex<HashMap<NodeId, RecentPeak>>,
}

impl LogLimit {
    pub fn new(conf: watch::Receiver<Conf>) -> LogLimit {
        let disks = Mutex::default();
        LogLimit { conf, disks }
    }

    /// The limit in bytes: from dfsd.conf, or else from the smallest `RecentPeak` of a live node.
    pub fn get(&self, consensus: &Consensus) -> u64 {
        // Reported capacities exclude the log, which has about the same size on every node.
        let log = consensus.store.log().bytes();
        let now = Instant::now();
        let meta = consensus.store.meta().read();
        let mut disks = self.disks.lock();
        let peak = |(id, bytes): (NodeId, u64)| {
            let disk = disks.entry(id).or_default();
            let peak = disk.update(bytes.saturating_add(log), now);
            consensus.is_up(id).then_some(peak)
        };
        let smallest = capacity::bytes(&meta).filter_map(peak).min().unwrap_or(log);
        let used = superblock::load(&meta).map_or(0, |all| all.disk_blocks().saturating_mul(BLOCK));
        limits::log_limit(self.conf.borrow().log_limit, smallest, used)
    }
}

/// The highest capacity of a disk in the last one to two hours.  A disk that is full only for a
/// while must not lower the log limit, since dropping a peer's log cannot be undone.
#[derive(Debug, Default)]
struct RecentPeak {
    previous: u64,
    current: u64,
    since: Option<Instant>,
}

impl RecentPeak {
    /// Adds a sample of a disk's capacity; returns the highest of this and the last PEAK_WINDOW.
    fn update(&mut self, capacity: u64, now: Instant) -> u64 {
        if now.duration_since(*self.since.get_or_insert(now)) >= PEAK_WINDOW {
            self.previous = self.current;
            self.current = 0;
            self.since = Some(now);
        }
        self.current = self.current.max(capacity);
        self.current.max(self.previous)
    }
}

/// The progress of a peer while the log is over its limit: the fewest entries that it has been
/// missing, and when it reached that number.
#[derive(Debug, Default)]
struct PeerLag(Option<(u64, Instant)>);

impl PeerLag {
    /// Records that the peer is `missing` this many of the log's `entries`.  Returns whether it has
    /// missed more than half of them, without getting closer, for `RETENTION_GRACE`.
    fn update_stuck(&mut self, missing: u64, entries: u64, now: Instant) -> bool {
        self.0 = match self.0 {
            _ if missing <= entries / 2 => None,
            Some((least, since)) if missing >= least => Some((least, since)),
            _ => Some((missing, now)),
        };
        matches!(self.0, Some((_, since)) if now - since > RETENTION_GRACE)
    }
}

/// The highest index up to which no peer needs the log; None unless this node leads and reaches a
/// majority.  If the log exceeds `limit` bytes, dead peers and those that do not catch up are
/// ignored, and marked as needing a resync (`needs_resync`).
fn unneeded_index(
    consensus: &Consensus,
    limit: u64,
    lags: &mut HashMap<NodeId, PeerLag>,
) -> Option<u64> {
    let m = consensus.metrics();
    let replication = m.replication?;
    let applied = m.last_applied.map_or(0, |id| id.index);
    let peers = &consensus.peers;

    let voters: Vec<NodeId> = m.membership_config.voter_ids().collect();
    if 2 * voters.iter().filter(|id| consensus.is_up(**id)).count() <= voters.len() {
        return None;
    }
    let full = consensus.store.log().bytes() > limit;
    let grace = RETENTION_GRACE.min(expiry::dead_after());
    let first = consensus.store.log().first_index();
    let last = m.last_log_index.unwrap_or(0);

    if !full {
        lags.clear();
    }
    let mut is_stuck = |id: NodeId, index: u64| {
        let missing = last.saturating_sub(index);
        let entries = last.saturating_sub(first);
        let lag = lags.entry(id).or_default();
        lag.update_stuck(missing, entries, Instant::now())
    };
    let needed = |(id, matched): (&NodeId, &Option<LogId>)| {
        let index = matched.map_or(0, |id| id.index);
        match peers.view(*id).filter(|_| *id != peers.me.node) {
            // A peer in a resync needs the log after its metadata; all if that is unknown (0).
            Some(view) if view.needs_resync && index + 1 < first => {
                let has = match view.resync {
                    Some(0) => first.saturating_sub(1),
                    Some(at) => at,
                    None => view.applied,
                };
                // A short resync can end between two pings, so `has` may be outdated.
                let has = has.max(first.saturating_sub(1));
                let is_kept = (view.up || view.since < grace) && !(full && is_stuck(*id, has));
                is_kept.then_some(has)
            }
            Some(view) if full && ((!view.up && view.since > grace) || is_stuck(*id, index)) => {
                peers.mark_needs_resync(*id);
                None
            }
            _ => Some(index),
        }
    };
    let lowest = replication.iter().filter_map(needed).min();
    Some(lowest.unwrap_or(applied).min(applied))
}

/// The highest index up to which no member needs the log: the compaction index, as applied here or
/// reported by a peer, or the index that all members have applied.  The latter needs no commit, so
/// it also works when no disk has space for another entry.
fn purgeable_index(consensus: &Consensus) -> u64 {
    let peers = &consensus.peers;
    let m = consensus.metrics();
    let committed = consensus.store.compaction_index();
    // Learners count too.
    let members = m.membership_config.nodes();
    let min_applied = members.map(|(id, _)| peers.applied(*id)).min().unwrap_or(0);
    // Replies to appends can be lost, so a peer may have applied more than the leader has matched.
    // The leader resends from the matched index and needs the log from there.
    let needed_from = |(id, matched): (&NodeId, &Option<LogId>)| {
        let gone = peers.view(*id).is_some_and(|view| view.needs_resync);
        matched.filter(|_| !gone).map(|matched| matched.index)
    };
    let wanted = m.replication.iter().flatten().filter_map(needed_from).min();
    let min_applied = min_applied.min(wanted.unwrap_or(u64::MAX));
    committed.max(peers.compaction_index()).max(min_applied)
}

/// Whether the log or a job waits for space that a purge can free.
fn is_stalled(consensus: &Consensus) -> bool {
    let store = &consensus.store;
    store.log().stats().stalled || store.account().is_log_claimed() || store.is_overdrawn()
}

/// Decides when a log that lacks space is no longer retained for the nodes that are behind.
#[derive(Default)]
struct Retention {
    /// The index at which those nodes hold the log, and since when the log has lacked space there.
    index: u64,
    since: Option<Instant>,
    has_ended: bool,
}

impl Retention {
    /// Decides up to which index to purge the log: normally as far as `checkpoint` covers it and no
    /// member needs it.  Once the log has lacked space for a grace time, nodes that are behind no
    /// longer count.  `has_limit` means that dfsd.conf sets a log limit.
    fn purge_index(&mut self, consensus: &Consensus, checkpoint: u64, has_limit: bool) -> u64 {
        let store = &consensus.store;
        let is_claimed = consensus.store.account().is_log_claimed();
        let is_stalled = is_claimed || store.log().stats().stalled;
        let index = checkpoint.min(purgeable_index(consensus));
        // A peer that advances without ending a stall must not prolong it.
        let has_advanced = index > self.index && index >= store.log().first_index() && !is_stalled;
        if index == checkpoint || has_advanced {
            self.index = index;
            self.since = None;
            self.has_ended = false;
        }
        let members = consensus.metrics().membership_config;
        let views = members
            .nodes()
            .filter_map(|(id, _)| consensus.peers.view(*id));
        let live = Vec::from_iter(views.filter(|view| view.up));
        let mut resyncs = live.iter().filter_map(|view| view.resync);
        let has_resync = resyncs.any(|needed_after| needed_after < checkpoint);
        if has_resync && self.has_ended {
            self.since = None;
            self.has_ended = false;
        }
        // A configured limit and a resync are respected for as long as the log can be written.
        let lacks_space = is_stalled || store.log().stats().no_space && !has_limit && !has_resync;
        // A witness cannot serve a resync, so it keeps what no live data node has applied.
        // With a full disk it stalls for `RETENTION_GRACE`, and until such a node is up.
        // A node in a resync may have lost what it had applied.
        let data_nodes = live
            .iter()
            .filter(|view| !view.is_witness && view.resync.is_none());
        let forced = if store.is_witness() {
            checkpoint.min(data_nodes.map(|view| view.applied).max().unwrap_or(0))
        } else {
            checkpoint
        };
        if !lacks_space || forced <= index {
            self.since = None;
            return index;
        }
        // A purge makes a resync start again, and a witness may have the only second copy.  New
        // entries can wait for those, but jobs cannot.
        let is_urgent = is_claimed || is_stalled && !has_resync && !store.is_witness();
        let grace = if is_urgent {
            STALL_GRACE
        } else {
            RETENTION_GRACE
        };
        if !self.has_ended && self.since.get_or_insert_with(Instant::now).elapsed() > grace {
            log_warnx!("log: no space: no longer kept for the nodes that are behind");
            self.has_ended = true;
        }
        if self.has_ended { forced } else { index }
    }
}

/// Task: frees the local log as far as a checkpoint covers it and no member needs it.  Normally
/// openraft does that; a log that is `stalled` for lack of space is freed directly.
pub async fn purge(consensus: Consensus, conf: watch::Receiver<Conf>) {
    let mut checkpoints = consensus.store.checkpoints();
    let mut purged = 0;
    let mut retention = Retention::default();
    loop {
        // A timeout is normal: peers can advance without a new checkpoint here.
        let _ = timeout(POLL_INTERVAL, checkpoints.changed()).await;
        let checkpoint = checkpoints.borrow_and_update().index().unwrap_or(0);
        let has_limit = conf.borrow().log_limit != 0;
        let upto = retention.purge_index(&consensus, checkpoint, has_limit);
        let store = &consensus.store;
        let log = consensus.store.log();
        // Apply cannot see a request that comes after its last entry.
        if store.account().take_checkpoint_request(store.committed()) {
            store.trigger_checkpoint();
        }
        if is_stalled(&consensus) {
            // Bypass openraft: it waits for apply, which waits for space.
            store.trigger_checkpoint();
            if let Err(e) = log.release(upto) {
                log_warn!(e, "log");
            }
            continue;
        }
        // openraft must learn of a release, even if it now leads and wants those entries.
        let upto = upto.max(log.purged().map_or(0, |id| id.index));
        if upto <= purged || !register_snapshot(&consensus, upto).await {
            continue;
        }
        if consensus.raft.trigger().purge_log(upto).await.is_ok() {
            log_debug!("purge up to {upto}");
            purged = upto;
        }
    }
}

/// Makes openraft register a checkpoint at or after `upto` as its snapshot, since it purges only up
/// to its last snapshot.  False on timeout or if the log stalls.
async fn register_snapshot(consensus: &Consensus, upto: u64) -> bool {
    let mut metrics = consensus.raft.metrics();
    let has = |at: Option<LogId>| at.is_some_and(|id| id.index >= upto);
    if has(metrics.borrow_watched().snapshot) {
        return true;
    }
    if consensus.raft.trigger().snapshot().await.is_err() {
        return false;
    }
    let end = Instant::now() + SNAPSHOT_TIMEOUT;
    while Instant::now() < end && !is_stalled(consensus) {
        if has(metrics.borrow_watched().snapshot) {
            return true;
        }
        if let Ok(Err(_)) = timeout(POLL_INTERVAL, metrics.changed()).await {
            return false;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_live_peer_that_makes_no_progress() {
        let mut peer = PeerLag::default();
        let start = Instant::now();
        let mut at = |s, missing| peer.update_stuck(missing, 1000, start + Duration::from_secs(s));
        assert!(!at(0, 900) && !at(60, 950));
        assert!(at(61, 999));
        // It catches up, if slowly.
        assert!(!at(62, 890) && !at(120, 880) && !at(180, 890));
        assert!(at(181, 880));
        // The log is long because of another peer.
        assert!(!at(182, 10) && !at(300, 10) && !at(301, 900) && !at(302, 900));
    }

    #[test]
    fn a_disk_that_is_full_for_a_while() {
        let mut disk = RecentPeak::default();
        let start = Instant::now();
        assert_eq!(disk.update(8, start), 8);
        assert_eq!(disk.update(1, start + Duration::from_secs(1)), 8);
        assert_eq!(disk.update(9, start + PEAK_WINDOW / 2), 9);
        assert_eq!(disk.update(1, start + PEAK_WINDOW), 9);
        assert_eq!(disk.update(1, start + 2 * PEAK_WINDOW), 1);
    }
}
