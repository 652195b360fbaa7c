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

//! The lookup process on Linux.  It does two things that fused cannot do from its sandbox.  It looks
//! up paths in the mount, which makes the kernel move a renamed directory or fetch a new owner.  And
//! it tells fused which kind of system call a thread is in, which FUSE requests do not say.
//!
//! It runs as root, but seccomp limits it to reading.  It opens nothing in the mount, and reports
//! nothing about a lookup but ESTALE.  Of a thread's path it reports only how it matches the names
//! that fused has sent.

use common::lookup::{Call, Request, BODY_LEN_MAX, ID_LEN, PENDING_MAX, THREAD_TIMEOUT};
use common::sys::lookup::{confine, read_path, stat_beneath, state_of, ThreadState};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{mpsc, Arc};
use std::thread;
use std::time::{Duration, Instant};

/// The shortest interval at which a running thread is examined.
const PAUSE: Duration = Duration::from_micros(50);

type Id = [u8; ID_LEN];

/// The main loop, which reads the requests from stdin.  Returns the exit status.
pub fn serve(point: &Path) -> i32 {
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else {
        return 1;
    };
    let socket = Arc::new(UnixStream::from(socket));
    // Thread IDs in FUSE requests are those of this PID namespace, which /proc need not show.
    let own = std::fs::read_link("/proc/self");
    let has_proc = own.is_ok_and(|own| own == Path::new(&std::process::id().to_string()));
    // If the kernel has no seccomp, fused logs that.
    let _ = confine();
    // A lookup can wait for a directory that a thread has locked while fused asks about that thread.
    let (paths, queue) = mpsc::sync_channel::<(Id, Vec<u8>)>(1);
    let (point, answers) = (point.to_owned(), socket.clone());
    thread::spawn(move || {
        for (id, path) in queue {
            let call = match stat_beneath(&point, &path).map_err(|e| e.kind()) {
                Err(io::ErrorKind::StaleNetworkFileHandle) => Call::Stale,
                _ => Call::Unknown,
            };
            answer(&answers, id, call);
        }
    });
    let mut requests = BufReader::new(&*socket);
    loop {
        let (mut id, mut body) = (Id::default(), Vec::new());
        if requests.read_exact(&mut id).is_err() {
            return 0;
        }
        let mut limited = requests.by_ref().take(BODY_LEN_MAX as u64);
        let read = limited.read_until(0, &mut body);
        match read.ok().and_then(|_| Request::decode(&body)) {
            Some(Request::Path(path)) if paths.send((id, path.to_vec())).is_ok() => (),
            Some(Request::Thread(thread, tail)) if has_proc => examine(&socket, id, thread, tail),
            Some(Request::Thread(..)) => answer(&socket, id, Call::Unknown),
            _ => return 1,
        }
    }
}

/// Answers a request about `thread`.  Work that may block must not delay the other answers.
fn examine(socket: &Arc<UnixStream>, id: Id, thread: u32, tail: &[u8]) {
    if let ThreadState::Waiting(call) = state_of(thread) {
        return answer(socket, id, call);
    }
    // Each worker has a reference to the socket.
    let is_full = Arc::strong_count(socket) > PENDING_MAX;
    let (answers, tail) = (socket.clone(), tail.to_vec());
    let work = move || answer(&answers, id, await_call(thread, &tail));
    if is_full || thread::Builder::new().spawn(work).is_err() {
        answer(socket, id, Call::Unknown);
    }
}

/// A thread may not have gone to sleep yet when fused has its request.
fn await_call(thread: u32, tail: &[u8]) -> Call {
    let began = Instant::now();
    while began.elapsed() < THREAD_TIMEOUT {
        match state_of(thread) {
            ThreadState::Running => thread::sleep(PAUSE.max(began.elapsed() / 8)),
            ThreadState::Waiting(call) => return call,
            ThreadState::Creating { new, source } => {
                let source = source.map_or(Some(Vec::new()), |at| read_path(thread, at));
                return match (read_path(thread, new), source) {
                    (Some(new), Some(source)) => Call::creating(&new, &source, tail),
                    _ => Call::MayCreate,
                };
            }
        }
    }
    Call::Unknown
}

/// If fused is gone, the main loop notices.
fn answer(mut socket: &UnixStream, id: Id, call: Call) {
    let _ = socket.write_all(&[&id[..], &[call as u8]].concat());
}
