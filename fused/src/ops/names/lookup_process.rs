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

//! The connection to dfsd's lookup process.  common/src/lookup.rs has the protocol.  On Linux fused
//! works without that process, but then cannot follow renamed directories or let the kernel keep names.

use crate::ops::{Ops, State};
use crate::util::{lock, spawn};
use common::fs::InodeNo;
use common::lookup::{PATH_LEN_MAX, Reach, UNANSWERED};
use common::msg::Kernel;
use common::sys::poll::{self, PollFlags};
use std::collections::{HashMap, HashSet};
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Mutex};
use std::time::Duration;

#[derive(Default)]
pub struct LookupProcess {
    /// None on OpenBSD and for a snapshot mount.
    pub connection: Option<Arc<Connection>>,
    /// A name that exists only for the process, and the directory that it leads to.
    pub alias: Option<(Vec<u8>, InodeNo)>,
    /// The directories that wait for another attempt to move their dentry.
    pub retries: HashSet<InodeNo>,
    /// For each directory that has yet to be moved: the pause after its last unanswered attempt.
    pub retry_pauses: HashMap<InodeNo, Duration>,
}

impl LookupProcess {
    /// Whether the lookup process can be given a path now: it exists, and is not stuck in an
    /// earlier lookup.  Only the notifier of names may ask, because this can take an answer.
    pub fn takes_path(&self) -> bool {
        self.connection.as_ref().is_some_and(|it| it.is_idle())
    }

    /// Whether a request of `uid` comes from the lookup process.  That has the same user as fused,
    /// and sends requests only while it has an unanswered path or `is_revalidating` stale names
    /// (gate.rs).
    pub fn is_caller(&self, uid: u32, is_revalidating: bool) -> bool {
        let is_busy = |it: &Arc<Connection>| is_revalidating || it.is_pending.load(Relaxed);
        self.connection.as_ref().is_some_and(is_busy) && uid == nix::unistd::geteuid().as_raw()
    }
}

impl State {
    /// Whether the lookup process can look up names in `dir`.  A mount that needs none passes.
    pub(super) fn is_within_reach(&mut self, dir: InodeNo) -> bool {
        let connection = self.names.lookup_process.connection.as_ref();
        match connection.map_or(Reach::All, |it| it.reach()) {
            Reach::All => true,
            Reach::Searchable => {
                let ancestors = self.names.dentries.upward(dir).map(|(parent, _)| *parent);
                let mut path = std::iter::once(dir).chain(ancestors);
                path.all(|ino| self.inodes.get(ino).is_some_and(|it| it.is_public()))
            }
            Reach::Nothing => false,
        }
    }
}

/// The socket to one lookup process.  Only the notifier of names awaits answers.
pub struct Connection {
    socket: File,
    /// `Nothing` until the process has told it, and after its death.
    reach: Mutex<Reach>,
    answers: Mutex<Receiver<u8>>,
    /// A request is unanswered.  It stays so if the process has died.
    is_pending: AtomicBool,
}

impl Connection {
    /// `socket` must be non-blocking.
    pub fn new(socket: File) -> Arc<Connection> {
        let (sender, answers) = mpsc::sync_channel(1);
        let connection = Arc::new(Connection {
            socket,
            reach: Mutex::default(),
            answers: Mutex::new(answers),
            is_pending: AtomicBool::new(false),
        });
        let reader = connection.clone();
        spawn("lookups", move || reader.read_all(&sender));
        connection
    }

    /// The thread that reads from the lookup process until it dies.  The first byte says which
    /// directories it can reach, and each further one is an answer, which is passed to `answers`.
    fn read_all(&self, answers: &SyncSender<u8>) {
        let mut bytes = std::iter::from_fn(|| {
            let mut byte = [0];
            receive(&self.socket, &mut byte).then_some(u8::from_ne_bytes(byte))
        });
        let reach = bytes.next().map(Reach::from_byte);
        *lock(&self.reach) = reach.unwrap_or_default();
        let _ = bytes.try_for_each(|answer| answers.send(answer));
        *lock(&self.reach) = Reach::Nothing;
    }

