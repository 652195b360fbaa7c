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

//! Room on the disks: what this node's can hold, as the log must know it, and
//! how the log itself is freed.  raftd only.
//!
//! The log up to an index may go when a checkpoint of this node has it, and
//! no peer needs it.  The second is the floor, which the leader finds and
//! puts into the log, so that whoever leads next has not freed more.  Peers tell
//! it to each other as well, and what they have applied: the disk of a node that
//! was away need not hold all that it has missed before it comes to that entry.
//! A dead peer holds the floor until the log has reached its limit; then it is
//! given up, and needs a resync.  So is one that lives and takes less than is
//! written.  The leader judges that, by the limit of its own
//! dfsd.conf, or else by the smallest disk among the nodes that are up: when that
//! one is full, the cluster may stand still.

use crate::env::clock::{tick, timeout, Instant};
use crate::fs::op::Op;
use crate::fs::{capacity, superblock};
use crate::raft::Consensus;
use crate::session::expiry;
use crate::store::limits;
use crate::store::types::LogId;
use crate::util::Mutex;
use common::conf::Conf;
use common::fs::{NodeId, BLOCK};
use common::{log_debug, log_warn};
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How much log makes a new floor worth an entry.
const ADVANCE_ENTRIES: u64 = 4096;
const ADVANCE_BYTES: u64 = 64 << 20;
const ADVANCE_TIMEOUT: Duration = Duration::from_secs(5);
/// A peer is not given up for a moment's silence, since that is for good.
const RETENTION_GRACE: Duration = Duration::from_secs(60);
const PEAK_WINDOW: Duration = Duration::from_secs(3600);
/// For openraft to take notice of a checkpoint, unless the log stands still.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(10);

/// The leader's task: moves the floor behind the peers.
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
        // Also while another node leads: this one may be the next.
        let limit = log_limit.get(&consensus);
        let Some(index) = unneeded_index(&consensus, limit, &mut lags) else {
            continue;
        };
        let now = consensus.store.compaction_index().max(proposed);
        let bytes = logged();
        let enough = index >= now.saturating_add(ADVANCE_ENTRIES)
            || (index > now && bytes.saturating_sub(written) >= ADVANCE_BYTES);
        if enough {
            written = bytes;
            log_debug!("log: compaction index {index}");
            proposed = index;
            // Not later: what it was judged by may have changed.
            consensus
                .submit(Op::SetCompactionIndex { index }, ADVANCE_TIMEOUT)
                .await;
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

    /// The limit in bytes: from dfsd.conf, or else from the smallest disk of a live node.
    pub fn get(&self, consensus: &Consensus) -> u64 {
        // Reported capacities exclude the log, which has about the same size on every node.
        let log = consensus.store.log().bytes();
        let now = Instant::now();
        let meta = consensus.store.meta().read();
        let mut disks = self.disks.lock();
        let peak = |(id, bytes): (NodeId, u64)| {
            let peak = disks
                .entry(id)
                .or_default()
                .update(bytes.saturating_add(log), now);
            consensus.is_up(id).then_some(peak)
        };
        let smallest = capacity::bytes(&meta).filter_map(peak).min().unwrap_or(log);
        let used = superblock::load(&meta).map_or(0, |all| all.disk_blocks().saturating_mul(BLOCK));
        limits::log_limit(self.conf.borrow().log_limit, smallest, used)
    }
}

/// The most that a disk could hold in the last hour, or up to two.  What others
/// put there may go again, but a peer that is given up does not come back.
#[derive(Debug, Default)]
struct RecentPeak {
    previous: u64,
    current: u64,
    since: Option<Instant>,
}

impl RecentPeak {
    fn update(&mut self, capacity: u64, now: Instant) -> u64 {
        if now.duration_since(*self.since.get_or_insert(now)) >= PEAK_WINDOW {
            (self.previous, self.current, self.since) = (self.current, 0, Some(now));
        }
        self.current = self.current.max(capacity);
        self.current.max(self.previous)
    }
}

/// A peer for which the log is kept beyond its limit: how many entries it lacked,
/// at the least, and since when.
#[derive(Debug, Default)]
struct PeerLag(Option<(u64, Instant)>);

