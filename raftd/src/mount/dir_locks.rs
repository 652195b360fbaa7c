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

//! Asks the mounts for the locks on their directories, which Linux grants without a request
//! (fused/src/ops/locks/directories.rs).

use super::mapping_conflicts::POINT_MAX;
use super::{Client, Mounts};
use crate::env::clock::timeout;
use crate::peer::wire::MountDirLocks;
use crate::util::Mutex;
use common::ctl::audit::shorten;
use common::fs::InodeNo;
use common::lock::LockKind;
use common::msg::{DIR_LOCKS_MAX, RaftdToFused};
use futures_util::future::join_all;
use std::collections::BTreeMap;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;
use tokio::sync::oneshot;

/// The time that a fused gets to answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);
/// The most mounts with such locks that a node reports.
const MOUNTS_MAX: usize = 16;
/// A fused that has left this many queries unanswered is sent no more, lest they pile up.
const UNANSWERED_MAX: usize = 1024;

type Locks = Vec<(InodeNo, LockKind)>;

/// The unanswered queries to one fused, by their numbers.
#[derive(Default)]
pub(super) struct DirLockQueries(Mutex<BTreeMap<u64, oneshot::Sender<Locks>>>);

impl Mounts {
    /// The mounts that have locks on directories and answer in time.  A mount with `local lock yes`
    /// is left out, because its locks are meant to be local.
    pub async fn dir_locks(&self) -> Vec<MountDirLocks> {
        let mut clients = self.kernel_clients();
        clients.retain(|client| !client.conf.local_lock && client.conf.snapshots.is_none());
        let answers = join_all(clients.iter().map(|client| client.dir_locks())).await;
        let answers = answers.into_iter().flatten();
        answers
            .filter(|it| !it.locks.is_empty())
            .take(MOUNTS_MAX)
            .collect()
    }
}

impl Client {
    /// Asks this fused, and returns its locks with global inode numbers.  None if it is late.
    async fn dir_locks(&self) -> Option<MountDirLocks> {
        let number = self.mounts.next_query.fetch_add(1, Relaxed);
        let (sender, answer) = oneshot::channel();
        {
            let mut queries = self.dir_lock_queries.0.lock();
            (queries.len() < UNANSWERED_MAX).then(|| queries.insert(number, sender))?;
        }
        self.push(&RaftdToFused::ListDirLocks { number });
        let locks = timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()?;
        let to_global = |(ino, kind)| match ino {
            InodeNo::ROOT => Some((self.root()?, kind)),
            _ => Some((ino, kind)),
        };
        Some(MountDirLocks {
            point: shorten(&self.conf.point.to_string_lossy(), POINT_MAX),
            locks: locks
                .into_iter()
                .take(DIR_LOCKS_MAX)
                .filter_map(to_global)
                .collect(),
        })
    }

    /// Passes fused's answer to the query `number`.  Earlier ones that have timed out are forgotten.
    pub(super) fn on_dir_locks(&self, number: u64, locks: Locks) {
        let mut queries = self.dir_lock_queries.0.lock();
        if let Some(sender) = queries.remove(&number) {
            let _ = sender.send(locks);
        }
        queries.retain(|_, sender| !sender.is_closed());
    }
}
