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

//! System calls relative to an open directory, for a tree that other users may change meanwhile.
//! A name is one component, and no call follows a symbolic link unless it says so.

use crate::fs::{Attr, InodeNo, S_IFMT, Time};
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, openat, renameat};
use nix::sys::stat::{self, FileStat, Mode, SFlag, UtimensatFlags};
use nix::sys::time::TimeSpec;
use nix::unistd::{self, Gid, Uid, UnlinkatFlags};
use std::ffi::CStr;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// An open directory.
pub struct Dir(pub File);

/// The inode whose attributes are read or changed.
#[derive(Clone, Copy)]
pub enum Inode<'a> {
    Open(&'a File),
    /// A name in the working directory, which no other user may be able to change.
    Named(&'a CStr),
}

/// Hides all files outside the directory `path` from this process, and opens that directory.
/// OpenBSD refuses mknod(2) after chroot(2), so it uses unveil(2).
pub fn confine(path: &Path) -> io::Result<Dir> {
    if cfg!(target_os = "openbsd") {
        super::pledge::unveil(path, "rwc")?;
        super::pledge::unveil_lock()?;
        unistd::chdir(path)?;
    } else {
        super::pledge::check_chroot()?;
        super::privilege::chroot(path)?;
        // Without a filter, root could leave the chroot.
        super::pledge::pledge("stdio rpath wpath cpath dpath fattr flock")?;
    }
    File::open(".").map(Dir)
}

impl Dir {
    /// Opens `name` in this directory for reading, without following a symbolic link.
    fn open(&self, name: &[u8], flags: OFlag) -> io::Result<File> {
        let flags = flags | OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        Ok(openat(&self.0, name, flags, Mode::empty())?.into())
    }

    pub fn open_dir(&self, name: &[u8]) -> io::Result<Dir> {
        self.open(name, OFlag::O_DIRECTORY).map(Dir)
    }

    /// Opens a file for reading, without blocking if it turns out to be a FIFO.
    pub fn open_file(&self, name: &[u8]) -> io::Result<File> {
        self.open(name, OFlag::O_NONBLOCK | OFlag::O_NOCTTY)
    }

    /// Returns None if the name does not exist.
    pub fn stat(&self, name: &[u8]) -> io::Result<Option<Attr>> {
        match stat::fstatat(&self.0, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
            Err(Errno::ENOENT) => Ok(None),
            found => Ok(Some(to_attr(&found?))),
        }
    }

    /// Calls `visit` with each name except "." and "..".
    pub fn for_each_name(&self, mut visit: impl FnMut(&[u8])) -> io::Result<()> {
        for entry in nix::dir::Dir::from_fd(self.open_dir(b".")?.0.into())? {
            match entry?.file_name().to_bytes() {
                b"." | b".." => {}
                name => visit(name),
            }
        }
        Ok(())
    }

    /// Creates a directory with mode 0700.
    pub fn mkdir(&self, name: &[u8]) -> io::Result<()> {
        Ok(stat::mkdirat(&self.0, name, Mode::S_IRWXU)?)
    }

    pub fn rmdir(&self, name: &[u8]) -> io::Result<()> {
        Ok(unistd::unlinkat(&self.0, name, UnlinkatFlags::RemoveDir)?)
    }

    pub fn unlink(&self, name: &[u8]) -> io::Result<()> {
        Ok(unistd::unlinkat(&self.0, name, UnlinkatFlags::NoRemoveDir)?)
    }

    /// Renames `from`, in the working directory, to `name` in this one.
    pub fn move_in(&self, from: &CStr, name: &[u8]) -> io::Result<()> {
        Ok(renameat(AT_FDCWD, from, &self.0, name)?)
    }

    /// Gives the file `name` the further name `to` in the working directory.
    pub fn link_out(&self, name: &[u8], to: &CStr) -> io::Result<()> {
        Ok(unistd::linkat(
            &self.0,
            name,
            AT_FDCWD,
            to,
            AtFlags::empty(),
        )?)
    }

    /// Makes this the working directory of the process.
    pub fn make_current(&self) -> io::Result<()> {
        Ok(unistd::fchdir(&self.0)?)
    }

    /// Locks the directory until it is closed.  Returns false if another process has the lock.
    pub fn try_lock(&self) -> io::Result<bool> {
        // SAFETY: the call takes no pointer.
        let locked = unsafe { libc::flock(self.0.as_raw_fd(), libc::LOCK_EX | libc::LOCK_NB) };
        match Errno::result(locked) {
            Err(Errno::EWOULDBLOCK) => Ok(false),
            other => Ok(other.map(|_| true)?),
        }
    }
}

impl Dir {
    /// Whether its file system is mounted nosuid, and whether nodev.
    #[cfg(target_os = "linux")]
    pub fn nosuid_nodev(&self) -> io::Result<(bool, bool)> {
        use nix::sys::statvfs::{FsFlags, fstatvfs};
        let flags = fstatvfs(&self.0)?.flags();
        let has = |flag| flags.contains(flag);
        Ok((has(FsFlags::ST_NOSUID), has(FsFlags::ST_NODEV)))
    }

    /// statvfs(3) has no flag for nodev here.
    #[cfg(not(target_os = "linux"))]
    pub fn nosuid_nodev(&self) -> io::Result<(bool, bool)> {
        const MNT_NOSUID: u32 = 0x08;
        const MNT_NODEV: u32 = 0x10;
        let mut found = std::mem::MaybeUninit::<libc::statfs>::zeroed();
        // SAFETY: the kernel writes one statfs, for which zeros are valid too.
        let flags = unsafe {
            Errno::result(libc::fstatfs(self.0.as_raw_fd(), found.as_mut_ptr()))?;
            found.assume_init().f_flags
        };
        Ok((flags & MNT_NOSUID != 0, flags & MNT_NODEV != 0))
    }
}

/// Creates a device or a FIFO of the type in `mode`, without permissions.
pub fn mknod(path: &CStr, mode: u32, rdev: u32) -> io::Result<()> {
    let kind = SFlag::from_bits_truncate((mode & S_IFMT) as _);
    #[cfg(target_os = "openbsd")]
    let rdev = crate::rdev::to_openbsd(rdev);
    Ok(stat::mknod(path, kind, Mode::empty(), rdev as _)?)
}

fn to_attr(stat: &FileStat) -> Attr {
    let time = |sec, nsec| Time {
        sec,
        nsec: nsec as u32,
    };
    Attr {
        ino: InodeNo(stat.st_ino),
        size: stat.st_size as u64,
        blocks: stat.st_blocks as u64,
        mode: stat.st_mode,
        nlink: stat.st_nlink as _,
        uid: stat.st_uid,
        gid: stat.st_gid,
        atime: time(stat.st_atime, stat.st_atime_nsec),
        mtime: time(stat.st_mtime, stat.st_mtime_nsec),
        ctime: time(stat.st_ctime, stat.st_ctime_nsec),
        ..Attr::default()
    }
}

impl Inode<'_> {
    pub fn stat(self) -> io::Result<Attr> {
        Ok(to_attr(&match self {
            Inode::Open(file) => stat::fstat(file),
            Inode::Named(name) => stat::lstat(name),
        }?))
    }

    pub fn chown(self, uid: u32, gid: u32) -> io::Result<()> {
        let uid = Some(Uid::from_raw(uid));
        let gid = Some(Gid::from_raw(gid));
        Ok(match self {
            Inode::Open(file) => unistd::fchown(file, uid, gid),
            Inode::Named(name) => {
                unistd::fchownat(AT_FDCWD, name, uid, gid, AtFlags::AT_SYMLINK_NOFOLLOW)
            }
        }?)
    }

    /// Follows a symbolic link: Linux cannot avoid that without /proc.
    pub fn chmod(self, mode: u32) -> io::Result<()> {
        let mode = Mode::from_bits_truncate(mode as _);
        let follow = stat::FchmodatFlags::FollowSymlink;
        Ok(match self {
            Inode::Open(file) => stat::fchmod(file, mode),
            Inode::Named(name) => stat::fchmodat(AT_FDCWD, name, mode, follow),
        }?)
    }

    pub fn set_times(self, atime: Time, mtime: Time) -> io::Result<()> {
        let [atime, mtime] = [atime, mtime].map(|time| TimeSpec::new(time.sec, time.nsec.into()));
        let flags = UtimensatFlags::NoFollowSymlink;
        Ok(match self {
            Inode::Open(file) => stat::futimens(file, &atime, &mtime),
            Inode::Named(name) => stat::utimensat(AT_FDCWD, name, &atime, &mtime, flags),
        }?)
    }
}

