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

//! Has the hook process run its command for each steady state, one run at a time.

use super::lock::HookLock;
use super::{Hook, follow};
use crate::env::clock::{Instant, sleep_until, tick, timeout_at};
use crate::env::net::{read_ready, readiness};
use crate::node::Node;
use crate::util::invalid;
use common::ctl::hook::HookState;
use common::hook::{HookEvent, HookResult, HookToRaftd, RaftdToHook};
use common::imsg::{ImsgError, Imsgbuf, ReadStatus};
use common::msg::PARENT_FRAME_MAX;
use common::{log_info, log_warnx};
use std::convert::Infallible;
use std::future::{Future, pending};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::watch;

/// The pause after failed or looping runs doubles from one second up to this.
const PAUSE_MAX: Duration = Duration::from_secs(300);
/// A hook loops if this node has changed the watched trees during this many runs in a row, and
/// never between them.
const LOOP_RUNS: u32 = 3;
/// How long the end of a run waits for the command's last writes to be applied.
const FLUSH_LIMIT: Duration = Duration::from_secs(1);
/// A hook is stuck if its run has not ended this long after its timeout or cancellation.  That
/// includes the time from SIGTERM to SIGKILL.
const STUCK_AFTER: Duration = Duration::from_secs(5);
/// How often a command under a lock gets a new deadline.
const RENEW_INTERVAL: Duration = Duration::from_millis(100);

/// An error means that the hook process is gone or misbehaves.
type Served<T> = Result<T, ImsgError>;

struct Channel {
    imsgbuf: Imsgbuf<RaftdToHook, HookToRaftd>,
    socket: UnixStream,
}

impl Channel {
    /// Sends `msg` to the hook process, and never blocks.  Only deadlines can fill the socket, and
    /// `renew` then sends the rest.
    fn send(&mut self, msg: &RaftdToHook) -> Served<()> {
        self.imsgbuf.compose(msg, 0, None, &[])?;
        Ok(self.imsgbuf.write().map(drop)?)
    }

    /// Sends the deadline of `lock`, unless the process is stopped and has not read earlier ones.
    fn renew(&mut self, lock: &HookLock<'_>) -> Served<()> {
        if self.imsgbuf.write()? {
            self.send(&lock.deadline())
        } else {
            Ok(())
        }
    }

    /// Waits for the result of the running command.  If it runs under `lock`, keeps sending new
    /// deadlines meanwhile, so that the hook process does not end it.
    async fn result_under(&mut self, lock: Option<&HookLock<'_>>) -> Served<HookResult> {
        let Some(lock) = lock else {
            return self.result().await;
        };
        loop {
            tokio::select! {
                result = self.result() => return result,
                () = tick(RENEW_INTERVAL) => self.renew(lock)?,
            }
        }
    }

    /// Waits until the hook process reports the end of a run.  Fails if the process exits.
    async fn result(&mut self) -> Served<HookResult> {
        loop {
            if let Some(imsg) = self.imsgbuf.get()? {
                let HookToRaftd::Done(result) = imsg.msg;
                return Ok(result);
            }
            if read_ready(&self.socket, || self.imsgbuf.read()).await? == ReadStatus::Closed {
                return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into());
            }
        }
    }

    /// Waits for `future` while no command runs, unless the process exits first.
    async fn idle<T>(&mut self, future: impl Future<Output = T>) -> Served<T> {
        tokio::select! {
            value = future => Ok(value),
            result = self.result() => result.and(Err(invalid("unrequested result").into())),
        }
    }
}

/// Decides from the past runs when the next one is due.
#[derive(Default)]
struct Schedule {
    /// The state for which the last run was made, and when that ended.
    last: Option<(u64, Instant)>,
    /// The failed runs in a row.
    failures: u32,
    /// The runs in a row during which this node changed the watched trees.
    loops: u32,
    /// `Watch::local_changes` at the end of the last run.
    local_changes: u64,
}

