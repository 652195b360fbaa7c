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

//! The vnode locks of the simulated OpenBSD kernel.

#![forbid(unsafe_code)]

use std::collections::{HashMap, HashSet};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// Longer than any request may take.
const DEADLOCK_TIME: Duration = Duration::from_secs(40);

#[derive(Default)]
struct State {
    locked: HashSet<u64>,
    waiters: HashMap<u64, usize>,
}

#[derive(Default)]
pub struct Locks {
    state: Mutex<State>,
    unlocked: Condvar,
}

pub struct Lock<'a>(&'a Locks, u64);

impl Drop for Lock<'_> {
    fn drop(&mut self) {
        self.0.state.lock().unwrap().locked.remove(&self.1);
        self.0.unlocked.notify_all();
    }
}

impl Locks {
    pub fn lock(&self, node: u64) -> Lock<'_> {
        let mut state = self.state.lock().unwrap();
        *state.waiters.entry(node).or_default() += 1;
        let is_locked = |state: &mut State| state.locked.contains(&node);
        let waited = self
            .unlocked
            .wait_timeout_while(state, DEADLOCK_TIME, is_locked);
        let mut state = waited.unwrap().0;
        *state.waiters.entry(node).or_default() -= 1;
        let is_free = state.locked.insert(node);
        drop(state);
        assert!(is_free, "deadlock at vnode {node}");
        Lock(self, node)
    }

    pub fn has_waiter(&self, node: u64) -> bool {
        self.state.lock().unwrap().waiters.get(&node) > Some(&0)
    }
}
