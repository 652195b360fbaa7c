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

//! The system interface of the lookup process on Linux.  OpenBSD needs none of it.

use crate::lookup::Call;
use std::io;
use std::path::Path;

/// What /proc shows of a thread.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ThreadState {
    Running,
    Waiting(Call),
    /// In a call that creates a name.  These are the addresses of its paths.
    Creating {
        new: u64,
        source: Option<u64>,
    },
}

/// Limits this single-threaded process to its open descriptors and to reading files.  It uses no
/// landlock, which would hide the system calls of all other processes.
pub fn confine() -> io::Result<()> {
    #[cfg(all(
        target_os = "linux",
        any(target_arch = "x86_64", target_arch = "aarch64")
    ))]
    super::seccomp::restrict("stdio readonly", None)?;
    Ok(())
}

/// Looks up `path` below `top` and fetches its attributes, without opening it.  Follows no symbolic
/// link and stays in the file system of `top`.  openat2(2) could do that in one call, but seccomp
/// cannot check its flags.
#[cfg(target_os = "linux")]
pub fn stat_beneath(top: &Path, path: &[u8]) -> io::Result<()> {
    use nix::fcntl::{openat, OFlag, AT_FDCWD};
    use nix::sys::stat::{fstat, Mode};
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let mut at = openat(AT_FDCWD, top, flags, Mode::empty())?;
    let device = device_of(&at)?;
    for name in path.split(|byte| *byte == b'/') {
        at = openat(&at, name, flags, Mode::empty())?;
        if name == b".." || device_of(&at)? != device {
            return Err(io::ErrorKind::CrossesDevices.into());
        }
    }
    Ok(fstat(at).map(drop)?)
}

/// The device number of a file, without a request to its server, which may hang.
#[cfg(target_os = "linux")]
fn device_of(file: &impl std::os::fd::AsRawFd) -> io::Result<u64> {
    // libc declares neither the flag nor struct statx for musl.
    const AT_STATX_DONT_SYNC: libc::c_int = 0x4000;
    const STX_DEV: usize = 17;
    let (flags, mut stat) = (libc::AT_EMPTY_PATH | AT_STATX_DONT_SYNC, [0u64; 32]);
    let (fd, path) = (file.as_raw_fd(), c"".as_ptr());
    // SAFETY: statx(2) writes 256 bytes, the size of `stat`.
    let done = unsafe { libc::syscall(libc::SYS_statx, fd, path, flags, 0, stat.as_mut_ptr()) };
    nix::Error::result(done)?;
    Ok(stat[STX_DEV])
}

