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

//! The kernel mounts that are alive, and their successive connections.
//!
//! A mount outlives raftd and fused.  While it has no connection, it keeps its locks, and this node
//! releases no unlinked file, since any may be open.  That lasts until the parent reports
//! that the mount is gone.

use super::{Client, Mounts};
use crate::env::clock::sleep;
use crate::env::task::spawn;
use common::conf::MountId;
use common::msg::MountKey;
use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often `await_finished` checks whether the parent has reported the end of a mount.
const POLL: Duration = Duration::from_millis(5);

/// Each live mount with its latest client.
pub(super) type LiveMounts = HashMap<MountKey, Option<Arc<Client>>>;

impl Mounts {
    /// Replaces the list of kernel mounts with the one from the parent process.  A new mount is
    /// registered for locks; one that is gone loses its locks once its last mutations are proposed.
    pub fn set_live(self: &Arc<Self>, keys: &[MountKey]) {
        let mut live = self.live.lock();
        let gone: Vec<_> = live.extract_if(|key, _| !keys.contains(key)).collect();
        for key in keys {
            live.entry(*key).or_insert_with(|| {
                self.locks.register_as(key.0, None, Box::new(|_, _| ()));
                None
            });
        }
        // `await_finished` must find each connection in one of the two lists.
        let clients = gone.iter().filter_map(|(_, client)| client.as_ref());
        let mut ending = self.ending.lock();
        ending.retain(|finished| !*finished.borrow());
        ending.extend(clients.map(|client| client.finished.subscribe()));
        drop((ending, live));
        self.proposer.journal().retain_unreported(keys);
        for (key, client) in gone {
            let locks = self.locks.clone();
            let finished = client.map(|client| client.finished.subscribe());
            spawn(async move {
                // Release the locks only after everything that was written under them.
                wait_finished(finished).await;
                locks.unregister(key.0);
            });
        }
        self.orphaned.notify_one();
    }

    /// Makes `client` the current connection of the mount `key`.  It inherits the root directory of
    /// the previous connection, and a signal for when that has proposed its last mutation.
    pub(super) fn set_latest(&self, key: MountKey, client: &Arc<Client>) {
        let mut live = self.live.lock();
        let old = live
            .get_mut(&key)
            .and_then(|latest| latest.replace(client.clone()));
        let root = old.as_ref().and_then(|old| *old.last_root.lock());
        *client.last_root.lock() = root;
        *client.predecessor.lock() = old.map(|old| old.finished.subscribe());
    }

    /// Whether the parent process lists this kernel mount as existing, with or without a
    /// connection.
    pub(super) fn is_live(&self, key: MountKey) -> bool {
        self.live.lock().contains_key(&key)
    }

    /// The latest connection of each live mount that has had one.
    pub(super) fn latest_clients(&self) -> Vec<Arc<Client>> {
        self.live.lock().values().flatten().cloned().collect()
    }

    /// For each mount that is gone but may still be proposing mutations, a signal for when it is
    /// done.
    pub(super) fn ending_connections(&self) -> Vec<watch::Receiver<bool>> {
        self.ending.lock().clone()
    }

    /// Waits until the mount `id` is gone, and every mount that is gone has proposed its last
    /// mutation.
    pub async fn await_finished(&self, id: MountId) {
        while self.latest_clients().iter().any(|it| it.conf.id == id) {
            sleep(POLL).await;
        }
        for finished in self.ending_connections() {
            wait_finished(Some(finished)).await;
        }
    }

    /// Whether every live mount is connected and has told raftd which files it has open.  Until
    /// then any file may be open, so no unlinked file may be released.
    pub(super) fn knows_open_files(&self) -> bool {
        let latest: Vec<_> = self.live.lock().values().cloned().collect();
        let is_resumed = |client: Arc<Client>| client.is_ready() && !self.is_detached(&client);
        latest
            .into_iter()
            .all(|client| client.is_some_and(is_resumed))
    }

    /// Closes the connections before raftd stops, so that fused waits for the next raftd and gets
    /// no errors from this one.
    pub fn disconnect(&self) {
        self.kernel_clients()
            .iter()
            .for_each(|client| client.shutdown());
    }
}

/// Waits until a connection has ended and proposed its last mutation.  None means no connection,
/// and a dropped sender that the connection is gone.
pub(super) async fn wait_finished(finished: Option<watch::Receiver<bool>>) {
    if let Some(mut finished) = finished {
        let _ = finished.wait_for(|is| *is).await;
    }
}

impl Client {
    /// Whether the connection has ended, and all its mutations have been proposed.
    pub(super) fn is_finished(&self) -> bool {
        *self.finished.borrow()
    }

    /// Ends a detached client whose backlog is empty.  A dfsctl loses its locks.  A fused is marked
    /// as finished after the mount's previous connection, which lets the next one begin.
    pub(super) async fn finish_connection(&self) {
        if self.kind.is_dfsctl() {
            return self.mounts.locks.unregister(self.locker);
        }
        let predecessor = self.predecessor.lock().clone();
        wait_finished(predecessor).await;
        // A lock request that has its turn is proposed before the successor claims its locks.
        let _turn = self.lock_order.lock().await;
        self.finished.send_replace(true);
    }
}
