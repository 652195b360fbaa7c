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

//! The disk of a host.  A real directory on tmpfs plays the page cache, so reads and memory maps
//! need no help.  Changes are also recorded in an `image`, from which a power loss rebuilds it.

use super::image::{BLOCK, Change, Contents, Ino, Name, Namespace, Operation};
use super::process::{Object, OpenFile};
use super::sched::{self, Channel};
pub use super::space::CAPACITY;
use super::space::{Allocator, Blocks};
use super::{HARNESS, Kernel, stamp, with};
use crate::intercept::{FileCall, Outcome, Real, Space, Timeout};
use crate::{random, report};
use common::sys::file::preallocate;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::ops::Range;
use std::os::fd::RawFd;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

pub const DEFAULT_LATENCY: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Io {
    Read,
    Write,
    Sync,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Area {
    Log,
    Data,
    Meta,
}

/// The backing files whose number, modulo 64, has its bit set.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct FileSet(pub u64);

struct Inode {
    cache: File,
    contents: Contents,
    /// It may be written through a memory map, which only a sync of the file flushes.
    is_mapped: bool,
}

#[derive(Default)]
pub(super) struct Disk {
    root: PathBuf,
    files: BTreeMap<Ino, Inode>,
    names: Namespace,
    space: Allocator,
    /// The files that have freed blocks since `commit_reused`, each with the last `stamp`.
    shrunk: BTreeMap<Ino, u64>,
    /// The average time of a sync is at least this, with or without a fault.
    latency_min: Duration,
    latency: Option<Duration>,
    /// No sync that begins before this time ends before it.
    stalled_until: Duration,
    slow_files: Option<(FileSet, Duration)>,
    /// By `Io`, the number of calls that are yet to fail.
    failures: [u32; 3],
    has_corrupt_metadata: bool,
}

fn ino_of(path: &Path) -> Option<Ino> {
    fs::metadata(path).ok().map(|file| file.ino())
}

fn data_dir_of(path: &Path) -> Option<u8> {
    u8::from_str_radix(path.parent()?.file_name()?.to_str()?, 16).ok()
}

fn name_of(path: &Path) -> Name {
    let dir = path.parent().and_then(ino_of).expect("directory");
    (dir, path.file_name().expect("file name").into())
}

impl Inode {
    fn len(&self) -> usize {
        self.cache.metadata().expect("fstat").len() as usize
    }

    fn record_write(&mut self, at: usize, len: usize) {
        let mut data = vec![0; len];
        let len = self.cache.read_at(&mut data, at as u64).expect("pread");
        if len > 0 {
            data.truncate(len);
            self.contents
                .unsynced
                .push_back((stamp(), Change::Write(at, data)));
        }
    }

    fn record_mapped_writes(&mut self) {
        if self.is_mapped {
            self.record_write(0, self.len());
        }
    }
}

impl Disk {
    fn file(&mut self, ino: Ino) -> &mut Inode {
        self.files.get_mut(&ino).expect("regular file")
    }

    fn add_file(&mut self, path: &Path, durable: Vec<u8>, blocks: Blocks) -> Ino {
        let ino = ino_of(path).expect("stat");
        let cache = File::open(path).expect("open");
        let contents = Contents {
            durable,
            ..Contents::default()
        };
        self.files.insert(
            ino,
            Inode {
                cache,
                contents,
                is_mapped: false,
            },
        );
        self.space.add(ino, blocks);
        ino
    }

    fn check(&mut self, io: Io) -> Outcome {
        let Some(left) = self.failures[io as usize].checked_sub(1) else {
            return Ok(0);
        };
        self.failures[io as usize] = left;
        report::count(&format!("disk: EIO at a {io:?}"));
        Err(libc::EIO)
    }

    fn allocate(&mut self, ino: Ino, bytes: Range<usize>) -> Outcome {
        self.space
            .allocate(ino, bytes)
            .inspect(|_| self.commit_reused())
    }

    fn deallocate(&mut self, ino: Ino, bytes: Range<usize>) {
        self.space.deallocate(ino, bytes);
        self.shrunk.insert(ino, stamp());
    }

    /// Makes the release of space durable before its reuse, as a journal does.
    fn commit_reused(&mut self) {
        if self.space.take_reuse() {
            self.names.sync_removals();
            for (ino, at) in std::mem::take(&mut self.shrunk) {
                self.file(ino).contents.sync(at);
            }
        }
    }

    fn truncate(&mut self, ino: Ino, old_len: usize, len: usize) {
        self.file(ino)
            .contents
            .unsynced
            .push_back((stamp(), Change::SetLength(len)));
        // A file that grows keeps the blocks that are preallocated beyond its end.
        if len <= old_len {
            self.deallocate(ino, len..usize::MAX);
        }
    }

    /// Empties the disk, and returns its former contents.
    fn format(&mut self) -> Disk {
        fs::remove_dir_all(&self.root).expect("remove");
        fs::create_dir(&self.root).expect("mkdir");
        let empty = Disk {
            root: self.root.clone(),
            files: BTreeMap::new(),
            names: Namespace::default(),
            space: self.space.emptied(),
            shrunk: BTreeMap::new(),
            ..*self
        };
        std::mem::replace(self, empty)
    }

    /// Creates a file that has survived a power loss, with holes outside its data and `blocks`.
    fn restore_file(&mut self, path: &Path, bytes: Vec<u8>, mut blocks: Blocks) {
        let file = File::create(path).expect("create");
        file.set_len(bytes.len() as u64).expect("ftruncate");
        for (block, data) in bytes.chunks(BLOCK).enumerate() {
            if blocks.contains(&block) || *data != [0; BLOCK][..data.len()] {
                file.write_all_at(data, (block * BLOCK) as u64)
                    .expect("pwrite");
                blocks.insert(block);
            }
        }
        for block in blocks.range(bytes.len().div_ceil(BLOCK)..) {
            preallocate(&file, (block * BLOCK) as u64, BLOCK as u64)
                .transpose()
                .expect("fallocate");
        }
        self.add_file(path, bytes, blocks);
    }

    /// Fills `path` with what is left of the directory `dir` of the `old` disk.
    fn restore(&mut self, old: &Disk, dir: Ino, path: &Path, is_openbsd: bool) {
        for (name, ino) in old.names.list(dir) {
            let path = path.join(name);
            if let Some(file) = old.files.get(&ino) {
                let bytes = file.contents.after_power_loss(is_openbsd);
                let mut blocks = old.space.blocks(ino).cloned().unwrap_or_default();
                let lost = bytes.len()..file.len();
                blocks.retain(|block| !lost.contains(&(block * BLOCK)));
                self.restore_file(&path, bytes, blocks);
            } else {
                fs::create_dir(&path).expect("mkdir");
                self.space.add(ino_of(&path).expect("stat"), Blocks::new());
                self.restore(old, ino, &path, is_openbsd);
            }
            self.names
                .durable
                .insert(name_of(&path), ino_of(&path).expect("stat"));
        }
    }
}

impl Kernel {
    fn disk(&mut self) -> &mut Disk {
        &mut self.disks[self.me().host]
    }

    fn record_names(&mut self, operation: Operation) {
        let ((dir, _), _) = &operation[0];
        let at = stamp();
        let dir = *dir;
        self.disk().names.unsynced.push((at, operation));
        // FFS writes directories synchronously.
        if self.is_openbsd {
            self.disk().names.sync(dir, at);
        }
    }

    fn record_new_inode(&mut self, ino: Ino) {
        self.disk().commit_reused();
        if self.is_openbsd {
            let host = self.me().host;
            self.inodes[host].add(ino);
        }
    }

    fn open(&mut self, path: &Path, flags: i32, real: Real<'_>) -> Outcome {
        // Whether tmpfs allows direct I/O depends on the real kernel.
        if flags & libc::O_DIRECT != 0 {
            return Err(libc::EINVAL);
        }
        let existing = ino_of(path);
        if existing.is_none() && flags & libc::O_CREAT != 0 {
            self.disk().space.check_free_inode()?;
        }
        let fd = real()?;
        let ino = existing.unwrap_or_else(|| self.disk().add_file(path, Vec::new(), Blocks::new()));
        if existing.is_none() {
            self.record_new_inode(ino);
            self.record_names(vec![(name_of(path), Some(ino))]);
        } else if flags & libc::O_TRUNC != 0 {
            self.disk().truncate(ino, usize::MAX, 0);
        }
        let suffix = path.extension().unwrap_or_default();
        if self.is_openbsd && suffix == "mdb" && !path.ends_with("lock.mdb") {
            self.disk().file(ino).is_mapped = true;
        }
        let file = OpenFile {
            ino,
            is_synchronous: flags & libc::O_DSYNC != 0,
            is_lmdb: suffix == "mdb" || suffix == "mdb-lock",
            data_dir: data_dir_of(path),
        };
        self.processes
            .insert(fd as RawFd, self.me().pid, Object::File(Some(file)));
        Ok(fd)
    }

    /// Makes a call by path.
    fn change_names(&mut self, call: FileCall<'_>, real: Real<'_>) -> Outcome {
        let (from, to) = match call {
            FileCall::Rename(from, to) => (Some(from), to),
            FileCall::MakeDir(path) | FileCall::Remove(path) => (None, path),
            _ => unreachable!("a call by descriptor"),
        };
        let replaced = ino_of(to);
        let is_new = replaced.is_none() && matches!(call, FileCall::MakeDir(_));
        if is_new {
            self.disk().space.check_free_inode()?;
        }
        real()?;
        if let Some(ino) = replaced {
            self.disk().space.remove(ino);
        } else if is_new {
            let ino = ino_of(to).expect("stat");
            self.disk().space.add(ino, Blocks::new());
            self.record_new_inode(ino);
        }
        let paths = from.into_iter().chain([to]);
        self.record_names(paths.map(|path| (name_of(path), ino_of(path))).collect());
        Ok(0)
    }

    /// Makes a call by descriptor, except for its sync.
    fn access(&mut self, ino: Ino, call: FileCall<'_>, real: Real<'_>) -> Outcome {
        let is_openbsd = self.is_openbsd;
        let disk = self.disk();
        match call {
            FileCall::Read(_) => disk.check(Io::Read).and_then(|_| real()),
            FileCall::Write(_, at, len) => {
                disk.check(Io::Write)?;
                disk.allocate(ino, at..at + len)?;
                real().inspect(|len| disk.file(ino).record_write(at, *len))
            }
            FileCall::Punch(..) | FileCall::Allocate(..) if is_openbsd => Err(libc::EOPNOTSUPP),
            FileCall::Punch(_, at, len) => {
                let file = disk.file(ino);
                real()?;
                file.record_write(at, len.min(file.len()));
                disk.deallocate(ino, at..at + len);
                Ok(0)
            }
            FileCall::Allocate(_, at, len) => disk.allocate(ino, at..at + len).and_then(|_| real()),
            FileCall::Truncate(_, len) => {
                let old_len = disk.file(ino).len();
                real().inspect(|_| disk.truncate(ino, old_len, len))
            }
            _ => Ok(0),
        }
    }
}

/// Changes that are made while the sync waits for the disk are not covered by it.
fn sync(ino: Ino) -> Outcome {
    let latency = with(|k| {
        k.sched.wake_all(Channel::Sync(k.me().host));
        if let Some(file) = k.disk().files.get_mut(&ino) {
            file.record_mapped_writes();
        }
        let disk = k.disk();
        disk.latency
            .unwrap_or(DEFAULT_LATENCY)
            .max(disk.latency_min)
    });
    let began = stamp();
    let stall = with(|k| k.disk().stalled_until).saturating_sub(crate::time::now());
    sched::sleep(stall + latency * random::range(50..=150) as u32 / 100);
    with(|k| {
        let disk = k.disk();
        disk.check(Io::Sync)?;
        match disk.files.get_mut(&ino) {
            Some(file) => file.contents.sync(began),
            None => disk.names.sync(ino, began),
        }
        Ok(0)
    })
}

/// Holds up a call on a backing file, for as long as that is slow.
fn delay_if_slow(data_dir: u8) {
    let began = crate::time::now();
    let percent = random::range(50..=150) as u32;
    while let Some((FileSet(files), delay)) = with(|k| k.disk().slow_files) {
        let left = (began + delay * percent / 100).saturating_sub(crate::time::now());
        if files >> (data_dir % 64) & 1 == 0 || left.is_zero() {
            return;
        }
        report::count("disk: slow call on a backing file");
        sched::sleep(left.min(Duration::from_secs(1)));
    }
}

pub(super) fn dispatch(call: FileCall<'_>, real: Real<'_>) -> Outcome {
    use FileCall::*;
    let fd = match call {
        FileCall::Space { total, free } => {
            (*total, *free) = with(|k| (k.disk().space.total(), k.disk().space.free()));
            return Ok(0);
        }
        _ if with(|k| k.me().pid) == HARNESS => return real(),
        Open(path, flags) => return with(|k| k.open(path, flags, real)),
        MakeDir(_) | Remove(_) | Rename(..) => {
            sched::preempt();
            return with(|k| k.change_names(call, real));
        }
        Read(fd)
        | Write(fd, ..)
        | Punch(fd, ..)
        | Allocate(fd, ..)
        | Truncate(fd, _)
        | Sync(fd) => fd,
    };
    let Some(Object::File(Some(file))) = with(|k| k.processes.object(fd)) else {
        return real();
    };
    // Do not preempt I/O on LMDB's files: heed opens them under a lock that all hosts share.
    if !file.is_lmdb {
        sched::preempt();
    }
    file.data_dir.into_iter().for_each(delay_if_slow);
    let syncs = matches!(call, Sync(_)) || file.is_synchronous && matches!(call, Write(..));
    let result = with(|k| k.access(file.ino, call, real))?;
    if syncs {
        sync(file.ino)?;
    }
    Ok(result)
}

/// Gives the data directory a new path, and returns it.  heed refuses to open a path twice in one
/// real process.
pub fn remount(host: usize) -> PathBuf {
    let new = PathBuf::from(format!("h{host}.{}", stamp()));
    with(|k| {
        let old = std::mem::replace(&mut k.disks[host].root, new.clone());
        fs::rename(old, &new)
            .or_else(|_| fs::create_dir(&new))
            .expect("data directory");
    });
    new
}

/// The present path of the data directory.
pub fn root(host: usize) -> PathBuf {
    with(|k| k.disks[host].root.clone())
}

pub fn lose_power(host: usize) {
    with(|k| {
        let disk = &mut k.disks[host];
        let root = ino_of(&disk.root).expect("stat");
        let mut old = disk.format();
        old.names.lose_power();
        if k.is_openbsd {
            let lost = k.inodes[host].lose_power();
            old.names.durable.retain(|_, ino| !lost.contains(ino));
        }
        old.files.values_mut().for_each(Inode::record_mapped_writes);
        disk.restore(&old, root, &old.root, k.is_openbsd);
    });
}

pub fn wipe(host: usize) {
    with(|k| k.disks[host].format());
}

pub fn set_size(host: usize, size: Space) {
    trace!("h{host}: disk of {size:?}");
    with(|k| k.disks[host].space.size = Some(size));
}

pub fn size(host: usize) -> Space {
    with(|k| k.disks[host].space.total())
}

pub fn free(host: usize) -> Space {
    with(|k| k.disks[host].space.free())
}

/// The allocated blocks of each file below `dir`.  All paths are relative to the data directory.
pub fn usage(host: usize, dir: &str) -> BTreeMap<PathBuf, usize> {
    with(|k| {
        let disk = &k.disks[host];
        let entry = |path: PathBuf| {
            let blocks = disk.space.blocks(ino_of(&path)?).map_or(0, Blocks::len);
            Some((path.strip_prefix(&disk.root).ok()?.into(), blocks))
        };
        files_below(disk.root.join(dir))
            .into_iter()
            .filter_map(entry)
            .collect()
    })
}

pub fn set_latency_min(host: usize, latency: Duration) {
    trace!("h{host}: a sync takes {latency:?}");
    with(|k| k.disks[host].latency_min = latency);
}

/// Sets the average time of a sync.
pub fn set_latency(host: usize, latency: Duration) {
    with(|k| k.disks[host].latency = Some(latency));
}

/// Holds up all syncs for `length`.
pub fn stall(host: usize, length: Duration) {
    let until = crate::time::now() + length;
    with(|k| k.disks[host].stalled_until = until.max(k.disks[host].stalled_until));
}

/// Sets the average time of each call on these backing files.
pub fn set_slow_files(host: usize, slow: Option<(FileSet, Duration)>) {
    with(|k| k.disks[host].slow_files = slow);
}

/// Lets another program fill the disk except for `bytes`.  None frees that space again.
pub fn set_free(host: usize, bytes: Option<u64>) {
    with(|k| k.disks[host].space.set_free(bytes));
}

pub fn fail_next(host: usize, io: Io, count: u32) {
    with(|k| k.disks[host].failures[io as usize] = count);
}

/// Waits until the next sync on `host` begins.  False if none does within `limit`.
pub fn wait_for_sync(host: usize, limit: Duration) -> bool {
    sched::wait(&[Channel::Sync(host)], Timeout::After(limit))
}

/// Records that a scenario has corrupted the database: raftd may die by a signal, and its digests
/// are not compared.
pub fn note_corrupt_metadata(host: usize) {
    with(|k| k.disks[host].has_corrupt_metadata = true);
}

pub fn has_corrupt_metadata(host: usize) -> bool {
    with(|k| k.disks[host].has_corrupt_metadata)
}

fn files_below(path: PathBuf) -> Vec<PathBuf> {
    match fs::read_dir(&path) {
        Ok(entries) => entries
            .flatten()
            .flat_map(|entry| files_below(entry.path()))
            .collect(),
        Err(_) => vec![path],
    }
}

/// Whether byte `at` of a database is in the header of a page or node, or in a page's offsets.  LMDB
/// trusts those, and would overrun a buffer in the heap that all hosts share.
fn is_lmdb_layout(file: &[u8], at: usize) -> bool {
    const PAGE_HEADER: usize = 16;
    const NODE_HEADER: usize = 8;
    const OFFSETS_END: usize = 12;
    let page = &file[at - at % BLOCK..];
    let at = at % BLOCK;
    let word = |i: usize| {
        page.get(i..i + 2)
            .map_or(0, |w| usize::from(u16::from_ne_bytes([w[0], w[1]])))
    };
    let end = word(OFFSETS_END).clamp(PAGE_HEADER, BLOCK);
    let mut nodes = (PAGE_HEADER..end).step_by(2).map(word);
    at < end || nodes.any(|node| (node..node + NODE_HEADER).contains(&at))
}

/// Flips a bit in a synced, nonzero byte, on the disk and in the cache.  False if there is none.
pub fn flip_bit(host: usize, area: Area) -> bool {
    let flipped = with(|k| {
        let disk = &mut k.disks[host];
        let mut paths = files_below(disk.root.join(match area {
            Area::Log => "wal",
            Area::Data => "data",
            Area::Meta => "meta/data.mdb",
        }));
        paths.sort();
        random::shuffle(&mut paths);
        disk.has_corrupt_metadata |= area == Area::Meta;
        paths.into_iter().find_map(|path| {
            let cached = fs::read(&path).ok()?;
            let durable = &mut disk.file(ino_of(&path)?).contents.durable;
            let is_eligible = |&at: &usize| {
                cached[at] != 0
                    && durable.get(at) == Some(&cached[at])
                    && !(area == Area::Meta && is_lmdb_layout(&cached, at))
            };
            let eligible: Vec<_> = (0..cached.len()).filter(is_eligible).collect();
            let at = *eligible.get(random::index(eligible.len()))?;
            durable[at] ^= 1 << random::below(8);
            let file = File::options().write(true).open(&path).expect("open");
            file.write_all_at(&[durable[at]], at as u64)
                .expect("pwrite");
            Some((path, at))
        })
    });
    flipped
        .inspect(|(path, at)| trace!("{}: bit flipped in byte {at}", path.display()))
        .is_some()
}

/// Makes the present contents of a file durable, including what the harness has written to it.
pub fn persist(host: usize, path: &Path) {
    let ino = ino_of(path).expect("stat");
    let durable = fs::read(path).expect("read");
    with(|k| {
        k.disks[host].file(ino).contents = Contents {
            durable,
            ..Contents::default()
        }
    });
}

/// Creates an empty file in the data directory, as raftd's handler of fatal signals does.
pub fn leave_marker(host: usize, name: &str) {
    with(|k| {
        let disk = &mut k.disks[host];
        let path = disk.root.join(name);
        File::create(&path).expect("marker");
        let ino = disk.add_file(&path, Vec::new(), Blocks::new());
        disk.names
            .unsynced
            .push((stamp(), vec![(name_of(&path), Some(ino))]));
    });
}
