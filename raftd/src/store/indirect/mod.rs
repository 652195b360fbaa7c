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

//! Large appends reach the disk once: the log places their blocks behind the end of the
//! backing file, where apply will want them, and keeps a record that says so.  Runs in
//! raftd.  It is this node's own affair, and a guess: the entry is not agreed on yet, may
//! never be, or fail, or come to another offset.  What a file does not take goes into the
//! segment, as all does when the disk is nearly full; only a sync that fails ends the log.
//!
//! ```text
//! wal/file.N    empty: data/XX/N may be longer than its inode says
//! wal/copy.ID   pieces whose place was needed                    (placed/piece.rs)
//! ```
//!
//! The rules, of which placed/turn.rs keeps the last two:
//!
//! 1. A piece is of whole blocks, and goes where its file has nothing yet.
//! 2. First `file.N` and the name of the backing file are on the disk, then the piece,
//!    then its record.  A crash in between leaves bytes behind the end of a marked file.
//! 3. As long as the log on the disk or a reader has a piece, nothing changes its bytes
//!    before a copy is on the disk: a replay needs them, and so does a node that lags.
//! 4. What is behind the end of a marked file is no part of the tree.  Nobody is shown it,
//!    and it is zeros when the file grows over it.
//!
//! When a file has no pieces left it is cut to its size, and loses its mark (sweep.rs).

mod guard;
mod range;

pub(super) use self::guard::FileGuard;
pub use self::range::IndirectRange;
pub(super) use self::range::IndirectRanges;

use self::range::SavedCopy;
use super::data_path::backing_path;
use crate::env::file::{inodes, sync_dir, Disk};
use crate::util::{Condvar, Mutex};
use common::fs::{InodeNo, BLOCK};
use common::log_debug;
use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

/// The version from which on all members can read such a log.
pub const SINCE: u16 = 15;
/// No smaller write becomes a piece.
pub const WRITE_MIN: usize = 60 << 10;
/// So much for one file in one group is worth its flush: a megabyte, less the ends that
/// the kernel may send apart.
const GROUP_MIN: u64 = 960 << 10;
/// All pieces together.  So much apply may have to copy before it can cut a file.
const BYTES_MAX: u64 = 256 << 20;
/// With less on the disk there might be no room for that.
const FREE_MIN: u64 = 4 * BYTES_MAX;
/// No piece is further behind the end of its file.
const GAP_MAX: u64 = 64 << 20;
/// The log waits no longer for a file that is being changed.
const LOCK_TIMEOUT: Duration = Duration::from_millis(200);
pub(super) const MARK: &str = "file.";

/// The payload of an entry, and where in its file it is expected.
pub(super) struct Append<'a> {
    pub index: u64,
    pub offset: u64,
    pub bytes: &'a [u8],
}

impl Append<'_> {
    /// Its whole blocks.
    fn blocks(&self) -> Range<u64> {
        let end = self.offset + self.bytes.len() as u64;
        self.offset.next_multiple_of(BLOCK)..end - end % BLOCK
    }
}

/// The pieces of one log.
pub struct IndirectWrites {
    wal: PathBuf,
    data: PathBuf,
    is_allowed: AtomicBool,
    /// The last entry that apply is done with.
    applied: AtomicU64,
    /// Of all pieces, those that are copied as well.
    bytes: AtomicU64,
    state: Mutex<IndirectState>,
    unlocked: Condvar,
}

#[derive(Default)]
struct IndirectState {
    marked: BTreeMap<InodeNo, MarkedFile>,
    copies: Vec<(PathBuf, Weak<SavedCopy>)>,
    /// The files of which somebody has the turn, and how many wait for one.
    locked: Vec<InodeNo>,
    waiting: usize,
}

#[derive(Default)]
struct MarkedFile {
    /// Empty only while nothing was placed since the start, or the last sweep.
    ranges: Vec<(Range<u64>, Weak<IndirectRange>)>,
    /// Its name and its mark are known to be on the disk.
    is_durable: bool,
}

impl MarkedFile {
    /// Those of which the file has the only bytes, some of them in that range.
    fn ranges(&self, within: Range<u64>) -> impl Iterator<Item = Arc<IndirectRange>> + '_ {
        let all = self.ranges.iter();
        all.filter(move |(at, _)| at.start.max(within.start) < at.end.min(within.end))
            .filter_map(|(_, range)| range.upgrade())
            .filter(|range| !range.is_copied())
    }

    fn is_idle(&self) -> bool {
        self.ranges(0..u64::MAX).next().is_none()
    }
}

impl IndirectWrites {
    /// Of the log in one directory, with backing files in the other.  Nothing is placed
    /// until that is allowed.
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

