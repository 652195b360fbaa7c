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

//! What a running check works with: its directory on each node, and the count of its attempts.

use crate::churn::Churn;
use crate::fault::{Fault, Result};
use crate::files;
use crate::node::{Node, is_openbsd};
use crate::options::Options;
use crate::report::{Progress, Verdict};
use std::fmt::{self, Display};
use std::path::PathBuf;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

#[derive(Default)]
pub struct Tally {
    attempts: usize,
    failures: usize,
    first_failure: Option<String>,
    skipped: Option<String>,
}

pub struct Run<'a> {
    pub options: &'a Options,
    pub nodes: &'a [Node],
    pub churn: &'a Churn,
    pub progress: &'a Progress,
    /// The name of the check's directory.
    pub dir_name: String,
    /// Whether the nodes must read too rarely for a shared lease.
    pub rare: bool,
    /// Whether nothing else may run beside an attempt.
    pub alone: bool,
    pub tally: Mutex<Tally>,
}

/// One attempt, in which one node changes a directory and another one observes it.
pub struct Trial<'a> {
    /// Selects among the variants of a check; each direction gets a different one in each round.
    pub variant: usize,
    pub writer: &'a Node,
    pub reader: &'a Node,
    /// A directory for this attempt alone, in the writer's mount and in the reader's.
    pub writer_dir: PathBuf,
    pub reader_dir: PathBuf,
}

impl Display for Trial<'_> {
    fn fmt(&self, f: &mut fmt::Formatter) -> fmt::Result {
        write!(
            f,
            "mount {} then {}",
            self.writer.number, self.reader.number
        )
    }
}

impl<'a> Run<'a> {
    pub fn dir(&self, node: &Node) -> PathBuf {
        node.top.join(&self.dir_name)
    }

    /// Tells the watchdog what happens next.  Background threads must not call this, or they
    /// would hide a hang of the checking thread.
    pub fn step(&self, step: impl Display) {
        self.progress.step(step.to_string());
    }

    pub fn pace(&self, node: &Node) {
        if self.rare {
            node.pace();
        }
    }

    /// Counts an attempt.
    pub fn record(&self, label: impl Display, result: Result) {
        let mut tally = self.tally.lock().unwrap();
        tally.attempts += 1;
        if let (Err(fault), None) = (result, &tally.skipped) {
            tally.failures += 1;
            tally
                .first_failure
                .get_or_insert_with(|| format!("{label}: {fault}"));
        }
    }

    pub fn attempt(&self, label: impl Display, body: impl FnOnce() -> Result) {
        self.step(&label);
        self.record(label, body());
    }

    /// Marks the check as skipped, and returns the error that ends it.
    pub fn skip(&self, reason: &str) -> Fault {
        self.tally.lock().unwrap().skipped = Some(reason.into());
        Fault::new(reason)
    }

    pub fn skip_on_openbsd(&self, reason: &str) -> Result {
        if is_openbsd() {
            return Err(self.skip(reason));
        }
        Ok(())
    }

    pub fn need_root(&self) -> Result {
        if !nix::unistd::geteuid().is_root() {
            return Err(self.skip("needs root"));
        }
        Ok(())
    }

    pub fn verdict(&self) -> Verdict {
        let tally = self.tally.lock().unwrap();
        match (&tally.first_failure, &tally.skipped) {
            (Some(first), _) => Verdict::Failed(format!(
                "{} of {}; first: {first}",
                tally.failures, tally.attempts
            )),
            (None, Some(reason)) => Verdict::Skipped(reason.clone()),
            (None, None) if tally.attempts == 0 => Verdict::Failed("nothing was tried".into()),
            (None, None) => Verdict::Passed,
        }
    }

    /// All ordered pairs of nodes.
    pub fn directions(&self) -> Vec<(&'a Node, &'a Node)> {
        let nodes = self.nodes;
        let count = self.nodes.len();
        let at_distance = |d| (0..count).map(move |i| (&nodes[i], &nodes[(i + d) % count]));
        (1..count).flat_map(at_distance).collect()
    }

    /// Runs `body` for each round and direction.  All directories are prepared first, because a
    /// read lease does not cover files that have just changed.
    pub fn trials(
        &self,
        prepare: impl Fn(&Trial) -> Result + Sync,
        body: impl Fn(&Trial) -> Result + Sync,
    ) -> Result {
        let directions = self.directions();
        let mut trials = Vec::new();
        for round in 0..self.options.rounds {
            for (index, &(writer, reader)) in directions.iter().enumerate() {
                let name = trials.len().to_string();
                let trial = Trial {
                    // The number of directions is even, so the step is odd.
                    variant: index + round * (directions.len() + 1),
                    writer,
                    reader,
                    writer_dir: self.dir(writer).join(&name),
                    reader_dir: self.dir(reader).join(&name),
                };
                trials.push(trial);
            }
        }
        let at_once = if self.rare || self.alone {
            1
        } else {
            self.options.jobs
        };
        for batch in trials.chunks(at_once) {
            let prepared = in_parallel(batch, |trial| {
                self.step(format_args!("{trial}: preparing"));
                files::mkdir(&trial.writer_dir)?;
                prepare(trial)
            });
            prepared.into_iter().collect::<Result>()?;
        }
        for batch in trials.chunks(at_once) {
            in_parallel(batch, |trial| self.attempt(trial, || body(trial)));
        }
        Ok(())
    }

    /// For changes that are visible "shortly": repeats `probe` while its result is wrong.  A failed
    /// system call is never excused.
    pub fn eventually(&self, probe: impl Fn() -> Result) -> Result {
        let deadline = Instant::now() + self.options.limit / 4;
        let mut pause = Duration::from_millis(2);
        loop {
            match probe() {
                Err(fault) if fault.errno.is_none() && Instant::now() < deadline => {
                    thread::sleep(pause);
                    pause = (pause * 2).min(Duration::from_millis(500));
                }
                result => return result,
            }
        }
    }
}

/// Runs `body` for all items at once, each in a thread.
pub fn in_parallel<I: Send, T: Send>(
    items: impl IntoIterator<Item = I>,
    body: impl Fn(I) -> T + Sync,
) -> Vec<T> {
    thread::scope(|scope| {
        let spawn = |item| scope.spawn(|| body(item));
        let threads: Vec<_> = items.into_iter().map(spawn).collect();
        threads
            .into_iter()
            .map(|thread| thread.join().unwrap())
            .collect()
    })
}

/// Repeats `background` for each item, in a thread and at least once, until `body` returns.
pub fn meanwhile<I: Send, T>(
    items: impl IntoIterator<Item = I>,
    background: impl Fn(&mut I) + Sync,
    body: impl FnOnce() -> T,
) -> T {
    let done = AtomicBool::new(false);
    thread::scope(|scope| {
        for mut item in items {
            let done = &done;
            let background = &background;
            scope.spawn(move || {
                loop {
                    background(&mut item);
                    if done.load(Ordering::Relaxed) {
                        break;
                    }
                }
            });
        }
        let result = body();
        done.store(true, Ordering::Relaxed);
        result
    })
}
