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

//! Observes the state that a hook follows, as one number, and reports it once it is steady.

use super::watch::INODES_MAX;
use super::{Hook, walk};
use crate::env::clock::{Instant, sleep_until, tick, timeout_at};
use crate::env::task::spawn_blocking;
use crate::node::Node;
use common::ctl::health::CtlProblem;
use common::ctl::{MountState, PeerState};
use common::fs::NodeId;
use common::hook::{HookEvent, HookVars};
use common::log_warnx;
use std::convert::Infallible;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::sync::watch;

/// How often quorum, leadership and alarms are sampled.  The node wakes at this tick anyway.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The least time between two walks for one hook.
const WALK_INTERVAL: Duration = Duration::from_millis(100);
/// A state that keeps changing is reported after this many times the delay.
const DELAYS_MAX: u32 = 10;
/// How long after the start of raftd a hook waits for mounts and peers to appear.
const STARTUP_LIMIT: Duration = Duration::from_secs(10);
/// How long a run waits for the alarms.  Metadata that takes longer to read counts as an alarm.
const ALARM_LIMIT: Duration = Duration::from_secs(1);

/// Task: publishes each state of `hook` in `steady` once it has stopped changing, beginning with
/// the present one.  A state is a number that stands for all that the hook watches.
pub async fn follow(node: &Node, hook: &Hook, steady: watch::Sender<Option<u64>>) -> Infallible {
    let mut observer = Observer {
        node,
        hook,
        next_walk: Instant::now(),
        has_warned: false,
    };
    observer.wait_started().await;
    loop {
        let state = observer.observe().await;
        if *steady.borrow() != Some(state) {
            steady.send_replace(Some(observer.settle(state).await));
        }
        observer.may_have_changed().await;
    }
}

/// The environment variables for a run of the hook's command.  The one for the hook's own `event`
/// comes from the steady `state`, not from a new sample.  Otherwise a command could be told of a
/// passing state and never of its end.
pub async fn vars(node: &Arc<Node>, event: HookEvent, state: u64) -> HookVars {
    let alarm = match event {
        HookEvent::Alarm => state != 0,
        _ => has_alarm(node).await,
    };
    let is_set = |of| {
        if of == event {
            state != 0
        } else {
            sample(node, of) != 0
        }
    };
    let index = *node.mounts.applied.borrow();
    HookVars {
        index,
        quorum: is_set(HookEvent::Quorum),
        leader: is_set(HookEvent::Leader),
        alarm,
        fence: None,
    }
}

/// Whether this node has an alarm or a member is down.  The check can block on the metadata, so it
/// runs on another thread; if it is late, that counts as an alarm.
async fn has_alarm(node: &Arc<Node>) -> bool {
    let job = node.hooks.has_alarm.join(|done| {
        let node = node.clone();
        spawn_blocking(move || done.send(Some(sample(&node, HookEvent::Alarm) != 0)));
    });
    job.wait(Instant::now() + ALARM_LIMIT).await.unwrap_or(true)
}

/// The present state for an event other than Change; 0 means no quorum, not leader, or no alarm.
/// For Alarm this can block on the metadata.
fn sample(node: &Node, event: HookEvent) -> u64 {
    // `quorum` is true for the first seconds even if no peer answers.
    let has_quorum = || *node.mounts.quorum.borrow() && *node.mounts.recovered.borrow();
    match event {
        HookEvent::Change => 0,
        HookEvent::Quorum => has_quorum().into(),
        HookEvent::Leader => (has_quorum() && node.consensus.raft.is_leader()).into(),
        HookEvent::Alarm => {
            // Alarms that differ only in their counts are of one kind.
            let kind = |alarm: CtlProblem| alarm.text.replace(char::is_numeric, "");
            let kinds: Vec<String> = node.alarms().into_iter().map(kind).collect();
            let down = members_down(node);
            let mut hasher = DefaultHasher::new();
            (&kinds, &down).hash(&mut hasher);
            if !kinds.is_empty() || !down.is_empty() {
                hasher.finish() | 1
            } else {
                0
            }
        }
    }
}

