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

//! The lookups with which Linux resolves a file handle: "." in an inode that it does not have, and
//! ".." to connect a directory to the tree.  Neither tells by which name the inode is known.

use super::errno::errno;
use super::lookup::EntryOut;
use super::request::attr_of;
use super::{Caller, Dentry, Ops, Reply};
use crate::util::lock;
use common::msg::FsOp;
use std::time::Duration;

impl Ops {
    /// Whether handles stay valid.  Those of a snapshot would later name a file of another.
    pub fn has_file_handles(&self) -> bool {
        self.mount.snapshots.is_none()
    }

    pub(super) fn lookup_by_handle(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let (parent, name) = (at.parent, at.name.to_vec());
        let op = FsOp::Lookup { parent, name };
        self.request(caller.cred, op, |ops, response| {
            let attr = match response.result {
                Ok(rep) => attr_of(rep),
                Err(e) => return reply(Err(errno(e))),
            };
            let mut state = lock(&ops.state);
            let out = state.attr_out_of_lookup(attr, response.index);
            ops.prune_if_needed(&mut state);
            drop(state);
            reply(Ok(EntryOut {
                attr: out.attr,
                attr_ttl: out.ttl,
                entry_ttl: Duration::ZERO,
            }));
        });
    }
}
