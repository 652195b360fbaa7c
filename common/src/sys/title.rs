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

//! setproctitle(3), for children only: rc.subr finds the parent by its command line.  On Linux the
//! title overwrites the arguments and environment, so `std::env::args` is useless after `set`.
//!
//! On OpenBSD the first title of a process needs the sysctl lock (src/kernel_locks.rs).

pub use os::{init, set};

#[cfg(target_os = "openbsd")]
mod os {
    use std::ffi::CString;
    use std::io;

    pub fn init() -> io::Result<()> {
        Ok(())
    }

    pub fn set(title: &str) {
        let Ok(title) = CString::new(title) else {
            return;
        };
        // SAFETY: a constant format with one %s, matched by one string, which the call copies.
        unsafe { libc::setproctitle(c"%s".as_ptr(), title.as_ptr()) }
    }
}

#[cfg(not(target_os = "openbsd"))]
mod os {
    use std::ffi::{CStr, c_char};
    use std::io;
    use std::path::Path;
    use std::sync::{Mutex, Once};

    /// The memory which the kernel shows as the command line.
    struct Area {
        start: usize,
        len: usize,
        progname: String,
    }

    static AREA: Mutex<Option<Area>> = Mutex::new(None);

    unsafe extern "C" {
        static mut environ: *const *const c_char;
    }

    /// Locates the memory for the title.  Call it before chroot and before creating threads.
    pub fn init() -> io::Result<()> {
        let Ok(mut area) = AREA.lock() else {
            return Ok(());
        };
        if area.is_some() {
            return Ok(());
        }
        let arg0 = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&arg0).file_name().unwrap_or(&arg0);
        let stat = std::fs::read("/proc/self/stat")?;
        let (start, end) = bounds(&stat).ok_or(io::ErrorKind::InvalidData)?;
        move_environ();
        *area = Some(Area {
            start,
            len: end - start,
            progname: name.to_string_lossy().into_owned(),
        });
        Ok(())
    }

    /// Returns the address range for the title, from fields 48 to 51 of proc_pid_stat(5): the start
    /// and end of the arguments and of the environment.  Field 2, the name, may contain anything,
    /// so counting starts at its closing parenthesis.
    fn bounds(stat: &[u8]) -> Option<(usize, usize)> {
        let name_end = stat.iter().rposition(|b| *b == b')')?;
        let rest = std::str::from_utf8(stat.get(name_end + 1..)?).ok()?;
        let mut fields = rest.split_ascii_whitespace().skip(48 - 3);
        let mut field = || fields.next()?.parse::<usize>().ok();
        let start = field()?;
        let arg_end = field()?;
        let env_start = field()?;
        let env_end = field()?;
        let adjacent = env_start == arg_end;
        let end = if adjacent { env_end } else { arg_end };
        (start != 0 && start < end).then_some((start, end))
    }

    /// Moves the environment to the heap, so that the title can overwrite the original.
    fn move_environ() {
        let mut copy: Vec<*const c_char> = Vec::new();
        // SAFETY: environ is null or a null-terminated array of C strings, and no other thread
        // exists to change it.  The copy and its strings are leaked, so they stay valid.
        unsafe {
            let mut var = environ;
            while !var.is_null() && !(*var).is_null() {
                copy.push(CStr::from_ptr(*var).to_owned().into_raw());
                var = var.add(1);
            }
            copy.push(std::ptr::null());
            environ = copy.leak().as_ptr();
        }
    }

    /// Sets the title, truncated if necessary.  Does nothing without `init`.
    pub fn set(title: &str) {
        // In tests, uname(2) stands for the sysctl(2) that OpenBSD's C library calls here.
        static FIRST_TITLE: Once = Once::new();
        if std::env::var_os("DFSD_BLOCKS_LOOKUPS").is_some() {
            FIRST_TITLE.call_once(|| _ = nix::sys::utsname::uname());
        }
        let Ok(area) = AREA.lock() else { return };
        let Some(area) = area.as_ref() else { return };
        let mut line = format!("{}: {title}", area.progname).into_bytes();
        line.truncate(area.len - 1);
        line.resize(area.len, 0);
        // SAFETY: [start, start + len) is this process's argument and
        // environment strings: mapped, writable, and since init() used by
        // nobody but readers of argv, for whom it stays NUL terminated.
        unsafe {
            std::ptr::copy_nonoverlapping(line.as_ptr(), area.start as *mut u8, line.len());
        }
    }
}

/// Sets the name that pgrep(1) matches, so that a forked helper is not taken for the daemon.
pub fn set_name(name: &std::ffi::CStr) {
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_name(name);
    #[cfg(not(target_os = "linux"))]
    let _ = name;
}
