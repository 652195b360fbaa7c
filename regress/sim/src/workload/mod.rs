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

//! The programs that use the cluster during a run, and the final checks of their results.
//!
//! | Path | Use | Module |
//! | --- | --- | --- |
//! | `/files` | writes, truncations and reads, also of unlinked files | `files` |
//! | `/names` | creations, links, renames, removals, transactions | `names`, `transactions` |
//! | `/fill` | new directories with write delegations; a lock file | `filling`, `targeted` |
//! | `/lock` | locks and fenced writes | `locks`, `rivals` |
//! | `/journal`, `/table`, `/guarded` | changes under that lock | `guarded` |
//! | `/db`, `/web` | the volumes of services | `volumes` |
//! | `/cache1`, `/cache2` | names and attributes that kernels cache | `caches` |
//! | `/space` | files that fill small disks | `space` |

mod caches;
mod caller;
mod files;
mod filling;
mod guarded;
mod history;
mod locks;
mod mix;
mod names;
mod pacer;
mod removal;
mod restores;
mod rivals;
mod snapshots;
mod space;
mod targeted;
mod transactions;
mod volumes;
mod worker;

use crate::check::directory::TOP;
use crate::check::lock::{self, Grant};
use crate::client::{self, Client, Error};
use crate::host::Host;
use crate::kernel;
use crate::random::{chance, pick};
use crate::tuning::has_small_disks;
use crate::{ctl, report};
pub use caches::CacheChange;
pub use caller::{FENCED, attr_of, setattr, walk};
pub use files::{masked_write, write};
pub use filling::WARM_UP;
pub use names::{create, mkdir};
pub use volumes::Services;

use caches::Caches;
use caller::Caller;
use common::conf::{Mount, MountId};
use common::ctl::{CtlRep, CtlReq};
use common::fs::{FsError, InodeNo};
use common::lock::LockKind;
use filling::Filling;
use guarded::GuardedFiles;
use history::History;
use locks::LatestHolder;
use mix::{Action, Mix};
use names::Area;
use pacer::Pacer;
use rivals::Attempt;
use snapshots::Snapshots;
use space::SpaceFiles;
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::thread::{JoinHandle, sleep};
use std::time::{Duration, Instant};

const DFSCTL_TIMEOUT: Duration = Duration::from_secs(40);
/// The limit for the setup and for each final check, which run without faults.
const HEALTHY_LIMIT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// The permanent files and directories.
struct Layout {
    files: Area,
    names: Area,
    fill: Area,
    lock: InodeNo,
    guarded: GuardedFiles,
    /// By the name of the service.
    volumes: BTreeMap<&'static str, GuardedFiles>,
    cached: [Area; 2],
    space: Option<Area>,
}

impl Layout {
    /// May be repeated after an error.
    fn create(caller: &mut Caller) -> client::Result<Layout> {
        let root = Area::new(String::new(), InodeNo::ROOT);
        let make = |path: &str, op| caller.make(&root, &path[1..], op);
        let volume = |name: &&'static str| {
            let top = caller.make(&root, name, names::mkdir)?;
            Ok((*name, GuardedFiles::create(caller, &top)?))
        };
        let services = caller.workload.services.names.iter();
        Ok(Layout {
            files: make("/files", names::mkdir)?,
            names: make("/names", names::mkdir)?,
            fill: make("/fill", names::mkdir)?,
            lock: make(locks::PATH, names::create)?.ino,
            guarded: GuardedFiles::create(caller, &root)?,
            volumes: services.map(volume).collect::<client::Result<_>>()?,
            cached: [
                make("/cache1", names::mkdir)?,
                make("/cache2", names::mkdir)?,
            ],
            space: has_small_disks()
                .then(|| make("/space", names::mkdir))
                .transpose()?,
        })
    }

    /// The trees that have one history each.
    fn areas(&self) -> [&Area; 2] {
        [&self.files, &self.names]
    }
}

/// A host and the clients of its live mounts.
struct Node {
    host: Arc<Host>,
    mounts: Mutex<BTreeMap<MountId, Arc<Client>>>,
}

