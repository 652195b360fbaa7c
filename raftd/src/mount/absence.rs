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

//! This node's side of an absence (fs/absence.rs, space/absent.rs): it reports its stop and its
//! return, gives up orphans while it is stalled, and opens no file that is not kept for it.

use super::{Client, FsResult, Mounts};
use crate::env::clock::{Instant, timeout, timeout_at};
use crate::fs::op::Op;
use crate::fs::{absence, inode, orphan};
use crate::raft::proposer::NO_DEADLINE;
use crate::util::Mutex;
use common::fs::{FsError, InodeNo};
use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::Notify;

/// How long a stop waits for the commit of its absence.
const STOP_TIMEOUT: Duration = Duration::from_secs(1);
/// If a `dirty` mount is added during an absence, its readers wait at most this long for the end.
const DIRTY_TIMEOUT: Duration = Duration::from_secs(1);
/// Most orphans that are given up and not yet freed here.
const GIVEN_UP_MAX: usize = 1 << 20;

#[derive(Default)]
pub(super) struct Absence {
    /// This node has applied the start of its absence, or may need an exemption.
    pub must_report: Notify,
    /// The orphans that the leader may release in this node's name.  Here they may still be linked.
    pub given_up: Mutex<HashSet<InodeNo>>,
    /// This node stops and keeps no unlinked file, so no dfsctl may have a file open.
    pub is_stopping: AtomicBool,
}

impl Mounts {
    /// Task: tells the log that this node is back whenever its session was recorded as absent.
    /// With a `dirty` mount, which opens files without waiting for that, it asks never to count as
    /// absent.
    pub(super) async fn report_presence(self: Arc<Self>) {
        loop {
            self.absence.must_report.notified().await;
            self.wait_session().await;
            let op = if self.all().iter().any(|client| client.conf.dirty) {
                Op::AlwaysPresent
            } else {
                Op::Present
            };
            let _ = self.proposer.commit(op, NO_DEADLINE).await;
        }
    }

    /// When raftd stops: disconnects each dfsctl, and records this node's session as absent, so
    /// that no unlinked file is kept for it.  Does nothing without a quorum, or if a mount outlasts
    /// raftd, as in dfsctl restart.
    pub async fn report_stop(&self) {
        let may_release = self.live.lock().is_empty() && *self.quorum.borrow();
        if let Some(session) = self.proposer.session().filter(|_| may_release) {
            self.absence.is_stopping.store(true, Ordering::SeqCst);
            for client in self.all().iter().filter(|client| client.kind.is_dfsctl()) {
                client.interrupt_dfsctl();
            }
            let commit = self.proposer.commit(Op::Absent { session }, STOP_TIMEOUT);
            // Best effort: after a failure, the files are only freed later.
            let _ = timeout(STOP_TIMEOUT, commit).await;
        }
    }

    /// Lets the leader free unlinked files although this node has not applied up to log `index`.
    /// Returns those `orphans` that no mount here uses; from then on, opening them fails.
    pub fn give_up_orphans(&self, index: u64, mut orphans: Vec<InodeNo>) -> Vec<InodeNo> {
        let clients = self.all();
        let applied = *self.applied.borrow();
        // A `dirty` mount goes on opening the files of its stale state.
        if !self.knows_open_files() || clients.iter().any(|client| client.conf.dirty) {
            return Vec::new();
        }
        // A file is open from its creation, which this node may not have applied yet.
        let is_creating = clients.iter().any(|client| client.is_creating());
        // It may be a new file that will get a name.  Only regular files need an OPEN to be in use.
        let must_keep = |ino| {
            let is_known = || clients.iter().any(|client| client.known.lock().has(ino));
            let attr = inode::getattr(&self.view(), ino);
            attr.map_or(is_creating, |attr| {
                attr.nlink == 0 || (!attr.is_file() && is_known())
            })
        };
        orphans.truncate(orphan::BATCH_MAX);
        orphans.retain(|ino| !must_keep(*ino));
        // An open counts its handle before it takes this lock.
        let mut given_up = self.absence.given_up.lock();
        orphans.retain(|ino| !self.has_open(*ino));
        // During the search a mount may have been detached, or this node may have caught up.
        let is_valid = self.knows_open_files()
            && *self.applied.borrow() < index
            && (!is_creating || self.store.visible_index() == applied);
        if !is_valid || given_up.len() + orphans.len() > GIVEN_UP_MAX {
            return Vec::new();
        }
        given_up.extend(&orphans);
        orphans
    }
}

impl Client {
    /// Before an open: waits while this node's session is recorded as absent for `ino`, because the
    /// file would then be freed at its removal even if it is open here.  A read-only open on a
    /// `dirty` mount waits only briefly, and never fails.
    pub(super) async fn wait_present(
        &self,
        ino: InodeNo,
        write: bool,
        deadline: Instant,
    ) -> FsResult<()> {
        let mounts = &self.mounts;
        let covers = |session| absence::covers(&mounts.view(), session, ino).is_ok_and(|is| is);
        let is_covered = || mounts.proposer.session().is_some_and(covers);
        if !is_covered() {
            return Ok(());
        }
        let mut applied = mounts.applied.clone();
        let ended = async { while is_covered() && applied.changed().await.is_ok() {} };
        if write || !self.conf.dirty {
            return timeout_at(deadline, ended).await.or(Err(FsError::TimedOut));
        }
        if *mounts.quorum.borrow() {
            let _ = timeout(DIRTY_TIMEOUT, ended).await;
        }
        Ok(())
    }

    /// Whether `ino` may be freed although the caller has just registered a handle on it: this node
    /// has let the leader free it, or it has no name (`is_linked` is false) and is not kept for
    /// this node's session.
    pub(super) fn is_forfeited(&self, ino: InodeNo, is_linked: bool) -> bool {
        let mounts = &self.mounts;
        let is_given_up = mounts.absence.given_up.lock().contains(&ino);
        if is_linked {
            return is_given_up;
        }
        let holders = orphan::holders(&mounts.view(), ino).ok().flatten();
        let holders = holders.zip(mounts.proposer.session());
        is_given_up || holders.is_some_and(|(holders, own)| !holders.contains(&own))
    }
}
