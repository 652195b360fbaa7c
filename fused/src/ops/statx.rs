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

//! STATX: a GETATTR with the birth time.  Linux sends it only if a program asks for that time.

use super::abandon::Outcome;
use super::errno::errno;
use super::request::unexpected_response;
use super::{AttrOut, Caller, Ops, Reply};
use common::fs::{FsError, InodeNo, Time};
use common::msg::{FsOp, FsRep};

impl Outcome for (AttrOut, Option<Time>) {
    fn discard(self, ops: &Ops) {
        self.0.discard(ops);
    }
}

impl Ops {
    pub fn statx(&self, caller: Caller, ino: InodeNo, reply: Reply<(AttrOut, Option<Time>)>) {
        // The root's attributes must be available without raftd.
        let is_root = ino == InodeNo::ROOT;
        let (deadline, op) = (self.fallback_deadline(is_root), FsOp::BirthTime { ino });
        self.request_until(deadline, caller.cred, op, move |ops, response| {
            let birth = match response.result {
                Ok(FsRep::BirthTime(birth)) => birth,
                Ok(_) => unexpected_response(),
                Err(e @ (FsError::TimedOut | FsError::NoQuorum)) if !is_root => {
                    return reply(Err(errno(e)));
                }
                // A snapshot has no birth times.  Any other error, GETATTR gets too.
                Err(_) => None,
            };
            let reply = move |out: Result<_, _>| reply(out.map(|out| (out, birth)));
            ops.getattr(caller, ino, Box::new(reply));
        });
    }
}
