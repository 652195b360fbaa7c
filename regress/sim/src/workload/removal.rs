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

//! Empties the file system at the end of a run, and writes to it again.

use super::Workload;
use super::caller::{Caller, attr_of, walk};
use super::files::Handle;
use super::history::now;
use super::names::create;
use super::space::LARGE_MIN;
use crate::client::{self, Error};
use crate::host::Host;
use crate::random::chance;
use common::fs::{Cookie, FsError, InodeNo};
use common::msg::{FsOp, FsRep};
use std::sync::Arc;

impl Workload {
    /// Removes all files and snapshots, in either order.
    pub fn remove_all(&self, host: &Arc<Host>) -> Result<(), String> {
        let removed = self.dfsctl(host, |caller| {
            if chance(0.5) {
                caller.empty_directory(InodeNo::ROOT)?;
            }
            self.drop_snapshots(host)?;
            caller.empty_directory(InodeNo::ROOT)
        });
        removed.map_err(|e| format!("host {}: {e:?}", host.index))
    }

    /// Writes a large file to the empty file system, and removes it.
    pub fn write_and_remove(&self, host: &Arc<Host>) -> Result<(), String> {
        let written = self.dfsctl(host, |caller| {
            let written = caller.write_large_file();
            caller.empty_directory(InodeNo::ROOT)?;
            written.map_err(|e| caller.refusal.take().map_or(e, Error::Fs))
        });
        written.map_err(|e| format!("host {}: {e:?}", host.index))
    }
}

impl Caller<'_> {
    fn write_large_file(&mut self) -> client::Result {
        let ino = attr_of(self.call(create(InodeNo::ROOT, "again".into()))?).ino;
        self.write_range(&Handle::new(&self.client, ino, now()), 0..LARGE_MIN)
    }

    fn empty_directory(&self, parent: InodeNo) -> client::Result {
        self.call(walk(parent, ""))?;
        loop {
            let list = FsOp::Readdir {
                ino: parent,
                after: Cookie(0),
                size: 4096,
                plus: false,
            };
            let FsRep::Dirents { mut entries, .. } = self.call(list)? else {
                fail!("protocol: reply without entries");
            };
            entries.retain(|entry| entry.name[0] != b'.');
            if entries.is_empty() {
                return Ok(());
            }
            let mut removals = Vec::new();
            for entry in entries {
                let name = entry.name;
                removals.push(match entry.kind {
                    libc::S_IFDIR => self
                        .empty_directory(entry.ino)
                        .map(|()| FsOp::Rmdir { parent, name })?,
                    _ => FsOp::Unlink { parent, name },
                });
            }
            // Removals that are sent together share their commits.
            for pending in Vec::from_iter(removals.into_iter().map(|op| self.client.start(op))) {
                match self.client.wait(pending) {
                    Err(Error::Fs(e @ (FsError::NoSpace | FsError::Quota))) => {
                        self.unexpected(e, &"removal")
                    }
                    reply => drop(reply?),
                }
            }
        }
    }
}
