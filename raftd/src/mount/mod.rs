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

//! Serves the mounts of this node.  Each mount is one fused process, a `Client`; `Mounts` has what
//! they share.
//!
//! Each applied change is pushed as a cache invalidation to every client except the one that
//! requested it, before that one gets its reply.  It is pushed only if the client's kernel knows
//! the inode, since it cannot have cached any other.
//!
//! A reply carries a log index, and the state in it is at least as new as that index.  The index is
//! therefore read before the state.
//!
//! | Module | Job |
//! | --- | --- |
//! | `channel`, `client` | the sockets to one fused; dispatch, replies, inode numbers |
//! | `kind` | what differs between Linux, OpenBSD and dfsctl as clients |
//! | `session`, `live`, `resume` | what survives a restart of raftd or fused |
//! | `subtree` | the directory that a mount shows |
//! | `volume` | the mount of a service |
//! | `dfsctl` | dfsctl as a client without a kernel; transactions |
//! | `in_use` | the directories that dfsctl must not change |
//! | `request`, `prospect` | routes each request, once this node may serve it; whether it waits for that |
//! | `read`, `read_lease` | read-only requests; the lease that spares fused some of them |
//! | `cache_lease` | names and permissions that a kernel may cache, and for how long |
//! | `gates` | recalls them from a kernel that keeps them beyond the lease |
//! | `file_data`, `backpressure` | readers and writers of a file whose queue lags |
//! | `file_handle` | inodes that an NFS server names by number |
//! | `open`, `orphan` | open files; the release of unlinked ones |
//! | `absence` | unlinked files while this node is stopped or stalled |
//! | `write`, `propose`, `multi_entry` | mutations; their proposal and reply; those that take several log entries |
//! | `cork` | the write that a fused holds back, and that other clients must not overtake |
//! | `backlog` | mutations that wait for the pacing or for a permit |
//! | `writeback` | the remote changes that the writeback of a mapping must not undo |
//! | `mapping_conflicts` | files that two mounts change through mappings, without write locks |
//! | `dir_locks` | the locks on directories, which only the kernel knows |
//! | `group` | the group of a new inode |
//! | `plain_mode` | files with ACLs, for a kernel that knows none |
//! | `copy` | mutations that need copies of extents for a snapshot |
//! | `snapshot` | reads of snapshots, for the snapshot mount and for dfsctl |
//! | `pending` | accepted mutations that are not applied yet |
//! | `ahead` | the mount option `ahead yes`; its mod.rs says what the other modules need to know |
//! | `invalidate`, `known` | cache invalidation; the inodes that need them |
//! | `events` | the mount option `events yes` |
//! | `dir_attrs` | attributes that follow the invalidation of a directory |
//! | `lock`, `closed_locks` | file locks; waiting for those of closed files to be released |
//! | `guard_recalls` | the guards of SQLite databases that other mounts have asked for |
//! | `drain` | waits for the changes of a holder whose lock ends |
//! | `atime`, `low_space` | access times; writes when space is low |
//! | `waiting`, `slow_log`, `latency` | unanswered requests; slow ones; the histograms of fused |
//! | `load` | the requests by user, process and inode, for dfsctl top |

mod absence;
mod ahead;
mod atime;
mod backlog;
mod backpressure;
mod cache_lease;
mod channel;
mod client;
mod closed_locks;
mod copy;
mod cork;
mod dfsctl;
mod dir_attrs;
mod dir_locks;
mod dir_path;
mod drain;
mod events;
mod file_data;
mod file_handle;
mod gates;
mod group;
mod guard_recalls;
mod in_use;
mod invalidate;
mod kind;
mod known;
mod latency;
mod live;
mod load;
mod lock;
mod low_space;
mod mapping_conflicts;
mod multi_entry;
mod open;
mod orphan;
mod pending;
mod plain_mode;
mod propose;
pub mod prospect;
mod read;
mod read_lease;
mod request;
mod resume;
mod session;
mod siblings;
mod slow_log;
pub mod snapshot;
pub mod subtree;
mod volume;
mod waiting;
mod write;
mod writeback;

