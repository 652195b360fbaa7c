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

use crate::env::clock::{sleep, tick, timeout, Instant};
use crate::env::task::block_in_place;
use crate::fs::capacity;
use crate::fs::op::Op;
use crate::fs::overwrite::{self, OverwriteLimits};
use crate::fs::superblock::{self, Capacity};
use crate::node::Engine;
use crate::raft::proposer::{How, Proposer};
use crate::session::expiry;
use crate::space::overwrites;
use crate::store::limits;
use crate::store::types::LogId;
use crate::store::Store;
use bytes::Bytes;
use common::fs::{NodeId, BLOCK};
use common::{log_debug, log_warn};
use openraft::async_runtime::watch::WatchReceiver;
use std::io;
use std::sync::Arc;
use std::time::Duration;

const CAPACITY_INTERVAL: Duration = Duration::from_secs(1);
/// With fewer bytes left, writers can use them up within that interval.  The disk is then
/// measured again when this part of them is written, but not sooner than after CHECK.
const HEADROOM_LOW: u64 = 2 << 30;
const HEADROOM_SHARE: u64 = 8;
const CHECK: Duration = Duration::from_millis(10);
const UNSURE_LOOKS: u32 = 3;
/// A new node's users wait until it has said what its disk can hold.
pub const FIRST_INTERVAL: Duration = Duration::from_millis(20);
/// A change of the room smaller than this is not worth an entry, nor one
/// smaller than a fiftieth of it and an eighth of what is left.
const CAPACITY_STEP: u64 = 4 << 20;
const FLOOR_INTERVAL: Duration = Duration::from_millis(500);
/// How much log makes a new floor worth an entry.
const FLOOR_ENTRIES: u64 = 4096;
const FLOOR_BYTES: u64 = 64 << 20;
const FLOOR_TIMEOUT: Duration = Duration::from_secs(5);
/// A peer is not given up for a moment's silence, since that is for good.
const GIVE_UP_AFTER: Duration = Duration::from_secs(60);
const LATELY: Duration = Duration::from_secs(3600);
/// For openraft to take notice of a checkpoint, unless the log stands still.
const NOTICE_TIMEOUT: Duration = Duration::from_secs(10);
/// Proposals of raftd itself may wait as long as it takes.
const FOREVER: Duration = Duration::from_secs(365 * 86400);

async fn propose(proposer: &Proposer, op: Op, limit: Duration) {
    let room = proposer.room(0).await;
    let how = How {
        deadline: Instant::now() + limit,
        from: None,
        awaited: false,
    };
    proposer.propose(op, Bytes::new(), how, room, Box::new(|_, _| {}));
}

/// Tells the log what this node's disk can hold for the tree: what the tree
/// has of it, and what is left; and whether others have taken it.
pub async fn report_capacity(engine: Arc<Engine>, proposer: Arc<Proposer>) {
    let node = engine.peers().me.node;
    if engine.store.is_witness() {
        return;
    }
    let (mut told, mut told_crowded) = (None, None);
    let mut crowd = Crowd::default();
    let mut overwrites = overwrites::Reporter::default();
    loop {
        let (session, start) = (proposer.session(), traffic(&engine));
        let room = match session {
            Some(_) => look(&engine).await,
            None => None,
        };
        let due = room.as_ref().and_then(Room::step).map(|step| start + step);
        if let Some(room) = room.as_ref().filter(|room| room.is_whole) {
            for op in overwrites.report(&engine, &room.limits, room.budget) {
                propose(&proposer, op, FOREVER).await;
            }
        }
        if let Some(room) = room.filter(|room| !crowd.is_unsure(room, &engine.store)) {
            // While apply stands the tree does not hear what it was told.
            let was = told_crowded.unwrap_or_else(|| engine.is_crowded());
            let is = crowd.is_crowded(&room, was);
            let mut mark = (is != was).then_some(Op::DiskPressure { node, active: is });
            let (mut ops, Capacity { bytes, inodes }) = (Vec::new(), room.holds);
            // Nobody shall go by the little that there is while others have the rest.
            ops.extend(mark.take_if(|_| is));
            if room.is_whole && worth_telling(told, room.holds, room.free, room.reserve) {
                told = Some(room.holds);
                ops.push(Op::Capacity {
                    node,
                    bytes,
                    inodes,
                });
            }
            ops.extend(mark);
            told_crowded = Some(is);
            for op in ops {
                propose(&proposer, op, FOREVER).await;
            }
        }
        let interval = match session {
            None => FIRST_INTERVAL,
            Some(_) => CAPACITY_INTERVAL,
        };
        match due {
            Some(due) => drop(timeout(interval, until_written(&engine, due)).await),
            None => tick(interval).await,
        }
    }
}

