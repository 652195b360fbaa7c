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

//! How stale this node's state may be, for `dirty` mounts, which serve it even without a quorum.
//!
//! The staleness is the time since the start of the last read barrier that succeeded: this node has
//! everything that was acknowledged before then.  It is measured on the boot clock, which keeps
//! running during a suspend, and is unknown from startup until the first barrier.

use crate::env::clock::boottime;
use crate::fs::batch;
use crate::fs::file::{self, FileNo};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::{Class, Op};
use crate::meta::Meta;
use crate::store::log_store::LogStore;
use crate::store::types::{EntryPayload, LogId};
use crate::util::Mutex;
use common::fs::InodeNo;
use futures_util::TryStreamExt;
use openraft::storage::{RaftLogReader, RaftLogStorage};
use std::collections::HashSet;
use std::io;
use std::sync::OnceLock;
use std::time::Duration;

/// The boot time at which the last successful read barrier started.
#[derive(Default)]
pub struct Staleness(Mutex<Option<Duration>>);

impl Staleness {
    /// Records that this node has all that any node had acknowledged before boot time `asked`.
    pub fn note_barrier_passed(&self, asked: Duration) {
        let mut last = self.0.lock();
        *last = (*last).max(Some(asked));
    }

    /// The time since the start of the last successful read barrier; None before the first.
    pub fn get(&self) -> Option<Duration> {
        let asked = (*self.0.lock())?;
        Some(boottime().ok()?.saturating_sub(asked))
    }

    /// Whether the local state is known to be at most `max` out of date; true without a limit.
    pub fn is_within(&self, max: Option<Duration>) -> bool {
        max.is_none_or(|max| self.get().is_some_and(|age| age <= max))
    }
}

/// The inodes changed by the entries that this node's log had at startup beyond its known commit
/// index.  Until a quorum answers, their state is uncertain: such an entry may have been
/// acknowledged, even by this node, or may never commit.
#[derive(Default)]
pub struct Uncertain {
    pub inodes: HashSet<InodeNo>,
    /// The transactions among the entries.  They name paths, so `resolve` finds their inodes.
    transactions: Vec<Op>,
    resolved: OnceLock<InodeSet>,
    /// One of the entries gives some backing file a new owner, who may have written to it.
    has_adoption: bool,
}

impl Uncertain {
    /// Finds the inodes of the transactions.  The known commits must have been applied.
    pub fn resolve(&self, meta: &Meta) {
        self.resolved.get_or_init(|| {
            let v = meta.read();
            let mut all = InodeSet::default();
            for op in &self.transactions {
                all.add(&InodeSet::touched(&v, op).unwrap_or_else(|_| InodeSet::all()));
            }
            all
        });
    }

    /// Whether the entries may have changed this backing file.
    pub fn contains_file(&self, meta: &Meta, file: FileNo) -> bool {
        let owner = file::owner(&meta.read(), file);
        self.has_adoption || owner.map_or(true, |owner| owner.is_some_and(|ino| self.contains(ino)))
    }

    pub fn contains(&self, ino: InodeNo) -> bool {
        let has_ino = |resolved: &InodeSet| resolved.covers(&InodeSet::of([ino]));
        self.inodes.contains(&ino) || self.resolved.get().is_some_and(has_ino)
    }
}

/// Reads the entries at the end of the log that are not known to be committed.
pub async fn uncertain_inodes(log: &LogStore) -> io::Result<Uncertain> {
    let next = |id: &LogId| id.index + 1;
    let recovered = log.recovered();
    let from = recovered.committed.as_ref().map_or(0, next);
    let to = recovered.last.as_ref().map_or(0, next);
    let mut uncertain = Uncertain::default();
    if from >= to {
        return Ok(uncertain);
    }
    let mut reader = log.clone().get_log_reader().await;
    let entries = reader.entries_stream(from..to).await;
    let mut entries = std::pin::pin!(entries);
    while let Some(entry) = entries.try_next().await? {
        if let EntryPayload::Normal(cmd) = entry.payload {
            for op in batch::ops(&cmd.op) {
                uncertain.has_adoption |= matches!(op, Op::Adopt { .. });
                match op.describe() {
                    Class::ByPath(_) => uncertain.transactions.push(op),
                    _ => uncertain.inodes.extend(op.edit().inodes()),
                }
            }
        }
    }
    Ok(uncertain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn staleness_counts_from_the_latest_barrier() {
        let age = Staleness::default();
        assert_eq!(age.get(), None);
        assert!(age.is_within(None));
        assert!(!age.is_within(Some(Duration::from_secs(3600))));
        let now = boottime().unwrap();
        age.note_barrier_passed(now);
        age.note_barrier_passed(now.saturating_sub(Duration::from_secs(7)));
        assert!(age.is_within(Some(Duration::from_secs(3600))));
        assert!(age.get().is_some_and(|age| age < Duration::from_secs(7)));
    }
}
