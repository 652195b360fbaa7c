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

//! Replaces a mostly empty database by a smaller copy, since LMDB never shrinks its file.
//!
//! ```text
//! meta/copyN.mdb        the copy, until it is renamed to data.mdb; N is 0 or 1
//! meta/copyN.mdb-lock   its lock file, which stays in use after that
//! ```
//!
//! Records are copied in key order, in short steps between checkpoints.  A checkpoint also commits
//! to the copy its changes to the keys that are already copied.  At the rename both files are thus
//! durable and have the same records, so a crash may leave either.  Readers and apply wait only
//! for the exchange of a pointer.
//!
//! The copy is not reopened, so the next one needs the other name: two open databases must not
//! share a lock file.

use super::key::Key;
use super::lmdb::{GROWTH_STEP, Lmdb, NEW_FILE, create_file, dir_of};
use super::overlay::Records;
use super::record::{is_key_intact, verified_value};
use super::{BLOCK_CHECKSUMS, MapSpace, Meta, MetaError, MetaResult};
use crate::env::file::{self, fs, inodes};
use crate::env::tuning::Tunable;
use crate::util::ignore_missing;
use common::{fatal, log_warn};
use heed::PutFlags;
use std::ops::Bound;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const COPIES: [&str; 2] = ["copy0.mdb", "copy1.mdb"];
/// A file is compacted if it has more free pages than this for each used one.  Checkpoints that
/// change every page keep two.
const FREE_PER_USED: u64 = 3;
/// The fewest bytes that are worth a compaction.
const GAIN_MIN: u64 = 4 << 20;
/// One step copies this part of `GAIN_MIN`.  A large commit would delay the flushes of the log.
const STEP_SHARE: u64 = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CompactionStep {
    /// No compaction is needed, or the disk has no space for it.
    Idle,
    /// The next step can follow at once.
    Copied,
    /// A peer is reading the old file, or the copy would have to wait for sync(2).
    Deferred,
    Finished,
}

#[derive(Default)]
pub(super) struct Compaction {
    copy: Option<PartialCopy>,
    /// Whether the current database was opened under the first name in `COPIES`.
    is_first_taken: bool,
    /// Why a checkpoint has discarded the copy; the next step reports it.
    error: Option<MetaError>,
}

struct PartialCopy {
    meta: Box<Meta>,
    /// The copy has the records of the last checkpoint up to and including this key.
    last: Option<Vec<u8>>,
}

fn gain_min() -> u64 {
    Tunable::MapGrowthBytes.or(GAIN_MIN)
}

/// Whether the database file has enough free pages to be worth a compaction.  With `write_map` the
/// new file is preallocated in steps, so less space is gained.
fn is_mostly_empty(space: MapSpace, write_map: bool) -> bool {
    let after = if write_map {
        (2 * space.used()).next_multiple_of(Tunable::MapGrowthBytes.or(GROWTH_STEP) as u64)
    } else {
        space.used()
    };
    space.free > FREE_PER_USED * space.used() && space.stored + space.free >= after + gain_min()
}

/// Frees the space of unfinished copies.
pub(super) fn remove_copies(dir: &Path) {
    for name in COPIES.into_iter().chain([NEW_FILE]) {
        if let Err(e) = ignore_missing(fs::remove_file(dir.join(name))) {
            log_warn!(e, "metadata: {name}");
        }
    }
}

impl PartialCopy {
    fn create(old: &Lmdb, name: &str) -> MetaResult<PartialCopy> {
        let path = old.path.with_file_name(name);
        // After a power cut in rename(2) on FFS this is a second name of the current file.
        ignore_missing(fs::remove_file(&path))?;
        create_file(&path, 0, old.write_map)?;
        let meta = Box::new(Meta::new(Lmdb::open(&path, old.map_size, old.write_map)?)?);
        Ok(PartialCopy { meta, last: None })
    }

    /// The bytes of the pages that hold records.
    fn stored(&self) -> MetaResult<u64> {
        let space = self.meta.space();
        // The read transaction would be stale after the next commit.
        self.meta.lmdb().idle.lock().clear();
        Ok(space?.stored)
    }

