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

//! Decides when a group of workers acts: seldom in general, and often around a fault.  The rates
//! are those of the entire group, so a larger cluster gets no more operations.

use crate::random::{below, millis};
use std::sync::{Condvar, Mutex};
use std::thread::sleep;
use std::time::Duration;

pub struct Pacer {
    /// The mean time between two actions outside a burst, in milliseconds.
    interval: u64,
    /// The mean number of actions in a burst.
    burst: f64,
    state: Mutex<State>,
    changed: Condvar,
}

#[derive(Default)]
struct State {
    workers: u64,
    /// The actions that remain of the latest burst.
    credit: f64,
    is_stopped: bool,
}

impl Pacer {
    pub fn new(interval: u64, burst: f64) -> Pacer {
        Pacer {
            interval,
            burst,
            state: Mutex::default(),
            changed: Condvar::new(),
        }
    }

    pub fn burst(&self) {
        let mut state = self.state.lock().unwrap();
        state.credit = state.credit.fract() + self.burst;
        drop(state);
        self.changed.notify_all();
    }

    pub fn stop(&self) {
        self.state.lock().unwrap().is_stopped = true;
        self.changed.notify_all();
    }

    pub fn is_stopped(&self) -> bool {
        self.state.lock().unwrap().is_stopped
    }

    /// Joins the group, and calls `act` at each of this worker's turns until the group is stopped.
    pub fn run(&self, mut act: impl FnMut()) {
        self.state.lock().unwrap().workers += 1;
        loop {
            let state = self.state.lock().unwrap();
            let mut is_due = false;
            if state.is_stopped {
                return;
            } else if state.credit < 1.0 {
                let idle = Duration::from_millis(below(2 * self.interval * state.workers));
                is_due = self
                    .changed
                    .wait_timeout(state, idle)
                    .unwrap()
                    .1
                    .timed_out();
            } else {
                drop(state);
            }
            // The delay decides which workers get the actions of a burst.
            sleep(millis(1, 300) / 4);
            if is_due || self.take_credit() {
                act();
            }
        }
    }

    fn take_credit(&self) -> bool {
        let mut state = self.state.lock().unwrap();
        let has_credit = state.credit >= 1.0;
        state.credit -= f64::from(has_credit);
        has_credit
    }
}
