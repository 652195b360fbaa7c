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

//! Fuzzes one parser with seeded mutations of valid samples.  regress/fuzz/run has the usage.
//!
//! Inputs that the parser accepts are mutated further; there is no coverage feedback.  Each input
//! is written to a file before it runs, so that it survives any kind of crash.

#![forbid(unsafe_code)]

mod conf;
mod dns;
mod imsg;
mod input;
mod log;
mod log_image;
mod mutate;
mod peer;
mod script;
mod token;

// The included production modules look for these in the root of their crate.
use raftd::{store, util};
use script::output;

use mutate::{Mutator, Random};
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::{RecvTimeoutError, channel};
use std::time::{Duration, Instant};
use std::{env, process, thread};

pub struct Target {
    name: &'static str,
    /// The number of inputs in a default run.
    count: u64,
    /// Separates the lines, frames or records of an input.
    separator: &'static [u8],
    samples: fn() -> Vec<Vec<u8>>,
    /// Returns whether the parser has accepted the input.  Panics if it has misbehaved.
    check: fn(&[u8]) -> bool,
}

const TARGETS: &[Target] = &[
    conf::TARGET,
    dns::TARGET,
    imsg::TARGET,
    log::TARGET,
    peer::TARGET,
    script::TARGET,
    token::TARGET,
];

/// An input that takes this long counts as a hang.
const HANG: Duration = Duration::from_secs(60);
/// The most accepted inputs that are kept for further mutation.
const POOL_MAX: usize = 1024;

static INPUTS: AtomicU64 = AtomicU64::new(0);

fn variable(name: &str) -> Option<String> {
    env::var(name).ok().filter(|text| !text.is_empty())
}

fn number(name: &str) -> Option<u64> {
    let parse = |text: String| {
        text.parse()
            .unwrap_or_else(|_| fail(&format!("{name}: not a number")))
    };
    variable(name).map(parse)
}

fn fail(text: &str) -> ! {
    eprintln!("fuzz: {text}");
    process::exit(1)
}

fn fuzz(target: &Target) {
    let name = target.name;
    let seed = number("FUZZ_SEED").unwrap_or(1);
    let limit = number("FUZZ_SECONDS").map(Duration::from_secs);
    let samples = (target.samples)();
    let saved = File::create("input").expect("create input");
    let run = |input: &[u8]| {
        saved.write_all_at(input, 0).expect("write input");
        saved.set_len(input.len() as u64).expect("truncate input");
        INPUTS.fetch_add(1, Ordering::Relaxed);
        (target.check)(input)
    };
    let mut pool: Vec<_> = samples.iter().filter(|input| run(input)).cloned().collect();
    assert!(!pool.is_empty(), "no sample is accepted");

    let mut random = Random(seed);
    let mutator = Mutator::new(&samples, target.separator);
    let started = Instant::now();
    let mut count = 0;
    let mut accepted = 0;
    while limit.map_or(count < target.count, |limit| started.elapsed() < limit) {
        let source = *random.pick(&[&samples, &pool]);
        let mut input = random.pick(source).clone();
        mutator.mutate(&mut random, &mut input);
        count += 1;
        if !run(&input) {
            continue;
        }
        accepted += 1;
        // Long inputs are slow, so few of them are kept.
        if random.below(input.len() + 1) < 512 {
            if pool.len() >= POOL_MAX {
                pool.swap_remove(random.below(POOL_MAX));
            }
            pool.push(input);
        }
    }
    fs::remove_file("input").expect("remove input");
    let time = started.elapsed();
    println!("fuzz: {name}: seed {seed}: {count} inputs, {accepted} accepted, {time:.1?}");
    assert!(
        accepted >= count / 50,
        "too few inputs are accepted: has the format changed?"
    );
}

/// Runs `work` in a thread, and exits if it hangs or if any thread panics.
fn supervise(work: impl FnOnce() + Send + 'static) {
    std::panic::set_hook(Box::new(|panic| fail(&panic.to_string())));
    let (sender, done) = channel();
    thread::spawn(move || {
        work();
        sender.send(())
    });
    loop {
        let before = INPUTS.load(Ordering::Relaxed);
        match done.recv_timeout(HANG) {
            Ok(()) => return,
            Err(RecvTimeoutError::Disconnected) => process::exit(1),
            Err(_) if INPUTS.load(Ordering::Relaxed) == before => fail("the parser hangs"),
            Err(_) => {}
        }
    }
}

fn main() {
    let args: Vec<String> = env::args().skip(1).collect();
    let (scratch, name) = match &args[..] {
        [flag] if flag == "-l" => return TARGETS.iter().for_each(|t| println!("{}", t.name)),
        [scratch, name] => (scratch, name),
        _ => fail("usage: fuzz -l | fuzz scratch-directory target"),
    };
    let Some(target) = TARGETS.iter().find(|target| target.name == name) else {
        fail(&format!("{name}: no such target"));
    };
    let read = |path: String| fs::read(&path).unwrap_or_else(|e| fail(&format!("{path}: {e}")));
    let replay = variable("FUZZ_INPUT").map(read);
    env::set_current_dir(scratch).unwrap_or_else(|e| fail(&format!("{scratch}: {e}")));
    supervise(move || match replay.map(|input| (target.check)(&input)) {
        Some(true) => println!("fuzz: {}: input accepted", target.name),
        Some(false) => println!("fuzz: {}: input rejected", target.name),
        None => fuzz(target),
    });
}
