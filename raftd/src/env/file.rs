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

//! File primitives: free space, retrying opens and reads, direct reads, atomic replacement.

pub mod drive;
pub mod inodes;

use super::clock::{Instant, sleep_blocking};
use crate::util::{Mutex, ignore_missing, invalid, outer_path};
use common::fs::BLOCK;
use common::log_warn;
use common::sys::file::{LOST, O_DIRECT};
use nix::errno::Errno;
use nix::sys::statvfs::{Statvfs, statvfs};
use std::collections::BTreeMap;
use std::fmt;
use std::fs::{File, OpenOptions, read_dir, read_to_string, remove_file, rename};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

// Every other module takes its file types and calls from here.
pub use nix::fcntl::{Flock, FlockArg};
pub use nix::sys::{statvfs::fstatvfs, uio::pwritev};
pub use std::fs;
pub use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};

/// Bytes that `write_zeros` handles at a time.
pub const ZERO_STEP: usize = 64 << 10;

/// How long `open_retrying` waits for a free file descriptor.
const OPEN_TIMEOUT: Duration = Duration::from_secs(60);
const OPEN_RETRY: Duration = Duration::from_millis(20);
/// How long `read_retrying` retries a read error.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
const READ_RETRY: Duration = Duration::from_secs(1);

/// The bytes and inodes of a local file system: available to raftd, and total.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disk {
    pub free: u64,
    pub all: u64,
    pub inodes_free: u64,
    /// 0 if the file system allocates inodes on demand.  `inodes_free` is then large.
    pub inodes: u64,
}

impl Disk {
    pub fn of(dir: &Path) -> io::Result<Disk> {
        Ok(statvfs(dir)?.into())
    }
}

impl From<Statvfs> for Disk {
    // The widths of these fields differ between systems.
    #[allow(clippy::unnecessary_cast)]
    fn from(st: Statvfs) -> Disk {
        let bytes = |blocks| (blocks as u64).saturating_mul(st.fragment_size() as u64);
        let inodes = st.files() as u64;
        let free = st.files_available() as u64;
        Disk {
            free: bytes(st.blocks_available()),
            all: bytes(st.blocks()),
            inodes_free: if inodes == 0 { 1 << 32 } else { free },
            inodes,
        }
    }
}

/// `sync_all` and `sync_data` that reach the medium on every system; see drive.rs.
pub trait Durable {
    fn persist_all(&self) -> io::Result<()>;
    fn persist_data(&self) -> io::Result<()>;
}

impl Durable for File {
    fn persist_all(&self) -> io::Result<()> {
        self.sync_all().and_then(|()| drive::flush())
    }

    fn persist_data(&self) -> io::Result<()> {
        self.sync_data().and_then(|()| drive::flush())
    }
}

/// Disk space allocated to the files in a directory, in bytes.
pub fn allocated_bytes(dir: &Path) -> io::Result<u64> {
    let mut blocks = 0;
    for entry in read_dir(dir)? {
        // A file may have been removed since it was listed.
        blocks += entry?.metadata().map_or(0, |file| file.blocks());
    }
    Ok(512 * blocks)
}

/// Opens a file, and retries while the process or the system is out of file descriptors.  For
/// callers such as apply and checkpoints, where an error would stop the node.
pub fn open_retrying(options: &OpenOptions, path: &Path) -> io::Result<File> {
    let mut since = None;
    loop {
        let e = match options.open(path) {
            Err(e) if is_file_table_full(&e) => e,
            opened => return opened,
        };
        if since.is_none() {
            log_warn!(e, "{}", outer_path(path));
        }
        if since.get_or_insert_with(Instant::now).elapsed() > OPEN_TIMEOUT {
            return Err(e);
        }
        sleep_blocking(OPEN_RETRY);
    }
}

