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

//! The top layer: `Node` owns all services, and connects them to the parent process, dfsctl and the
//! peers.  No lower layer knows this module.
//!
//! | Module | Job |
//! | --- | --- |
//! | `daemon` | opens the data directory, and runs the node until the parent stops it |
//! | `start` | starts and stops openraft and all tasks |
//! | `prospect` | tells the mounts whether this node can recover after its start |
//! | `applied` | hands each applied entry to the services |
//! | `rpc` | routes the requests of peers |
//! | `control`, `status` | the control socket; the records of dfsctl show |
//! | `lock_client`, `minfree` | serve dfsctl lock and dfsctl minfree |
//! | `margin` | the space that a restore takes beyond its file data |
//! | `names` | publishes the name of this node, and reads those of all nodes |
//! | `snapshot` | the snapshot commands, and the problems of snapshots |
//! | `metrics`, `prometheus` | dfsctl show metrics; its text format |
//! | `alarm`, `free_space`, `mount_problems`, `report` | the problems of this node |
//! | `member_problems` | a node that is not a member, or not current |
//! | `age` | how old the copy of a learner is |
//! | `directories` | full quotas, and the remains of interrupted commands |
//! | `lock_problems` | locks that block other mounts |
//! | `mapping_problems` | files that several mounts change through mappings |
//! | `dir_lock_problems` | directories that several mounts have locked |
//! | `places` | names a file and the mounts that use it |
//! | `paths` | finds the paths of inodes |
//! | `privacy` | hiding file names from users other than root |
//! | `survey` | the reports of all members, and the problems of the cluster |
//! | `overview` | the release and the last scrub of all members |
//! | `top` | the load of all members |
//! | `hooks` | decides when the hooks of dfsd.conf run |
//! | `services` | decides which node runs each service of dfsd.conf |
//! | `parent` | the channel to the parent process |

mod age;
mod alarm;
mod applied;
mod audit;
mod control;
pub mod daemon;
mod dir_lock_problems;
mod directories;
mod free_space;
mod hooks;
mod lock_client;
mod lock_problems;
mod mapping_problems;
mod margin;
mod member_problems;
mod metrics;
mod minfree;
mod mount_problems;
mod names;
mod overview;
pub mod parent;
mod paths;
mod places;
mod privacy;
mod prometheus;
mod prospect;
mod report;
mod rpc;
mod services;
mod snapshot;
mod start;
mod status;
mod survey;
mod top;

use crate::cluster::health::Health;
use crate::env::clock::Instant;
use crate::fs::inode_set::InodeSet;
use crate::fs::{OpError, dirent};
use crate::mount::Mounts;
use crate::raft::Consensus;
use crate::repair::resync_data::Progress;
use crate::repair::scrub::LastScrub;
use crate::repair::verify;
use crate::session::delegation::Delegations;
use crate::session::expiry::Liveness;
use crate::space::compaction::LogLimit;
use crate::space::schedule::ScheduleStatus;
use crate::store::fs_error;
use crate::util::Mutex;
use common::conf::{Conf, Mount, MountId};
use common::ctl::health::CtlProblem;
use common::fs::{FsError, InodeNo};
use common::msg::{Kernel, MountKey};
use common::node_name::NodeNames;
use common::sys::notifier::Notifier;
use common::{log_warn, log_warnx};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Component, Path};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;
use tokio::sync::watch;

/// The services of one raftd process.
pub struct Node {
    conf: watch::Sender<Conf>,
    /// What the last reload has left unchanged, for dfsctl reload.
    reload_warning: Mutex<Option<String>>,
    pub consensus: Consensus,
    liveness: Arc<Liveness>,
    mounts: Arc<Mounts>,
    started: Instant,
    log_limit: Arc<LogLimit>,
    health: Arc<Health>,
    /// Set at shutdown, after which openraft is expected to stop.
    stopping: AtomicBool,
    resync_progress: Progress,
    differences: Arc<verify::Differences>,
    collectors: metrics::Collectors,
    watchers: top::Watchers,
    paths: Arc<paths::PathFinder>,
    checks: report::Checks,
    blocker_search: report::SharedJob<Vec<lock_problems::Blocker>>,
    name_reader: report::SharedJob<NodeNames>,
    schedules: Arc<Mutex<ScheduleStatus>>,
    last_scrub: LastScrub,
    hooks: Arc<hooks::Hooks>,
    services: Arc<services::Services>,
    service_search: report::SharedJob<Vec<CtlProblem>>,
}

