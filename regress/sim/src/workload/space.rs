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

//! Fills small disks, and goes on working at their limit.
//!
//! Each round repeats one kind of change on many files, as a program would.  The data of the files
//! enters the history; their names do not.

use super::caller::{Caller, attr_of, walk};
use super::files::{Handle, object};
use super::history::now;
use super::names::create;
use crate::check::file::{FileOp, Run};
use crate::client::{Error, Result};
use crate::host::WRITE_MAX;
use crate::random::{below, chance, log_uniform, pick, range, shuffle};
use crate::report::count;
use common::fs::{BLOCK, Fallocate, FallocateMode, FsError, INLINE_MAX, InodeNo, KillPriv};
use common::msg::{FsOp, FsRep};
use raftd::env::tuning::scaled;
use std::collections::BTreeSet;
use std::ops::Range;
use std::sync::MutexGuard;

/// A file of this size has a checksum file.
pub const LARGE_MIN: u64 = 16 * BLOCK + 1;
/// The rounds of a seed end after this many steps, each about one commit.  This limits their cost.
const STEPS_MAX: u64 = 500;
/// The most writes that are sent together.
const WINDOW: usize = 4;

#[derive(Default)]
pub struct SpaceFiles {
    /// The names that probably exist.
    names: BTreeSet<String>,
    steps: u64,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Round {
    Create,
    /// Writes a new file, and renames it over the old one.
    Replace,
    Grow,
    Preallocate,
    Overwrite,
    /// Overwrites one file again and again, which fills only the log.
    Rewrite,
    Truncate,
    Remove,
}

/// A snapshot copies a whole file in one entry, which must stay well within raftd's reserve.
fn size_max() -> u64 {
    scaled(32 << 20)
}

impl Caller<'_> {
    fn space_files(&self) -> MutexGuard<'_, SpaceFiles> {
        self.workload.space_files.lock().unwrap()
    }

    fn shuffled_names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(self.space_files().names.iter().cloned());
        shuffle(&mut names);
        names
    }

    fn may_continue(&self) -> bool {
        self.space_files().steps < STEPS_MAX && !self.workload.is_stopped()
    }

    /// Runs a random round, until its first error.
    pub(super) fn use_space(&mut self) -> Result {
        use Round::*;
        let Some(dir) = self
            .workload
            .layout()
            .space
            .as_ref()
            .filter(|_| self.may_continue())
        else {
            return Ok(());
        };
        self.resolve(&dir.path, dir.ino)?;
        let mut names = self.shuffled_names();
        let round = if names.len() < 4 || chance(0.25) {
            Create
        } else {
            *pick(&[
                Replace,
                Replace,
                Grow,
                Preallocate,
                Overwrite,
                Rewrite,
                Truncate,
                Remove,
            ])
        };
        if chance(if matches!(round, Overwrite | Truncate) {
            0.6
        } else {
            0.1
        }) {
            _ = self.workload.take_or_drop_snapshot(&self.client.host);
        }
        let sizes = match below(8) {
            0 => 0..=0,
            1..=3 if round != Rewrite => INLINE_MAX as u64..=2 * BLOCK,
            _ => LARGE_MIN..=size_max(),
        };
        match round {
            Create => names = Vec::from_iter((0..range(5..=40)).map(|_| self.new_name())),
            Rewrite => names = vec![names[0].clone(); range(5..=25) as usize],
            Remove => names.truncate(log_uniform(1, names.len() as u64) as usize),
            _ => names.truncate(range(5..=40) as usize),
        }
        trace!(
            "space: {}: {round:?}, {} files of {sizes:?}",
            self.client.name,
            names.len()
        );
        let result = names.iter().try_for_each(|name| {
            if self.may_continue() {
                self.step(round, dir.ino, name, range(sizes.clone()))
            } else {
                Ok(())
            }
        });
        self.count_refusal().and(result)
    }

    fn step(&mut self, round: Round, dir: InodeNo, name: &str, size: u64) -> Result {
        self.space_files().steps += 1;
        match round {
            Round::Create => return self.create_with_size(dir, name, size),
            Round::Replace => return self.replace_by_rename(dir, name, size),
            Round::Remove => return self.remove(dir, name),
            _ => {}
        }
        let attr = attr_of(self.call(walk(dir, name))?);
        if self
            .workload
            .history()
            .files
            .is_saturated(&object(attr.ino))
        {
            return self.remove(dir, name);
        }
        let file = self.open(attr.ino)?;
        let within = below(attr.size);
        match round {
            Round::Grow => self.write_range(&file, attr.size..size_max().min(attr.size + size)),
            Round::Overwrite => self.write_range(&file, within..attr.size.min(within + BLOCK)),
            Round::Rewrite => self.write_range(&file, 0..attr.size.max(size / 2)),
            Round::Truncate => self.change(&file, vec![FileOp::Truncate(within.min(size))], None),
            _ => {
                let what = Fallocate {
                    how: FallocateMode::Reserve,
                    offset: 0,
                    len: size.max(1),
                    keep_size: true,
                    kill_priv: KillPriv::No,
                };
                self.call(FsOp::Fallocate {
                    ino: file.ino,
                    what,
                })
                .map(|_| count("op: preallocate"))
            }
        }
    }

    fn new_name(&self) -> String {
        self.workload.unique().to_string()
    }

    fn create_with_size(&mut self, dir: InodeNo, name: &str, size: u64) -> Result {
        let start = now();
        let created = self.call(create(dir, name.into()))?;
        self.space_files().names.insert(name.into());
        self.write_range(
            &Handle::new(&self.client, attr_of(created).ino, start),
            0..size,
        )
    }

    /// If the new file does not fit, removes both, which makes room for the next.
    fn replace_by_rename(&mut self, parent: InodeNo, name: &str, size: u64) -> Result {
        let temporary = self.new_name();
        let rename = FsOp::Rename {
            parent,
            name: temporary.clone().into(),
            new_parent: parent,
            new_name: name.into(),
            no_replace: false,
            exchange: false,
            whiteout: false,
        };
        self.space_files().steps += 1;
        let created = self.create_with_size(parent, &temporary, size);
        self.space_files().names.remove(&temporary);
        match created.and_then(|()| self.call(rename)) {
            Err(_) if self.refusal.get().is_some() => {
                self.count_refusal()?;
                _ = self.remove(parent, &temporary);
                self.remove(parent, name)
            }
            result => result.map(|_| count("op: replace by rename")),
        }
    }

    fn remove(&self, parent: InodeNo, name: &str) -> Result {
        self.space_files().names.remove(name);
        let name = name.into();
        self.call(FsOp::Unlink { parent, name }).map(drop)
    }

    pub(super) fn write_range(&mut self, file: &Handle, bytes: Range<u64>) -> Result {
        let byte = self.draw_run().byte;
        let end = bytes.end;
        let writes = Vec::from_iter(bytes.step_by(WRITE_MAX).map(|at| {
            let len = (end - at).min(WRITE_MAX as u64);
            FileOp::Write(Run { byte, len }, at)
        }));
        writes.chunks(WINDOW).try_for_each(|writes| {
            self.space_files().steps += 1;
            self.change(file, writes.to_vec(), Some(FsOp::Close { ino: file.ino }))
        })
    }

    /// Counts the last refusal under its cause, as df(1) shows it afterwards.
    fn count_refusal(&self) -> Result {
        let Some(error) = self.refusal.take() else {
            return Ok(());
        };
        let FsRep::Statfs(df) = self.call(FsOp::Statfs)? else {
            fail!("protocol: reply without free space");
        };
        trace!("space: {}: {error}: {df:?}", self.client.name);
        // Without free bytes, the database has no room for inodes either.
        count(match (error, df.bytes_available, df.inodes_available) {
            (FsError::Quota, ..) => "space: EDQUOT",
            (_, bytes, 0..=2) if bytes >= size_max() => "space: ENOSPC for inodes",
            (_, bytes, _) if bytes < size_max() => "space: ENOSPC for bytes",
            _ => "space: ENOSPC that df does not show",
        });
        Ok(())
    }

    /// Reads a sample of the files.
    pub(super) fn read_space_files(&mut self) -> Result {
        let Some(dir) = &self.workload.layout().space else {
            return Ok(());
        };
        for name in self.shuffled_names().iter().take(10) {
            match self.call(walk(dir.ino, name)) {
                Err(Error::Fs(FsError::NotFound)) => {}
                found => self.read(&self.open(attr_of(found?).ino)?)?,
            }
        }
        Ok(())
    }
}