/// Bytes written to the log and to backing files since the start.
fn traffic(engine: &Engine) -> u64 {
    engine.store.log().stats().written + engine.store.data().written()
}

/// Returns when `traffic` has reached `due`.
async fn until_written(engine: &Engine, due: u64) {
    let mut metrics = engine.raft().metrics();
    loop {
        sleep(CHECK).await;
        if traffic(engine) >= due || metrics.changed().await.is_err() {
            return;
        }
    }
}

/// The disk of this node.
struct Room {
    /// What it can hold of the tree.
    holds: Capacity,
    /// What of that is free.
    free: Capacity,
    reserve: u64,
    /// Apply is between two entries: all of this belongs together.
    is_whole: bool,
    /// Bytes of the files of the tree.
    tree: u64,
    /// That, the log, the metadata, and all that is free: what others do not have.
    /// None while files are removed.
    ours: Option<u64>,
    /// Bytes written since the start.
    written: u64,
    /// Bytes that may be overwritten; None if that takes no space.
    budget: Option<u64>,
    limits: OverwriteLimits,
}

impl Room {
    /// After how many written bytes the disk must be measured again, if that can be soon.
    fn step(&self) -> Option<u64> {
        let left = [Some(self.free.bytes), self.budget].into_iter().flatten();
        let headroom = left
            .filter(|bytes| (1..HEADROOM_LOW).contains(bytes))
            .min()?;
        Some((headroom / HEADROOM_SHARE).max(1 << 20))
    }
}

/// Whether others have filled the disk.  The room of the smallest disk is that of the
/// tree, but what else is put there shall hold up this node alone.
#[derive(Default)]
struct Crowd {
    /// The most that was ours since the start, and the least that the tree had.
    had: Option<(u64, u64)>,
    /// `Room::ours` and `Room::written` at the last look that knew both.
    last: (u64, u64),
    /// For so many looks nobody knows who has what.
    unsure: u32,
}

impl Crowd {
    /// There is little room, and some comes back with the next checkpoint.  That is
    /// waited for, but not long: others could go on removing.
    fn is_unsure(&mut self, room: &Room, store: &Store) -> bool {
        if room.ours.is_some() || room.free.bytes >= superblock::LOW_SPACE / 2 {
            self.unsure = 0;
            return false;
        }
        self.unsure = self.unsure.saturating_add(1);
        if self.unsure == 1 {
            store.hurry_checkpoint();
        }
        self.unsure <= UNSURE_LOOKS
    }

    /// They have when there is no room to speak of, and they took more than the tree;
    /// until there is some again, and apply has gone on with it.
    fn is_crowded(&mut self, room: &Room, was: bool) -> bool {
        let mut took_more = false;
        if let Some(ours) = room.ours {
            let (most, least) = self.had.unwrap_or((ours, room.tree));
            // Space that vanishes as files are overwritten was not taken by other programs.
            let (was_ours, was_written) = std::mem::replace(&mut self.last, (ours, room.written));
            let copies = was_ours
                .saturating_sub(ours)
                .min(room.written - was_written);
            let most = most.saturating_sub(room.budget.map_or(0, |_| copies));
            let (most, least) = (most.max(ours), least.min(room.tree));
            self.had = Some((most, least));
            // Neither is exact.
            took_more = most - ours > room.tree - least + superblock::LOW_SPACE / 4;
        }
        let free = room.free.bytes;
        match was {
            true => free < superblock::LOW_SPACE || !room.is_whole,
            false => free < superblock::LOW_SPACE / 2 && took_more,
        }
    }
}