impl Node {
    /// Runs a client for each successive kernel mount with this ID.
    fn follow_mount(&self, id: MountId) {
        loop {
            let conf = |key| Some((key, self.host.conf().mount(id)?.clone()));
            if let Some((key, conf)) = self.host.mount_key(id).and_then(conf) {
                let client = Client::new(&self.host, conf, Some(key));
                if has_small_disks() && chance(0.5) {
                    client.drop_privileges();
                }
                self.mounts.lock().unwrap().insert(id, client.clone());
                client.serve_mount();
                self.mounts.lock().unwrap().remove(&id);
            }
            sleep(RETRY_PAUSE);
        }
    }

    /// A random live mount.
    fn mount(&self) -> Option<Arc<Client>> {
        let mounts = Vec::from_iter(self.mounts.lock().unwrap().values().cloned());
        (!mounts.is_empty()).then(|| pick(&mounts).clone())
    }
}

pub struct Workload {
    mix: Mix,
    pub services: Services,
    layout: OnceLock<Layout>,
    nodes: Mutex<BTreeMap<usize, Arc<Node>>>,
    workers: Mutex<Vec<JoinHandle<()>>>,
    // Each kind of long action has its own workers, so that it does not displace the short ones.
    short: Arc<Pacer>,
    locks: Arc<Pacer>,
    reads: Arc<Pacer>,
    fills: Arc<Pacer>,
    visits: Arc<Pacer>,
    cache_reads: Arc<Pacer>,
    /// Slow, because no TTL is granted for about a second after a change.
    cache_changes: Arc<Pacer>,
    space_users: Arc<Pacer>,
    last_unique: AtomicU64,
    has_disk_faults: AtomicBool,
    has_quotas: AtomicBool,
    has_old_version: AtomicBool,
    history: Mutex<History>,
    attempts: Mutex<Vec<Attempt>>,
    grants: Mutex<Vec<Grant>>,
    /// None after its unlock.
    latest_holder: Mutex<Option<LatestHolder>>,
    fillings: Mutex<Vec<Arc<Filling>>>,
    snapshots: Mutex<Snapshots>,
    caches: Mutex<Caches>,
    space_files: Mutex<SpaceFiles>,
}

/// Repeats `attempt`, which gets the remaining time, until it succeeds or `limit` has passed.
fn retry<T>(
    limit: Duration,
    mut attempt: impl FnMut(Duration) -> client::Result<T>,
) -> Result<T, String> {
    let deadline = kernel::now() + limit;
    loop {
        match attempt(deadline.saturating_sub(kernel::now())) {
            Err(_) if kernel::now() + RETRY_PAUSE < deadline => sleep(RETRY_PAUSE),
            result => return result.map_err(|e| format!("no success in {limit:?}: {e:?}")),
        }
    }
}

/// Counts how often the host's present raftd has used a read lease or a delegation.
fn count_lease_use(host: &Host) {
    let replies = ctl::request(host, CtlReq::ShowLog, DFSCTL_TIMEOUT).unwrap_or_default();
    if let Some(CtlRep::Log(log)) = replies.first() {
        report::add("raftd: read under a read lease", log.unasked);
        report::add("raftd: acknowledged before the commit", log.ahead);
    }
}

impl Workload {
    pub fn new(services: Services) -> Arc<Workload> {
        let mix = Mix::draw();
        trace!("workload: {mix:?}");
        report::add("workload: ahead yes", mix.ahead.into());
        Arc::new(Workload {
            mix,
            services,
            layout: OnceLock::new(),
            nodes: Mutex::default(),
            workers: Mutex::default(),
            short: Pacer::new(200, 10.0).into(),
            locks: Pacer::new(700, 2.0).into(),
            reads: Pacer::new(4000, 0.6).into(),
            fills: Pacer::new(10_000, 0.8).into(),
            visits: Pacer::new(2500, 3.0).into(),
            cache_reads: Pacer::new(1200, 1.5).into(),
            cache_changes: Pacer::new(1200, 0.7).into(),
            space_users: Pacer::new(500, 1.5).into(),
            last_unique: AtomicU64::new(0),
            has_disk_faults: AtomicBool::new(false),
            has_quotas: AtomicBool::new(false),
            has_old_version: AtomicBool::new(false),
            history: Mutex::default(),
            attempts: Mutex::default(),
            grants: Mutex::default(),
            latest_holder: Mutex::default(),
            fillings: Mutex::default(),
            snapshots: Mutex::default(),
            caches: Mutex::default(),
            space_files: Mutex::default(),
        })
    }

