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

//! Like daemon(3), but the original process stays until startup has succeeded or failed, and exits
//! accordingly.  The parent calls it before it has children or threads.
//!
//! ```text
//!   original process         dfsd, the parent          raftd, fused
//!     reads <-- pipe ---------- stderr ----------------- stderr
//!     copies it to its stderr   fatal errors, warnings   fatal errors, warnings
//!     exits 0  <-- NUL -------- report_started()
//!     exits 1  <-- EOF -------- all have exited
//! ```
//!
//! Each process closes its end of the pipe when it is ready.

use super::poll::{self, PollFlags};
use super::process::open_device;
use nix::fcntl::OFlag;
use nix::unistd::{self, ForkResult};
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::time::{Duration, Instant};

/// How long the original process waits.  A slower start, as with a long log replay, is no error.
const START_LIMIT: Duration = Duration::from_secs(10);
/// systemd's variable for the device and inode of a stream that leads to its journal.
const JOURNAL_STREAM: &str = "JOURNAL_STREAM";

/// The device and inode of `fd` as `device:inode`, the format of systemd's JOURNAL_STREAM.
fn stream_id(fd: BorrowedFd<'_>) -> Option<String> {
    let stat = nix::sys::stat::fstat(fd).ok()?;
    Some(format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Whether standard error leads to systemd's journal, and syslog is there to do the same.
pub fn is_stderr_logged() -> bool {
    let is_stderr = |id| Some(id) == stream_id(io::stderr().as_fd());
    std::env::var(JOURNAL_STREAM).is_ok_and(is_stderr) && super::syslog::has_socket()
}

/// Forks, and returns in the child: with a new session, `/` as its directory, standard input and
/// output on /dev/null, and standard error piped to the original process.
pub fn daemon() -> io::Result<()> {
    let null = open_device("/dev/null")?;
    let (from, to) = unistd::pipe2(OFlag::O_CLOEXEC)?;
    // SAFETY: the process is single-threaded, so the child may run any code.
    if let ForkResult::Parent { .. } = unsafe { unistd::fork() }? {
        drop(to);
        std::process::exit(watch(from.into()));
    }
    // For the children, the pipe leads to the journal.
    if let Some(id) = stream_id(to.as_fd()).filter(|_| is_stderr_logged()) {
        // SAFETY: the process is single-threaded.
        unsafe { std::env::set_var(JOURNAL_STREAM, id) };
    }
    unistd::setsid()?;
    unistd::chdir("/")?;
    unistd::dup2_stdin(&null)?;
    unistd::dup2_stdout(&null)?;
    Ok(unistd::dup2_stderr(to)?)
}

/// Copies the daemon's startup messages from the pipe to stderr.  Returns the exit status: 0 at a
/// NUL byte, which means that the daemon is ready, or after `START_LIMIT`; 1 if the pipe closes.
fn watch(mut from: File) -> i32 {
    let start = Instant::now();
    let mut text = [0; 4096];
    loop {
        let left = START_LIMIT.saturating_sub(start.elapsed());
        let Ok(true) = poll::wait(from.as_fd(), PollFlags::POLLIN, Some(left)) else {
            let text = b"dfsd: not ready yet: startup continues in the background\n";
            let _ = io::stderr().write_all(text);
            return 0;
        };
        let len = from.read(&mut text).unwrap_or(0);
        let text = text.get(..len).unwrap_or_default();
        let serves = text.contains(&0);
        let errors: Vec<u8> = text.iter().copied().filter(|b| *b != 0).collect();
        // stderr may be closed.
        let _ = io::stderr().write_all(&errors);
        if serves || text.is_empty() {
            return i32::from(!serves);
        }
    }
}

/// Tells the foreground process that startup has succeeded, by a NUL on the stderr pipe.
pub fn report_started() -> io::Result<()> {
    // The original process may have timed out and exited.
    let _ = io::stderr().write_all(&[0]);
    release_stderr()
}

/// Redirects standard error to standard output, which is /dev/null.
pub fn release_stderr() -> io::Result<()> {
    Ok(unistd::dup2_stderr(io::stdout())?)
}
