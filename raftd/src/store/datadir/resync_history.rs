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

//! Records how resyncs have changed the backing files.  The metadata do not show that, and the
//! source of a later attempt may be older than that of an earlier one.
//!
//! ```text
//! resync.history   text, one record per line; ignored without the marker `resync`
//!                    upto N    the last complete resync has left data as of at most entry N
//!                    inode N   an attempt since then may have changed the backing file of inode N
//! ```
//!
//! A record is durable before the change.  So a line that a crash has left incomplete can be
//! ignored.  A file that the old metadata lack needs no record, because every attempt fetches it.
//! Nor does removing or shortening a file, which its length shows.

use crate::env::file::fs::{self, File};
use crate::env::file::{self, Durable, FileExt};
use crate::util::ignore_missing;
use common::fs::InodeNo;
use std::io;
use std::path::{Path, PathBuf};

const HISTORY: &str = "resync.history";

/// The records of earlier resyncs, to which the current attempt adds its own.
pub struct ResyncHistory {
    dir: PathBuf,
    /// Unchanged files may hold data as of this entry; 0 if there is no record.
    pub upto: u64,
    /// Sorted.
    changed: Vec<InodeNo>,
}

impl ResyncHistory {
    /// Reads the records, and writes them again durably: their sync may have failed or been killed.
    pub(in crate::store) fn load(dir: &Path) -> io::Result<ResyncHistory> {
        let bytes = match fs::read(dir.join(HISTORY)) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        file::replace(dir, HISTORY, 0o644, &bytes)?;
        let text = String::from_utf8_lossy(&bytes);
        let numbers = |word: &'static str| {
            let number = move |line: &str| line.strip_prefix(word)?.parse::<u64>().ok();
            text.lines().filter_map(number)
        };
        let mut changed: Vec<InodeNo> = numbers("inode ").map(InodeNo).collect();
        changed.sort_unstable();
        Ok(ResyncHistory {
            dir: dir.to_owned(),
            upto: numbers("upto ").max().unwrap_or(0),
            changed,
        })
    }

    /// Whether an earlier attempt may have changed the backing file of `ino`.
    pub fn has_changed(&self, ino: InodeNo) -> bool {
        self.changed.binary_search(&ino).is_ok()
    }

    /// Durably records that this attempt is about to change the backing files of `inodes`.
    pub fn record(&self, inodes: impl Iterator<Item = InodeNo>) -> io::Result<()> {
        let new = inodes.filter(|ino| !self.has_changed(*ino));
        let lines: Vec<String> = new.map(|ino| format!("inode {ino}\n")).collect();
        if lines.is_empty() {
            return Ok(());
        }
        // The first newline ends an incomplete line.
        let text = format!("\n{}", lines.concat());
        let file = File::options().write(true).open(self.dir.join(HISTORY))?;
        file.write_all_at(text.as_bytes(), file.metadata()?.len())?;
        file.persist_data()
    }
}

/// Whether a resync may have changed any backing file; true if that cannot be checked.  Older
/// releases leave no history.
pub(in crate::store) fn exists(dir: &Path) -> bool {
    dir.join(HISTORY).try_exists().unwrap_or(true)
}

/// Durably replaces the records by that of a complete resync, whose metadata are installed.
pub(super) fn reset(dir: &Path, upto: u64) -> io::Result<()> {
    file::replace(dir, HISTORY, 0o644, format!("upto {upto}\n").as_bytes())
}

/// Removes the records.  The next write of the marker syncs the directory.
pub(super) fn remove(dir: &Path) -> io::Result<()> {
    ignore_missing(fs::remove_file(dir.join(HISTORY)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_survive_an_incomplete_line() {
        let dir = crate::store::test_dir("history");
        let load = || ResyncHistory::load(&dir).unwrap();
        let record = |numbers: &[u64]| load().record(numbers.iter().map(|n| InodeNo(*n))).unwrap();
        reset(&dir, 77).unwrap();
        record(&[9, 5]);
        let written = fs::read(dir.join(HISTORY)).unwrap();
        assert_eq!(written, b"upto 77\n\ninode 9\ninode 5\n");
        fs::write(dir.join(HISTORY), [&written[..], b"ino\xff\0"].concat()).unwrap();
        record(&[7, 9]);
        assert_eq!(
            (load().upto, load().changed),
            (77, [5, 7, 9].map(InodeNo).into())
        );
        reset(&dir, 78).unwrap();
        assert_eq!((load().upto, load().changed), (78, Vec::new()));
        remove(&dir).unwrap();
        assert!(!exists(&dir) && load().upto == 0 && exists(&dir));
        fs::remove_dir_all(dir).unwrap();
    }
}
