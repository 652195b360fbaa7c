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

//! What an import cannot restore.  It goes on, and then exits with 2.
//!
//! The tar of macOS adds attributes to almost every archive, and they mean nothing on another
//! system.  Leaving those out causes only a warning.

use super::path::label;
use std::collections::BTreeMap;

pub const MACOS_FLAGS: &str = "file flags of macOS were left out";
pub const MACOS_XATTRS: &str = "extended attributes of macOS were left out";
pub const FOREIGN_XATTRS: &str = "extended attributes with unsupported names were left out";

#[derive(Default)]
pub struct Omissions {
    /// Each kind that concerns members, with the number of its cases and the first one.
    kinds: BTreeMap<&'static str, (u64, String)>,
    /// The sentences about the archive as a whole.
    pub general: Vec<String>,
}

impl Omissions {
    /// Records that `what` has happened to the member `path`.
    pub fn add(&mut self, what: &'static str, path: &[u8]) {
        self.kinds.entry(what).or_insert_with(|| (0, label(path))).0 += 1;
    }

    /// One sentence for each kind of omission that changes the exit status, and then the general
    /// ones.
    pub fn sentences(&self) -> impl Iterator<Item = String> + '_ {
        self.describe(false).chain(self.general.clone())
    }

    /// One sentence for each kind of omission that does not change the exit status.
    pub fn warnings(&self) -> impl Iterator<Item = String> + '_ {
        self.describe(true)
    }

    /// The harmless kinds or the others, each with its count and first path.
    fn describe(&self, is_harmless: bool) -> impl Iterator<Item = String> + '_ {
        let all = self.kinds.iter();
        all.filter(move |(what, _)| self.is_harmless(what) == is_harmless)
            .map(|(what, (count, first))| format!("{what} ({count}, first at {first})"))
    }

    fn is_harmless(&self, what: &str) -> bool {
        match what {
            MACOS_FLAGS | MACOS_XATTRS => true,
            // Applications on macOS name their attributes as they like, such as com.dropbox.attrs.
            FOREIGN_XATTRS => self.kinds.contains_key(MACOS_XATTRS),
            _ => false,
        }
    }
}
