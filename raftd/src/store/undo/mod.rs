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

//! Keeps the *old copy*: the node's whole state from before a resync, until the new one is whole.
//!
//! A resync changes the backing files in place, and its result is consistent only after a replay of
//! the leader's log (datadir/resync.rs).  Through both steps, whatever is about to be lost is first
//! set aside.  The peers notice nothing of that.
//!
//! ```text
//! resync.undo     the former lengths and bytes of changed backing files           journal.rs
//! data/XX/N.kept  a retired backing file: one that would have been unlinked
//! wal.kept/       the log after the old checkpoint; written before the resync is marked complete
//! meta.kept/      the old database; renamed when the new one is installed
//! ```
//!
//! The old copy consists of `meta.kept` or else `meta`, `wal.kept` or else `wal`, and the backing
//! files as the journal shows them.  It is the state that the node had when it stopped, so a replay
//! of its own log makes it consistent.  An offline export reads it as it is, and a forced recovery
//! or a salvage first restores it (../old_copy.rs).  These rules hold after any crash:
//!
//! 1. The journal is durable before the marker of the resync, and valid only with that marker.
//! 2. A record is durable before its file changes.  `Data` ensures that for every change, and the
//!    log writes to no backing file (indirect/) while there is an old copy.
//! 3. The removal of the journal is durable before any change that is not saved.  The marker stays
//!    until the rest of the old copy is removed too.
//!
//! If the disk lacks room, a voter gives up the old copy and goes on.  On a learner the change fails
//! instead, until there is room or the administrator has removed the journal.

pub(super) mod files;
mod journal;

pub(super) use self::journal::{Journal, NAME};

use super::log_store::{LogOptions, LogStore};
use super::types::LogId;
use crate::env::file::fs::{remove_dir_all, rename};
use crate::env::file::{inodes, is_full, sync_dir};
use crate::env::tuning::scaled;
use crate::util::{Mutex, MutexGuard, ignore_missing, outer_path};
use common::fs::InodeNo;
use common::{log_info, log_warnx};
use files::{KEPT_LOG, KEPT_LOG_NEW};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};

/// The old copy leaves this many bytes and inodes of the disk to the log and the database.
const MARGIN: u64 = 128 << 20;
const MARGIN_INODES: u64 = 32;

/// The free space of the disk.
pub trait Room {
    /// None if so many `bytes` and `inodes` are free.  Otherwise the bytes that are missing.
    fn lacks(&self, bytes: u64, inodes: u64) -> io::Result<Option<u64>>;
}

/// The old copy of a running node.  By default there is none.
#[derive(Default)]
pub struct OldCopy {
    dir: PathBuf,
    /// Some of its files may exist.
    exists: AtomicBool,
    /// It may be given up for lack of room.
    is_expendable: AtomicBool,
    /// The replay has ended, but the new copy lacks blocks.
    pub awaits_blocks: AtomicBool,
    /// The bytes that the last change has lacked; 0 if it had room.
    missing: AtomicU64,
    /// The disk space of the journal, and the space and number of the other files.
    journal_bytes: AtomicU64,
    other_bytes: AtomicU64,
    files: AtomicU64,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    journal: Option<Journal>,
    /// A forced recovery is about to restore the old copy.
    is_pinned: bool,
}

impl OldCopy {
    /// Takes over the `journal` that `old_copy::settle` has returned.
    pub(super) fn new(dir: &Path, journal: Journal) -> io::Result<OldCopy> {
        let (bytes, count) = files::measure(dir)?;
        Ok(OldCopy {
            dir: dir.to_owned(),
            exists: true.into(),
            journal_bytes: journal.bytes().into(),
            other_bytes: bytes.into(),
            files: count.into(),
            state: Mutex::new(State {
                journal: Some(journal),
                is_pinned: false,
            }),
            ..OldCopy::default()
        })
    }

    pub fn exists(&self) -> bool {
        self.exists.load(SeqCst)
    }

    pub fn is_expendable(&self) -> bool {
        self.is_expendable.load(SeqCst)
    }

    pub(super) fn set_expendable(&self, is_expendable: bool) {
        self.is_expendable.store(is_expendable, SeqCst);
    }

    /// The file by whose removal the administrator gives up the old copy.
    pub fn journal_path(&self) -> String {
        outer_path(&self.dir.join(NAME))
    }

    /// The bytes that must stay free, apart from the reserve of the disk.
    pub fn margin() -> u64 {
        scaled(MARGIN)
    }

    /// If a change waits for room, the least bytes that it lacks.
    pub fn missing(&self) -> Option<u64> {
        Some(self.missing.load(SeqCst)).filter(|bytes| *bytes > 0 && self.exists())
    }

    /// The bytes and inodes that its removal would free.
    pub fn usage(&self) -> (u64, u64) {
        let bytes = self.journal_bytes.load(SeqCst) + self.other_bytes.load(SeqCst);
        (bytes, self.files.load(SeqCst))
    }

    /// An upper bound on the bytes of a file, which has `allocated` now, that are yet to be saved.
    pub fn unsaved(&self, ino: InodeNo, allocated: u64) -> io::Result<u64> {
        let state = self.state.lock();
        let Some(journal) = &state.journal else {
            return Ok(0);
        };
        let saved = journal.saved_after(ino, 0);
        let saved = saved.map(|saved| saved.range.end - saved.range.start).sum();
        let len = journal.former_len(ino)?.unwrap_or(0);
        Ok(len.saturating_sub(saved).min(allocated))
    }

