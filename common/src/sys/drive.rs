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

//! The write cache of a drive, which OpenBSD's fsync(2) does not flush.

use std::fs::File;
use std::io;
use std::path::Path;

/// Whether fsync(2) flushes the drive's write cache.
pub const FSYNC_FLUSHES: bool = cfg!(not(target_os = "openbsd"));

/// A whole disk, open for writing, which the flush requires.  Its holder is as powerful as root.
pub struct Drive(File);

impl Drive {
    /// Opens the disk that holds `dir`.  An error comes with the device's name.  The caller is root.
    pub fn of(dir: &Path) -> Result<Drive, (String, io::Error)> {
        let source = os::mount_source(dir).map_err(|e| ("statfs".into(), e))?;
        let path = raw_disk(&source).ok_or((source, io::Error::other("not an sd or wd disk")))?;
        let open = || {
            // The duplicate is not 1 or 2, where a stray message would overwrite the disk.
            let disk = File::options().write(true).open(&path)?.try_clone()?;
            if os::is_softraid(&disk) {
                return Err(io::Error::other("softraid does not pass flushes on"));
            }
            os::flush(&disk).map(|()| Drive(disk))
        };
        open().map_err(|e| (path, e))
    }

    /// Makes all completed writes durable.
    pub fn flush(&self) -> io::Result<()> {
        os::flush(&self.0)
    }
}

/// The raw device of the whole disk, if the driver of `partition` can flush.  The kernel refuses
/// to open that of a mounted partition for writing.
fn raw_disk(partition: &str) -> Option<String> {
    let name = partition.strip_prefix("/dev/")?;
    let disk = name.strip_suffix(|c: char| c.is_ascii_alphabetic())?;
    let unit = disk.strip_prefix("sd").or(disk.strip_prefix("wd"))?;
    unit.parse::<u32>().ok().map(|_| format!("/dev/r{disk}c"))
}

#[cfg(target_os = "openbsd")]
mod os {
    use nix::errno::Errno;
    use std::ffi::{c_int, c_ulong};
    use std::os::fd::AsRawFd;
    use std::{fs::File, io, path::Path};

    /// From <sys/dkio.h>.
    const DIOCINQ: c_ulong = 0x4140_6474;
    const DIOCCACHESYNC: c_ulong = 0x8004_6478;

    pub fn mount_source(dir: &Path) -> io::Result<String> {
        let dir = File::open(dir)?;
        // SAFETY: all zeros is a valid struct statfs, and the kernel writes one.
        let fs = unsafe {
            let mut fs: libc::statfs = std::mem::zeroed();
            Errno::result(libc::fstatfs(dir.as_raw_fd(), &mut fs))?;
            fs
        };
        Ok(crate::sys::mount::entry(&fs).source)
    }

    /// softraid(4) reports success for a flush, but only waits for its pending writes.
    pub fn is_softraid(disk: &File) -> bool {
        // struct dk_inquiry: vendor, product in two halves, revision, serial number.
        let mut inquiry = [[0u8; 64]; 5];
        // SAFETY: the kernel writes at most these 320 bytes.  wd(4) fails and writes none.
        unsafe { libc::ioctl(disk.as_raw_fd(), DIOCINQ, &raw mut inquiry) };
        let [vendor, product, ..] = inquiry;
        vendor.starts_with(b"OPENBSD") && product.starts_with(b"SR ")
    }

    pub fn flush(disk: &File) -> io::Result<()> {
        // sd(4) would skip the flush of a write that was issued during the previous one.
        let force: c_int = 1;
        // SAFETY: the kernel reads one int.
        Errno::result(unsafe { libc::ioctl(disk.as_raw_fd(), DIOCCACHESYNC, &raw const force) })?;
        Ok(())
    }
}

#[cfg(not(target_os = "openbsd"))]
mod os {
    use std::{fs::File, io, path::Path};

    pub fn mount_source(_dir: &Path) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }

    pub fn is_softraid(_disk: &File) -> bool {
        false
    }

    pub fn flush(_disk: &File) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_partitions_of_sd_and_wd_have_a_raw_disk() {
        assert_eq!(raw_disk("/dev/sd12e").unwrap(), "/dev/rsd12c");
        assert_eq!(raw_disk("/dev/wd0A").unwrap(), "/dev/rwd0c");
        for other in [
            "/dev/vnd0a",
            "mfs:123",
            "/dev/sd0",
            "/dev/sda",
            "/dev/sd0/../x",
            "",
        ] {
            assert_eq!(raw_disk(other), None, "{other}");
        }
    }
}
