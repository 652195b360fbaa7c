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

//! What a node takes of its disk and of the system's table of open files, when
//! dfsd.conf does not say.  raftd only.  All of it is this node's own affair:
//! the log hears of it only by what the node reports that it can hold.

#![forbid(unsafe_code)]

pub mod inodes;

use common::fs::BLOCK;
use common::log_warn;
use common::sys::file::{LOST, O_DIRECT};
use nix::errno::Errno;
use nix::sys::statvfs::statvfs;
use std::fmt;
use std::fs::{read_dir, remove_file, rename, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

const MIB: u64 = 1 << 20;
/// What the log comes to between two checkpoints when there is much to do, with
/// its spare segments.
const LOG: u64 = 384 * MIB;
const RESERVE: (u64, u64) = (64 * MIB, 256 * MIB);
const RESERVE_SHARE: u64 = 8;
const LOG_LIMIT: (u64, u64) = (256 * MIB, 4096 * MIB);
const LOG_LIMIT_SHARE: u64 = 4;

/// Bytes that are looked at at a time where no hole can be made.
pub(super) const ZERO_STEP: usize = 64 << 10;

/// For how long a file is tried to open when there are too many.
const PATIENCE: Duration = Duration::from_secs(60);
const RETRY: Duration = Duration::from_millis(20);
/// For how long the disk is asked for what it cannot read.
const READ_PATIENCE: Duration = Duration::from_secs(10);
const READ_RETRY: Duration = Duration::from_secs(1);

/// Bytes of a file system: what is free for us, and all.
#[derive(Clone, Copy, Debug)]
pub struct Disk {
    pub free: u64,
    pub all: u64,
}

/// Why a disk is too small, in megabytes.
#[derive(Debug, PartialEq, Eq)]
pub enum TooSmall {
    /// For a new data directory.
    Free { free: u64, need: u64 },
    /// For what dfsd.conf says.
    Conf { all: u64, need: u64 },
}

impl fmt::Display for TooSmall {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            TooSmall::Free { free, need } => {
                write!(f, "the disk has {free} MB free, a new node needs {need} MB")
            }
            TooSmall::Conf { all, need } => {
                write!(
                    f,
                    "log limit and reserve are {need} MB, the disk has {all} MB"
                )
            }
        }
    }
}

fn share(of: u64, share: u64, (least, most): (u64, u64)) -> u64 {
    (of / share).clamp(least, most)
}

impl Disk {
    pub fn of(dir: &Path) -> io::Result<Disk> {
        let st = statvfs(dir)?;
        // The widths of these differ between systems.
        #[allow(clippy::unnecessary_cast)]
        let (unit, free, all) = (
            st.fragment_size() as u64,
            st.blocks_available() as u64,
            st.blocks() as u64,
        );
        Ok(Disk {
            free: free.saturating_mul(unit),
            all: all.saturating_mul(unit),
        })
    }

    /// Like `of`, but up to date on a nearly full btrfs too.  It may wait for the disk.
    pub fn exact(dir: &Path) -> io::Result<Disk> {
        super::cow::commit_if_low(dir);
        Disk::of(dir)
    }

    /// Whether a node can begin there.
    pub fn check_new(&self, reserve: u64) -> Result<(), TooSmall> {
        let need = LOG.saturating_add(reserve);
        match self.free < need {
            true => Err(TooSmall::Free {
                free: self.free / MIB,
                need: need.div_ceil(MIB),
            }),
            false => Ok(()),
        }
    }

    /// Whether there could ever be room for what dfsd.conf says; what it does
    /// not is 0.
    pub fn check_conf(&self, log_limit: u64, reserve: u64) -> Result<(), TooSmall> {
        let need = log_limit.saturating_add(reserve);
        match self.all < need {
            true => Err(TooSmall::Conf {
                all: self.all / MIB,
                need: need.div_ceil(MIB),
            }),
            false => Ok(()),
        }
    }
}

/// The reserve on a disk of that size.
pub fn reserve(conf: u64, all: u64) -> u64 {
    match conf {
        0 => share(all, RESERVE_SHARE, RESERVE),
        conf => conf,
    }
}

