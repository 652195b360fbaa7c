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

//! What dfsctl tells raftd for the log of administrative commands.
//!
//! ```text
//! a control request     Login, the request -> its reply
//! a file command        Login, Begin -> Result ... End -> Result
//! ```
//!
//! A file command uses a connection of its own for this.  If that closes before End, the command
//! counts as interrupted.

use serde::{Deserialize, Serialize};

/// The most bytes that are logged of a login name, and of any other text.
pub const LOGIN_MAX: usize = 64;
pub const TEXT_MAX: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum AuditReq {
    /// The login name that the client claims.  Any user may send it, and it has no reply.
    Login(String),
    /// The command that is about to work through a file session.
    Begin { command: Audited, arguments: String },
    /// Its result, as text.
    End(String),
}

/// The commands that work through a file session, and change or copy the file system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Audited {
    Export,
    Import,
    Mirror,
    Put,
    Restore,
    Rm,
    Txn,
}

impl Audited {
    pub fn name(self) -> &'static str {
        match self {
            Audited::Export => "export",
            Audited::Import => "import",
            Audited::Mirror => "mirror",
            Audited::Put => "put",
            Audited::Restore => "snapshot restore",
            Audited::Rm => "rm",
            Audited::Txn => "txn",
        }
    }
}

/// Cuts `text` to `max` bytes by replacing its middle with dots.  The end of a message is its cause.
pub fn shorten(text: &str, max: usize) -> String {
    if text.len() <= max {
        return text.into();
    }
    let half = max.saturating_sub(3) / 2;
    let head = (0..=half).rev().find_map(|end| text.get(..end));
    let tail = (text.len() - half..=text.len()).find_map(|start| text.get(start..));
    [head, Some("..."), tail].into_iter().flatten().collect()
}

#[cfg(test)]
mod tests {
    use super::shorten;

    #[test]
    fn shortening_keeps_both_ends_and_whole_characters() {
        assert_eq!(shorten("abcdefg", 7), "abcdefg");
        assert_eq!(shorten("abcdefgh", 7), "ab...gh");
        assert_eq!(shorten(&"\u{e9}".repeat(9), 9), "\u{e9}...\u{e9}");
    }
}