    fn reach(&self) -> Reach {
        *lock(&self.reach)
    }

    /// Asks the lookup process to look up `path`, and waits up to `timeout` for its answer.  None
    /// after that time, and also if the path cannot be sent or an earlier one is still unanswered.
    pub fn ask(&self, path: &[u8], timeout: Duration) -> Option<u8> {
        if path.len() > PATH_LEN_MAX || path.contains(&0) || !self.is_idle() {
            return None;
        }
        self.is_pending.store(true, Relaxed);
        (&self.socket).write_all(&[path, b"\0"].concat()).ok()?;
        self.take_answer(timeout)
    }

    /// Asks the lookup process to look up `path`, without waiting or getting an answer.  The
    /// request is dropped if the socket is full.
    pub fn tell(&self, path: &[u8]) {
        if path.len() < PATH_LEN_MAX && !path.contains(&0) {
            let _ = (&self.socket).write(&[&[UNANSWERED], path, b"\0"].concat());
        }
    }

    /// Whether no request is unanswered.  An answer that has arrived after its timeout is taken and
    /// discarded here.
    fn is_idle(&self) -> bool {
        !self.is_pending.load(Relaxed) || self.take_answer(Duration::ZERO).is_some()
    }

    fn take_answer(&self, timeout: Duration) -> Option<u8> {
        let answer = lock(&self.answers).recv_timeout(timeout).ok()?;
        self.is_pending.store(false, Relaxed);
        Some(answer)
    }
}

/// Fills `buffer` from a non-blocking socket.  Returns false at its end.
pub(in crate::ops) fn receive(mut socket: &File, mut buffer: &mut [u8]) -> bool {
    while !buffer.is_empty() {
        if poll::wait(socket.as_fd(), PollFlags::POLLIN, None).is_err() {
            return false;
        }
        match socket.read(buffer) {
            Ok(len @ 1..) => buffer = buffer.get_mut(len..).unwrap_or_default(),
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => (),
            _ => return false,
        }
    }
    true
}

impl Ops {
    /// Begins to use the lookup process, once INIT has shown which kind it is.
    pub fn start_lookups(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let (Some(socket), ops) = (state.names.open_parents.clone_lookup_socket(), self.clone())
        else {
            return;
        };
        if state.kernel == Kernel::OpenBsd {
            let timer = self.clone();
            spawn("parents", move || timer.run_parent_timer());
            return spawn("lookups", move || ops.read_lookup_acks(socket));
        }
        state.names.open_parents = Default::default();
        state.names.lookup_process.connection = Some(Connection::new(socket));
    }

    /// Uses the lookup process that the parent has started in place of a dead one, on Linux.
    pub fn replace_lookup_process(&self, socket: File) {
        lock(&self.state).names.lookup_process.connection = Some(Connection::new(socket));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::lookup::{DONE, STALE};

    const LIMIT: Duration = Duration::from_secs(60);

    fn wait_until(condition: impl Fn() -> bool) {
        let began = std::time::Instant::now();
        while !condition() {
            assert!(began.elapsed() < LIMIT);
            std::thread::yield_now();
        }
    }

    #[test]
    fn a_late_answer_is_not_taken_for_the_next() {
        let (ours, theirs) = common::sys::socket::socketpair().unwrap();
        let connection = Connection::new(ours.into());
        let mut process = File::from(theirs);
        let ask = |path| connection.ask(path, Duration::ZERO);
        assert_eq!([ask(b"a"), ask(b"b")], [None, None]);
        process.write_all(&[Reach::All as u8, DONE, STALE]).unwrap();
        wait_until(|| connection.is_idle());
        assert_eq!(connection.reach(), Reach::All);
        assert_eq!(connection.ask(b"c", LIMIT), Some(STALE));
        let mut requests = [0; 4];
        process.read_exact(&mut requests).unwrap();
        assert_eq!(&requests, b"a\0c\0");
        drop(process);
        wait_until(|| connection.reach() == Reach::Nothing);
        assert_eq!(ask(b"d"), None);
        assert!(!connection.is_idle());
    }
}
