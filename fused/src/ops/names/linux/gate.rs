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

//! Gates let Linux keep names and the attributes of files for much longer than a read lease.
//!
//! Linux checks the search permission of a directory before it uses any name in it, and first waits
//! for a GETATTR if the directory's attributes are invalid.  Those attributes are thus a *gate* to
//! its names.  Invalidating a name needs the directory's lock, but closing the gate needs none.
//!
//! 1. A gate has a TTL only while the lease covers the directory's names, and none of them is stale.
//! 2. Before a change, raftd recalls the gate or the file's attributes (recall.rs).  All gates are
//!    closed before the lease ends.
//! 3. The GETATTR of a closed gate is answered under the lease or after a read barrier, and then only
//!    when the kernel has no stale name in that directory, and no file with old attributes.
//! 4. The holder of the directory's lock may itself be waiting at the gate.  So if the notifier is
//!    stuck, the lookup process *revalidates* the stale name.  Its first GETATTR gets ESTALE, Linux
//!    repeats the step with a LOOKUP, and the reply to that expires the name without the lock.  If
//!    that fails too, the waiting GETATTR gets ESTALE, which makes Linux unlock and retry.
//!    A name therefore gets no TTL where that process cannot reach it.
//! 5. A directory in which no name has a TTL is no gate, and needs only its permissions leased.
//!
//! The root's GETATTR must succeed without raftd.  So the TTLs of its names end with the lease, and a
//! name that is moved there expires.  Any other gate that is answered without a lease or barrier
//! first has all its names expired.
//!
//! Before Linux 6.2, only rule 4 can expire a name that is still right, one name at a time.  After a
//! restart of raftd that would close a large directory for seconds, so there all names end with the lease.

use super::dentry_table::Name;
use super::gate_table::{GateTable, NameTtl};
use super::mounts::RenamedDirs;
use super::moves::Moves;
use crate::ops::{Caller, Dentry, OnResume, Ops, State, Ticket};
use crate::state::TTL;
use crate::state::ttl::Ttl;
use crate::util::lock;
use common::edit::Edit;
use common::fs::{Attr, InodeNo, ReqId};
use common::log_warnx;
use common::msg::FsOp;
use common::timing::GATE_MARGIN;
use nix::errno::Errno;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::time::{Duration, Instant};

/// How long the notifier may be stuck before the revalidations begin, and how often a waiter checks.
const POLL: Duration = Duration::from_millis(2);
/// Most revalidations at a time in one directory, and the time after which one is repeated.
const REVALIDATIONS_MAX: usize = 8;
const REVALIDATION_TIME: Duration = Duration::from_millis(200);
/// How long a GETATTR waits without progress.
const PATIENCE: Duration = Duration::from_secs(1);
/// The patience of a thread that has given up before, since a second ESTALE reaches the program.
/// Its retry passes the gates before it takes a lock, so another waiter must give up first.
const RETRY_PATIENCE: Duration = Duration::from_secs(3);
/// The most that a name gets whose TTL ends with the lease.
const SHORT_NAME_TTL: Duration = Duration::from_millis(700);
/// The tables of threads are cleared at this size.
const THREADS_MAX: usize = 4096;

#[derive(Default)]
pub struct Gates {
    /// raftd has agreed to recall what it grants.
    pub(in crate::ops::names) is_enabled: bool,
    /// See `RaftdToFused::CacheLease`.
    pub(in crate::ops::names) lease: Ttl,
    /// Gates and open files must be closed before that lease ends, and have not been yet.
    pub(in crate::ops::names) must_close: bool,
    /// For how long that is known to cover the names in each directory.
    pub(in crate::ops::names) covered: BTreeMap<InodeNo, Ttl>,
    /// The gates whose TTL outlasts the lease.
    pub(in crate::ops::names) open: BTreeSet<InodeNo>,
    pub(in crate::ops::names) names: GateTable,
    /// The moved directories, for which restarted calls wait at a gate.
    pub(in crate::ops::names) moves: Moves,
    /// Their old names, by which mounts.rs finds the mounts below them.
    pub(in crate::ops::names) renamed: RenamedDirs,
    /// Files whose old attributes the kernel may have, until their queued invalidation.  True after
    /// one invalidation, which may predate the change, has ended.
    stale_files: HashMap<InodeNo, bool>,
    /// The deferred replies that check their gate again.
    waiters: Vec<ReqId>,
    /// The threads that have given up at a gate since there were last no stale names.
    retrying: HashSet<u32>,
    /// The number of completed invalidations of names.
    notified: u64,
    /// Until then, the lookup process may be revalidating.
    revalidating: Ttl,
    /// Its threads that have had their ESTALE for a directory, and the names that they have expired.
    refused: HashSet<(u32, InodeNo)>,
    expired_by: HashMap<u32, Name>,
}

