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

//! The file system operations: each kernel request becomes requests to raftd and one reply.  This
//! module chooses the errno, and knows nothing of fuser.
//!
//! `Ops` is shared by all threads, and the files of this directory add its methods.  Operations are
//! asynchronous: the reply is sent by whichever thread has the result, be it a device reader, a
//! reader of raftd or of backing files, a notifier, or the timer.  `State` is locked only for
//! bookkeeping, never during a write to the kernel or to raftd.

pub mod abandon;
mod attrs;
mod coherence;
mod cred;
mod dentries;
mod dispatch;
mod dotdot;
mod errno;
mod exec;
mod existing;
mod follow;
mod getattr;
mod groups;
mod inflight;
pub mod interrupt;
mod invalidate;
pub mod locks;
pub mod lookup;
mod lookup_process;
mod namespace;
pub mod open;
mod outage;
mod read;
mod read_lease;
pub mod readdir;
mod reconnect;
mod request;
mod resolve;
mod retry;
mod revalidate;
mod size;
mod sparse;
mod stale_lookup;
mod takeover;
mod unlock;
pub mod write;
mod xattr;

use self::attrs::PendingSetattr;
use self::inflight::Inflight;
use self::interrupt::Calls;
use self::locks::LockWaiter;
use self::outage::Outage;
use self::read::BackingRead;
use self::write::PendingWrite;
use crate::raftd::{free_spare_buffers, RaftdChannel};
use crate::state::appends::Appends;
use crate::state::changes::RecentChanges;
use crate::state::dentries::Dentries;
use crate::state::dir_cache::DirCache;
use crate::state::dotdot::ParentPins;
use crate::state::estale::EstaleRetries;
use crate::state::handle::Handles;
use crate::state::inode::Inodes;
use crate::state::invalidate::Invalidations;
use crate::state::kernel_cache::ThreadTable;
use crate::state::lock_owners::LockOwners;
use crate::state::lookup_pins::LookupPins;
use crate::state::lookup_process::LookupProcess;
use crate::state::mirror::Saved;
use crate::state::name_cache::NameCache;
use crate::state::open_cache::OpenCache;
use crate::state::read_lease::ReadLease;
use crate::state::read_queue::ReadQueue;
use crate::state::readdir::DirStreams;
use crate::state::stale_dentries::StaleDentries;
use crate::state::CacheMode;
use crate::util::{lock, spawn};
use common::conf::Mount;
use common::fs::{Attr, Cred, Fh, FsError, InodeNo, ReqId, Statfs};
use common::msg::FsRep;
use common::sys::pending::Processes;
use nix::errno::Errno;
use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex, MutexGuard};
use std::time::{Duration, Instant};

/// A callback that sends the reply to the kernel.
pub type Reply<T> = Box<dyn FnOnce(Result<T, Errno>) + Send>;

pub type DataReply = Box<dyn FnOnce(Result<&[u8], Errno>) + Send>;

/// The credentials and thread ID of a request.
#[derive(Clone, Copy)]
pub struct Caller {
    pub cred: Cred,
    pub pid: u32,
}

/// Attributes, and how long the kernel may cache them.
pub struct AttrOut {
    pub attr: Attr,
    pub ttl: Duration,
}

impl AttrOut {
    fn uncached(attr: Attr) -> AttrOut {
        let ttl = Duration::ZERO;
        AttrOut { attr, ttl }
    }
}

/// The key and deadline of an in-flight entry.  A deferred reply reuses those of its request.
#[derive(Clone, Copy)]
struct Slot {
    id: ReqId,
    deadline: Instant,
}

impl Slot {
    /// A slot without a request; `defer_reply` allocates its ID.
    fn until(deadline: Instant) -> Slot {
        let id = ReqId(0);
        Slot { id, deadline }
    }
}

/// raftd's response to a request, or an error such as a timeout.  It is valid as of `index`.
pub struct Response<'a> {
    slot: Slot,
    index: u64,
    result: Result<FsRep, FsError>,
    /// The new attributes of the directories that the operation changed.
    dirs: Vec<Attr>,
    fd: Option<OwnedFd>,
    data: &'a [u8],
}

