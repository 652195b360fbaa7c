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

//! The output of one run.  The trace goes to stderr if it was requested, and the result to stdout:
//!
//! | line                  | meaning                                       |
//! | --------------------- | --------------------------------------------- |
//! | `count NUMBER NAME`   | how often a fault or a path was reached       |
//! | `millis NUMBER`       | the simulated time                            |
//! | `hash HEX`            | of the trace and of all random draws          |
//! | `failure TEXT`        | only after a failure; continues to the end    |

use crate::intercept::{direct, terminate};
use crate::{random, time};
use std::collections::BTreeMap;
use std::fmt::{Arguments, Write};
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::{Write as _, stderr};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::sync::{Mutex, OnceLock};

/// Names the running thread.
type Caller = fn() -> String;

static COUNTS: Mutex<BTreeMap<String, u64>> = Mutex::new(BTreeMap::new());
static HASH: AtomicU64 = AtomicU64::new(0);
/// A duplicate of stderr, because raftd holds the lock of the original while it logs.
static TRACE: OnceLock<(File, Caller)> = OnceLock::new();

/// Adds a line to the trace.  It must not contain addresses or anything else that varies.
macro_rules! trace {
    ($($arg:tt)+) => { $crate::report::trace(format_args!($($arg)+)) };
}

/// Ends the run as failed.
macro_rules! fail {
    ($($arg:tt)+) => { $crate::report::finish(Some(format!($($arg)+))) };
}

pub fn print_trace(caller: Caller) {
    let file = stderr().as_fd().try_clone_to_owned().expect("dup");
    TRACE.get_or_init(|| (file.into(), caller));
}

pub fn trace(text: Arguments<'_>) {
    let text = text.to_string();
    let now = time::now();
    let mut hasher = DefaultHasher::new();
    (HASH.load(Relaxed), now, &text).hash(&mut hasher);
    HASH.store(hasher.finish(), Relaxed);
    if let Some((file, caller)) = TRACE.get() {
        let line = format!("{:10.6} {:<16} {text}\n", now.as_secs_f64(), caller());
        let _ = direct(|| { file }.write_all(line.as_bytes()));
    }
}

pub fn count(name: &str) {
    add(name, 1);
}

pub fn add(name: &str, times: u64) {
    *COUNTS.lock().unwrap().entry(name.into()).or_default() += times;
}

pub fn counted(name: &str) -> u64 {
    COUNTS.lock().unwrap().get(name).copied().unwrap_or(0)
}

/// Prints the result, and ends the process.
pub fn finish(failure: Option<String>) -> ! {
    let mut out = String::new();
    for (name, times) in COUNTS.lock().unwrap().iter() {
        let _ = writeln!(out, "count {times} {name}");
    }
    let _ = writeln!(out, "millis {}", time::now().as_millis());
    let _ = writeln!(out, "hash {:016x}", HASH.load(Relaxed) ^ random::next());
    if let Some(text) = &failure {
        let _ = writeln!(out, "failure {text}");
    }
    direct(|| print!("{out}"));
    terminate(i32::from(failure.is_some()))
}
