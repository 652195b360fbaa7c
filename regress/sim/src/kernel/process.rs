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

//! A process is a set of threads and descriptors.  When it dies, its descriptors are closed and
//! its threads stay blocked for good, so no destructor runs.

use super::image::Ino;
use super::{HARNESS, Kernel, Pid, SocketId, now, sched, with};
use crate::coverage;
use crate::intercept::{self, FIRST_VIRTUAL, Timeout};
use std::collections::BTreeMap;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::time::Duration;

#[derive(Clone)]
pub enum Death {
    Killed,
    /// With the last line that it logged.  The standard library hides the status.
    Exited(String),
    Signal(i32),
}

#[derive(Default)]
struct Process {
    paused_until: Duration,
    last_line: String,
    death: Option<Death>,
}

#[derive(Clone, Copy)]
pub(super) enum Object {
    Socket(SocketId),
    /// A real descriptor.  None if it is not on a simulated disk.
    File(Option<OpenFile>),
}

#[derive(Clone, Copy)]
pub(super) struct OpenFile {
    pub ino: Ino,
    pub is_synchronous: bool,
    pub is_lmdb: bool,
    /// For a backing file or its checksums: the number of its directory.
    pub data_dir: Option<u8>,
}

pub(super) struct Table {
    all: Vec<Process>,
    descriptors: BTreeMap<RawFd, (Pid, Object)>,
    next_virtual: RawFd,
}

impl Default for Table {
    fn default() -> Table {
        Table {
            all: vec![Process::default()],
            descriptors: BTreeMap::new(),
            next_virtual: FIRST_VIRTUAL,
        }
    }
}

impl Table {
    /// The time from which the process may run; None if it is dead.
    pub fn runs_from(&self, pid: Pid) -> Option<Duration> {
        let process = &self.all[pid];
        process.death.is_none().then_some(process.paused_until)
    }

    pub fn object(&self, fd: RawFd) -> Option<Object> {
        self.descriptors.get(&fd).map(|(_, object)| *object)
    }

    pub fn insert(&mut self, fd: RawFd, owner: Pid, object: Object) {
        self.descriptors.insert(fd, (owner, object));
    }

    pub fn set_owner(&mut self, fd: RawFd, owner: Pid) {
        self.descriptors.get_mut(&fd).expect("open descriptor").0 = owner;
    }
}

impl Kernel {
    pub(super) fn open_socket(&mut self, id: SocketId, owner: Pid) -> RawFd {
        let fd = self.processes.next_virtual;
        self.processes.next_virtual += 1;
        self.processes.insert(fd, owner, Object::Socket(id));
        self.sockets[id].descriptors += 1;
        fd
    }

    pub(super) fn duplicate(&mut self, fd: RawFd, owner: Pid) -> RawFd {
        match self.processes.object(fd).unwrap_or(Object::File(None)) {
            Object::Socket(id) => self.open_socket(id, owner),
            file => {
                let copy = intercept::duplicate(fd);
                self.processes.insert(copy, owner, file);
                copy
            }
        }
    }

    /// False if the descriptor is not in the table.
    pub(super) fn close(&mut self, fd: RawFd) -> bool {
        match self.processes.descriptors.remove(&fd) {
            None => return false,
            Some((_, Object::File(_))) => intercept::close_abandoned(fd),
            Some((_, Object::Socket(id))) => {
                self.sockets[id].descriptors -= 1;
                if self.sockets[id].descriptors == 0 {
                    self.close_socket(id);
                }
            }
        }
        true
    }

    fn end_process(&mut self, pid: Pid, death: Death) {
        self.processes.all[pid].death.get_or_insert(death);
        let all = self.processes.descriptors.iter();
        let owned: Vec<_> = all.filter(|(_, d)| d.0 == pid).map(|(fd, _)| *fd).collect();
        for fd in owned {
            self.close(fd);
        }
    }
}

/// Runs `f` as a thread of this host and process.  Threads and sockets that it creates stay there.
pub fn within<T>(host: usize, pid: Pid, f: impl FnOnce() -> T) -> T {
    let swap = |(host, pid)| {
        with(|k| {
            let me = k.me_mut();
            (
                std::mem::replace(&mut me.host, host),
                std::mem::replace(&mut me.pid, pid),
            )
        })
    };
    let before = swap((host, pid));
    let result = f();
    swap(before);
    result
}

/// Starts a process that inherits `fd`.
pub fn spawn(host: usize, fd: OwnedFd, main: impl FnOnce(OwnedFd) + Send + 'static) -> Pid {
    let pid = with(|k| {
        let pid = k.processes.all.len();
        k.processes.all.push(Process::default());
        k.processes.set_owner(fd.as_raw_fd(), pid);
        pid
    });
    within(host, pid, || std::thread::spawn(move || main(fd)));
    pid
}

pub fn kill(pid: Pid) {
    with(|k| k.end_process(pid, Death::Killed));
}

pub fn pause(pid: Pid, time: Duration) {
    with(|k| {
        let until = &mut k.processes.all[pid].paused_until;
        *until = (now() + time).max(*until);
    });
}

pub fn death(pid: Pid) -> Option<Death> {
    with(|k| k.processes.all[pid].death.clone())
}

pub(super) fn log(line: &str) {
    trace!("{line}");
    coverage::note_log_line(with(|k| k.me().host), line);
    with(|k| {
        let pid = k.me().pid;
        line.clone_into(&mut k.processes.all[pid].last_line);
    });
}

pub(super) fn exit(signal: Option<i32>) -> ! {
    with(|k| {
        let pid = k.me().pid;
        if pid == HARNESS {
            fail!("harness: exit with signal {signal:?}");
        }
        let exited = Death::Exited(k.processes.all[pid].last_line.clone());
        k.end_process(pid, signal.map_or(exited, Death::Signal));
    });
    loop {
        sched::wait(&[], Timeout::Never);
    }
}

/// Shuts down a socket of another thread, unless that has closed it.  Numbers are never reused.
pub fn hang_up(fd: RawFd) {
    with(|k| {
        if let Some(Object::Socket(id)) = k.processes.object(fd) {
            k.shutdown(id, libc::SHUT_RDWR);
        }
    });
}