    /// Copies the next records with their stored checksums.  Returns false if none is left.
    fn extend(&mut self, old: &Lmdb) -> MetaResult<bool> {
        let source = old.env.read_txn()?;
        let new = self.meta.lmdb();
        let after = self.last.as_deref();
        let bounds = (
            after.map_or(Bound::Unbounded, Bound::Excluded),
            Bound::Unbounded,
        );
        let mut records = Vec::new();
        let mut bytes = 0;
        let limit = gain_min() / STEP_SHARE;
        for record in old.db.range(&source, &bounds)? {
            let (key, stored) =
                record.map_err(|e| old.report_damage(after.unwrap_or_default(), Some(e)))?;
            let is_recomputable = key.starts_with(BLOCK_CHECKSUMS) && is_key_intact(key, stored);
            if !is_recomputable && verified_value(key, stored).is_none() {
                return Err(old.report_damage(key, None));
            }
            records.push((key, stored));
            bytes += (key.len() + stored.len()) as u64;
            if bytes >= limit {
                break;
            }
        }
        self.meta.commit(|txn| {
            if after.is_none() {
                // A new database has a format record.
                new.db.clear(txn)?;
            }
            for (key, stored) in &records {
                new.db.put_with_flags(txn, PutFlags::APPEND, key, stored)?;
            }
            Ok(())
        })?;
        if let Some((key, _)) = records.last() {
            self.last = Some(key.to_vec());
        }
        let has_more = bytes >= limit;
        if !has_more && old.db.len(&source)? != new.db.len(&*new.env.read_txn()?)? {
            return Err(MetaError::Corrupt("database: records missing"));
        }
        Ok(has_more)
    }
}

impl Meta {
    /// Begins or continues a compaction, if one is needed and the rest of the copy fits in half of
    /// the `available` bytes.  After an error the copy is gone and the database is unchanged.
    pub fn compact(&self, available: u64) -> MetaResult<CompactionStep> {
        let mut compaction = self.compaction.lock();
        let step = self.compaction_step(&mut compaction, available);
        if matches!(step, Ok(CompactionStep::Idle) | Err(_)) {
            self.discard_copy(&mut compaction);
        }
        step.inspect_err(|_| remove_copies(dir_of(&self.lmdb().path)))
    }

    /// Whether a file of the database may have lost its name, but not yet its blocks.
    pub fn is_freeing(&self) -> bool {
        self.is_freeing.load(Ordering::SeqCst)
    }

    /// Runs `free`, which removes a database file, with `is_freeing` set.  A measurement of the
    /// disk then knows that the free space is about to rise.
    fn while_freeing<T>(&self, free: impl FnOnce() -> T) -> T {
        self.is_freeing.store(true, Ordering::SeqCst);
        let result = free();
        self.is_freeing.store(false, Ordering::SeqCst);
        result
    }

    /// Copies the next batch of records to the smaller database, and installs that once it is
    /// complete.  The rest of the copy must fit in half of the `available` bytes of the disk.
    fn compaction_step(
        &self,
        state: &mut Compaction,
        available: u64,
    ) -> MetaResult<CompactionStep> {
        state.error.take().map_or(Ok(()), Err)?;
        let old = self.lmdb();
        let space = self.space()?;
        let (is_needed, copied) = match &state.copy {
            // New records may have taken the free pages.
            Some(copy) => (space.free > space.stored, copy.stored()?),
            None => (is_mostly_empty(space, old.write_map), 0),
        };
        let fits = space.stored.saturating_sub(copied) < available / 2;
        // A salvage may need the free pages of a damaged file.
        if !is_needed || !fits || old.alarm().is_some() {
            return Ok(CompactionStep::Idle);
        }
        if self.export.is_needed() || state.copy.is_none() && inodes::lacks_spare(&old.path) {
            return Ok(CompactionStep::Deferred);
        }
        let [first, second] = COPIES;
        let mut copy = match state.copy.take() {
            Some(copy) => copy,
            None => PartialCopy::create(&old, if state.is_first_taken { second } else { first })?,
        };
        if copy.extend(&old)? {
            state.copy = Some(copy);
            return Ok(CompactionStep::Copied);
        }
        self.while_freeing(|| self.install(copy, old))?;
        state.is_first_taken = !state.is_first_taken;
        Ok(CompactionStep::Finished)
    }

