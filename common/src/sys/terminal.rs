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

//! The size of the terminal, and single keys from it.

use super::poll::{self, PollFlags};
#[cfg(target_os = "linux")]
use libc::{TCGETS as GET_MODES, TCSETS as SET_MODES};
#[cfg(not(target_os = "linux"))]
use libc::{TIOCGETA as GET_MODES, TIOCSETA as SET_MODES};
use nix::sys::signal::{SigSet, SigmaskHow, Signal};
use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

/// The lines and columns of the terminal on standard output, if they are known.  Needs "tty".
pub fn size() -> Option<(usize, usize)> {
    let mut size = libc::winsize {
        ws_row: 0,
        ws_col: 0,
        ws_xpixel: 0,
        ws_ypixel: 0,
    };
    // SAFETY: this request writes one winsize, and `size` is one.
    let done = unsafe { libc::ioctl(libc::STDOUT_FILENO, libc::TIOCGWINSZ, &raw mut size) };
    let is_known = done == 0 && size.ws_row > 0 && size.ws_col > 0;
    is_known.then_some((size.ws_row.into(), size.ws_col.into()))
}

/// Whether standard input and output are the controlling terminal, and this job is its foreground.
pub fn is_foreground() -> bool {
    // SAFETY: the calls take only numbers.
    let is_ours = |fd| unsafe { libc::tcgetpgrp(fd) == libc::getpgrp() };
    is_ours(libc::STDIN_FILENO) && is_ours(libc::STDOUT_FILENO)
}

/// The terminal settings of standard input; None if it is not a terminal.
fn modes() -> Option<libc::termios> {
    // SAFETY: a termios consists of integers, and this request writes at most one.
    unsafe {
        let mut modes: libc::termios = std::mem::zeroed();
        (libc::ioctl(libc::STDIN_FILENO, GET_MODES, &raw mut modes) == 0).then_some(modes)
    }
}

/// Changes the terminal settings of standard input; None on failure.  SIGTTOU is blocked meanwhile,
/// because it would stop a background job.
fn set_modes(modes: &libc::termios) -> Option<()> {
    let mask = SigSet::from(Signal::SIGTTOU).thread_swap_mask(SigmaskHow::SIG_BLOCK);
    // SAFETY: this request reads at most one termios.
    let done = unsafe { libc::ioctl(libc::STDIN_FILENO, SET_MODES, std::ptr::from_ref(modes)) };
    let _ = mask.and_then(|mask| mask.thread_set_mask());
    (done == 0).then_some(())
}

/// While this exists, standard input delivers each key at once, without an echo.  Needs "tty".
pub struct Keys {
    saved: libc::termios,
    own: libc::termios,
}

impl Keys {
    /// Turns off line buffering and echo on the terminal, until the result is dropped.  None unless
    /// this job is in the foreground.
    pub fn new() -> Option<Keys> {
        let saved = modes().filter(|_| is_foreground())?;
        let mut own = saved;
        own.c_lflag &= !(libc::ICANON | libc::ECHO);
        *own.c_cc.get_mut(libc::VMIN)? = 1;
        set_modes(&own).map(|()| Keys { saved, own })
    }

    /// Consumes the waiting input, and tells whether it contains `key`.
    pub fn read_key(&self, key: u8) -> bool {
        let stdin = io::stdin();
        let mut typed = [0; 256];
        let is_ready = poll::wait(stdin.as_fd(), PollFlags::POLLIN, Some(Duration::ZERO));
        is_ready.is_ok_and(|is_ready| is_ready && is_foreground())
            && nix::unistd::read(stdin, &mut typed).is_ok()
            && typed.contains(&key)
    }
}

impl Drop for Keys {
    fn drop(&mut self) {
        // A shell may have taken the terminal back and set its own modes.
        let flags = |modes: libc::termios| (modes.c_iflag, modes.c_lflag);
        if modes().map(flags) == Some(flags(self.own)) {
            set_modes(&self.saved);
        }
    }
}