use self::guard_recalls::GuardRecalls;
use self::mapping_conflicts::MappingConflicts;
use self::prospect::Prospect;
use crate::env::clock::Instant;
use crate::env::task::spawn;
use crate::fs::service::ServiceNo;
use crate::meta::View;
use crate::peer::wire::Progress;
use crate::raft::pacing::poll::ANSWER_WITHIN;
use crate::raft::proposer::{ClientId, Proposer};
use crate::raft::read_index::ReadIndex;
use crate::raft::read_lease::LocalChange;
use crate::session::commands::CommandLocks;
use crate::session::locks::Locks;
use crate::session::staleness::{Staleness, Uncertain};
use crate::store::Store;
use crate::util::{Condvar, Mutex, RwLock};
use absence::Absence;
pub use ahead::{Ahead, LOSS_REMEDY};
use atime::Accesses;
use channel::Channel;
use closed_locks::UnlockQueries;
use common::conf::{Mount, MountId};
use common::ctl::{CtlMount, MountState};
use common::fs::{FsError, InodeNo, MountRoot, ReqId};
use common::load::Meter;
use common::msg::{ChannelKind, FsRep, Kernel, MountKey, RaftdToFused};
use common::sys::notifier::Notifier;
use file_handle::SubtreeFiles;
use kind::ClientKind;
use known::KnownInodes;
use latency::LatencyQueries;
pub use latency::MountStats;
use live::LiveMounts;
use low_space::LowSpace;
use orphan::Orphans;
use pending::PendingMutations;
use resume::Resumption;
use slow_log::SlowLog;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, Weak};
use tokio::sync::{Notify, watch};
use waiting::Unanswered;
use write::Mutation;

type FsResult<T = FsRep> = Result<T, FsError>;

/// All mounts of this node, and what they share.
pub struct Mounts {
    pub store: Arc<Store>,
    pub proposer: Arc<Proposer>,
    pub locks: Arc<Locks>,
    pub commands: Arc<CommandLocks>,
    pub read_barrier: ReadIndex,
    pub ahead: Ahead,
    pub dirty: DirtyReads,
    /// Set once this node has applied everything that was committed before its start, and has
    /// reported its disk capacity.  Until then only `dirty` mounts serve requests.
    pub recovered: watch::Receiver<bool>,
    /// Whether a quorum has answered recently.
    pub quorum: watch::Receiver<bool>,
    /// The highest index that is applied, and whose invalidations have been pushed.
    pub applied: watch::Receiver<u64>,
    pub slow_log: SlowLog,
    pub guard_recalls: GuardRecalls,
    pub mapping_conflicts: MappingConflicts,
    started: Instant,
    prospect: watch::Sender<Prospect>,
    table: RwLock<BTreeMap<MountId, Arc<Client>>>,
    live: Mutex<LiveMounts>,
    /// `Client::finished` of the mounts that are gone, but may still propose their backlog.
    ending: Mutex<Vec<watch::Receiver<bool>>>,
    /// The number of reasons for which all changes are refused until a drain.
    fences: AtomicUsize,
    next_client_id: AtomicU64,
    last_marker: AtomicU64,
    pending: Mutex<HashMap<InodeNo, PendingMutations>>,
    held_replies: Mutex<backpressure::HeldReplies>,
    orphans: Mutex<Orphans>,
    orphaned: Notify,
    /// The leader has presumed this node dead and evicted its session.
    evicted: watch::Sender<bool>,
    absence: Absence,
    accesses: Accesses,
    low_space: Mutex<LowSpace>,
    /// Whether a snapshot exists, as the clients were last told.  Written under `low_space`.
    has_snapshots: AtomicBool,
    /// The bytes of the writes in the backlogs of all mounts.
    backlog_bytes: AtomicUsize,
    unlock_queries: UnlockQueries,
    corks: cork::Corks,
    events: events::Events,
    /// Counts the requests of all dfsctl clients.
    meter: Meter,
    next_query: AtomicU64,
}

/// The state that `dirty` mounts need.  They serve local state without a read barrier.
pub struct DirtyReads {
    pub staleness: Arc<Staleness>,
    /// The commit index known at the start.  Serving before it is applied would go back in time.
    pub committed: u64,
    /// Inodes that entries of unknown fate at the end of the log may have changed.  Reading them
    /// fails until this node has recovered.
    pub uncertain: Uncertain,
}

