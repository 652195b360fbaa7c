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

//! Indirect writes: the data of a large append reaches the disk only once.
//!
//! The flush thread writes the append's whole blocks (an `IndirectRange`) beyond the end of the
//! backing file, where apply will need them, and logs only a reference.  This is local and
//! speculative: the entry is not yet committed, and may be truncated, fail, or end up at another
//! offset.  If an indirect write is not possible, or the disk is nearly full, the data goes into
//! the segment as usual.  Only a failed sync stops the log.
//!
//! ```text
//! wal/file.N    empty marker: data/XX/N may be longer than its inode says
//! wal/copy.ID   saved copies of ranges whose place was needed          (range.rs)
//! ```
//!
//! These rules keep it safe; guard.rs enforces the last two.
//!
//! 1. A range consists of whole blocks, and is written only beyond the end of its file.
//! 2. The marker is durable before the log creates the backing file, both names before the range,
//!    and the range before its record.  A crash in between leaves only a marked file without an
//!    inode, or unused bytes beyond the end of a marked file.
//! 3. While the durable log or a reader refers to a range, its bytes change only after a copy is
//!    durable.  Replay and lagging peers need them.
//! 4. Bytes beyond the inode's size are not file data.  They are never served, and are zeroed when
//!    the file grows over them.
//!
//! When a file has no ranges left, ../sweep.rs truncates it to its size and removes the marker.

mod guard;
mod range;

pub(super) use self::guard::FileGuard;
pub use self::range::IndirectRange;
pub(super) use self::range::IndirectRanges;

use self::range::SavedCopy;
use super::data_path::backing_path;
use crate::env::clock::Instant;
use crate::env::file::fs::{self, File};
use crate::env::file::inodes::{self, Ticket};
use crate::env::file::{Durable, FileExt, sync_dir};
use crate::env::tuning::{Tunable, orders_allocation, scaled};
use crate::util::{Condvar, Mutex};
use common::fs::{BLOCK, InodeNo};
use common::log_debug;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The smallest write that may be indirect, in bytes.
pub const WRITE_MIN: usize = 60 << 10;
/// The least bytes for one file in one group that justify an extra sync: a megabyte, less the ends
/// that the kernel may send separately.
const GROUP_MIN: u64 = 960 << 10;
/// The limit of all ranges together.  A job may have to copy this much before a truncation.
const BYTES_MAX: u64 = 256 << 20;
/// The largest gap between the end of a file and a new range.
const GAP_MAX: u64 = 64 << 20;
/// The flush thread does not wait for a file that has been locked for this long.
const LOCK_TIMEOUT: Duration = Duration::from_millis(20);
/// The most entries of `IndirectState::other_files`.
pub(super) const OTHER_FILES_MAX: usize = 16384;
pub(super) const MARK: &str = "file.";

/// The payload of entry `index`, and the file offset at which it is expected.
pub(super) struct IndirectAppend<'a> {
    pub index: u64,
    pub offset: u64,
    pub bytes: &'a [u8],
}

impl IndirectAppend<'_> {
    /// The file offsets of the whole blocks that the append covers.
    fn blocks(&self) -> Range<u64> {
        let end = self.offset + self.bytes.len() as u64;
        self.offset.next_multiple_of(BLOCK)..end - end % BLOCK
    }
}

/// Tracks the indirect writes of one log.
pub struct IndirectWrites {
    wal: PathBuf,
    data: PathBuf,
    is_allowed: AtomicBool,
    /// The index up to which all entries have reached the backing files.
    applied: AtomicU64,
    /// Total size of all ranges, including those that have a saved copy.
    bytes: AtomicU64,
    state: Mutex<IndirectState>,
    unlocked: Condvar,
}

#[derive(Default)]
struct IndirectState {
    marked: BTreeMap<InodeNo, MarkedFile>,
    /// The backing files of some inodes, where their numbers differ.  The log must not
    /// wait for the metadata, and a wrong guess only wastes a write.
    other_files: BTreeMap<InodeNo, InodeNo>,
    copies: Vec<(PathBuf, Weak<SavedCopy>)>,
    /// The files that have a `FileGuard` and since when, and the number of threads that wait.
    locked: BTreeMap<InodeNo, Instant>,
    waiting: usize,
}

