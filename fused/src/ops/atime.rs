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

//! Access times work as with `relatime`: a read is reported to raftd only if, by the last known
//! attributes, it is the first since a change or for a day.

use super::State;
use common::conf::Mount;
use common::fs::InodeNo;

impl State {
    fn tracks_atime(&self, mount: &Mount) -> bool {
        !mount.noatime && !mount.read_only && self.quorum
    }

    /// Whether this read must be reported to raftd to update the access time.
    pub(super) fn take_atime_due(&mut self, mount: &Mount, ino: InodeNo) -> bool {
        self.tracks_atime(mount) && self.inodes.get(ino).is_some_and(|i| i.take_atime_due())
    }

    /// Whether an open with `flags` must drop the page cache, so that fused sees the next read and
    /// can update the access time.
    pub(super) fn must_see_reads(&mut self, mount: &Mount, ino: InodeNo, flags: i32) -> bool {
        let reads = flags & libc::O_ACCMODE != libc::O_WRONLY;
        reads && self.tracks_atime(mount) && self.inodes.get(ino).is_some_and(|i| i.is_atime_due())
    }
}