#[cfg(not(target_os = "linux"))]
pub fn stat_beneath(_top: &Path, _path: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// Needs CAP_SYS_PTRACE.
#[cfg(target_os = "linux")]
pub fn state_of(thread: u32) -> ThreadState {
    let text = std::fs::read_to_string(format!("/proc/{thread}/syscall")).unwrap_or_default();
    match text.starts_with("running") {
        true => ThreadState::Running,
        false => classify(&text).unwrap_or(ThreadState::Waiting(Call::Unknown)),
    }
}

#[cfg(not(target_os = "linux"))]
pub fn state_of(_thread: u32) -> ThreadState {
    ThreadState::Waiting(Call::Unknown)
}

/// The path at `address` in the memory of `thread`.  It can block, as a page fault can.
#[cfg(target_os = "linux")]
pub fn read_path(thread: u32, address: u64) -> Option<Vec<u8>> {
    use crate::lookup::PATH_LEN_MAX;
    use std::os::unix::fs::FileExt;
    // Aligned reads touch no page beyond the path, which might be mapped from the waiting mount.
    const STEP: u64 = 256;
    let memory = std::fs::File::open(format!("/proc/{thread}/mem")).ok()?;
    let mut path = Vec::new();
    while path.len() <= PATH_LEN_MAX {
        let at = address.checked_add(path.len() as u64)?;
        let mut part = vec![0; (STEP - at % STEP) as usize];
        memory.read_exact_at(&mut part, at).ok()?;
        path.extend(part.iter().take_while(|byte| **byte != 0));
        if part.contains(&0) {
            return Some(path);
        }
    }
    None
}

#[cfg(not(target_os = "linux"))]
pub fn read_path(_thread: u32, _address: u64) -> Option<Vec<u8>> {
    None
}

/// Classifies the text of proc_pid_syscall(5): the number, six arguments, SP and PC.
#[cfg(target_os = "linux")]
fn classify(text: &str) -> Option<ThreadState> {
    // These have the same number on all architectures, and libc does not name them on all.
    const FCHMODAT2: libc::c_long = 452;
    const SETXATTRAT: libc::c_long = 463;
    const REMOVEXATTRAT: libc::c_long = 466;
    const SUN_PATH: u64 = std::mem::offset_of!(libc::sockaddr_un, sun_path) as u64;
    let mut fields = text.split_whitespace();
    let number: libc::c_long = fields.next()?.parse().ok()?;
    let hex = |field: &str| u64::from_str_radix(field.strip_prefix("0x")?, 16).ok();
    let values: Vec<u64> = fields.map(hex).collect::<Option<_>>()?;
    #[cfg_attr(not(target_arch = "x86_64"), allow(unused_variables))]
    let [first, second, third, fourth, _, _, stack, _] = values[..] else {
        return None;
    };
    // A 32-bit program has other call numbers, and a kernel thread has no user stack.
    if stack <= u64::from(u32::MAX) {
        return None;
    }
    let has = |flags: u64, flag: libc::c_int| flags & flag as u64 != 0;
    let changes = ThreadState::Waiting(Call::Changes);
    let creates = |new, source| ThreadState::Creating { new, source };
    Some(match number {
        libc::SYS_fchmodat | FCHMODAT2 | libc::SYS_fchownat | libc::SYS_truncate => changes,
        libc::SYS_setxattr | libc::SYS_lsetxattr => changes,
        libc::SYS_removexattr | libc::SYS_lremovexattr => changes,
        libc::SYS_utimensat if second != 0 => changes,
        SETXATTRAT | REMOVEXATTRAT if !has(third, libc::AT_EMPTY_PATH) => changes,
        libc::SYS_mkdirat | libc::SYS_mknodat => creates(second, None),
        libc::SYS_bind => creates(second.checked_add(SUN_PATH)?, None),
        libc::SYS_symlinkat => creates(third, None),
        libc::SYS_linkat => creates(fourth, Some(second)),
        libc::SYS_openat if has(third, libc::O_EXCL) => creates(second, None),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_chmod | libc::SYS_chown | libc::SYS_lchown => changes,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_utime | libc::SYS_utimes => changes,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_futimesat if second != 0 => changes,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_mkdir | libc::SYS_mknod => creates(first, None),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_symlink => creates(second, None),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_link => creates(second, Some(first)),
        #[cfg(target_arch = "x86_64")]
        libc::SYS_open if has(second, libc::O_EXCL) => creates(first, None),
        // On other architectures this may be one of the older calls above.
        _ if cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) => {
            ThreadState::Waiting(Call::Other)
        }
        _ => return None,
    })
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use super::*;

    #[test]
    fn calls_by_path_differ_from_calls_by_descriptor() {
        let call = |number, second: u64, stack: u64| {
            let text = format!("{number} 0x3 {second:#x} 0x0 0x0 0x0 0x0 {stack:#x} 0x1\n");
            classify(&text)
        };
        let changes = Some(ThreadState::Waiting(Call::Changes));
        assert_eq!(call(libc::SYS_utimensat, 1, 1 << 40), changes);
        assert_ne!(call(libc::SYS_utimensat, 0, 1 << 40), changes);
        assert_ne!(call(libc::SYS_fchmod, 1, 1 << 40), changes);
        let (new, source) = (1, None);
        let creating = Some(ThreadState::Creating { new, source });
        assert_eq!(call(libc::SYS_mkdirat, 1, 1 << 40), creating);
        assert_eq!(call(libc::SYS_fchmodat, 1, 1 << 31), None, "32 bits");
        assert_eq!(classify("-1 0x1 0x2\n"), None);
        assert_eq!(classify(""), None);
    }

    #[test]
    fn lookups_stay_beneath_the_top() {
        let top = Path::new("/proc");
        assert!(stat_beneath(top, b"self").is_ok());
        for outside in [&b".."[..], b"/", b"self/status"] {
            assert!(stat_beneath(top, outside).is_err());
        }
        assert!(stat_beneath(Path::new("/"), b"proc").is_err());
    }

    #[test]
    fn a_path_ends_at_its_nul() {
        let read = |text: &[u8]| read_path(std::process::id(), text.as_ptr() as u64);
        let path = vec![b'x'; 1000];
        assert_eq!(read(&[&path[..], b"\0y"].concat()), Some(path));
        assert_eq!(read(&[b'x'; 8192]), None);
        assert_eq!(read_path(std::process::id(), 0), None);
    }
}
