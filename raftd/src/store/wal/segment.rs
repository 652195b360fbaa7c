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

//! Segment files, and the pool that creates and recycles them.
//!
//! A separate thread prepares spare segments, so that appends do not wait for it.  A segment is
//! never reused while a reader holds it.  Only the spares, the current segment and those read most
//! recently are open, because a long log has more segments than a process may have descriptors.
//! The last spare is kept for recovery, which copies the log's tail.

use super::WalShared;
use super::record::{SEGMENT_HEADER, SegmentId};
use crate::env::clock::Instant;
use crate::env::file::fs::{self, File, OpenOptions};
use crate::env::file::{self, Disk, Durable, FileExt, MetadataExt, open_retrying, sync_dir};
use crate::env::random::random_u64;
use crate::store::account::Account;
use crate::store::cow::{self, lacks_nocow};
use crate::store::reserves::Use;
use crate::util::{ByteReader, Condvar, Mutex, ignore_missing};
use common::sys::file::preallocate;
use common::{log_info, log_warn};
use nix::errno::Errno;
use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use std::{fmt, io};

const SEGMENT_MAGIC: &[u8; 8] = b"dfsdwal1";
/// Spares that are kept for recovery.
pub(super) const KEPT: usize = 1;
/// With fewer files the log could not leave a full segment, and so never free it.
pub(super) const FILES_MIN: usize = KEPT + 2;
/// Spares that are replaced at once; one fewer on a small disk.
const SPARES_MIN: usize = 3;
/// Spares that the pool builds up gradually: enough for a stream of writes until the first segments
/// are recycled.  Creating a segment during such a stream would double its disk writes.
const SPARES: usize = 7;
/// Spares take at most one part in this many of the disk.
const SPARES_SHARE: u64 = 16;
/// Freed files are recycled up to this many spares above the target, and removed beyond that.
const SPARES_OVER: usize = 2;
/// Delay between creating two spares that are not needed yet.
const REFILL_INTERVAL: Duration = Duration::from_secs(10);
/// A new segment is synced in parts of this size, unless the log has no other to continue in.  The
/// log's flushes would wait for a whole one: about 0.4 seconds on a disk of 160 MB/s.
const SYNC_STEP: u64 = 1 << 20;
/// Delay between attempts to create a spare on a full disk.
const RETRY: Duration = Duration::from_secs(1);
/// Segments that are kept open for readers.  A lagging peer reads them one after another.
const READ_OPEN: usize = 12;
/// The name of a segment file while it is being created.
pub(super) const NEW: &str = "new";

/// One file of the log.
pub struct Segment {
    id: SegmentId,
    salt: u64,
    size: u64,
    files: Arc<ReadFiles>,
    retired: AtomicBool,
    pool: Weak<SegmentPool>,
}

impl Segment {
    pub fn id(&self) -> SegmentId {
        self.id
    }

    pub fn size(&self) -> u64 {
        self.size
    }

    pub(super) fn salt(&self) -> u64 {
        self.salt
    }

    /// Takes the segment out of the log.  Its file is recycled when the last reference is dropped.
    pub(super) fn retire(&self) {
        self.retired.store(true, Ordering::Release);
    }

    pub fn read_exact_at(&self, buf: &mut [u8], offset: u64) -> io::Result<()> {
        self.read_retrying(|| self.files.get(self.id)?.read_exact_at(buf, offset))
    }

    pub(super) fn read_direct(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.read_retrying(|| file::read_direct(&self.files.path(self.id), offset, len))
    }

    /// Runs `read` with retries, and marks the log as damaged if the data is unreadable or missing.
    pub fn read_retrying<T>(&self, read: impl FnMut() -> io::Result<T>) -> io::Result<T> {
        let read = file::read_retrying(self, read);
        if matches!(&read, Err(e) if e.kind() == io::ErrorKind::InvalidData) {
            self.note_damage();
        }
        read
    }

    /// Marks the whole log as damaged, so that raftd can set it aside (`Store::quarantine_wal`).
    pub fn note_damage(&self) {
        if let Some(pool) = self.pool.upgrade() {
            pool.damaged.store(true, Ordering::Relaxed);
        }
    }
}

impl fmt::Display for Segment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "segment {}", self.id)
    }
}

impl Drop for Segment {
    fn drop(&mut self) {
        if self.retired.load(Ordering::Acquire)
            && let Some(pool) = self.pool.upgrade()
        {
            pool.release(self.id);
        }
    }
}

/// A prepared segment, with its file open for writing.
pub(super) struct Spare {
    pub segment: Arc<Segment>,
    pub file: File,
}

