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

//! How far the log has been applied: the last entry and the membership as of that entry.

use super::types::{Entry, EntryPayload, LogId, StoredMembership};
use crate::meta::{self, MetaError, View};

/// The last entry that was applied or checkpointed, and the membership as of that entry.
#[derive(Clone, Debug, Default)]
pub struct Position {
    pub last_applied: Option<LogId>,
    pub membership: StoredMembership,
}

/// The index of the last entry that is applied in this view.
pub fn last_applied(v: &View<'_>) -> Result<u64, MetaError> {
    let id: Option<LogId> = v.load(meta::LAST_APPLIED, "last applied")?;
    Ok(id.map_or(0, |id| id.index))
}

impl Position {
    /// Loads the position of the last checkpoint.
    pub(super) fn load(meta: &meta::Meta) -> Result<Position, MetaError> {
        let mut position = Position::default();
        if let Some(value) = meta.get_checkpointed(meta::LAST_APPLIED)? {
            position.last_applied = Some(meta::decode(&value, "last applied")?);
        }
        if let Some(value) = meta.get_checkpointed(meta::MEMBERSHIP)? {
            position.membership = meta::decode(&value, "membership")?;
        }
        Ok(position)
    }

    pub fn index(&self) -> Option<u64> {
        self.last_applied.as_ref().map(|id| id.index)
    }

    /// Advances the position over `entry`.
    pub(super) fn follow(&mut self, entry: Entry) {
        self.last_applied = Some(entry.log_id);
        if let EntryPayload::Membership(membership) = entry.payload {
            self.membership = StoredMembership::new(Some(entry.log_id), membership);
        }
    }

    pub(super) fn next_index(&self) -> u64 {
        self.index().map_or(0, |index| index + 1)
    }
}
