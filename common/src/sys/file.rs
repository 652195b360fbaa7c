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

//! Blocking file system calls that std lacks, the file flags of chattr(1) and chflags(1), and the
//! guarantees and error numbers that differ between systems.

use nix::errno::Errno;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::FileTypeExt;

/// Whether memory maps are coherent with read(2) and write(2).  OpenBSD has no unified buffer
/// cache, so there a file must be accessed in only one of the two ways at a time.
pub const MAP_SHOWS_WRITES: bool = cfg!(not(target_os = "openbsd"));

/// Whether the allocation of a block or an inode reaches the disk in order with what depends
/// on it.  OpenBSD's FFS delays such writes independently.
pub const ORDERS_ALLOCATION: bool = cfg!(not(target_os = "openbsd"));

/// The open(2) flag that bypasses the page cache, or 0 if the system has none.
#[cfg(target_os = "linux")]
pub const O_DIRECT: i32 = nix::fcntl::OFlag::O_DIRECT.bits();
#[cfg(not(target_os = "linux"))]
pub const O_DIRECT: i32 = 0;

/// The errors of read(2) for an unreadable sector.  Linux is more specific with direct I/O.
#[cfg(target_os = "linux")]
pub const LOST: &[i32] = &[libc::EIO, libc::ENODATA, libc::EILSEQ];
#[cfg(not(target_os = "linux"))]
pub const LOST: &[i32] = &[libc::EIO];

/// Like pread(2), but does not leave the data in the page cache.  Returns None if the kernel (Linux
/// before 6.14) or the file system does not support that.
#[cfg(target_os = "linux")]
pub fn read_uncached(fd: impl AsFd, buf: &mut [u8], offset: u64) -> Option<io::Result<usize>> {
    // A negative offset would mean the current file position.
    let offset = libc::off_t::try_from(offset).ok()?;
    let iov = libc::iovec {
        iov_base: buf.as_mut_ptr().cast(),
        iov_len: buf.len(),
    };
    let fd = fd.as_fd().as_raw_fd();
    // SAFETY: the one iovec describes `buf`, which is borrowed mutably for the call.
    let got = unsafe { libc::preadv2(fd, &iov, 1, offset, libc::RWF_DONTCACHE) };
    match Errno::result(got) {
        Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => None,
        got => Some(got.map(|got| got as usize).map_err(io::Error::from)),
    }
}

#[cfg(not(target_os = "linux"))]
pub fn read_uncached(_fd: impl AsFd, _buf: &mut [u8], _offset: u64) -> Option<io::Result<usize>> {
    None
}

/// Enlarges the buffer of `fd` to `bytes`, if it is a smaller pipe and the system allows that.
#[cfg(target_os = "linux")]
pub fn enlarge_pipe(fd: impl AsFd, bytes: i32) {
    use nix::fcntl::{FcntlArg, fcntl};
    if fcntl(&fd, FcntlArg::F_GETPIPE_SZ).is_ok_and(|size| size < bytes) {
        let _ = fcntl(&fd, FcntlArg::F_SETPIPE_SZ(bytes));
    }
}

#[cfg(not(target_os = "linux"))]
pub fn enlarge_pipe(_fd: impl AsFd, _bytes: i32) {}

/// Returns the first offset at or after `offset` that may hold data; None if only holes follow.
#[cfg(target_os = "linux")]
pub fn next_data(fd: impl AsFd, offset: u64) -> Option<u64> {
    match nix::unistd::lseek(fd, offset.try_into().ok()?, nix::unistd::Whence::SeekData) {
        Err(Errno::ENXIO) => None,
        found => Some(found.map_or(offset, |at| at as u64)),
    }
}

#[cfg(not(target_os = "linux"))]
pub fn next_data(_fd: impl AsFd, offset: u64) -> Option<u64> {
    Some(offset)
}

/// Flushes the whole file system of `fd`.  None if the system has no such call that reports errors.
#[cfg(target_os = "linux")]
pub fn syncfs(fd: impl AsFd) -> Option<io::Result<()>> {
    Some(nix::unistd::syncfs(fd.as_fd()).map_err(io::Error::from))
}

#[cfg(not(target_os = "linux"))]
pub fn syncfs(_fd: impl AsFd) -> Option<io::Result<()>> {
    None
}

/// Closes `file` and reports the result.  NFS and FUSE may report a failed write only here.
pub fn close(file: File) -> io::Result<()> {
    Ok(nix::unistd::close(file)?)
}

/// Standard output without a buffer, for data that must be stored when the program succeeds.
pub struct Stdout(File);

impl Stdout {
    pub fn open() -> io::Result<Stdout> {
        Ok(Stdout(io::stdout().as_fd().try_clone_to_owned()?.into()))
    }

