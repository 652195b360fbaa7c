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

//! Once a change has returned, other nodes see it.  Each change in `changes.rs` is crossed with
//! each look in `looks.rs` that can show it, on a file that the reader has cached.

mod changes;
mod looks;
mod order;
mod page_cache;

use super::{Check, Load};
use crate::fault::{During, Fault, Result, expect};
use crate::files;
use crate::node::{Node, is_openbsd};
use crate::run::{Run, in_parallel};
use changes::{CHANGES, Change, FILE};
use looks::{LOOKS, Look, Observer, Shows, attributes};
use nix::fcntl::OFlag;
use std::path::PathBuf;
use std::time::Duration;

/// Threads that share the cases.  Each has a directory, because a kernel serializes the changes to
/// one.
const LANES: usize = 48;
/// Read leases exclude a file for up to two seconds after a change, and no system call shows when
/// that ends.
const QUIET: Duration = Duration::from_secs(3);

pub fn checks() -> Vec<Check> {
    let table = Check::new(
        "coherent-table",
        "each way to look at a file sees each change that has returned",
        table,
    );
    let order = Check::new(
        "coherent-order",
        "no reader sees a later write to a file without an earlier one",
        order::check,
    );
    vec![table.under(Load::Busy).alone(), order.under(Load::Busy)]
}

#[derive(Clone, Copy)]
struct Pair {
    change: &'static Change,
    look: &'static Look,
}

/// One attempt at a pair, in a directory of its own.
struct Case<'a> {
    /// The position of the pair in the table.
    index: usize,
    pair: Pair,
    writer: &'a Node,
    reader: &'a Node,
    writer_dir: PathBuf,
    reader_dir: PathBuf,
}

impl Pair {
    fn applies(self) -> bool {
        if is_openbsd() && (self.change.needs_linux || self.look.needs_linux) {
            return false;
        }
        let after = self.change.after();
        match self.look.shows {
            Shows::Attributes => {
                self.change.touches_file && (after.name.is_some() || self.look.held.is_some())
            }
            shows => shows.expected(&self.change.before()) != shows.expected(&after),
        }
    }

    fn name(self) -> String {
        format!("{} seen by {}", self.change.name, self.look.name)
    }
}

impl Case<'_> {
    fn prepare(&self) -> Result {
        files::mkdir(&self.writer_dir)?;
        self.pair.change.before().create(&self.writer_dir)
    }

    /// Fills the reader's caches with the old state.
    fn observe(&self) -> Result<Observer> {
        let observer = Observer::new(&self.reader_dir, self.pair.look)?;
        self.look_before(&observer)?;
        Ok(observer)
    }

    fn look_before(&self, observer: &Observer) -> Result {
        let Pair { change, look } = self.pair;
        files::lstat(&self.reader_dir.join(FILE))?;
        if look.is_logged {
            return Ok(());
        }
        let seen = (look.see)(observer)?;
        look.shows
            .expected(&change.before())
            .map_or(Ok(()), |old| expect("before the change", seen, old))
    }

    fn attempt(&self, mut observer: Observer) -> Result {
        let Pair { change, look } = self.pair;
        let after = change.after();
        // The model has no times, so the attributes are compared with the writer's.
        let original = files::open(&self.writer_dir.join(FILE), OFlag::O_RDONLY)?;
        let writer_attributes = || original.metadata().during("fstat").map(attributes);
        let old_attributes = writer_attributes()?;
        self.look_before(&observer)?;
        observer.follow(&after);

        // Nothing may come between the change and the look.
        let written = (change.make)(&self.writer_dir)?;
        let seen = (look.see)(&observer)?;

        let expected = match look.shows.expected(&after) {
            Some(expected) => expected,
            None => writer_attributes()?,
        };
        if expected == old_attributes {
            return Err(Fault::new("the writer has the old attributes"));
        }
        expect("after the change", seen, expected)?;
        written.map_or(Ok(()), files::close)
    }
}

fn pairs() -> Vec<Pair> {
    let row = |look| CHANGES.iter().map(move |change| Pair { change, look });
    let all = LOOKS.iter().flat_map(row);
    all.filter(|pair| pair.applies()).collect()
}

/// In each round, every node reads each pair once.  The writers take turns.
fn lanes<'a>(run: &Run<'a>, pairs: &[Pair], round: usize) -> Vec<Vec<Case<'a>>> {
    let count = run.nodes.len();
    let mut lanes: Vec<Vec<Case>> = (0..LANES).map(|_| Vec::new()).collect();
    for (index, &pair) in pairs.iter().enumerate() {
        for (position, reader) in run.nodes.iter().enumerate() {
            let distance = 1 + (index + round) % (count - 1);
            let writer = &run.nodes[(position + distance) % count];
            let number = index * count + position;
            let name = format!("{}/{number}", number % LANES);
            lanes[number % LANES].push(Case {
                index,
                pair,
                writer,
                reader,
                writer_dir: run.dir(writer).join(&name),
                reader_dir: run.dir(reader).join(&name),
            });
        }
    }
    lanes
}

/// Returns the position of the pair and the fault, for each case that has failed.
fn run_round(run: &Run, lanes: &[Vec<Case>]) -> Result<Vec<(usize, Fault)>> {
    let step = |case: &Case, what| run.step(format_args!("{}: {what}", case.pair.name()));
    let lane_dir = |lane: usize| {
        let node = &run.nodes[lane % run.nodes.len()];
        run.dir(node).join(lane.to_string())
    };
    let prepared = in_parallel(lanes.iter().enumerate(), |(lane, cases)| {
        files::mkdir(&lane_dir(lane))?;
        cases.iter().try_for_each(|case| {
            step(case, "preparing");
            case.prepare()
        })
    });
    prepared.into_iter().collect::<Result>()?;
    std::thread::sleep(QUIET);

    let observers = in_parallel(lanes, |cases| {
        let observe = |case| {
            step(case, "caching");
            case.observe()
        };
        cases.iter().map(observe).collect::<Vec<_>>()
    });
    let failures = in_parallel(lanes.iter().zip(observers), |(cases, observers)| {
        let attempt = |(case, observer): (&Case, Result<Observer>)| {
            step(case, "changing");
            let fault = observer.and_then(|observer| case.attempt(observer)).err()?;
            let direction = format!("mount {} then {}", case.writer.number, case.reader.number);
            Some((case.index, fault.within(direction)))
        };
        let results = cases.iter().zip(observers);
        results.filter_map(attempt).collect::<Vec<_>>()
    });

    run.step("cleanup");
    let removed = in_parallel(0..LANES, |lane| {
        files::remove_tree(&lane_dir(lane), || run.progress.tick())
    });
    for fault in removed.into_iter().filter_map(Result::err) {
        run.record("cleanup", Err(fault));
    }
    Ok(failures.into_iter().flatten().collect())
}

/// Counts each pair as one attempt, and prints all that fail.
fn table(run: &Run) -> Result {
    let pairs = pairs();
    let mut results = vec![Ok(()); pairs.len()];
    for round in 0..run.options.rounds {
        for (index, fault) in run_round(run, &lanes(run, &pairs, round))? {
            results[index] = Err(fault);
        }
    }
    for (pair, result) in pairs.iter().zip(results) {
        if let Err(fault) = &result {
            eprintln!("conform: {}: {fault}", pair.name());
        }
        run.record(pair.name(), result);
    }
    Ok(())
}
