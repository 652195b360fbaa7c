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

//! The replies to READDIR and READDIRPLUS.

use super::Device;
use crate::kernel::convert::{add_dirents, callback, errno, file_type};
use crate::kernel::raw::send_partial_end;
use crate::kernel::serial::Serial;
use crate::ops::Reply;
use crate::ops::names::{DirentOut, ReaddirOut};
use common::histogram::RequestClass as Class;
use fuser::{INodeNo, ReplyDirectory, ReplyDirectoryPlus, Request};
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

impl Device {
    /// Returns the callback that answers a READDIR with as many entries as fit in the kernel's
    /// buffer.
    pub(super) fn readdir_reply(
        &self,
        req: &Request,
        ino: INodeNo,
        reply: ReplyDirectory,
    ) -> Reply<ReaddirOut> {
        let unique = req.request_id().0;
        let raw = self.raw.clone();
        let send = move |mut reply: ReplyDirectory, listing: ReaddirOut| {
            if listing.partial_end {
                return send_partial_end(reply, &raw, unique);
            }
            for DirentOut { dirent, .. } in listing.entries {
                let number = INodeNo(dirent.ino.0);
                let kind = file_type(dirent.kind);
                if reply.add(number, dirent.next.0, kind, OsStr::from_bytes(&dirent.name)) {
                    break;
                }
            }
            reply.ok();
        };
        let tag = self.tag(req, ino, Class::Readdir);
        callback(tag, reply, ReplyDirectory::error, send)
    }

    /// Returns the callback that answers a READDIRPLUS with as many entries as fit.  `Ops` has
    /// counted a lookup for each entry with attributes; that is undone for those that do not fit.
    pub(super) fn readdirplus_reply(
        &self,
        req: &Request,
        ino: INodeNo,
        reply: ReplyDirectoryPlus,
    ) -> Reply<ReaddirOut> {
        let unique = req.request_id().0;
        let raw = self.raw.clone();
        let ops = self.ops.clone();
        let reply = Serial::new(self.tag(req, ino, Class::Readdir), reply);
        Box::new(move |result: Result<ReaddirOut, _>| match result {
            Ok(listing) if listing.partial_end => {
                reply.send(|reply| send_partial_end(reply, &raw, unique))
            }
            Ok(ReaddirOut { entries, .. }) => {
                let mut sent = 0;
                reply.send(|mut reply| {
                    sent = add_dirents(&mut reply, &entries);
                    reply.ok();
                });
                let unsent = entries.iter().skip(sent).map(|listed| &listed.dirent);
                for dirent in unsent.filter(|dirent| dirent.attr.is_some()) {
                    ops.forget(dirent.ino, 1);
                }
            }
            Err(e) => reply.send(|reply| reply.error(errno(e))),
        })
    }
}
