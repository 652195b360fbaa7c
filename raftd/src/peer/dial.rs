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

//! Makes a TCP connection soon after the network allows one.

use crate::env::clock::timeout;
use crate::env::net::TcpStream;
use futures_util::stream::FuturesUnordered;
use futures_util::StreamExt;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

/// Longer than a round trip between nodes may be.
pub const STAGGER: Duration = Duration::from_millis(300);

/// Starts another attempt every STAGGER, because the kernel repeats a lost SYN only after
/// one second or more.  The first result counts; the caller sets the time limit.
pub async fn dial(addr: SocketAddr) -> io::Result<TcpStream> {
    let mut attempts = FuturesUnordered::new();
    loop {
        attempts.push(TcpStream::connect(addr));
        if let Ok(Some(result)) = timeout(STAGGER, attempts.next()).await {
            return result;
        }
    }
}