impl Schedule {
    /// When to run the command for the steady `state`, if at all, and what dfsctl shows until then.
    /// A new state may cure a failure, so it does not wait for the retry.  If `local_changes` has
    /// moved since the last run, the hook is not its own cause, and the count of loops is reset.
    fn next(&mut self, state: u64, local_changes: u64) -> (Option<Instant>, HookState) {
        if local_changes != self.local_changes {
            self.loops = 0;
        }
        let Some((last, ended)) = self.last else {
            return (Some(Instant::now()), HookState::Starting);
        };
        let is_new = state != last;
        let retry = (!is_new && self.failures > 0).then(|| ended + pause(self.failures - 1));
        let due = if is_new { Some(ended) } else { retry };
        match self.loops.checked_sub(LOOP_RUNS) {
            Some(n) => (due.map(|due| due.max(ended + pause(n))), HookState::Looping),
            None if retry.is_some() => (due, HookState::Retrying),
            None => (due, HookState::Idle),
        }
    }

    /// Records a finished run for `state`.  `has_written` says that this node has changed the
    /// watched trees during the run, which suggests that the hook triggers itself.
    fn record_run(
        &mut self,
        state: u64,
        result: HookResult,
        local_changes: u64,
        has_written: bool,
    ) {
        let count = |is, n: u32| if is { n.saturating_add(1) } else { 0 };
        self.last = Some((state, Instant::now()));
        self.failures = count(result != HookResult::Ok, self.failures);
        self.loops = count(has_written, self.loops);
        self.local_changes = local_changes;
    }
}

/// The backoff before the next run: one second, doubled `doublings` times, up to `PAUSE_MAX`.
fn pause(doublings: u32) -> Duration {
    Duration::from_secs(2u64.saturating_pow(doublings)).min(PAUSE_MAX)
}

pub struct Runner<'a> {
    node: &'a Arc<Node>,
    hook: &'a Hook,
    channel: Channel,
    steady: watch::Receiver<Option<u64>>,
}

impl<'a> Runner<'a> {
    /// Serves the hook process on `socket` until it exits.
    pub async fn serve(
        node: &'a Arc<Node>,
        hook: &'a Hook,
        socket: OwnedFd,
        steady: watch::Receiver<Option<u64>>,
    ) -> Served<Infallible> {
        let channel = Channel {
            socket: readiness(&socket)?,
            imsgbuf: Imsgbuf::new(socket, PARENT_FRAME_MAX),
        };
        let mut runner = Runner {
            node,
            hook,
            channel,
            steady,
        };
        let name = &hook.rule.name;
        if hook.rule.event == HookEvent::Change && node.consensus.store.is_witness() {
            hook.set_state(HookState::Disabled);
            return runner.channel.idle(pending()).await;
        }
        loop {
            let Some(path) = &hook.rule.lock else {
                runner.run_while_held(None).await?;
                continue;
            };
            let acquire = HookLock::acquire(node, hook, path);
            let lock = runner.channel.idle(acquire).await?;
            log_info!("hook {name}: lock acquired");
            runner.run_while_held(Some(&lock)).await?;
            log_warnx!("hook {name}: lock lost");
        }
    }

    /// Waits for the end of a run that is terminated at `deadline`.  A stuck run keeps its lock,
    /// because the command may still be running.
    async fn wait_result(
        &mut self,
        deadline: Instant,
        lock: Option<&HookLock<'_>>,
    ) -> Served<HookResult> {
        let result = self.channel.result_under(lock);
        if let Ok(result) = timeout_at(deadline + STUCK_AFTER, result).await {
            return result;
        }
        if self.hook.set_state(HookState::Stuck) != HookState::Stuck {
            let name = &self.hook.rule.name;
            log_warnx!("hook {name}: stuck: kill its command, or continue its hook process");
        }
        self.channel.result_under(lock).await
    }

