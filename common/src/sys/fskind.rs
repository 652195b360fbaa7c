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

//! Identifies the local file system, whose handling of space and write errors matters to raftd.

use std::os::fd::BorrowedFd;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FsKind {
    Ext4,
    Xfs,
    Btrfs,
    /// ZFS or bcachefs.
    OtherCow,
    /// Any other, FFS among them.  It is assumed to overwrite in place.
    Other,
}

impl FsKind {
    #[cfg(target_os = "linux")]
    pub fn of(fd: BorrowedFd<'_>) -> FsKind {
        // The width of the number differs between C libraries.
        match nix::sys::statfs::fstatfs(fd).map(|fs| fs.filesystem_type().0 as u32) {
            Ok(0xef53) => FsKind::Ext4,
            Ok(0x5846_5342) => FsKind::Xfs,
            Ok(0x9123_683e) => FsKind::Btrfs,
            Ok(0x2fc1_2fc1 | 0xca45_1a4e) => FsKind::OtherCow,
            _ => FsKind::Other,
        }
    }

    #[cfg(not(target_os = "linux"))]
    pub fn of(_fd: BorrowedFd<'_>) -> FsKind {
        FsKind::Other
    }

    /// Whether an overwrite may need free space.
    pub fn is_cow(self) -> bool {
        matches!(self, FsKind::Btrfs | FsKind::OtherCow)
    }

    /// Whether success of syncfs(2) proves that all data is on the disk.  Linux reports
    /// failed writeback there since 5.8, and a failed journal commit since 5.17.
    pub fn syncfs_reports_errors(self) -> bool {
        let is_recent = |name: nix::sys::utsname::UtsName| {
            version(&name.release().to_string_lossy()) >= Some((5, 17))
        };
        matches!(self, FsKind::Ext4 | FsKind::Xfs | FsKind::Btrfs)
            && nix::sys::utsname::uname().is_ok_and(is_recent)
    }
}

/// The first two numbers of a kernel release.
fn version(release: &str) -> Option<(u32, u32)> {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit());
    Some((numbers.next()?.parse().ok()?, numbers.next()?.parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_releases() {
        assert_eq!(version("5.10.0-28-amd64"), Some((5, 10)));
        assert_eq!(version("6.12-rc1"), Some((6, 12)));
        assert_eq!(version("6"), None);
    }
}
