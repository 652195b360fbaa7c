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

//! The fused processes of this node: who has what open, what must be told to
//! whom, and (request.rs) what they ask for.  raftd only.
//!
//! A change that this node applied is pushed to every fused but the one that
//! asked for it, before that one has its answer; and only if that kernel was
//! ever told of the inode, since it cannot cache what it does not know.

mod atime;
mod channel;
mod client;
mod invalidate;
mod lock;
mod loss;
mod low_space;
mod multi_entry;
mod open;
mod orphan;
mod pace;
mod pending;
mod read;
mod request;
mod seek;
mod speculate;
mod write;

use crate::env::clock::Instant;
use crate::env::task::spawn;
use crate::fs::{dirent, OpError};
use crate::raft::proposer::{ClientId, Proposer};
use crate::raft::read_index::ReadIndex;
use crate::session::delegation::Delegations;
use crate::session::locks::Locks;
use crate::session::staleness::Staleness;
use crate::store::Store;
use crate::util::{Condvar, Mutex, RwLock};
use atime::Accesses;
use channel::Channel;
use common::conf::{Mount, MountId};
use common::ctl::{CtlMount, MountState};
use common::fs::{FsError, InodeNo};
use common::msg::{ChannelKind, RaftdToFused};
use loss::Losses;
use low_space::LowSpace;
use orphan::Orphans;
use pending::PendingMutations;
use std::collections::{BTreeMap, HashMap, HashSet, VecDeque};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use tokio::sync::{watch, Notify};
use write::Mutation;

/// Beyond so many inodes a kernel counts as knowing all.
const KNOWN_MAX: usize = 1 << 18;

/// All mounts of this node, and what they share.
pub struct Mounts {
    pub store: Arc<Store>,
    pub proposer: Arc<Proposer>,
    pub locks: Arc<Locks>,
    pub barrier: ReadIndex,
    pub delegations: Arc<Delegations>,
    pub dirty: DirtyReads,
    /// True once this node has applied all that was in its log at the start
    /// and committed: before that it would show the past; and the log knows
    /// the room of its disk.
    pub recovered: watch::Receiver<bool>,
    pub quorum: watch::Receiver<bool>,
    /// Highest index applied here.
    pub applied: watch::Receiver<u64>,
    table: RwLock<BTreeMap<MountId, Arc<Client>>>,
    next_client_id: AtomicU64,
    last_fence: AtomicU64,
    pending: Mutex<HashMap<InodeNo, PendingMutations>>,
    orphans: Mutex<Orphans>,
    orphaned: Notify,
    /// The others take this node for dead.
    evicted: watch::Sender<bool>,
    accesses: Accesses,
    low_space: Mutex<LowSpace>,
    pace: pace::Pace,
    losses: Mutex<Losses>,
}

/// What mounts must know that show what this node has without asking others.
pub struct DirtyReads {
    pub staleness: Arc<Staleness>,
    /// What this node knew to be committed at the start: before it has applied
    /// that it would show the past.
    pub committed: u64,
    /// What may have changed, as long as this node has not recovered.
    pub uncertain: HashSet<InodeNo>,
}

/// One mount.
pub struct Client {
    mounts: Arc<Mounts>,
    id: ClientId,
    /// Its number among those that may lock.
    locker: u64,
    pub conf: Mount,
    control: Arc<Channel>,
    bulk: Arc<Channel>,
    /// The directory that is the mount's root; 0 while it has not been found.
    root: AtomicU64,
    open: Mutex<HashMap<InodeNo, OpenCount>>,
    known: Mutex<KnownInodes>,
    /// How often it was told that others have taken a name away.
    moved: AtomicU64,
    /// The last fence that it has passed.
    fenced: watch::Sender<u64>,
    /// An acknowledged operation of this mount was lost, and no fsync(2) has failed since.
    has_lost: AtomicBool,
    /// When speculation last waited in vain for ordinary mutations to end.
    drain_failed_at: Mutex<Option<Instant>>,
    handles: AtomicU64,
    /// Changes that wait for room in the window, in their order.
    backlog: Mutex<VecDeque<Mutation>>,
    backlogged: Notify,
    backlog_shrunk: Condvar,
}

#[derive(Default)]
struct OpenCount {
    count: u32,
    /// At least one of these opens has succeeded.
    confirmed: bool,
}

/// The inodes that a kernel may have cached.
enum KnownInodes {
    Some(HashSet<InodeNo>),
    All,
}

impl Mounts {
    pub fn new(
        locks: Arc<Locks>,
        barrier: ReadIndex,
        delegations: Arc<Delegations>,
        dirty: DirtyReads,
        recovered: watch::Receiver<bool>,
        quorum: watch::Receiver<bool>,
        applied: watch::Receiver<u64>,
    ) -> Arc<Mounts> {
        Arc::new(Mounts {
            store: locks.store.clone(),
            proposer: locks.proposer.clone(),
            locks,
            barrier,
            delegations,
            dirty,
            recovered,
            quorum,
            applied,
            table: RwLock::new(BTreeMap::new()),
            next_client_id: AtomicU64::new(0),
            last_fence: AtomicU64::new(0),
            pending: Mutex::new(HashMap::new()),
            orphans: Mutex::default(),
            orphaned: Notify::new(),
            evicted: watch::Sender::new(false),
            accesses: Accesses::default(),
            low_space: Mutex::default(),
            pace: pace::Pace::default(),
            losses: Mutex::default(),
        })
    }

