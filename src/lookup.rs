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

//! Starts the lookup process of a mount, which makes system calls on that mount for its fused.  The
//! two systems need different ones.

mod linux;
mod openbsd;

use crate::child::channel_pair;
use common::proc::setproctitle;
use common::sys::mount::LOSES_PARENTS;
use common::sys::process::fork_call;
use common::sys::signal::{self, Signal};
use common::sys::title;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;

/// The first argument with which dfsd is executed as a lookup process.
pub const FLAG: &str = "--lookup";

/// Holds all that fused sends before it waits.  A truncated request would end this process.
const SOCKET_BUF: usize = 128 << 10;

/// Forks the lookup process for the mount at `point`, and returns its socket.
pub fn start(point: &Path) -> io::Result<OwnedFd> {
    let (ours, theirs) = channel_pair(SOCKET_BUF)?;
    let theirs = UnixStream::from(theirs);
    theirs.set_nonblocking(false)?;
    // Only execve(2) ends the parent's unveil(2), under which each openat(2) would walk up ".." to
    // the root, through directories that are not open.  pledge(2) allows no more than it did.
    let missing = || io::Error::other("dfsd not found: start it by its full path");
    let program = LOSES_PARENTS.then(|| crate::libexec::dfsd().ok_or_else(missing));
    let program = program.transpose()?;
    fork_call(Some(theirs.into()), || {
        // Like the other children; the parent's handlers would write to a closed descriptor.
        for signal in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM] {
            let _ = signal::ignore(signal);
        }
        if let Some(dfsd) = program {
            let _ = Command::new(dfsd).arg(FLAG).arg(point).exec();
            return 1;
        }
        set_title(point);
        linux::serve(point)
    })?;
    Ok(ours)
}

/// The lookup process on OpenBSD, after `start` has executed dfsd again.
pub fn main(point: &Path) -> ! {
    set_title(point);
    std::process::exit(openbsd::serve(point))
}

fn set_title(point: &Path) {
    setproctitle(&format!("lookup {}", point.display()));
    title::set_name(c"lookup");
}
