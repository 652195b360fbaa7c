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

//! Restores files as dfsctl does, by adopting their data from a snapshot, and then changes them.
//! The files are in the root directory, whose names no checker follows.

use super::caller::{Caller, attr_of};
use super::files::{Handle, object};
use super::history::now;
use crate::check::file::{File, FileOp};
use crate::client::{Error, Result};
use crate::random::{chance, pick};
use crate::report::count;
use common::fs::{BLOCK, FsError, InodeNo};
use common::msg::{FsOp, FsRep};
use common::snapshot::{BackupOp, DataOwner, OpenSnapshot, split_ino};

impl Caller<'_> {
    /// Restores a file from one of these snapshots, or one that it empties under its own.
    pub(super) fn restore(&mut self, names: &[String]) -> Result {
        let (snapshot, contents) = if names.is_empty() || chance(0.5) {
            let file = self.replace("emptied")?;
            self.change(&file, vec![FileOp::Write(self.draw_run(), BLOCK)], None)?;
            let opened = self.open_snapshot(OpenSnapshot::Temporary)?;
            self.change(&file, vec![FileOp::Truncate(0)], None)?;
            self.change_data(&file)?;
            opened
        } else {
            self.open_snapshot(OpenSnapshot::Existing(pick(names).clone()))?
        };
        for (attr, data) in contents
            .values()
            .filter(|(attr, _)| attr.is_file() && attr.blocks > 0)
        {
            let owner = self.call(FsOp::Backup(BackupOp::DataOwner { ino: attr.ino }))?;
            if owner == FsRep::DataOwner(Some(DataOwner::Snapshots)) {
                let file = self.replace("restored")?;
                self.adopt(&file, (snapshot.index, split_ino(attr.ino).1), data)?;
                self.change_data(&file)?;
                self.read(&file)?;
                return self
                    .open_snapshot(OpenSnapshot::Existing(snapshot.name))
                    .map(drop);
            }
        }
        Ok(())
    }

    /// Creates and opens a file, in place of any that has this name.
    fn replace(&self, name: &str) -> Result<Handle> {
        let parent = InodeNo::ROOT;
        let name = Vec::from(name);
        _ = self.call(FsOp::Unlink {
            parent,
            name: name.clone(),
        });
        let start = now();
        let created = self.call(FsOp::Create {
            parent,
            name,
            mode: 0o644,
            umask: 0,
            excl: true,
        })?;
        Ok(Handle::new(&self.client, attr_of(created).ino, start))
    }

    fn adopt(&mut self, file: &Handle, (snapshot, source): (u64, InodeNo), data: &File) -> Result {
        let start = now();
        let ino = file.ino;
        let op = FsOp::Adopt {
            ino,
            snapshot,
            source,
        };
        let result = self.call(op.clone());
        match result {
            // Another restore was faster, or the pin has ended with its session.
            Err(Error::NotExecuted | Error::Fs(FsError::Busy | FsError::Stale)) => {}
            Err(Error::Fs(e)) => self.unexpected(e, &op),
            _ => {
                let event = self.event(start, result.is_ok(), FileOp::Adopt(data.clone()));
                self.history.files.push(object(ino), event);
            }
        }
        result.map(|_| count("op: restore"))
    }
}