    /// Draws the mounts for one host's dfsd.conf.
    pub fn mounts(&self) -> Vec<Mount> {
        let mut mounts = self.mix.draw_mounts();
        mounts.extend(self.services.draw_volumes());
        mounts
    }

    /// Starts the clients of a host whose dfsd.conf has its mounts.
    pub fn attach(self: &Arc<Self>, host: &Arc<Host>) {
        let node = Arc::new(Node {
            host: host.clone(),
            mounts: Mutex::default(),
        });
        self.nodes.lock().unwrap().insert(host.index, node.clone());
        let workload = self.clone();
        host.set_starter(move |holding, key| workload.start_program(holding, key));
        for mount in host.conf().mounts.into_iter().filter(|m| m.auto) {
            let node = node.clone();
            host.spawn("fused", move || node.follow_mount(mount.id));
        }
        let mix = &self.mix;
        let groups = [
            (true, &self.short, mix.actions.clone()),
            (true, &self.short, mix.actions.clone()),
            (mix.has_locks, &self.locks, vec![Action::Lock]),
            (mix.has_locks, &self.locks, vec![Action::Lock]),
            (mix.has_heavy_reads, &self.reads, vec![Action::ReadHeavily]),
            (mix.has_filling, &self.fills, vec![Action::Fill]),
            (mix.has_filling, &self.visits, vec![Action::Visit]),
            (has_small_disks(), &self.space_users, vec![Action::UseSpace]),
            (mix.has_caches, &self.cache_reads, vec![Action::ReadCached]),
            (
                mix.has_caches,
                &self.cache_changes,
                vec![Action::ChangeCached],
            ),
        ];
        for (_, pacer, actions) in groups.into_iter().filter(|(is_used, ..)| *is_used) {
            let workload = self.clone();
            let node = node.clone();
            let pacer = pacer.clone();
            let worker = host.spawn("worker", move || {
                worker::run(&workload, &node, &pacer, &actions)
            });
            self.workers.lock().unwrap().push(worker);
        }
    }

    /// A random live mount of `host`.
    pub fn mount(&self, host: &Host) -> Option<Arc<Client>> {
        self.node(host)?.mount()
    }

    /// Creates the permanent files in the new cluster, and lets the workers begin.
    pub fn begin(&self) {
        let nodes = Vec::from_iter(self.nodes.lock().unwrap().values().cloned());
        let layout = retry(HEALTHY_LIMIT, |_| {
            let host = &pick(&nodes).host;
            Ok((self.dfsctl(host, Layout::create)?, host))
        });
        let (layout, host) = layout.unwrap_or_else(|e| fail!("liveness: setup: {e}"));
        self.layout.get_or_init(|| layout);
        if self.mix.has_caches {
            self.restore_cached(host);
        }
        self.burst();
    }

    /// Makes the workers busy for a moment.
    pub fn burst(&self) {
        for pacer in [
            &self.short,
            &self.locks,
            &self.reads,
            &self.fills,
            &self.cache_reads,
            &self.cache_changes,
            &self.space_users,
        ] {
            pacer.burst();
        }
    }

    /// Checks that a read and a mutation through this host succeed within `limit`.
    pub fn probe(&self, host: &Arc<Host>, limit: Duration) -> Result<(), String> {
        let node = self.node(host);
        let host = host.clone();
        let prober = host.clone().spawn("probe", move || {
            retry(limit, |left| {
                let deadline = Instant::now() + left;
                let probe = |client: &Arc<Client>| {
                    let call = |op| client.wait_until(client.start(op), deadline);
                    call(walk(InodeNo::ROOT, ""))?;
                    match call(setattr(InodeNo::ROOT, None)) {
                        // The first change since a snapshot needs a free inode (dfs-posix(7)).
                        Err(Error::Fs(FsError::NoSpace)) if has_small_disks() => Ok(()),
                        reply => reply.map(drop),
                    }
                };
                match node.as_ref().and_then(|node| node.mount()) {
                    Some(mount) => probe(&mount),
                    None => Client::with_dfsctl(&host, left, probe),
                }
            })
        });
        prober.join().unwrap()
    }

