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

//! The per-file lock under which backing files change, and the changes themselves.
//!
//! The queues, the flush thread, checkpoints and repair all take this lock.  Its methods enforce
//! rules 3 and 4 of mod.rs.  On a file that is not marked, each is a plain system call.

use super::range::{COPY_MAX, IndirectRange, SavedCopy};
use super::{BYTES_MAX, GAP_MAX, IndirectState, IndirectWrites, LOCK_TIMEOUT};
use crate::env::clock::Instant;
use crate::env::file::fs::{self, File};
use crate::env::file::{FileExt, write_zeros};
use crate::util::ignore_missing;
use common::fs::{BLOCK, InodeNo};
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// An overwrite of one range usually continues into the next, so this many bytes are saved at once.
const COPY_AHEAD: u64 = 2 << 20;
/// Bytes that `file_contains` compares at a time.
const COMPARE: usize = 64 << 10;

/// Exclusive permission to change one backing file.
pub struct FileGuard<'a> {
    indirect: &'a IndirectWrites,
    ino: InodeNo,
    is_marked: bool,
}

impl IndirectWrites {
    /// Locks a backing file against changes by other threads, waiting as long as necessary.
    pub(in crate::store) fn lock_file(&self, ino: InodeNo) -> FileGuard<'_> {
        let mut state = self.state.lock();
        state.waiting += 1;
        while state.locked.contains_key(&ino) {
            state = self.unlocked.wait(state);
        }
        state.waiting -= 1;
        self.guard(&mut state, ino)
    }

    /// Locks a file.  None if another thread keeps it locked for LOCK_TIMEOUT.
    pub(super) fn try_lock_file(&self, ino: InodeNo) -> Option<FileGuard<'_>> {
        let mut state = self.state.lock();
        if let Some(since) = state.locked.get(&ino) {
            let left = LOCK_TIMEOUT.checked_sub(since.elapsed())?;
            state.waiting += 1;
            let is_locked = |state: &mut IndirectState| state.locked.contains_key(&ino);
            state = self.unlocked.wait_timeout_while(state, left, is_locked).0;
            state.waiting -= 1;
        }
        (!state.locked.contains_key(&ino)).then(|| self.guard(&mut state, ino))
    }

    /// Marks the file as locked, and returns its guard.  The caller has checked that it was
    /// unlocked.
    fn guard(&self, state: &mut IndirectState, ino: InodeNo) -> FileGuard<'_> {
        state.locked.insert(ino, Instant::now());
        FileGuard {
            indirect: self,
            ino,
            is_marked: state.marked.contains_key(&ino),
        }
    }
}

impl Drop for FileGuard<'_> {
    fn drop(&mut self) {
        let mut state = self.indirect.state.lock();
        state.locked.remove(&self.ino);
        if state.waiting > 0 {
            self.indirect.unlocked.notify_all();
        }
    }
}

