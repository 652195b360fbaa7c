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

//! A client of the control socket, in the place of dfsctl(8).

use crate::host::Host;
use common::ctl::{CTL_FRAME_MAX, CtlRep, CtlReq};
use common::imsg::{Imsgbuf, ReadStatus};
use std::io;
use std::time::{Duration, Instant};

/// Sends `req` as root, and returns all replies up to and including the final one.  After an error
/// the request may still take effect.
pub fn request(host: &Host, req: CtlReq, limit: Duration) -> io::Result<Vec<CtlRep>> {
    let start = Instant::now();
    let mut channel = Imsgbuf::<CtlReq, CtlRep>::new(host.control()?, CTL_FRAME_MAX);
    channel
        .compose(&req, 0, None, &[])
        .map_err(io::Error::other)?;
    channel.flush_blocking()?;
    let mut replies = Vec::new();
    loop {
        while let Some(imsg) = channel.get().map_err(io::Error::other)? {
            replies.push(imsg.msg);
            if replies.last().is_some_and(is_final) {
                return Ok(replies);
            }
        }
        if !channel.wait_readable(Some(limit.saturating_sub(start.elapsed())))? {
            return Err(io::ErrorKind::TimedOut.into());
        }
        if channel.read()? == ReadStatus::Closed {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
    }
}

fn is_final(reply: &CtlRep) -> bool {
    use CtlRep::{End, Error, Locked, Result, Token};
    matches!(reply, End | Error(_) | Locked(_) | Result(_) | Token(_))
}