/// An LRU cache of segment files that are open for reading.
struct ReadFiles {
    dir: PathBuf,
    open: Mutex<VecDeque<(SegmentId, Arc<File>)>>,
}

impl ReadFiles {
    fn path(&self, id: SegmentId) -> PathBuf {
        self.dir.join(id.to_string())
    }

    /// The open file of a segment, which becomes the most recently used.  Opens it if necessary.
    fn get(&self, id: SegmentId) -> io::Result<Arc<File>> {
        let mut open = self.open.lock();
        let at = open.iter().position(|(of, _)| *of == id);
        let found = at.and_then(|at| open.remove(at));
        // Open without holding the lock, so that other readers are not delayed.
        drop(open);
        let file = match found {
            Some((_, file)) => file,
            None => open_retrying(File::options().read(true), &self.path(id))?.into(),
        };
        let mut open = self.open.lock();
        if open.len() >= READ_OPEN {
            open.pop_front();
        }
        open.push_back((id, file.clone()));
        Ok(file)
    }

    /// Closes a file before it is renamed or removed.
    fn evict(&self, id: SegmentId) {
        self.open.lock().retain(|(of, _)| *of != id);
    }
}

/// The classification of a file in the log's directory at startup.
pub(super) enum SegmentFile {
    Segment(Arc<Segment>),
    /// Its header names another ID: recycling was interrupted.
    Free,
    /// Its header is invalid, or the file is too short.
    Bad,
}

pub(super) struct SegmentPool {
    pub account: Arc<Account>,
    /// Held while a spare is prepared or removed, which changes the next ID.
    changing: Mutex<()>,
    files: Arc<ReadFiles>,
    size: u64,
    spares: Mutex<Spares>,
    changed: Condvar,
    /// The target number of spares.
    wanted: usize,
    damaged: AtomicBool,
    removing: AtomicBool,
}

#[derive(Default)]
struct Spares {
    ready: VecDeque<Spare>,
    /// Files that can be recycled.
    free: VecDeque<SegmentId>,
    /// The ID of the next spare.
    next: u64,
    no_space: bool,
    closed: bool,
}

impl SegmentPool {
    pub fn new(dir: &Path, size: u64) -> io::Result<Arc<SegmentPool>> {
        if !dir.is_dir() {
            file::inodes::create_dir(dir)?;
            sync_dir(dir.parent().unwrap_or(dir))?;
        }
        ignore_missing(fs::remove_file(dir.join(NEW)))?;
        // A killed raftd may have renamed a segment without syncing its name.
        sync_dir(dir)?;
        Ok(Arc::new(SegmentPool {
            account: Arc::default(),
            changing: Mutex::default(),
            files: Arc::new(ReadFiles {
                dir: dir.to_path_buf(),
                open: Mutex::default(),
            }),
            size,
            spares: Mutex::new(Spares::default()),
            changed: Condvar::new(),
            wanted: wanted(dir, size)?,
            damaged: AtomicBool::new(false),
            removing: AtomicBool::new(false),
        }))
    }

    pub fn is_damaged(&self) -> bool {
        self.damaged.load(Ordering::Relaxed)
    }

    /// All files in the directory that are named like segments, sorted by ID.
    pub fn list(self: &Arc<SegmentPool>) -> io::Result<Vec<(SegmentId, SegmentFile)>> {
        let mut found = Vec::new();
        for dirent in fs::read_dir(&self.files.dir)? {
            let name = dirent?.file_name();
            if let Some(Ok(id)) = name.to_str().map(str::parse) {
                found.push((SegmentId(id), self.open(SegmentId(id))?));
            }
        }
        found.sort_by_key(|(id, _)| *id);
        Ok(found)
    }

    /// Reads the header of segment file `id`, and classifies the file as valid, half recycled or
    /// bad.
    fn open(self: &Arc<SegmentPool>, id: SegmentId) -> io::Result<SegmentFile> {
        let file = File::open(self.files.path(id))?;
        let len = file.metadata()?.len();
        let mut head = [0; 36];
        if len < SEGMENT_HEADER {
            return Ok(SegmentFile::Bad);
        }
        file::read_retrying(format_args!("segment {id}"), || {
            file.read_exact_at(&mut head, 0)
        })?;
        Ok(match decode_header(&head) {
            Some((named, ..)) if named != id => SegmentFile::Free,
            Some((_, salt, size)) if len >= size => {
                SegmentFile::Segment(self.segment(id, salt, size))
            }
            _ => SegmentFile::Bad,
        })
    }

