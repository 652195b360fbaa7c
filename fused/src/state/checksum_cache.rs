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

//! The mount's cache of block checksums, which all backing files share.
//!
//! Its unit is a chunk, the checksums of 1 MiB of data.  A random read fetches only its own chunks.
//! A smaller unit would hardly make that request cheaper, and a file would need more requests to
//! get warm.  A sequential read fetches a window of `CHECKSUM_WINDOW` blocks.

use super::checksums::{Checksums, Verdict};
use crate::util::lock;
use common::checksum::BAD;
use common::fs::{BLOCK, IO_MAX};
use common::msg::{CHECKSUM_WINDOW, CHECKSUMS_AT_OPEN};
use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The memory for the cache, in bytes.  It covers 28 GiB of data.
pub const CACHE_SIZE: usize = 32 << 20;
/// The number of blocks in a chunk.
const CHUNK: u64 = CHECKSUMS_AT_OPEN;
/// The memory for a chunk, in bytes, including its share of the table.
const CHUNK_COST: usize = CHUNK as usize * size_of::<u32>() + 128;
/// A read of this many blocks counts as sequential.  It is the usual size of a kernel's readahead,
/// whose requests can arrive out of order.
const LARGE_READ: u64 = 32;

// A window and one more chunk must cover each read that begins in the window.
const _: () = assert!(CHECKSUM_WINDOW.is_multiple_of(CHUNK) && IO_MAX as u64 <= CHUNK * BLOCK);

/// The `id` of a file, and the number of a chunk in it.
type Key = (u64, u64);

/// A part of a snapshot, with the `size` and `version` of its `Checksums`.
struct Chunk {
    values: Box<[u32]>,
    size: u64,
    version: u64,
    /// The file's `changes` at the snapshot.  The chunk is stale if they differ, so that an
    /// invalidation need not visit it.
    changes: u64,
    /// The chunk has been used since the clock hand last passed it.
    referenced: bool,
}

#[derive(Default)]
struct Table {
    chunks: BTreeMap<Key, Chunk>,
    /// Where the search for a chunk to evict continues.
    hand: Key,
}

impl Table {
    /// Evicts one chunk.  A recently used one gets a second chance.
    fn evict(&mut self) {
        while !self.chunks.is_empty() {
            let mut rest = self.chunks.range_mut(self.hand..);
            let unused = rest
                .find_map(|(key, chunk)| (!std::mem::take(&mut chunk.referenced)).then_some(*key));
            self.hand = unused.unwrap_or_default();
            if let Some(key) = unused {
                self.chunks.remove(&key);
                return;
            }
        }
    }

    fn remove(&mut self, keys: Range<Key>) {
        self.chunks.extract_if(keys, |_, _| true).for_each(drop);
    }
}

pub struct ChecksumCache {
    table: Mutex<Table>,
    chunks_max: usize,
    next_id: AtomicU64,
}

impl ChecksumCache {
    /// A cache that takes at most `size` bytes.
    pub fn new(size: usize) -> Arc<Self> {
        Arc::new(ChecksumCache {
            table: Mutex::default(),
            chunks_max: size / CHUNK_COST,
            next_id: AtomicU64::new(0),
        })
    }
}

/// The blocks of `len` bytes at the block-aligned `offset`.  There is always at least one.
fn blocks_of(offset: u64, len: usize) -> Range<u64> {
    let first = offset / BLOCK;
    first..first + (len as u64).div_ceil(BLOCK).max(1)
}

/// The positions of `blocks` in the values of chunk `number`.
fn positions(blocks: &Range<u64>, number: u64) -> Range<usize> {
    let position = |block: u64| block.saturating_sub(number * CHUNK).min(CHUNK) as usize;
    position(blocks.start)..position(blocks.end)
}

/// One backing file's part of the cache.
pub struct FileChecksums {
    cache: Arc<ChecksumCache>,
    id: u64,
    /// Counts the invalidations.  Changed only with the table locked.
    changes: AtomicU64,
    /// The block after the last read.
    read_end: AtomicU64,
}

