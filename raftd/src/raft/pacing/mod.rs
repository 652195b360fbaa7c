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

//! Paces this node's bulk writes, so that no peer with readers falls far behind.
//!
//! A commit needs only the fastest majority, but a read on any other node waits until that node has
//! applied the commit too.  So the writing node asks its peers how far they are (poll.rs), and
//! admits a write to the proposer only if one of these holds:
//!
//! ```text
//! it is a small write                        small.rs
//! it fits in the window of every such peer   window.rs
//! all writes are below 8 Mbit/s              floor.rs
//! ```
//!
//! A write waits before it has a sequence number, so it delays no other proposal.  The leader takes
//! no part, and nothing here is needed for consistency.

mod floor;
pub mod poll;
mod small;
mod window;

use crate::env::clock::{Instant, timeout_at};
use crate::peer::Peers;
use crate::util::Mutex;
use common::fs::{InodeNo, NodeId};
use common::log_info;
use floor::Floor;
use small::SmallWrites;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Notify;
use window::{History, PeerWindow};

/// The first protocol version in which a peer reports its progress.
const PACING_SINCE: u16 = 20;
/// After this long without a bulk write, the windows start over: the links may have changed.  Until
/// then, the members are looked up this often.
const IDLE: Duration = Duration::from_secs(1);
/// A write that waits for the floor checks it at least this often.
const RECHECK: Duration = Duration::from_millis(250);
/// Pacing is logged once writes have waited this long for a peer.  Equal nodes cause brief waits.
const LOG_AFTER: Duration = Duration::from_secs(1);
/// Pacing has ended when no write has waited for this long.
const ENDS_AFTER: Duration = Duration::from_secs(5);

// A write that waits keeps the windows from starting over.
const _: () = assert!(2 * RECHECK.as_millis() < IDLE.as_millis());

/// The payload of a proposal.
#[derive(Clone, Copy)]
pub struct Write {
    /// None if the operation names no inode.
    pub file: Option<InodeNo>,
    pub len: usize,
}

pub struct Pacer {
    peers: Arc<Peers>,
    state: Mutex<State>,
    /// Held by the first waiter, so that the mounts take turns.
    turn: tokio::sync::Mutex<()>,
    /// Wakes that waiter.
    progressed: Notify,
    /// Wakes the task that asks the peers.
    poll_due: Notify,
}

struct State {
    history: History,
    windows: BTreeMap<NodeId, PeerWindow>,
    floor: Floor,
    small: SmallWrites,
    /// The latency of this node's last commit with a payload.
    commit_latency: Duration,
    /// When a bulk write last asked for admission.
    wanted_at: Option<Instant>,
    refreshed_at: Instant,
    waits: BTreeMap<NodeId, Waits>,
}

/// How long writes have waited for one peer.
#[derive(Default)]
struct Waits {
    total: Duration,
    /// The sum of the latest waits, which have followed each other within ENDS_AFTER.
    recent: Duration,
    /// When those stop being recent.
    ends_at: Option<Instant>,
}

impl Waits {
    fn is_pacing(&self) -> bool {
        self.recent >= LOG_AFTER
    }
}

impl State {
    fn has_bulk_writes(&self, now: Instant) -> bool {
        self.wanted_at.is_some_and(|at| now < at + IDLE)
    }

    /// Gives each member that can report its progress a window, and forgets former members.
    fn refresh(&mut self, peers: &Peers, now: Instant) {
        let starts_over = !self.has_bulk_writes(now);
        let mut old = std::mem::take(&mut self.windows);
        for (node, round_trip) in peers.round_trips(PACING_SINCE) {
            let is_new = !old.contains_key(&node);
            let mut window = old.remove(&node).unwrap_or_else(|| PeerWindow::new(now));
            if is_new || starts_over {
                window.restart(&self.history, peers.applied(node), round_trip, now);
            }
            window.must_ask = !window.has_readers;
            self.windows.insert(node, window);
        }
        self.refreshed_at = now;
    }

    /// The peer that a bulk write of `len` bytes has to wait for, if any; of several, the slowest.
    fn awaited_peer(&mut self, len: usize, in_flight: usize, now: Instant) -> Option<NodeId> {
        if self.floor.wait(now).is_zero() {
            return None;
        }
        let written = self.history.total() + in_flight as u64;
        let windows = self.windows.iter();
        let full = windows.filter(|(_, window)| !window.has_room(written, len as u64));
        let slowest = full.min_by_key(|(_, window)| window.limit());
        slowest.map(|(node, _)| *node)
    }

