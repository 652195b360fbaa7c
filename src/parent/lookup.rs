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

//! Starts the lookup process of each fused (src/lookup.rs), and on Linux starts it again when it
//! dies.  On OpenBSD fused cannot serve without it and exits, and the successor gets a new one.

use crate::child::{Fused, Starting, channel_pair, wait_until_confined};
use crate::lookup::FLAG;
use common::conf::Mount;
use common::log::reason;
use common::log_warnx;
use common::msg::ParentToFused;
use common::proc::Pid;
use common::sys::mount::LOSES_PARENTS;
use std::fs::File;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::time::{Duration, Instant};

/// Holds all that fused sends before it waits.  A truncated request would end the process.
const SOCKET_BUF: usize = 128 << 10;
/// A process that has run for this long has confined itself.
const START_TIME: Duration = Duration::from_secs(1);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

pub struct Lookup {
    /// None once it has exited.
    pub pid: Option<Pid>,
    unconnected: Option<(Starting, OwnedFd)>,
    started_at: Instant,
    /// The least time from that start to the next.
    backoff: Duration,
    /// It has died, and no replacement has run for `START_TIME`.
    pub is_lost: bool,
}

/// Executes a lookup process for the mount at `point`, and returns it with its socket.
fn spawn(point: &Path, debug: bool) -> Result<(Starting, OwnedFd), String> {
    let program = if LOSES_PARENTS {
        crate::libexec::dfsd().ok_or("dfsd not found: start it by its full path")?
    } else {
        // The installed dfsd may be of another release than the running fused.
        Path::new("/proc/self/exe")
    };
    let pair = channel_pair(SOCKET_BUF);
    let (ours, theirs) = pair.map_err(|e| format!("socketpair: {}", reason(&e)))?;
    let mut args = vec![FLAG, point.to_str().ok_or("not UTF-8")?];
    args.extend(debug.then_some("-d"));
    let starting = Starting::new(program, Path::new("dfsd"), &args, theirs, debug)?;
    Ok((starting, ours))
}

/// Waits until the process has started, and connects `fused` to it.
fn connect((starting, socket): (Starting, OwnedFd), fused: &mut Fused) -> Result<Pid, String> {
    let pid = starting.pid();
    let mut socket = File::from(socket);
    starting.wait()?;
    if LOSES_PARENTS
        && !(wait_until_confined(socket.as_fd()) && socket.read_exact(&mut [0]).is_ok())
    {
        return Err("the lookup process did not start".into());
    }
    fused.send(ParentToFused::LookupFd, Some(socket.into()));
    Ok(pid)
}

impl Lookup {
    /// Starts the lookup process of `m`, without waiting for it.  Returns None for a snapshot mount
    /// on Linux, in which no name or owner changes.
    pub fn start(m: &Mount, debug: bool) -> Result<Option<Lookup>, String> {
        if m.snapshots.is_some() && !LOSES_PARENTS {
            return Ok(None);
        }
        let (starting, socket) = spawn(&m.point, debug)?;
        Ok(Some(Lookup {
            pid: Some(starting.pid()),
            unconnected: Some((starting, socket)),
            started_at: Instant::now(),
            backoff: BACKOFF_MIN,
            is_lost: false,
        }))
    }

    /// Waits until the process has started and gives `fused` its socket.  Later calls do nothing.
    pub fn connect(&mut self, fused: &mut Fused) -> Result<(), String> {
        self.unconnected
            .take()
            .map_or(Ok(()), |it| connect(it, fused).map(drop))
    }

    /// The periodic check while `fused` serves: replaces a process that has exited.
    pub fn check(&mut self, point: &Path, fused: &mut Fused, debug: bool) {
        let age = self.started_at.elapsed();
        self.is_lost = self.pid.is_none() || (self.is_lost && age < START_TIME);
        if self.pid.is_some() || age < self.backoff || LOSES_PARENTS {
            return;
        }
        self.backoff = if age > 2 * BACKOFF_MAX {
            BACKOFF_MIN
        } else {
            BACKOFF_MAX.min(2 * self.backoff)
        };
        self.started_at = Instant::now();
        match spawn(point, debug).and_then(|it| connect(it, fused)) {
            Ok(pid) => self.pid = Some(pid),
            Err(e) => log_warnx!("mount {}: lookup process: {e}", point.display()),
        }
    }
}