/// One connection of a fused process, which serves one mount; or one dfsctl.
pub struct Client {
    mounts: Arc<Mounts>,
    id: ClientId,
    kind: ClientKind,
    resumption: Resumption,
    /// This node has caught up, and serves the connection.
    ready: watch::Receiver<bool>,
    /// The number of threads that read its channels.
    readers: AtomicUsize,
    /// Set when it can propose no more.
    finished: watch::Sender<bool>,
    /// `finished` of the mount's previous connection.
    predecessor: Mutex<Option<watch::Receiver<bool>>>,
    /// Its ID in `Locks`.
    locker: u64,
    /// Keeps a lock request behind an unlock that waits for the backlog.
    lock_order: tokio::sync::Mutex<()>,
    pub conf: Mount,
    /// For the volume of a service: its number, from the first mutation on.
    service: OnceLock<ServiceNo>,
    control: Arc<Channel>,
    bulk: Arc<Channel>,
    /// The inode number of the mount's root directory; 0 while that is not known.
    root: AtomicU64,
    /// The root of a subtree mount as last found or claimed.  It may have been removed since.
    last_root: Mutex<Option<MountRoot>>,
    /// The path at which a renamed root was last found.
    moved_to: Mutex<Vec<u8>>,
    open: Mutex<HashMap<InodeNo, OpenCount>>,
    known: Mutex<KnownInodes>,
    used_dirs: dir_attrs::UsedDirs,
    gates: gates::Gates,
    subtree_files: SubtreeFiles,
    /// The unanswered mutations that make a cached name or permission wrong.
    local_changes: Mutex<HashMap<ReqId, LocalChange>>,
    /// The last `AwaitInvalidations` that the client has acknowledged.
    invalidated: watch::Sender<u64>,
    /// The last `Drain` that it has answered.
    drained: watch::Sender<u64>,
    /// This dfsctl has proposed to pin a snapshot.
    has_pins: AtomicBool,
    /// The ID of the snapshot that each slot in this client's inode numbers means.
    snapshot_slots: Mutex<HashMap<u16, u64>>,
    speculation: ahead::Speculation,
    /// The references that fused holds to open inodes.
    handles: AtomicU64,
    /// What to add to `handles` for the number of open files, as of fused's last `LeaseUse`.
    unpinned_opens: AtomicI64,
    /// Mutations that wait for the pacing or a permit of the proposer's window, in order.
    backlog: Mutex<VecDeque<Mutation>>,
    backlogged: Notify,
    backlog_shrunk: Condvar,
    /// Signalled when the backlog blocks a channel of fused.
    backlog_full: Notify,
    /// The number of mutations that have left the backlog.
    backlog_left: watch::Sender<u64>,
    unanswered: Unanswered,
    latency_queries: LatencyQueries,
    load: load::LoadState,
    dir_lock_queries: dir_locks::DirLockQueries,
    /// What the last `EventNotice::Wanted` has said.
    is_told_of_watchers: Mutex<bool>,
}

/// The handles of one inode in one mount.
#[derive(Default)]
struct OpenCount {
    count: u32,
    /// At least one of these opens has succeeded.
    confirmed: bool,
    /// At least one of them may be for writing (siblings.rs).
    is_written: bool,
    /// fused has not been sent a descriptor of the backing file.
    lacks_backing: bool,
    /// A mapping has been written back without a write lock, and the file is still open.
    has_unlocked_writeback: bool,
}

impl Mounts {
    pub fn new(
        locks: Arc<Locks>,
        read_barrier: ReadIndex,
        ahead: Ahead,
        dirty: DirtyReads,
        recovered: watch::Receiver<bool>,
        quorum: watch::Receiver<bool>,
        applied: watch::Receiver<u64>,
    ) -> Arc<Mounts> {
        // fused may still answer a question of the previous raftd.
        let first = locks.proposer.first_unique_number();
        Arc::new(Mounts {
            store: locks.store.clone(),
            proposer: locks.proposer.clone(),
            commands: CommandLocks::new(locks.clone()),
            locks,
            read_barrier,
            ahead,
            dirty,
            recovered,
            quorum,
            applied,
            slow_log: SlowLog::default(),
            guard_recalls: GuardRecalls::default(),
            mapping_conflicts: MappingConflicts::default(),
            started: Instant::now(),
            prospect: watch::Sender::new(Prospect::Quorum),
            table: RwLock::new(BTreeMap::new()),
            live: Mutex::default(),
            ending: Mutex::default(),
            fences: AtomicUsize::new(0),
            next_client_id: AtomicU64::new(first),
            last_marker: AtomicU64::new(first),
            pending: Mutex::new(HashMap::new()),
            held_replies: Mutex::default(),
            orphans: Mutex::default(),
            orphaned: Notify::new(),
            evicted: watch::Sender::new(false),
            absence: Absence::default(),
            accesses: Accesses::default(),
            low_space: Mutex::default(),
            has_snapshots: AtomicBool::new(false),
            backlog_bytes: AtomicUsize::new(0),
            unlock_queries: UnlockQueries::new(first),
            corks: cork::Corks::default(),
            events: events::Events::default(),
            meter: Meter::new(),
            next_query: AtomicU64::new(first),
        })
    }

