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

//! Makes Linux follow a directory that another node has renamed, and fetch a new owner.
//!
//! No notification does either.  But a lookup of the new name makes the kernel move the dentry,
//! along with the mounts and working directories below it, and a stat(2) makes it fetch the owner.
//! dfsd's lookup process does both.  The notifier of names calls these functions, and they block
//! it, so that `AwaitInvalidations` covers them and the old name is not dropped before.
//!
//! The kernel only tries the locks that a move needs (`__d_unalias`).  If a local program holds one,
//! as during any rename between directories, the lookup fails with ESTALE after fused has replied.
//! The table of dentries then has the new name, so only the lookup process can tell.  moves.rs then
//! frees those locks for the next attempt.
//!
//! A failed lookup of a moved directory's old name detaches the mounts below it (d_invalidate).
//!
//! An attempt that the kernel refuses, or that raftd or the lookup process does not answer in time,
//! is repeated for as long as the kernel has the directory.  A stale old name is dropped meanwhile,
//! so until then getcwd(3) fails there and ".." leads to the old parent.  With mounts below it, the
//! name stays for some seconds instead, and keeps resolving (mounts.rs).
//!
//! Mounts can still be detached by a long overload, and if programs use both paths.  Following does
//! not protect those on a `strict` mount or a bind mount, or only in another namespace.
//!
//! While a file stays cached after a remote change of owner, a change of its attributes can fail
//! with EPERM through an idmapped mount.  So can a change that needs a capability, if the caller is
//! outside dfsd's PID namespace.

use super::dentry_table::Name;
use crate::ops::names::Names;
use crate::ops::{Dentry, Ops, Ticket};
use crate::util::lock;
use common::fs::{Cred, FsError, InodeNo};
use common::lookup::{PATH_LEN_MAX, STALE};
use common::msg::{FsOp, FsRep};
use std::sync::mpsc;
use std::time::{Duration, Instant};

/// How long one step may block the notifier.
const STEP_TIMEOUT: Duration = Duration::from_secs(1);
/// The limit on the steps of one attempt.  Each stale name on its new path takes one.
const STEPS_MAX: usize = 8;
/// The pause before an unfinished attempt is repeated.
const RETRY_DELAY: Duration = Duration::from_millis(20);
/// The pause after a step without an answer.  It doubles with each such attempt for one directory,
/// so that a step that is always too slow blocks the notifier only rarely.
const OUTAGE_DELAY: Duration = Duration::from_secs(1);
const OUTAGE_DELAY_MAX: Duration = Duration::from_secs(64);

/// Why an attempt to move a dentry must be repeated.  The notifier does other work meanwhile.
enum Retry {
    /// The kernel has refused the move because a local program holds a lock, or the attempt has
    /// used up its steps.
    Unfinished,
    /// raftd or the lookup process has not answered in time.
    Unanswered,
}

/// Whether `error` says only that raftd cannot answer at present.
fn is_unanswered(error: &FsError) -> bool {
    matches!(error, FsError::TimedOut | FsError::NoQuorum | FsError::Io)
}

/// Runs the asynchronous operation `start` with a deadline of `STEP_TIMEOUT`, and blocks until it
/// sends a value.  None if it drops the sender instead.
fn wait_for<T>(start: impl FnOnce(Ticket, mpsc::Sender<T>)) -> Option<T> {
    let (sender, receiver) = mpsc::channel();
    start(Ticket::until(Instant::now() + STEP_TIMEOUT), sender);
    receiver.recv().ok()
}

pub(in crate::ops::names) fn join(dir: &[u8], name: &[u8]) -> Vec<u8> {
    match dir {
        [] => name.to_vec(),
        dir => [dir, b"/", name].concat(),
    }
}

/// How far the kernel's cached names lead along a path.
enum Walked {
    To(InodeNo),
    Uncached,
    /// To a stale name for `ino`, in the directory whose path is `dir`.
    Stale {
        dir: Vec<u8>,
        name: Name,
        ino: InodeNo,
    },
}

