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

//! TMPFILE: creates and opens a file without a name.  LINK can give it one.

use super::lookup::EntryOut;
use super::open::OpenOut;
use super::request::attr_of;
use super::{Caller, Ops, Reply};
use crate::util::lock;
use common::fs::InodeNo;
use common::msg::FsOp;
use std::time::{Duration, Instant};

impl Ops {
    pub fn tmpfile(
        &self,
        caller: Caller,
        parent: InodeNo,
        (mode, umask): (u32, u32),
        flags: i32,
        reply: Reply<(EntryOut, OpenOut)>,
    ) {
        let op = FsOp::Tmpfile {
            parent,
            mode,
            umask,
        };
        self.send_create(caller, parent, op, move |ops, response| {
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(e) => return reply(Err(ops.errno_for_dirs(caller.pid, &[parent], e))),
            };
            let (ino, mut state) = (attr.ino, lock(&ops.state));
            state.end_retry(caller.pid);
            let out = state.attr_out_of_lookup(attr, response.index);
            if let Some(cache) = state.inodes.kernel_cache(ino) {
                cache.created(Instant::now());
            }
            state.may_keep_cache(&out.attr);
            let opened = state.open_handle(ino, flags);
            drop(state);
            let entry = EntryOut {
                attr: out.attr,
                attr_ttl: out.ttl,
                entry_ttl: Duration::ZERO,
            };
            reply(Ok((entry, opened)));
        });
    }
}
