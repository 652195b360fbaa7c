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

//! Runs clusters of raftd in one process, under faults and schedules that a seed decides.
//!
//! raftd runs as it does in production, with its threads, tokio, TLS and LMDB.  The linker diverts
//! its calls to the C library into a simulated kernel, which runs one thread at a time on a
//! simulated clock.  The harness runs there too, so it is ordinary blocking code.
//!
//! | Module | Job |
//! | --- | --- |
//! | `runner` | starts a process for each seed, and sums up the results |
//! | `scenario` | forms a cluster, injects faults, plays the operator, checks liveness |
//! | `workload`, `check` | the operations of users; the checkers of their histories |
//! | `client`, `ctl` | the protocols of fused and dfsctl |
//! | `host`, `digests`, `tuning` | a machine with its dfsd and services; the divergence check; raftd's sizes |
//! | `recoverable` | checks that a node in a resync has a whole copy |
//! | `kernel` | threads, clocks, network and disks |
//! | `report`, `coverage`, `random`, `time` | the trace and the counts; the generator; true time |
//! | `intercept` | diverts the calls |

#![deny(unsafe_code)]

#[macro_use]
mod report;

mod check;
mod client;
mod coverage;
mod ctl;
mod digests;
mod host;
// A symbolic link into common/src/sys, which has all unsafe code.  cargo package follows it.
#[allow(unsafe_code)]
mod intercept;
mod kernel;
mod random;
mod recoverable;
mod runner;
mod scenario;
mod time;
mod tuning;
mod workload;

use raftd::env::tuning::Tunable;
use scenario::named::{self, Scenario};
use std::process::ExitCode;

/// A run is killed after this many real seconds.
const REAL_SECONDS_MAX: u32 = 300;

/// The random scenario, with small disks in every seed.
const SMALL_DISKS: &str = "small_disks";

/// The random scenario, with services in every seed.
const SERVICES: &str = "services";

const USAGE: &str = "\
usage: sim run first count [scenario]\trun consecutive seeds
       sim twice first count\t\tcheck that each seed gives the same trace twice
       sim named first count\t\trun each named scenario with these seeds
       sim trace seed [scenario]\treplay one seed, and print its trace";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match command(&Vec::from_iter(args.iter().map(String::as_str))) {
        Some(passed) => ExitCode::from(u8::from(!passed)),
        None => {
            let names = Vec::from_iter(named::all().into_iter().map(|named| named.0));
            eprintln!("{USAGE}\nscenarios: {}", names.join(" "));
            ExitCode::from(2)
        }
    }
}

/// Returns whether all runs passed; None for wrong arguments.
fn command(args: &[&str]) -> Option<bool> {
    let first: u64 = args.get(1)?.parse().ok()?;
    let seeds = |count: &str| {
        Some(first..first.checked_add(count.parse().ok()?)?).filter(|s| !s.is_empty())
    };
    Some(match args {
        ["run", _, count, name @ ..] => runner::run(seeds(count)?, find(name)?.0),
        ["twice", _, count] => runner::twice(seeds(count)?),
        ["named", _, count] => runner::named(seeds(count)?),
        ["trace", _, name @ ..] => runner::trace(first, find(name)?.0),
        [mode @ ("child" | "tracing-child"), _, name @ ..] => {
            if *mode == "tracing-child" {
                report::print_trace(kernel::caller);
            }
            simulate(first, find(name)?)
        }
        _ => return None,
    })
}

fn find(name: &[&str]) -> Option<Scenario> {
    match name {
        [] | [runner::RANDOM] => Some((runner::RANDOM, scenario::run)),
        [SMALL_DISKS] => Some((SMALL_DISKS, scenario::run)),
        [SERVICES] => Some((SERVICES, scenario::run_with_services)),
        [name] => named::all().into_iter().find(|named| named.0 == *name),
        _ => None,
    }
}

/// Runs one seed, with the disks in the working directory.
fn simulate(seed: u64, (name, scenario): Scenario) -> ! {
    intercept::set_alarm(REAL_SECONDS_MAX);
    intercept::pin_to_cpu();
    common::sys::memory::limit_arenas();
    common::sys::memory::keep_buffers();
    common::sys::rlimit::raise_nofile(1 << 16).expect("setrlimit");
    common::log::log_init("raftd", true, true);
    common::log::log_procname("raftd".into());
    std::panic::set_hook(Box::new(|panic| {
        fail!("panic: {}", panic.to_string().replacen('\n', " ", 1))
    }));

    random::set_seed(seed);
    let is_openbsd = random::chance(0.3);
    let mut overrides = tuning::draw(is_openbsd, named::needs_indirect_writes(name));
    let is_small = name == SMALL_DISKS || named::needs_small_disks(name);
    if is_small || [runner::RANDOM, SERVICES].contains(&name) && random::chance(0.35) {
        tuning::scale_down(&mut overrides);
    }
    if named::needs_whole_log_cache(name) {
        overrides
            .values
            .retain(|(tunable, _)| *tunable != Tunable::LogCacheBytes);
    }
    kernel::boot(is_openbsd);
    trace!(
        "seed {seed}: {:?}, OpenBSD {is_openbsd}, dead after {:?}",
        overrides.values,
        raftd::session::expiry::dead_after()
    );
    report::add("disk: as on OpenBSD", is_openbsd.into());
    overrides.install();

    digests::start();
    recoverable::start();
    scenario();
    digests::compare();
    coverage::collect();
    report::finish(None)
}