    /// Runs the hook for the present state and for each later one.  Returns when `lock` is lost and
    /// the command has ended.
    async fn run_while_held(&mut self, lock: Option<&HookLock<'_>>) -> Served<()> {
        let node = self.node;
        let hook = self.hook;
        let mut lost = std::pin::pin!(async {
            match lock {
                Some(lock) => lock.lost().await,
                None => pending().await,
            }
        });
        let mut schedule = Schedule::default();
        loop {
            let due = async {
                let state = wait_due(node, hook, &mut self.steady, &mut schedule).await;
                let vars = follow::vars(node, hook.rule.event, state).await;
                match lock {
                    Some(lock) if !lock.is_valid().await => None,
                    _ => Some((state, vars)),
                }
            };
            let due = tokio::select! {
                biased;
                () = &mut lost => return Ok(()),
                due = self.channel.idle(due) => due?,
            };
            let Some((state, mut vars)) = due else {
                return Ok(());
            };
            vars.fence = lock.map(|lock| lock.fence);
            let before = hook.watch.local_changes();
            hook.may_lack_mount.store(true, Ordering::SeqCst);
            let lacked_mount = follow::lacks_mount(node);
            hook.set_state(HookState::Running);
            if let Some(lock) = lock {
                self.channel.send(&lock.deadline())?;
            }
            self.channel.send(&RaftdToHook::Run(vars))?;
            let deadline = Instant::now() + hook.timeout;
            let result = tokio::select! {
                result = self.wait_result(deadline, lock) => result?,
                () = &mut lost => {
                    self.channel.send(&RaftdToHook::Cancel)?;
                    let deadline = deadline.min(Instant::now());
                    hook.record(self.wait_result(deadline, lock).await?);
                    return Ok(());
                }
            };
            if hook.rule.event == HookEvent::Change {
                let deadline = Instant::now() + FLUSH_LIMIT;
                // Apply the command's last writes, so that they count as made during this run.
                let _ = node.consensus.proposer.flush(deadline).await;
            }
            let lacked_mount = lacked_mount || follow::lacks_mount(node);
            hook.may_lack_mount.store(lacked_mount, Ordering::SeqCst);
            hook.record(result);
            let after = hook.watch.local_changes();
            schedule.record_run(state, result, after, after != before);
            if schedule.loops == LOOP_RUNS {
                let name = &hook.rule.name;
                log_warnx!(
                    "hook {name}: each run changes a watched path: slowing down: \
                     make the command write elsewhere"
                );
            }
        }
    }
}

/// Waits until a run is due and the mounts show the state for it.  Returns that state.
async fn wait_due(
    node: &Node,
    hook: &Hook,
    steady: &mut watch::Receiver<Option<u64>>,
    schedule: &mut Schedule,
) -> u64 {
    let state = loop {
        let state = *steady.borrow_and_update();
        let (due, shown) = match state {
            Some(state) => schedule.next(state, hook.watch.local_changes()),
            None => (None, HookState::Starting),
        };
        hook.set_state(shown);
        let timer = async {
            match due {
                Some(due) => sleep_until(due).await,
                None => pending().await,
            }
        };
        tokio::select! {
            Ok(()) = steady.changed() => (),
            () = timer => break state.unwrap_or_default(),
        }
    };
    if hook.rule.event == HookEvent::Change {
        // The walk can see an entry before its invalidations have been sent.
        let seen = node.consensus.store.visible_index();
        let _ = node.mounts.applied.clone().wait_for(|i| *i >= seen).await;
        node.mounts.await_invalidations().await;
    }
    state
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The seconds from the end of the last run to the next one.
    fn wait(schedule: &mut Schedule, state: u64, local_changes: u64) -> Option<u64> {
        let (due, _) = schedule.next(state, local_changes);
        Some((due? - schedule.last?.1).as_secs())
    }

    #[test]
    fn retries_back_off_until_the_state_changes() {
        let mut schedule = Schedule::default();
        for seconds in [1, 2, 4, 8, 16, 32, 64, 128, 256, 300, 300] {
            schedule.record_run(7, HookResult::Exited(1), 0, false);
            assert_eq!(wait(&mut schedule, 7, 0), Some(seconds));
        }
        assert_eq!(wait(&mut schedule, 8, 0), Some(0));
        schedule.record_run(8, HookResult::Ok, 0, false);
        assert_eq!(wait(&mut schedule, 8, 0), None);
    }

    #[test]
    fn a_loop_backs_off_until_another_program_writes() {
        let mut schedule = Schedule::default();
        for (run, seconds) in (1..).zip([0, 0, 1, 2, 4]) {
            schedule.record_run(run, HookResult::Ok, run, true);
            assert_eq!(wait(&mut schedule, run + 1, run), Some(seconds));
        }
        assert_eq!(wait(&mut schedule, 9, 6), Some(0));
    }
}