impl Names {
    /// Forgets the attempts to follow `dir`, which has been moved or needs no move.
    fn end_attempts(&mut self, dir: InodeNo) {
        self.lookup_process.retry_pauses.remove(&dir);
        self.gates.renamed.remove(dir);
    }
}

impl Ops {
    /// Brings the kernel's `name` up to date.  The directories that have `lost` it are moved.  Then
    /// it is dropped if it is stale, and otherwise only expires, which keeps the mounts below it.
    /// Returns true if the name stays cached, because a directory has yet to be moved.
    pub fn update_dentry(
        &self,
        parent: InodeNo,
        name: &[u8],
        mut lost: Vec<InodeNo>,
        drop_name: impl Fn(InodeNo, &[u8]),
        expire_name: impl Fn(InodeNo, &[u8]),
    ) -> bool {
        let at = Dentry::new(parent, name);
        self.restore_unmoved(at);
        let cached = || lock(&self.state).names.dentries.get(parent, name);
        let stale = cached().filter(|dentry| dentry.is_stale && !lost.contains(&dentry.ino));
        lost.extend(stale.map(|dentry| dentry.ino));
        let replayed = Vec::from_iter(lost.extract_if(.., |ino| self.leaves_to_replay(*ino)));
        let is_replayed = cached().is_some_and(|dentry| replayed.contains(&dentry.ino));
        for ino in replayed {
            lock(&self.state).names.gates.renamed.remove(ino);
        }
        let mut must_retry = false;
        for ino in lost {
            self.begin_move(ino, parent);
            let followed = self.follow_rename(ino, &drop_name);
            match followed {
                Err(Retry::Unfinished) => lock(&self.state).names.gates.moves.set_blocked(ino),
                Ok(()) | Err(Retry::Unanswered) => self.end_move(ino),
            }
            if let Err(retry) = followed {
                self.follow_later(ino, (parent, name.into()), self.next_pause(ino, retry));
                must_retry = true;
            } else {
                lock(&self.state).names.end_attempts(ino);
            }
        }
        let is_kept = is_replayed || must_retry && self.must_keep_for_mounts(at);
        // Either way the kernel first waits for running readers of the directory, so no stale
        // entry is added to its cache afterwards.
        if is_kept || !self.take_stale_name(parent, name) {
            expire_name(parent, name);
            return is_kept || must_retry;
        }
        drop_name(parent, name);
        // A lookup may have replaced the stale dentry before that, and getcwd(3) needs the new one.
        if let Some(dentry) = cached().filter(|d| lock(&self.state).inodes.is_dir(d.ino))
            && let Err(retry) = self.look_up_cached(dentry.ino)
        {
            let pause = self.next_pause(dentry.ino, retry);
            self.follow_later(dentry.ino, (parent, name.into()), pause);
        }
        false
    }

    /// Records that an attempt to follow `ino` begins, if it is a directory.  An earlier one that got
    /// no answer may have waited behind local changes, so those must now give way.
    fn begin_move(&self, ino: InodeNo, parent: InodeNo) {
        let state = &mut *lock(&self.state);
        let names = &mut state.names;
        let is_dir = state.inodes.is_dir(ino);
        names.gates.moves.begin(ino, parent, is_dir);
        if names.lookup_process.retry_pauses.contains_key(&ino) {
            names.gates.moves.set_blocked(ino);
        }
    }

