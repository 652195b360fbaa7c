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

//! The calls with which Linux takes data from the page cache without asking the file system for
//! the size.  `io::copy` chooses its call by the kinds of the two descriptors.

use crate::fault::{During, Fault, Result};
use crate::files;
use common::sys::mapping::Mapping;
use nix::fcntl::OFlag;
use nix::unistd::{SysconfVar, sysconf};
use std::fs::{self, File};
use std::io::{self, PipeReader, Read, Seek};
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

pub fn page_bytes() -> usize {
    let size = sysconf(SysconfVar::PAGE_SIZE).ok().flatten();
    size.expect("POSIX requires a page size") as usize
}

/// Calls splice(2), which reads a file just as sendfile(2) does.  The file must fit in a pipe.
pub fn splice(mut file: &File) -> Result<Vec<u8>> {
    file.rewind().during("lseek")?;
    // With a `File`, `io::copy` would first call fstat(2), and so refresh the size.
    let mut source = PipeReader::from(OwnedFd::from(file.try_clone().during("dup")?));
    let (mut output, mut input) = io::pipe().during("pipe")?;
    io::copy(&mut source, &mut input).during("splice")?;
    drop(input);
    let mut data = Vec::new();
    output.read_to_end(&mut data).during("read")?;
    Ok(data)
}

/// Calls fstat(2) and then sendfile(2), because the copy is on another file system.
pub fn sendfile(file: &File) -> Result<Vec<u8>> {
    let thread = std::thread::current().id();
    let name = format!("conform.{}.{thread:?}", std::process::id());
    let path = std::env::temp_dir().join(name);
    let target = create(&path)?;
    files::unlink(&path)?;
    copy(file, &target)
}

pub fn create(path: &Path) -> Result<File> {
    files::open(path, OFlag::O_RDWR | OFlag::O_CREAT | OFlag::O_EXCL)
}

/// Calls fstat(2) and then, if both files are in one mount, copy_file_range(2).
pub fn copy(mut source: &File, mut target: &File) -> Result<Vec<u8>> {
    source.rewind().during("lseek")?;
    let copied = io::copy(&mut source, &mut target).during("copy")?;
    let mut data = vec![0; copied as usize];
    target.read_exact_at(&mut data, 0).during("pread")?;
    Ok(data)
}

/// A shared mapping that is read through /proc/self/mem.  That faults pages in as a load does, but
/// stops at the end of the file, where a load would raise SIGBUS.
pub struct Mapped {
    _mapping: Mapping,
    address: u64,
    len: usize,
}

impl Mapped {
    /// `path` names the file, which must have no other mapping in this process.
    pub fn new(file: &File, path: &Path, len: usize) -> Result<Mapped> {
        let len = len.next_multiple_of(page_bytes());
        let mapping = Mapping::new(file, len).during("mmap")?;
        // The kernel shows the path of the mount with its symbolic links resolved.
        let depth = path.components().count();
        let suffix: PathBuf = path.components().skip(depth.saturating_sub(3)).collect();
        let suffix = format!("/{}", suffix.display());
        let maps = fs::read("/proc/self/maps").during("read /proc/self/maps")?;
        let address = String::from_utf8_lossy(&maps)
            .lines()
            .find(|line| line.ends_with(&suffix))
            .and_then(|line| u64::from_str_radix(line.split_once('-')?.0, 16).ok())
            .ok_or(Fault::new("the mapping is not in /proc/self/maps"))?;
        Ok(Mapped {
            _mapping: mapping,
            address,
            len,
        })
    }

    /// All pages up to the end of the file.
    pub fn load(&self) -> Result<Vec<u8>> {
        let memory = files::open(Path::new("/proc/self/mem"), OFlag::O_RDONLY)?;
        let mut data = vec![0; self.len];
        let got = memory.read_at(&mut data, self.address).during("load")?;
        data.truncate(got);
        Ok(data)
    }
}
