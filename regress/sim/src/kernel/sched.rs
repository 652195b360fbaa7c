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

//! The scheduler.  One thread runs at a time, until it blocks or is preempted in a call; the seed
//! chooses the next.  When no thread can run, time jumps to the next timer.

use super::{HARNESS, Kernel, Pid, SocketId, advance_to, now, with};
use crate::intercept::{Baton, Outcome, ThreadId, Timeout};
use crate::random;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// The longest time without a moment in which all threads wait: half a million calls.
const BUSY_MAX: Duration = Duration::from_millis(100);
/// A run that exceeds one of these will never end.
const SWITCHES_MAX: u64 = 10_000_000;
const TIME_MAX: Duration = Duration::from_secs(3600);

/// Something for which a thread can wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Channel {
    Futex(usize),
    Exit(ThreadId),
    Socket(SocketId),
    /// The beginning of a sync on this host.
    Sync(usize),
    /// sync(2) on this host is no longer blocked.
    SyncUnblocked(usize),
}

pub enum Event {
    Timeout(ThreadId),
    /// The end of a pause.
    Continue(ThreadId),
    Transmit(SocketId),
}

/// The due time, and a serial number.
type TimerId = (Duration, u64);

pub struct Thread {
    pub pid: Pid,
    pub host: usize,
    /// None after it has exited.
    handle: Option<libc::pthread_t>,
    baton: &'static Baton,
    channels: Vec<Channel>,
    timer: Option<TimerId>,
    /// By the monotonic clock of its host.
    deadline: Duration,
    has_timed_out: bool,
}

pub struct Scheduler {
    threads: Vec<Thread>,
    running: ThreadId,
    runnable: Vec<ThreadId>,
    waiting: BTreeMap<Channel, Vec<ThreadId>>,
    timers: BTreeMap<TimerId, Event>,
    timers_set: u64,
    busy_since: Duration,
    switches: u64,
    /// The probability that `preempt` stops a thread.
    preemption: f64,
}

impl Thread {
    fn new(pid: Pid, host: usize, handle: libc::pthread_t, baton: &'static Baton) -> Thread {
        Thread {
            pid,
            host,
            handle: Some(handle),
            baton,
            channels: Vec::new(),
            timer: None,
            deadline: Duration::ZERO,
            has_timed_out: false,
        }
    }
}

impl Default for Scheduler {
    fn default() -> Scheduler {
        Scheduler {
            threads: vec![Thread::new(HARNESS, 0, 0, Box::leak(Box::default()))],
            running: 0,
            runnable: Vec::new(),
            waiting: BTreeMap::new(),
            timers: BTreeMap::new(),
            timers_set: 0,
            busy_since: Duration::ZERO,
            switches: 0,
            preemption: *random::pick(&[0.0, 0.01, 0.05, 0.2]),
        }
    }
}

impl Scheduler {
    pub fn set_timer(&mut self, at: Duration, event: Event) -> TimerId {
        self.timers_set += 1;
        self.timers.insert((at, self.timers_set), event);
        (at, self.timers_set)
    }

    pub fn wake_all(&mut self, channel: Channel) {
        while self.wake_one(channel) {}
    }

    fn wake_one(&mut self, channel: Channel) -> bool {
        let thread = self.waiting.get(&channel).map(|all| *random::pick(all));
        thread.map(|thread| self.unblock(thread)).is_some()
    }

    fn unblock(&mut self, id: ThreadId) {
        let thread = &mut self.threads[id];
        for channel in thread.channels.drain(..) {
            let waiting = self.waiting.entry(channel).or_default();
            waiting.retain(|other| *other != id);
            if waiting.is_empty() {
                self.waiting.remove(&channel);
            }
        }
        if let Some(timer) = thread.timer.take() {
            self.timers.remove(&timer);
        }
        self.runnable.push(id);
    }
}

impl Kernel {
    pub(super) fn me(&self) -> &Thread {
        &self.sched.threads[self.sched.running]
    }

    pub(super) fn me_mut(&mut self) -> &mut Thread {
        &mut self.sched.threads[self.sched.running]
    }

    pub(super) fn add_thread(
        &mut self,
        handle: libc::pthread_t,
        baton: &'static Baton,
    ) -> ThreadId {
        let id = self.sched.threads.len();
        let thread = Thread::new(self.me().pid, self.me().host, handle, baton);
        self.sched.threads.push(thread);
        self.sched.runnable.push(id);
        id
    }