impl FileGuard<'_> {
    /// The log payloads stored only in this file that overlap `within`, sorted by offset.
    fn ranges(&self, within: Range<u64>) -> Vec<Arc<IndirectRange>> {
        let mut ranges = Vec::new();
        if self.is_marked
            && let Some(marked) = self.indirect.state.lock().marked.get(&self.ino)
        {
            ranges.extend(marked.ranges(within));
        }
        ranges.sort_by_key(|range| range.at.start);
        ranges
    }

    /// Whether the entry of `range` has not been completely applied yet.
    fn is_unapplied(&self, range: &IndirectRange) -> bool {
        range.index > self.indirect.applied.load(Ordering::Relaxed)
    }

    /// Durably copies log payloads out of `file`, so that their place may be overwritten.
    fn copy(&self, file: &File, ranges: &[Arc<IndirectRange>]) -> io::Result<()> {
        let mut some = ranges.chunks(COPY_MAX);
        some.try_for_each(|some| SavedCopy::make(self.indirect, file, some))
    }

    /// Copies out any log payloads that are stored at `bytes`, so that those bytes may be changed.
    pub fn save_ranges(&self, file: &File, bytes: Range<u64>) -> io::Result<()> {
        self.copy(file, &self.ranges(bytes))
    }

    /// Writes `bytes`, but skips the parts that the log has already put there (indirect writes),
    /// and returns the skipped length.  Other log payloads in the way are copied out first,
    /// together with the applied ones that follow, to save syncs.
    pub fn write(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<u64> {
        let end = offset + bytes.len() as u64;
        let part = |at: Range<u64>| {
            let at = (at.start - offset) as usize..(at.end - offset) as usize;
            bytes.get(at).unwrap_or_default()
        };
        let mut there = Vec::new();
        let mut other = Vec::new();
        for range in self.ranges(offset..end) {
            let both = range.at.start.max(offset)..range.at.end.min(end);
            if file_contains(file, both.start, part(both.clone())) {
                there.push(both);
            } else {
                other.push(range);
            }
        }
        if !other.is_empty() {
            let next = self.ranges(end..offset + COPY_AHEAD).into_iter();
            other.extend(next.filter(|range| range.at.start >= end && !self.is_unapplied(range)));
            self.copy(file, &other)?;
        }
        let mut at = offset;
        let mut found = 0;
        for there in there {
            file.write_all_at(part(at..there.start), at)?;
            at = there.end;
            found = found + there.end - there.start;
        }
        file.write_all_at(part(at..end), at)?;
        Ok(found)
    }

    /// Overwrites corrupt data.  Log payloads stored there for applied entries should hold these
    /// same bytes, so they are repaired too; those of unapplied entries are copied out first.
    pub fn repair(&self, file: &File, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut ranges = self.ranges(offset..offset + bytes.len() as u64);
        ranges.retain(|range| self.is_unapplied(range));
        self.copy(file, &ranges)?;
        file.write_all_at(bytes, offset)
    }

    /// Prepares a write to `bytes`, which may be empty, that extends an inode of `size` bytes.
    /// Zeroes the gap before it and the rest of its last block, which may hold log payloads.
    pub fn grow(&self, file: &File, size: u64, bytes: Range<u64>) -> io::Result<()> {
        if !self.is_marked || bytes.end.div_ceil(BLOCK) <= size.div_ceil(BLOCK) {
            return Ok(());
        }
        let len = file.metadata()?.len();
        let gap = size.next_multiple_of(BLOCK)..bytes.start.min(len);
        if gap.end > gap.start + GAP_MAX {
            // The gap is too large to read, and punching a hole would lose reserved space.
            return self.cut(file, size);
        }
        self.clear(file, gap)?;
        self.clear(file, bytes.end..bytes.end.next_multiple_of(BLOCK))
    }

    /// Zeroes `bytes` of the file, after copying out any log payloads that are stored there.
    fn clear(&self, file: &File, bytes: Range<u64>) -> io::Result<()> {
        if bytes.is_empty() {
            return Ok(());
        }
        self.save_ranges(file, bytes.clone())?;
        write_zeros(file, bytes.start, bytes.end - bytes.start)
    }

    /// Truncates the file for an inode that now has `size` bytes.  Payloads that the log has stored
    /// beyond that for unapplied entries stay in place, but only within BYTES_MAX of the size,
    /// because the cluster counts that space as free.
    pub fn truncate(&self, file: &File, size: u64) -> io::Result<()> {
        let whole = size.next_multiple_of(BLOCK);
        let behind = self.ranges(whole..u64::MAX).into_iter();
        let early = behind.filter(|range| range.at.start >= whole && self.is_unapplied(range));
        let ends = early.map(|range| range.at.end);
        match ends.filter(|end| end - whole <= BYTES_MAX).max() {
            None => self.cut(file, size),
            Some(end) => {
                self.clear(file, size..whole)?;
                self.cut(file, end)
            }
        }
    }

    /// Sets the file's length to `len`, after copying out the log payloads stored beyond it.  Works
    /// backward, so that each step frees the space that its copies took.
    pub fn cut(&self, file: &File, len: u64) -> io::Result<()> {
        for some in self.ranges(len..u64::MAX).rchunks(COPY_MAX) {
            self.copy(file, some)?;
            file.set_len(some.first().map_or(len, |range| range.at.start.max(len)))?;
        }
        file.set_len(len)
    }

    /// Unlinks the backing file, after copying out the log payloads that are stored in it.
    pub fn unlink(&self) -> io::Result<()> {
        let path = self.indirect.path(self.ino);
        if self.indirect.has_ranges(self.ino) {
            self.cut(&File::options().read(true).write(true).open(&path)?, 0)?;
        }
        self.forget_name();
        fs::remove_file(path)
    }

    /// Like `unlink`, but the file stays intact under the name `to`.
    pub fn rename(&self, to: &Path) -> io::Result<()> {
        let path = self.indirect.path(self.ino);
        if self.indirect.has_ranges(self.ino) {
            self.save_ranges(&File::open(&path)?, 0..u64::MAX)?;
        }
        self.forget_name();
        fs::rename(path, to)
    }

    /// Notes that the name of the backing file is no longer durable.
    fn forget_name(&self) {
        if let Some(marked) = self.indirect.state.lock().marked.get_mut(&self.ino) {
            marked.is_durable = false;
            marked.ticket = None;
        }
    }

    /// Starts the cleanup of a file to which the log has written payloads, by forgetting their
    /// ranges.  False if the log still needs one, or the file has no marker and so needs no
    /// cleanup.
    pub fn begin_sweep(&self) -> bool {
        let mut state = self.indirect.state.lock();
        let Some(marked) = state.marked.get_mut(&self.ino).filter(|m| m.is_idle()) else {
            return false;
        };
        marked.ranges.clear();
        marked.is_sweeping = true;
        true
    }

    /// Removes the marker which says that the file may be longer than its inode, unless the log has
    /// marked the file again since `begin_sweep`.  The file must have been durably truncated.
    pub fn end_sweep(&self) -> io::Result<()> {
        let mut state = self.indirect.state.lock();
        if state
            .marked
            .get(&self.ino)
            .is_some_and(|marked| !marked.is_sweeping)
        {
            return Ok(());
        }
        state.marked.remove(&self.ino);
        drop(state);
        ignore_missing(fs::remove_file(self.indirect.mark_path(self.ino)))
    }
}