impl FileChecksums {
    pub fn new(cache: &Arc<ChecksumCache>) -> Self {
        FileChecksums {
            cache: cache.clone(),
            id: cache.next_id.fetch_add(1, Ordering::Relaxed),
            changes: AtomicU64::new(0),
            read_end: AtomicU64::new(0),
        }
    }

    /// The keys of the chunks that `blocks` touch.
    fn keys(&self, blocks: &Range<u64>) -> Range<Key> {
        let end = blocks.end.max(blocks.start);
        (self.id, blocks.start / CHUNK)..(self.id, end.div_ceil(CHUNK))
    }

    /// Marks all checksums as stale after the file has changed from offset `from` on.  Data past
    /// `from` is no longer trusted: it may be left over from before a truncation.
    pub fn invalidate(&self, from: u64) {
        let mut table = lock(&self.cache.table);
        self.changes.fetch_add(1, Ordering::Relaxed);
        let number = from / BLOCK / CHUNK;
        if let Some(chunk) = table.chunks.get_mut(&(self.id, number)) {
            chunk.size = chunk.size.min(from);
        }
        table.remove((self.id, from.div_ceil(BLOCK * CHUNK))..(self.id, u64::MAX));
    }

    /// Marks all checksums as stale after a write of the range `bytes`.  Those of the written
    /// blocks are replaced by `BAD`, so that the old data no longer verifies.
    pub fn invalidate_range(&self, bytes: Range<u64>) {
        let mut table = lock(&self.cache.table);
        self.changes.fetch_add(1, Ordering::Relaxed);
        let blocks = bytes.start / BLOCK..bytes.end.div_ceil(BLOCK);
        for (&(_, number), chunk) in table.chunks.range_mut(self.keys(&blocks)) {
            let written = chunk.values.get_mut(positions(&blocks, number));
            written.unwrap_or_default().fill(BAD);
        }
    }

    /// The number of invalidations so far.  Read it before fetching checksums, and pass it to
    /// `insert`.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Relaxed)
    }

    /// Records a read of `len` bytes at the block-aligned `offset`.  Returns its span: the blocks
    /// whose checksums it should fetch if it needs any.
    pub fn plan_read(&self, offset: u64, len: usize) -> Range<u64> {
        let Range { start, end } = blocks_of(offset, len);
        let previous_end = self.read_end.swap(end, Ordering::Relaxed);
        // This recognizes each of several readers whose reads alternate.
        let leaves_cached_chunk = || {
            let next = start.div_ceil(CHUNK);
            let left = next.checked_sub(1).filter(|_| next * CHUNK < end);
            left.is_some_and(|left| {
                lock(&self.cache.table)
                    .chunks
                    .contains_key(&(self.id, left))
            })
        };
        let is_near = start.abs_diff(previous_end) <= CHUNK;
        if is_near || end - start >= LARGE_READ || leaves_cached_chunk() {
            let first = start - start % CHECKSUM_WINDOW;
            first..first + CHECKSUM_WINDOW + CHUNK
        } else {
            start - start % CHUNK..end.next_multiple_of(CHUNK)
        }
    }

    /// Caches the `checksums` of a span.  `changes` is what `changes()` returned before they were
    /// fetched: if the file was invalidated since, they may be stale and are dropped.
    pub fn insert(&self, checksums: &Checksums, changes: u64) {
        debug_assert!(checksums.first_block.is_multiple_of(CHUNK));
        let mut table = lock(&self.cache.table);
        if changes != self.changes() {
            return;
        }
        let (chunks, _) = checksums.values.as_chunks::<{ CHUNK as usize }>();
        for (number, values) in (checksums.first_block / CHUNK..).zip(chunks) {
            let chunk = Chunk {
                values: Box::new(*values),
                size: checksums.size,
                version: checksums.version,
                changes,
                referenced: true,
            };
            table.chunks.insert((self.id, number), chunk);
            if table.chunks.len() > self.cache.chunks_max {
                table.evict();
            }
        }
    }

    /// Copies the checksums for `len` bytes at the block-aligned `offset`, if they are all cached.
    /// Chunks of different versions are not joined, because a read has only one.
    fn get(&self, offset: u64, len: usize) -> Option<Checksums> {
        let blocks = blocks_of(offset, len);
        let count = (blocks.end - blocks.start) as usize;
        let mut values = Vec::with_capacity(count);
        let mut size = u64::MAX;
        let mut version = None;
        let mut is_stale = false;
        let mut table = lock(&self.cache.table);
        for (&(_, number), chunk) in table.chunks.range_mut(self.keys(&blocks)) {
            if *version.get_or_insert(chunk.version) != chunk.version {
                return None;
            }
            values.extend_from_slice(chunk.values.get(positions(&blocks, number))?);
            size = size.min(chunk.size);
            is_stale |= chunk.changes != self.changes();
            chunk.referenced = true;
        }
        (values.len() == count).then_some(Checksums {
            first_block: blocks.start,
            values,
            size,
            version: version?,
            is_stale,
        })
    }

    /// Whether checksums are cached for `len` bytes at the block-aligned `offset`.
    pub fn has(&self, offset: u64, len: usize) -> bool {
        self.get(offset, len).is_some()
    }

    /// Verifies a read against the cached checksums, and also returns their `version`.  Unless it
    /// is valid, those of its `span` are evicted, so that they are fetched again.
    pub fn verify(
        &self,
        offset: u64,
        bytes: &[u8],
        wanted: usize,
        span: &Range<u64>,
    ) -> (Verdict, u64) {
        let Some(checksums) = self.get(offset, wanted) else {
            return (Verdict::Unknown, 0);
        };
        let verdict = checksums.verify(offset, bytes, wanted);
        if verdict != Verdict::Valid {
            lock(&self.cache.table).remove(self.keys(span));
        }
        (verdict, checksums.version)
    }
}

