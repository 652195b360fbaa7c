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

//! Decides whether write(2) returns before the write is applied.
//!
//! An early return is faster, but an error can then reach the program only through a later
//! write(2), fsync(2) or close(2).
//!
//! fused and raftd each ask `WriteFacts::returns`, and leave false what they cannot know.  The
//! first of these events answers the kernel:
//!
//! 1. fused gets `AtOnce`.  The facts that only raftd knows cannot delay such a write.
//! 2. raftd gets `WhenQueued`, and sends `Accepted`.
//! 3. raftd sends its final reply.  That follows the apply, unless raftd has predicted the result
//!    of a write that needs no backing file.

/// The moment at which write(2) returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Returns {
    /// As soon as fused has passed the write on.
    AtOnce,
    /// When raftd has queued the write, behind the earlier ones.
    WhenQueued,
    /// When the write is committed, and applied on this node.
    WhenApplied,
}

/// What fused or raftd knows about one write.
#[derive(Clone, Copy, Debug, Default)]
pub struct WriteFacts {
    /// The request has `sync`, as for O_SYNC or the writeback of a mapping.
    pub sync: bool,
    /// Only apply decides the offset of an append.
    pub append: bool,
    /// The mount has `async append`.
    pub async_append: bool,
    /// The write uses the bulk channel, where a later request could overtake it.
    pub on_bulk: bool,
    /// Known to raftd: the write is large, so fused sends no further one until it is `Accepted`.
    pub is_large: bool,
    /// The write begins below the end of its file while a snapshot exists, so it may need a copy.
    pub overwrites: bool,
    /// The file system or some quota is nearly full.
    pub any_space_low: bool,
    /// Known to fused: too many bytes on the control channel are not applied yet.
    pub control_full: bool,
    /// Known to raftd: the file system, or the quota of this file, is nearly full.
    pub own_space_low: bool,
    /// Known to raftd: the write needs a copy for a snapshot.  That may fail for lack of space, and
    /// takes too long to queue many.
    pub needs_copy: bool,
    /// Known to raftd: the disk is far behind with the earlier writes to this file.
    pub long_queue: bool,
    /// Known to raftd: it has predicted the result under a write delegation (`ahead yes`).
    pub predicted: bool,
}

impl WriteFacts {
    /// Decides when write(2) returns for this write.  It returns before the write is applied only
    /// if the program needs nothing from the result, and the write is unlikely to fail or lag.
    pub fn returns(&self) -> Returns {
        if self.sync {
            return Returns::WhenApplied;
        }
        let needs_offset = self.append && !self.async_append;
        let may_fail_or_lag = self.own_space_low || self.needs_copy || self.long_queue;
        if !self.predicted && (needs_offset || may_fail_or_lag) {
            return Returns::WhenApplied;
        }
        // fused cannot tell whether these writes are safe to acknowledge, so it waits for raftd.
        let raftd_decides = self.overwrites || self.any_space_low;
        if self.on_bulk || self.is_large || raftd_decides || (self.predicted && self.append) {
            return Returns::WhenQueued;
        }
        if self.control_full {
            // raftd does not know that fused waits, and sends `Accepted` only for a large write.
            return Returns::WhenApplied;
        }
        Returns::AtOnce
    }
}

#[cfg(test)]
mod tests {
    use super::Returns::{AtOnce, WhenApplied, WhenQueued};
    use super::*;

    fn facts(names: &str) -> WriteFacts {
        let mut facts = WriteFacts::default();
        for name in names.split_whitespace() {
            let fact = match name {
                "sync" => &mut facts.sync,
                "append" => &mut facts.append,
                "async_append" => &mut facts.async_append,
                "on_bulk" => &mut facts.on_bulk,
                "is_large" => &mut facts.is_large,
                "overwrites" => &mut facts.overwrites,
                "any_space_low" => &mut facts.any_space_low,
                "control_full" => &mut facts.control_full,
                "own_space_low" => &mut facts.own_space_low,
                "needs_copy" => &mut facts.needs_copy,
                "long_queue" => &mut facts.long_queue,
                "predicted" => &mut facts.predicted,
                _ => panic!("unknown fact: {name}"),
            };
            *fact = true;
        }
        facts
    }

    #[test]
    fn each_kind_of_write_returns_as_listed() {
        let table = [
            ("", AtOnce),
            ("on_bulk", WhenQueued),
            ("is_large", WhenQueued),
            ("is_large long_queue", WhenApplied),
            ("control_full", WhenApplied),
            ("control_full overwrites", WhenQueued),
            ("long_queue", WhenApplied),
            ("long_queue on_bulk", WhenApplied),
            // Synchronous writes.
            ("sync", WhenApplied),
            ("sync on_bulk", WhenApplied),
            ("sync append async_append", WhenApplied),
            ("sync predicted", WhenApplied),
            // Appends.
            ("append", WhenApplied),
            ("append on_bulk", WhenApplied),
            ("async_append", AtOnce),
            ("append async_append", AtOnce),
            ("append async_append on_bulk", WhenQueued),
            // Snapshots.
            ("overwrites", WhenQueued),
            ("overwrites needs_copy", WhenApplied),
            // Low space.
            ("any_space_low", WhenQueued),
            ("any_space_low own_space_low", WhenApplied),
            ("any_space_low own_space_low on_bulk", WhenApplied),
            // Under a write delegation.
            ("predicted", AtOnce),
            ("predicted long_queue", AtOnce),
            ("predicted on_bulk", WhenQueued),
            ("predicted append", WhenQueued),
            ("predicted append async_append", WhenQueued),
            ("predicted overwrites needs_copy", WhenQueued),
            ("predicted any_space_low own_space_low", WhenQueued),
        ];
        for (names, expected) in table {
            assert_eq!(facts(names).returns(), expected, "{names}");
        }
    }
}
