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

//! The guard of dfsctl lock.  It renews a granted lock, also across restarts of raftd, and releases
//! it when the command has ended.  It follows lock/{guard,link}.rs in dfsctl.
//!
//! The command ignores SIGTERM, so it runs until the last promise ends.

use super::control::Control;
use super::{Error, Result, Tenure};
use crate::host::Host;
use crate::report::count;
use crate::time::boottime;
use common::ctl::lock::{LockAction, LockRep, LockReq};
use common::ctl::{CtlRep, CtlReq};
use common::fs::InodeNo;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::{JoinHandle, park_timeout};
use std::time::Duration;

/// The pause between renewals, and the limit for each reply.
const TICK: Duration = Duration::from_millis(500);

#[derive(Default)]
struct Command {
    /// The end of the last promise, on the boot clock.
    kill_at: Mutex<Duration>,
    has_ended: AtomicBool,
}

impl Command {
    fn is_running(&self) -> bool {
        !self.has_ended.load(Ordering::Relaxed) && boottime() < *self.kill_at.lock().unwrap()
    }
}

struct Link {
    host: Arc<Host>,
    control: Option<Control>,
    key: u64,
}

impl Link {
    /// After a failure, the next call connects again.
    fn call(&mut self, action: LockAction) -> Result<CtlRep> {
        let key = self.key;
        let request = CtlReq::Lock(LockReq { key, action });
        let mut control = match self.control.take() {
            Some(mut control) => control.send_more(&request, None).map(|()| control)?,
            None => Control::send(&self.host, &request, None)?,
        };
        let reply = control.receive(TICK)?.ok_or(Error::Indeterminate)?;
        self.control = Some(control);
        Ok(reply)
    }

    /// Extends the time of `command` by raftd's next promise, if it makes one.
    fn renew(&mut self, ino: InodeNo, command: &Command) {
        let sent = boottime();
        let reply = self.call(LockAction::Renew { ino });
        if let Ok(CtlRep::Locked(LockRep::Valid { left, .. })) = reply {
            let mut kill_at = command.kill_at.lock().unwrap();
            if kill_at.is_zero() || boottime() < *kill_at {
                *kill_at = kill_at.max(sent + left);
            }
        }
    }
}

pub struct Guard {
    command: Arc<Command>,
    thread: JoinHandle<()>,
}

impl Guard {
    /// Takes over the lock `key` on `ino`, which raftd has granted through `control`.
    pub fn start(host: &Arc<Host>, control: Control, key: u64, ino: InodeNo) -> Guard {
        let mut link = Link {
            host: host.clone(),
            control: Some(control),
            key,
        };
        let command = Arc::new(Command::default());
        link.renew(ino, &command);
        let guarded = command.clone();
        let thread = host.spawn("guard", move || {
            park_timeout(TICK);
            while guarded.is_running() {
                link.renew(ino, &guarded);
                park_timeout(TICK);
            }
            if !guarded.has_ended.load(Ordering::Relaxed) {
                count("client: command killed at the end of its promise");
            }
            _ = link.call(LockAction::Release);
        });
        Guard { command, thread }
    }

    pub fn is_command_running(&self) -> bool {
        self.command.is_running()
    }

    pub fn tenure(&self) -> Tenure {
        Tenure::Until(*self.command.kill_at.lock().unwrap())
    }

    /// Releases the lock, because the command has ended.
    pub fn release(self) {
        self.command.has_ended.store(true, Ordering::Relaxed);
        self.thread.thread().unpark();
        self.thread.join().unwrap();
    }
}
