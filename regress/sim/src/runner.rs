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

//! Runs each seed in a process of its own, $JOBS at a time, and sums up what they print.

use crate::scenario::named;
use std::collections::BTreeMap;
use std::ops::Range;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use std::{env, fs, thread};

/// The scenario that draws everything from the seed.
pub const RANDOM: &str = "random";

#[derive(Default)]
struct Run {
    counts: Vec<(String, u64)>,
    simulated: Duration,
    real: Duration,
    hash: String,
    failure: Option<String>,
}

#[derive(Default)]
struct Totals {
    passed: u64,
    failed: u64,
    simulated: Duration,
    real: Duration,
    /// In how many runs, and how often in all.
    counts: BTreeMap<String, (u64, u64)>,
}

fn child(mode: &str, seed: u64, scenario: &str) -> Run {
    let dir = format!("/dev/shm/dfsd-sim.{}.{seed}", std::process::id());
    fs::create_dir(&dir).expect(&dir);
    let began = Instant::now();
    // This path still names the same program after a rebuild.
    let output = Command::new("/proc/self/exe")
        .args([mode, &seed.to_string(), scenario])
        .current_dir(&dir)
        .env_clear()
        .stderr(Stdio::inherit())
        .output()
        .expect("exec");
    let mut run = Run {
        real: began.elapsed(),
        ..Run::default()
    };
    fs::remove_dir_all(&dir).expect(&dir);
    let text = String::from_utf8_lossy(&output.stdout);
    let (lines, failure) = text.split_once("\nfailure ").unwrap_or((&text, ""));
    for line in lines.lines() {
        match line.splitn(3, ' ').collect::<Vec<_>>()[..] {
            ["count", times, name] => run.counts.push((name.into(), times.parse().expect(line))),
            ["millis", millis] => {
                run.simulated = Duration::from_millis(millis.parse().expect(line))
            }
            ["hash", hash] => run.hash = hash.into(),
            _ => panic!("seed {seed}: unexpected output: {line}"),
        }
    }
    if !failure.is_empty() {
        run.failure = Some(failure.trim_end().into());
    } else if !output.status.success() || run.hash.is_empty() {
        run.failure = Some(format!("no result: {}", output.status));
    }
    run
}

/// Prints the first line of each failure, and a summary under `title`.
fn each_seed(title: &str, seeds: Range<u64>, run: impl Fn(u64) -> Run + Sync) -> Totals {
    let cpus = thread::available_parallelism().map_or(1, |cpus| cpus.get());
    let jobs = env::var("JOBS").ok().and_then(|jobs| jobs.parse().ok());
    let seeds = Mutex::new(seeds);
    let totals = Mutex::new(Totals::default());
    let work = || {
        for seed in std::iter::from_fn(|| seeds.lock().unwrap().next()) {
            let run = run(seed);
            if let Some(line) = run.failure.as_ref().and_then(|text| text.lines().next()) {
                println!("FAILED: {title}: seed {seed}: {line}");
            }
            totals.lock().unwrap().add(run);
        }
    };
    thread::scope(|scope| (0..jobs.unwrap_or(cpus).max(1)).for_each(|_| drop(scope.spawn(work))));
    let totals = totals.into_inner().unwrap();
    let simulated = totals.simulated.as_secs_f64();
    let real = totals.real.as_secs_f64();
    println!(
        "{title}: {} seeds clean, {} not; {simulated:.0} s simulated, {:.0} per second of a job",
        totals.passed,
        totals.failed,
        simulated / real
    );
    totals
}

impl Totals {
    fn add(&mut self, run: Run) {
        self.passed += u64::from(run.failure.is_none());
        self.failed += u64::from(run.failure.is_some());
        self.simulated += run.simulated;
        self.real += run.real;
        for (name, times) in run.counts {
            let count = self.counts.entry(name).or_default();
            *count = (count.0 + times.min(1), count.1 + times);
        }
    }
}

pub fn run(seeds: Range<u64>, scenario: &str) -> bool {
    let totals = each_seed(scenario, seeds, |seed| child("child", seed, scenario));
    println!("{:>8} {:>10}  reached", "seeds", "times");
    for (name, (seeds, times)) in &totals.counts {
        println!("{seeds:8} {times:10}  {name}");
    }
    totals.failed == 0
}

pub fn twice(seeds: Range<u64>) -> bool {
    let totals = each_seed("twice", seeds, |seed| {
        let [mut run, again] = [(); 2].map(|()| child("child", seed, RANDOM));
        if run.hash != again.hash {
            run.failure = Some("nondeterminism: two runs gave different traces".into());
        }
        run
    });
    totals.failed == 0
}

pub fn named(seeds: Range<u64>) -> bool {
    let failed = |name| each_seed(name, seeds.clone(), |seed| child("child", seed, name)).failed;
    let names = named::all().into_iter().map(|(name, _)| name);
    names.map(failed).sum::<u64>() == 0
}

pub fn trace(seed: u64, scenario: &str) -> bool {
    let run = child("tracing-child", seed, scenario);
    match &run.failure {
        Some(text) => println!("FAILED: {scenario}: seed {seed}: {text}"),
        None => println!("{scenario}: seed {seed}: clean, trace {}", run.hash),
    }
    run.failure.is_none()
}