#[derive(Default)]
struct MarkedFile {
    ranges: Vec<(Range<u64>, Weak<IndirectRange>)>,
    /// The marker and the backing file's name are known to be durable.
    is_durable: bool,
    /// The registration of their inodes, which `is_durable` needs.
    ticket: Option<Ticket>,
    /// A sweep has begun, and the log has not marked the file again since.
    is_sweeping: bool,
}

impl MarkedFile {
    /// The ranges that overlap `within` and exist only in the backing file.
    fn ranges(&self, within: Range<u64>) -> impl Iterator<Item = Arc<IndirectRange>> + '_ {
        let all = self.ranges.iter();
        all.filter(move |(at, _)| at.start.max(within.start) < at.end.min(within.end))
            .filter_map(|(_, range)| range.upgrade())
            .filter(|range| !range.is_copied())
    }

    /// Whether the log no longer needs any payload that is stored in this backing file.
    fn is_idle(&self) -> bool {
        self.ranges(0..u64::MAX).next().is_none()
    }
}

impl IndirectWrites {
    /// Takes the wal/ and data/ directories.  Indirect writes are off until `allow` is called.
    pub(super) fn new(wal: &Path, data: &Path) -> Arc<IndirectWrites> {
        Arc::new(IndirectWrites {
            wal: wal.to_owned(),
            data: data.to_owned(),
            is_allowed: AtomicBool::new(false),
            applied: AtomicU64::new(u64::MAX),
            bytes: AtomicU64::new(0),
            state: Mutex::default(),
            unlocked: Condvar::new(),
        })
    }

    /// At startup, once the log's ranges are registered: loads the markers and the saved copies.
    pub(super) fn recovered(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let ranges = state.marked.values().flat_map(|m| m.ranges(0..u64::MAX));
        let ranges = ranges.map(|range| (range.id, range)).collect();
        let mut marks = Vec::new();
        for entry in fs::read_dir(&self.wal)? {
            let name = entry?.file_name().to_string_lossy().into_owned();
            if let Some(ino) = name.strip_prefix(MARK) {
                marks.extend(u64::from_str_radix(ino, 16).map(InodeNo));
            } else if name.starts_with(range::COPY) {
                let path = self.wal.join(name);
                let copy = SavedCopy::recover(&path, &ranges)?;
                state.copies.push((path, copy));
            }
        }
        state.marked.retain(|_, marked| !marked.is_idle());
        for ino in marks {
            state.marked.entry(ino).or_default();
        }
        if state.copies.is_empty() {
            Ok(())
        } else {
            // The last run may have been killed before it synced the copies' names.
            sync_dir(&self.wal)
        }
    }

    /// Lets the log write large appends straight to their backing files from now on.
    pub(super) fn allow(&self) {
        self.is_allowed.store(true, Ordering::Relaxed);
    }

    /// Records the last applied entry.  Payloads of later entries should stay in place for apply.
    pub(super) fn set_applied(&self, index: u64) {
        self.applied.store(index, Ordering::Relaxed);
    }

    /// Notes that all entries up to `index` have reached the backing files.  Never lowers that
    /// index, because workers may report out of order.
    pub(super) fn raise_applied(&self, index: u64) {
        self.applied.fetch_max(index, Ordering::Relaxed);
    }

    /// Remembers that inode `ino` has the backing file `file`, if their numbers differ, so that the
    /// log can find it without the metadata.  Called at startup, and when apply has written or
    /// emptied the file.  The table is bounded: a wrong guess only wastes a write.
    pub(super) fn note_file(&self, ino: InodeNo, file: InodeNo) {
        if file != ino {
            let files = &mut self.state.lock().other_files;
            if files.len() >= OTHER_FILES_MAX {
                files.pop_first();
            }
            files.insert(ino, file);
        }
    }

