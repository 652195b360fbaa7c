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

//! Support for a data directory on a copy-on-write file system.
//!
//! Such a file system writes changed blocks to a new place, and btrfs frees an old extent only when
//! none of it is in use.  On btrfs new files are therefore created with the no-copy attribute.
//! Overwrites still take space after a btrfs or ZFS snapshot and in files that were created without
//! it, so the cluster also limits them (fs/overwrite.rs).  After a btrfs snapshot, the Raft log
//! needs another gigabyte.  The attribute also turns off compression.

use super::reserves::Use;
use crate::env::file::Disk;
use crate::env::file::fs::{File, remove_file};
use common::log_warn;
use common::sys::file::{is_nocow, set_nocow, syncfs};
use common::sys::fskind::FsKind;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;

/// LMDB's lock file is replaced only if this many bytes are free.
const LOCK_SPACE: u64 = 4 << 20;

/// Sets the no-copy attribute on all directories, from which new files inherit it.  To be called
/// with the data directory locked and the database closed.
pub(super) fn disable(dir: &Path) {
    if let Err(e) = try_disable(dir) {
        log_warn!(e, "data directory: cannot disable copy-on-write");
    }
}

/// On btrfs, sets the no-copy attribute on all directories of the data directory `dir`.
fn try_disable(dir: &Path) -> io::Result<()> {
    if FsKind::of(File::open(dir)?.as_fd()) != FsKind::Btrfs {
        return Ok(());
    }
    let parts = ["", "wal", "meta", "data"].map(String::from).into_iter();
    for part in parts.chain((0..=u8::MAX).map(|n| format!("data/{n:02x}"))) {
        match File::open(dir.join(part)) {
            // It will inherit the attribute.
            Err(e) if e.kind() == io::ErrorKind::NotFound => (),
            opened => set_nocow(opened?.as_fd())?,
        }
    }
    // Remove a copy-on-write lock file, which LMDB recreates: it is written through a map, where a
    // full disk means SIGBUS.
    let lock = dir.join("meta/lock.mdb");
    let is_cow = File::open(&lock).is_ok_and(|file| lacks_nocow(&file, dir));
    if is_cow && Disk::of(dir)?.free >= LOCK_SPACE {
        remove_file(lock)?;
    }
    Ok(())
}

/// Whether the file lacks the no-copy attribute that a new one in `dir` would get.
pub(super) fn lacks_nocow(file: &File, dir: &Path) -> bool {
    let has = |file: &File| is_nocow(file.as_fd()).unwrap_or(false);
    !has(file) && File::open(dir).is_ok_and(|dir| has(&dir))
}

/// btrfs counts space as used or free only when a transaction commits, by default every
/// 30 seconds.  Forces a commit, and returns whether it succeeded.
pub(super) fn commit(dir: &Path) -> bool {
    // Use a separate descriptor, so that the checkpoint's still reports a failed write.
    File::open(dir).is_ok_and(|file| matches!(syncfs(&file), Some(Ok(()))))
}

/// On a copy-on-write disk that is low on space, forces a file system commit, which brings the free
/// space up to date.  Returns whether it did.
pub(super) fn commit_if_low(dir: &Path) -> bool {
    is_cow(dir)
        && Disk::of(dir).is_ok_and(|disk| Use::Optimization.available(disk) == 0)
        && commit(dir)
}

/// Whether an overwrite in that directory may need free space.
pub(super) fn is_cow(dir: &Path) -> bool {
    File::open(dir).is_ok_and(|dir| FsKind::of(dir.as_fd()).is_cow())
}

/// Like `Disk::of`, but up to date on a nearly full btrfs too.  May block on the disk.
pub(super) fn exact_space(dir: &Path) -> io::Result<Disk> {
    commit_if_low(dir);
    Disk::of(dir)
}