impl PeerLag {
    /// Whether it lives and comes no nearer, for as long as a dead one may be
    /// silent.  What most of the log is not kept for is no reason.
    fn is_stuck(&mut self, missing: u64, entries: u64, now: Instant) -> bool {
        let (least, since) = match self.0 {
            _ if missing <= entries / 2 => {
                self.0 = None;
                return false;
            }
            Some((least, since)) if missing >= least => (least, since),
            _ => (missing, now),
        };
        self.0 = Some((least, since));
        now.duration_since(since) > RETENTION_GRACE
    }
}

/// Up to where no peer needs the log; None when this node does not lead, or
/// hears of too few to judge.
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
        let (missing, entries) = (last.saturating_sub(index), last.saturating_sub(first));
        let lag = lags.entry(id).or_default();
        lag.is_stuck(missing, entries, Instant::now())
    };
    let needed = |(id, matched): (&NodeId, &Option<LogId>)| {
        let index = matched.map_or(0, |id| id.index);
        let view = peers.view(*id).filter(|_| *id != peers.me.node);
        match view {
            // What it takes from others, or has taken, must be followed by some log.
            Some(view) if view.needs_resync && index + 1 < first => {
                let has = match view.resync {
                    Some(0) => first.saturating_sub(1),
                    Some(at) => at,
                    None => view.applied,
                };
                let is_kept =
                    has.saturating_add(1) >= first && !full && (view.up || view.since < grace);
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

/// Up to where nobody needs the log, as far as this node knows: what is agreed
/// says so, here or where a peer is, or all have told that they have applied
/// it.  The last needs no agreement and no leader, so that it counts also when
/// no disk has room for an entry.
fn purgeable_index(consensus: &Consensus) -> u64 {
    let (peers, m) = (&consensus.peers, consensus.metrics());
    let committed = consensus.store.compaction_index();
    // Those that learn as well.
    let members = m.membership_config.nodes();
    let everywhere = members.map(|(id, _)| peers.applied(*id)).min().unwrap_or(0);
    // A peer can have told more than its answers, which may be lost.  Its leader
    // goes on behind the last one that came, and finds no log there.
    let wants = |(id, matched): (&NodeId, &Option<LogId>)| {
        let gone = peers.view(*id).is_some_and(|view| view.needs_resync);
        matched.filter(|_| !gone).map(|matched| matched.index)
    };
    let wanted = m.replication.iter().flatten().filter_map(wants).min();
    let everywhere = everywhere.min(wanted.unwrap_or(u64::MAX));
    committed.max(peers.compaction_index()).max(everywhere)
}

/// Frees the log behind checkpoint and floor.
pub async fn purge(consensus: Consensus) {
    let mut checkpoints = consensus.store.checkpoints();
    let mut purged = 0;
    loop {
        let _ = timeout(POLL_INTERVAL, checkpoints.changed()).await;
        let checkpoint = checkpoints.borrow_and_update().index().unwrap_or(0);
        let upto = checkpoint.min(purgeable_index(&consensus));
        let log = consensus.store.log();
        if log.stats().stalled {
            // Apply waits for the log, and openraft for apply.
            consensus.store.trigger_checkpoint();
            debug_assert!(upto <= checkpoint, "freeing log that no checkpoint covers");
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

/// Makes openraft see that a checkpoint has the log up to there: to it that
/// is a snapshot, and it purges nothing beyond its last one.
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
    while Instant::now() < end && !consensus.store.log().stats().stalled {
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
        let (mut peer, start) = (PeerLag::default(), Instant::now());
        let mut at = |s, missing| peer.is_stuck(missing, 1000, start + Duration::from_secs(s));
        assert!(!at(0, 900) && !at(60, 950));
        assert!(at(61, 999));
        // It comes nearer, if slowly.
        assert!(!at(62, 890) && !at(120, 880) && !at(180, 890));
        assert!(at(181, 880));
        // The log is kept for another.
        assert!(!at(182, 10) && !at(300, 10) && !at(301, 900) && !at(302, 900));
    }

    #[test]
    fn a_disk_that_is_full_for_a_while() {
        let (mut disk, start) = (RecentPeak::default(), Instant::now());
        assert_eq!(disk.update(8, start), 8);
        assert_eq!(disk.update(1, start + Duration::from_secs(1)), 8);
        assert_eq!(disk.update(9, start + PEAK_WINDOW / 2), 9);
        assert_eq!(disk.update(1, start + PEAK_WINDOW), 9);
        assert_eq!(disk.update(1, start + 2 * PEAK_WINDOW), 1);
    }
}