    /// Moves the dentry of `ino` to its current path, if it is a directory that still has one.
    /// `drop_name` drops a name from the kernel's cache.
    fn follow_rename(&self, ino: InodeNo, drop_name: impl Fn(InodeNo, &[u8])) -> Result<(), Retry> {
        let mut failed = Vec::new();
        for _ in 0..STEPS_MAX {
            let Some(path) = self.current_path(ino)? else {
                return Ok(());
            };
            self.stop_lookups(ino);
            if let Walked::Stale { dir, name, ino } = self.walk_cached(&path) {
                self.vacate(&dir, name, ino, &drop_name)?;
                continue;
            }
            // Even if the table has the path: the lookup that recorded it may have failed.
            self.look_up(&path)?;
            if matches!(self.walk_cached(&path), Walked::To(found) if found == ino) {
                return Ok(());
            }
            failed.push(path);
        }
        // If every step has failed on the same path, the lookup process cannot reach it.
        if failed.len() == STEPS_MAX && failed.iter().all(|path| Some(path) == failed.first()) {
            return Ok(());
        }
        Err(Retry::Unfinished)
    }

    /// If there are mounts at or below directory `ino`, stops the lookups of its old name before it
    /// is moved: gives that name a TTL, and pauses for those on their way.  One that failed after
    /// the move would detach the mounts, and fused cannot tell it from a new one, which must fail.
    fn stop_lookups(&self, ino: InodeNo) {
        if self.find_mount(ino).is_some() {
            let _ = self.look_up_cached(ino);
            std::thread::sleep(RETRY_DELAY);
        }
    }

    /// Returns the pause before the next attempt to follow `ino`, and records it if it must grow.
    fn next_pause(&self, ino: InodeNo, retry: Retry) -> Duration {
        match retry {
            Retry::Unfinished => RETRY_DELAY,
            Retry::Unanswered => {
                let mut state = lock(&self.state);
                let pause = state.names.lookup_process.retry_pauses.entry(ino);
                *pause
                    .and_modify(|pause| *pause = OUTAGE_DELAY_MAX.min(2 * *pause))
                    .or_insert(OUTAGE_DELAY)
            }
        }
    }

    /// Has the notifier follow `ino` again after `delay`, as part of another invalidation of `name`.
    fn follow_later(&self, ino: InodeNo, name: Name, delay: Duration) {
        let mut state = lock(&self.state);
        if state.names.lookup_process.retries.insert(ino) {
            let ticket = Ticket::until(Instant::now() + delay);
            self.defer_reply(&mut state, ticket, move |ops, _| ops.queue_retry(ino, name));
        }
    }

    /// Queues the invalidation for `follow_later` once raftd answers.  Otherwise each retry during
    /// an outage would block the notifier for `STEP_TIMEOUT`.
    fn queue_retry(&self, ino: InodeNo, name: Name) {
        let op = FsOp::DirPath { ino };
        self.request(Cred::default(), op, move |ops, response| {
            let mut state = lock(&ops.state);
            state.names.lookup_process.retries.remove(&ino);
            if !state.inodes.is_known(ino) {
                state.names.end_attempts(ino);
                drop(state);
                return ops.end_move(ino);
            }
            drop(state);
            if response.result.as_ref().is_err_and(is_unanswered) {
                ops.end_move(ino);
                ops.follow_later(ino, name, OUTAGE_DELAY);
            } else {
                ops.invalidations.push_entry(name.0, &name.1, Some(ino));
            }
        });
    }

    /// Frees the stale `name` of `ino`, in the directory at path `dir`.  A directory that still
    /// exists, as after an exchange, first moves to a temporary name, and from there to its own.
    fn vacate(
        &self,
        dir: &[u8],
        name: Name,
        ino: InodeNo,
        drop_name: impl Fn(InodeNo, &[u8]),
    ) -> Result<(), Retry> {
        let (parent, name) = name;
        match self.current_path(ino)? {
            Some(path) if path == join(dir, &name) => {
                lock(&self.state)
                    .names
                    .dentries
                    .set_stale(parent, &name, ino, false);
                return Ok(());
            }
            Some(_) => {
                self.stop_lookups(ino);
                let alias = format!(".dfsd-moving-{ino}").into_bytes();
                lock(&self.state).names.lookup_process.alias = Some((alias.clone(), ino));
                let moved = self.look_up(&join(dir, &alias));
                lock(&self.state).names.lookup_process.alias = None;
                self.invalidate_name(parent, &alias, None);
                moved?;
            }
            None => (),
        }
        if self.take_stale_name(parent, &name) {
            drop_name(parent, &name);
        }
        Ok(())
    }

