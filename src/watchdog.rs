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

//! Closes the parent's copy of a FUSE device if no successor takes it in time.
//!
//! On OpenBSD only the last close of the device releases the programs that wait for a mount.  The
//! parent may itself be blocked behind them, in any path lookup.  So it keeps its copy unread in a
//! socket, where the watchdog process can reach it too.  The device goes to the first that reads.
//!
//! ```text
//!   fused --- socket pair --- [device] <-+-- parent: for the successor
//!                                        +-- watchdog: `LIMIT` after fused has closed its end
//! ```

use common::log::reason;
use common::proc::{Pid, setproctitle};
use common::sys::pledge::pledge;
use common::sys::poll::{self, PollFlags};
use common::sys::process::fork_call;
use common::sys::signal::{self, Signal};
use common::sys::{socket, title};
use common::{log_warn, log_warnx};
use std::io::{self, IoSlice, IoSliceMut};
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::parent_id;
use std::path::Path;
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

/// How long a mount may be without a fused.
const LIMIT: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A device in a socket.  Dropping this closes the device.
pub struct WatchedDevice {
    pub socket: OwnedFd,
    /// None if this parent has no watchdog process for it.
    pub pid: Option<Pid>,
}

/// Takes the FUSE device out of `socket`, without blocking.  Returns None if it is gone: the parent
/// and the watchdog share the socket, and only the first to read gets the device.
fn receive(socket: BorrowedFd<'_>) -> Option<OwnedFd> {
    while poll::wait(socket, PollFlags::POLLIN, Some(Duration::ZERO)).ok()? {
        match socket::recv(socket, &mut [IoSliceMut::new(&mut [0])], true) {
            // OpenBSD also fails so while the other process peeks.
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => (),
            received => return received.ok()?.1,
        }
    }
    None
}

impl WatchedDevice {
    /// Puts `device` into a socket and starts a watchdog process for it.  Also returns the other
    /// end, which fused keeps open so that the watchdog sees it exit.  This looks up no path.
    pub fn new(device: OwnedFd, point: &Path) -> Result<(WatchedDevice, OwnedFd), String> {
        let error = |e: io::Error| format!("watchdog: {}", reason(&e));
        let (socket, for_fused) = socket::socketpair().map_err(error)?;
        let byte = [IoSlice::new(&[0])];
        socket::send(for_fused.as_fd(), &byte, Some(device.as_fd())).map_err(error)?;
        let mut watched = WatchedDevice { socket, pid: None };
        watched.start(point);
        Ok((watched, for_fused))
    }

    /// Starts the watchdog process, unless it runs.
    pub fn start(&mut self, point: &Path) {
        if self.pid.is_some() {
            return;
        }
        let parent = std::process::id();
        let socket = self.socket.try_clone();
        match socket.and_then(|socket| fork_call(Some(socket), || watch(point, parent))) {
            Ok(pid) => self.pid = Some(Pid::from_raw(pid)),
            Err(e) => log_warn!(e, "mount {}: watchdog", point.display()),
        }
    }

    /// Takes the device out of the socket.  Returns None if the watchdog has closed it.
    pub fn take(&self) -> Option<OwnedFd> {
        receive(self.socket.as_fd())
    }
}

impl Drop for WatchedDevice {
    fn drop(&mut self) {
        // The watchdog shares the socket, so closing the socket alone would leave the device open.
        self.take();
    }
}

/// Runs the watchdog process, whose standard input is the socket that holds the device.  If the
/// parent has not taken the device `LIMIT` after fused has exited, this closes it, which aborts the
/// mount.  Returns the exit status.
fn watch(point: &Path, parent: u32) -> i32 {
    title::set_name(c"watchdog");
    for sig in [Signal::SIGHUP, Signal::SIGINT, Signal::SIGTERM] {
        let _ = signal::ignore(sig);
    }
    if let Err(e) = pledge("stdio recvfd") {
        log_warn!(e, "watchdog: pledge");
    }
    // The title needs the sysctl lock, whose holder may be waiting for this mount.
    let title = format!("watchdog {}", point.display());
    let _ = thread::Builder::new().spawn(move || setproctitle(&title));
    let stdin = io::stdin();
    // With no events, this waits for the hang-up.
    let _ = poll::wait(stdin.as_fd(), PollFlags::empty(), None);
    let since = Instant::now();
    while !socket::is_at_end(stdin.as_fd()) && parent_id() == parent {
        if since.elapsed() > LIMIT && receive(stdin.as_fd()).is_some() {
            log_warnx!(
                "mount {}: no successor in time: aborting the mount",
                point.display()
            );
        }
        sleep(CHECK_INTERVAL);
    }
    // If the parent has died, the device is still in the socket.  The kernel thread that would
    // close it there can itself be waiting for this mount.
    drop(receive(stdin.as_fd()));
    0
}