    /// Spawns the background tasks that all mounts share.
    pub fn start(self: &Arc<Self>) {
        spawn(self.clone().watch_quorum());
        spawn(self.clone().announce_lease());
        spawn(self.commands.clone().expire());
        spawn(self.clone().serve_drains());
        spawn(self.clone().watch_age());
        spawn(self.clone().watch_space());
        spawn(self.clone().release_orphans());
        spawn(self.clone().reinstate_session());
        spawn(self.clone().report_presence());
        spawn(self.clone().report_watcher());
        spawn(self.clone().propose_atimes());
    }

    /// All attached clients, including those of dfsctl.
    fn all(&self) -> Vec<Arc<Client>> {
        self.table.read().values().cloned().collect()
    }

    /// The clients that serve a kernel, and so have caches.
    fn kernel_clients(&self) -> Vec<Arc<Client>> {
        let table = self.table.read();
        table
            .values()
            .filter(|c| !c.kind.is_dfsctl())
            .cloned()
            .collect()
    }

    /// Answers a peer that paces its writes, once entry `index` is applied.  This node has readers
    /// if it has a mount, unless their calls cannot succeed anyway: in a resync or without a quorum.
    pub async fn progress(&self, index: u64) -> Progress {
        let has_readers = !self.kernel_clients().is_empty()
            && !self.store.is_resyncing()
            && *self.quorum.borrow();
        if has_readers {
            let deadline = Instant::now() + ANSWER_WITHIN;
            let _ = self.read_barrier.wait_applied(index, deadline).await;
        }
        Progress {
            applied: self.read_barrier.last_applied(),
            has_readers,
        }
    }