/// Whether the file has `bytes` at `offset`.  Checksums would not do: all blocks that end in their
/// own crc32c have the same one.
fn file_contains(file: &File, offset: u64, bytes: &[u8]) -> bool {
    let mut buf = vec![0; bytes.len().min(COMPARE)];
    let mut parts = bytes.chunks(COMPARE).zip((offset..).step_by(COMPARE));
    parts.all(|(part, at)| {
        buf.truncate(part.len());
        file.read_exact_at(&mut buf, at).is_ok() && buf == part
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The log may create the backing file again and then write no range.  A later sweep must
    /// find that file.
    #[test]
    fn a_sweep_keeps_a_marker_that_the_log_has_used_meanwhile() {
        let dir = crate::store::test_dir("sweep-marker");
        fs::create_dir_all(dir.join("01")).unwrap();
        File::create(dir.join("01/1")).unwrap();
        let indirect = IndirectWrites::new(&dir, &dir);
        let ino = InodeNo(1);
        indirect.mark(ino).unwrap();
        for is_used in [true, false] {
            assert!(indirect.lock_file(ino).begin_sweep());
            if is_used {
                indirect.mark(ino).unwrap();
            }
            indirect.lock_file(ino).end_sweep().unwrap();
            assert_eq!(indirect.is_marked(ino), is_used);
            assert_eq!(indirect.mark_path(ino).exists(), is_used);
        }
        fs::remove_dir_all(dir).unwrap();
    }
}
