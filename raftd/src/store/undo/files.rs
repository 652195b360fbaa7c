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

//! Lists, measures and removes the files of the old copy.  Each step is safe to repeat.

use super::journal::NAME;
use crate::env::file::fs::{self, read_dir, remove_dir_all, remove_file};
use crate::env::file::{self, MetadataExt, sync_dir};
use crate::store::data_path::RETIRED_SUFFIX;
use crate::util::ignore_missing;
use std::io;
use std::path::{Path, PathBuf};

pub const KEPT_META: &str = "meta.kept";
pub const KEPT_LOG: &str = "wal.kept";
/// The kept log until it is complete.
pub const KEPT_LOG_NEW: &str = "wal.kept.new";

/// Whether the journal exists.
pub fn has_journal(dir: &Path) -> io::Result<bool> {
    dir.join(NAME).try_exists()
}

/// The 256 directories of the backing files.
pub fn subdirectories(dir: &Path) -> impl Iterator<Item = PathBuf> {
    (0..=u8::MAX).map(move |n| dir.join(format!("data/{n:02x}")))
}

/// Calls `each` with the path and the name of each file in data/.  Syncs the directories in which
/// it reports a change.
pub fn for_each_file(
    dir: &Path,
    mut each: impl FnMut(&Path, &str) -> io::Result<bool>,
) -> io::Result<()> {
    for sub in subdirectories(dir) {
        let names = match read_dir(&sub) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => continue,
            listed => listed?.map(|entry| Ok(entry?.file_name())),
        };
        let mut names = names.collect::<io::Result<Vec<_>>>()?;
        names.sort();
        let mut has_changed = false;
        for name in names {
            has_changed |= each(&sub.join(&name), &name.to_string_lossy())?;
        }
        if has_changed {
            sync_dir(&sub)?;
        }
    }
    Ok(())
}

/// The bytes and the number of the files that only the old copy needs, apart from the journal.
pub fn measure(dir: &Path) -> io::Result<(u64, u64)> {
    let parts = [KEPT_META, KEPT_LOG].map(|part| file::allocated_bytes(&dir.join(part)));
    let mut bytes = parts.into_iter().flatten().sum();
    let mut files = 0;
    for_each_file(dir, |path, name| {
        if name.ends_with(RETIRED_SUFFIX) {
            bytes += fs::metadata(path)?.blocks() * 512;
            files += 1;
        }
        Ok(false)
    })?;
    Ok((bytes, files))
}

/// Durably removes the journal, after which there is no old copy.
pub fn invalidate(dir: &Path) -> io::Result<()> {
    ignore_missing(remove_file(dir.join(NAME)))?;
    sync_dir(dir)
}

/// Removes the files that only the old copy has needed.
pub fn remove_remains(dir: &Path) -> io::Result<()> {
    for part in [KEPT_META, KEPT_LOG, KEPT_LOG_NEW] {
        ignore_missing(remove_dir_all(dir.join(part)))?;
    }
    for_each_file(dir, |path, name| {
        let is_retired = name.ends_with(RETIRED_SUFFIX);
        if is_retired {
            ignore_missing(remove_file(path))?;
        }
        Ok(is_retired)
    })
}
