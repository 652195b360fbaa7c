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

/// Looks up `path` below `top` and fetches its attributes, without opening it.  Follows no symbolic
/// link and stays in the file system of `top`.
#[cfg(target_os = "linux")]
pub fn stat_beneath(top: &Path, path: &[u8]) -> io::Result<()> {
    use nix::fcntl::{open, openat2, OFlag, OpenHow, ResolveFlag};
    use nix::sys::stat::{fstat, Mode};
    let flags = OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    let confined = ResolveFlag::RESOLVE_BENEATH
        | ResolveFlag::RESOLVE_NO_SYMLINKS
        | ResolveFlag::RESOLVE_NO_XDEV;
    let top = open(top, flags, Mode::empty())?;
    let found = openat2(top, path, OpenHow::new().flags(flags).resolve(confined))?;
    Ok(fstat(found).map(drop)?)
}

#[cfg(not(target_os = "linux"))]
pub fn stat_beneath(_top: &Path, _path: &[u8]) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

/// The system call in which `thread` waits; None while it is running.  Needs CAP_SYS_PTRACE.
#[cfg(target_os = "linux")]
pub fn call_of(thread: u32) -> Option<Call> {
    match std::fs::read_to_string(format!("/proc/{thread}/syscall")) {
        Ok(text) if text.starts_with("running") => None,
        Ok(text) => Some(classify(&text).unwrap_or(Call::Unknown)),
        Err(_) => Some(Call::Unknown),
    }
}

#[cfg(not(target_os = "linux"))]
pub fn call_of(_thread: u32) -> Option<Call> {
    Some(Call::Unknown)
}

/// Classifies the text of proc_pid_syscall(5): the number, six arguments, SP and PC.
#[cfg(target_os = "linux")]
fn classify(text: &str) -> Option<Call> {
    // These have the same number on all architectures, and libc does not name them on all.
    const FCHMODAT2: libc::c_long = 452;
    const SETXATTRAT: libc::c_long = 463;
    const REMOVEXATTRAT: libc::c_long = 466;
    let mut fields = text.split_whitespace();
    let number: libc::c_long = fields.next()?.parse().ok()?;
    let hex = |field: &str| u64::from_str_radix(field.strip_prefix("0x")?, 16).ok();
    let values: Vec<u64> = fields.map(hex).collect::<Option<_>>()?;
    let [_, second, third, _, _, _, stack, _] = values[..] else {
        return None;
    };
    // A 32-bit program has other call numbers, and a kernel thread has no user stack.
    if stack <= u64::from(u32::MAX) {
        return None;
    }
    let has = |flags: u64, flag: libc::c_int| flags & flag as u64 != 0;
    Some(match number {
        libc::SYS_fchmodat | FCHMODAT2 | libc::SYS_fchownat | libc::SYS_truncate => Call::Changes,
        libc::SYS_setxattr | libc::SYS_lsetxattr => Call::Changes,
        libc::SYS_removexattr | libc::SYS_lremovexattr => Call::Changes,
        libc::SYS_utimensat if second != 0 => Call::Changes,
        SETXATTRAT | REMOVEXATTRAT if !has(third, libc::AT_EMPTY_PATH) => Call::Changes,
        libc::SYS_mkdirat | libc::SYS_mknodat | libc::SYS_bind => Call::Creates,
        libc::SYS_symlinkat | libc::SYS_linkat => Call::Creates,
        libc::SYS_openat if has(third, libc::O_EXCL) => Call::Creates,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_chmod | libc::SYS_chown | libc::SYS_lchown => Call::Changes,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_utime | libc::SYS_utimes => Call::Changes,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_futimesat if second != 0 => Call::Changes,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_mkdir | libc::SYS_mknod | libc::SYS_symlink | libc::SYS_link => Call::Creates,
        #[cfg(target_arch = "x86_64")]
        libc::SYS_open if has(second, libc::O_EXCL) => Call::Creates,
        // On other architectures this may be one of the older calls above.
        _ if cfg!(any(target_arch = "x86_64", target_arch = "aarch64")) => Call::Other,
        _ => Call::Unknown,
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
        assert_eq!(call(libc::SYS_utimensat, 1, 1 << 40), Some(Call::Changes));
        assert_ne!(call(libc::SYS_utimensat, 0, 1 << 40), Some(Call::Changes));
        assert_ne!(call(libc::SYS_fchmod, 1, 1 << 40), Some(Call::Changes));
        assert_eq!(call(libc::SYS_mkdirat, 1, 1 << 40), Some(Call::Creates));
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
    }
}
