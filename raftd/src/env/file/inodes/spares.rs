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

//! Empty files and directories whose inodes are registered.  A rename puts one to use.
//!
//! ```text
//! spare/N.new   not known to be registered
//! spare/N       registered
//! spare.N/      for N in DIRS: a directory, which is registered if spare/N exists
//! ```
//!
//! The directories are outside spare/, because a move to another parent also rewrites "..", and
//! FFS does not do both atomically.

use super::DIR;
use crate::env::file::{MetadataExt, OpenOptionsExt, open_retrying};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};

/// The slots of the spare files, and the number below which they are replenished.  The rest must
/// last for two periodic syncs, during which mainly the log takes one for each new segment.
pub const FILES: Range<Slot> = 0..64;
const LOW: usize = 48;
/// The slots of the spare directories: enough for a quarantine and the resync that follows it.
pub const DIRS: Range<Slot> = FILES.end..FILES.end + 4;
pub const ALL: Range<Slot> = FILES.start..DIRS.end;

pub type Slot = usize;

fn path(dir: &Path, slot: Slot) -> PathBuf {
    dir.join(slot.to_string())
}

/// The name of a spare file whose inode is not yet known to survive fsck(8).
fn new_path(dir: &Path, slot: Slot) -> PathBuf {
    dir.join(format!("{slot}.new"))
}

fn dir_path(dir: &Path, slot: Slot) -> PathBuf {
    dir.with_file_name(format!("{DIR}.{slot}"))
}

/// Whether it is time to replenish `spares`.
pub fn is_low(spares: &BTreeSet<Slot>) -> bool {
    spares.range(FILES).count() < LOW || spares.range(DIRS).count() < DIRS.len()
}

/// The spares that an earlier raftd has left.
pub fn find(dir: &Path) -> BTreeSet<Slot> {
    // A power cut in rename(2) leaves both names on FFS; the other may be in use.
    let is_unused = |file: fs::Metadata| file.len() == 0 && file.nlink() == 1;
    let is_spare = |slot: &Slot| fs::metadata(path(dir, *slot)).is_ok_and(is_unused);
    ALL.filter(is_spare).collect()
}

/// Creates the file for a vacant slot, and its directory if it has one.
pub fn prepare(dir: &Path, slot: Slot) -> io::Result<()> {
    // The creation or the rename reports any problem.
    let _ = fs::remove_file(path(dir, slot));
    let _ = fs::remove_file(new_path(dir, slot));
    if DIRS.contains(&slot) {
        fs::create_dir_all(dir_path(dir, slot))?;
    }
    let mut options = File::options();
    options.write(true).create_new(true).mode(0o600);
    options.open(new_path(dir, slot)).map(drop)
}

/// Gives a prepared file its name as a spare.  Call it only after a sync(2) has made its inode
/// durable.
pub fn publish(dir: &Path, slot: Slot) -> io::Result<()> {
    fs::rename(new_path(dir, slot), path(dir, slot))
}

/// Opens a spare and renames it to `to`.
pub fn take(dir: &Path, slot: Slot, to: &Path) -> io::Result<File> {
    let file = open_retrying(File::options().read(true).write(true), &path(dir, slot))?;
    fs::rename(path(dir, slot), to)?;
    Ok(file)
}

/// Renames a spare directory to `to`.
pub fn take_dir(dir: &Path, slot: Slot, to: &Path) -> io::Result<()> {
    fs::remove_file(path(dir, slot))?;
    let from = dir_path(dir, slot);
    // As in `find`, it may have a second name.  Its own name and "." make two links.
    if fs::metadata(&from)?.nlink() > 2 || fs::read_dir(&from)?.next().is_some() {
        return Err(io::ErrorKind::DirectoryNotEmpty.into());
    }
    fs::rename(from, to)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_published_files_without_a_second_name_are_spares() {
        let dir = std::env::temp_dir().join(format!("dfsd-spares-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        (0..4).for_each(|slot| prepare(&dir, slot).unwrap());
        (1..4).for_each(|slot| publish(&dir, slot).unwrap());
        take(&dir, 1, &dir.join("taken")).unwrap();
        fs::hard_link(path(&dir, 2), dir.join("interrupted")).unwrap();
        assert_eq!(find(&dir), [3].into());
        fs::remove_dir_all(dir).unwrap();
    }
}