    fn segment(self: &Arc<SegmentPool>, id: SegmentId, salt: u64, size: u64) -> Arc<Segment> {
        Arc::new(Segment {
            id,
            salt,
            size,
            files: self.files.clone(),
            retired: AtomicBool::new(false),
            pool: Arc::downgrade(self),
        })
    }

    pub fn open_write(&self, id: SegmentId) -> io::Result<File> {
        let mut options = OpenOptions::new();
        open_retrying(options.read(true).write(true), &self.files.path(id))
    }

    /// Sets the next segment ID and the files to recycle.  `free` must list the files with IDs from
    /// `next` on first, in ascending order, so that a rename never replaces an existing file.
    pub fn start(&self, next: SegmentId, free: impl IntoIterator<Item = SegmentId>) {
        let mut spares = self.spares.lock();
        spares.next = next.0;
        spares.free.extend(free);
    }

    /// Queues a file for recycling.  It must have no live records and no readers.
    pub fn release(&self, id: SegmentId) {
        self.spares.lock().free.push_back(id);
        self.changed.notify_all();
    }

    /// Takes the next spare, if `left` spares remain after that.
    pub fn take(&self, left: usize) -> Option<Spare> {
        let mut spares = self.spares.lock();
        if spares.ready.len() <= left {
            return None;
        }
        let spare = spares.ready.pop_front();
        self.changed.notify_all();
        spare
    }

    /// Takes the next spare for recovery, even the last one.  Prepares one if necessary, with any
    /// free space, because the log cannot be opened without it.
    pub fn take_any(self: &Arc<SegmentPool>) -> io::Result<Spare> {
        // A free file that cannot be recycled is removed, and yields no spare.
        while self.ready() == 0 {
            self.prepare(|| false)?;
        }
        self.take(0)
            .ok_or_else(|| io::Error::other("no spare segment"))
    }

    /// Prepares a spare on the calling thread, if there is none.  Fails with ENOSPC if a new file
    /// would take the space of apply.
    pub fn ensure(self: &Arc<SegmentPool>) -> io::Result<()> {
        while self.ready() == 0 {
            self.prepare_if_space(|| false)?;
        }
        Ok(())
    }

    /// Like `prepare`, but fails with ENOSPC if a new file would take the space of apply.
    fn prepare_if_space(self: &Arc<SegmentPool>, shrinks: impl Fn() -> bool) -> io::Result<()> {
        let can_recycle = !self.spares.lock().free.is_empty();
        if can_recycle || self.has_space_for_new() {
            self.prepare(shrinks)
        } else {
            Err(Errno::ENOSPC.into())
        }
    }

    pub fn close(&self) {
        self.spares.lock().closed = true;
        self.changed.notify_all();
    }

    /// The spare thread: prepares spares, and wakes the flush thread after each attempt.
    pub fn run(self: Arc<SegmentPool>, shared: &WalShared) {
        while self.wait_for_work() {
            let made = self.prepare_if_space(|| self.must_shrink(shared));
            if self.spares.lock().closed {
                return;
            }
            let no_space = &shared.counters.no_space;
            no_space.store(made.is_err(), Ordering::Relaxed);
            shared.wake_up(shared.queue.lock());
            if let Err(err) = made {
                self.wait_for_space(&err);
            }
        }
    }

    /// Sleeps until a spare should be prepared: at once if few are left or a file can be recycled,
    /// otherwise one per REFILL_INTERVAL up to `wanted`.  False when the pool is closed.
    fn wait_for_work(&self) -> bool {
        let mut refill_at = Instant::now() + REFILL_INTERVAL;
        let mut spares = self.spares.lock();
        while !spares.closed && !self.has_work(&spares) {
            let left = refill_at.saturating_duration_since(Instant::now());
            let more = spares.ready.len() < self.wanted;
            if more && left.is_zero() {
                if self.has_plenty() {
                    break;
                }
                refill_at = Instant::now() + REFILL_INTERVAL;
                continue;
            }
            spares = if more {
                self.changed.wait_timeout(spares, left).0
            } else {
                self.changed.wait(spares)
            };
        }
        !spares.closed
    }

    /// Whether the disk has plenty of space, for an indirect write or a spare that is not needed yet.
    pub fn has_plenty(&self) -> bool {
        let available = self
            .account
            .available(Use::Optimization, || Disk::of(&self.files.dir));
        available.is_some_and(|bytes| bytes >= self.size)
    }

    /// Whether a new segment would leave enough space for apply.
    fn has_space_for_new(&self) -> bool {
        let size = self.size;
        let is_cow = cow::is_cow(&self.files.dir);
        let measure = || cow::exact_space(&self.files.dir);
        let available = self
            .account
            .available(Use::Segment { size, is_cow }, measure);
        available.unwrap_or(size) >= size
    }

