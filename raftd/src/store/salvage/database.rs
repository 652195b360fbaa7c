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

//! Chooses the database to salvage, and copies what is left of it.
//!
//! The candidates are the commits that each database in the directory still has, and the empty
//! state from which a log begins.  A candidate is whole if its records add up to its digest.  An
//! older one that is whole is preferred if the log reaches as far from there.

use super::next;
use crate::fs::apply;
use crate::fs::fsck::{Notes, Subject, import_stray};
use crate::meta::digest::DigestSum;
use crate::meta::pages::{LostKeys, Pages, WalkResult};
use crate::meta::schema::describe;
use crate::meta::{DIGEST, LAST_APPLIED, Meta, MetaError, decode, digest_of};
use crate::store::log_store::remains::DamagedLog;
use crate::store::types::LogId;
use std::path::Path;
use std::rc::Rc;
use std::{fmt, io};

/// Bytes of records that are committed at a time.
const LOAD: usize = 16 << 20;
/// The lowest replicated key.  Keys below it are local to this node, and not needed.
const SHARED: &[u8] = b"\"";

#[derive(Default)]
pub struct Database {
    /// The directory's name, its database file, and the root page of the chosen commit.
    source: Option<(&'static str, Rc<Pages>, Option<usize>)>,
    walked: WalkResult,
    /// It has every record of the file system.
    pub is_complete: bool,
    /// It is complete, no page is damaged, and it is the commit that LMDB would open.
    is_current: bool,
    /// The last entry applied to this database, and the last one that the log can add.
    pub position: Option<LogId>,
    pub last_replayable: Option<LogId>,
}

impl Database {
    /// Picks the candidate from which `log` replays furthest, among all databases in `dir`.
    pub fn choose(dir: &Path, log: &DamagedLog) -> io::Result<Database> {
        let mut names = vec!["meta", "meta.bad"];
        if crate::store::datadir::resync::is_complete(dir) {
            names.push("meta.new");
        }
        Database::choose_among(dir, &names, log)
    }

    /// Like `choose`, among the databases in the subdirectories `names`.
    pub fn choose_among(
        dir: &Path,
        names: &[&'static str],
        log: &DamagedLog,
    ) -> io::Result<Database> {
        let mut best = Database {
            is_complete: true,
            last_replayable: log.last_replayable(None),
            ..Database::default()
        };
        for &name in names {
            let Some(pages) = Pages::open(&dir.join(name))?.map(Rc::new) else {
                continue;
            };
            let examine = |root| Database::examine_commit(name, pages.clone(), root, log);
            let mut found: Vec<_> = pages.roots().into_iter().filter_map(examine).collect();
            if found.iter().filter(|found| found.is_complete).count() < 2 {
                let others = pages.other_roots().into_iter().map(Some);
                let others = others.filter(|root| !pages.roots().contains(root));
                found.extend(others.filter_map(examine).filter(|found| found.is_complete));
            }
            for found in found {
                if found.rank() > best.rank() {
                    best = found;
                }
            }
        }
        Ok(best)
    }

    /// Orders candidates: by how far the log replays from them, then intact first, then newest.
    fn rank(&self) -> (u64, bool, u64, bool) {
        // If no entry can be applied, a few records rank above the empty state.
        let has_records = self.source.is_some() && !self.is_complete;
        let last_replayable = next(self.last_replayable).max(u64::from(has_records));
        let position = next(self.position);
        (last_replayable, self.is_complete, position, self.is_current)
    }

    /// Examines the LMDB commit at page `root` as a candidate.  It is complete if its records add
    /// up to their saved digest.  None if it has no replicated record.
    fn examine_commit(
        name: &'static str,
        pages: Rc<Pages>,
        root: Option<usize>,
        log: &DamagedLog,
    ) -> Option<Self> {
        let mut sum = DigestSum::default();
        let mut digest = None;
        let mut applied = None;
        let mut has_records = false;
        let mut walked = pages.walk(root, &mut |key, value| {
            sum = sum.with(digest_of(key, Some(value)));
            has_records |= key >= SHARED;
            match key {
                DIGEST => {
                    let parts = value.split_first_chunk();
                    digest = parts.map(|(sum, of)| (u64::from_be_bytes(*sum), of.to_vec()));
                }
                LAST_APPLIED => applied = Some(value.to_vec()),
                _ => {}
            }
        });
        let digest = digest.filter(|(_, of)| applied.as_ref().is_none_or(|applied| applied == of));
        let digest_matches = digest.as_ref().map(|(saved, _)| *saved == sum.0);
        let applied = applied.or(digest.map(|(_, of)| of));
        let id = |value: &[u8]| decode::<LogId>(value, "last applied").ok();
        let mut position = applied.as_deref().and_then(id);
        let is_located = walked.lost.intersects(SHARED, b"");
        let is_complete = position.is_some() && digest_matches.unwrap_or(!is_located);
        // Entries can be applied only if the key ranges of all lost records are known.
        let can_replay = position.is_some() && (is_complete || is_located);
        let is_current = is_complete && walked.lost.0.is_empty() && root == pages.current_root();
        if is_complete {
            walked.lost = LostKeys::default();
        } else if position.is_none() {
            pages.strays(&walked, &mut |key, value| {
                has_records |= key >= SHARED;
                position = position.max(id(value).filter(|_| key == LAST_APPLIED));
            });
        }
        has_records.then(|| Database {
            last_replayable: if can_replay {
                log.last_replayable(position)
            } else {
                position
            },
            source: Some((name, pages, root)),
            walked,
            is_complete,
            is_current,
            position,
        })
    }

    /// Opens the copy in `dir` that `copy_to` has made.
    pub fn open_copy(&self, dir: &Path, map_size: usize) -> Result<Meta, MetaError> {
        let meta = Meta::open(dir, map_size)?;
        if self.source.is_none() {
            apply::init(&mut meta.write())?;
        }
        Ok(meta)
    }

    /// Whether every missing replicated record lies in a key range that `lost` lists.
    pub fn is_loss_known(&self) -> bool {
        self.is_complete || self.lost().intersects(SHARED, b"")
    }

    /// The subdirectory of this database, if LMDB can safely read it there without a repaired copy.
    pub fn in_place(&self) -> Option<&'static str> {
        let (name, pages, _) = self.source.as_ref()?;
        (self.is_current && !pages.has_bad_sizes()).then_some(name)
    }

