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

//! Linearizability of the history of one object: the depth-first search of Wing and Gong, with
//! Lowe's cache of visited states.  The search is bounded, and may omit indeterminate operations.

use super::Moment;
use std::collections::HashSet;
use std::fmt::{self, Debug};
use std::hash::Hash;

/// The number of states after which the search gives up.
const STATES_MAX: usize = 1_000_000;
/// The number of ordered operations that a report shows.
const CONTEXT: usize = 16;

/// The sequential specification of an object.  `default` is its initial state.
pub trait Model: Clone + Debug + Default + Eq + Hash {
    /// An operation together with its result, if that is known.
    type Op: Debug;

    /// The state after `op`; None if `op` cannot have its result in this state.
    fn step(&self, op: &Self::Op) -> Option<Self>;

    fn is_read_only(op: &Self::Op) -> bool;
}

pub struct Event<Op> {
    pub client: String,
    pub start: Moment,
    /// None if it is indeterminate: it takes effect at any time after `start`, or never.
    pub end: Option<Moment>,
    /// The start of an overlapping operation that must take effect first.
    pub after: Option<Moment>,
    pub op: Op,
}

impl<Op: Debug> fmt::Display for Event<Op> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let end = self.end.map_or("?".into(), |end| end.to_string());
        write!(f, "{} to {end} {}: {:?}", self.start, self.client, self.op)
    }
}

/// A state of the search.
#[derive(Clone, PartialEq, Eq, Hash)]
struct Prefix<M> {
    /// One bit for each event that has taken effect.
    done: Vec<u64>,
    state: M,
}

impl<M: Model> Prefix<M> {
    fn has(&self, event: usize) -> bool {
        self.done[event / 64] >> (event % 64) & 1 == 1
    }

    fn with(&self, event: usize, state: M) -> Prefix<M> {
        let mut done = self.done.clone();
        done[event / 64] |= 1 << (event % 64);
        Prefix { done, state }
    }

    /// The remaining events that began before `deadline`.
    fn candidates(&self, events: &[&Event<M::Op>], deadline: Moment) -> Vec<usize> {
        let is_candidate = |&i: &usize| !self.has(i) && events[i].start < deadline;
        (0..events.len()).filter(is_candidate).collect()
    }

    /// Each event that can come next, with the prefix that results.
    fn extensions(&self, events: &[&Event<M::Op>], deadline: Moment) -> Vec<(usize, Prefix<M>)> {
        let candidates = self.candidates(events, deadline);
        let mut found = Vec::new();
        for &i in &candidates {
            let Event { op, after, end, .. } = events[i];
            if candidates.iter().any(|&j| Some(events[j].start) == *after) {
                continue;
            }
            match self.state.step(op) {
                Some(state) if state == self.state && end.is_none() => {}
                // Postponing a read that is possible now gains nothing.
                Some(state) if state == self.state && M::is_read_only(op) => {
                    return vec![(i, self.with(i, state))];
                }
                Some(state) => found.push((i, self.with(i, state))),
                None => {}
            }
        }
        found
    }
}

/// Searches for a valid order.  The error shows the order that came furthest.
pub fn check<M: Model>(history: &[Event<M::Op>]) -> Result<(), String> {
    // The order of completion is nearly always valid, so it is tried first.
    let mut events = Vec::from_iter(history);
    events.sort_by_key(|event| (event.end.is_none(), event.end));
    let empty = Prefix {
        done: vec![0; events.len().div_ceil(64)],
        state: M::default(),
    };
    let mut visited = HashSet::new();
    let mut order = Vec::new();
    let mut furthest = (0, empty.clone(), Vec::new());
    let mut stack = vec![(0, None, empty)];
    while let Some((depth, last, prefix)) = stack.pop_if(|_| visited.len() < STATES_MAX) {
        order.truncate(depth);
        order.extend(last);
        let due = (0..events.len()).find(|&i| !prefix.has(i));
        let Some((due, deadline)) = due.and_then(|i| Some((i, events[i].end?))) else {
            return Ok(());
        };
        for (i, next) in prefix.extensions(&events, deadline).into_iter().rev() {
            if visited.insert(next.clone()) {
                stack.push((order.len(), Some(i), next));
            }
        }
        if due > furthest.0 {
            furthest = (due, prefix, order.clone());
        }
    }
    let (due, prefix, order) = furthest;
    let verdict = if stack.is_empty() {
        "no valid order"
    } else {
        "no valid order within the search limit"
    };
    let list = |of: &[usize]| String::from_iter(of.iter().map(|&i| format!("\n    {}", events[i])));
    let mut others = prefix.candidates(&events, events[due].end.expect("determinate"));
    others.retain(|&i| i != due);
    Err(format!(
        "{verdict}\n  longest order ends with:{}\n  state: {:?}\n  impossible:{}\n  concurrent:{}",
        list(&order[order.len().saturating_sub(CONTEXT)..]),
        prefix.state,
        list(&[due]),
        list(&others),
    ))
}