    /// Runs `step` on the journal, if there is an old copy.  If that lacks room, gives up the old
    /// copy and succeeds, or else returns the error.
    fn update(&self, step: impl FnOnce(&mut Journal) -> io::Result<()>) -> io::Result<()> {
        if !self.exists() {
            return Ok(());
        }
        let mut state = self.state.lock();
        let Some(journal) = &mut state.journal else {
            return Ok(());
        };
        let was_waiting = self.missing().is_some();
        let result = step(journal);
        self.journal_bytes.store(journal.bytes(), SeqCst);
        match result {
            Err(e) if is_full(&e) && self.is_expendable() && !state.is_pinned => {
                log_warnx!("resync: no room to keep the old copy: continuing in place");
                self.remove_with(state)
            }
            Err(e) if is_full(&e) => {
                if !was_waiting {
                    log_warnx!("resync: waiting for room to keep the old copy");
                }
                self.missing.fetch_max(1, SeqCst);
                Err(e)
            }
            other => other,
        }
    }

    /// Fails unless the disk has room for `bytes` more, and for the margin.
    fn check_room(&self, disk: &impl Room, bytes: u64) -> io::Result<()> {
        let needed = bytes.saturating_add(OldCopy::margin());
        let Some(missing) = disk.lacks(needed, MARGIN_INODES)? else {
            return Ok(());
        };
        self.missing.store(missing.max(1), SeqCst);
        let text = "disk full: no room to keep the old copy";
        Err(io::Error::new(io::ErrorKind::StorageFull, text))
    }

    /// Must precede each change of `range` or of the length of a file, which takes up to `bytes` of
    /// new space.  Durably saves what the change overwrites.
    pub(super) fn keep(
        &self,
        disk: &impl Room,
        ino: InodeNo,
        range: Range<u64>,
        bytes: u64,
    ) -> io::Result<()> {
        self.update(|journal| {
            journal.save(ino, range, |bytes| self.check_room(disk, bytes))?;
            self.check_room(disk, bytes)?;
            self.missing.store(0, SeqCst);
            journal.sync()
        })
    }

    /// Saves a range that is about to change, so that many changes share one sync of the journal.
    pub fn prepare(&self, disk: &impl Room, ino: InodeNo, range: Range<u64>) -> io::Result<()> {
        self.update(|journal| journal.save(ino, range, |bytes| self.check_room(disk, bytes)))
    }

    /// Runs `rename`, which retires a file and returns its space, if the old copy needs the file
    /// that is to be unlinked.  Returns whether it did.
    pub(super) fn retire(
        &self,
        ino: InodeNo,
        rename: impl FnOnce() -> io::Result<Option<u64>>,
    ) -> io::Result<bool> {
        if !self.exists() {
            return Ok(false);
        }
        let state = self.state.lock();
        let len = state
            .journal
            .as_ref()
            .map(|journal| journal.former_len(ino));
        if len.transpose()?.flatten().is_none() {
            return Ok(false);
        }
        let bytes = rename()?;
        self.other_bytes.fetch_add(bytes.unwrap_or(0), SeqCst);
        self.files.fetch_add(bytes.is_some().into(), SeqCst);
        Ok(bytes.is_some())
    }

    /// Saves the entries of `log` after the old `checkpoint`, unless an earlier resync has done so.
    pub(super) fn keep_log(
        &self,
        disk: &impl Room,
        log: &LogStore,
        opts: &LogOptions,
        checkpoint: Option<LogId>,
    ) -> io::Result<()> {
        self.update(|_| {
            let new = self.dir.join(KEPT_LOG_NEW);
            if !self.dir.join(KEPT_LOG).try_exists()? {
                ignore_missing(remove_dir_all(&new))?;
                self.check_room(disk, 0)?;
                inodes::create_dir(&new)?;
                log.copy_tail(&self.dir.join("wal"), &new, opts, checkpoint)?;
                rename(&new, self.dir.join(KEPT_LOG))?;
            }
            sync_dir(&self.dir)
        })
    }

    /// Records that incarnation `run` maintains the journal.  Must precede the record of that run.
    pub(super) fn note_incarnation(&self, run: u64) -> io::Result<()> {
        self.update(|journal| {
            journal.header.run = run;
            journal.sync_header()
        })
    }

    /// Gives up the old copy if the administrator has removed its journal, or if it may and other
    /// uses of the disk need its space.  `is_full` means that one of them has just failed.
    pub fn review(&self, disk: &impl Room, is_full: bool) -> io::Result<()> {
        if !self.exists() {
            return Ok(());
        }
        if !files::has_journal(&self.dir)? {
            log_info!("resync: its journal was removed: continuing without the old copy");
            return self.remove();
        }
        if !self.is_expendable() || self.usage() == (0, 0) {
            return Ok(());
        }
        self.update(|_| self.check_room(disk, if is_full { u64::MAX } else { 0 }))
    }

    /// Removes the old copy, unless a forced recovery needs it.
    pub fn remove(&self) -> io::Result<()> {
        self.remove_with(self.state.lock())
    }

    fn remove_with(&self, mut state: MutexGuard<'_, State>) -> io::Result<()> {
        if state.is_pinned || !self.exists() {
            return Ok(());
        }
        files::invalidate(&self.dir)?;
        state.journal = None;
        for count in [&self.journal_bytes, &self.other_bytes, &self.files] {
            count.store(0, SeqCst);
        }
        // Apply need not wait for the rest.
        drop(state);
        files::remove_remains(&self.dir)?;
        self.exists.store(false, SeqCst);
        Ok(())
    }

    /// Runs `schedule`, which is told whether the old copy is whole.  If so, and if it succeeds,
    /// the old copy stays until raftd exits.
    pub(super) fn pin(&self, schedule: impl FnOnce(bool) -> io::Result<()>) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_whole = state.journal.is_some() && files::has_journal(&self.dir)?;
        schedule(is_whole)?;
        state.is_pinned = is_whole;
        Ok(())
    }
}
