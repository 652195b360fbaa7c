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

//! What the file commands write to stderr: failures, which have an exit status, and progress.

use crate::output::{show_progress, size};
use common::log::reason;
use common::log_warnx;
use std::fmt::Display;
use std::process::ExitCode;
use std::time::{Duration, Instant};

/// The least time between two progress lines, and before the first.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(200);

pub type Outcome<T = ()> = Result<T, Failure>;

#[derive(Debug, PartialEq, Eq)]
pub enum Failure {
    /// The arguments do not match the synopsis.
    Usage,
    /// Nothing has changed.
    Error(String),
    /// Nothing has changed, because a condition does not hold; or a copy has listed losses.
    Condition(String),
    /// The transaction may have been committed, or may be later.
    Unknown(String),
}

impl Failure {
    pub fn error(text: impl Display) -> Failure {
        Failure::Error(reason(&text))
    }

    /// Puts `object` before the message.
    pub fn at(mut self, object: impl Display) -> Failure {
        if let Failure::Error(text) | Failure::Condition(text) | Failure::Unknown(text) = &mut self
        {
            *text = format!("{object}: {text}");
        }
        self
    }

    /// Marks an error that has occurred after the transaction was sent.
    pub fn in_doubt(self) -> Failure {
        match self {
            Failure::Error(text) => {
                Failure::Unknown(format!("{text}: unknown whether the change was committed"))
            }
            other => other,
        }
    }

    /// Prints the message, and returns the exit status.
    pub fn report(self, synopsis: &str) -> ExitCode {
        let (text, status) = match self {
            Failure::Usage => {
                eprintln!("usage: dfsctl {synopsis}");
                return ExitCode::FAILURE;
            }
            Failure::Error(text) => (text, 1),
            Failure::Condition(text) => (text, 2),
            Failure::Unknown(text) => (text, 3),
        };
        log_warnx!("dfsctl: {text}");
        ExitCode::from(status)
    }
}

/// The progress line of one transfer or removal.  It is erased when this is dropped.
pub struct Progress {
    name: String,
    total: Option<u64>,
    started: Instant,
    shown: Option<Instant>,
}

impl Progress {
    /// `name` must be printable.  `total` is the size in bytes, if that is known.
    pub fn new(name: impl Display, total: Option<u64>) -> Progress {
        Progress {
            name: name.to_string(),
            total,
            started: Instant::now(),
            shown: None,
        }
    }

    /// Shows that `bytes` have been transferred in all, at most once per `PROGRESS_INTERVAL`.
    pub fn update(&mut self, bytes: u64) {
        if !self.begin_line() {
            return;
        }
        let rate = size((bytes as f64 / self.started.elapsed().as_secs_f64()) as u64);
        let total = self.total.map(|total| format!(" of {}", size(total)));
        let name = &self.name;
        let total = total.unwrap_or_default();
        show_progress(&format!("{name}: {}{total}, {rate}/s", size(bytes)));
    }

    /// Like `update`, for the number of directory entries that have been removed.
    pub fn update_removed(&mut self, entries: u64) {
        if self.begin_line() {
            let rate = entries as f64 / self.started.elapsed().as_secs_f64();
            show_progress(&format!("{}: {entries} removed, {rate:.0}/s", self.name));
        }
    }

    /// Returns whether a line is due, and then counts it as shown.
    fn begin_line(&mut self) -> bool {
        let is_due = self.shown.unwrap_or(self.started).elapsed() >= PROGRESS_INTERVAL;
        if is_due {
            self.shown = Some(Instant::now());
        }
        is_due
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        if self.shown.is_some() {
            show_progress("");
        }
    }
}