async fn look(engine: &Engine) -> Option<Room> {
    let store = &engine.store;
    let is_cow = store.data().is_cow();
    if is_cow {
        // Before apply is paused.  An error comes again below.
        let _ = block_in_place(|| store.data().exact_room());
    }
    // What an entry takes is charged before the disk has it.
    let between = store.between_entries().await;
    let measured = || io::Result::Ok((store.taken()?, store.data().room()?, store.taken()?));
    let (taken, room, still) = match measured() {
        Ok(measured) => measured,
        Err(e) => {
            log_warn!(e, "disk");
            return None;
        }
    };
    let map = match store.meta().space() {
        Ok(map) => map,
        Err(e) => {
            log_warn!(e, "metadata");
            return None;
        }
    };
    let tree = superblock::load(&store.meta().read()).ok()?;
    let limits = overwrite::load(&store.meta().read()).ok()?;
    let reserve = limits::reserve(engine.conf().reserve, room.all);
    let placed = store.log().placed().bytes();
    let kept = reserve.saturating_add(room.short + placed);
    // A disk that is full of contents still has room for names: half of the
    // reserve is theirs.
    let grows = map.growth.min(room.bytes.saturating_sub(reserve / 2));
    let metadata = map.free.saturating_add(grows).saturating_sub(map.needed);
    let free = Capacity {
        bytes: room.bytes.saturating_sub(kept),
        inodes: room.inodes.min(metadata / BLOCK),
    };
    // What is gone of the reserve is restored before anything else is taken.
    let bytes = tree.disk_blocks().saturating_mul(BLOCK);
    let bytes = bytes.saturating_add(room.bytes).saturating_sub(kept);
    let inodes = tree.records().saturating_add(free.inodes);
    let files = tree.used_blocks.saturating_mul(BLOCK);
    let ours = files.saturating_add(taken).saturating_add(room.bytes);
    Some(Room {
        holds: Capacity { bytes, inodes },
        free,
        reserve,
        is_whole: between.is_some(),
        tree: files,
        ours: (taken == still && store.data().is_settled()).then_some(ours),
        written: store.data().written(),
        budget: is_cow.then(|| overwrites::budget(room.bytes.saturating_sub(placed), reserve)),
        limits,
    })
}

/// The less is left, the more exact it has to be.
fn worth_telling(told: Option<Capacity>, now: Capacity, free: Capacity, reserve: u64) -> bool {
    let moved = |told: u64, now: u64, free: u64, step: u64| {
        told.abs_diff(now) > step.max((told / 50).min(free / 8))
    };
    match told {
        None => true,
        Some(told) => {
            // Beyond the reserve one operation could take what is not there.
            told.bytes > now.bytes.saturating_add(reserve / 2)
                || moved(told.bytes, now.bytes, free.bytes, CAPACITY_STEP)
                || moved(told.inodes, now.inodes, free.inodes, 1024)
        }
    }
}

/// The leader's task: moves the floor behind the peers.
pub async fn move_floor(engine: Arc<Engine>, proposer: Arc<Proposer>) {
    let logged = || {
        let stats = engine.store.log().stats();
        stats.written + stats.placed
    };
    let mut written = logged();
    let mut proposed = 0;
    loop {
        tick(FLOOR_INTERVAL).await;
        // Also while another node leads: this one may be the next.
        let limit = log_limit(&engine);
        let Some(floor) = floor(&engine, limit) else {
            continue;
        };
        let now = engine.store.floor().max(proposed);
        let bytes = logged();
        let enough = floor >= now.saturating_add(FLOOR_ENTRIES)
            || (floor > now && bytes.saturating_sub(written) >= FLOOR_BYTES);
        if enough {
            written = bytes;
            log_debug!("floor {floor}");
            proposed = floor;
            // Not later: what it was judged by may have changed.
            propose(
                &proposer,
                Op::SetCompactionIndex { index: floor },
                FLOOR_TIMEOUT,
            )
            .await;
        }
    }
}