    /// The tasks that last as long as raftd.
    pub fn start(self: &Arc<Self>) {
        spawn(self.clone().watch_quorum());
        spawn(self.clone().watch_age());
        spawn(self.clone().watch_space());
        spawn(self.clone().release_orphans());
        spawn(self.clone().reinstate_session());
        spawn(self.clone().propose_atimes());
    }

    fn all(&self) -> Vec<Arc<Client>> {
        let table = self.table.read();
        table.values().cloned().collect()
    }

    /// A fused has both its sockets: serve it.
    pub fn attach(
        self: &Arc<Self>,
        conf: Mount,
        control: OwnedFd,
        bulk: OwnedFd,
    ) -> io::Result<()> {
        let (control, control_reader) = Channel::new(control)?;
        let (bulk, bulk_reader) = Channel::new(bulk)?;
        let id = conf.id;
        let client = Arc::new_cyclic(|client: &Weak<Client>| Client {
            mounts: self.clone(),
            locker: self.locks.register(lock::lost(client.clone())),
            id: ClientId(self.next_client_id.fetch_add(1, Ordering::Relaxed)),
            conf,
            control,
            bulk,
            root: AtomicU64::new(0),
            open: Mutex::new(HashMap::new()),
            known: Mutex::new(KnownInodes::Some(HashSet::new())),
            moved: AtomicU64::new(0),
            fenced: watch::Sender::new(0),
            has_lost: AtomicBool::new(false),
            drain_failed_at: Mutex::default(),
            handles: AtomicU64::new(0),
            backlog: Mutex::default(),
            backlogged: Notify::new(),
            backlog_shrunk: Condvar::new(),
        });
        let old = {
            let mut table = self.table.write();
            table.insert(id, client.clone())
        };
        if let Some(old) = old {
            old.shutdown();
        }
        if client.conf.ahead {
            self.delegations.enable();
        }
        let quorum = *self.quorum.borrow();
        client.push(&RaftdToFused::Quorum(quorum));
        self.send_low_space(&client);
        spawn(client.clone().drain_backlog());
        let control = client.clone().start(ChannelKind::Control, control_reader);
        control
            .and_then(|()| client.clone().start(ChannelKind::Bulk, bulk_reader))
            .inspect_err(|_| self.detach(&client))
    }

    /// Whether the mount has been detached, or replaced by another fused.
    fn is_detached(&self, client: &Arc<Client>) -> bool {
        let table = self.table.read();
        !table.values().any(|f| Arc::ptr_eq(f, client))
    }

    /// A lane has ended: the mount is gone, and what it held open with it.
    fn detach(&self, client: &Arc<Client>) {
        client.shutdown();
        let mut table = self.table.write();
        if table
            .get(&client.conf.id)
            .is_some_and(|f| Arc::ptr_eq(f, client))
        {
            table.remove(&client.conf.id);
        }
        drop(table);
        client.backlogged.notify_one();
        let held: Vec<InodeNo> = client.open.lock().drain().map(|(ino, _)| ino).collect();
        held.into_iter().for_each(|ino| self.closed(ino));
    }

    /// The directory that a mount shows as its root.
    pub fn root(&self, conf: &Mount) -> Result<InodeNo, OpError> {
        let table = self.table.read();
        match table.get(&conf.id).and_then(|client| client.root()) {
            Some(root) => Ok(root),
            None => {
                let path = conf.subtree.as_os_str().as_bytes();
                dirent::walk(&self.store.meta().read(), InodeNo::ROOT, path)
            }
        }
    }

    /// Names a mount whose subtree does not exist.
    pub fn subtree_alarm(&self) -> Option<String> {
        let is_missing =
            |conf: &Mount| matches!(self.root(conf), Err(OpError::Fs(FsError::NotFound)));
        let clients = self.all().into_iter().filter(|_| *self.recovered.borrow());
        let conf = clients.map(|client| client.conf.clone()).find(is_missing)?;
        let (point, subtree) = (conf.point.display(), conf.subtree.display());
        Some(format!(
            "mount {point}: waiting for {subtree} to be created"
        ))
    }

    pub fn show(&self, confs: &[Mount]) -> Vec<CtlMount> {
        let table = self.table.read();
        confs
            .iter()
            .map(|conf| {
                let client = table.get(&conf.id);
                CtlMount {
                    id: conf.id,
                    point: conf.point.to_string_lossy().into_owned(),
                    subtree: conf.subtree.to_string_lossy().into_owned(),
                    read_only: conf.read_only,
                    open: client.map_or(0, |f| f.handles.load(Ordering::Relaxed)),
                    state: match client {
                        None => MountState::Detached,
                        Some(_) if conf.dirty || *self.recovered.borrow() => MountState::Serving,
                        Some(_) => MountState::Starting,
                    },
                }
            })
            .collect()
    }
}

impl KnownInodes {
    /// True if it is new.
    fn add(&mut self, ino: InodeNo) -> bool {
        let KnownInodes::Some(set) = self else {
            return false;
        };
        let new = set.insert(ino);
        if set.len() > KNOWN_MAX {
            *self = KnownInodes::All;
        }
        new
    }

    fn has(&self, ino: InodeNo) -> bool {
        match self {
            KnownInodes::Some(set) => set.contains(&ino),
            KnownInodes::All => true,
        }
    }
}