/// The limit of the log where the smallest disk can hold so much, log and tree:
/// its share, and what the tree has not taken but for as much again.
pub fn log_limit(conf: u64, holds: u64, tree: u64) -> u64 {
    let share = holds / LOG_LIMIT_SHARE;
    let (least, most) = LOG_LIMIT;
    match conf {
        0 => (holds - share)
            .saturating_sub(tree)
            .max(share)
            .clamp(least, most),
        conf => conf,
    }
}

/// Bytes that the files of a directory take.
pub fn taken(dir: &Path) -> io::Result<u64> {
    let mut blocks = 0;
    for entry in read_dir(dir)? {
        // One may just have gone.
        blocks += entry?.metadata().map_or(0, |file| file.blocks());
    }
    Ok(512 * blocks)
}

/// Opens what apply and checkpoints cannot do without.  While this process or
/// the system has too many open files it waits: an error would be the end.
pub fn open_patiently(options: &OpenOptions, path: &Path) -> io::Result<File> {
    let mut since = None;
    loop {
        let e = match options.open(path) {
            Err(e) if is_too_many(&e) => e,
            opened => return opened,
        };
        if since.is_none() {
            log_warn!(e, "{}", path.display());
        }
        if since.get_or_insert_with(Instant::now).elapsed() > PATIENCE {
            return Err(e);
        }
        sleep(RETRY);
    }
}

/// Fills the buffer; answers how much of it, which is less only at the end of the
/// file.  Who got no whole number of units was there.
pub fn read_full(file: &File, buf: &mut [u8], offset: u64, unit: usize) -> io::Result<usize> {
    let mut got = 0;
    while let Some(rest) = buf.get_mut(got..).filter(|r| !r.is_empty()) {
        match file.read_at(rest, offset.saturating_add(got as u64)) {
            Ok(0) => break,
            Ok(n) => {
                got += n;
                if n % unit != 0 {
                    break;
                }
            }
            Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
            Err(e) => return Err(e),
        }
    }
    Ok(got)
}

/// For where no hole can be made.  What is a hole already remains one.
pub fn write_zeros(file: &File, offset: u64, len: u64) -> io::Result<()> {
    let end = offset.saturating_add(len).min(file.metadata()?.len());
    let (mut buf, zeros) = (vec![0; ZERO_STEP], vec![0; ZERO_STEP]);
    let mut at = offset;
    while at < end {
        let want = (end - at).min(ZERO_STEP as u64) as usize;
        let got = file.read_at(buf.get_mut(..want).unwrap_or(&mut []), at)?;
        if got == 0 {
            break;
        }
        let (old, new) = (buf.get(..got), zeros.get(..got).unwrap_or(&[]));
        if old != Some(new) {
            file.write_all_at(new, at)?;
        }
        at += got as u64;
    }
    Ok(())
}

/// The disk says itself that it cannot read what was there.
pub fn is_lost(e: &io::Error) -> bool {
    e.raw_os_error().is_some_and(|errno| LOST.contains(&errno))
}

/// A place of the log that the disk cannot read is InvalidData, but not at once: the disk
/// may be one for all nodes, and gone for a moment, and they must not all forget.
pub fn read_patiently<T>(
    what: impl fmt::Display,
    mut read: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    let end = Instant::now() + READ_PATIENCE;
    loop {
        let err = match read() {
            Err(err) => err,
            read => return read,
        };
        let is_lost = is_lost(&err);
        if is_lost && Instant::now() < end {
            log_warn!(err, "{what}");
            sleep(READ_RETRY);
            continue;
        }
        let kind = if is_lost {
            io::ErrorKind::InvalidData
        } else {
            err.kind()
        };
        return Err(io::Error::new(kind, format!("{what}: read: {err}")));
    }
}

/// As many bytes, or less at the end of the file, from the disk itself where the system
/// can, and not from memory.
pub fn read_disk(path: &Path, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    const ALIGN: usize = BLOCK as usize;
    let mut options = OpenOptions::new();
    let direct = options.read(true).custom_flags(O_DIRECT);
    let file = match open_patiently(direct, path) {
        // There are file systems that are all memory.
        Err(e) if e.kind() == io::ErrorKind::InvalidInput => File::open(path)?,
        file => file?,
    };
    let before = (offset % BLOCK) as usize;
    let size = (before + len).next_multiple_of(ALIGN);
    let mut buf = vec![0; size + ALIGN];
    let start = buf.as_ptr().align_offset(ALIGN).min(ALIGN);
    let aligned = buf.get_mut(start..start + size).unwrap_or_default();
    let got = read_full(&file, aligned, offset - before as u64, ALIGN)?;
    let got = got.saturating_sub(before).min(len);
    buf.copy_within(start + before..start + before + got, 0);
    buf.truncate(got);
    Ok(buf)
}