/// What the log may come to before a dead peer is given up.
pub fn log_limit(engine: &Engine) -> u64 {
    let peers = engine.peers();
    let is_up = |id| id == peers.me.node || peers.view(id).is_some_and(|p| p.up);
    // The logs are alike, and so much more is there when they are short.
    let log = engine.store.log().bytes();
    let now = Instant::now();
    let meta = engine.store.meta().read();
    let mut disks = engine.disks.lock();
    let holds = capacity::bytes(&meta)
        .map(|(id, tree)| {
            (
                id,
                disks
                    .entry(id)
                    .or_default()
                    .most(tree.saturating_add(log), now),
            )
        })
        .filter(|(id, _)| is_up(*id))
        .map(|(_, holds)| holds);
    let tree = superblock::load(&meta).map_or(0, |all| all.disk_blocks().saturating_mul(BLOCK));
    limits::log_limit(engine.conf().log_limit, holds.min().unwrap_or(log), tree)
}

/// The most that a disk could hold in the last hour, or up to two.  What others
/// put there may go again, but a peer that is given up does not come back.
#[derive(Debug, Default)]
pub struct Lately {
    before: u64,
    most: u64,
    since: Option<Instant>,
}

impl Lately {
    fn most(&mut self, holds: u64, now: Instant) -> u64 {
        if now.duration_since(*self.since.get_or_insert(now)) >= LATELY {
            (self.before, self.most, self.since) = (self.most, 0, Some(now));
        }
        self.most = self.most.max(holds);
        self.most.max(self.before)
    }
}

/// A peer for which the log is kept beyond its limit: how many entries it lacked,
/// at the least, and since when.
#[derive(Debug, Default)]
pub struct Behind(Option<(u64, Instant)>);

impl Behind {
    /// Whether it lives and comes no nearer, for as long as a dead one may be
    /// silent.  What most of the log is not kept for is no reason.
    fn is_for_good(&mut self, lacks: u64, entries: u64, now: Instant) -> bool {
        let (least, since) = match self.0 {
            _ if lacks <= entries / 2 => {
                self.0 = None;
                return false;
            }
            Some((least, since)) if lacks >= least => (least, since),
            _ => (lacks, now),
        };
        self.0 = Some((least, since));
        now.duration_since(since) > GIVE_UP_AFTER
    }
}