    /// Durably writes large `appends` straight to the backing file of `ino`, so that the log needs
    /// only a reference, if that is worth an extra sync.  Returns the written range or None for
    /// each, or an empty vector if all must go into the log.  An error is a failed sync, and fatal.
    pub(super) fn write_appends(
        self: &Arc<Self>,
        ino: InodeNo,
        appends: &[IndirectAppend<'_>],
        has_space: impl FnOnce() -> bool,
    ) -> io::Result<Vec<Option<Arc<IndirectRange>>>> {
        let ino = self
            .state
            .lock()
            .other_files
            .get(&ino)
            .copied()
            .unwrap_or(ino);
        let bytes: u64 = appends.iter().map(|a| a.bytes.len() as u64).sum();
        let is_worthwhile = bytes >= Tunable::IndirectGroupMin.or(GROUP_MIN)
            && self.is_allowed.load(Ordering::Relaxed)
            && self.bytes() + bytes <= scaled(BYTES_MAX)
            && !self.is_rewritten(ino)
            && !self.eligible_appends(ino, appends).is_empty()
            && has_space();
        let Some(guard) = is_worthwhile.then(|| self.try_lock_file(ino)).flatten() else {
            return Ok(Vec::new());
        };
        let refused = |e: io::Error| {
            log_debug!("inode {ino}: indirect write skipped: {e}");
            Ok(Vec::new())
        };
        match self.mark(ino) {
            Ok(dir) => dir.iter().try_for_each(File::persist_all)?,
            Err(e) => return refused(e),
        }
        let (file, dir) = match self.open_marked(ino) {
            Ok(opened) => opened,
            Err(e) => return refused(e),
        };
        dir.iter().try_for_each(File::persist_all)?;
        self.state.lock().marked.entry(ino).or_default().is_durable = true;
        // Check again, now that the file is locked.
        let eligible = appends.iter().zip(self.eligible_appends(ino, appends));
        let ranges = eligible.map(|(append, fits)| fits.then(|| self.write(ino, &file, append)));
        let ranges: io::Result<_> = ranges.map(Option::transpose).collect();
        drop(guard);
        file.persist_data()?;
        ranges.or_else(refused)
    }

    /// Total bytes of log payloads stored in backing files: the most that copying them could take.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether log payloads recently had to be copied out of this file because it was overwritten.
    /// New ones probably would be too, which is slower than writing the data to a segment.
    fn is_rewritten(&self, ino: InodeNo) -> bool {
        let state = self.state.lock();
        let mut copies = state.copies.iter().filter_map(|(_, copy)| copy.upgrade());
        copies.any(|copy| copy.of == Some(ino))
    }

    /// For each append, whether its whole blocks lie beyond the end of the file and of earlier
    /// appends, by at most GAP_MAX.  Empty if those that do are too few bytes to justify a sync.
    fn eligible_appends(&self, ino: InodeNo, appends: &[IndirectAppend<'_>]) -> Vec<bool> {
        let mut end = match fs::metadata(self.path(ino)) {
            Ok(file) => file.len(),
            Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
            Err(_) => return Vec::new(),
        };
        let mut eligible_appends = Vec::new();
        let mut bytes = 0;
        for append in appends {
            let blocks = append.blocks();
            let fits = (end..=end + GAP_MAX).contains(&blocks.start);
            if fits {
                end = blocks.end;
                bytes += append.bytes.len() as u64;
            }
            eligible_appends.push(fits);
        }
        if bytes < Tunable::IndirectGroupMin.or(GROUP_MIN) {
            eligible_appends.clear();
        }
        eligible_appends
    }

    /// Marks the backing file as possibly longer than its inode.  If the marker is not durable yet,
    /// returns its directory to be synced.
    fn mark(&self, ino: InodeNo) -> io::Result<Option<File>> {
        let mut state = self.state.lock();
        let marked = state.marked.entry(ino).or_default();
        marked.is_sweeping = false;
        if marked.is_durable {
            return Ok(None);
        }
        drop(state);
        File::create(self.mark_path(ino))?;
        // OpenBSD's fsck(8) may discard the marker and keep a new backing file.
        if !orders_allocation() && !self.path(ino).try_exists()? {
            return Err(io::Error::other("waiting for apply to create the file"));
        }
        if !self.is_registered(ino)? {
            return Err(io::Error::other("waiting for sync(2)"));
        }
        File::open(&self.wal).map(Some)
    }

    /// Opens or creates the backing file once its marker is synced.  If the file's name is not
    /// durable yet, also returns its directory to be synced.
    fn open_marked(&self, ino: InodeNo) -> io::Result<(File, Option<File>)> {
        let path = self.path(ino);
        let is_durable = self.state.lock().marked.entry(ino).or_default().is_durable;
        let dir = (!is_durable).then(|| File::open(path.parent().unwrap_or(&path)));
        let file = File::options().write(true).create(!is_durable).open(path)?;
        Ok((file, dir.transpose()?))
    }

    /// Whether the backing file and its marker would survive OpenBSD's fsck(8), which takes a
    /// sync(2).  The first call requests that.  The log must not wait for it, so on OpenBSD the
    /// first appends go into the segment.
    fn is_registered(&self, ino: InodeNo) -> io::Result<bool> {
        let earlier = self
            .state
            .lock()
            .marked
            .entry(ino)
            .or_default()
            .ticket
            .take();
        let ticket = earlier.map_or_else(|| inodes::request(&self.wal), Ok)?;
        let is_complete = ticket.is_complete();
        self.state.lock().marked.entry(ino).or_default().ticket = Some(ticket);
        Ok(is_complete)
    }

    /// Writes the whole blocks of an append to the backing file, without syncing.
    fn write(
        self: &Arc<Self>,
        ino: InodeNo,
        file: &File,
        append: &IndirectAppend<'_>,
    ) -> io::Result<Arc<IndirectRange>> {
        let range = IndirectRange::new(self, ino, append)?;
        let (_, bytes, _) = range.split(append.bytes);
        file.write_all_at(bytes, range.at.start)?;
        Ok(range)
    }

    /// Tracks a new range.  Until it is dropped, any change of its bytes copies them out first.
    fn register(&self, range: IndirectRange) -> Arc<IndirectRange> {
        self.bytes.fetch_add(range.size() as u64, Ordering::Relaxed);
        let range = Arc::new(range);
        let mut state = self.state.lock();
        let ranges = &mut state.marked.entry(range.ino).or_default().ranges;
        if ranges.len() == ranges.capacity() {
            ranges.retain(|(_, range)| range.strong_count() > 0);
        }
        ranges.push((range.at.clone(), Arc::downgrade(&range)));
        range
    }

    /// Whether the backing file of `ino` may be longer than its inode says.
    pub fn is_marked(&self, ino: InodeNo) -> bool {
        self.state.lock().marked.contains_key(&ino)
    }

    /// Whether the log needs data that is only in the backing file of `ino`.
    pub(super) fn has_ranges(&self, ino: InodeNo) -> bool {
        let state = self.state.lock();
        state.marked.get(&ino).is_some_and(|file| !file.is_idle())
    }

    /// The files that may be longer than their inodes, but hold no payload that the log needs.
    pub(super) fn idle(&self) -> Vec<InodeNo> {
        let state = self.state.lock();
        let idle = state.marked.iter().filter(|(_, marked)| marked.is_idle());
        idle.map(|(ino, _)| *ino).collect()
    }

    /// Whether indirect writes have left nothing to clean up: no overlong files, no saved copies.
    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.marked.is_empty() && state.copies.is_empty()
    }

    /// Removes the saved copies that no range uses.  The next start finds any that are left.
    pub(super) fn remove_copies(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let is_dead = |(_, copy): &mut (_, Weak<_>)| copy.strong_count() == 0;
        let dead: Vec<_> = state.copies.extract_if(.., is_dead).collect();
        drop(state);
        dead.iter().try_for_each(|(path, _)| fs::remove_file(path))
    }

    fn path(&self, ino: InodeNo) -> PathBuf {
        backing_path(&self.data, ino)
    }

    fn mark_path(&self, ino: InodeNo) -> PathBuf {
        self.wal.join(format!("{MARK}{:x}", ino.0))
    }
}
