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

//! The audit log: each administrative command, with its user and its result.
//!
//! ```text
//! audit: uid 0 (root), claimed login "anna": snapshot drop old: ok
//!        ---------------------------------  -----------------  --
//!        user                               command            result
//! ```
//!
//! The user ID is from the kernel, and the login name from the client.  Only refusals for lack of
//! privilege are rate-limited, because any user of the socket can cause them.

use common::conf::Conf;
use common::ctl::audit::{LOGIN_MAX, TEXT_MAX, shorten};
use common::ctl::{CtlRep, CtlReq, CtlResult};
use common::log::{Priority, logit};
use common::log_info;
use common::text::escape;
use std::fmt;

/// No join token has fewer hexadecimal digits.
const TOKEN_MIN: usize = 80;

/// The user of a control connection.
pub struct User {
    pub uid: u32,
    pub login: Option<String>,
}

impl fmt::Display for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.uid {
            0 => f.write_str("uid 0 (root)")?,
            uid => write!(f, "uid {uid}")?,
        }
        match &self.login {
            Some(login) => write!(f, ", claimed login {:?}", shorten(login, LOGIN_MAX)),
            None => Ok(()),
        }
    }
}

/// A command in progress.  If it is dropped without a result, it is logged as interrupted.
pub struct Entry {
    /// The user and the command.  None if there is nothing to log, or nothing more.
    subject: Option<String>,
}

impl Entry {
    /// An entry that logs nothing unless `req` is an administrative command.
    pub fn new(user: &User, req: &CtlReq, conf: &Conf) -> Entry {
        let audit = req.describe(Some(conf)).audit;
        let subject = audit.map(|(name, arguments)| {
            if arguments.is_empty() {
                format!("{user}: {name}")
            } else {
                format!("{user}: {name} {}", loggable(&arguments))
            }
        });
        Entry { subject }
    }

    /// Logs that the command has started.  This is for one that runs for long, or that raftd may
    /// not outlive.
    pub fn log_start(&self) {
        self.log("started");
    }

    /// Logs the command with its `result`, so that the drop does not log it as interrupted.
    pub fn finish(mut self, result: &str) {
        self.log(result);
        self.subject = None;
    }

    /// Logs the command with the result that `reply` reports.  Call it before sending `reply`, so
    /// that the line exists when the command returns.
    pub fn finish_with(self, reply: &CtlRep) {
        self.finish(&match reply {
            CtlRep::Error(text) => format!("failed: {text}"),
            CtlRep::Result(CtlResult::Failed) => "failed".into(),
            CtlRep::Result(result) if *result != CtlResult::Ok => format!("failed: {result}"),
            _ => "ok".into(),
        });
    }

    fn log(&self, result: &str) {
        if let Some(subject) = &self.subject {
            let result = loggable(result);
            logit(Priority::Info, format_args!("audit: {subject}: {result}"));
        }
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.log("interrupted");
    }
}

/// Logs that user `uid` was refused `req`, which needs root.  The line has no text that the user
/// has supplied: varying that would evade the rate limit of the log.
pub fn log_refusal(uid: u32, req: &CtlReq) {
    if let Some((name, _)) = req.describe(None).audit {
        let cause = CtlResult::Permission;
        log_info!("audit: uid {uid}: {name}: refused: {cause}");
    }
}

/// Escapes and shortens `text`, and hides any token that was typed in the wrong place.
fn loggable(text: &str) -> String {
    let mut hidden = String::new();
    for part in text.split_inclusive(|c: char| !c.is_ascii_hexdigit()) {
        let rest = part.trim_start_matches(|c: char| c.is_ascii_hexdigit());
        if part.len() - rest.len() >= TOKEN_MIN {
            hidden.extend(["[hidden]", rest]);
        } else {
            hidden += part;
        }
    }
    shorten(&escape(&hidden), TEXT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logged_text_is_one_short_line_without_tokens() {
        let token = "0a".repeat(45);
        let checksum = "0a".repeat(32);
        let text = format!("{token}: /{checksum}\n{token}");
        assert_eq!(loggable(&text), format!("[hidden]: /{checksum}\\n[hidden]"));
        assert!(loggable(&"\u{1b}".repeat(5000)).len() <= TEXT_MAX);
    }
}