#[cfg(target_os = "linux")]
impl Inode<'_> {
    /// The names and values of the extended attributes; none if the file system has no support.
    pub fn xattrs(self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        // SAFETY: the strings are terminated, and `read_sized` passes a buffer of `len` bytes.
        let names = read_sized(|buf, len| unsafe {
            match self {
                Inode::Open(file) => libc::flistxattr(file.as_raw_fd(), buf.cast(), len),
                Inode::Named(path) => libc::llistxattr(path.as_ptr(), buf.cast(), len),
            }
        });
        let names = match names {
            Err(Errno::EOPNOTSUPP) => Vec::new(),
            other => other?,
        };
        let with_value = |name: &[u8]| {
            let name = CStr::from_bytes_with_nul(name).map_err(io::Error::other)?;
            let key = name.as_ptr();
            // SAFETY: as above.
            let value = read_sized(|buf, len| unsafe {
                match self {
                    Inode::Open(file) => libc::fgetxattr(file.as_raw_fd(), key, buf.cast(), len),
                    Inode::Named(path) => libc::lgetxattr(path.as_ptr(), key, buf.cast(), len),
                }
            });
            Ok((name.to_bytes().into(), value?))
        };
        names.split_inclusive(|b| *b == 0).map(with_value).collect()
    }

    /// Sets an extended attribute, or with None removes it.  Does nothing if the file system does
    /// not support the attribute.
    pub fn set_xattr(self, name: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        let name = std::ffi::CString::new(name)?;
        let key = name.as_ptr();
        let value = value.map(|v| (v.as_ptr().cast(), v.len()));
        // SAFETY: the strings are terminated, and `buf` has `len` bytes.
        let done = unsafe {
            match (self, value) {
                (Inode::Open(file), Some((buf, len))) => {
                    libc::fsetxattr(file.as_raw_fd(), key, buf, len, 0)
                }
                (Inode::Named(path), Some((buf, len))) => {
                    libc::lsetxattr(path.as_ptr(), key, buf, len, 0)
                }
                (Inode::Open(file), None) => libc::fremovexattr(file.as_raw_fd(), key),
                (Inode::Named(path), None) => libc::lremovexattr(path.as_ptr(), key),
            }
        };
        match Errno::result(done) {
            Ok(_) | Err(Errno::EOPNOTSUPP) => Ok(()),
            Err(e) => Err(e.into()),
        }
    }
}

/// Calls `read` without a buffer to learn the size, and then with a buffer of that size.
#[cfg(target_os = "linux")]
fn read_sized(read: impl Fn(*mut u8, usize) -> isize) -> nix::Result<Vec<u8>> {
    let mut buf = vec![0; Errno::result(read(std::ptr::null_mut(), 0))? as usize];
    if !buf.is_empty() {
        let len = Errno::result(read(buf.as_mut_ptr(), buf.len()))?;
        buf.truncate(len as usize);
    }
    Ok(buf)
}

/// OpenBSD has no extended attributes.
#[cfg(not(target_os = "linux"))]
impl Inode<'_> {
    pub fn xattrs(self) -> io::Result<Vec<(Vec<u8>, Vec<u8>)>> {
        Ok(Vec::new())
    }

    pub fn set_xattr(self, _name: &[u8], _value: Option<&[u8]>) -> io::Result<()> {
        Ok(())
    }
}
