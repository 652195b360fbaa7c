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

//! syslog(3) for log.rs.  The connection is opened before chroot(2) and kept.

use std::ffi::CString;
use std::sync::OnceLock;

/// Severity, as syslog(3) numbers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(i32)]
pub enum Priority {
    Crit = libc::LOG_CRIT,
    Err = libc::LOG_ERR,
    Info = libc::LOG_INFO,
    Debug = libc::LOG_DEBUG,
}

/// Static, because openlog(3) keeps the pointer.
static IDENT: OnceLock<CString> = OnceLock::new();

extern "C" {
    fn tzset();
}

/// Connects and reads the time zone now, because neither is possible after chroot.
pub fn open(ident: &str) {
    let ident = IDENT.get_or_init(|| CString::new(ident).unwrap_or_default());
    let options = libc::LOG_PID | libc::LOG_NDELAY;
    // SAFETY: ident is NUL terminated and is never freed (a static); tzset
    // has no arguments and is called before there are threads.
    unsafe {
        tzset();
        libc::openlog(ident.as_ptr(), options, libc::LOG_DAEMON);
    }
}

pub fn write(priority: Priority, line: &str) {
    // log.rs has escaped control characters, so there is no NUL.
    let Ok(line) = CString::new(line) else {
        return;
    };
    // SAFETY: the format is a constant with one %s, matched by one string.
    unsafe { libc::syslog(priority as i32, c"%s".as_ptr(), line.as_ptr()) }
}