    /// Records that a write has waited for `node`, and logs that if it is no longer brief.
    fn note_wait(&mut self, node: NodeId, waited: Duration, now: Instant) {
        let waits = self.waits.entry(node).or_default();
        let was_pacing = waits.is_pacing();
        waits.total += waited;
        waits.recent += waited;
        waits.ends_at = Some(now + ENDS_AFTER);
        if waits.is_pacing() && !was_pacing {
            log_info!("node {node}: behind: pacing bulk writes");
        }
    }

    /// Forgets the waits that are no longer recent.  Returns when to call this again.
    fn expire_waits(&mut self, now: Instant) -> Option<Instant> {
        for (node, waits) in &mut self.waits {
            if waits.ends_at.take_if(|at| *at <= now).is_some() {
                if waits.is_pacing() {
                    log_info!("node {node}: no longer pacing bulk writes");
                }
                waits.recent = Duration::ZERO;
            }
        }
        self.waits.values().filter_map(|waits| waits.ends_at).min()
    }
}

impl Pacer {
    pub fn new(peers: Arc<Peers>) -> Pacer {
        let now = Instant::now();
        Pacer {
            peers,
            state: Mutex::new(State {
                history: History::default(),
                windows: BTreeMap::new(),
                floor: Floor::new(now),
                small: SmallWrites::new(now),
                commit_latency: Duration::ZERO,
                wanted_at: None,
                refreshed_at: now,
                waits: BTreeMap::new(),
            }),
            turn: tokio::sync::Mutex::default(),
            progressed: Notify::new(),
            poll_due: Notify::new(),
        }
    }

    /// Admits `write` if it need not wait, and `acquire` gives it a permit.  `in_flight` has the
    /// payload bytes that this node has proposed and not yet applied.
    pub(super) fn try_admit<T>(
        &self,
        write: Write,
        in_flight: usize,
        acquire: impl FnOnce() -> Option<T>,
    ) -> Option<T> {
        if write.len == 0 {
            return acquire();
        }
        let now = Instant::now();
        let mut state = self.state.lock();
        if state.small.includes(write, now) {
            return acquire().inspect(|_| {
                state.small.count(write);
                state.floor.count_other(write.len);
            });
        }
        let _turn = self.turn.try_lock().ok()?;
        self.note_wanted(&mut state, now);
        if state.awaited_peer(write.len, in_flight, now).is_some() {
            return None;
        }
        acquire().inspect(|_| state.floor.count(write.len))
    }

    /// Waits until `write` may be proposed, but not beyond `until`.  Waiters are served in order of
    /// arrival.
    pub(super) async fn admit(&self, write: Write, in_flight: impl Fn() -> usize, until: Instant) {
        if self.try_admit(write, in_flight(), || Some(())).is_some() {
            return;
        }
        let _turn = timeout_at(until, self.turn.lock()).await;
        loop {
            let now = Instant::now();
            let (node, pause) = {
                let mut state = self.state.lock();
                self.note_wanted(&mut state, now);
                let awaited = state.awaited_peer(write.len, in_flight(), now);
                match awaited.filter(|_| now < until) {
                    Some(node) => (node, state.floor.wait(now).min(RECHECK)),
                    None => return state.floor.count(write.len),
                }
            };
            let _ = timeout_at(until.min(now + pause), self.progressed.notified()).await;
            let mut state = self.state.lock();
            state.note_wait(node, now.elapsed(), Instant::now());
            // That task also ends the waits.
            self.poll_due.notify_one();
        }
    }

    fn note_wanted(&self, state: &mut State, now: Instant) {
        if !state.has_bulk_writes(now) || now >= state.refreshed_at + IDLE {
            state.refresh(&self.peers, now);
            self.poll_due.notify_one();
        }
        state.wanted_at = Some(now);
    }

    /// Records that entry `index` is applied here, with a payload of `len` bytes.
    pub(super) fn applied(&self, index: u64, len: u32, is_own: bool) {
        if len == 0 {
            return;
        }
        let mut state = self.state.lock();
        if !is_own {
            state.floor.count_other(len as usize);
        }
        if state.history.push(index, len.into()) && state.has_bulk_writes(Instant::now()) {
            self.poll_due.notify_one();
        }
    }

    /// Records the latency of an own write, once it no longer counts as in flight.
    pub(super) fn committed(&self, latency: Duration) {
        self.state.lock().commit_latency = latency;
        self.progressed.notify_one();
    }

    /// Whether writes are being paced for more than a moment.
    pub fn is_pacing(&self) -> bool {
        self.state.lock().waits.values().any(Waits::is_pacing)
    }

    /// How long this node's writes have waited for `node` in all.
    pub fn waited_for(&self, node: NodeId) -> Duration {
        let state = self.state.lock();
        state.waits.get(&node).map_or(Duration::ZERO, |it| it.total)
    }
}