    /// Ends a wait if its deadline has come, or else sets a timer to check again: the host's clock
    /// may drift or stand still.
    fn check_deadline(&mut self, id: ThreadId) {
        let thread = &mut self.sched.threads[id];
        let left = thread
            .deadline
            .saturating_sub(self.clocks[thread.host].monotonic());
        thread.has_timed_out = left.is_zero();
        if left.is_zero() {
            return self.sched.unblock(id);
        }
        let timer = self
            .sched
            .set_timer(now() + left.min(TIME_MAX), Event::Timeout(id));
        self.sched.threads[id].timer = Some(timer);
    }

    /// Runs the timers that are due, and later ones until a thread is runnable.
    fn run_timers(&mut self) {
        while let Some(timer) = self.sched.timers.first_entry() {
            if timer.key().0 > now() && !self.sched.runnable.is_empty() {
                return;
            }
            if timer.key().0 > now() {
                advance_to(timer.key().0);
                self.sched.busy_since = now();
            }
            if now() > TIME_MAX {
                fail!("hang: not finished after {TIME_MAX:?}");
            }
            match timer.remove() {
                Event::Timeout(id) => self.check_deadline(id),
                Event::Continue(id) => self.sched.runnable.push(id),
                Event::Transmit(socket) => self.transmit(socket),
            }
        }
    }

    /// Chooses the next thread to run.  The threads of a dead process are never chosen.
    fn choose(&mut self) -> &'static Baton {
        self.sched.switches += 1;
        if self.sched.switches > SWITCHES_MAX || now() > self.sched.busy_since + BUSY_MAX {
            fail!("hang: busy loop, last on host {}", self.me().host);
        }
        loop {
            self.run_timers();
            let runnable = &mut self.sched.runnable;
            if runnable.is_empty() {
                fail!("hang: all threads are blocked");
            }
            let id = runnable.swap_remove(random::index(runnable.len()));
            let thread = &self.sched.threads[id];
            let Some(paused_until) = self.processes.runs_from(thread.pid) else {
                continue;
            };
            let from = paused_until.max(self.clocks[thread.host].suspended_until);
            if from <= now() {
                self.sched.running = id;
                return thread.baton;
            }
            self.sched.set_timer(from, Event::Continue(id));
        }
    }
}

/// Fixes the end of a timeout, so that several waits can share it.
pub fn absolute(timeout: Timeout) -> Timeout {
    match timeout {
        Timeout::After(time) => {
            Timeout::At(with(|k| k.my_clock().monotonic()).saturating_add(time))
        }
        fixed => fixed,
    }
}

/// Blocks until one of the channels is woken.  False on timeout.
pub fn wait(channels: &[Channel], timeout: Timeout) -> bool {
    let timeout = absolute(timeout);
    let (mine, next) = with(|k| {
        let id = k.sched.running;
        for channel in channels {
            k.sched.waiting.entry(*channel).or_default().push(id);
        }
        k.me_mut().channels.extend(channels);
        k.me_mut().has_timed_out = false;
        if let Timeout::At(deadline) = timeout {
            k.me_mut().deadline = deadline;
            k.check_deadline(id);
        }
        (k.me().baton, k.choose())
    });
    if !std::ptr::eq(mine, next) {
        next.give();
        mine.wait();
    }
    with(|k| !k.me().has_timed_out)
}

pub fn sleep(time: Duration) {
    wait(&[], Timeout::After(time));
}

/// Sometimes stops a thread of raftd for a moment, in which anything else may happen.  Calls that
/// are made under a lock in a static must not preempt: all hosts share that lock.
pub fn preempt() {
    if with(|k| k.me().pid != HARNESS && random::chance(k.sched.preemption)) {
        sleep(Duration::from_micros(random::log_uniform(1, 3000)));
    }
}

/// For a scenario that measures time.
pub fn disable_preemption() {
    with(|k| k.sched.preemption = 0.0);
}

pub fn futex_wait(word: &AtomicU32, expected: u32, timeout: Timeout) -> Outcome {
    if word.load(Ordering::Relaxed) != expected {
        return Err(libc::EAGAIN);
    }
    let is_woken = wait(&[Channel::Futex(word.as_ptr() as usize)], timeout);
    is_woken.then_some(0).ok_or(libc::ETIMEDOUT)
}

pub fn futex_wake(address: usize, most: usize) -> usize {
    let channel = Channel::Futex(address);
    let woken = with(|k| (0..most).take_while(|_| k.sched.wake_one(channel)).count());
    if woken > 0 {
        preempt();
    }
    woken
}

pub fn join(handle: libc::pthread_t) {
    let id = with(|k| {
        k.sched
            .threads
            .iter()
            .position(|t| t.handle == Some(handle))
    });
    if let Some(id) = id {
        wait(&[Channel::Exit(id)], Timeout::Never);
    }
}

pub fn exit(id: ThreadId) {
    let next = with(|k| {
        k.me_mut().handle = None;
        k.sched.wake_all(Channel::Exit(id));
        k.choose()
    });
    next.give();
}
