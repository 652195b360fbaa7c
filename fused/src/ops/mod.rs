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

//! What the kernel asks for, as requests to raftd and answers back.  fused
//! only.  The one place where an errno is chosen; it knows neither the FUSE
//! library nor any path.
//!
//! A request is answered by whoever has the answer: the thread that read it,
//! the one that reads raftd, a reader of backing files, or the timer when its
//! time is over.  The state is locked for bookkeeping only, never while one
//! of them talks to the kernel or to raftd.
//!
//! ```text
//!  WRITE read --> pending --Accepted--> answered --Rep--> applied
//!                    |                     |
//!                    +--Rep: error         +--Rep: error, or time over -->
//!                       or time over:         error kept on the handle for
//!                       answered with it      the next write, fsync, close
//! ```
//!
//! A small write does not wait for Accepted: it goes over the control lane, as
//! everything does that could depend on it, and raftd keeps the order of a
//! lane.  So does a large one of an inode that has small ones under way.

mod atime;
mod attrs;
mod coherence;
pub mod dispatch;
mod dotdot;
mod errno;
mod inflight;
pub mod interrupt;
mod invalidate;
mod killpriv;
pub mod locks;
pub mod lookup;
mod namespace;
pub mod open;
pub mod read;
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
use crate::raftd::RaftdChannel;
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
use common::fs::FsError;
use common::fs::{Attr, Cred, Fh, InodeNo, ReqId, Statfs};
use common::msg::FsRep;
use common::sys::pending::Processes;
use nix::errno::Errno;
use std::collections::{BTreeMap, HashMap};
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::sync::{Arc, Condvar, Mutex};
use std::time::Duration;
use std::time::Instant;

/// An answer to the kernel.
pub type Reply<T> = Box<dyn FnOnce(Result<T, Errno>) + Send>;

pub type DataReply = Box<dyn FnOnce(Result<&[u8], Errno>) + Send>;

/// Who asks: in whose rights, and the thread that waits for the answer.
#[derive(Clone, Copy)]
pub struct Caller {
    pub cred: Cred,
    pub pid: u32,
}

/// Attributes, and how long the kernel may keep them.
pub struct AttrOut {
    pub attr: Attr,
    pub ttl: Duration,
}

/// What raftd said, or that it did not in time.
pub struct Response<'a> {
    id: ReqId,
    deadline: Instant,
    index: u64,
    result: Result<FsRep, FsError>,
    /// What the change has made of the directories it was in.
    dirs: Vec<Attr>,
    fd: Option<OwnedFd>,
    data: &'a [u8],
}

impl Response<'_> {
    /// What raftd has said before it was asked.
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

/// What is done with an answer of raftd.
pub type OnResponse = Box<dyn FnOnce(&Ops, Response<'_>) + Send>;

/// What is done with an answer that was held back; or it was for too long.
pub type OnResume = Box<dyn FnOnce(&Ops, Result<(), Errno>) + Send>;

/// What happens with the answer of a request.
pub enum Completion {
    Callback(OnResponse),
    Write(Box<PendingWrite>),
    Setattr(Box<PendingSetattr>),
    /// The answer is known and waits until the kernel has dropped what it
    /// makes stale.
    Deferred(OnResume),
}

/// Where to read.
#[derive(Clone, Copy)]
pub struct FilePos {
    pub ino: InodeNo,
    pub fh: Fh,
    pub offset: u64,
}

/// What is done when changes under way are over.
pub type Wake = Box<dyn FnOnce(&Ops) + Send>;

struct State {
    cache_mode: CacheMode,
    /// Nothing may be kept that others could change.
    strict: bool,
    inodes: Inodes<Wake>,
    handles: Handles,
    dir_streams: DirStreams,
    dir_cache: DirCache,
    /// The last entry by which this mount may have cut some file.
    resized_index: u64,
    inflight: Inflight,
    changes: RecentChanges,
    stale_dentries: StaleDentries,
    /// How often raftd has told that others have taken a name away.
    lost_name_count: u64,
    /// Who must not overtake changes whose time is over, but which may still
    /// happen.
    late_waiters: HashMap<InodeNo, Vec<Wake>>,
    estale: EstaleRetries,
    threads: ThreadTable,
    /// Inodes with pages that are old, and stay until nobody looks; and the answers
    /// that wait for that.
    stale_page_waiters: BTreeMap<InodeNo, Vec<ReqId>>,
    name_cache: NameCache,
    quorum: bool,
    /// Little room is left somewhere.
    low_space: bool,
    statfs: Option<Statfs>,
    /// Bytes of the pending writes that went over the control lane.
    control_bytes: u64,
    root_attr: Option<Attr>,
    lock_owners: LockOwners,
    lock_waiters: LockWaiters,
    parent_pins: ParentPins,
    /// Files that were opened when they were made: for which thread, and what closes
    /// them if it does not want that.
    preopened: HashMap<InodeNo, (u32, Fh, ReqId)>,
}

pub struct Ops {
    mount: Mount,
    control: Arc<RaftdChannel>,
    bulk: Arc<RaftdChannel>,
    state: Mutex<State>,
    timer: Condvar,
    /// Somebody waits for a lock.
    lock_wait_began: Condvar,
    /// Where it is seen who asks, if it can be.
    processes: Option<Processes>,
    pub reads: ReadQueue,
    pub invalidations: Invalidations,
    /// The kernel can drop all names at once.
    can_inc_epoch: AtomicBool,
    /// And forgets inodes that it does not use.
    can_prune: AtomicBool,
    /// Device readers that wait for room for a WRITE.
    blocked_readers: AtomicUsize,
    /// How many there are.
    pub device_readers: usize,
}

impl Ops {
    /// `cap` is how many backing files may be open, `readers` how many threads
    /// read the device.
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

    /// The kernel has said in its INIT what it can; until then it was told
    /// nothing that could be kept.
    pub fn set_cache_mode(&self, cache_mode: CacheMode) {
        lock(&self.state).cache_mode = cache_mode;
    }

    pub fn cache_mode(&self) -> CacheMode {
        lock(&self.state).cache_mode
    }
}

/// Starts the timer: no request waits longer than its time, whatever raftd
/// does.  And who hears of the process for lookups, if there is one.
pub fn start(ops: &Arc<Ops>) {
    let lookups = lock(&ops.state).parent_pins.lookups();
    if let Some(lookups) = lookups {
        let ops = ops.clone();
        spawn("lookups", move || ops.read_lookup_acks(lookups));
    }
    let ops = ops.clone();
    spawn("timer", move || ops.run_timer());
}