    /// Follows `path` from the root through the names that the kernel has cached, and stops at the
    /// first one that is missing or stale.
    fn walk_cached(&self, path: &[u8]) -> Walked {
        let state = lock(&self.state);
        let mut at = InodeNo::ROOT;
        let mut dir = Vec::new();
        for name in path.split(|byte| *byte == b'/') {
            let Some(dentry) = state.names.dentries.get(at, name) else {
                return Walked::Uncached;
            };
            if dentry.is_stale {
                let name = (at, name.into());
                let ino = dentry.ino;
                return Walked::Stale { dir, name, ino };
            }
            at = dentry.ino;
            dir = join(&dir, name);
        }
        Walked::To(at)
    }

    /// Asks raftd for the path of `ino`, if it is a directory that the kernel can be made to follow.
    fn current_path(&self, ino: InodeNo) -> Result<Option<Vec<u8>>, Retry> {
        let state = lock(&self.state);
        let process = &state.names.lookup_process;
        if !state.inodes.is_dir(ino) || state.inodes.is_orphan(ino) || process.connection.is_none()
        {
            return Ok(None);
        }
        if !process.takes_path() {
            return Err(Retry::Unanswered);
        }
        drop(state);
        let result = wait_for(|ticket, sender| {
            let op = FsOp::DirPath { ino };
            self.request_until(ticket.deadline, Cred::default(), op, move |_, response| {
                let _ = sender.send(response.result);
            });
        });
        match result.unwrap_or(Err(FsError::TimedOut)) {
            Ok(FsRep::Target(path)) => Ok(Some(path)),
            Err(e) if is_unanswered(&e) => Err(Retry::Unanswered),
            _ => Ok(None),
        }
    }

    /// Has the lookup process look up `path`, which makes the kernel move a renamed directory
    /// there.  Fails if the kernel has refused that move, or if the process has not answered.  A
    /// path that is too long for the kernel is ignored.
    fn look_up(&self, path: &[u8]) -> Result<(), Retry> {
        let connection = lock(&self.state).names.lookup_process.connection.clone();
        let connection = connection.filter(|_| path.len() <= PATH_LEN_MAX);
        match connection.map(|it| it.ask(path, STEP_TIMEOUT)) {
            Some(Some(STALE)) => Err(Retry::Unfinished),
            Some(None) => Err(Retry::Unanswered),
            _ => Ok(()),
        }
    }

    /// Makes the kernel fetch the new owner of `ino`: chmod(2) and the like check against the cached
    /// one even if the attributes are invalid.  An expired name is enough for calls that use one.
    pub fn refresh_owner(&self, ino: InodeNo, expire_name: impl Fn(InodeNo, &[u8])) {
        // The kernel discards attributes that an invalidation overtakes.
        wait_for(|ticket, sender: mpsc::Sender<()>| {
            self.after_inode_notified(ino, ticket, |_, _| drop(sender));
        });
        let mut state = lock(&self.state);
        let names = Vec::from_iter(state.names.dentries.names(ino).cloned());
        let needs_stat = state.inodes.is_dir(ino) || state.may_be_open(ino) || !self.can_expire();
        drop(state);
        if self.can_expire() {
            names.iter().for_each(|(dir, name)| expire_name(*dir, name));
        }
        if needs_stat {
            // Not repeated: after `chown -R` the retries would cover every cached directory.
            let _ = self.look_up_cached(ino);
        }
    }

    /// Has the lookup process look `ino` up by the path at which the kernel has last found it.
    /// An unknown path is ignored.
    fn look_up_cached(&self, ino: InodeNo) -> Result<(), Retry> {
        let path = lock(&self.state).names.cached_path(b".", ino);
        path.map_or(Ok(()), |path| self.look_up(&path))
    }
}