    /// How many segment files the log may have without taking disk space that is promised to files,
    /// given its `live` segments now; usize::MAX if there is no limit.
    pub fn files_allowed(&self, live: usize) -> usize {
        let spares = self.spares.lock();
        let bytes = (live + spares.ready.len() + spares.free.len()) as u64 * self.size;
        drop(spares);
        let allowed = self
            .account
            .log_allowance(bytes, self.size, || Disk::of(&self.files.dir));
        allowed.map_or(usize::MAX, |bytes| {
            FILES_MIN.max((bytes / self.size) as usize)
        })
    }

    /// Whether a freed segment file should be removed rather than recycled: queued file changes
    /// need its space, and the log can continue without it.
    fn must_shrink(&self, shared: &WalShared) -> bool {
        // In this order, a spare that the log takes meanwhile is not counted twice.
        let live = shared.counters.segments.load(Ordering::Relaxed) as usize;
        let ready = self.ready();
        let can_continue = ready >= KEPT && ready + live >= FILES_MIN;
        // An overwrite adds nothing to the backlog, so only its claim shows that it lacks space.
        let is_overdrawn = || self.account.is_overdrawn(|| Disk::of(&self.files.dir));
        can_continue && (self.account.is_log_claimed() || is_overdrawn())
    }

    /// Whether the spare thread must act at once: too few spares are ready, or a file can be
    /// recycled.
    fn has_work(&self, spares: &Spares) -> bool {
        spares.ready.len() < self.wanted.min(SPARES_MIN) || !spares.free.is_empty()
    }

    /// The disk space that the spares which are created at once have yet to take.
    pub fn unallocated(&self) -> u64 {
        let missing = self.wanted.min(SPARES_MIN).saturating_sub(self.ready());
        let begun = fs::metadata(self.files.dir.join(NEW)).map_or(0, |stat| stat.blocks() * 512);
        (missing as u64 * self.size).saturating_sub(begun)
    }

    /// The number of spares that are not replaced at once when they are taken.
    pub fn surplus(&self) -> u64 {
        self.ready().saturating_sub(self.wanted.min(SPARES_MIN)) as u64
    }

    pub fn ready(&self) -> usize {
        self.spares.lock().ready.len()
    }

    /// After a failure to prepare a spare: logs it once, and waits RETRY or for a file to recycle.
    fn wait_for_space(&self, err: &io::Error) {
        let mut spares = self.spares.lock();
        if !spares.no_space && !spares.closed {
            log_warn!(err, "wal: cannot create a spare segment");
        }
        spares.no_space = true;
        while !spares.closed && spares.free.is_empty() {
            let (guard, wait) = self.changed.wait_timeout(spares, RETRY);
            spares = guard;
            if wait.timed_out() {
                return;
            }
        }
    }

    /// Recycles a free file, removes one if there are enough spares or the log `shrinks`, or creates
    /// a new segment.
    fn prepare(self: &Arc<SegmentPool>, shrinks: impl Fn() -> bool) -> io::Result<()> {
        let _changing = self.changing.lock();
        let mut spares = self.spares.lock();
        let id = SegmentId(spares.next);
        let free = spares.free.pop_front();
        let ready = spares.ready.len();
        drop(spares);
        // Keep more files if space allows: the next burst would have to zero-fill new ones.
        let many = ready >= SPARES + SPARES_OVER
            || ready >= self.wanted + SPARES_OVER && !self.has_plenty();
        if let Some(old) = free {
            self.files.evict(old);
        }
        let made = match free {
            Some(old) if many || shrinks() => return self.remove(old),
            Some(old) => match self.recycle(old, id)? {
                Some(segment) => segment,
                None => return Ok(()),
            },
            None => self.create(id)?,
        };
        let mut spares = self.spares.lock();
        if spares.no_space {
            log_info!("wal: space available: creating segments again");
        }
        spares.no_space = false;
        spares.next += 1;
        spares.ready.push_back(made);
        self.changed.notify_all();
        Ok(())
    }

    /// Removes the newest spare, if there are more than `kept` returns.  Returns whether it did.
    pub fn remove_spare(&self, kept: impl FnOnce() -> usize) -> bool {
        let _changing = self.changing.lock();
        let kept = kept();
        let mut spares = self.spares.lock();
        let newest = (spares.ready.len() > kept).then(|| spares.ready.pop_back());
        let Some(id) = newest.flatten().map(|spare| spare.segment.id()) else {
            return false;
        };
        spares.next = id.0;
        drop(spares);
        let is_removed = self.remove(id).is_ok();
        self.changed.notify_all();
        is_removed
    }