    pub fn lost(&self) -> &LostKeys {
        &self.walked.lost
    }

    /// Commits the valid records of this candidate's B-tree to `meta`.
    pub fn copy_to(&self, meta: &Meta) -> Result<(), MetaError> {
        let Some((_, pages, root)) = &self.source else {
            return Ok(());
        };
        let mut batch = Vec::new();
        let mut bytes = 0;
        let mut done = Ok(());
        let load = |batch: Vec<(Vec<u8>, Vec<u8>)>| {
            let records = batch.iter().map(|(key, value)| (&key[..], &value[..]));
            meta.import(&records.collect::<Vec<_>>())
        };
        pages.walk(*root, &mut |key, value| {
            if key == DIGEST || done.is_err() {
                return;
            }
            batch.push((key.to_vec(), value.to_vec()));
            bytes += key.len() + value.len();
            if bytes > LOAD {
                bytes = 0;
                done = load(std::mem::take(&mut batch));
            }
        });
        done.and_then(|()| load(batch))
    }

    /// Fills in lost records from unreachable pages, which may be stale, and notes their inodes.
    pub fn add_strays(&self, meta: &Meta, notes: &mut Notes) -> Result<(), MetaError> {
        let Some((_, pages, _)) = &self.source else {
            return Ok(());
        };
        let mut done = Ok(());
        let import =
            |key: &[u8], value: &[u8]| import_stray(&mut meta.write(), self.lost(), key, value);
        pages.strays(&self.walked, &mut |key, value| match import(key, value) {
            Ok(Some(ino)) => {
                let what = "restored from a copy that may be outdated";
                notes.insert((Subject::Inode(ino), what));
            }
            Ok(None) | Err(MetaError::Corrupt(_)) => {}
            Err(e) => done = Err(e),
        });
        done
    }
}

/// Whether `dir` has a database with any replicated record.
pub fn has_records(dir: &Path) -> io::Result<bool> {
    let Some(pages) = Pages::open(dir)? else {
        return Ok(false);
    };
    let mut found = false;
    for root in pages.roots() {
        pages.walk(root, &mut |key, _| found |= key >= SHARED);
    }
    Ok(found)
}

impl fmt::Display for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Some((name, ..)) = &self.source else {
            return f.write_str("none");
        };
        match self.position {
            Some(id) => write!(f, "{name}, as of entry {}", id.index)?,
            None => write!(f, "{name}, as of an unknown entry")?,
        }
        if !self.is_complete {
            f.write_str(", damaged")?;
        }
        // Lost ranges are half-open, and `key+0` is the smallest key after `key`.  So `key..key+0`
        // is one damaged record, and a range from `key+0` is a gap after the readable `key`.
        for range in &self.lost().0 {
            let first = range.start.strip_suffix(&[0]).unwrap_or(&range.start);
            if range.end.strip_suffix(&[0]) == Some(&range.start) {
                write!(f, "\ndatabase: damaged: {}", describe(&range.start))?;
            } else if first.is_empty() {
                write!(f, "\ndatabase: damaged at the beginning")?;
            } else {
                write!(f, "\ndatabase: damaged after {}", describe(first))?;
            }
        }
        Ok(())
    }
}
