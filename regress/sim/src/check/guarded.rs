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

//! The files that a lock or the grant of a service guards: once a rival has that, no change of an
//! earlier holder takes effect, and the rival sees all changes that have.
//!
//! Each change adds a mark of its own, removes a mark, or does both.  No other change removes the
//! same mark.  So the marks that a holder reads after its grant tell which changes preceded it.

use super::Moment;
use std::collections::BTreeSet;

/// A record in a file, a byte at an offset, or a name.
pub type Mark = u32;

pub struct Change {
    /// The client and the request, for the report.
    pub text: String,
    /// The log index at which its lock was granted.
    pub grant: u64,
    pub start: Moment,
    pub adds: Option<Mark>,
    pub removes: Option<Mark>,
    /// Whether it took effect, if its result tells that.
    pub is_done: Option<bool>,
}

/// The marks that a holder has read before its first change.
pub struct View {
    pub client: String,
    /// The log index at which its lock was granted.
    pub grant: u64,
    pub end: Moment,
    pub marks: BTreeSet<Mark>,
}

/// `last` has the marks after all changes have ended.
pub fn check(changes: &[Change], views: &[View], last: &BTreeSet<Mark>) -> Result<(), String> {
    for change in changes {
        let Change { text, start, .. } = change;
        let removal = changes
            .iter()
            .find(|other| other.removes.is_some() && other.removes == change.adds);
        let was_seen = |mark| views.iter().any(|view| view.marks.contains(&mark));
        let is_done = match (change.adds, change.removes) {
            (Some(mark), _) => last.contains(&mark) || was_seen(mark),
            (None, mark) => mark.is_some_and(|mark| !last.contains(&mark)),
        };
        if change.is_done == Some(!is_done) {
            let problem = if is_done { "failed" } else { "succeeded" };
            return Err(format!(
                "the files contradict a change that {problem}\n    {start} {text}"
            ));
        }
        for view in views.iter().filter(|view| view.grant > change.grant) {
            let may_be_removed = removal.is_some_and(|removal| removal.start < view.end);
            let lacks = |mark| !view.marks.contains(&mark) && !may_be_removed;
            let has = |mark| view.marks.contains(&mark);
            if is_done && (change.adds.is_some_and(lacks) || change.removes.is_some_and(has)) {
                return Err(format!(
                    "a change of an earlier holder took effect after the next grant\n    \
                     {start} {text}, granted at index {}\n    \
                     {} {}: read without it, granted at index {}",
                    change.grant, view.end, view.client, view.grant
                ));
            }
        }
    }
    Ok(())
}
