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

//! Mutual exclusion and the order of fencing tokens, for the grants of one lock.

use super::Moment;
use common::lock::LockKind;
use std::fmt;

pub struct Grant {
    pub client: String,
    pub kind: LockKind,
    /// Only dfsctl lock gets a fencing token.
    pub token: Option<u64>,
    /// When the reply arrived.
    pub granted: Moment,
    /// The last time at which the client was entitled to rely on the lock.
    pub confirmed: Moment,
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let client = &self.client;
        let kind = self.kind.name();
        write!(f, "{} to {} {client}: {kind}", self.granted, self.confirmed)?;
        self.token
            .map_or(Ok(()), |token| write!(f, ", token {token}"))
    }
}

pub fn check(grants: &[Grant]) -> Result<(), String> {
    for first in grants {
        for second in grants
            .iter()
            .filter(|second| first.granted < second.granted)
        {
            let conflict = [first.kind, second.kind].contains(&LockKind::Exclusive);
            let problem = match first.token.zip(second.token) {
                _ if conflict && second.granted < first.confirmed => "two holders",
                Some((first, second)) if first >= second => "fencing token does not rise",
                _ => continue,
            };
            return Err(format!("{problem}\n    {first}\n    {second}"));
        }
    }
    Ok(())
}
