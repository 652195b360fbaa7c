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

//! Operations that were acknowledged early and cannot be committed.
//!
//! The mounts stay.  The speculative state and the kernels' caches are dropped, and the loss is
//! reported four ways: each path in syslog, an alarm, EIO from the next fsync(2) on the mount, and
//! EIO from the next fsync(2), rename(2) or link(2) of each file concerned and of each directory
//! above it, in case another program has taken the first error.

use crate::env::task::block_in_place;
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::{Verdict, footprint, path};
use crate::meta::MetaResult;
use crate::mount::{Client, Mounts};
use crate::session::delegation::LossPath;
use crate::store::state_machine::Applied;
use common::fs::{FsError, InodeNo, ReqId};
use common::log::{Priority, logit};
use common::log_warnx;
use common::msg::RaftdToFused;
use std::collections::{BTreeMap, BTreeSet, HashSet};

pub const LOSS_REMEDY: &str =
    "see syslog and repeat the changes, then run dfsctl reload on that node";

#[derive(Default)]
pub(super) struct Losses {
    /// The places of lost operations that are not logged yet.
    unlogged: Vec<LossPath>,
    /// The inodes whose next fsync(2) fails.
    unsynced: HashSet<InodeNo>,
}

impl Mounts {
    /// If apply has rejected this node's acknowledged operations because their write delegation has
    /// ended, fails them, drops their predicted results, and logs them as lost.
    pub(super) fn check_loss(&self, applied: &Applied) {
        let is_lost = |verdict: &Verdict| *verdict == Verdict::DelegationLost;
        let lost = applied.verdicts.iter().position(is_lost);
        let Some((origin, at)) = applied.origin.zip(lost) else {
            return;
        };
        // Ignore a retransmitted entry whose loss has already been handled.
        let seq = origin.seq.saturating_add(at as u64);
        if self.proposer.is_oldest_speculative(origin.session, seq) {
            self.discard(applied.index);
            self.log_losses("lost");
        }
    }

    /// Before raftd exits: fails the operations that were acknowledged but are not known to be
    /// committed, and logs them as possibly lost.
    pub fn abandon(&self) {
        if self.proposer.has_speculative() {
            let applied = *self.applied.borrow();
            self.discard(applied + 1);
            self.log_losses("possibly lost");
        }
    }

    /// Fails with EIO all operations that were acknowledged before their commit, and pending ones
    /// that depend on them, so that no rename publishes an incomplete file.  Marks the affected
    /// inodes, and drops the predicted results and the kernels' caches as of log index `index`.
    ///
    /// If a changed file also has a name in another directory, apply and all local mutations wait
    /// for a scan of every name.  That is rare, because only new files are changed speculatively.
    fn discard(&self, index: u64) {
        let order = self.proposer.stop_speculation();
        let (lost, dirs) = self.proposer.speculative_targets(&order);
        let affected = self.with_ancestors(lost.inodes().chain(dirs));
        let depends = |op: &Op| self.depends_on_loss(op, &lost, &affected).unwrap_or(true);
        for done in self.proposer.take_speculative(&order, depends) {
            done(0, Err(FsError::Io));
        }
        self.ahead.losses.lock().unsynced.extend(affected);
        self.store.meta().drop_speculative(u64::MAX);
        self.invalidate(index);
    }

    /// After a restart: counts as lost the changes that the previous raftd had acknowledged but not
    /// committed, so that the next fsync(2) of their files and of the directories above them fails.
    pub(in crate::mount) fn inherit_losses(&self) {
        let journal = self.proposer.journal();
        let count = journal.fail_speculative();
        if count > 0 {
            log_warnx!("{count} acknowledged changes: not committed: lost with raftd");
        }
        let lost = journal.lost().flat_map(|loss| [loss.ino, Some(loss.dir)]);
        let affected = self.with_ancestors(lost.flatten());
        self.ahead.losses.lock().unsynced.extend(affected);
    }

    /// Whether the pending `op` must fail too: it uses an inode whose changes are `lost`, or it
    /// gives a new name to one that is `affected`, that is, has lost changes in or beneath it.
    fn depends_on_loss(
        &self,
        op: &Op,
        lost: &InodeSet,
        affected: &BTreeSet<InodeNo>,
    ) -> MetaResult<bool> {
        if InodeSet::touched_directly(&self.view(), op)?.intersects(lost) {
            return Ok(true);
        }
        let published = footprint::newly_named(&self.view(), op)?;
        Ok(published.iter().any(|ino| affected.contains(ino)))
    }

    /// `inodes` and all directories above them.  Uses the committed state, because the speculative
    /// one hides the renames and links of other nodes.
    fn with_ancestors(&self, inodes: impl Iterator<Item = InodeNo>) -> BTreeSet<InodeNo> {
        let inodes = inodes.collect();
        block_in_place(|| path::with_ancestors(self.store.meta(), &inodes))
    }

