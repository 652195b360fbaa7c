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
use common::imsg::{Imsg, ImsgError, Imsgbuf, Message, ReadStatus};
use common::log::{self, reason};
use common::msg::{FusedToParent, PARENT_FRAME_MAX, ParentToFused};
use common::proc::{self, Pid};
use common::sys::mount::blocks_lookups;
use common::sys::poll::{self, PollFd, PollFlags};
use common::sys::process::{self, PendingExec};
use common::sys::signal::Signal;
use common::sys::socket::{set_bufs, socketpair};
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// How long a child may take to confine itself.  A fused then has as long to begin to serve.
pub const START_LIMIT: Duration = Duration::from_secs(15);

pub type Fused = Child<ParentToFused, FusedToParent>;

pub struct Child<Tx, Rx> {
    pub program: &'static str,
    pub pid: Pid,
    /// None once either side has closed it.  That also closes the descriptors in its queue: a
    /// leftover copy of the FUSE device would keep programs waiting for a dead fused.
    chan: Option<Imsgbuf<Tx, Rx>>,
    /// Instead of `chan`, for a child of the previous parent, whose messages may be of another release.
    inherited: Option<OwnedFd>,
    exec: Option<Starting>,
}

/// A child whose exec(2) has not been awaited.
pub struct Starting {
    program: PathBuf,
    exec: PendingExec,
}

impl Starting {
    /// Forks and executes `program` under the name `arg0`.  This does not block.
    pub fn new(
        program: &Path,
        arg0: &Path,
        args: &[&str],
        chan: OwnedFd,
        debug: bool,
    ) -> Result<Starting, String> {
        let exec = process::begin_spawn(program, arg0, args, chan, debug);
        let exec = exec.map_err(|e| exec_error(program, &e))?;
        Ok(Starting {
            program: program.into(),
            exec,
        })
    }

    pub fn pid(&self) -> Pid {
        self.exec.pid
    }

    /// Blocks until the child has executed its program, and fails if exec(2) has failed.
    pub fn wait(self) -> Result<(), String> {
        self.exec
            .wait()
            .map(drop)
            .map_err(|e| exec_error(&self.program, &e))
    }
}

/// A running child, as one parent passes it to the next.
pub struct InheritedChild {
    pub pid: Pid,
    pub channel: OwnedFd,
}

impl Fused {
    /// Asks fused to finish its requests and exit, leaving the mount to a successor.  This also
    /// reaches a fused of the previous parent, to which `send` delivers nothing.
    pub fn send_hand_over(&mut self) {
        self.send(ParentToFused::HandOver, None);
        // After a failure, the child is killed at the deadline.
        if let Some(Ok(channel)) = self.inherited.as_ref().map(OwnedFd::try_clone) {
            let mut writer =
                Imsgbuf::<_, FusedToParent>::continue_writing(channel, PARENT_FRAME_MAX);
            let _ = writer.compose(&ParentToFused::HandOver, 0, None, &[]);
            let _ = writer.write();
        }
    }
}

impl<Tx: Message, Rx: Message> Child<Tx, Rx> {
    /// Forks and executes `program`; `await_exec` tells the result.  Apart from -d and -v, its
    /// settings are sent as messages.
    pub fn start(program: &'static str, debug: bool) -> Result<Self, String> {
        Self::exec(program, &crate::libexec::path(program, debug), None, debug)
    }

    /// Forks and executes dfsd as a hook or service process, which `flag` selects; `await_exec`
    /// tells the result.
    pub fn start_dfsd(role: &'static str, flag: &str, debug: bool) -> Result<Self, String> {
        let path = crate::libexec::dfsd().ok_or("dfsd not found: start it by its full path")?;
        Self::exec(role, path, Some(flag), debug)
    }

    /// Forks and executes `path` with a new channel, without waiting for exec(2).  `program` names
    /// the child in messages, and `role` is an optional first argument.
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
        let exec = Starting::new(path, path, &args, theirs, debug)?;
        let mut chan = Imsgbuf::new(ours, PARENT_FRAME_MAX);
        chan.allow_fdpass();
        Ok(Child {
            program,
            pid: exec.pid(),
            exec: Some(exec),
            chan: Some(chan),
            inherited: None,
        })
    }

    /// Supervises a child of the previous parent.  Its channel counts as closed.
    pub fn inherit(program: &'static str, child: InheritedChild) -> Self {
        Child {
            program,
            pid: child.pid,
            chan: None,
            exec: None,
            inherited: Some(child.channel),
        }
    }

    pub fn is_inherited(&self) -> bool {
        self.inherited.is_some()
    }

    /// Describes this child for the next parent, with a copy of its channel.  Fails if the channel
    /// is closed or has unsent bytes.
    pub fn to_inherited(&self) -> Result<InheritedChild, String> {
        let chan = self.chan.as_ref().filter(|chan| chan.queued_bytes() == 0);
        let chan = chan.ok_or_else(|| format!("{} does not respond", self.program))?;
        let pid = self.pid;
        let channel = dup(chan)?;
        Ok(InheritedChild { pid, channel })
    }

    /// Blocks until the child has executed its program.  Only the first call can report a failure.
    pub fn await_exec(&mut self) -> Result<(), String> {
        self.exec.take().map_or(Ok(()), Starting::wait)
    }

    /// Where a mount can block path lookups (OpenBSD), sends the queued messages and waits until
    /// the child reports that it is in its chroot (`proc::report_confined`).  Kills a late child.
    pub fn await_confinement(&mut self) -> Result<(), String> {
        while let Some(chan) = self.chan.as_ref().filter(|chan| chan.queued_bytes() > 0) {
            if !blocks_lookups() || !wait_for_child(chan.as_fd(), PollFlags::POLLOUT) {
                break;
            }
            self.flush();
        }
        if self
            .chan
            .as_ref()
            .is_none_or(|chan| wait_until_confined(chan.as_fd()))
        {
            return Ok(());
        }
        self.kill();
        Err(format!("{} did not start in time", self.program))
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
        self.inherited = None;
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

/// Waits up to `START_LIMIT` for `events` on `socket`.  Returns false on a timeout or an error.
fn wait_for_child(socket: BorrowedFd<'_>, events: PollFlags) -> bool {
    poll::wait(socket, events, Some(START_LIMIT)).unwrap_or(false)
}

/// Where a mount can block path lookups (OpenBSD), waits until a new child has made its last
/// lookup, which it shows by writing to `socket` or by exiting.  Returns false if it is late.
pub fn wait_until_confined(socket: BorrowedFd<'_>) -> bool {
    !blocks_lookups() || wait_for_child(socket, PollFlags::POLLIN)
}

pub fn dup(fd: &impl AsFd) -> Result<OwnedFd, String> {
    let copy = fd.as_fd().try_clone_to_owned();
    copy.map_err(|e| format!("dup: {}", reason(&e)))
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

/// In a child that is dfsd executed again: the next message that has arrived, if any.  Fails once
/// the channel is closed or broken.
pub fn receive<Tx: Message, Rx: Message>(
    chan: &mut Imsgbuf<Tx, Rx>,
) -> Result<Option<Imsg<Rx>>, ImsgError> {
    loop {
        if let Some(imsg) = chan.get()? {
            return Ok(Some(imsg));
        }
        match chan.read()? {
            ReadStatus::Data => (),
            ReadStatus::WouldBlock => return Ok(None),
            ReadStatus::Closed => return Err(io::Error::from(io::ErrorKind::UnexpectedEof).into()),
        }
    }
}
