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

//! Pauses the queue of one backing file, where the file, its checksums and its size agree.

use super::Store;
use super::queue::Pause;
use crate::env::clock::{Instant, timeout_at};
use crate::fs::file;
use common::fs::InodeNo;
use futures_util::FutureExt;
use std::io;

/// A backing file that has exactly the changes that were applied before the pause was requested.
/// Apply continues, so the metadata may be newer.  A task must not hold two of these.
pub struct PausedFile<'a> {
    pub file: InodeNo,
    /// None if nothing uses the file.
    pub size: Option<u64>,
    /// The data version of its contents.
    pub version: u64,
    pause: Pause<'a>,
}

impl Store {
    /// Waits for the jobs that are queued for `file`, and holds back later ones.
    pub async fn pause_file(&self, file: InodeNo, until: Instant) -> io::Result<PausedFile<'_>> {
        let mut paused = self.request_pause(file)?;
        match timeout_at(until, paused.pause.reached()).await {
            Ok(()) => Ok(paused),
            Err(_) => {
                let text = format!("inode {file}: waiting for the disk");
                Err(io::Error::new(io::ErrorKind::TimedOut, text))
            }
        }
    }

    /// Like `pause_file`, but None instead of a wait.
    pub(super) fn try_pause_file(&self, file: InodeNo) -> io::Result<Option<PausedFile<'_>>> {
        let mut paused = self.request_pause(file)?;
        Ok(paused.pause.reached().now_or_never().map(|()| paused))
    }

    /// Queues a pause behind the pending changes of `file`, and notes the size that the file has
    /// after them.  The caller must wait until the pause is reached.
    fn request_pause(&self, file: InodeNo) -> io::Result<PausedFile<'_>> {
        // Apply queues its jobs under this lock.
        let v = self.meta.read();
        let inode = file::get(&v, file).map_err(io::Error::other)?;
        Ok(PausedFile {
            file,
            size: inode.as_ref().map(|inode| inode.size()),
            version: inode.map_or(0, |inode| inode.data_version),
            pause: self.queues.pause(file),
        })
    }
}
