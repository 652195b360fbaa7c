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

//! The lines of results, and the watchdog that names a check that hangs.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

pub enum Verdict {
    Passed,
    Failed(String),
    Skipped(String),
}

/// What a running check is doing, and since when.
pub struct Progress {
    name: String,
    step: Mutex<(String, Instant)>,
}

impl Progress {
    pub fn step(&self, step: String) {
        *self.step.lock().unwrap() = (step, Instant::now());
    }

    pub fn tick(&self) {
        self.step.lock().unwrap().1 = Instant::now();
    }
}

#[derive(Default)]
struct State {
    running: Vec<Arc<Progress>>,
    passed: usize,
    failed: usize,
    skipped: usize,
}

impl State {
    fn print(&mut self, name: &str, verdict: Verdict) {
        let (count, text) = match verdict {
            Verdict::Passed => (&mut self.passed, "ok".into()),
            Verdict::Failed(why) => (&mut self.failed, format!("FAILED: {why}")),
            Verdict::Skipped(why) => (&mut self.skipped, format!("skipped: {why}")),
        };
        *count += 1;
        println!("{name:<28}{text}");
    }

    fn summarize(&self) {
        println!(
            "{} passed, {} failed, {} skipped",
            self.passed, self.failed, self.skipped
        );
    }
}

#[derive(Default)]
pub struct Report(Mutex<State>);

impl Report {
    pub fn begin(&self, name: &str) -> Arc<Progress> {
        let step = Mutex::new(("start".into(), Instant::now()));
        let progress = Arc::new(Progress {
            name: name.into(),
            step,
        });
        self.0.lock().unwrap().running.push(progress.clone());
        progress
    }

    /// Without a verdict, no line is printed.
    pub fn end(&self, progress: &Arc<Progress>, verdict: Option<Verdict>) {
        let mut state = self.0.lock().unwrap();
        state.running.retain(|other| !Arc::ptr_eq(other, progress));
        if let Some(verdict) = verdict {
            state.print(&progress.name, verdict);
        }
    }

    /// Prints the last line, and returns whether nothing has failed.
    pub fn summarize(&self) -> bool {
        let state = self.0.lock().unwrap();
        state.summarize();
        state.failed == 0
    }

    /// Ends the process when a check hangs, because a thread cannot be taken out of a system call.
    /// Never touches a mount, so `top` stays.
    pub fn watch(&self, limit: Duration, top: &Path, before_exit: impl Fn()) -> ! {
        loop {
            std::thread::sleep(Duration::from_millis(500));
            let mut state = self.0.lock().unwrap();
            let mut hangs = false;
            for progress in state.running.clone() {
                let (step, since) = progress.step.lock().unwrap().clone();
                if since.elapsed() > limit {
                    let why = format!("no progress for {} s: {step}", limit.as_secs());
                    state.print(&progress.name, Verdict::Failed(why));
                    hangs = true;
                }
            }
            if hangs {
                eprintln!("conform: giving up; {} is not removed", top.display());
                state.summarize();
                before_exit();
                std::process::exit(1);
            }
        }
    }
}