/// A GETATTR at a closed gate.
struct Waiter {
    dir: InodeNo,
    thread: u32,
    patience: Duration,
    deadline: Instant,
    /// The first stale name and `Gates::notified` at the last check, and since when they are the same.
    seen: (Option<Name>, u64),
    since: Instant,
    then: Box<dyn OnResume>,
}

fn owned_name(at: Dentry) -> Name {
    (at.parent, at.name.into())
}

impl Gates {
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether the attributes of `dir` act as a gate: the kernel may have names with a TTL in it,
    /// and uses them only while those attributes are valid.
    pub fn is_gate(&self, dir: InodeNo) -> bool {
        self.is_enabled && self.names.is_gate(dir)
    }

    /// For how long raftd's lease is known to guarantee the names in `dir`; zero if it does not.
    pub fn lease_left(&self, dir: InodeNo) -> Ttl {
        self.covered.get(&dir).copied().unwrap_or_default()
    }

    /// Whether a path walk may pass `dir`: the kernel has no stale name in it and, if it is a gate,
    /// no file anywhere with outdated attributes.
    fn is_clear(&self, dir: InodeNo) -> bool {
        let has_stale_files = !self.stale_files.is_empty() && self.names.is_gate(dir);
        !has_stale_files && !self.names.has_stale(dir)
    }

    /// How long `thread` may wait at a gate without progress.  Also forgets the retrying threads
    /// once no name is stale.
    fn choose_wait_limit(&mut self, thread: u32) -> Duration {
        if self.names.is_settled() || self.retrying.len() >= THREADS_MAX {
            self.retrying.clear();
        }
        if self.retrying.contains(&thread) {
            RETRY_PATIENCE
        } else {
            PATIENCE
        }
    }

    /// The TTL for the attributes of `ino`, whose permissions the lease guarantees for `leased`.
    /// If gates are in use, a leased file gets the long TTL, since they protect it.  A directory
    /// gets none unless it `is_clear` and no restarted call is to wait there (moves.rs), and a gate
    /// no more than the lease covers its names.
    pub fn attr_ttl(&self, ino: InodeNo, is_dir: bool, leased: Ttl) -> Ttl {
        if !is_dir && self.is_enabled && !leased.is_zero() {
            Ttl::after(TTL)
        } else if is_dir && (!self.is_clear(ino) || self.moves.awaits_getattr(ino)) {
            Ttl::ZERO
        } else if is_dir && self.is_gate(ino) {
            leased.min(self.lease_left(ino))
        } else {
            leased
        }
    }

    /// Records a reply in which `at` refers to `ino`, and returns the name's TTL.  Without gates
    /// that is the `granted` time.  With them, any grant becomes the long TTL, except in the root
    /// and where the kernel cannot expire names.
    pub(in crate::ops::names) fn note_name_sent(
        &mut self,
        at: Dentry,
        ino: InodeNo,
        granted: Ttl,
        can_expire: bool,
    ) -> Ttl {
        self.note_reply(at);
        if !self.is_enabled || granted.is_zero() {
            return granted;
        }
        let ttl = if at.parent != InodeNo::ROOT && can_expire {
            Ttl::after(TTL)
        } else {
            granted.min(Ttl::after(SHORT_NAME_TTL))
        };
        self.names.insert(owned_name(at), NameTtl::new(ino, ttl));
        ttl
    }

    /// Records that a reply about the name `at` is sent, which corrects it if it was stale.
    pub(in crate::ops::names) fn note_reply(&mut self, at: Dentry) {
        if !self.names.is_settled() {
            self.names.note_reply(&owned_name(at));
        }
    }

    pub(in crate::ops::names) fn note_forget(&mut self, dir: InodeNo) {
        self.covered.remove(&dir);
        self.open.remove(&dir);
        self.names.remove_dir(dir);
    }

    /// Adopts a name of the predecessor, for which the caller queues an invalidation.
    pub fn inherit(&mut self, at: Dentry, ino: InodeNo) {
        let ttl = NameTtl::new(ino, Ttl::after(TTL)).settled();
        self.names.insert(owned_name(at), ttl);
        self.names.set_stale(owned_name(at));
    }