    /// Makes a complete copy the database, and closes the `old` one.
    fn install(&self, copy: PartialCopy, old: Arc<Lmdb>) -> MetaResult<()> {
        let new = copy.meta.lmdb();
        drop(copy);
        let mut new = Arc::into_inner(new).ok_or(MetaError::Corrupt("database"))?;
        let renamed = match fs::rename(&new.path, &old.path) {
            Err(e) if file::is_full(&e) => return Err(e.into()),
            renamed => renamed,
        };
        if let Err(e) = renamed.and_then(|()| file::sync_dir(dir_of(&old.path))) {
            // The next start may find either file, so neither may take another checkpoint.
            fatal!(e, "checkpoint");
        }
        new.path = old.path.clone();
        new.damaged = old.damaged.clone();
        let layers = self.layers.exclusive();
        self.export.end();
        *self.lmdb.write() = Arc::new(new);
        drop(layers);
        // This frees the blocks, which may take long.
        drop(old);
        Ok(())
    }

    /// Repeats a checkpoint's changes in the part of the database that is already copied.  After an
    /// error the copy is discarded, and the next compaction step reports the error.
    pub(super) fn update_copy(&self, state: &mut Compaction, changes: &Records) {
        let Some(PartialCopy {
            meta,
            last: Some(last),
        }) = &state.copy
        else {
            return;
        };
        if let Err(e) = meta.commit_changes(changes.range(..=Key::new(last))) {
            state.error = Some(e);
            self.discard_copy(state);
        }
    }