    /// Permits EXDEV from now on: a file is outside a new quota until it is counted (dfs-posix(7)).
    pub fn allow_quota_errors(&self) {
        self.has_quotas.store(true, Ordering::Relaxed);
    }

    /// Expects a masked write to store all its bytes, and cached contents to be used without recalls.
    /// The scenario must keep the lowest cluster version until `finish`.
    pub fn expect_old_version(&self) {
        self.has_old_version.store(true, Ordering::Relaxed);
    }

    /// Permits EIO and ENOSPC from now on.
    pub fn allow_io_errors(&self) {
        self.has_disk_faults.store(true, Ordering::Relaxed);
    }

    /// Stops the workers, reads everything back on each of `hosts`, and runs the checkers.
    pub fn finish(self: &Arc<Self>, hosts: &[Arc<Host>]) {
        for pacer in [
            &self.short,
            &self.locks,
            &self.reads,
            &self.fills,
            &self.visits,
            &self.cache_reads,
            &self.cache_changes,
            &self.space_users,
        ] {
            pacer.stop();
        }
        let workers = std::mem::take(&mut *self.workers.lock().unwrap());
        workers
            .into_iter()
            .for_each(|worker| worker.join().unwrap());
        let read_back = hosts
            .iter()
            .filter_map(|host| self.node(host))
            .try_for_each(|node| {
                let workload = self.clone();
                let host = node.host.clone();
                let reader = host.spawn("read back", move || workload.read_back(&node));
                reader
                    .join()
                    .unwrap()
                    .map_err(|e| format!("{e}: host{}", host.index))
            });
        self.history().check();
        if let Err(report) = lock::check(&self.grants.lock().unwrap()) {
            fail!("lock: {report}");
        }
        if let Err(e) = read_back {
            fail!("liveness: {e}");
        }
    }

    fn read_back(&self, node: &Node) -> Result<(), String> {
        let host = &node.host;
        let fillings = self.fillings.lock().unwrap().clone();
        count_lease_use(host);
        let read = |caller: &mut Caller| {
            for area in self.layout().areas() {
                caller.read_tree(area, TOP)?;
            }
            fillings
                .iter()
                .try_for_each(|filling| caller.read_filling(filling))?;
            caller.read_space_files()?;
            caller.check_guarded_files()?;
            self.read_snapshots(host)
        };
        retry(HEALTHY_LIMIT, |_| self.dfsctl(host, read))
            .map_err(|e| format!("final read: {e}"))?;
        // Every holder has unlocked or gone, so the lock must become free.
        let lock = |_| match node.mount().filter(|_| self.mix.has_locks) {
            Some(mount) => {
                Caller::new(self, &mount).lock(LockKind::Exclusive, None, Duration::ZERO)
            }
            None => Ok(()),
        };
        retry(HEALTHY_LIMIT, lock).map_err(|e| format!("final lock: {e}"))
    }

    fn dfsctl<T>(
        &self,
        host: &Arc<Host>,
        work: impl FnOnce(&mut Caller) -> client::Result<T>,
    ) -> client::Result<T> {
        Client::with_dfsctl(host, DFSCTL_TIMEOUT, |client| {
            work(&mut Caller::new(self, client))
        })
    }

    fn node(&self, host: &Host) -> Option<Arc<Node>> {
        self.nodes.lock().unwrap().get(&host.index).cloned()
    }

    fn layout(&self) -> &Layout {
        self.layout.wait()
    }

    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap()
    }

    pub fn is_stopped(&self) -> bool {
        self.short.is_stopped()
    }

    fn unique(&self) -> u64 {
        self.last_unique.fetch_add(1, Ordering::Relaxed) + 1
    }
}