/// Reads until `buf` is full or the file ends, and returns the number of bytes read.  A read that
/// is not a multiple of `unit` counts as the end of the file, as with direct I/O.
pub fn read_full(file: &File, buf: &mut [u8], offset: u64, unit: usize) -> io::Result<usize> {
    let mut got = 0;
    while let Some(rest) = buf.get_mut(got..).filter(|r| !r.is_empty()) {
        match file.read_at(rest, offset.saturating_add(got as u64)) {
            Ok(0) => break,
            Ok(n) if n % unit != 0 => return Ok(got + n),
            Ok(n) => got += n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(got)
}

/// Zeroes a range where holes cannot be punched.  It skips zeros, so existing holes remain.
pub fn write_zeros(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let end = offset.saturating_add(len).min(file.metadata()?.len());
    let mut buf = vec![0; ZERO_STEP];
    let zeros = vec![0; ZERO_STEP];
    let mut at = offset;
    while at < end {
        let want = (end - at).min(ZERO_STEP as u64) as usize;
        let got = file.read_at(buf.get_mut(..want).unwrap_or(&mut []), at)?;
        if got == 0 {
            break;
        }
        let old = buf.get(..got);
        let new = zeros.get(..got).unwrap_or(&[]);
        if old != Some(new) {
            file.write_all_at(new, at)?;
        }
        at += got as u64;
    }
    Ok(())
}

/// Whether the error means that the disk cannot read the stored data.
pub fn is_unreadable(e: &io::Error) -> bool {
    e.raw_os_error().is_some_and(|errno| LOST.contains(&errno))
}

/// Runs `read`, retries media errors for READ_TIMEOUT, and then reports them as InvalidData.  All
/// nodes may share a storage device that is briefly away; they must not all discard their logs.
pub fn read_retrying<T>(
    what: impl fmt::Display,
    mut read: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let end = Instant::now() + READ_TIMEOUT;
    loop {
        let err = match read() {
            Err(err) => err,
            read => return read,
        };
        if !is_unreadable(&err) {
            return Err(io::Error::new(err.kind(), format!("{what}: read: {err}")));
        }
        if Instant::now() >= end {
            return Err(invalid(format!("{what}: read: {err}")));
        }
        log_warn!(err, "{what}");
        sleep_blocking(READ_RETRY);
    }
}

/// Reads `len` bytes, or up to the end of the file, bypassing the page cache where possible.
pub fn read_direct(path: &Path, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut options = OpenOptions::new();
    let direct = options.read(true).custom_flags(O_DIRECT);
    let file = match open_retrying(direct, path) {
        // Memory file systems may not support direct I/O.
        Err(e) if e.kind() == io::ErrorKind::InvalidInput => File::open(path)?,
        file => file?,
    };
    read_aligned(&file, offset, len, BLOCK as usize)
}

/// Reads `len` bytes at any `offset` with direct I/O, which needs an aligned buffer, offset and
/// size.  Doubles `align` until the disk accepts it: with a large alignment from the start, one bad
/// sector would make its neighbours unreadable too.
fn read_aligned(file: &File, offset: u64, len: usize, align: usize) -> io::Result<Vec<u8>> {
    const SECTOR_MAX: usize = 64 << 10;
    let before = (offset % align as u64) as usize;
    let size = (before + len).next_multiple_of(align);
    let mut buf = vec![0; size + align];
    let start = buf.as_ptr().align_offset(align).min(align);
    let aligned = buf.get_mut(start..start + size).unwrap_or_default();
    let got = match read_full(file, aligned, offset - before as u64, align) {
        Err(e) if e.kind() == io::ErrorKind::InvalidInput && align < SECTOR_MAX => {
            return read_aligned(file, offset, len, 2 * align);
        }
        got => got?,
    };
    let got = got.saturating_sub(before).min(len);
    buf.copy_within(start + before..start + before + got, 0);
    buf.truncate(got);
    Ok(buf)
}

/// Replaces the file `name` in `dir` atomically and durably.
pub fn replace(dir: &Path, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
    // Two threads can find the same damage at once, and would share the temporary file.
    // The lock is per directory, because the simulator runs many nodes in one process.
    static LOCKS: Mutex<BTreeMap<PathBuf, Arc<Mutex<()>>>> = Mutex::new(BTreeMap::new());
    let lock = LOCKS.lock().entry(dir.into()).or_default().clone();
    let _guard = lock.lock();
    let new = dir.join(format!("{name}.new"));
    // After a power cut in rename(2) on FFS this is a second name of the current file.
    ignore_missing(remove_file(&new))?;
    let mut file = inodes::create(&new, mode)?;
    file.write_all(bytes)?;
    file.persist_all()?;
    // Open until the new name is durable, or a drive could free this inode before that.
    let _old = File::open(dir.join(name));
    rename(&new, dir.join(name))?;
    sync_dir(dir)
}

/// Like `replace`, for contents that fit in one sector.  On a full disk, or to avoid a wait for
/// sync(2), it overwrites the old file in place, which is atomic for one sector.
pub fn replace_small(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let path = dir.join(name);
    let overwrite = || {
        let mut file = OpenOptions::new().write(true).open(&path)?;
        file.write_all(bytes)?;
        file.set_len(bytes.len() as u64)?;
        file.persist_all()
    };
    let has_same_len = || fs::metadata(&path).is_ok_and(|old| old.len() == bytes.len() as u64);
    if inodes::lacks_spare(dir) && has_same_len() {
        // A killed raftd may not have synced the name.
        return overwrite().and_then(|()| sync_dir(dir));
    }
    match replace(dir, name, 0o644, bytes) {
        Err(e) if e.kind() == io::ErrorKind::StorageFull => overwrite(),
        done => done,
    }
}

/// Creates a file of fixed length or overwrites it in place, which a full disk usually allows.
/// This is neither atomic nor durable, so the contents need a checksum.
pub fn overwrite_unsynced(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false);
    options.open(path)?.write_all_at(bytes, 0)
}

/// Makes creations, renames and removals in a directory durable.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    open_dir(dir)?.persist_all()
}

/// Opens a directory as `open_retrying` does.  An empty path means the working directory.
pub fn open_dir(dir: &Path) -> io::Result<File> {
    let here = Path::new(".");
    let dir = if dir == Path::new("") { here } else { dir };
    open_retrying(OpenOptions::new().read(true), dir)
}

/// The contents of a text file, or None if it does not exist.
pub fn read_optional(path: &Path) -> io::Result<Option<String>> {
    match read_to_string(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(None),
        text => text.map(Some),
    }
}

/// Whether the disk is full or the quota is exceeded.
pub fn is_full(e: &io::Error) -> bool {
    use io::ErrorKind::{QuotaExceeded, StorageFull};
    matches!(e.kind(), StorageFull | QuotaExceeded)
}

fn is_file_table_full(e: &io::Error) -> bool {
    let errno = e.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EMFILE | Errno::ENFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replace_never_writes_into_the_current_file() {
        let dir = std::env::temp_dir().join(format!("dfsd-replace-{}", std::process::id()));
        std::fs::create_dir(&dir).unwrap();
        replace(&dir, "f", 0o644, b"old").unwrap();
        std::fs::hard_link(dir.join("f"), dir.join("f.new")).unwrap();
        let old = File::open(dir.join("f")).unwrap();
        replace(&dir, "f", 0o644, b"new").unwrap();
        assert_eq!(io::read_to_string(old).unwrap(), "old");
        assert_eq!(std::fs::read(dir.join("f")).unwrap(), b"new");
        std::fs::remove_dir_all(dir).unwrap();
    }
}
