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

//! A descriptor of a FUSE mount that can invalidate attributes, but not read or answer requests.
//! Only Linux has one.  The notification is that of fused/src/kernel/raw.rs.

use crate::fs::InodeNo;
use std::fs::File;
use std::io::{self, Write};
use std::os::fd::{BorrowedFd, OwnedFd};

const NOTIFY_INVAL_INODE: u32 = 2;
/// As the offset: invalidate no pages.  The kernel then waits for no lock of a program.
const ATTRIBUTES_ONLY: u64 = u64::MAX;

pub struct Notifier(File);

impl Notifier {
    /// Opens a write-only clone of a mounted `device`.  Like the original, it keeps the mount alive.
    #[cfg(target_os = "linux")]
    pub fn open(device: BorrowedFd<'_>) -> io::Result<OwnedFd> {
        use std::os::fd::AsRawFd;
        const FUSE_DEV_IOC_CLONE: libc::Ioctl = libc::_IOR::<u32>(229, 0);
        let clone = File::options()
            .write(true)
            .open(super::mount::FUSE_DEVICE)?;
        let original = device.as_raw_fd();
        // SAFETY: the request reads the four bytes of `original`.
        let done =
            unsafe { libc::ioctl(clone.as_raw_fd(), FUSE_DEV_IOC_CLONE, &raw const original) };
        nix::Error::result(done)?;
        Ok(clone.into())
    }

    #[cfg(not(target_os = "linux"))]
    pub fn open(_device: BorrowedFd<'_>) -> io::Result<OwnedFd> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn new(clone: OwnedFd) -> Notifier {
        Notifier(clone.into())
    }

    /// Makes the kernel forget the cached attributes of `ino`, but not its pages.  Fails if the
    /// kernel does not have the inode, or the mount has ended.
    pub fn invalidate_attributes(&self, ino: InodeNo) -> io::Result<()> {
        // The length of the whole message, and its type.
        let header = [40, NOTIFY_INVAL_INODE].map(u32::to_ne_bytes);
        // The request ID, which is 0 in a notification; then the inode, offset and length.
        let body = [0, ino.0, ATTRIBUTES_ONLY, 0].map(u64::to_ne_bytes);
        let message = [header.as_flattened(), body.as_flattened()].concat();
        (&self.0).write(&message).map(drop)
    }
}
