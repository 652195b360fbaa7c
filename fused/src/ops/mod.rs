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

use self::attrs::Setting;
use self::inflight::Requests;
use self::interrupt::Waiters;
use self::locks::Owners;
use self::read::Reads;
use self::write::Writing;
use crate::raftd::Lane;
use crate::state::changes::Changes;
use crate::state::dir_cache::Dirs;
use crate::state::dotdot::Parents;
use crate::state::estale::Retries;
use crate::state::handle::Handles;
use crate::state::inode::Inodes;
use crate::state::invalidate::Invalidations;
use crate::state::kernel_cache::Threads;
use crate::state::name_cache::Names;
use crate::state::readdir::Listings;
use crate::state::stale_dentries::LostNames;
use crate::state::Keeper;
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
pub struct Known {
    pub attr: Attr,
    pub ttl: Duration,
}

/// What raftd said, or that it did not in time.
pub struct Answer<'a> {
    id: ReqId,
    deadline: Instant,
    index: u64,
    result: Result<FsRep, FsError>,
    /// What the change has made of the directories it was in.
    dirs: Vec<Attr>,
    fd: Option<OwnedFd>,
    data: &'a [u8],
}

impl Answer<'_> {
    /// What raftd has said before it was asked.
    pub(super) fn told(deadline: Instant, index: u64, attr: Attr) -> Self {
        Answer {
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
        Answer {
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
pub type OnAnswer = Box<dyn FnOnce(&Ops, Answer<'_>) + Send>;

/// What is done with an answer that was held back; or it was for too long.
pub type OnRelease = Box<dyn FnOnce(&Ops, Result<(), Errno>) + Send>;

/// What happens with the answer of a request.
pub enum Then {
    Answer(OnAnswer),
    Write(Box<Writing>),
    Setattr(Box<Setting>),
    /// The answer is known and waits until the kernel has dropped what it
    /// makes stale.
    Held(OnRelease),
}

/// Where to read.
#[derive(Clone, Copy)]
pub struct At {
    pub ino: InodeNo,
    pub fh: Fh,
    pub offset: u64,
}

/// What is done when changes under way are over.
pub type Wake = Box<dyn FnOnce(&Ops) + Send>;

struct State {
    keeper: Keeper,
    /// Nothing may be kept that others could change.
    strict: bool,
    inodes: Inodes<Wake>,
    handles: Handles,
    listings: Listings,
    dirs: Dirs,
    /// The last entry by which this mount may have cut some file.
    resized: u64,
    requests: Requests,
    changes: Changes,
    lost: LostNames,
    /// How often raftd has told that others have taken a name away.
    moved: u64,
    /// Who must not overtake changes whose time is over, but which may still
    /// happen.
    late_waits: HashMap<InodeNo, Vec<Wake>>,
    retries: Retries,
    threads: Threads,
    /// Inodes with pages that are old, and stay until nobody looks; and the answers
    /// that wait for that.
    old: BTreeMap<InodeNo, Vec<ReqId>>,
    names: Names,
    quorum: bool,
    /// Little room is left somewhere.
    short: bool,
    statfs: Option<Statfs>,
    /// Bytes of the pending writes that went over the control lane.
    quick_bytes: u64,
    root: Option<Attr>,
    locks: Owners,
    waiters: Waiters,
    parents: Parents,
    /// Files that were opened when they were made: for which thread, and what closes
    /// them if it does not want that.
    to_open: HashMap<InodeNo, (u32, Fh, ReqId)>,
}

pub struct Ops {
    mount: Mount,
    control: Arc<Lane>,
    bulk: Arc<Lane>,
    state: Mutex<State>,
    timer: Condvar,
    /// Somebody waits for a lock.
    waiting: Condvar,
    /// Where it is seen who asks, if it can be.
    processes: Option<Processes>,
    pub reads: Reads,
    pub invalidations: Invalidations,
    /// The kernel can drop all names at once.
    epochs: AtomicBool,
    /// And forgets inodes that it does not use.
    prunes: AtomicBool,
    /// Device readers that wait for room for a WRITE.
    parked: AtomicUsize,
    /// How many there are.
    pub readers: usize,
}

impl Ops {
    /// `cap` is how many backing files may be open, `readers` how many threads
    /// read the device.
    pub fn new(
        mount: Mount,
        control: Arc<Lane>,
        bulk: Arc<Lane>,
        cap: usize,
        readers: usize,
        processes: Option<Processes>,
        parents: Parents,
    ) -> Arc<Ops> {
        Arc::new(Ops {
            control,
            bulk,
            state: Mutex::new(State {
                keeper: Keeper::Fused,
                strict: mount.strict,
                inodes: Inodes::new(cap),
                handles: Handles::default(),
                listings: Listings::default(),
                dirs: Dirs::default(),
                resized: 0,
                requests: Requests::default(),
                changes: Changes::default(),
                lost: LostNames::default(),
                moved: 0,
                late_waits: HashMap::new(),
                retries: Retries::default(),
                threads: Threads::default(),
                old: BTreeMap::new(),
                names: Names::default(),
                quorum: true,
                short: false,
                statfs: None,
                quick_bytes: 0,
                root: None,
                locks: Owners::default(),
                waiters: Waiters::default(),
                parents,
                to_open: HashMap::new(),
            }),
            timer: Condvar::new(),
            waiting: Condvar::new(),
            processes,
            reads: Reads::default(),
            invalidations: Invalidations::new(),
            epochs: AtomicBool::new(false),
            prunes: AtomicBool::new(false),
            parked: AtomicUsize::new(0),
            mount,
            readers,
        })
    }

    /// The kernel has said in its INIT what it can; until then it was told
    /// nothing that could be kept.
    pub fn set_keeper(&self, keeper: Keeper) {
        lock(&self.state).keeper = keeper;
    }

    pub fn keeper(&self) -> Keeper {
        lock(&self.state).keeper
    }
}

/// Starts the timer: no request waits longer than its time, whatever raftd
/// does.  And who hears of the process for lookups, if there is one.
pub fn start(ops: &Arc<Ops>) {
    let lookups = lock(&ops.state).parents.lookups();
    if let Some(lookups) = lookups {
        let ops = ops.clone();
        spawn("lookups", move || ops.hear_lookups(lookups));
    }
    let ops = ops.clone();
    spawn("timer", move || ops.watch());
}