/// Puts these bytes in the place of a file, all or nothing.  Durable when this returns.
pub fn replace(dir: &Path, name: &str, mode: u32, bytes: &[u8]) -> io::Result<()> {
    // Two threads can find the same damage, and would have one file for what is new.
    static ONE_AT_A_TIME: Mutex<()> = Mutex::new(());
    let _alone = ONE_AT_A_TIME.lock();
    let new = dir.join(format!("{name}.new"));
    // After a power cut in rename(2) on FFS this is a second name of the current file.
    match remove_file(&new) {
        Err(e) if e.kind() != io::ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let mut options = OpenOptions::new();
    options.write(true).create_new(true).mode(mode);
    let mut file = options.open(&new)?;
    file.write_all(bytes)?;
    inodes::register()?;
    file.sync_all()?;
    rename(&new, dir.join(name))?;
    sync_dir(dir)
}

/// The same with some lines.  A full disk has room in the old file, for bytes that are of
/// one sector and so never half there.
pub fn replace_small(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    match replace(dir, name, 0o644, bytes) {
        Err(e) if e.kind() == io::ErrorKind::StorageFull => {
            let mut file = OpenOptions::new().write(true).open(dir.join(name))?;
            file.write_all(bytes)?;
            file.set_len(bytes.len() as u64)?;
            file.sync_all()
        }
        done => done,
    }
}

/// What was made, renamed or removed in that directory is on the disk then.
pub fn sync_dir(dir: &Path) -> io::Result<()> {
    let here = Path::new(".");
    let dir = if dir == Path::new("") { here } else { dir };
    open_patiently(OpenOptions::new().read(true), dir)?.sync_all()
}

fn is_too_many(e: &io::Error) -> bool {
    let errno = e.raw_os_error().map(Errno::from_raw);
    matches!(errno, Some(Errno::EMFILE | Errno::ENFILE))
}

#[cfg(test)]
mod tests {
    use super::*;

    const GIB: u64 = 1 << 30;

    #[test]
    fn shares() {
        // What a node took before it looked at its disk, where there is room.
        for all in [16 * GIB, 1 << 50] {
            assert_eq!(reserve(0, all), 256 * MIB);
            assert_eq!(log_limit(0, all, all), 4 * GIB);
        }
        assert_eq!(reserve(0, 2 * GIB), 256 * MIB);
        assert_eq!(log_limit(0, 2 * GIB, 2 * GIB), 512 * MIB);
        assert_eq!(log_limit(0, 2 * GIB, 512 * MIB), GIB);
        assert_eq!(log_limit(0, 2 * GIB, 0), 1536 * MIB);
        assert_eq!(reserve(0, 600 * MIB), 75 * MIB);
        assert_eq!(reserve(0, 0), 64 * MIB);
        assert_eq!(log_limit(0, 0, 0), 256 * MIB);
        assert_eq!(reserve(65 * MIB, 2 * GIB), 65 * MIB);
        assert_eq!(log_limit(GIB, 2 * GIB, 0), GIB);
    }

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

    #[test]
    fn small_disks() {
        let disk = |free, all| Disk { free, all };
        let two = disk(2 * GIB, 2 * GIB);
        two.check_new(reserve(0, two.all)).unwrap();
        let e = disk(300 * MIB - 1, 2 * GIB).check_new(64 * MIB);
        let text = "the disk has 299 MB free, a new node needs 448 MB";
        assert_eq!(e.unwrap_err().to_string(), text);
        disk(448 * MIB, 0).check_new(64 * MIB).unwrap();

        two.check_conf(0, 0).unwrap();
        two.check_conf(GIB, GIB).unwrap();
        let e = two.check_conf(4 * GIB, 64 * MIB).unwrap_err();
        let text = "log limit and reserve are 4160 MB, the disk has 2048 MB";
        assert_eq!(e.to_string(), text);
        assert!(two.check_conf(u64::MAX, u64::MAX).is_err());
        assert!(two.check_new(u64::MAX).is_err());
    }
}
