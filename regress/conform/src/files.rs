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

//! File operations whose errors name the call.  Unlike those of std, they check close(2).

use crate::fault::{During, Fault, Result, expect};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{self, AtFlags, OFlag};
use nix::sys::stat::{Mode, SFlag, fstatat};
use nix::unistd::{self, UnlinkatFlags};
use std::ffi::{CStr, CString};
use std::fs::{self, File, Metadata};
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

const LISTING_LAG_MAX: Duration = Duration::from_secs(20);

pub fn open(path: &Path, flags: OFlag) -> Result<File> {
    let mode = Mode::from_bits_truncate(0o644);
    Ok(fcntl::open(path, flags | OFlag::O_CLOEXEC, mode)
        .on("open", path)?
        .into())
}

pub fn close(file: File) -> Result {
    unistd::close(file).during("close")
}

/// Makes exactly one write(2), because only that is atomic.
pub fn write(mut file: &File, data: &str) -> Result {
    let written = file.write(data.as_bytes()).during("write")?;
    expect("bytes written", written, data.len())
}

/// Opens for writing with these further flags, writes and closes.
pub fn write_with(path: &Path, flags: OFlag, data: &str) -> Result {
    let file = open(path, OFlag::O_WRONLY | flags)?;
    write(&file, data)?;
    close(file)
}

pub fn create(path: &Path, data: &str) -> Result {
    write_with(path, OFlag::O_CREAT | OFlag::O_EXCL, data)
}

/// Reads a file that nobody is writing to, and compares its length with fstat(2).
pub fn read(path: &Path) -> Result<String> {
    let mut file = open(path, OFlag::O_RDONLY)?;
    let size = file.metadata().on("fstat", path)?.len();
    let mut data = Vec::new();
    file.read_to_end(&mut data).on("read", path)?;
    close(file)?;
    expect(
        "size from fstat against bytes read",
        size,
        data.len() as u64,
    )?;
    Ok(String::from_utf8_lossy(&data).into_owned())
}

pub fn expect_data(path: &Path, expected: &str) -> Result {
    let found = read(path)?;
    if found == expected {
        return Ok(());
    }
    let path = path.display();
    let found = excerpt(&found);
    let expected = excerpt(expected);
    Err(Fault::new(format!(
        "{path}: has {found}, expected {expected}"
    )))
}

pub fn excerpt(data: &str) -> String {
    let start: String = data.chars().take(32).collect();
    format!("{start:?} ({} bytes)", data.len())
}

pub fn lstat(path: &Path) -> Result<Metadata> {
    fs::symlink_metadata(path).on("lstat", path)
}

pub fn mkdir(path: &Path) -> Result {
    fs::create_dir(path).on("mkdir", path)
}

pub fn rename(from: &Path, to: &Path) -> Result {
    fs::rename(from, to).on("rename", from)
}

pub fn unlink(path: &Path) -> Result {
    fs::remove_file(path).on("unlink", path)
}

pub fn symlink(target: &str, path: &Path) -> Result {
    std::os::unix::fs::symlink(target, path).on("symlink", path)
}

pub fn open_dir(path: &Path) -> Result<File> {
    open(path, OFlag::O_RDONLY | OFlag::O_DIRECTORY)
}

pub fn open_dir_at(dir: &File, name: &CStr) -> Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let opened = fcntl::openat(dir, name, flags, Mode::empty());
    Ok(opened.during(format_args!("open {name:?}"))?.into())
}

/// The names in a directory other than "." and "..", with their inode numbers.
pub fn list(dir: &File) -> Result<Vec<(CString, u64)>> {
    let mut stream = Dir::from_fd(open_dir_at(dir, c".")?.into()).during("fdopendir")?;
    let mut entries = Vec::new();
    for entry in stream.iter() {
        let entry = entry.during("readdir")?;
        if ![c".", c".."].contains(&entry.file_name()) {
            entries.push((entry.file_name().to_owned(), entry.ino()));
        }
    }
    Ok(entries)
}

/// Calls `progress` for each name.
pub fn remove_tree(path: &Path, progress: impl Fn()) -> Result {
    // A listing may lag behind the changes of other nodes.
    let deadline = Instant::now() + LISTING_LAG_MAX;
    loop {
        match remove_listed(path, &progress) {
            Err(Fault {
                errno: Some(Errno::ENOENT | Errno::ENOTEMPTY),
                ..
            }) if Instant::now() < deadline => std::thread::sleep(Duration::from_millis(5)),
            result => return result,
        }
    }
}

/// Needs a constant number of descriptors and no long paths, each component of which could cost a
/// round trip.
fn remove_listed(path: &Path, progress: impl Fn()) -> Result {
    let mut dir = open_dir(path)?;
    let mut names = list(&dir)?;
    let mut above = Vec::new();
    loop {
        progress();
        if let Some((name, _)) = names.pop() {
            let stat = fstatat(&dir, &*name, AtFlags::AT_SYMLINK_NOFOLLOW).during("lstat")?;
            if SFlag::from_bits_truncate(stat.st_mode) & SFlag::S_IFMT == SFlag::S_IFDIR {
                let identity = identity(&dir)?;
                dir = open_dir_at(&dir, &name)?;
                above.push((identity, name, std::mem::replace(&mut names, list(&dir)?)));
            } else {
                unistd::unlinkat(&dir, &*name, UnlinkatFlags::NoRemoveDir).during("unlink")?;
            }
        } else if let Some((parent, name, rest)) = above.pop() {
            dir = open_dir_at(&dir, c"..")?;
            names = rest;
            // ".." is under test, and must not lead the removal elsewhere.
            expect("inode of ..", identity(&dir)?, parent)?;
            unistd::unlinkat(&dir, &*name, UnlinkatFlags::RemoveDir).during("rmdir")?;
        } else {
            return fs::remove_dir(path).on("rmdir", path);
        }
    }
}

/// The inode number.
pub fn identity(file: &File) -> Result<u64> {
    Ok(std::os::unix::fs::MetadataExt::ino(
        &file.metadata().during("fstat")?,
    ))
}