    /// Makes every mount drop everything that it has cached before log index `index`.
    pub(super) fn invalidate(&self, index: u64) {
        for client in self.kernel_clients() {
            client.push(&RaftdToFused::InvalAll { index });
            client.send_data_versions(index);
            client.control.flush();
        }
    }

    /// Logs the number and the paths of the new losses; `state` is "lost" or "possibly lost".
    fn log_losses(&self, state: &str) {
        let loss_paths = std::mem::take(&mut self.ahead.losses.lock().unlogged);
        let count = loss_paths.len();
        log_warnx!("{count} acknowledged changes: not committed: {state}");
        let mut paths: BTreeMap<InodeNo, BTreeSet<Vec<u8>>> = BTreeMap::new();
        for LossPath { base, path, .. } in loss_paths {
            paths.entry(base).or_default().insert(path);
        }
        for (base, paths) in paths {
            let found = block_in_place(|| path::of_directory(self.store.meta(), base));
            let base = match found {
                Some(_) if base == InodeNo::ROOT => String::new(),
                Some(path) => String::from_utf8_lossy(&path).into_owned(),
                None => format!("(directory {base})"),
            };
            for path in paths {
                let path = String::from_utf8_lossy(&path);
                logit(Priority::Err, format_args!("{base}{path}: change {state}"));
            }
        }
    }

    /// Fails with EIO, once, a rename or link of a file or directory that has lost acknowledged
    /// changes (`unsynced`), so that a program does not publish incomplete work.  Call it under the
    /// proposer's order lock, which excludes a concurrent loss.
    pub(in crate::mount) fn check_publishes(&self, op: &Op) -> Result<(), FsError> {
        if self.ahead.losses.lock().unsynced.is_empty() {
            return Ok(());
        }
        let published = footprint::newly_named(&self.view(), op).unwrap_or_default();
        let unsynced = &mut self.ahead.losses.lock().unsynced;
        match published.iter().filter(|ino| unsynced.remove(ino)).count() {
            0 => Ok(()),
            _ => Err(FsError::Io),
        }
    }

    /// The alarm text if acknowledged changes were lost since the alarm was last cleared.
    pub fn loss_alarm(&self) -> Option<String> {
        let count = self.proposer.journal().losses();
        (count > 0).then(|| format!("{count} acknowledged changes: lost: {LOSS_REMEDY}"))
    }

    /// Forgets the lost changes: clears the alarm, and the errors still due for the affected files.
    /// The next fsync(2) on their mount still fails.
    pub fn clear_loss_alarm(&self) {
        self.proposer.clear_losses();
        self.ahead.losses.lock().unsynced = HashSet::new();
    }
}

impl Client {
    /// Records that an acknowledged operation will never be committed, so that fsync(2) fails and
    /// `loss_path` is logged.  `file` is the inode that it created or changed, if any.
    pub(super) fn record_loss(&self, loss_path: LossPath, file: Option<InodeNo>) {
        self.fail_next_fsync();
        if let Some(ino) = file.filter(|ino| self.has_open(*ino)) {
            self.push(&RaftdToFused::Lost { ino });
        }
        let mut losses = self.mounts.ahead.losses.lock();
        losses.unsynced.extend(file);
        losses.unlogged.push(loss_path);
        let journal = self.mounts.proposer.journal();
        journal.set_losses(journal.losses() + 1);
    }

    /// Makes the next fsync(2) of any file on this mount fail, to report a lost change.
    fn fail_next_fsync(&self) {
        if let Some(key) = self.kind.key() {
            self.mounts.proposer.journal().add_unreported(key);
        }
    }

    /// Tells a new connection of the losses that an earlier one may not have reported.
    pub(in crate::mount) fn report_earlier_losses(&self) {
        if !self.conf.ahead {
            return;
        }
        if self.mounts.proposer.journal().losses() > 0 {
            self.fail_next_fsync();
        }
        let unsynced = self.mounts.ahead.losses.lock().unsynced.clone();
        for ino in unsynced.into_iter().filter(|ino| self.has_open(*ino)) {
            self.push(&RaftdToFused::Lost { ino });
        }
    }

    /// For fsync(2) of `ino`: fails with EIO if an acknowledged change to this inode, or any made
    /// through this mount, could not be committed.  Each loss is reported once.
    pub(super) fn take_loss(&self, id: ReqId, ino: InodeNo) -> Result<(), FsError> {
        let proposer = &self.mounts.proposer;
        let request = self.request_key(id);
        let of_mount = request.is_some_and(|request| proposer.report_loss(request));
        let of_inode = self.mounts.ahead.losses.lock().unsynced.remove(&ino);
        if of_mount || of_inode {
            Err(FsError::Io)
        } else {
            Ok(())
        }
    }
}
