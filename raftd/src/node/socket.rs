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

//! Lets tasks wait for the Unix sockets that imsg reads and writes.

use common::imsg::ReadStatus;
use std::io;
use std::os::fd::OwnedFd;
use tokio::io::Interest;
use tokio::net::UnixStream;

/// Registers a duplicate of an imsg socket with the runtime, only to wait for readiness.
pub(super) fn readiness(socket: &OwnedFd) -> io::Result<UnixStream> {
    UnixStream::from_std(socket.try_clone()?.into())
}

/// Calls `read` whenever the socket is readable, until it no longer would block.
pub(super) async fn read_ready(
    socket: &UnixStream,
    mut read: impl FnMut() -> io::Result<ReadStatus>,
) -> io::Result<ReadStatus> {
    let read = || match read()? {
        ReadStatus::WouldBlock => Err(io::ErrorKind::WouldBlock.into()),
        status => Ok(status),
    };
    socket.async_io(Interest::READABLE, read).await
}
