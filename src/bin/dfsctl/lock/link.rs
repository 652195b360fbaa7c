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

//! The guard's side of the protocol with raftd (common/src/ctl/lock.rs).  Every call here may block
//! indefinitely, so it runs in its own thread.  A request is retried until raftd replies.

use crate::client::Connection;
use common::ctl::lock::{FIRST_VERSION, LockAction, LockRep, LockReq};
use common::ctl::{CTL_FRAME_MAX, CtlRep, CtlReq, CtlResult};
use common::fs::{FsError, InodeNo};
use common::imsg::{IMSG_VERSION, ImsgError};
use common::log_warnx;
use common::sys::poll::boottime;
use common::sys::random::random_u64;
use std::io;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError};
use std::thread::sleep;
use std::time::Duration;

const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// After this many failed attempts in a row, dfsd is not just restarting.
const WARN_AFTER: u32 = 150;
/// The lock is renewed this many times within the grace time.
const RENEWALS: u32 = 10;

/// How long the lock is certain to last, on the boot clock.
#[derive(Clone, Copy, Default)]
pub struct Deadline {
    pub terminate_at: Duration,
    pub kill_at: Duration,
}

pub enum LinkEvent {
    /// The command may start, with this fencing token.
    Granted(u64, Deadline),
    Refused(CtlResult),
    Renewed(Deadline),
    /// There will be no further renewal.
    Lost,
    Released,
}

pub struct Link {
    socket: PathBuf,
    connection: Option<Connection>,
    /// The protocol version of the last raftd.
    version: u32,
    key: u64,
    /// A wait has been interrupted, so the lack of a quorum no longer ends it.
    is_resumed: bool,
    /// The last exchange with raftd that has ended was successful.
    pub is_connected: Arc<AtomicBool>,
}

/// The boot clock, which keeps running during a suspend.  If it fails, every deadline has passed.
pub fn now() -> Duration {
    boottime().unwrap_or(Duration::MAX)
}

impl Link {
    pub fn new(socket: PathBuf, connection: Connection) -> Link {
        Link {
            socket,
            connection: Some(connection),
            version: IMSG_VERSION,
            key: 0,
            is_resumed: false,
            is_connected: Arc::default(),
        }
    }

    /// Acquires the lock with `request`, and renews it until the sender of `release` is dropped.
    pub fn run(mut self, request: &LockAction, release: &Receiver<()>, report: impl Fn(LinkEvent)) {
        let (fence, ino, mut deadline) = match self.acquire(request) {
            Ok(granted) => granted,
            Err(result) => return report(LinkEvent::Refused(result)),
        };
        report(LinkEvent::Granted(fence, deadline));
        let pause = deadline.kill_at.saturating_sub(deadline.terminate_at) / RENEWALS;
        while release.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
            match self.renew(ino) {
                Some(renewed) if renewed.kill_at > deadline.kill_at => deadline = renewed,
                // A new raftd may have no lease yet.  The earlier promise still holds.
                Some(_) => {}
                None => {
                    report(LinkEvent::Lost);
                    let _ = release.recv();
                    break;
                }
            }
            report(LinkEvent::Renewed(deadline));
        }
        self.call(&LockAction::Release);
        report(LinkEvent::Released);
    }

    /// Waits for the lock, and requests it again if it is lost before the command could start.
    /// Returns the fencing token, the inode, and a deadline that leaves time to run the command.
    fn acquire(&mut self, request: &LockAction) -> Result<(u64, InodeNo, Deadline), CtlResult> {
        loop {
            self.key = random_u64().or(Err(CtlResult::Failed))?;
            if let Some((fence, ino)) = self.wait_for_grant(request)? {
                while let Some(deadline) = self.renew(ino) {
                    if now() < deadline.terminate_at {
                        return Ok((fence, ino, deadline));
                    }
                    sleep(RETRY_PAUSE);
                }
            }
            self.call(&LockAction::Release);
            self.connection = None;
            self.is_resumed = true;
            sleep(RETRY_PAUSE);
        }
    }

    /// Sends `request` until raftd grants or refuses the lock.  Returns the fencing token and the
    /// inode; None if the request is lost with the node's lease.
    fn wait_for_grant(
        &mut self,
        request: &LockAction,
    ) -> Result<Option<(u64, InodeNo)>, CtlResult> {
        use FsError::{NoLocks, NoQuorum, TimedOut};
        loop {
            match self.call(request).0 {
                CtlRep::Locked(LockRep::Granted { fence, ino }) => return Ok(Some((fence, ino))),
                CtlRep::LockLost => return Ok(None),
                CtlRep::Result(CtlResult::Lock(NoLocks | NoQuorum | TimedOut))
                    if self.is_resumed => {}
                CtlRep::Result(result) => return Err(result),
                _ => return Err(CtlResult::Failed),
            }
            self.connection = None;
            sleep(RETRY_PAUSE);
        }
    }

    /// Asks raftd how long the lock is still certain to last, and returns that as the new deadline.
    /// Returns None if the lock is lost.
    fn renew(&mut self, ino: InodeNo) -> Option<Deadline> {
        loop {
            match self.call(&LockAction::Renew { ino }) {
                (CtlRep::Locked(LockRep::Valid { left, grace }), sent) => {
                    let kill_at = sent.saturating_add(left);
                    return Some(Deadline {
                        terminate_at: kill_at.saturating_sub(grace),
                        kill_at,
                    });
                }
                (CtlRep::LockLost, _) => return None,
                // raftd has no slot for this connection.
                _ => self.connection = None,
            }
            sleep(RETRY_PAUSE);
        }
    }

    /// Sends `action` until raftd replies, reconnecting after each failure, if necessary in raftd's
    /// protocol version.  Also returns a time before the request was sent, from which a lease is
    /// counted.
    fn call(&mut self, action: &LockAction) -> (CtlRep, Duration) {
        let mut failures = 0u32;
        loop {
            let sent = now();
            let result = self.exchange(action.clone());
            self.is_connected.store(result.is_ok(), Ordering::SeqCst);
            match result {
                Ok(reply) => return (reply, sent),
                Err(ImsgError::Version { theirs, .. }) if theirs < FIRST_VERSION => {
                    return (CtlRep::Result(CtlResult::Failed), sent);
                }
                Err(ImsgError::Version { theirs, .. }) => self.version = theirs,
                Err(_) => {}
            }
            self.connection = None;
            self.is_resumed = true;
            failures = failures.saturating_add(1);
            if failures == WARN_AFTER {
                log_warnx!(
                    "dfsctl: {}: no connection: waiting for dfsd",
                    self.socket.display()
                );
            }
            sleep(RETRY_PAUSE);
        }
    }

    /// Sends one request and waits for its reply.  It connects first if there is no connection.
    fn exchange(&mut self, action: LockAction) -> Result<CtlRep, ImsgError> {
        let connection = match &mut self.connection {
            Some(connection) => connection,
            none => {
                let stream = UnixStream::connect(&self.socket)?.into();
                none.insert(Connection::with_version(
                    stream,
                    CTL_FRAME_MAX,
                    self.version,
                ))
            }
        };
        let key = self.key;
        let composed = connection.compose(&CtlReq::Lock(LockReq { key, action }), 0, None, &[]);
        if let Err(ImsgError::Length { .. }) = composed {
            return Ok(CtlRep::Result(CtlResult::Lock(FsError::NameTooLong)));
        }
        composed?;
        connection.flush_blocking()?;
        let reply = connection.recv_blocking()?;
        Ok(reply
            .ok_or(io::Error::from(io::ErrorKind::UnexpectedEof))?
            .msg)
    }
}
