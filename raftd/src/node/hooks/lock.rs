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

//! The cluster-wide lock of a hook that runs on one node only.

use super::Hook;
use crate::env::clock::tick;
use crate::env::task::spawn_blocking;
use crate::fs::lock::HOOK_OWNER;
use crate::node::Node;
use crate::session::commands;
use crate::session::locks::Requester;
use common::ctl::hook::HookState;
use common::fs::{FsError, InodeNo};
use common::hook::RaftdToHook;
use common::log_warnx;
use common::timing::lock_grace;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, oneshot};

/// How often the path of the lock is resolved, on a tick at which the node wakes anyway.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The command is killed this long before the lease ends, which can release the lock at once.
const KILL_MARGIN: Duration = Duration::from_millis(250);

/// A held or requested lock.  Dropping it releases the lock.
pub struct HookLock<'a> {
    node: &'a Arc<Node>,
    path: &'a Path,
    ino: InodeNo,
    /// Its ID in `Locks`.
    locker: u64,
    expired: Arc<Notify>,
    pub fence: u64,
}

impl<'a> HookLock<'a> {
    /// Waits until the file at `path` exists outside all services, and this node holds its lock.
    pub async fn acquire(node: &'a Arc<Node>, hook: &Hook, path: &'a Path) -> HookLock<'a> {
        // Until then the local state may lack the file.
        let _ = node.mounts.recovered.clone().wait_for(|is| *is).await;
        let _ = node.mounts.await_roots(&node.conf().mounts).await;
        loop {
            let found = resolve(node, path).await;
            if found != Err(FsError::NotFound) {
                hook.set_state(HookState::Standby);
                if let Ok(ino) = found
                    && let Some(lock) = HookLock::request(node, hook.pid, path, ino).await
                {
                    return lock;
                }
            } else if hook.set_state(HookState::NoLockFile) != HookState::NoLockFile {
                let name = &hook.rule.name;
                let path = path.display();
                log_warnx!(
                    "hook {name}: lock {path}: no such file: create it as root, with mode 0600"
                );
            }
            tick(POLL_INTERVAL).await;
        }
    }

    /// Waits for the lock of `ino`.  Fails without a quorum, or if the path loses that inode.
    async fn request(node: &'a Arc<Node>, pid: u32, path: &'a Path, ino: InodeNo) -> Option<Self> {
        let locks = &node.mounts.locks;
        let expired = Arc::new(Notify::new());
        let notify = expired.clone();
        let locker = locks.register_command(None, Box::new(move |_, _| notify.notify_one()));
        let mut lock = HookLock {
            node,
            path,
            ino,
            locker,
            expired,
            fence: 0,
        };
        let request = commands::request(HOOK_OWNER, pid);
        let (tx, granted) = oneshot::channel();
        let done = Box::new(move |_, result| {
            let _ = tx.send(result);
        });
        let caller = Requester::command(locker);
        // With `true` the request waits in the queue while another owner has the lock.
        locks.lock(caller, ino, request, true, done).await;
        lock.fence = tokio::select! {
            result = granted => result.ok()?.ok()?,
            () = lock.lost() => return None,
        };
        locks.record_command();
        Some(lock)
    }

    /// Whether the lease holds and the path still names the locked file.  If the file is replaced,
    /// another node can lock the new one.
    pub async fn is_valid(&self) -> bool {
        self.is_named().await && self.has_lease()
    }

    /// Whether the path of the lock still leads to the locked inode, and no service has claimed that.
    async fn is_named(&self) -> bool {
        resolve(self.node, self.path).await == Ok(self.ino)
    }

    fn has_lease(&self) -> bool {
        self.node.mounts.locks.lease.is_valid()
    }

    /// The message by which the hook process ends the command in time, even if raftd hangs.
    pub fn deadline(&self) -> RaftdToHook {
        let lease = &self.node.mounts.locks.lease;
        let until = Duration::from_millis(lease.until());
        RaftdToHook::Deadline {
            terminate_at: until.saturating_sub(lock_grace(lease.length())),
            kill_at: until.saturating_sub(KILL_MARGIN),
        }
    }

    /// Returns when the lock is lost.  The end of the lease is noticed even if the metadata stalls.
    pub async fn lost(&self) {
        let lease_ended = async {
            while self.has_lease() {
                tick(POLL_INTERVAL).await;
            }
        };
        let replaced = async {
            // An idle node applies nothing, and must not wake another thread for this.
            let mut applied = self.node.mounts.applied.clone();
            while self.is_named().await && applied.changed().await.is_ok() {
                tick(POLL_INTERVAL).await;
            }
        };
        tokio::select! {
            biased;
            () = self.expired.notified() => (),
            () = lease_ended => (),
            () = replaced => (),
        }
    }
}

/// Resolves `path` on another thread, because that can block on the metadata.  Fails with
/// `NotFound` if it leads to no file, and otherwise if the file must not be locked.
async fn resolve(node: &Arc<Node>, path: &Path) -> Result<InodeNo, FsError> {
    let node = node.clone();
    let path = path.to_owned();
    let found = spawn_blocking(move || {
        let ino = node.resolve(&path).or(Err(FsError::NotFound))?;
        node.check_not_in_volume(&path).map(|()| ino)
    });
    found.await.or(Err(FsError::NotFound))?
}

impl Drop for HookLock<'_> {
    /// Withdraws the request if the lock was never granted (`fence` is 0).  Otherwise releases the
    /// lock, but only after the command's changes, including those in its memory mappings.
    fn drop(&mut self) {
        let locks = &self.node.mounts.locks;
        if self.fence == 0 {
            locks.unregister(self.locker);
        } else {
            locks.end_command(self.locker, true);
        }
    }
}
