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

//! The guard: the process that holds the lock, and ends the command before the lock ends.
//!
//! | event                               | SIGTERM            | SIGKILL                        |
//! | ----------------------------------- | ------------------ | ------------------------------ |
//! | the lock is not renewed             | at `terminate_at`  | at `kill_at`                   |
//! | raftd reports the loss              | at once            | after STOP_LIMIT, or `kill_at` |
//! | dfsctl dies                         | at once            | after STOP_LIMIT, or `kill_at` |
//! | a signal ends a part of the command | unless it was that | after STOP_LIMIT, or `kill_at` |
//! | the guard dies                      | never              | at once, from the sentinel     |
//!
//! If the guard is killed, the lock is not released, and expires with the lease.
//!
//! While the command runs, the main thread waits for nothing but events and these times.

use super::channel::{Processes, Rest, receive};
use super::exit::{EX_OSERR, EX_SOFTWARE, Failure, fail, refusal};
use super::link::{Deadline, Link, LinkEvent, now};
use crate::client::restrict;
use common::ctl::CtlResult;
use common::ctl::lock::LockAction;
use common::fs::FsError;
use common::log_warnx;
use common::proc::Pid;
use common::sys::signal::{self, Signal};
use std::io::{self, Write};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

/// The time from SIGTERM to SIGKILL, if the lock lasts that long.
pub const STOP_LIMIT: Duration = Duration::from_secs(10);
/// Processes that exist this long after SIGKILL are zombies or stuck in the kernel.
const KILL_LIMIT: Duration = Duration::from_secs(5);
/// How long to wait for a raftd that is down.  Without a release, the lock lasts until its deadline.
const RELEASE_LIMIT: Duration = Duration::from_secs(2);
/// With -w 0, no reply within this time is taken to mean that there is no quorum.
const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How often the boot clock is read: a timeout does not count a suspend.
const CLOCK_POLL: Duration = Duration::from_millis(250);
/// How often the guard checks whether the command, which is not its child, has ended.
const EXIT_POLL: Duration = Duration::from_millis(10);

/// The sentinel reads which processes to kill, and does so when its input closes.  It is another
/// program, so that it survives the killing of every process that is named dfsctl.
const SENTINEL: &str = r#"read pid || exit; read line; kill -s KILL -- "$pid" 2>/dev/null"#;

enum Event {
    Link(LinkEvent),
    /// The command waits for permission to start.
    Ready(Pid),
    Ended(Rest),
    /// dfsctl has died or given up.
    Abandoned,
}

pub struct Guard {
    /// The path of the lock, for messages.
    name: String,
    dfsctl: UnixStream,
    has_own_group: bool,
    events: Receiver<Event>,
    /// None until the lock is granted.
    deadline: Option<Deadline>,
    is_lost: bool,
    /// The thread that prints the loss, because stderr may block.
    warning: Option<JoinHandle<()>>,
}

impl Guard {
    /// Does all the work of the guard process.  `wait` is the -w limit.  Returns the exit code of
    /// dfsctl, or 0 if that is the command's.
    pub fn run(
        name: String,
        (link, request): (Link, LockAction),
        dfsctl: UnixStream,
        has_own_group: bool,
        wait: Option<Duration>,
    ) -> Result<u8, Failure> {
        // A service manager sends these to every process at once.
        for signal in [
            Signal::SIGHUP,
            Signal::SIGINT,
            Signal::SIGQUIT,
            Signal::SIGTERM,
        ] {
            signal::ignore(signal).map_err(fail(EX_OSERR, "signals"))?;
        }
        common::sys::title::set_name(c"dfsd-lock");
        let mut sentinel = start_sentinel().map_err(fail(EX_OSERR, "/bin/sh"))?;
        restrict("stdio unix proc");
        let (sender, events) = channel();
        let (release, released) = channel();
        let is_connected = link.is_connected.clone();
        let from_link = sender.clone();
        let report = move |event| drop(from_link.send(Event::Link(event)));
        let start_threads = || {
            let socket = dfsctl.try_clone()?;
            Builder::new().spawn(move || link.run(&request, &released, report))?;
            Builder::new().spawn(move || read_dfsctl(&socket, &sender))
        };
        start_threads().map_err(fail(EX_OSERR, "thread"))?;
        let mut guard = Guard {
            name,
            dfsctl,
            has_own_group,
            events,
            deadline: None,
            is_lost: false,
            warning: None,
        };
        let result = guard.hold(wait, &sentinel);
        let _ = sentinel.kill().and_then(|()| sentinel.wait());
        drop(release);
        guard.finish(&is_connected);
        result.map(|()| if guard.is_lost { EX_SOFTWARE } else { 0 })
    }