    /// Syncs a regular file or a block device, and closes standard output.  The program must open
    /// nothing afterwards.
    pub fn finish(self) -> io::Result<()> {
        let kind = self.0.metadata()?.file_type();
        if kind.is_file() || kind.is_block_device() {
            match nix::unistd::fsync(&self.0) {
                // The file system has no means to sync.
                Err(Errno::EINVAL | Errno::ENOSYS | Errno::EOPNOTSUPP) => {}
                synced => synced?,
            }
        }
        close(self.0)?;
        // A tape drive writes its last blocks only when the last descriptor is closed.
        // SAFETY: no object owns this descriptor, and std ignores writes to a closed stdout.
        Errno::result(unsafe { libc::close(libc::STDOUT_FILENO) })?;
        Ok(())
    }
}

impl io::Write for Stdout {
    fn write(&mut self, data: &[u8]) -> io::Result<usize> {
        self.0.write(data)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Punches a hole without changing the file size.  Returns None if that is unsupported.
pub fn punch(fd: impl AsFd, offset: u64, len: u64) -> Option<io::Result<()>> {
    fallocate(fd, true, offset, len)
}

/// Allocates disk space for the range without changing the file size.  None if unsupported.
pub fn preallocate(fd: impl AsFd, offset: u64, len: u64) -> Option<io::Result<()>> {
    fallocate(fd, false, offset, len)
}

/// Calls fallocate(2), again after EINTR.  Returns None if the file system does not support it.
#[cfg(target_os = "linux")]
fn fallocate(fd: impl AsFd, punch_hole: bool, offset: u64, len: u64) -> Option<io::Result<()>> {
    use nix::fcntl::FallocateFlags;
    let mut flags = FallocateFlags::FALLOC_FL_KEEP_SIZE;
    flags.set(FallocateFlags::FALLOC_FL_PUNCH_HOLE, punch_hole);
    let (Ok(offset), Ok(len)) = (offset.try_into(), len.try_into()) else {
        return Some(Err(io::ErrorKind::InvalidInput.into()));
    };
    loop {
        match nix::fcntl::fallocate(fd.as_fd(), flags, offset, len) {
            Err(Errno::EINTR) => (),
            Err(Errno::EOPNOTSUPP | Errno::ENOSYS) => return None,
            other => return Some(other.map_err(io::Error::from)),
        }
    }
}

#[cfg(not(target_os = "linux"))]
fn fallocate(_fd: impl AsFd, _punch_hole: bool, _offset: u64, _len: u64) -> Option<io::Result<()>> {
    None
}

/// The error for a missing extended attribute: ENODATA on Linux, ENOATTR on OpenBSD.
pub fn no_attr() -> Errno {
    Errno::from_raw(if cfg!(target_os = "openbsd") { 83 } else { 61 })
}

/// FS_IMMUTABLE_FL on Linux, UF_IMMUTABLE on OpenBSD.  The latter also applies to root, and unlike
/// SF_IMMUTABLE it can be cleared at any securelevel.
const IMMUTABLE: u32 = if cfg!(target_os = "linux") { 0x10 } else { 0x2 };
/// FS_NOCOW_FL; OpenBSD has no such flag.
const NOCOW: u32 = if cfg!(target_os = "linux") {
    0x80_0000
} else {
    0
};

/// Sets or clears the flag that forbids any change to a file, or to the entries of a directory.
pub fn set_immutable(fd: BorrowedFd<'_>, on: bool) -> io::Result<()> {
    change_flag(fd, IMMUTABLE, on)
}

/// Makes btrfs overwrite a file in place, or the files that are created in a directory.
pub fn set_nocow(fd: BorrowedFd<'_>) -> io::Result<()> {
    change_flag(fd, NOCOW, true)
}

/// Whether the file or directory has the flag that turns off copy-on-write in btrfs.
pub fn is_nocow(fd: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(get_flags(fd)? & NOCOW != 0)
}

/// Sets or clears one file flag of chattr(1) or chflags(1), unless it has that state already.
fn change_flag(fd: BorrowedFd<'_>, flag: u32, on: bool) -> io::Result<()> {
    let old = get_flags(fd)?;
    let new = if on { old | flag } else { old & !flag };
    if new == old {
        Ok(())
    } else {
        set_flags(fd, new)
    }
}

#[cfg(target_os = "linux")]
fn get_flags(fd: BorrowedFd<'_>) -> io::Result<u32> {
    let mut flags = 0u32;
    // SAFETY: the kernel writes one int, although the request is declared with a long.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) })?;
    Ok(flags)
}

#[cfg(target_os = "linux")]
fn set_flags(fd: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: the kernel reads one int.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) })?;
    Ok(())
}

#[cfg(target_os = "openbsd")]
fn get_flags(fd: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(nix::sys::stat::fstat(fd)?.st_flags)
}

/// Uses the descriptor, because unveil(2) denies the parent write access by path.
#[cfg(target_os = "openbsd")]
fn set_flags(fd: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: the call takes no pointer.
    Errno::result(unsafe { libc::fchflags(fd.as_raw_fd(), flags) })?;
    Ok(())
}
