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

//! Enforces purged <= checkpointed <= applied <= flushed, in every build.
//!
//! Each step that moves one of these indexes is checked before it writes anything.  A violation is
//! a bug in raftd or openraft, not damage, so its error ends raftd and quarantines nothing.
//!
//! The checks begin when the store is open.  Until then, a resync or a salvage may fit the log to
//! another database.

use super::LogStore;
use crate::store::types::LogId;
use std::io;

/// The indexes that the state machine has reached.  None precedes the first entry.
#[derive(Clone, Copy)]
pub(super) struct Progress {
    pub checkpointed: Option<u64>,
    /// Includes an entry that is partly applied.
    applied: Option<u64>,
}

/// Fails unless the condition `holds`, with a message that names the `step` and its `violation`.
fn require(holds: bool, step: &str, index: u64, violation: &str) -> io::Result<()> {
    let error = || io::Error::other(format!("out of order: {step} entry {index}: {violation}"));
    holds.then_some(()).ok_or_else(error)
}

impl Progress {
    pub fn check_truncate(self, from: u64) -> io::Result<()> {
        let is_unapplied = Some(from) > self.applied;
        require(is_unapplied, "truncation from", from, "already applied")
    }

    pub fn check_purge(self, upto: u64) -> io::Result<()> {
        let is_covered = Some(upto) <= self.checkpointed;
        require(is_covered, "purge up to", upto, "beyond the checkpoint")
    }
}

impl LogStore {
    /// Begins the checks, for a state machine that starts from the checkpoint at this index.
    pub(in crate::store) fn enforce_order(&self, checkpointed: Option<u64>) {
        self.shared.lock().progress = Some(Progress {
            checkpointed,
            applied: checkpointed,
        });
    }

    /// Checks that entry `id` is durable in this log, and forbids its truncation from now on.
    pub(in crate::store) fn begin_apply(&self, id: LogId) -> io::Result<()> {
        let mut log_index = self.shared.lock();
        // Like `flushed`, for which apply waits, this counts entry 0 as durable.
        let is_flushed = id.index <= log_index.flushed.unwrap_or(0);
        let is_logged = is_flushed && log_index.log_id(id.index) == Some(id);
        require(is_logged, "apply of", id.index, "not durable in the log")?;
        if let Some(progress) = &mut log_index.progress {
            progress.applied = Some(id.index);
        }
        Ok(())
    }

    /// Checks that a checkpoint at `index` may be written.
    pub fn check_checkpoint(&self, index: Option<u64>) -> io::Result<()> {
        let log_index = self.shared.lock();
        // A node that has lost its log may still repeat its last checkpoint.
        let Some(progress) = log_index.progress.filter(|p| p.checkpointed != index) else {
            return Ok(());
        };
        let at = index.unwrap_or(0);
        let flushed = log_index.flushed.unwrap_or(0);
        let check = |holds: bool, violation: &str| require(holds, "checkpoint at", at, violation);
        check(index > progress.checkpointed, "before the last checkpoint")?;
        check(index <= progress.applied, "not applied")?;
        check(at <= flushed, "not durable in the log")
    }

    /// Allows purges up to `index`, whose checkpoint is committed.
    pub(in crate::store) fn set_checkpointed(&self, index: Option<u64>) {
        if let Some(progress) = &mut self.shared.lock().progress {
            progress.checkpointed = index;
        }
    }
}
