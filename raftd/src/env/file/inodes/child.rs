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

//! The child of raftd that calls sync(2), which no promise of pledge(2) allows.
//!
//! ```text
//! raftd sends a byte; the child calls sync(2) and sends it back
//! ```
//!
//! sync(2) only starts the writes.  Callers follow it with fsync(2), whose writes queue behind
//! them.

use crate::env::clock::Instant;
use crate::env::tuning::simulated_sync;
use crate::util::Mutex;
use common::proc::{drop_privileges, setproctitle};
use common::sys::poll::{self, PollFlags};
use common::sys::process::fork_call;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::OnceLock;
use std::time::Duration;

/// sync(2) also waits for other file systems, dfsd's own mounts among them.  After this
/// long the periodic sync, which comes every 30 seconds, has done the work.
const PERIODIC_SYNC: Duration = Duration::from_secs(35);

static CHILD: OnceLock<Mutex<Child>> = OnceLock::new();

struct Child {
    socket: UnixStream,
    /// Requests sent and not answered yet.
    pending: usize,
}

impl Child {
    /// Asks the child process to call sync(2), and waits for the answers to this and all earlier
    /// requests.  False if they do not arrive within `limit`.
    fn sync(&mut self, limit: Duration) -> io::Result<bool> {
        let until = Instant::now() + limit;
        self.socket.write_all(&[0])?;
        self.pending += 1;
        while self.pending > 0 {
            let left = until.saturating_duration_since(Instant::now());
            if !poll::wait(self.socket.as_fd(), PollFlags::POLLIN, Some(left))? {
                return Ok(false);
            }
            self.socket.read_exact(&mut [0])?;
            self.pending -= 1;
        }
        Ok(true)
    }
}

/// Starts the child that calls sync(2) for raftd, whose pledge(2) forbids it.  The caller is root,
/// has one thread and knows no secret yet.
pub fn start() -> io::Result<()> {
    let (socket, theirs) = UnixStream::pair()?;
    fork_call(Some(theirs.into()), || {
        setproctitle("sync");
        if drop_privileges(Path::new("/var/empty"), false).is_err() {
            return 1;
        }
        let raftd = io::stdin().as_fd().try_clone_to_owned();
        let served = raftd.map(UnixStream::from).and_then(|mut raftd| {
            raftd.write_all(&[0])?;
            serve(raftd, nix::unistd::sync)
        });
        i32::from(served.is_err())
    })?;
    // A standby raftd counts as confined only once this child is.
    (&socket).read_exact(&mut [0])?;
    CHILD.get_or_init(|| Mutex::new(Child { socket, pending: 0 }));
    Ok(())
}

/// The child's loop: reads request bytes, calls `sync` once for all that wait, and echoes them.
fn serve(mut raftd: UnixStream, mut sync: impl FnMut()) -> io::Result<()> {
    let mut requests = [0; 256];
    loop {
        let count = raftd.read(&mut requests)?;
        if count == 0 {
            return Ok(());
        }
        sync();
        raftd.write_all(requests.get(..count).unwrap_or_default())?;
    }
}

/// Whether the sync process (or the simulator's stand-in) exists, which is so only on a system that
/// needs sync(2) to make new inodes durable.
pub(super) fn is_running() -> bool {
    CHILD.get().is_some() || simulated_sync().is_some()
}

/// Has the child call sync(2), and waits for that or for the periodic sync.
pub(super) fn sync() -> io::Result<()> {
    simulated_sync().inspect(|sync| sync());
    let Some(child) = CHILD.get() else {
        return Ok(());
    };
    let synced = child.lock().sync(PERIODIC_SYNC).map(drop);
    synced.map_err(|e| io::Error::other(format!("sync process: {e}")))
}

/// Whether every sync(2) that has been requested so far has returned.
pub(super) fn has_finished() -> bool {
    CHILD.get().is_none_or(|child| child.lock().pending == 0)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc;

    #[test]
    fn a_late_answer_does_not_count_for_the_next_request() {
        let (socket, theirs) = UnixStream::pair().unwrap();
        let (finish, finished) = mpsc::channel();
        let (begin, begun) = mpsc::channel();
        let sync = move || {
            begin.send(()).unwrap();
            finished.recv().unwrap()
        };
        let server = std::thread::spawn(move || serve(theirs, sync));
        let mut child = Child { socket, pending: 0 };
        let short = Duration::from_millis(50);

        assert!(!child.sync(short).unwrap());
        begun.recv().unwrap();
        finish.send(()).unwrap();
        assert!(!child.sync(short).unwrap());
        finish.send(()).unwrap();
        finish.send(()).unwrap();
        assert!(child.sync(PERIODIC_SYNC).unwrap());
        drop(child);
        server.join().unwrap().unwrap();
    }
}
