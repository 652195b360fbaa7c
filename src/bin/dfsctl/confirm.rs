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

//! What -I adds: advice, and the question before a command destroys something.
//!
//! A terminal does not prove that a person is there: sudo and ssh -t give one to scripts too.  So
//! without -I nothing is asked, and a command that succeeds leaves its advice in the audit log.

use crate::audit;
use crate::files::report::{Failure, Outcome};
use crate::flags::Flags;
use crate::output::show_progress;
use common::log::{Priority, logit};
use common::text::escape;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Write};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

/// The most bytes that are read as an answer.  A terminal delivers no longer line.
const ANSWER_MAX: u64 = 4096;

/// Set if the command asks.  Standard input cannot give the answer, because it may be an archive.
static TERMINAL: OnceLock<io::Result<File>> = OnceLock::new();
/// The advice that has not been printed.  None if it is printed at once.
static DEFERRED: Mutex<Option<Vec<String>>> = Mutex::new(Some(Vec::new()));

fn deferred() -> MutexGuard<'static, Option<Vec<String>>> {
    DEFERRED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Applies -I and -y: prints advice at once, and opens the terminal if questions will be asked.
/// Call it before pledge(2) and before dropping privileges, which prevent opening the terminal.
pub fn init(flags: Flags) {
    if flags.is_interactive {
        print_advice();
    }
    if flags.is_interactive && !flags.is_confirmed {
        TERMINAL.get_or_init(|| File::options().read(true).write(true).open("/dev/tty"));
    }
}

/// Warns of something that is no failure.  Without -I, it is printed only if the command fails.
pub fn advise(text: String) {
    audit::note(&text);
    match deferred().as_mut() {
        Some(deferred) => deferred.push(text),
        None => print(text),
    }
}

/// Prints the deferred advice, and stops deferring.
pub fn print_advice() {
    deferred().take().into_iter().flatten().for_each(print);
}

fn print(advice: String) {
    show_progress("");
    logit(Priority::Err, format_args!("dfsctl: {advice}"));
}

/// Whether `confirm_loss` would ask.
pub fn will_ask() -> bool {
    TERMINAL.get().is_some()
}

/// Announces a destructive step, which `what` describes, and notes it for the audit log.  With -I
/// and without -y, it fails unless the user agrees.  The wait has no limit, so the caller must have
/// no watchdog and no idle control connection.
pub fn confirm_loss(what: &str) -> Outcome {
    audit::note(what);
    let cause = match TERMINAL.get() {
        None => return Ok(()),
        Some(Ok(terminal)) if ask(terminal, &escape(what)).unwrap_or(false) => return Ok(()),
        Some(Ok(_)) => "not confirmed: nothing has changed",
        Some(Err(_)) => "-I: no terminal to ask on: nothing has changed: add -y to go ahead",
    };
    Err(Failure::error(cause))
}

/// Prints `notice` and a question on the terminal, and returns whether the answer is yes.
fn ask(mut terminal: &File, notice: &str) -> io::Result<bool> {
    show_progress("");
    terminal.write_all(format!("dfsctl: {notice}\nContinue? [y/N] ").as_bytes())?;
    let mut line = Vec::new();
    // Byte by byte, so that the following lines are left to the shell in any mode of the terminal.
    BufReader::with_capacity(1, terminal.take(ANSWER_MAX)).read_until(b'\n', &mut line)?;
    if !line.ends_with(b"\n") {
        terminal.write_all(b"\n")?;
        return Ok(false);
    }
    line.make_ascii_lowercase();
    Ok(matches!(line.trim_ascii(), b"y" | b"yes"))
}
