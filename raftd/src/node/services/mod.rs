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

//! Decides which node runs each service of dfsd.conf.  The replicated state is in fs/service.rs, and
//! only the service processes know the commands.
//!
//! Two things keep a service on one node.  The log refuses the changes of a former holder, so the
//! data depends on no clock.  The lease ends its addresses and its volume before another node gets
//! them.
//!
//! | Module | Job |
//! | --- | --- |
//! | `process` | the channel to a service process |
//! | `candidate` | enrolls this node, and claims and releases a service for it |
//! | `directory` | what keeps a node from claiming the directory of a service |
//! | `lease` | renews the lease of a holder with the voters, and the voters' record of that |
//! | `expiry` | on the leader, ends the grants whose leases have ended |
//! | `command` | dfsctl service and dfsctl drain |
//! | `report` | dfsctl show services, and the problems and metrics of services |

mod candidate;
mod command;
mod directory;
mod expiry;
mod lease;
mod process;
mod report;

use super::Node;
use crate::env::clock::{sleep, timeout};
use crate::env::task::spawn;
use crate::fs::service::{SERVICES_SINCE, ServiceTable};
use crate::store::Store;
use crate::util::Mutex;
use common::conf::MountId;
use common::fs::NodeId;
use common::log_debug;
use common::timing::RESTART_LEASE;
use lease::Ledger;
use process::Process;
use std::collections::BTreeMap;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;
use tokio::sync::watch;

/// How long dfsctl restart waits for longer leases, and how often it checks.
const EXTEND_LIMIT: Duration = Duration::from_secs(2);
const EXTEND_POLL: Duration = Duration::from_millis(10);

pub struct Services {
    /// A copy of the replicated state, so that nothing here waits for the disk.
    table: watch::Sender<Arc<ServiceTable>>,
    pub ledger: Ledger,
    /// The process of each service on this node, by its volume.
    processes: Mutex<BTreeMap<MountId, Weak<Process>>>,
    /// The requests of dfsctl restart that the parent has not refused.
    restarts: AtomicU32,
}

impl Services {
    /// Reads the state of the last checkpoint.  `applied` must get all later changes.
    pub fn new(store: &Store) -> Services {
        // Metadata that cannot be read leads to a resync, and so to a new raftd.
        let table = ServiceTable::load(&store.meta().read()).unwrap_or_default();
        Services {
            table: watch::Sender::new(Arc::new(table)),
            ledger: Ledger::new(),
            processes: Mutex::default(),
            restarts: AtomicU32::new(0),
        }
    }

    pub fn applied(&self, table: &ServiceTable) {
        self.table.send_replace(Arc::new(table.clone()));
    }

    pub fn table(&self) -> Arc<ServiceTable> {
        self.table.borrow().clone()
    }

    fn is_restarting(&self) -> bool {
        self.restarts.load(Ordering::SeqCst) > 0
    }

    /// Lengthens the leases of this node's services, so that they outlast dfsctl restart.
    pub async fn begin_restart(&self) {
        self.restarts.fetch_add(1, Ordering::SeqCst);
        let is_short = |process: &Weak<Process>| {
            let grant = process.upgrade().and_then(|it| it.status()?.grant);
            grant.is_some_and(|it| it.until < lease::now() + RESTART_LEASE - EXTEND_LIMIT)
        };
        let extended = async {
            while self.processes.lock().values().any(is_short) {
                sleep(EXTEND_POLL).await;
            }
        };
        // Without a majority, the services end anyway.
        let _ = timeout(EXTEND_LIMIT, extended).await;
    }

    /// Undoes `begin_restart`.
    pub fn cancel_restart(&self) {
        self.restarts.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Node {
    /// Starts the tasks that a node has even without a service in its dfsd.conf.
    pub(super) fn watch_services(self: &Arc<Self>) {
        spawn(expiry::run(self.clone()));
        spawn(candidate::withdraw(self.clone()));
    }

    /// Serves the process of the service whose volume is `mount`, until either side ends.
    pub fn start_service(self: &Arc<Self>, mount: MountId, socket: OwnedFd) {
        let node = self.clone();
        let serve = async move {
            let process = Arc::new(Process::new(socket)?);
            let weak = Arc::downgrade(&process);
            node.services.processes.lock().insert(mount, weak);
            tokio::select! {
                biased;
                result = process.receive() => result,
                never = lease::keep_renewing(&node, &process) => match never {},
                () = candidate::run(&node, mount, &process) => Ok(()),
            }
        };
        spawn(async move {
            if let Err(e) = serve.await {
                log_debug!("service of mount {mount}: {e}");
            }
        });
    }

    /// Whether all members know services.
    fn has_services(&self) -> bool {
        self.consensus.store.cluster_version() >= SERVICES_SINCE
    }

    /// Whether `node` answers, and has a copy on which it can run a service.
    fn is_available(&self, node: NodeId) -> bool {
        let peers = &self.consensus.peers;
        if node == self.consensus.id() {
            return !self.consensus.store.is_resyncing();
        }
        peers
            .view(node)
            .is_some_and(|it| it.up && !it.needs_resync && it.resync.is_none())
    }
}
