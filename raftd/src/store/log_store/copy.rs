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

//! Writes a new log with the entries of another: for a salvage, or for the old copy of a resync.

use super::{LogOptions, LogStore, encode};
use crate::env::file::fs::read_dir;
use crate::env::file::{inodes, sync_dir};
use crate::store::indirect::MARK;
use crate::store::types::{ENTRY_MAX, Entry, LogId, Vote};
use crate::store::wal::{Kind, Record};
use crate::util::invalid;
use std::io;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// The most bytes that are queued in memory while a new log is written.
const QUEUE_MAX: usize = 16 << 20;

/// The segment size of a log that is only kept.  It holds any entry.
const KEPT_SEGMENT: u64 = (2 * ENTRY_MAX as u64).next_multiple_of(1 << 20);

impl LogStore {
    /// Durably copies the vote and the entries after `purged` of this log, which is in `dir`, to the
    /// empty directory `to`.  The copy depends on no backing file.  Blocks on the disk.
    pub(in crate::store) fn copy_tail(
        &self,
        dir: &Path,
        to: &Path,
        opts: &LogOptions,
        purged: Option<LogId>,
    ) -> io::Result<()> {
        let mut opts = opts.clone();
        opts.wal.segment_size = opts.wal.segment_size.min(KEPT_SEGMENT);
        let log_index = self.shared.lock();
        let last = log_index.last().max(purged);
        let committed = log_index.committed.max(purged).min(last);
        let vote = log_index.vote;
        drop(log_index);
        let of_last = last.map(|id| Vote::new(id.leader_id.term, id.leader_id.node_id));
        let vote = vote.or(of_last).ok_or_else(|| invalid("log: empty"))?;
        create(to, &opts, vote, (purged, last), committed, |index| {
            self.shared.entry(index)
        })?;
        copy_marks(dir, to)
    }
}

/// Durably creates a log in the empty `dir`, with `vote` and the entries `purged + 1..=last`.
pub(super) fn create(
    dir: &Path,
    opts: &LogOptions,
    vote: Vote,
    (purged, last): (Option<LogId>, Option<LogId>),
    committed: Option<LogId>,
    entry: impl Fn(u64) -> io::Result<Entry>,
) -> io::Result<()> {
    let log = LogStore::open_with(dir, opts)?;
    let flush = || {
        let (sender, receiver) = mpsc::channel();
        let mut record = Record::new(Kind::Vote, 0, encode(&vote)?);
        record.done = Some(Box::new(move |result| drop(sender.send(result))));
        log.wal.push(vec![record])?;
        // Fail on a full disk: the log would wait for space that nothing frees.
        loop {
            match receiver.recv_timeout(Duration::from_secs(1)) {
                Ok(result) => return result,
                Err(_) if log.stats().stalled => return Err(io::ErrorKind::StorageFull.into()),
                Err(mpsc::RecvTimeoutError::Timeout) => {}
                Err(e) => return Err(io::Error::other(e)),
            }
        }
    };
    if let Some(id) = purged {
        log.shared.purge(&log.wal, id)?;
    }
    let next = |id: Option<LogId>| id.map_or(0, |id| id.index + 1);
    for index in next(purged)..next(last) {
        let entries = vec![entry(index)?];
        log.shared.append(&log.wal, entries, Box::new(drop))?;
        if log.queued_bytes() > QUEUE_MAX {
            flush()?;
        }
    }
    log.wal.set_committed(encode(&committed)?);
    flush()
}

/// Copies the markers of indirect writes from the log in `from` to that in `dir`.
pub(super) fn copy_marks(from: &Path, dir: &Path) -> io::Result<()> {
    for entry in read_dir(from)? {
        let name = entry?.file_name();
        if name.to_string_lossy().starts_with(MARK) {
            inodes::create(&dir.join(name), 0o600)?;
        }
    }
    sync_dir(dir)
}
