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

//! Records a crash by a signal in a marker file, for the next start.  Corruption in a memory-mapped
//! file causes a signal rather than an error that could be handled.
//!
//! A store through a map also raises SIGBUS when the disk is full.  That gets another marker.

use super::signal::{self, Signal};
use nix::sys::signal::{SaFlags, SigAction, SigHandler, SigSet, sigaction};
use std::ffi::{CString, c_int};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::OnceLock;

/// In C code, a failed assertion raises SIGABRT, and a division by zero SIGFPE.
const SIGNALS: [Signal; 4] = [
    Signal::SIGBUS,
    Signal::SIGSEGV,
    Signal::SIGABRT,
    Signal::SIGFPE,
];

/// If a write of this many bytes succeeds, a full disk was not the cause.
const PROBE: usize = 64 << 10;
static ZEROS: [u8; PROBE] = [0; PROBE];

struct Note {
    fault: CString,
    no_space: CString,
    code: c_int,
}

static NOTE: OnceLock<Note> = OnceLock::new();

/// Handles a fatal signal: creates a marker file that tells the next start why, and exits.  SIGBUS
/// can also mean a full disk, so a test write decides between `no_space` and `fault`.
extern "C" fn handler(signal: c_int) {
    // SAFETY: open(2), write(2), unlink(2) and _exit(2) may be called in a handler, and the
    // names and the buffer live as long as the process.
    unsafe {
        let Some(note) = NOTE.get() else {
            libc::_exit(1)
        };
        let flags = libc::O_CREAT | libc::O_WRONLY | libc::O_APPEND;
        // Without a marker, a restart would crash here again, so exit with 1 instead.
        let create = |name: &CString| match libc::open(name.as_ptr(), flags, 0o600) {
            -1 => libc::_exit(1),
            fd => fd,
        };
        if signal == libc::SIGBUS {
            let probe = create(&note.no_space);
            if libc::write(probe, ZEROS.as_ptr().cast(), PROBE) != PROBE as isize {
                libc::_exit(note.code)
            }
            libc::unlink(note.no_space.as_ptr());
        }
        create(&note.fault);
        libc::_exit(note.code)
    }
}

/// Installs, once, a handler of `SIGNALS` that creates `fault` or `no_space` and exits with `code`.
pub fn install_handler(fault: &Path, no_space: &Path, code: c_int) -> io::Result<()> {
    let name = |path: &Path| CString::new(path.as_os_str().as_bytes());
    let note = Note {
        fault: name(fault)?,
        no_space: name(no_space)?,
        code,
    };
    NOTE.set(note).map_err(|_| io::ErrorKind::AlreadyExists)?;
    let handler = SigHandler::Handler(handler);
    // Use the alternate signal stack, in case the thread's own has overflowed.
    let action = SigAction::new(handler, SaFlags::SA_ONSTACK, SigSet::empty());
    for signal in SIGNALS {
        // SAFETY: the handler calls only async-signal-safe functions.
        unsafe { sigaction(signal, &action)? };
    }
    Ok(())
}

/// Restores the default action for `SIGNALS`, which kills the process.
pub fn restore_default_action() -> io::Result<()> {
    SIGNALS.into_iter().try_for_each(signal::default)
}