impl Node {
    pub fn conf(&self) -> Conf {
        self.conf.borrow().clone()
    }

    pub fn delegations(&self) -> &Arc<Delegations> {
        self.mounts.ahead.delegations()
    }

    /// Applies a reloaded configuration; the parent has already refused changes that need a
    /// restart.  A reload also dismisses the alarms about lost changes and dropped snapshots, and
    /// the conflicts of mappings.
    pub fn reconf(&self, mut conf: Conf) {
        self.consensus.peers.reconf(&conf.peers);
        self.mounts.clear_loss_alarm();
        self.mounts.mapping_conflicts.dismiss();
        self.dismiss_drops();
        self.mounts.slow_log.set_limit(conf.log_slow);
        let me = &self.consensus.peers.me;
        conf.cluster = me.cluster.clone();
        conf.node = me.node;
        if let Err(e) = self.consensus.store.check_conf(&conf) {
            let data = conf.data.display();
            let warning = format!("{data}: {e}: keeping the old log limit and reserve");
            log_warnx!("{warning}");
            *self.reload_warning.lock() = Some(warning);
            let old = self.conf();
            conf.log_limit = old.log_limit;
            conf.reserve = old.reserve;
        }
        self.conf.send_replace(conf);
        self.hooks.recheck();
    }

    /// Starts to serve the fused process of `mount` on its two sockets.
    pub fn attach(
        &self,
        mount: MountId,
        key: MountKey,
        kernel: Kernel,
        sockets: [OwnedFd; 2],
        notifier: Option<Notifier>,
    ) {
        let Some(conf) = self.conf().mount(mount).cloned() else {
            log_warnx!("dispatch_parent: IMSG_SOCKET_IPC for unknown mount {mount}");
            return;
        };
        if let Err(e) = self.mounts.attach(conf, key, kernel, sockets, notifier) {
            log_warn!(e, "mount {mount}");
        }
        self.hooks.mount_attached();
    }

    /// The inode at `path` in the local state.
    fn resolve(&self, path: &Path) -> Result<InodeNo, OpError> {
        let (root, path) = self.locate(path)?;
        let meta = self.consensus.store.meta().read();
        dirent::walk(&meta, root, path.as_os_str().as_bytes())
    }

    /// The directory where `path` starts, and the rest.  A path at or below a mount point of
    /// dfsd.conf starts at the root of that mount, and any other at the root of the file system.
    fn locate<'p>(&self, path: &'p Path) -> Result<(InodeNo, &'p Path), OpError> {
        if path.components().any(|c| c == Component::ParentDir) {
            return Err(FsError::Invalid.into());
        }
        Ok(match self.mount_of(path) {
            Some(mount) => (
                self.mounts.root(&mount)?,
                path.strip_prefix(&mount.point).unwrap_or(path),
            ),
            None => (InodeNo::ROOT, path),
        })
    }

    /// The innermost mount of dfsd.conf whose mount point is at or above `path`.
    fn mount_of(&self, path: &Path) -> Option<Mount> {
        let all = self.conf().mounts.into_iter();
        let above = all.filter(|m| path.starts_with(&m.point));
        above.max_by_key(|m| m.point.components().count())
    }

    /// Resolves `path` once this node has applied every change acknowledged on any node, including
    /// those not yet committed.
    pub async fn resolve_current(&self, path: &Path, limit: Duration) -> Result<InodeNo, FsError> {
        let deadline = Instant::now() + limit;
        self.consensus.proposer.flush(deadline).await?;
        self.consensus.read_barrier.wait(deadline).await?;
        let all = InodeSet::all();
        self.delegations().recall_others(&all, deadline).await?;
        let mut above = self.conf().mounts;
        above.retain(|mount| path.starts_with(&mount.point));
        self.mounts.await_roots(&above).await?;
        self.resolve(path).map_err(fs_error)
    }
}