    /// Records that the gates must wait for the invalidation of `file`, which is queued.
    pub fn add_stale_file(&mut self, file: InodeNo) {
        self.stale_files.insert(file, false);
    }

    /// Whether gates are in use but their lease has ended, so that a change may come without raftd
    /// recalling them first.
    pub fn has_lapsed(&self) -> bool {
        self.is_enabled && self.lease.is_zero()
    }

    pub fn has_lease(&self) -> bool {
        !self.lease.is_zero()
    }

    /// Whether gates are in use and their lease ends so soon that none may stay open.
    pub fn is_closing(&self) -> bool {
        self.is_enabled && self.lease.left() <= GATE_MARGIN
    }

    /// Whether the lookup process was recently asked to look up a stale name, and may still be at
    /// it.
    pub(in crate::ops::names) fn is_revalidating(&self) -> bool {
        !self.revalidating.is_zero()
    }

    /// Whether the name `at` is stale and no reply has corrected it.  Unlike `stale_target`, this
    /// includes a name whose inode is unknown.
    pub(in crate::ops::names) fn needs_revalidation(&mut self, at: Dentry) -> bool {
        let stale = self.names.stale(&owned_name(at));
        stale.is_some_and(|stale| !stale.is_corrected)
    }

    /// The inode that the stale name `at` had, with which a LOOKUP by the lookup process is
    /// answered.  None if the name is not stale or already corrected, or if its inode is unknown,
    /// for which the root stands.
    pub(in crate::ops::names) fn stale_target(&mut self, at: Dentry) -> Option<InodeNo> {
        let stale = self.names.stale(&owned_name(at))?;
        Some(stale.ttl.ino).filter(|ino| !stale.is_corrected && *ino != InodeNo::ROOT)
    }

    /// Records that thread `pid` of the lookup process is sent the name `at` without a TTL.  The name
    /// stays stale until that thread's next request, or else is revalidated again.
    pub(in crate::ops::names) fn note_revalidated(&mut self, pid: u32, at: Dentry) {
        let name = owned_name(at);
        if let Some(stale) = self.names.stale(&name) {
            stale.thread = (!stale.ttl.is_in_flight()).then_some(pid);
            self.expired_by.insert(pid, name);
        }
    }

    /// Records that the kernel has dropped (`is_dropped`) or expired the stale `name`.  If it was
    /// the last in its directory, returns the GETATTR replies that wait at gates, so that they
    /// check again.
    fn release(&mut self, name: &Name, is_dropped: bool) -> Vec<ReqId> {
        if self.names.release(name, is_dropped) && !self.names.has_stale(name.0) {
            std::mem::take(&mut self.waiters)
        } else {
            Vec::new()
        }
    }
}

impl State {
    /// Whether READDIRPLUS may include `attr` and a TTL for the name `at`.  The kernel may process that
    /// reply at any later time, and so restore the TTL of an expired name.  A name that has a TTL thus
    /// gets another only if that saves the GETATTR of a file.  A moved directory gets none, because
    /// fused would not learn whether the kernel has followed.
    pub(in crate::ops::names) fn may_list_attr(&mut self, at: Dentry, attr: &Attr) -> bool {
        if self.may_move_dentry(at, attr) {
            return false;
        }
        let table = &mut self.names.gates.names;
        let name = owned_name(at);
        let has_ttl = table.get(&name).is_some_and(|ttl| !ttl.has_ended());
        let cache = self.inodes.kernel_cache(attr.ino);
        let saves_getattr = !attr.is_dir() && cache.is_none_or(|it| it.needs_attrs());
        table.stale(&name).is_none() && (saves_getattr || !has_ttl)
    }

    /// Whether a request of `uid` comes from the lookup process, which passes all gates.
    pub(in crate::ops) fn is_lookup_process(&self, uid: u32) -> bool {
        let is_revalidating = self.names.gates.is_revalidating();
        self.names.lookup_process.is_caller(uid, is_revalidating)
    }
}

impl Ops {
    /// Marks the names with a TTL in `dir`, or with None all, as stale, and has them expired.
    pub(in crate::ops) fn expire_gated(&self, state: &mut State, dir: Option<InodeNo>) {
        for (parent, name) in state.names.gates.names.set_all_stale(dir) {
            self.invalidations.push_entry(parent, &name, None);
        }
    }

