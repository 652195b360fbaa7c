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

//! raftd's interface to its environment: clocks, tasks, files, sockets, random numbers and
//! process exit.
//!
//! These modules are thin wrappers.  The rest of raftd uses them in place of the standard
//! library and tokio, so that the sources of nondeterminism are listed in one place.
//!
//! The simulator (regress/sim) runs many nodes in one process, so a static must hold no state of a
//! node, and no lock that is held during I/O.

#![forbid(unsafe_code)]
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

pub mod clock;
pub mod file;
pub mod tuning;

/// Ends the process without running destructors.  For errors, see `common::fatal!`.
pub mod exit {
    /// Exits with the status that makes dfsd start raftd again.
    pub fn restart() -> ! {
        common::log::exit(common::proc::RESTART)
    }

    /// Exits for lack of space.  The parent restarts raftd, unless none has been ready yet.
    pub fn disk_full(what: impl std::fmt::Display) -> ! {
        let text = format!("{what}: disk full: No space left on device");
        common::log::fatal_with_status(common::proc::DISK_FULL, format_args!("{text}"))
    }

    /// Exits after a failure to write a marker file for the next start.  A full disk must not end
    /// dfsd: the next raftd finds the same reason for the marker, as it would after a crash here.
    pub fn without_marker(e: std::io::Error, what: &str) -> ! {
        if super::file::is_full(&e) {
            disk_full(what);
        }
        common::fatal!(e, "{what}: cannot write the marker")
    }

    pub fn success() -> ! {
        common::log::exit(0)
    }
}

/// Network sockets, and waiting for the Unix sockets that imsg reads and writes.
pub mod net {
    use common::imsg::ReadStatus;
    use std::io;
    use std::os::fd::OwnedFd;
    use tokio::io::Interest;
    use tokio::net::UnixStream;

    pub type TcpListener = tokio::net::TcpListener;
    pub type TcpStream = tokio::net::TcpStream;
    pub type UdpSocket = tokio::net::UdpSocket;

    /// Registers a duplicate of an imsg socket with the runtime, only to wait for readiness.
    pub fn readiness(socket: &OwnedFd) -> io::Result<UnixStream> {
        UnixStream::from_std(socket.try_clone()?.into())
    }

    /// Calls `read` whenever the socket is readable, until it no longer would block.
    pub async fn read_ready(
        socket: &UnixStream,
        mut read: impl FnMut() -> io::Result<ReadStatus>,
    ) -> io::Result<ReadStatus> {
        let read = || match read()? {
            ReadStatus::WouldBlock => Err(io::ErrorKind::WouldBlock.into()),
            status => Ok(status),
        };
        socket.async_io(Interest::READABLE, read).await
    }
}

/// Random numbers from the kernel.
pub mod random {
    pub fn random_u64() -> std::io::Result<u64> {
        common::sys::random::random_u64()
    }
}

/// Tasks, blocking sections and threads.
pub mod task {
    use std::future::Future;
    use std::{io, thread};
    use tokio::task::JoinHandle;

    pub fn spawn<F: Future<Output: Send> + Send + 'static>(future: F) -> JoinHandle<F::Output> {
        // Boxed, or tokio's code for tasks is compiled four times for each caller.
        tokio::spawn(futures_util::FutureExt::boxed(future))
    }

    /// Runs `f` on the calling thread, after moving the runtime's other tasks to another thread.
    pub fn block_in_place<T>(f: impl FnOnce() -> T) -> T {
        tokio::task::block_in_place(f)
    }

    /// Like `block_in_place`, for a caller that may be on any thread.
    pub fn off_runtime<T>(f: impl FnOnce() -> T) -> T {
        use tokio::runtime::{Handle, RuntimeFlavor};
        match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
            Ok(RuntimeFlavor::MultiThread) => block_in_place(f),
            _ => f(),
        }
    }

    /// Runs `f` on the runtime's pool of blocking threads.
    pub fn spawn_blocking<T: Send + 'static>(
        f: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        tokio::task::spawn_blocking(Box::new(f) as Box<dyn FnOnce() -> T + Send>)
    }

    /// Runs `f` on a new named thread.
    pub fn spawn_thread(
        name: &str,
        f: impl FnOnce() + Send + 'static,
    ) -> io::Result<thread::JoinHandle<()>> {
        thread::Builder::new().name(name.into()).spawn(f)
    }
}