    /// Abandons the compaction in progress, if any, and removes its unfinished copy of the
    /// database.
    pub(super) fn discard_copy(&self, state: &mut Compaction) {
        if let Some(copy) = state.copy.take() {
            drop(copy);
            self.while_freeing(|| remove_copies(dir_of(&self.lmdb().path)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::SCRUB_EXPORT;
    use super::super::lmdb::{FILE, needs_write_map};
    use super::super::tests::{Dir, checkpoint};
    use super::CompactionStep::*;
    use super::*;
    use std::collections::BTreeMap;
    use std::os::unix::fs::FileExt;

    const MAP: usize = 256 << 20;
    const PLENTY: u64 = u64::MAX;
    const RECORDS: u32 = 600;
    const VALUE: usize = 30_000;

    fn key(n: u32) -> Vec<u8> {
        format!("k{n:04}").into()
    }

    fn records(meta: &Meta) -> BTreeMap<Vec<u8>, u32> {
        let view = meta.read();
        let all = view.range(b"", b"").unwrap().map(Result::unwrap);
        all.map(|(k, v)| (k.to_vec(), crc32c::crc32c(v))).collect()
    }

    /// Fills the database, and leaves enough records for three steps.
    fn fill_and_thin(meta: &Meta) {
        (0..RECORDS).for_each(|n| meta.write().put(&key(n), vec![n as u8; VALUE]));
        meta.write().put(b"!c1", vec![1]);
        checkpoint(meta);
        assert_eq!(meta.compact(PLENTY).unwrap(), Idle);
        for n in (0..RECORDS).filter(|n| n % 6 != 0) {
            meta.write().delete(&key(n)).unwrap();
        }
        checkpoint(meta);
    }

    fn begun(name: &str) -> (Dir, Meta) {
        let dir = Dir::new(name);
        let meta = Meta::open(&dir.0, MAP).unwrap();
        fill_and_thin(&meta);
        assert_eq!(meta.compact(PLENTY).unwrap(), Copied);
        assert!(has_copy(&dir));
        (dir, meta)
    }

    fn has_copy(dir: &Dir) -> bool {
        COPIES.iter().any(|name| dir.0.join(name).exists())
    }

    fn finish(meta: &Meta) -> MetaResult<CompactionStep> {
        let mut steps = std::iter::repeat_with(|| meta.compact(PLENTY));
        steps.find(|step| !matches!(step, Ok(Copied))).unwrap()
    }

    #[test]
    fn checkpoints_and_readers_continue() {
        for write_map in [needs_write_map(), true] {
            let dir = Dir::new("compact");
            let size = || fs::metadata(dir.0.join(FILE)).unwrap().len();
            let meta = Meta::open_as(&dir.0, MAP, write_map).unwrap();
            // The third round uses the first name again.
            for _ in 0..3 {
                fill_and_thin(&meta);
                let before = size();
                for step in 1.. {
                    for n in (0..RECORDS).step_by(6) {
                        meta.write().put(&key(n), vec![step as u8; VALUE]);
                        meta.write().put(&key(n + 1 + step % 2), vec![step as u8]);
                        meta.write().delete(&key(n + 2 - step % 2)).unwrap();
                    }
                    checkpoint(&meta);
                    meta.write().put(b"in memory", vec![step as u8]);
                    let expected = records(&meta);
                    let done = std::thread::scope(|scope| {
                        let step = scope.spawn(|| meta.compact(PLENTY).unwrap());
                        while !step.is_finished() {
                            assert_eq!(records(&meta), expected);
                        }
                        step.join().unwrap()
                    });
                    assert_eq!(records(&meta), expected);
                    if done != Copied {
                        assert_eq!((done, step), (Finished, 3));
                        break;
                    }
                }
                assert!(size() <= before / 2 && !has_copy(&dir));
                assert_eq!(meta.compact(PLENTY).unwrap(), Idle);
                meta.verify_structure().unwrap();
            }
            checkpoint(&meta);
            let expected = records(&meta);
            drop(meta);
            assert_eq!(records(&Meta::open(&dir.0, MAP).unwrap()), expected);
        }
    }

    #[test]
    fn a_crash_leaves_no_copy() {
        let (dir, meta) = begun("compact-crash");
        let expected = records(&meta);
        drop(meta);
        // As after a power cut in rename(2) on FFS.
        fs::hard_link(dir.0.join(FILE), dir.0.join(COPIES[1])).unwrap();
        let meta = Meta::open(&dir.0, MAP).unwrap();
        assert!(!has_copy(&dir));
        assert_eq!(finish(&meta).unwrap(), Finished);
        assert_eq!(records(&meta), expected);
    }

    #[test]
    fn a_full_disk_gets_the_space_of_the_copy() {
        let (dir, meta) = begun("compact-full");
        for _ in 0..2 {
            assert_eq!(meta.compact(1 << 20).unwrap(), Idle);
            assert!(!has_copy(&dir));
        }
        assert_eq!(finish(&meta).unwrap(), Finished);
    }

    #[test]
    fn a_resync_is_awaited_but_not_the_scrub() {
        let (_dir, meta) = begun("compact-export");
        assert!(meta.begin_export(7).unwrap());
        assert_eq!(finish(&meta).unwrap(), Deferred);
        assert!(meta.read_export(7, b"", |_, _| true).unwrap());
        assert!(meta.begin_export(SCRUB_EXPORT).unwrap());
        assert_eq!(finish(&meta).unwrap(), Finished);
        assert!(!meta.read_export(SCRUB_EXPORT, b"", |_, _| true).unwrap());
    }

    #[test]
    fn a_damaged_database_is_kept() {
        let (dir, meta) = begun("compact-damage");
        drop(meta);
        let path = dir.0.join(FILE);
        let file = fs::File::options().write(true).open(&path).unwrap();
        for (n, page) in fs::read(&path).unwrap().chunks(4096).enumerate() {
            if page == [252; 4096] {
                file.write_all_at(&[0], n as u64 * 4096).unwrap();
            }
        }
        let meta = Meta::open(&dir.0, MAP).unwrap();
        assert!(finish(&meta).unwrap_err().is_damage());
        assert!(meta.alarm().is_some() && !has_copy(&dir));
        assert_eq!(meta.compact(PLENTY).unwrap(), Idle);
    }
}
