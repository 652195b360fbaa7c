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

//! File flags, as chattr(1) and chflags(1) set them.

use nix::errno::Errno;
use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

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
    change(fd, IMMUTABLE, on)
}

/// Makes btrfs overwrite a file in place, or the files that are created in a directory.
pub fn set_nocow(fd: BorrowedFd<'_>) -> io::Result<()> {
    change(fd, NOCOW, true)
}

pub fn is_nocow(fd: BorrowedFd<'_>) -> io::Result<bool> {
    Ok(get(fd)? & NOCOW != 0)
}

fn change(fd: BorrowedFd<'_>, flag: u32, on: bool) -> io::Result<()> {
    let old = get(fd)?;
    let new = if on { old | flag } else { old & !flag };
    match new == old {
        true => Ok(()),
        false => set(fd, new),
    }
}

#[cfg(target_os = "linux")]
fn get(fd: BorrowedFd<'_>) -> io::Result<u32> {
    let mut flags = 0u32;
    // SAFETY: the kernel writes one int, although the request is declared with a long.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), libc::FS_IOC_GETFLAGS, &raw mut flags) })?;
    Ok(flags)
}

#[cfg(target_os = "linux")]
fn set(fd: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: the kernel reads one int.
    Errno::result(unsafe { libc::ioctl(fd.as_raw_fd(), libc::FS_IOC_SETFLAGS, &raw const flags) })?;
    Ok(())
}

#[cfg(target_os = "openbsd")]
fn get(fd: BorrowedFd<'_>) -> io::Result<u32> {
    Ok(nix::sys::stat::fstat(fd)?.st_flags)
}

/// Uses the descriptor, because unveil(2) denies the parent write access by path.
#[cfg(target_os = "openbsd")]
fn set(fd: BorrowedFd<'_>, flags: u32) -> io::Result<()> {
    // SAFETY: the call takes no pointer.
    Errno::result(unsafe { libc::fchflags(fd.as_raw_fd(), flags) })?;
    Ok(())
}
