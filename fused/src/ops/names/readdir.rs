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

//! OPENDIR, READDIR, READDIRPLUS and RELEASEDIR.

use super::lookup::is_dot;
use crate::ops::errno::errno;
use crate::ops::request::unexpected_response;
use crate::ops::{AsOf, Caller, Dentry, FilePos, Ops, Reply, Ticket};
use crate::state::access::READ;
use crate::state::ttl::Ttl;
use crate::util::lock;
use common::fs::{Cookie, Cred, Dirent, Fh, InodeNo};
use common::msg::{FsOp, FsRep, Kernel};

/// The size of an entry without its name, in READDIR and in READDIRPLUS.
const DIRENT_SIZE: usize = 24;
const DIRENTPLUS_SIZE: usize = 152;

/// A directory entry for the kernel.  One with attributes counts as a lookup.
pub struct DirentOut {
    pub dirent: Dirent,
    /// For both the name and the attributes.
    pub ttl: Ttl,
}

/// The reply to READDIR.  It has no entries at the end of the stream.
pub struct ReaddirOut {
    pub entries: Vec<DirentOut>,
    /// The stream ends here, but the kernel must not cache the listing as complete.
    pub partial_end: bool,
}

impl Ops {
    /// Opens a directory, after a read barrier if it may be changing.  Replies with the handle and
    /// whether the kernel may cache the listing: remote changes invalidate it, and the kernel sees
    /// local ones itself.
    pub fn opendir(&self, caller: Caller, ino: InodeNo, reply: Reply<(Fh, bool)>) {
        self.unless_revoked(caller, (ino, READ), reply, move |ops, reply| {
            ops.after_barrier(caller.cred, ino, move |ops, passed| match passed {
                Ok(()) => ops.open_stream(ino, reply),
                Err(e) => reply(Err(e)),
            })
        });
    }

    /// Continues `opendir` once the queued invalidations of the inode have reached the kernel.
    /// Dropping a cached listing needs the directory's lock, so new streams bypass it meanwhile.
    fn open_stream(&self, ino: InodeNo, reply: Reply<(Fh, bool)>) {
        let cacheable = lock(&self.state).kernel_caches_listing(ino);
        let cacheable = cacheable && !self.invalidations.has_entry_in(ino);
        self.after_inode_notified(ino, Ticket::until(self.deadline()), move |ops, done| {
            reply(done.map(|()| (lock(&ops.state).names.dir_streams.open(ino), cacheable)));
        });
    }

    /// Saves `fh` for a successor.  Call this before the kernel gets it in the reply to request
    /// `opener`.
    pub fn publish_dir_handle(&self, ino: InodeNo, fh: Fh, opener: u64) {
        lock(&self.state).names.dir_streams.publish(ino, fh, opener);
    }

    pub fn releasedir(&self, ino: InodeNo, fh: Fh) {
        lock(&self.state).names.dir_streams.close(ino, fh);
    }

    /// Lists up to `size` bytes of entries that follow `at`, with attributes if `plus` is set.
    /// Names created after the stream began are left out (names/dir_streams.rs).
    pub fn readdir(
        &self,
        cred: Cred,
        at: FilePos,
        size: u32,
        plus: bool,
        reply: Reply<ReaddirOut>,
    ) {
        let ino = at.ino;
        let fh = at.fh;
        let after = Cookie(at.offset);
        let mut state = lock(&self.state);
        if state.kernel == Kernel::Linux {
            state.inodes.get_or_new(ino).listed = true;
        }
        let accessed = state.take_atime_due(&self.mount, ino);
        drop(state);
        if accessed {
            self.send_oneway(FsOp::Accessed { ino });
        }
        let op = FsOp::Readdir {
            ino,
            after,
            size,
            plus,
        };
        self.request(cred, op, move |ops, response| match response.result {
            Ok(FsRep::Dirents { mut entries, last }) => {
                let mut state = lock(&ops.state);
                let end = state.names.dir_streams.end(ino, fh, after, last);
                entries.retain(|dirent| dirent.next <= end);
                let at_cached_end = entries.is_empty() && state.kernel_caches_listing(ino);
                let partial_end = at_cached_end && !state.names.dir_streams.may_cache(ino, last);
                drop(state);
                let index = response.index;
                let cache = response.cache;
                let as_of = AsOf { index, cache };
                let entries = ops.prepare_dirents(ino, entries, size as usize, plus, as_of);
                reply(Ok(ReaddirOut {
                    entries,
                    partial_end,
                }));
            }
            Ok(_) => unexpected_response(),
            Err(e) => reply(Err(errno(e))),
        });
    }

    /// Prepares as many `entries` as fit in `size` bytes, and counts those with attributes as
    /// lookups.  OpenBSD adds a NUL to each name, and leaks the reply if they then do not fit.
    fn prepare_dirents(
        &self,
        dir: InodeNo,
        entries: Vec<Dirent>,
        size: usize,
        plus: bool,
        as_of: AsOf,
    ) -> Vec<DirentOut> {
        let header_size = if plus { DIRENTPLUS_SIZE } else { DIRENT_SIZE };
        let mut left = size;
        let mut state = lock(&self.state);
        let header_size = header_size + usize::from(state.kernel == Kernel::OpenBsd);
        let mut listed = Vec::with_capacity(entries.len());
        for mut dirent in entries {
            let cost = (header_size + dirent.name.len()).next_multiple_of(8);
            if cost > left {
                break;
            }
            left -= cost;
            let mut ttl = Ttl::ZERO;
            // The kernel counts no lookup for "." and "..".
            let at = Dentry::new(dir, &dirent.name);
            let attr = dirent.attr.take().filter(|_| plus && !is_dot(at.name));
            if let Some(mut attr) = attr.filter(|attr| state.may_list_attr(at, attr)) {
                let out = state.prepare_lookup_attr(*attr, as_of);
                ttl = self
                    .note_name_sent(&mut state, at, &out.attr, as_of)
                    .min(out.ttl);
                *attr = out.attr;
                dirent.attr = Some(attr);
            }
            listed.push(DirentOut { dirent, ttl });
        }
        self.prune_if_needed(&mut state);
        listed
    }
}
