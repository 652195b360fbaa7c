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

mod atime;
mod attrs;
mod coherence;
mod dispatch;
mod dotdot;
mod errno;
mod inflight;
mod interrupt;
mod invalidate;
mod killpriv;
pub mod locks;
pub mod lookup;
mod namespace;
pub mod open;
mod read;
pub mod readdir;
mod request;
mod revalidate;
mod size;
mod sparse;
pub mod write;
mod xattr;

use self::attrs::PendingSetattr;
use self::inflight::Inflight;
use self::interrupt::LockWaiters;
use self::locks::LockOwners;
use self::read::ReadQueue;
use self::write::PendingWrite;
use crate::raftd::{RaftdChannel, Reader};
use crate::state::changes::RecentChanges;
use crate::state::dir_cache::DirCache;
use crate::state::dotdot::ParentPins;
use crate::state::estale::EstaleRetries;
use crate::state::handle::Handles;
use crate::state::inode::Inodes;
use crate::state::invalidate::Invalidations;
use crate::state::kernel_cache::ThreadTable;
use crate::state::name_cache::NameCache;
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
use std::sync::{Arc, Condvar, Mutex};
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

/// raftd's response to a request, or an error such as a timeout.  It is valid as of `index`.
pub struct Response<'a> {
    id: ReqId,
    deadline: Instant,
    index: u64,
    result: Result<FsRep, FsError>,
    /// The new attributes of the directories that the operation changed.
    dirs: Vec<Attr>,
    fd: Option<OwnedFd>,
    data: &'a [u8],
}

impl Response<'_> {
    /// A GETATTR response made from cached attributes.
    pub(super) fn cached(deadline: Instant, index: u64, attr: Attr) -> Self {
        Response {
            id: ReqId(0),
            deadline,
            index,
            result: Ok(FsRep::Attr(attr)),
            dirs: Vec::new(),
            fd: None,
            data: &[],
        }
    }

    pub(super) fn failed(id: ReqId, deadline: Instant, error: FsError) -> Self {
        Response {
            id,
            deadline,
            index: 0,
            result: Err(error),
            dirs: Vec::new(),
            fd: None,
            data: &[],
        }
    }
}

pub type OnResponse = Box<dyn FnOnce(&Ops, Response<'_>) + Send>;

/// The continuation of a deferred reply.  It gets EIO if the deadline passes first.
pub type OnResume = Box<dyn FnOnce(&Ops, Result<(), Errno>) + Send>;

/// What to do when an entry of the in-flight table completes.
pub enum Completion {
    Callback(OnResponse),
    Write(Box<PendingWrite>),
    Setattr(Box<PendingSetattr>),
    /// Not a request to raftd, but a reply that waits for `resume_reply` or its deadline.
    Deferred(OnResume),
}

/// Where a READ or WRITE starts.
#[derive(Clone, Copy)]
pub struct FilePos {
    pub ino: InodeNo,
    pub fh: Fh,
    pub offset: u64,
}

/// A callback that waits for pending mutations.
pub type Wake = Box<dyn FnOnce(&Ops) + Send>;

struct State {
    cache_mode: CacheMode,
    /// The `strict` mount option: nothing is cached.
    strict: bool,
    inodes: Inodes<Wake>,
    handles: Handles,
    dir_streams: DirStreams,
    dir_cache: DirCache,
    /// The index of this mount's last SETATTR, which may have truncated a file.
    resized_index: u64,
    inflight: Inflight,
    changes: RecentChanges,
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
    quorum: bool,
    /// Space or a quota is nearly used up, so a write waits for raftd before it is acknowledged.
    low_space: bool,
    statfs: Option<Statfs>,
    /// The total `control_cost` of the pending writes on the control channel.
    control_bytes: u64,
    root_attr: Option<Attr>,
    lock_owners: LockOwners,
    lock_waiters: LockWaiters,
    parent_pins: ParentPins,
    /// Files opened by MKNOD on OpenBSD: the creating thread, the handle, and its timer's ID.
    preopened: HashMap<InodeNo, (u32, Fh, ReqId)>,
}

pub struct Ops {
    mount: Mount,
    control: Arc<RaftdChannel>,
    bulk: Arc<RaftdChannel>,
    state: Mutex<State>,
    timer: Condvar,
    /// Wakes the thread that polls for signals.
    lock_wait_began: Condvar,
    /// Access to /proc, where it exists.
    processes: Option<Processes>,
    pub reads: ReadQueue,
    pub invalidations: Invalidations,
    /// The kernel supports FUSE_NOTIFY_INC_EPOCH, which invalidates all names at once.
    can_inc_epoch: AtomicBool,
    /// The kernel supports FUSE_NOTIFY_PRUNE, which evicts unused inodes.
    can_prune: AtomicBool,
    /// The number of device readers that are blocked in `throttle_write`.
    blocked_readers: AtomicUsize,
    /// The number of threads that read the device.
    pub device_readers: usize,
}

impl Ops {
    /// `backing_max` limits the number of open backing files.
    pub fn new(
        mount: Mount,
        control: Arc<RaftdChannel>,
        bulk: Arc<RaftdChannel>,
        backing_max: usize,
        device_readers: usize,
        processes: Option<Processes>,
        parent_pins: ParentPins,
    ) -> Arc<Ops> {
        Arc::new(Ops {
            control,
            bulk,
            state: Mutex::new(State {
                cache_mode: CacheMode::Fused,
                strict: mount.strict,
                inodes: Inodes::new(backing_max),
                handles: Handles::default(),
                dir_streams: DirStreams::default(),
                dir_cache: DirCache::default(),
                resized_index: 0,
                inflight: Inflight::default(),
                changes: RecentChanges::default(),
                stale_dentries: StaleDentries::default(),
                lost_name_count: 0,
                late_waiters: HashMap::new(),
                estale: EstaleRetries::default(),
                threads: ThreadTable::default(),
                stale_page_waiters: BTreeMap::new(),
                name_cache: NameCache::default(),
                quorum: true,
                low_space: false,
                statfs: None,
                control_bytes: 0,
                root_attr: None,
                lock_owners: LockOwners::default(),
                lock_waiters: LockWaiters::default(),
                parent_pins,
                preopened: HashMap::new(),
            }),
            timer: Condvar::new(),
            lock_wait_began: Condvar::new(),
            processes,
            reads: ReadQueue::default(),
            invalidations: Invalidations::new(),
            can_inc_epoch: AtomicBool::new(false),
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

/// Starts all threads of this module, including one for each of the `channels` from raftd.
pub fn start(ops: &Arc<Ops>, channels: [Reader; 2]) {
    for reader in channels {
        dispatch::start(ops, reader);
    }
    read::start(ops);
    let lookups = lock(&ops.state).parent_pins.lookups();
    if let Some(lookups) = lookups {
        let ops = ops.clone();
        spawn("lookups", move || ops.read_lookup_acks(lookups));
    }
    let timer = ops.clone();
    spawn("timer", move || timer.run_timer());
    interrupt::start(ops);
}