/// Up to where no peer needs the log; None when this node does not lead, or
/// hears of too few to judge.
fn floor(engine: &Engine, limit: u64) -> Option<u64> {
    let m = engine.metrics();
    let replication = m.replication?;
    let applied = m.last_applied.map_or(0, |id| id.index);
    let peers = engine.peers();
    let is_up = |id: &NodeId| *id == peers.me.node || peers.view(*id).is_some_and(|p| p.up);
    let voters: Vec<NodeId> = m.membership_config.voter_ids().collect();
    if 2 * voters.iter().filter(|id| is_up(id)).count() <= voters.len() {
        return None;
    }
    let full = engine.store.log().bytes() > limit;
    let patience = GIVE_UP_AFTER.min(expiry::dead_after());
    let first = engine.store.log().first_index();
    let last = m.last_log_index.unwrap_or(0);
    let mut behind = engine.behind.lock();
    if !full {
        behind.clear();
    }
    let mut is_behind = |id: NodeId, index: u64| {
        let (lacks, entries) = (last.saturating_sub(index), last.saturating_sub(first));
        let behind = behind.entry(id).or_default();
        behind.is_for_good(lacks, entries, Instant::now())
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
                    has.saturating_add(1) >= first && !full && (view.up || view.since < patience);
                is_kept.then_some(has)
            }
            Some(view)
                if full && ((!view.up && view.since > patience) || is_behind(*id, index)) =>
            {
                peers.gave_up(*id);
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
fn known_floor(engine: &Engine) -> u64 {
    let (peers, m) = (engine.peers(), engine.metrics());
    let agreed = engine.store.floor();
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
    agreed.max(peers.floor()).max(everywhere)
}

/// Frees the log behind checkpoint and floor.
pub async fn purge(engine: Arc<Engine>) {
    let mut checkpoints = engine.store.checkpoints();
    let mut purged = 0;
    loop {
        let _ = timeout(FLOOR_INTERVAL, checkpoints.changed()).await;
        let checkpoint = checkpoints.borrow_and_update().index().unwrap_or(0);
        let upto = checkpoint.min(known_floor(&engine));
        let log = engine.store.log();
        if log.stats().standing {
            // Apply waits for the log, and openraft for apply.
            engine.store.hurry_checkpoint();
            if let Err(e) = log.release(upto) {
                log_warn!(e, "log");
            }
            continue;
        }
        // openraft must learn of a release, even if it now leads and wants those entries.
        let upto = upto.max(log.purged().map_or(0, |id| id.index));
        if upto <= purged || !noticed(&engine, upto).await {
            continue;
        }
        if engine.raft().trigger().purge_log(upto).await.is_ok() {
            log_debug!("purge up to {upto}");
            purged = upto;
        }
    }
}

/// Frees what the log has left in and beside backing files.
pub async fn sweep(store: Arc<Store>) {
    loop {
        tick(CAPACITY_INTERVAL).await;
        if !store.log().placed().is_empty() {
            block_in_place(|| store.sweep());
        }
    }
}

/// Makes openraft see that a checkpoint has the log up to there: to it that
/// is a snapshot, and it purges nothing beyond its last one.
async fn noticed(engine: &Engine, upto: u64) -> bool {
    let mut metrics = engine.raft().metrics();
    let has = |at: Option<LogId>| at.is_some_and(|id| id.index >= upto);
    if has(metrics.borrow_watched().snapshot) {
        return true;
    }
    if engine.raft().trigger().snapshot().await.is_err() {
        return false;
    }
    let end = Instant::now() + NOTICE_TIMEOUT;
    while Instant::now() < end && !engine.store.log().stats().standing {
        if has(metrics.borrow_watched().snapshot) {
            return true;
        }
        if let Ok(Err(_)) = timeout(FLOOR_INTERVAL, metrics.changed()).await {
            return false;
        }
    }
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_lives_and_takes_nothing() {
        let (mut peer, start) = (Behind::default(), Instant::now());
        let mut at = |s, lacks| peer.is_for_good(lacks, 1000, start + Duration::from_secs(s));
        assert!(!at(0, 900) && !at(60, 950));
        assert!(at(61, 999));
        // It comes nearer, if slowly.
        assert!(!at(62, 890) && !at(120, 880) && !at(180, 890));
        assert!(at(181, 880));
        // The log is kept for another.
        assert!(!at(182, 10) && !at(300, 10) && !at(301, 900) && !at(302, 900));
    }

    #[test]
    fn who_has_filled_the_disk() {
        const MIB: u64 = 1 << 20;
        let mut crowd = Crowd::default();
        let mut is = |free, ours: Option<u64>, tree, was| {
            let capacity = |mib| Capacity {
                bytes: mib * MIB,
                inodes: 9,
            };
            let room = Room {
                holds: capacity(0),
                free: capacity(free),
                reserve: 0,
                is_whole: true,
                tree: tree * MIB,
                ours: ours.map(|ours| ours * MIB),
                written: 0,
                budget: None,
                limits: OverwriteLimits::default(),
            };
            crowd.is_crowded(&room, was)
        };
        // It was full before anybody looked.
        assert!(!is(0, Some(900), 500, false) && is(0, Some(900), 500, true));
        // The tree takes the last, and a little goes elsewhere.
        assert!(!is(100, Some(1000), 500, true));
        assert!(!is(0, Some(950), 550, false));
        // A file is removed, and then it is gone.
        assert!(!is(0, None, 500, false) && !is(50, Some(950), 500, false));
        assert!(!is(64, None, 500, true));
        // Others take it, and the tree what they leave, or gives back.
        assert!(!is(40, Some(930), 500, false) && is(0, Some(930), 500, false));
        assert!(is(0, Some(930), 530, true) && is(63, Some(930), 500, true));
        assert!(!is(64, Some(930), 499, true) && is(0, Some(930), 530, false));
    }

    #[test]
    fn a_disk_that_is_full_for_a_while() {
        let (mut disk, start) = (Lately::default(), Instant::now());
        assert_eq!(disk.most(8, start), 8);
        assert_eq!(disk.most(1, start + Duration::from_secs(1)), 8);
        assert_eq!(disk.most(9, start + LATELY / 2), 9);
        assert_eq!(disk.most(1, start + LATELY), 9);
        assert_eq!(disk.most(1, start + 2 * LATELY), 1);
    }
}
