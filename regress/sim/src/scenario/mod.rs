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

//! The course of one seed: form a cluster, disturb it, heal it and check it.
//!
//! | Module | Job |
//! | --- | --- |
//! | `node`, `cluster` | the machines, and what their administrator knows about them |
//! | `formation` | draws the layout of a cluster, and forms it |
//! | `fault`, `inject` | the kinds of fault; injects and heals them |
//! | `schedule` | draws the faults of a seed, and their times |
//! | `operator` | issues administrative commands at random times |
//! | `membership` | the procedures of the manual that change the members |
//! | `services` | the commands for services; checks that each runs in the end |
//! | `liveness` | checks that a healthy majority serves while faults are active |
//! | `convergence` | checks the cluster after all faults are healed |
//! | `space` | sets limits; checks that space stops no node, and comes back |
//! | `old_copy` | judges what a resync has done to a node's copy; follows the remedy of a learner |
//! | `unequal` | checks the times of a follower with a slower link or disk |
//! | `named` | scripted regression tests |

mod cluster;
mod convergence;
mod fault;
mod formation;
mod inject;
mod liveness;
mod membership;
pub mod named;
mod node;
mod old_copy;
mod operator;
mod schedule;
mod services;
mod space;
mod unequal;

use crate::random::{below, chance, millis};
use crate::report::count;
use crate::tuning::has_small_disks;
use cluster::Cluster;
use fault::{Fault, one_way};
use formation::Layout;
use operator::Operator;
use std::time::Duration;

const HOSTS_MAX: usize = 10;

/// Runs the scenario that the seed draws.  Returns if it has passed.
pub fn run() {
    if chance(0.35) {
        run_with_services();
    } else {
        run_on(Layout::draw());
    }
}

pub fn run_with_services() {
    run_on(Layout::draw().with_any_services());
}

fn run_on(layout: Layout) {
    let cluster = Cluster::form(layout);
    if has_small_disks() && chance(0.3) {
        cluster.workload.allow_quota_errors();
        _ = space::set_limit(&cluster.node(1));
    }
    if chance(0.3) {
        count("cluster: distant nodes");
        let hosts = Vec::from_iter(1..=HOSTS_MAX);
        cluster.inject(Fault::Delay(one_way(&hosts, &hosts), millis(2, 30)));
    }
    let operator = Operator::start(&cluster);
    schedule::run(&cluster);
    operator.stop();
    cluster.finish();
    if !has_small_disks() && chance(0.3) {
        unequal::run_any(&cluster);
    }
    // A forced recovery may lose data, so it follows the checks of the workload.
    if chance(0.08) {
        cluster.force_recovery();
    }
    cluster.expect_space_returned();
}

const fn secs(seconds: u64) -> Duration {
    Duration::from_secs(seconds)
}

const fn ms(millis: u64) -> Duration {
    Duration::from_millis(millis)
}

/// A random one of `items`, if there are any.
fn choose<T>(items: impl IntoIterator<Item = T>) -> Option<T> {
    let mut items: Vec<T> = items.into_iter().collect();
    (!items.is_empty()).then(|| items.swap_remove(below(items.len() as u64) as usize))
}

/// Keeps each of `items` with probability `p`, but at least one.  A seed with few kinds of event
/// repeats and combines them more often than one with all kinds (swarm testing).
fn subset<T: Copy>(items: &[T], p: f64) -> Vec<T> {
    let mut kept: Vec<T> = items.iter().copied().filter(|_| chance(p)).collect();
    if kept.is_empty() {
        kept.extend(choose(items));
    }
    kept
}