impl Response<'_> {
    /// A response that does not come from raftd: a cached result, a refusal or a timeout.
    fn local(slot: Slot, index: u64, result: Result<FsRep, FsError>) -> Self {
        Response {
            slot,
            index,
            result,
            dirs: Vec::new(),
            fd: None,
            data: &[],
        }
    }
}

/// The continuation of a request.  It is called once: with the response, a refusal or a timeout.
pub trait OnResponse: FnOnce(&Ops, Response<'_>) + Send + 'static {}
impl<F: FnOnce(&Ops, Response<'_>) + Send + 'static> OnResponse for F {}

/// The continuation of a deferred reply.  It gets EIO if the deadline passes first.
pub trait OnResume: FnOnce(&Ops, Result<(), Errno>) + Send + 'static {}
impl<F: FnOnce(&Ops, Result<(), Errno>) + Send + 'static> OnResume for F {}

/// What to do when an entry of the in-flight table completes.
pub enum Completion {
    Callback(Box<dyn OnResponse>),
    Write(Box<PendingWrite>),
    Setattr(Box<PendingSetattr>),
    /// Not a request to raftd, but a reply that waits for `resume_reply` or its deadline.
    Deferred(Box<dyn OnResume>),
}

/// A name in a directory.
#[derive(Clone, Copy)]
pub struct Dentry<'a> {
    pub parent: InodeNo,
    pub name: &'a [u8],
}

impl<'a> Dentry<'a> {
    pub fn new(parent: InodeNo, name: &'a [u8]) -> Self {
        Dentry { parent, name }
    }
}

/// A position in an open file or directory.
#[derive(Clone, Copy)]
pub struct FilePos {
    pub ino: InodeNo,
    pub fh: Fh,
    pub offset: u64,
}

/// A callback that waits for pending mutations.
pub type Wake = Box<dyn FnOnce(&Ops) + Send>;

type Locked<'a> = MutexGuard<'a, State>;

#[derive(Default)]
struct State {
    cache_mode: CacheMode,
    /// The `strict` mount option: nothing is cached.
    strict: bool,
    /// The kernel cannot map a file that is open for direct I/O: Linux before 6.6.
    cannot_map_direct: bool,
    /// The `snapshots` mount option.
    shows_snapshots: bool,
    /// The snapshot that each slot in the inode numbers means.
    snapshot_slots: HashMap<u16, (u64, Saved)>,
    inodes: Inodes<Wake>,
    handles: Handles,
    dir_streams: DirStreams,
    dir_cache: DirCache,
    /// The index of this mount's last SETATTR, which may have truncated a file.
    resized_index: u64,
    inflight: Inflight,
    changes: RecentChanges,
    dentries: Dentries,
    lookup_process: LookupProcess,
    stale_dentries: StaleDentries,
    /// How many remote removals of a name raftd has reported.
    lost_name_count: u64,
    /// Callbacks that wait for an inode's timed-out mutations, which may still be applied.
    late_waiters: HashMap<InodeNo, Vec<Wake>>,
    estale: EstaleRetries,
    threads: ThreadTable,
    /// Inodes whose page invalidation is postponed (size.rs), and the replies that wait for it.
    stale_page_waiters: BTreeMap<InodeNo, Vec<ReqId>>,
    name_cache: NameCache,
    read_lease: Option<ReadLease>,
    open_cache: OpenCache,
    /// The reads for the next `LeaseUse`, and the `unpinned_opens` of the last on this connection.
    leased_reads: u32,
    reported_unpinned: Option<i64>,
    quorum: bool,
    /// The mount has had an earlier connection to raftd, and may have missed invalidations.
    has_reconnected: bool,
    outage: Option<Outage>,
    /// The end of the lease on the locks, on the boot clock.  None once an outage has outlasted it.
    lease: Option<(Duration, Saved)>,
    /// The inode and owner of each LockLost that is not acknowledged yet.
    lost_locks: Vec<(InodeNo, u64)>,
    /// Space or a quota is nearly used up, so a write waits for raftd before it is acknowledged.
    low_space: bool,
    /// A snapshot exists, so an overwrite waits for raftd too: it may need space for a copy.
    has_snapshots: bool,
    statfs: Option<Statfs>,
    /// The total `control_cost` of the pending writes on the control channel.
    control_bytes: u64,
    /// The last append that was corked (write.rs).  It may have been sent since.
    last_corked: Option<ReqId>,
    root_attr: Option<Attr>,
    lock_owners: LockOwners<Wake>,
    /// The blocking lock requests, by the kernel's request ID.
    lock_waiters: HashMap<u64, LockWaiter>,
    /// The deferred answers to `AwaitUnlocks` that wait for a RELEASE of the inode.
    release_waiters: HashMap<InodeNo, Vec<ReqId>>,
    parent_pins: ParentPins,
    lookup_pins: LookupPins,
    /// The threads that have lately resolved a name without a quorum, and until when that counts.
    unverified: HashMap<u32, Instant>,
    appends: Appends,
    /// Files opened by MKNOD on OpenBSD: the creating thread, the handle, and its timer's ID.
    preopened: HashMap<InodeNo, (u32, Fh, ReqId)>,
}

pub struct Ops {
    mount: Mount,
    control: Arc<RaftdChannel>,
    bulk: Arc<RaftdChannel>,
    state: Mutex<State>,
    timer: Condvar,
    outage_changed: Condvar,
    /// Signalled when `State::uses_read_lease` becomes true.
    read_lease_used: Condvar,
    /// Signalled when `ParentPins::is_busy` may have become true.
    parent_pins_used: Condvar,
    /// The kernel's requests that a signal can end.
    calls: Arc<Calls>,
    /// Access to /proc, where it exists.
    processes: Option<Processes>,
    recent_creds: Mutex<cred::RecentCreds>,
    reads: ReadQueue<BackingRead>,
    pub invalidations: Invalidations,
    /// The kernel supports FUSE_EXPIRE_ONLY, which invalidates a name without dropping it.
    pub can_expire: AtomicBool,
    /// The kernel's buffer for READDIR is larger than a page.
    pub has_large_readdir: AtomicBool,
    /// The kernel supports FUSE_NOTIFY_PRUNE, which evicts unused inodes.
    pub can_prune: AtomicBool,
    /// The number of device readers that are blocked in `throttle_write`.
    blocked_readers: AtomicUsize,
    pub device_readers: usize,
}

impl Ops {
    /// `backing_max` limits the number of open backing files.
    pub fn new(
        mount: Mount,
        backing_max: usize,
        device_readers: usize,
        processes: Option<Processes>,
        parent_pins: ParentPins,
    ) -> Arc<Ops> {
        let [control, bulk] = RaftdChannel::pair();
        // Each entry of the open cache may keep a backing file open.
        let cached_max = backing_max / 4;
        Arc::new(Ops {
            control,
            bulk,
            state: Mutex::new(State {
                strict: mount.strict,
                shows_snapshots: mount.snapshots.is_some(),
                inodes: Inodes::new(backing_max - cached_max),
                open_cache: OpenCache::new(cached_max),
                quorum: true,
                parent_pins,
                ..State::default()
            }),
            timer: Condvar::new(),
            outage_changed: Condvar::new(),
            read_lease_used: Condvar::new(),
            parent_pins_used: Condvar::new(),
            calls: Arc::default(),
            processes,
            recent_creds: Mutex::default(),
            reads: ReadQueue::default(),
            invalidations: Invalidations::default(),
            can_expire: AtomicBool::new(false),
            has_large_readdir: AtomicBool::new(false),
            can_prune: AtomicBool::new(false),
            blocked_readers: AtomicUsize::new(0),
            mount,
            device_readers,
        })
    }

    /// Sets the cache mode during INIT, before anything can have been cached.
    pub fn set_cache_mode(&self, cache_mode: CacheMode) {
        lock(&self.state).cache_mode = cache_mode;
    }

    pub fn cache_mode(&self) -> CacheMode {
        lock(&self.state).cache_mode
    }
}

/// How often fused returns unused buffers and free heap memory to the system.
const TRIM_INTERVAL: Duration = Duration::from_secs(20);

/// Starts the threads of this module, except those that `connect` starts.
pub fn start(ops: &Arc<Ops>) {
    read::start(ops);
    read_lease::start(ops);
    outage::start(ops);
    let timer = ops.clone();
    spawn("timer", move || timer.run_timer());
    interrupt::start(ops);
    spawn("trim", || loop {
        std::thread::sleep(TRIM_INTERVAL);
        free_spare_buffers();
        common::sys::memory::trim_heap();
    });
}