impl Drop for FileChecksums {
    fn drop(&mut self) {
        lock(&self.cache.table).remove((self.id, 0)..(self.id, u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use Verdict::{Mismatch, Unknown, Valid};
    use common::checksum::block_checksum;

    const PAGE: usize = BLOCK as usize;
    const MIB: u64 = 1 << 20;
    const SIZE: u64 = 1 << 40;
    /// Every block of a test file has this byte.
    static DATA: [u8; 2 * PAGE] = [7; 2 * PAGE];

    fn file() -> FileChecksums {
        FileChecksums::new(&ChecksumCache::new(CACHE_SIZE))
    }

    fn snapshot(span: Range<u64>, size: u64) -> Checksums {
        let within = size.div_ceil(BLOCK).saturating_sub(span.start);
        let count = span.end - span.start;
        let values = vec![block_checksum(&DATA[..PAGE]); count.min(within) as usize];
        Checksums::new(span.start, count, (size, values))
    }

    /// Reads `len` bytes at each of `offsets`.  Returns the number of blocks in each fetch.
    fn read(file: &FileChecksums, len: usize, offsets: impl IntoIterator<Item = u64>) -> Vec<u64> {
        let mut fetches = Vec::new();
        for offset in offsets {
            let span = file.plan_read(offset, len);
            if !file.has(offset, len) {
                fetches.push(span.end - span.start);
                file.insert(&snapshot(span, SIZE), file.changes());
                assert!(file.has(offset, len));
            }
        }
        fetches
    }

    /// The verdict on `len` bytes, if two blocks were wanted at `offset`.  Evicts nothing.
    fn verdict(file: &FileChecksums, offset: u64, len: usize) -> Verdict {
        file.verify(offset, &DATA[..len], DATA.len(), &(0..0)).0
    }

    fn cached(cache: &ChecksumCache) -> usize {
        lock(&cache.table).chunks.len()
    }

    #[test]
    fn a_random_read_fetches_its_chunk_once() {
        let file = file();
        let places = || (1..=512).map(|i| i * 16 * MIB);
        assert_eq!(read(&file, PAGE, places()), [CHUNK; 512]);
        assert_eq!(read(&file, PAGE, places().rev()), [0; 0]);
        assert_eq!(read(&file, 2 * PAGE, [100 * MIB - BLOCK]), [2 * CHUNK]);
    }

    #[test]
    fn sequential_reads_fetch_once_for_each_window() {
        let offsets = |len: usize| (0..64 * MIB / len as u64).map(move |i| i * len as u64);
        for len in [PAGE, 3 * PAGE, 32 * PAGE, 255 * PAGE, IO_MAX] {
            assert_eq!(read(&file(), len, offsets(len)).len(), 4, "{len}");
        }
        // A small first read after a seek looks random.
        assert_eq!(read(&file(), PAGE, offsets(PAGE).rev()).len(), 4 + 1);
        let alternating = offsets(PAGE).flat_map(|at| [at, at + 1024 * MIB]);
        assert_eq!(read(&file(), PAGE, alternating).len(), 2 * 4 + 1);
    }

    #[test]
    fn files_share_the_limit_and_used_chunks_stay() {
        let cache = ChecksumCache::new(100 * CHUNK_COST);
        let files = [(); 3].map(|()| FileChecksums::new(&cache));
        let [hot, cold @ ..] = &files;
        let mut hot_fetches = 0;
        for i in 1..1000 {
            for file in cold {
                read(file, PAGE, [i * 4 * MIB]);
            }
            hot_fetches += read(hot, PAGE, [8 * MIB, 80 * MIB]).len();
            assert!(cached(&cache) <= 100);
        }
        // The first eviction finds all chunks used.
        assert!(hot_fetches <= 4, "{hot_fetches}");
        assert_eq!(cached(&cache), 100);
        drop(files);
        assert_eq!(cached(&cache), 0);
    }

    #[test]
    fn a_write_invalidates_its_blocks_in_its_file() {
        let file = file();
        let other = FileChecksums::new(&file.cache);
        for file in [&file, &other] {
            read(file, PAGE, [0]);
        }
        file.invalidate_range(MIB - 1..MIB + 1);
        let around = [-3, -2, 0, 1].map(|i| MIB.strict_add_signed(i * BLOCK as i64));
        let verdicts = |file| around.map(|at| verdict(file, at, DATA.len()));
        assert_eq!(verdicts(&file), [Valid, Mismatch, Mismatch, Valid]);
        assert_eq!(verdicts(&other), [Valid; 4]);
        let before = cached(&file.cache);
        file.verify(MIB, &DATA, DATA.len(), &(CHUNK..2 * CHUNK));
        assert!(!file.has(MIB, PAGE));
        assert_eq!(cached(&file.cache), before - 1);
    }

    #[test]
    fn no_data_is_trusted_past_a_change() {
        for from in [MIB - 1, MIB, MIB + 1, MIB + BLOCK, 3 * MIB / 2] {
            let file = file();
            read(&file, PAGE, [0]);
            file.invalidate(from);
            file.invalidate(8 * MIB);
            for at in (0..4 * MIB).step_by(PAGE) {
                let want = if at + 2 * BLOCK <= from {
                    Valid
                } else {
                    Unknown
                };
                assert_eq!(verdict(&file, at, DATA.len()), want, "{from} {at}");
            }
        }
    }

    #[test]
    fn any_change_puts_the_end_of_the_file_in_doubt() {
        let changes: [fn(&FileChecksums); 2] = [
            |file| file.invalidate(SIZE),
            |file| file.invalidate_range(SIZE..SIZE + 1),
        ];
        for change in changes {
            let file = file();
            let short = snapshot(0..CHUNK, BLOCK);
            file.insert(&short, 0);
            assert_eq!(verdict(&file, 0, PAGE), Valid);
            change(&file);
            assert_eq!(verdict(&file, 0, PAGE), Unknown);
            file.insert(&short, 0);
            assert_eq!(verdict(&file, 0, PAGE), Unknown, "fetched before");
            file.insert(&short, file.changes());
            assert_eq!(verdict(&file, 0, PAGE), Valid);
        }
    }

    #[test]
    fn chunks_of_different_versions_are_not_joined() {
        let file = file();
        file.insert(&snapshot(0..CHUNK, SIZE), 0);
        let mut second = snapshot(CHUNK..2 * CHUNK, SIZE);
        for (version, want) in [(0, Valid), (5, Unknown)] {
            second.version = version;
            file.insert(&second, 0);
            assert_eq!(verdict(&file, MIB - BLOCK, DATA.len()), want);
        }
        assert_eq!(file.verify(MIB, &DATA, DATA.len(), &(0..0)), (Valid, 5));
    }
}
