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
//! It runs as root, but opens nothing in the mount, and reports nothing about what it found there.

use common::lookup::{Call, Request, ID_LEN, PATH_LEN_MAX};
use common::sys::lookup::{call_of, stat_beneath};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::os::fd::AsFd;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::{mpsc, Arc};
use std::thread;
use std::time::Duration;

/// A thread may not have gone to sleep yet when fused has its request.  This is how often, and at
/// which interval, it is examined.
const TRIES: u32 = 2000;
const PAUSE: Duration = Duration::from_micros(50);

type Id = [u8; ID_LEN];

/// The main loop, which reads the requests from stdin.  Returns the exit status.
pub fn serve(point: &Path) -> i32 {
    let Ok(socket) = io::stdin().as_fd().try_clone_to_owned() else {
        return 1;
    };
    let socket = Arc::new(UnixStream::from(socket));
    // A lookup can wait for a directory that a thread has locked while fused asks about that thread.
    let (paths, queue) = mpsc::sync_channel::<(Id, Vec<u8>)>(1);
    let (point, answers) = (point.to_owned(), socket.clone());
    thread::spawn(move || {
        for (id, path) in queue {
            let _ = stat_beneath(&point, &path);
            answer(&answers, id, Call::Unknown);
        }
    });
    // Thread IDs in FUSE requests are those of this PID namespace, which /proc need not show.
    let own = std::fs::read_link("/proc/self");
    let has_proc = own.is_ok_and(|own| own == Path::new(&std::process::id().to_string()));
    let mut requests = BufReader::new(&*socket);
    loop {
        let (mut id, mut body) = (Id::default(), Vec::new());
        if requests.read_exact(&mut id).is_err() {
            return 0;
        }
        let mut limited = requests.by_ref().take(PATH_LEN_MAX as u64 + 2);
        let read = limited.read_until(0, &mut body);
        match read.ok().and_then(|_| Request::decode(&body)) {
            Some(Request::Path(path)) if paths.send((id, path.to_vec())).is_ok() => (),
            Some(Request::Thread(thread)) if has_proc => answer(&socket, id, await_call(thread)),
            Some(Request::Thread(_)) => answer(&socket, id, Call::Unknown),
            _ => return 1,
        }
    }
}

fn await_call(thread: u32) -> Call {
    for _ in 0..TRIES {
        match call_of(thread) {
            Some(call) => return call,
            None => thread::sleep(PAUSE),
        }
    }
    Call::Unknown
}

/// If fused is gone, the main loop notices.
fn answer(mut socket: &UnixStream, id: Id, call: Call) {
    let _ = socket.write_all(&[&id[..], &[call as u8]].concat());
}
