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

//! Removes the leftovers of indirect writes (indirect/): data beyond the end of a file that no
//! entry has claimed, and unused copies.  A file's marker is removed last, so a sweep is repeated
//! after a crash.

use super::Store;
use crate::env::file::Durable;
use common::fs::InodeNo;
use common::{fatal, log_debug, log_warn};
use std::io;

impl Store {
    /// Removes the leftovers that the log no longer needs.  Blocks on the disk.
    pub fn sweep(&self) {
        let indirect = self.log.indirect();
        if let Err(e) = indirect.remove_copies() {
            log_warn!(e, "wal: cannot remove unused copies");
        }
        // Until replay or resync is complete, files may be ahead of their inodes.
        if self.is_resyncing() || self.committed() < self.known_committed() {
            return;
        }
        for ino in indirect.idle() {
            if let Err(e) = self.sweep_file(ino) {
                log_debug!("inode {ino}: sweep: {e}");
            }
        }
    }

    /// Durably truncates a backing file to its inode's size, or unlinks it if no inode uses it,
    /// then removes its marker.  Does nothing while the log needs data in it, or it has jobs.
    fn sweep_file(&self, ino: InodeNo) -> io::Result<()> {
        let Some(paused) = self.try_pause_file(ino)? else {
            return Ok(());
        };
        let guard = self.log.indirect().lock_file(ino);
        if !guard.begin_sweep() {
            return Ok(());
        }
        let changed = match paused.size {
            Some(size) => Some(self.data.trim(&guard, ino, size)?),
            None if self.data.is_dead(ino) => None,
            // A checkpoint may have taken it from that list, and not committed its removal yet.
            None if self.data.is_unlinking() => return Ok(()),
            None => Some(self.data.discard(&guard, ino)?),
        };
        drop((guard, paused));
        // This also syncs what a job has zeroed, which a replay would skip without the marker.
        if let Some(Err(e)) = changed.map(|changed| changed.persist_all()) {
            fatal!(e, "inode {ino}: fsync");
        }
        self.log.indirect().lock_file(ino).end_sweep()
    }
}