    /// Calls `then` once the kernel can use nothing stale in `dir`.
    pub(in crate::ops) fn pass_gate(&self, thread: u32, dir: InodeNo, then: impl OnResume) {
        let mut state = lock(&self.state);
        let gates = &mut state.names.gates;
        let patience = gates.choose_wait_limit(thread);
        let is_clear = gates.is_clear(dir);
        drop(state);
        if is_clear {
            return then(self, Ok(()));
        }
        self.check_gate(Waiter {
            dir,
            thread,
            patience,
            deadline: self.deadline(),
            seen: (None, u64::MAX),
            since: Instant::now(),
            then: Box::new(then),
        });
    }

    /// Completes a GETATTR that waits at a closed gate if its directory is clear, and fails it at
    /// its deadline or, with ESTALE, after its patience without progress.  Otherwise checks again
    /// after `POLL`, and has the lookup process look up the stale names if the notifier is stuck.
    fn check_gate(&self, mut waiter: Waiter) {
        let mut guard = lock(&self.state);
        let now = Instant::now();
        let dir = waiter.dir;
        let State {
            names,
            inodes,
            quorum,
            ..
        } = &mut *guard;
        let gates = &mut names.gates;
        let stale = gates
            .names
            .first_stale(dir, REVALIDATIONS_MAX, |ino| inodes.is_known(ino));
        let seen = (stale.first().cloned(), gates.notified);
        if seen != waiter.seen {
            waiter.seen = seen;
            waiter.since = now;
        }
        // During an outage, the lock is held by a call that waits for raftd.
        let is_clear = gates.is_clear(dir);
        let has_quorum = *quorum;
        let is_stuck = now > waiter.since + waiter.patience && !stale.is_empty();
        let may_give_up = is_stuck && has_quorum && !guard.takeover.is_outage();
        let result = if is_clear {
            Ok(())
        } else if now >= waiter.deadline {
            Err(Errno::EIO)
        } else if may_give_up && (dir != InodeNo::ROOT || !guard.names.gates.has_lapsed()) {
            guard.names.gates.retrying.insert(waiter.thread);
            Err(Errno::ESTALE)
        } else {
            let due = stale.into_iter().filter(|_| now >= waiter.since + POLL);
            due.for_each(|name| self.revalidate(&mut guard, name));
            let again = move |ops: &Ops, _| ops.check_gate(waiter);
            let id = self.defer_reply(&mut guard, Ticket::until(now + POLL), again);
            return guard.names.gates.waiters.push(id);
        };
        drop(guard);
        if result == Err(Errno::ESTALE) {
            let point = self.mount.point.display();
            log_warnx!(
                "mount {point}: inode {dir}: cannot expire a name: failing a call with ESTALE"
            );
        }
        (waiter.then)(self, result);
    }

    /// Asks the lookup process to look up the stale `name`, unless that is under way or useless.
    fn revalidate(&self, state: &mut State, name: Name) {
        let names = &mut state.names;
        let Some(stale) = names.gates.names.stale(&name) else {
            return;
        };
        if stale.is_corrected || stale.ttl.is_in_flight() || !stale.revalidating.is_zero() {
            return;
        }
        stale.revalidating = Ttl::after(REVALIDATION_TIME);
        names.gates.revalidating = Ttl::after(PATIENCE);
        let dir = names.cached_path(b".", name.0);
        if let Some((connection, dir)) = names.lookup_process.connection.as_ref().zip(dir) {
            connection.tell(&[&dir[..], b"/", &name.1].concat());
        }
    }

    /// Handles a GETATTR of `ino` by the lookup process, which proves that the name in its previous
    /// reply has expired.  Its first GETATTR of a directory with stale names fails with ESTALE, so
    /// that Linux repeats that step of the path with a LOOKUP (rule 4 above).
    pub(in crate::ops) fn note_lookup_getattr(
        &self,
        Caller { pid, .. }: Caller,
        ino: InodeNo,
    ) -> Result<(), Errno> {
        let mut state = lock(&self.state);
        let gates = &mut state.names.gates;
        if gates.refused.len().max(gates.expired_by.len()) >= THREADS_MAX {
            (gates.refused, gates.expired_by) = Default::default();
        }
        let expired = gates.expired_by.remove(&pid);
        let mut is_proven = |name: &Name| {
            gates
                .names
                .stale(name)
                .is_some_and(|it| it.thread == Some(pid))
        };
        let passed = expired
            .filter(|name| is_proven(name))
            .map(|name| gates.release(&name, false));
        let is_refused = gates.is_revalidating()
            && gates.names.has_stale(ino)
            && gates.refused.insert((pid, ino));
        drop(state);
        self.resume_replies(passed.unwrap_or_default());
        if is_refused {
            Err(Errno::ESTALE)
        } else {
            Ok(())
        }
    }