/// Whether any mount that dfsd.conf marks as automatic is not serving now.
pub fn lacks_mount(node: &Node) -> bool {
    let mut mounts = node.conf().mounts;
    mounts.retain(|mount| mount.auto);
    let mounts = node.mounts.show(&mounts);
    mounts.iter().any(|m| m.state != MountState::Serving)
}

fn members_down(node: &Node) -> Vec<NodeId> {
    let peers = node.show_peers().into_iter();
    let members = peers.filter(|p| !matches!(p.state, PeerState::NotMember | PeerState::Leaving));
    let ids = members.map(|peer| peer.id);
    ids.filter(|id| !node.consensus.is_up(*id)).collect()
}

struct Observer<'a> {
    node: &'a Node,
    hook: &'a Hook,
    next_walk: Instant,
    has_warned: bool,
}

impl Observer<'_> {
    /// Waits until the hook's state is meaningful after the start of raftd.  A change hook needs a
    /// current node and its mounts; on a witness it waits forever.  An alarm hook gives the peers
    /// time to answer, so that they do not count as down.
    async fn wait_started(&self) {
        let node = self.node;
        let event = self.hook.rule.event;
        if event == HookEvent::Change {
            let mut recovered = node.mounts.recovered.clone();
            if node.consensus.store.is_witness() || recovered.wait_for(|is| *is).await.is_err() {
                return std::future::pending().await;
            }
            let _ = node.mounts.await_roots(&node.conf().mounts).await;
        }
        let is_starting = || match event {
            HookEvent::Change => lacks_mount(node),
            HookEvent::Alarm => !members_down(node).is_empty(),
            HookEvent::Quorum | HookEvent::Leader => false,
        };
        while node.started.elapsed() < STARTUP_LIMIT && is_starting() {
            tick(POLL_INTERVAL).await;
        }
    }

    /// Waits until the state is worth observing again: for a change hook until its watch is woken,
    /// and for any other until the next poll.
    async fn may_have_changed(&self) {
        match self.hook.rule.event {
            HookEvent::Change => self.hook.watch.wait_woken().await,
            _ => tick(POLL_INTERVAL).await,
        }
    }

    /// Returns the hook's present state as one number.  For a change hook that is a hash of the
    /// watched trees, which this walks at most once in `WALK_INTERVAL`.
    async fn observe(&mut self) -> u64 {
        let Hook { rule, watch, .. } = self.hook;
        if rule.event != HookEvent::Change {
            return sample(self.node, rule.event);
        }
        sleep_until(self.next_walk).await;
        let (sum, bad_links) = walk::sum(self.node, rule, watch).await;
        *self.hook.bad_links.lock() = bad_links;
        self.next_walk = Instant::now() + WALK_INTERVAL;
        if watch.is_full() && !std::mem::replace(&mut self.has_warned, true) {
            let name = &rule.name;
            log_warnx!("hook {name}: {INODES_MAX} files or more: it reacts late: watch fewer");
        }
        sum.wrapping_add(self.hook.late_mounts.load(Ordering::SeqCst))
    }

    /// Waits until the state, which has just become `state`, has been the same for the hook's
    /// delay, but at most `DELAYS_MAX` times as long.  Returns the last state seen.  A wakeup
    /// without a change, as for an access time, does not prolong the wait.
    async fn settle(&mut self, mut state: u64) -> u64 {
        let delay = self.hook.rule.delay;
        let mut due = Instant::now() + delay;
        let limit = Instant::now() + delay * DELAYS_MAX;
        while Instant::now() < limit {
            let wakeup = timeout_at(due.min(limit), self.may_have_changed());
            if wakeup.await.is_err() {
                break;
            }
            let began = Instant::now();
            let seen = self.observe().await;
            if seen != state {
                state = seen;
                due = Instant::now() + delay;
            } else if began >= due {
                break;
            }
        }
        state
    }
}
