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

//! Fills new directories, which with `ahead yes` obtains write delegations, while other nodes use
//! the same names and so recall them.
//!
//! The next fsync decides how the changes of an `ahead` mount enter the history:
//!
//! | fsync | A change |
//! | --- | --- |
//! | succeeds, and no revocation was possible | took effect before it was acknowledged |
//! | succeeds after a silence of the node | took effect before the fsync returned |
//! | fails | is indeterminate; but a loss needs a restart or an unresponsive node |

use super::caller::{Caller, attr_of, setattr};
use super::files::Handle;
use super::history::now;
use super::names::{Area, mkdir};
use crate::check::directory::{DirOp, Name, RenameMode, TOP};
use crate::check::file::FileOp;
use crate::client::{Error, Result};
use crate::random::{below, chance, millis, range};
use crate::report::count;
use common::fs::{FsError, InodeNo};
use common::msg::FsOp;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread::sleep;
use std::time::Duration;

/// The least time from an early acknowledgement to a revocation: 2 s of silence on a fast clock,
/// less the lease of 1 s on a slow one.
const REVOCATION_MIN: Duration = Duration::from_millis(700);
/// raftd asks for a delegation after this many creations.
pub const WARM_UP: u64 = 8;
/// These touches of an unlinked file together outlast raftd's delay in releasing it.
const TOUCHES: u32 = 40;
const TOUCH_PAUSE: Duration = Duration::from_millis(4);
/// The names of a file before and after its rename.
const NEW: Name = Name(TOP, 'n');
const RENAMED: Name = Name(TOP, 'r');

/// A directory that one host fills with numbered files.
pub struct Filling {
    dir: Area,
    pub host: usize,
    /// The number of the file that is being created.
    newest: AtomicU64,
}

impl Filling {
    fn file(&self, number: u64) -> Area {
        let mut area = self.dir.clone();
        area.prefix = number.to_string();
        area
    }
}

impl Caller<'_> {
    /// Creates a directory, fills it and syncs it.  `may_have_lost` records that this host has
    /// had an occasion to lose changes; raftd may report that late, and repeatedly.
    pub fn fill(&mut self, parent: &Area, may_have_lost: &mut bool) -> Result {
        self.resolve(&parent.path, parent.ino)?;
        let host = self.client.host.clone();
        let name = self.workload.unique().to_string();
        let ino = attr_of(self.call(mkdir(parent.ino, name.clone().into()))?).ino;
        let filling = Arc::new(Filling {
            dir: Area::new(format!("{}/{name}", parent.path), ino),
            host: host.index,
            newest: AtomicU64::new(0),
        });
        self.workload.fillings.lock().unwrap().push(filling.clone());
        self.is_ahead = self.client.conf.ahead;
        let start = now();
        let raftd_starts = host.raftd_starts();
        let filled = self.create_files(&filling);
        let synced = self
            .client
            .wait(self.client.start(FsOp::Fsync { ino }))
            .map(drop);
        trace!(
            "{}: {}: fsync: {synced:?}",
            self.client.name, filling.dir.path
        );
        let was_silent = self.client.longest_silence(start.time) >= REVOCATION_MIN;
        if synced == Err(Error::Fs(FsError::Io)) {
            let is_explained = *may_have_lost
                || host.raftd_starts() != raftd_starts
                || self.client.is_unmounted()
                || self.workload.has_disk_faults.load(Ordering::Relaxed)
                || was_silent;
            if !is_explained {
                fail!(
                    "loss without a fault: {}: {}",
                    self.client.name,
                    filling.dir.path
                );
            }
            count("client: loss reported by fsync");
        }
        if self.is_ahead {
            *may_have_lost |= synced.is_err();
            self.apply_fsync_result(synced.is_ok(), was_silent);
        }
        filled.and(synced).map(|()| count("op: directory filled"))
    }

    fn apply_fsync_result(&mut self, is_synced: bool, was_silent: bool) {
        let synced = now();
        for (start, end) in self.history.intervals() {
            if !is_synced {
                *end = None;
            } else if was_silent && synced.time - start.time >= REVOCATION_MIN {
                *end = end.and(Some(synced));
            }
        }
    }

    fn create_files(&mut self, filling: &Filling) -> Result {
        // Long gaps keep the delegation until a fault comes; short ones leave more uncommitted.
        let last = WARM_UP + range(4..=16);
        let gap = millis(8, 450);
        let mut linked = Vec::<(Area, InodeNo)>::new();
        let mut orphan = None;
        let visit_at = range(WARM_UP + 2..=last);
        let touch_at = chance(0.5).then(|| range(WARM_UP + 2..=visit_at));
        for number in 0..=last {
            filling.newest.store(number, Ordering::Relaxed);
            if number == visit_at {
                self.workload.visits.burst();
            }
            let area = filling.file(number);
            let file = match self.create(&area, NEW) {
                Err(Error::Fs(FsError::Exists)) => continue,
                file => file?,
            };
            if number < WARM_UP {
                continue;
            }
            if touch_at == Some(number) {
                self.unlink_and_touch(&area, file)?;
                continue;
            }
            if chance(0.6) {
                self.change(&file, vec![FileOp::Append(self.draw_run(), None)], None)?;
            }
            if chance(0.2) {
                drop(self.execute(&area, DirOp::Rename(NEW, RENAMED, RenameMode::Replace))?);
            } else {
                linked.push((area, file.ino));
            }
            drop(file);
            sleep(gap);
            if !linked.is_empty() && chance(0.3) {
                let (area, ino) = linked.swap_remove(below(linked.len() as u64) as usize);
                self.execute(&area, DirOp::Unlink(NEW))?;
                orphan.get_or_insert(ino);
            }
            // As touch(1) that races with rm(1).  The inode is not open, so it is freed soon.
            orphan.take_if(|ino| self.call(setattr(*ino, None)).is_err());
        }
        Ok(())
    }

    /// Closes and unlinks a new file, and keeps touching it until it is freed.
    fn unlink_and_touch(&mut self, area: &Area, file: Handle) -> Result {
        let ino = file.ino;
        drop(file);
        self.execute(area, DirOp::Unlink(NEW))?;
        for _ in (0..TOUCHES).take_while(|_| self.call(setattr(ino, None)).is_ok()) {
            count("op: touch of an unlinked file");
            sleep(TOUCH_PAUSE);
        }
        Ok(())
    }

    /// Competes for the next name in another host's directory, or opens a recent file there.
    pub fn visit(&mut self, filling: &Filling) -> Result<Option<Handle>> {
        let newest = filling.newest.load(Ordering::Relaxed);
        if chance(0.5) {
            return self.create(&filling.file(newest + below(2)), NEW).map(Some);
        }
        let area = filling.file(newest.saturating_sub(below(3)));
        for name in [NEW, RENAMED] {
            if let Some(attr) = self.lookup(&area, name)? {
                let file = self.open(attr.ino)?;
                return self.read(&file).map(|()| Some(file));
            }
        }
        Ok(None)
    }

    pub fn read_filling(&mut self, filling: &Filling) -> Result {
        for number in 0..=filling.newest.load(Ordering::Relaxed) + 1 {
            let area = filling.file(number);
            if number < WARM_UP {
                self.lookup(&area, NEW)?;
            } else {
                self.read_entry(&area, NEW)?;
                self.read_entry(&area, RENAMED)?;
            }
        }
        Ok(())
    }
}