    /// Records that the notifier has dropped or expired `name`.  One that `is_kept` is still in the
    /// kernel, although the table of dentries lacks it.
    pub fn note_name_notified(&self, parent: InodeNo, name: &[u8], is_kept: bool) {
        let mut state = lock(&self.state);
        let gates = &mut state.names.gates;
        gates.notified += 1;
        if gates.names.is_settled() || self.invalidations.has_entry(parent, name) {
            return;
        }
        let is_dropped = !is_kept && state.names.dentries.get(parent, name).is_none();
        let gates = &mut state.names.gates;
        let name = (parent, name.into());
        if !is_dropped && !self.can_expire() {
            return gates.names.limit_stale(&name, Ttl::after(SHORT_NAME_TTL));
        }
        let passed = gates.release(&name, is_dropped);
        drop(state);
        self.resume_replies(passed);
    }

    /// Records that the kernel has invalidated the attributes of `ino`.  If the gates were waiting
    /// only for that, the GETATTRs at them resume.  If it `must_retry`, the kernel has yet to get the
    /// inode, which a listing can delay at will; only old permissions then keep the gates closed.
    pub fn note_file_notified(&self, ino: InodeNo, must_retry: bool) {
        let mut state = lock(&self.state);
        if must_retry && state.inodes.get(ino).is_some_and(|it| it.is_access_revoked) {
            return;
        }
        let gates = &mut state.names.gates;
        let Some(is_later) = gates.stale_files.get_mut(&ino) else {
            return;
        };
        if std::mem::replace(is_later, true) || !self.invalidations.is_queued(ino) {
            gates.stale_files.remove(&ino);
        }
        if gates.stale_files.is_empty() {
            gates.stale_files.shrink_to_fit();
            let passed = std::mem::take(&mut gates.waiters);
            drop(state);
            self.resume_replies(passed);
        }
    }

    /// Calls `then` when `op` may be sent.  Linux keeps the TTL of a name that it moves, so the
    /// directory that gets one becomes a gate first.
    pub(in crate::ops::names) fn prepare_gates(&self, op: &FsOp, then: impl OnResume) {
        let mut state = lock(&self.state);
        let mut closed = None;
        for (from, to) in moves(op).filter(|(from, to)| from.0 != to.0) {
            let gates = &mut state.names.gates;
            let dir = to.0;
            let Some(ttl) = gates.names.get(&from) else {
                continue;
            };
            let must_close = !gates.names.is_gate(dir) && gates.lease_left(dir).is_zero();
            if gates.names.get(&to).is_none() {
                gates.names.insert(to, ttl);
            }
            if must_close && self.invalidate_attrs_if_cached(&mut state, dir) {
                closed = Some(dir);
            }
        }
        drop(state);
        match closed {
            Some(dir) => self.after_inode_notified(dir, Ticket::until(self.deadline()), then),
            None => then(self, Ok(())),
        }
    }

    /// Records the end of `op`, an UNLINK, RMDIR or RENAME.  Call it after `note_removed_names`.
    pub(in crate::ops::names) fn move_gated_names(&self, op: &FsOp, has_succeeded: bool) {
        let names = &mut lock(&self.state).names;
        let dentries = &names.dentries;
        let table = &mut names.gates.names;
        let ttls = moves(op)
            .filter(|_| has_succeeded)
            .filter_map(|(from, to)| Some((table.get(&from)?, table.stale(&from).is_some(), to)));
        let ttls = Vec::from_iter(ttls);
        for (dir, name) in op.edit().names() {
            if has_succeeded || dentries.get(dir, name).is_none() {
                table.remove(&(dir, name.into()));
            }
        }
        for (ttl, is_stale, to) in ttls {
            table.insert(to.clone(), ttl.settled());
            if (is_stale || to.0 == InodeNo::ROOT) && table.set_stale(to.clone()) {
                self.invalidations.push_entry(to.0, &to.1, None);
            }
        }
    }
}

/// The old and the new name of each dentry that `op` moves.
fn moves(op: &FsOp) -> impl Iterator<Item = (Name, Name)> {
    let owned = |(dir, name): (InodeNo, &[u8])| (dir, name.into());
    let both = match op.edit() {
        Edit::Rename(from, to, exchange) => [Some((from, to)), exchange.then_some((to, from))],
        _ => [None, None],
    };
    both.map(|it| it.map(|(from, to)| (owned(from), owned(to))))
        .into_iter()
        .flatten()
}
