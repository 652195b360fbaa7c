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

//! Flushes the drive's write cache on OpenBSD, whose fsync(2) leaves the data there.
//!
//! ```text
//! the child sends why it cannot flush and exits, or sends READY
//! raftd sends a byte; the child flushes and answers with a byte: 0 or an errno
//! ```
//!
//! The child holds the raw disk, which is as good as root.  So it stays root, which no other user
//! can signal or trace, and interprets nothing that raftd sends.
//!
//! FFS orders its own writes only by waiting for each.  Between two flushes the drive can still
//! reorder them, such as the data and the inode within one fsync(2).

use crate::util::Mutex;
use common::log::reason;
use common::proc::{Pid, setproctitle, wait};
use common::sys::drive::{Drive, FSYNC_FLUSHES};
use common::sys::{privilege, process::fork_call};
use common::{fatal, log_warnx};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

const READY: &str = "\n";

/// The child, or why there is none.  Unset if none is wanted.
static FLUSHER: OnceLock<Result<Flusher, String>> = OnceLock::new();

struct Flusher {
    /// Locked during a flush.  Becomes the errno of the first failure: the drive may have dropped
    /// the writes of any thread, so no later flush proves anything.
    socket: Mutex<Result<UnixStream, i32>>,
    /// The number of flushes that have begun.
    begun: AtomicU64,
}

impl Flusher {
    fn new(socket: UnixStream) -> Flusher {
        Flusher {
            socket: Mutex::new(Ok(socket)),
            begun: AtomicU64::new(0),
        }
    }

    /// Waits until a flush of the drive that began after the first `begun` flushes has ended.  If
    /// another thread has made one while this one waited for the lock, that suffices; otherwise
    /// this asks the child process.  After one failure, every call fails.
    fn flush_after(&self, begun: u64) -> io::Result<()> {
        let mut state = self.socket.lock();
        if let Some(mut socket) = state.as_ref().ok().filter(|_| self.begun() == begun) {
            self.begun.fetch_add(1, SeqCst);
            let mut errno = [0];
            let asked = socket
                .write_all(&[0])
                .and_then(|()| socket.read_exact(&mut errno));
            match (asked, errno) {
                (Ok(()), [0]) => {}
                (Ok(()), [errno]) => *state = Err(errno.into()),
                (Err(_), _) => *state = Err(libc::EPIPE),
            }
            if let Err(errno) = *state {
                common::log_warn!(io::Error::from_raw_os_error(errno), "drive flush");
            }
        }
        state
            .as_ref()
            .map(drop)
            .map_err(|errno| io::Error::from_raw_os_error(*errno))
    }

    /// The number of flushes that have begun so far.
    fn begun(&self) -> u64 {
        self.begun.load(SeqCst)
    }
}

/// Starts the child for the drive of the directory `data`, if this system needs one.  The caller is
/// root and has one thread.  When this returns, the child looks up no more paths.
pub fn start(data: &Path) {
    if FSYNC_FLUSHES {
        return;
    }
    FLUSHER.get_or_init(|| fork(data).unwrap_or_else(|e| fatal!(e, "flush process")));
    if let Some(problem) = problem() {
        log_warnx!("{problem}");
    }
}

/// Forks the child that flushes the drive of `data`, and waits for its first message.  The inner
/// error is the child's reason why that drive cannot be flushed.
fn fork(data: &Path) -> io::Result<Result<Flusher, String>> {
    let (socket, theirs) = UnixStream::pair()?;
    let pid = fork_call(Some(theirs.into()), || i32::from(child(data).is_err()))?;
    let mut line = String::new();
    BufReader::new(&socket).read_line(&mut line)?;
    if line == READY {
        return Ok(Ok(Flusher::new(socket)));
    }
    let exit = wait(Pid::from_raw(pid))?;
    if line.is_empty() {
        Err(io::Error::other(exit.to_string()))
    } else {
        Ok(Err(line))
    }
}

/// The main function of the flush process, whose stdin is its socket to raftd.  It opens the raw
/// disk, enters an empty chroot and serves requests, or else tells raftd why it cannot.
fn child(data: &Path) -> io::Result<()> {
    setproctitle("flush");
    let mut raftd = UnixStream::from(io::stdin().as_fd().try_clone_to_owned()?);
    let confined = Drive::of(data).and_then(|drive| {
        let entered = privilege::chroot(Path::new("/var/empty"));
        entered.map_err(|e| ("/var/empty".into(), e))?;
        Ok(drive)
    });
    match confined {
        Ok(drive) => raftd
            .write_all(READY.as_bytes())
            .and_then(|()| serve(raftd, || drive.flush())),
        Err((what, e)) => write!(raftd, "{what}: {}", reason(&e)),
    }
}

/// The child's loop: for each byte from raftd, flushes the drive and answers with 0 or the errno.
/// It ends with an error when raftd exits.
fn serve(mut raftd: UnixStream, mut flush: impl FnMut() -> io::Result<()>) -> io::Result<()> {
    loop {
        raftd.read_exact(&mut [0])?;
        let errno = |e: io::Error| e.raw_os_error().unwrap_or(libc::EIO) as u8;
        raftd.write_all(&[flush().map_or_else(errno, |()| 0)])?;
    }
}

/// Makes durable what fsync(2) has written before this call.  An error is that of a failed fsync(2).
pub fn flush() -> io::Result<()> {
    match FLUSHER.get() {
        Some(Ok(flusher)) => flusher.flush_after(flusher.begun()),
        _ => Ok(()),
    }
}

/// The message for the operator, if the cache should be flushed and cannot be.
pub fn problem() -> Option<String> {
    let why = FLUSHER.get()?.as_ref().err()?;
    Some(format!("drive cache is not flushed: {why}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;
    use std::thread;

    /// A flusher whose child calls `flush`.
    fn flusher(flush: impl FnMut() -> io::Result<()> + Send + 'static) -> Flusher {
        let (socket, theirs) = UnixStream::pair().unwrap();
        thread::spawn(move || serve(theirs, flush));
        Flusher::new(socket)
    }

    #[test]
    fn callers_during_a_flush_share_the_next() {
        let (begin, begun) = mpsc::channel();
        let (finish, finished) = mpsc::channel();
        let flusher = &flusher(move || {
            begin.send(()).unwrap();
            finished.recv().unwrap()
        });
        thread::scope(|scope| {
            let call = || {
                let begun = flusher.begun();
                scope.spawn(move || flusher.flush_after(begun).is_ok())
            };
            let first = call();
            begun.recv().unwrap();
            let later = [call(), call(), call()];
            finish.send(Ok(())).unwrap();
            finish.send(Err(io::ErrorKind::Other.into())).unwrap();
            assert!(first.join().unwrap());
            assert_eq!(later.map(|call| call.join().unwrap()), [false; 3]);
        });
        assert_eq!(flusher.begun(), 2);
    }

    #[test]
    fn a_later_flush_is_shared_and_a_failure_is_final() {
        let mut results = [Ok(()), Err(io::Error::from_raw_os_error(libc::ENXIO))].into_iter();
        let flusher = flusher(move || results.next().unwrap_or(Ok(())));
        let errno = |begun| flusher.flush_after(begun).err()?.raw_os_error();
        let failed = Some(libc::ENXIO);
        assert_eq!([0, 0, 1, 2].map(errno), [None, None, failed, failed]);
    }

    #[test]
    fn a_flush_fails_without_the_child() {
        let (socket, _) = UnixStream::pair().unwrap();
        assert!(Flusher::new(socket).flush_after(0).is_err());
    }
}