    /// Reads the metadata, including the changes that were acknowledged before their commit.
    fn view(&self) -> View<'_> {
        self.store.meta().read_speculative()
    }

    /// Starts to serve a fused process, which replaces any earlier one of the same mount.
    pub fn attach(
        self: &Arc<Self>,
        conf: Mount,
        key: MountKey,
        kernel: Kernel,
        [control, bulk]: [OwnedFd; 2],
        notifier: Option<Notifier>,
    ) -> io::Result<()> {
        if !self.is_live(key) {
            return Ok(());
        }
        let (control, control_reader) = Channel::new(control);
        let (bulk, bulk_reader) = Channel::new(bulk);
        let client = self.add_client(conf, [control, bulk], ClientKind::Fused(key, kernel));
        client.gates.set_notifier(notifier);
        if client.conf.dirty {
            self.absence.must_report.notify_one();
        }
        self.events.must_check.notify_one();
        if client.conf.ahead {
            self.ahead.enable();
        }
        let quorum = *self.quorum.borrow();
        client.push(&RaftdToFused::Quorum(quorum));
        client.send_membership();
        self.send_low_space(&client);
        client.send_lease();
        client.clone().start(ChannelKind::Control, control_reader)?;
        client.start(ChannelKind::Bulk, bulk_reader)
    }

    /// Enters a new client in the table.  The caller starts to read its channels.
    fn add_client(
        self: &Arc<Self>,
        conf: Mount,
        [control, bulk]: [Arc<Channel>; 2],
        kind: ClientKind,
    ) -> Arc<Client> {
        let id = conf.id;
        let resumption = Resumption::default();
        let key = kind.key();
        let (ready, known) = match kind {
            ClientKind::Fused(..) => (resumption.ready.subscribe(), KnownInodes::default()),
            ClientKind::Dfsctl { .. } => (self.recovered.clone(), KnownInodes::all()),
        };
        let has_root = kind.is_dfsctl() || conf.snapshots.is_some();
        let root = if has_root { InodeNo::ROOT.0 } else { 0 };
        let client_id = ClientId(self.next_client_id.fetch_add(1, Ordering::Relaxed));
        let client = Arc::new_cyclic(|client: &Weak<Client>| Client {
            mounts: self.clone(),
            kind,
            resumption,
            ready,
            readers: AtomicUsize::new(0),
            finished: watch::Sender::new(false),
            predecessor: Mutex::default(),
            locker: match key {
                Some(key) => self.locks.register_as(
                    key.0,
                    Some(client_id),
                    lock::lost_lock_callback(client.clone()),
                ),
                None => self
                    .locks
                    .register(lock::lost_lock_callback(client.clone())),
            },
            id: client_id,
            lock_order: tokio::sync::Mutex::default(),
            conf,
            service: OnceLock::new(),
            control,
            bulk,
            root: AtomicU64::new(root),
            last_root: Mutex::default(),
            moved_to: Mutex::default(),
            open: Mutex::new(HashMap::new()),
            known: Mutex::new(known),
            used_dirs: dir_attrs::UsedDirs::default(),
            gates: gates::Gates::default(),
            subtree_files: SubtreeFiles::default(),
            local_changes: Mutex::default(),
            invalidated: watch::Sender::new(0),
            drained: watch::Sender::new(0),
            has_pins: AtomicBool::new(false),
            snapshot_slots: Mutex::default(),
            speculation: ahead::Speculation::default(),
            handles: AtomicU64::new(0),
            unpinned_opens: AtomicI64::new(0),
            backlog: Mutex::default(),
            backlogged: Notify::new(),
            backlog_shrunk: Condvar::new(),
            backlog_full: Notify::new(),
            backlog_left: watch::Sender::new(0),
            unanswered: Unanswered::default(),
            latency_queries: LatencyQueries::default(),
            load: load::LoadState::default(),
            dir_lock_queries: dir_locks::DirLockQueries::default(),
            is_told_of_watchers: Mutex::default(),
        });
        if let Some(key) = key {
            self.set_latest(key, &client);
        }
        let old = self.table.write().insert(id, client.clone());
        if let Some(old) = old {
            old.shutdown();
        }
        spawn(client.clone().drain_backlog());
        client
    }

    /// Whether the mount has been detached, or replaced by another fused.
    fn is_detached(&self, client: &Arc<Client>) -> bool {
        let table = self.table.read();
        !table.values().any(|other| Arc::ptr_eq(other, client))
    }

    /// Removes a client whose channel has closed, and closes all its handles.
    fn detach(self: &Arc<Self>, client: &Arc<Client>) {
        if client.has_pins.load(Ordering::Relaxed) {
            spawn(client.clone().unpin_and_shut_down());
        } else {
            client.shutdown();
        }
        // A dfsctl that has gone was killed, perhaps because it had lost a lock.
        if client.kind.is_dfsctl() {
            client.finished.send_replace(true);
        }
        self.table.write().retain(|_, c| !Arc::ptr_eq(c, client));
        client.backlogged.notify_one();
        self.read_barrier.held_lease().revoke_share(client.id.0);
        client.end_gates();
        if client.conf.events {
            self.events.must_check.notify_one();
        }
        let held: Vec<InodeNo> = client.open.lock().drain().map(|(ino, _)| ino).collect();
        held.into_iter()
            .for_each(|ino| self.release_if_unused_orphan(ino));
    }

    /// The record of each configured mount, for dfsctl.
    pub fn show(&self, confs: &[Mount]) -> Vec<CtlMount> {
        let table = self.table.read();
        let show = |conf: &Mount| {
            let client = table.get(&conf.id);
            CtlMount {
                id: conf.id,
                point: conf.point.to_string_lossy().into_owned(),
                subtree: conf.subtree.to_string_lossy().into_owned(),
                read_only: conf.read_only,
                open: client.map_or(0, |client| client.open_files()),
                state: match client {
                    None => MountState::Detached,
                    Some(_) if conf.snapshots.is_some() && !*self.quorum.borrow() => {
                        MountState::Serving
                    }
                    Some(client) if conf.dirty || client.is_ready() => MountState::Serving,
                    Some(_) => MountState::Starting,
                },
            }
        };
        confs.iter().map(show).collect()
    }
}