    /// Recovery has found all pieces: finds their copies, and the marks.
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
        match state.copies.is_empty() {
            true => Ok(()),
            // The last run may have been killed before it did.
            false => sync_dir(&self.wal),
        }
    }

    pub(super) fn allow(&self) {
        self.is_allowed.store(true, Ordering::Relaxed);
    }

    /// The pieces of later entries than that are still to be wanted where they are.
    pub(super) fn set_applied(&self, index: u64) {
        self.applied.store(index, Ordering::Relaxed);
    }

    /// Brings those to the disk that can be placed; answers a piece or none for each, or for
    /// the first of them.  An error is that of a sync, after which the process must end.
    pub(super) fn write_appends(
        self: &Arc<Self>,
        ino: InodeNo,
        appends: &[Append<'_>],
    ) -> io::Result<Vec<Option<Arc<IndirectRange>>>> {
        let bytes: u64 = appends.iter().map(|a| a.bytes.len() as u64).sum();
        let is_worthwhile = bytes >= GROUP_MIN
            && self.is_allowed.load(Ordering::Relaxed)
            && self.bytes() + bytes <= BYTES_MAX
            && !self.is_rewritten(ino)
            && !self.fitting(ino, appends).is_empty()
            && Disk::of(&self.data).is_ok_and(|disk| disk.free >= FREE_MIN);
        let Some(guard) = is_worthwhile.then(|| self.try_lock_file(ino)).flatten() else {
            return Ok(Vec::new());
        };
        let refused = |e: io::Error| {
            log_debug!("inode {ino}: indirect write skipped: {e}");
            Ok(Vec::new())
        };
        let (file, dirs) = match self.mark(ino) {
            Ok(opened) => opened,
            Err(e) => return refused(e),
        };
        dirs.iter().try_for_each(File::sync_all)?;
        self.state.lock().marked.entry(ino).or_default().is_durable = true;
        // Once more: only now nobody else changes the file.
        let fitting = appends.iter().zip(self.fitting(ino, appends));
        let ranges = fitting.map(|(append, fits)| fits.then(|| self.write(ino, &file, append)));
        let ranges: io::Result<_> = ranges.map(Option::transpose).collect();
        drop(guard);
        file.sync_data()?;
        ranges.or_else(refused)
    }

    /// The room that copies can come to take.
    pub fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether pieces of it had to be copied lately.  So may the next, which is slower than
    /// to have them in a segment.
    fn is_rewritten(&self, ino: InodeNo) -> bool {
        let state = self.state.lock();
        let mut copies = state.copies.iter().filter_map(|(_, copy)| copy.upgrade());
        copies.any(|copy| copy.of == Some(ino))
    }

    /// For each whether it is behind the end of the file; nothing if too few are.
    fn fitting(&self, ino: InodeNo, appends: &[Append<'_>]) -> Vec<bool> {
        let mut end = match fs::metadata(self.path(ino)) {
            Ok(file) => file.len(),
            Err(e) if e.kind() == io::ErrorKind::NotFound => 0,
            Err(_) => return Vec::new(),
        };
        let (mut fitting, mut bytes) = (Vec::new(), 0);
        for append in appends {
            let blocks = append.blocks();
            let fits = (end..=end + GAP_MAX).contains(&blocks.start);
            if fits {
                end = blocks.end;
                bytes += append.bytes.len() as u64;
            }
            fitting.push(fits);
        }
        if bytes < GROUP_MIN {
            fitting.clear();
        }
        fitting
    }

    /// The backing file, and the directories to be synced before anything is put there.
    fn mark(&self, ino: InodeNo) -> io::Result<(File, Vec<File>)> {
        let (path, mut dirs) = (self.path(ino), Vec::new());
        let is_durable = self.state.lock().marked.entry(ino).or_default().is_durable;
        if !is_durable {
            File::create(self.mark_path(ino))?;
            dirs.push(File::open(&self.wal)?);
            dirs.push(File::open(path.parent().unwrap_or(&path))?);
        }
        let file = OpenOptions::new()
            .write(true)
            .create(!is_durable)
            .open(path)?;
        if !is_durable {
            inodes::register_within(LOCK_TIMEOUT)?;
        }
        Ok((file, dirs))
    }

    fn write(
        self: &Arc<Self>,
        ino: InodeNo,
        file: &File,
        append: &Append<'_>,
    ) -> io::Result<Arc<IndirectRange>> {
        let range = IndirectRange::new(self, ino, append)?;
        let (_, bytes, _) = range.split(append.bytes);
        file.write_all_at(bytes, range.at.start)?;
        Ok(range)
    }

    /// Rule 3 is for that one, until it is dropped.
    fn register(&self, range: IndirectRange) -> Arc<IndirectRange> {
        self.bytes.fetch_add(range.size() as u64, Ordering::Relaxed);
        let (range, mut state) = (Arc::new(range), self.state.lock());
        let ranges = &mut state.marked.entry(range.ino).or_default().ranges;
        if ranges.len() == ranges.capacity() {
            ranges.retain(|(_, range)| range.strong_count() > 0);
        }
        ranges.push((range.at.clone(), Arc::downgrade(&range)));
        range
    }

    /// Whether that file may be longer than its inode says.
    pub fn is_marked(&self, ino: InodeNo) -> bool {
        self.state.lock().marked.contains_key(&ino)
    }

    /// Whether the log needs that file.
    pub(super) fn has_ranges(&self, ino: InodeNo) -> bool {
        self.state
            .lock()
            .marked
            .get(&ino)
            .is_some_and(|m| !m.is_idle())
    }

    /// Marked files of which it needs nothing.
    pub(super) fn idle(&self) -> Vec<InodeNo> {
        let state = self.state.lock();
        let idle = state.marked.iter().filter(|(_, marked)| marked.is_idle());
        idle.map(|(ino, _)| *ino).collect()
    }

    /// Whether there is nothing to sweep, now or later.
    pub fn is_empty(&self) -> bool {
        let state = self.state.lock();
        state.marked.is_empty() && state.copies.is_empty()
    }

    /// Those of which no piece is left.  What a crash or an error leaves the next start
    /// finds.
    pub(super) fn remove_copies(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        let (kept, dead): (_, Vec<_>) = std::mem::take(&mut state.copies)
            .into_iter()
            .partition(|(_, copy)| copy.strong_count() > 0);
        state.copies = kept;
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