    /// Unlinks a segment file.  `is_removing` meanwhile tells a measurement of the disk that the
    /// free space is about to rise.
    pub fn remove(&self, id: SegmentId) -> io::Result<()> {
        self.removing.store(true, Ordering::SeqCst);
        let removed = fs::remove_file(self.files.path(id));
        self.removing.store(false, Ordering::SeqCst);
        removed
    }

    pub fn is_removing(&self) -> bool {
        self.removing.load(Ordering::SeqCst)
    }

    /// Gives a file a new ID and salt.  Removes it instead if it has another size or a second name.
    fn recycle(
        self: &Arc<SegmentPool>,
        old: SegmentId,
        id: SegmentId,
    ) -> io::Result<Option<Spare>> {
        let file = self.open_write(old)?;
        let stat = file.metadata()?;
        // A power cut in rename(2) leaves both names on FFS; the other may be in use.
        if stat.len() != self.size || stat.nlink() > 1 {
            drop(file);
            self.remove(old)?;
            return Ok(None);
        }
        // Writes to a segment must not need space, and the no-copy attribute cannot be added later.
        if lacks_nocow(&file, &self.files.dir) && self.has_space_for_new() {
            drop(file);
            self.remove(old)?;
            return self.create(id).map(Some);
        }
        let salt = random_u64()?;
        file.write_all_at(&encode_header(id, salt, self.size), 0)?;
        file.persist_all()?;
        if old != id {
            fs::rename(self.files.path(old), self.files.path(id))?;
            sync_dir(&self.files.dir)?;
        }
        let segment = self.segment(id, salt, self.size);
        Ok(Some(Spare { segment, file }))
    }

    /// Creates a segment and fills it with zeros.  Blocks that are merely allocated would each cost
    /// a journal flush when they are first written.
    fn create(self: &Arc<SegmentPool>, id: SegmentId) -> io::Result<Spare> {
        let new = self.files.dir.join(NEW);
        let made = self.create_as(&new, id);
        made.inspect_err(|_| drop(fs::remove_file(&new)))
    }

    /// Builds the segment under the temporary name `new`, syncs it, and renames it to `id`.
    fn create_as(self: &Arc<SegmentPool>, new: &Path, id: SegmentId) -> io::Result<Spare> {
        ignore_missing(fs::remove_file(new))?;
        let file = file::inodes::create(new, 0o600)?;
        // Otherwise XFS speculatively reserves up to the same size again beyond the growing file.
        preallocate(&file, 0, self.size).unwrap_or(Ok(()))?;
        // Larger writes make Linux cache the file in larger folios, which slow down each flush.
        let zeros = vec![0; self.size.min(64 << 10) as usize];
        let mut at = 0;
        while at < self.size {
            if self.spares.lock().closed {
                return Err(io::Error::other("closed"));
            }
            let len = (self.size - at).min(zeros.len() as u64);
            file.write_all_at(zeros.get(..len as usize).unwrap_or(&zeros), at)?;
            at += len;
            if at % SYNC_STEP == 0 && self.ready() > KEPT {
                file.persist_data()?;
            }
        }
        let salt = random_u64()?;
        file.write_all_at(&encode_header(id, salt, self.size), 0)?;
        file.persist_all()?;
        fs::rename(new, self.files.path(id))?;
        sync_dir(&self.files.dir)?;
        let segment = self.segment(id, salt, self.size);
        Ok(Spare { segment, file })
    }
}

/// The number of spare segments of `size` bytes to keep: fewer on a small disk.
fn wanted(dir: &Path, size: u64) -> io::Result<usize> {
    let share = usize::try_from(Disk::of(dir)?.all / SPARES_SHARE / size.max(1)).unwrap_or(SPARES);
    Ok(share.clamp(KEPT + 1, SPARES))
}

fn encode_header(id: SegmentId, salt: u64, size: u64) -> Vec<u8> {
    let words = [id.0, salt, size].map(u64::to_le_bytes);
    let mut out = [SEGMENT_MAGIC, words.as_flattened()].concat();
    let crc = crc32c::crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

/// The ID, salt and file size in a segment header; None if its checksum or magic is wrong.
pub(super) fn decode_header(head: &[u8]) -> Option<(SegmentId, u64, u64)> {
    let mut take = ByteReader(head);
    let fields = take.bytes(32)?;
    if take.u32()? != crc32c::crc32c(fields) {
        return None;
    }
    let mut take = ByteReader(fields);
    if take.bytes(8)? != SEGMENT_MAGIC {
        return None;
    }
    Some((SegmentId(take.u64()?), take.u64()?, take.u64()?))
}

#[cfg(test)]
mod tests;
