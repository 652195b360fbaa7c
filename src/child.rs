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

//! A child process and the imsg channel to it.  A message that does not decode is fatal.

use common::fatal;
use common::imsg::{Imsgbuf, Message, ReadStatus};
use common::log::{self, reason};
use common::msg::{FusedToParent, ParentToFused, PARENT_FRAME_MAX};
use common::proc::{self, Pid};
use common::sys::poll::{PollFd, PollFlags};
use common::sys::process;
use common::sys::signal::Signal;
use common::sys::socket::{set_bufs, socketpair};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;

pub type Fused = Child<ParentToFused, FusedToParent>;

pub struct Child<Tx, Rx> {
    pub program: &'static str,
    pub pid: Pid,
    /// None once either side has closed it.  That also closes the descriptors in its queue: a
    /// leftover copy of the FUSE device would keep programs waiting for a dead fused.
    chan: Option<Imsgbuf<Tx, Rx>>,
}

impl<Tx: Message, Rx: Message> Child<Tx, Rx> {
    /// Forks and executes `program`.  Apart from -d and -v, its settings are sent as messages.
    pub fn start(program: &'static str, debug: bool) -> Result<Self, String> {
        Self::exec(program, &crate::libexec::path(program, debug), None, debug)
    }

    /// Forks and executes dfsd as a hook process.
    pub fn start_hook(debug: bool) -> Result<Self, String> {
        let path = crate::libexec::dfsd().ok_or("dfsd not found: start it by its full path")?;
        Self::exec("hook", path, Some(crate::hook::FLAG), debug)
    }

    fn exec(
        program: &'static str,
        path: &Path,
        role: Option<&str>,
        debug: bool,
    ) -> Result<Self, String> {
        let (ours, theirs) = socketpair().map_err(|e| format!("socketpair: {}", reason(&e)))?;
        let flags = [
            role,
            debug.then_some("-d"),
            log::log_verbose().then_some("-v"),
        ];
        let args: Vec<&str> = flags.into_iter().flatten().collect();
        let pid = proc::spawn(path, &args, theirs, debug).map_err(|e| exec_error(path, &e))?;
        let mut chan = Imsgbuf::new(ours, PARENT_FRAME_MAX);
        chan.allow_fdpass();
        Ok(Child {
            program,
            pid,
            chan: Some(chan),
        })
    }

    /// Queues a message and tries to send it.  A closed channel drops it; wait(2) reports the exit.
    pub fn send(&mut self, msg: Tx, fd: Option<OwnedFd>) {
        let Some(chan) = &mut self.chan else { return };
        if let Err(e) = chan.compose(&msg, 0, fd, &[]) {
            fatal!(e, "{}: compose {}", self.program, msg.name());
        }
        self.flush();
    }

    /// Sends as much as the socket accepts without blocking.
    pub fn flush(&mut self) {
        if self.chan.as_mut().is_some_and(|chan| chan.write().is_err()) {
            self.close();
        }
    }

    /// Returns all messages that have arrived, without blocking.
    pub fn receive(&mut self) -> Vec<Rx> {
        let mut msgs = Vec::new();
        while let Some(chan) = &mut self.chan {
            let name = self.program;
            let read = chan.read();
            let status = read.unwrap_or_else(|e| fatal!(e, "{name}: imsg_read"));
            while let Some(imsg) = chan.get().unwrap_or_else(|e| fatal!(e, "{name}: imsg_get")) {
                msgs.push(imsg.msg);
            }
            match status {
                ReadStatus::Data => (),
                ReadStatus::WouldBlock => break,
                ReadStatus::Closed => self.close(),
            }
        }
        msgs
    }

    /// Closes the channel, which tells the child to exit.
    pub fn close(&mut self) {
        self.chan = None;
    }

    pub fn is_open(&self) -> bool {
        self.chan.is_some()
    }

    pub fn kill(&self) {
        // This fails only if the child no longer exists.
        let _ = proc::kill(self.pid, Signal::SIGKILL);
    }

    /// Whether the main thread has exited.  wait(2) may not report that while other threads block.
    pub fn is_zombie(&self) -> bool {
        process::is_zombie(self.pid.as_raw())
    }

    pub fn poll_fd(&self) -> Option<PollFd<'_>> {
        let chan = self.chan.as_ref()?;
        let mut events = PollFlags::POLLIN;
        events.set(PollFlags::POLLOUT, chan.queued_bytes() > 0);
        Some(PollFd::new(chan.as_fd(), events))
    }
}

pub fn exec_error(program: &Path, e: &io::Error) -> String {
    format!("exec: {}: {}", program.display(), reason(e))
}

/// A socket pair with buffers of `bytes` at both ends.
pub fn channel_pair(bytes: usize) -> io::Result<(OwnedFd, OwnedFd)> {
    let (a, b) = socketpair()?;
    set_bufs(a.as_fd(), bytes)?;
    set_bufs(b.as_fd(), bytes)?;
    Ok((a, b))
}
