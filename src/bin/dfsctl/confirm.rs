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

//! The notice that a command gives before it destroys something, and the question that follows.
//!
//! Only a typed command asks: one that leads the foreground process group of its terminal.  The
//! answer comes from that terminal, because standard input may be an archive.  The wait has no
//! limit, so the caller must have no watchdog and no idle control connection meanwhile.

use crate::files::report::{Failure, Outcome};
use crate::output::show_progress;
use common::sys::terminal;
use common::text::escape;
use std::fs::File;
use std::io::{self, BufRead, BufReader, IsTerminal, Read, Write};
use std::sync::{Mutex, MutexGuard, PoisonError};

const QUESTION: &str = "Continue? [y/N] ";
/// The most bytes that are read as an answer.  A terminal delivers no longer line.
const ANSWER_MAX: u64 = 4096;

/// The terminal on which to ask.  None in a script, and once the user has agreed.
static TERMINAL: Mutex<Option<File>> = Mutex::new(None);

fn terminal() -> MutexGuard<'static, Option<File>> {
    TERMINAL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Makes `destroy` ask if the command was typed.  Call it before pledge(2) and before dropping
/// privileges, either of which would prevent opening the terminal.
pub fn enable() {
    *terminal() = terminal::open_as_foreground_leader();
}

/// Whether `destroy` would ask.
pub fn will_ask() -> bool {
    terminal().is_some()
}

/// Prints `what`, which says what the command is about to destroy and how much.  A typed command
/// then asks, once in its life, and fails unless the answer is yes.
pub fn destroy(what: &str) -> Outcome {
    let notice = format!("dfsctl: {}\n", escape(what));
    crate::audit::note(what);
    show_progress("");
    // A closed stderr must not stop a rescue.
    let _ = io::stderr().write_all(notice.as_bytes());
    let mut terminal = terminal();
    if let Some(terminal) = terminal.as_ref() {
        let is_shown = io::stderr().is_terminal();
        if !ask(terminal, if is_shown { "" } else { &notice }).unwrap_or(false) {
            return Err(Failure::error("not confirmed: nothing has changed"));
        }
    }
    *terminal = None;
    Ok(())
}

fn ask(mut terminal: &File, notice: &str) -> io::Result<bool> {
    terminal.write_all(format!("{notice}{QUESTION}").as_bytes())?;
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
