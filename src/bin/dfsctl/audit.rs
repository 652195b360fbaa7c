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

//! Has raftd log the commands that work through a file session, where it sees only single
//! operations.  common/src/ctl/audit.rs has the protocol.  A failure here never stops a command.

use crate::client::{self, Connection, Reply};
use crate::files::quote::for_shell;
use crate::files::report::{Failure, Outcome};
use common::ctl::audit::{AuditReq, Audited, LOGIN_MAX, TEXT_MAX, shorten};
use common::ctl::{CtlReq, CtlResult};
use common::getopt::shell_word;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

/// How long to wait until raftd has logged a line.
const LIMIT: Duration = Duration::from_secs(2);

/// What the command has said about its changes.
static NOTE: Mutex<Option<String>> = Mutex::new(None);

/// Queues a message that tells raftd the user's login name for its audit log, if the environment
/// has one.  An error is ignored, because logging must never stop a command.
pub fn claim_login(connection: &mut Connection) {
    let variables = ["SUDO_USER", "DOAS_USER", "LOGNAME"].into_iter();
    let mut names = variables.filter_map(std::env::var_os);
    if let Some(name) = names.find(|name| !name.is_empty()) {
        let login = AuditReq::Login(shorten(&name.to_string_lossy(), LOGIN_MAX));
        let _ = connection.compose(&CtlReq::Audit(login), 0, None, &[]);
    }
}

/// Adds `text` to the result that is logged.
pub fn note(text: &str) {
    let mut note = NOTE.lock().unwrap_or_else(PoisonError::into_inner);
    let earlier = note.take().map_or(String::new(), |note| note + "; ");
    *note = Some(shorten(&(earlier + text), TEXT_MAX / 2));
}

/// A command whose beginning is logged.
pub struct Entry(Connection);

impl Entry {
    /// Has raftd log that `command` begins with the arguments `words`.  Returns None if raftd will
    /// not log the result.  The command reports an absent raftd itself.
    pub fn begin(socket: &Path, command: Audited, words: &[OsString]) -> Option<Entry> {
        // raftd escapes control characters, but takes only UTF-8.
        let quote = |word: &OsString| match word.to_str() {
            Some(text) => shell_word(text),
            None => for_shell(word.as_bytes()),
        };
        let words = words.iter().map(quote);
        let arguments = shorten(&Vec::from_iter(words).join(" "), TEXT_MAX);
        let mut connection = client::connect(socket).ok()?;
        claim_login(&mut connection);
        let begin = CtlReq::Audit(AuditReq::Begin { command, arguments });
        match client::request_within(&mut connection, &begin, LIMIT) {
            // A slow raftd logs both lines later.
            Some(Reply::Result(CtlResult::Ok)) | None => Some(Entry(connection)),
            Some(_) => None,
        }
    }

    /// Has raftd log the result of the command, with the text that `note` has collected.  A failure
    /// to log is ignored.
    pub fn end(mut self, outcome: &Outcome) {
        let result = match outcome {
            Ok(()) => "ok".into(),
            Err(Failure::Usage) => "failed: invalid arguments".into(),
            Err(Failure::Error(text)) => format!("failed: {text}"),
            Err(Failure::Condition(text)) => format!("exit status 2: {text}"),
            Err(Failure::Unknown(text)) => format!("exit status 3: {text}"),
        };
        let mut result = shorten(&result, TEXT_MAX / 2 - " ()".len());
        let note = NOTE.lock().unwrap_or_else(PoisonError::into_inner).take();
        result.extend(note.map(|note| format!(" ({note})")));
        client::request_within(&mut self.0, &CtlReq::Audit(AuditReq::End(result)), LIMIT);
    }
}