    /// Waits for the lock, lets the command start, and terminates it if the lock is lost or dfsctl
    /// dies.  `sentinel` is the shell that kills the command if this process dies.  Returns once
    /// the command has ended, or can no longer start.
    fn hold(&mut self, wait: Option<Duration>, sentinel: &Child) -> Result<(), Failure> {
        let Some(fence) = self.wait_for_grant(wait)? else {
            return Ok(());
        };
        // If dfsctl is gone, an event says so.
        let _ = self.dfsctl.write_all(&fence.to_ne_bytes());
        let Some(Event::Ready(pid)) = self.next_while_held() else {
            return Ok(());
        };
        let processes = Processes::new(pid, self.has_own_group);
        if let Some(mut input) = sentinel.stdin.as_ref() {
            writeln!(input, "{}", processes.0).map_err(fail(EX_OSERR, "/bin/sh"))?;
        }
        let _ = self.dfsctl.write_all(&[0]);
        match self.next_while_held() {
            Some(Event::Ended(Rest::Leave)) => {}
            Some(Event::Ended(Rest::Await)) => self.wait_or_kill(processes),
            _ => {
                processes.signal(Signal::SIGTERM);
                self.wait_or_kill(processes);
            }
        }
        Ok(())
    }

    /// Waits for the lock within the -w limit `wait`, and returns its fencing token.  Returns None
    /// if dfsctl is gone.
    fn wait_for_grant(&mut self, wait: Option<Duration>) -> Result<Option<u64>, Failure> {
        let (limit, error) = match wait {
            Some(Duration::ZERO) => (REPLY_TIMEOUT, FsError::NoQuorum),
            _ => (wait.unwrap_or(Duration::MAX), FsError::WouldBlock),
        };
        match self.events.recv_timeout(limit) {
            Ok(Event::Link(LinkEvent::Granted(fence, deadline))) => {
                self.deadline = Some(deadline);
                Ok(Some(fence))
            }
            Ok(Event::Link(LinkEvent::Refused(result))) => Err(refusal(&self.name, result)),
            Ok(_) => Ok(None),
            Err(_) => Err(refusal(&self.name, CtlResult::Lock(error))),
        }
    }

    /// Waits for an event from dfsctl; None if the lock is lost first.
    fn next_while_held(&mut self) -> Option<Event> {
        loop {
            let left = self.deadline?.terminate_at.saturating_sub(now());
            let event = self.next(left.min(CLOCK_POLL));
            if self.is_lost {
                return None;
            }
            if event.is_some() {
                return event;
            }
        }
    }

    /// Waits up to `limit` for one event, and returns it if it is from dfsctl.  It also records a
    /// renewal of the lock, and marks the lock as lost if raftd says so or its deadline has passed.
    fn next(&mut self, limit: Duration) -> Option<Event> {
        let event = self.events.recv_timeout(limit).ok();
        match event {
            Some(Event::Link(LinkEvent::Renewed(deadline))) => self.deadline = Some(deadline),
            Some(Event::Link(LinkEvent::Lost)) => self.lose(),
            _ => {}
        }
        if now() >= self.deadline?.terminate_at {
            self.lose();
        }
        event.filter(|event| !matches!(event, Event::Link(_)))
    }

    /// Marks the lock as lost, and says so once.  A thread prints that, because stderr may block.
    fn lose(&mut self) {
        if !std::mem::replace(&mut self.is_lost, true) {
            let name = self.name.clone();
            let warn = move || log_warnx!("dfsctl: {name}: lock lost");
            self.warning = Builder::new().spawn(warn).ok();
        }
    }

    /// Waits for the end of processes that have had SIGTERM, and kills them when their time is up.
    fn wait_or_kill(&mut self, processes: Processes) {
        let limit = now().saturating_add(STOP_LIMIT);
        while processes.exist() {
            if now() >= self.deadline.unwrap_or_default().kill_at.min(limit) {
                processes.signal(Signal::SIGKILL);
                break;
            }
            self.next(EXIT_POLL);
        }
        let killed = Instant::now();
        while processes.exist() && killed.elapsed() < KILL_LIMIT {
            self.next(EXIT_POLL);
        }
    }

    /// Waits for the release of a lock that was granted, and for the message about its loss.
    fn finish(&mut self, is_connected: &AtomicBool) {
        let least = now().saturating_add(RELEASE_LIMIT);
        while let Some(deadline) = self.deadline {
            if let Ok(Event::Link(LinkEvent::Released)) = self.events.recv_timeout(EXIT_POLL) {
                break;
            }
            // raftd first drains the mounts, and the caller's next command must find the lock free.
            let may_drain = is_connected.load(Ordering::SeqCst) && now() < deadline.terminate_at;
            if now() >= least && !may_drain {
                break;
            }
        }
        if let Some(warning) = self.warning.take() {
            let _ = warning.join();
        }
    }
}

/// The thread that turns the messages of dfsctl into events.  It keeps the event channel open.
fn read_dfsctl(socket: &UnixStream, events: &Sender<Event>) {
    let read = || {
        let pid = Pid::from_raw(i32::from_ne_bytes(receive(socket)?));
        events.send(Event::Ready(pid)).ok()?;
        let [byte] = receive(socket)?;
        Rest::decode(byte)
    };
    let _ = events.send(read().map_or(Event::Abandoned, Event::Ended));
    loop {
        std::thread::park();
    }
}

/// Starts the shell that kills the command if the guard dies, which closes the shell's input.  It
/// has its own process group.
fn start_sentinel() -> io::Result<Child> {
    Command::new("/bin/sh")
        .args(["-c", SENTINEL])
        .env_clear()
        .stdin(Stdio::piped())
        .process_group(0)
        .spawn()
}
