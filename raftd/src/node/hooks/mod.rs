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

//! Decides when the hooks of dfsd.conf run.  Their commands are known only to the hook processes.
//!
//! A hook follows a state, not a stream of events.  The state is reduced to one number, and the
//! hook runs when that has been steady for the hook's delay and is not the number of its last
//! successful run.  A new raftd runs each hook once.  So nothing is stored or queued, and yet no
//! change is missed across a restart or a resync.
//!
//! | Module | Job |
//! | --- | --- |
//! | `follow` | observes the state of a hook, and reports it once it is steady |
//! | `watch`, `walk` | for `on change`: filters the applied entries; sums the watched trees |
//! | `resolve` | resolves watched paths and symbolic links |
//! | `runner` | the channel to the hook process; runs, retries and loop detection |
//! | `lock` | the lock of a hook that runs on one node only |
//! | `problem` | the problems of hooks, for dfsctl health |

mod follow;
mod lock;
mod problem;
mod resolve;
mod runner;
mod walk;
mod watch;

use super::Node;
use super::report::SharedJob;
use crate::env::clock::Instant;
use crate::env::task::spawn;
use crate::fs::Change;
use crate::util::{Mutex, RwLock};
use common::ctl::hook::{CtlHook, HookState};
use common::hook::{HookEvent, HookResult, HookRule};
use common::log_debug;
use problem::BadLink;
use runner::Runner;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use walk::Budget;
use watch::Watch;

/// All hooks of this node, by name.
#[derive(Default)]
pub struct Hooks {
    table: RwLock<BTreeMap<String, Arc<Hook>>>,
    budget: Budget,
    /// Finds the value of DFSD_ALARM.
    has_alarm: SharedJob<bool>,
}

/// A hook while one process serves it.
struct Hook {
    rule: HookRule,
    /// The time limit of the command, which the hook process enforces.
    timeout: Duration,
    /// The ID of the hook process, for dfsctl show locks.
    pid: u32,
    watch: Watch,
    /// The symbolic links that the last walk could not follow.
    bad_links: Mutex<Vec<BadLink>>,
    /// The command is running, or an automatic mount was absent at the start or end of its last run.
    may_lack_mount: AtomicBool,
    /// How often a mount has attached while that was so.  This is part of a change hook's state.
    late_mounts: AtomicU64,
    state: Mutex<HookState>,
    history: Mutex<History>,
}

#[derive(Clone, Copy, Default)]
struct History {
    runs: u64,
    failures: u64,
    /// The result of the last run, and when it ended.
    last: Option<(HookResult, Instant)>,
}

impl Hook {
    /// Sets the state that dfsctl shows, and returns the previous one.
    fn set_state(&self, state: HookState) -> HookState {
        std::mem::replace(&mut self.state.lock(), state)
    }

    /// Counts a finished run of the command, and keeps its `result` for dfsctl.
    fn record(&self, result: HookResult) {
        let mut history = self.history.lock();
        history.runs += 1;
        history.failures += u64::from(result.is_failure());
        history.last = Some((result, Instant::now()));
    }

    fn show(&self) -> CtlHook {
        let state = self.state.lock();
        let history = self.history.lock();
        CtlHook {
            name: self.rule.name.clone(),
            event: self.rule.event,
            state: *state,
            runs: history.runs,
            failures: history.failures,
            result: history.last.map(|(result, _)| result),
            age: history.last.map(|(_, at)| at.elapsed().as_secs()),
        }
    }
}

impl Hooks {
    /// Wakes the hooks that an applied entry may concern.  `is_local` says that a mount of this
    /// node has requested it.  This must follow the entry's cache invalidations.
    pub fn applied(&self, changes: &[Change], is_local: bool) {
        for hook in self.table.read().values() {
            if hook.rule.event == HookEvent::Change {
                hook.watch.applied(changes, is_local);
            }
        }
    }

    /// Makes the hooks resolve their paths again, after a mount has changed.
    pub fn recheck(&self) {
        self.table.read().values().for_each(|h| h.watch.wake());
    }

    /// Wakes all hooks after a mount has attached.  A change hook whose last run may have lacked
    /// that mount gets a new state, and so runs again.
    pub fn mount_attached(&self) {
        for hook in self.table.read().values() {
            let is_late = hook.may_lack_mount.load(Ordering::SeqCst);
            hook.late_mounts.fetch_add(is_late.into(), Ordering::SeqCst);
            hook.watch.wake();
        }
    }

    /// Forgets a hook that a reload has changed or removed.  Its task ends with its process.
    pub fn remove(&self, name: &str) {
        self.table.write().remove(name);
    }
}

impl Node {
    /// The state of each hook, in order of name.  This never waits for the disk or the cluster.
    pub fn show_hooks(&self) -> Vec<CtlHook> {
        self.hooks.table.read().values().map(|h| h.show()).collect()
    }

    /// Serves the hook process `pid` on `socket` until it exits.  A process that replaces a lost
    /// one inherits its counters.
    pub fn start_hook(
        self: &Arc<Self>,
        rule: HookRule,
        timeout: Duration,
        pid: u32,
        socket: OwnedFd,
    ) {
        let mut table = self.hooks.table.write();
        let history = table.get(&rule.name).map(|old| *old.history.lock());
        let hook = Arc::new(Hook {
            rule,
            timeout,
            pid,
            watch: Watch::default(),
            bad_links: Mutex::default(),
            may_lack_mount: AtomicBool::new(false),
            late_mounts: AtomicU64::new(0),
            state: Mutex::new(HookState::Starting),
            history: Mutex::new(history.unwrap_or_default()),
        });
        table.insert(hook.rule.name.clone(), hook.clone());
        let (steady, state) = tokio::sync::watch::channel(None);
        // This task can block on the metadata, so the runner has its own.
        let node = self.clone();
        let followed = hook.clone();
        let follower = spawn(async move { follow::follow(&node, &followed, steady).await });
        let node = self.clone();
        spawn(async move {
            let Err(e) = Runner::serve(&node, &hook, socket, state).await;
            follower.abort();
            log_debug!("hook {}: {e}", hook.rule.name);
            if let HookState::Running | HookState::Stuck = hook.set_state(HookState::Down) {
                hook.record(HookResult::Error);
            }
        });
    }
}
