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

//! LOOKUP and FORGET.

use super::errno::{errno, lookup_errno};
use super::request::attr_of;
use super::{Caller, Dentry, Ops, Reply, Slot, State};
use crate::state::estale::RETRY_WINDOW;
use crate::state::{CacheMode, SHORT_TTL, TTL};
use crate::util::lock;
use common::fs::{check_name, Attr, FsError, InodeNo, ReqId};
use common::msg::FsOp;
use std::time::{Duration, Instant};

/// How often a lookup is repeated when remote changes keep overtaking it.
const LOOKUP_TRIES: u32 = 8;

/// The reply to LOOKUP and to the requests that create a name.
pub struct EntryOut {
    pub attr: Attr,
    pub attr_ttl: Duration,
    pub entry_ttl: Duration,
}

pub fn is_dot(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// A starting directory and the components below it.
type WalkPath = (InodeNo, Vec<Vec<u8>>);

/// The paths by which the kernel may have come: each former name in `lost`, followed by `below`.
fn candidate_paths(lost: Vec<(InodeNo, Vec<u8>)>, below: &[Vec<u8>]) -> Vec<WalkPath> {
    let path = |(dir, name)| (dir, [&[name], below].concat());
    lost.into_iter().map(path).collect()
}

/// A failed LOOKUP in a directory that the kernel may have reached through a stale dentry.
struct StaleLookup {
    caller: Caller,
    parent: InodeNo,
    name: Vec<u8>,
    /// The paths still to try.
    candidates: Vec<WalkPath>,
    /// The kernel is already retrying the system call.
    is_retry: bool,
    tries: u32,
    deadline: Instant,
    reply: Reply<EntryOut>,
}

impl Ops {
    /// Handles LOOKUP.  On OpenBSD, fused itself answers from its name cache, and resolves the
    /// inode numbers that dfsd's lookup process uses as names.  Everything else goes to raftd.
    pub fn lookup(&self, caller: Caller, at: Dentry, reply: Reply<EntryOut>) {
        let Dentry { parent, name } = at;
        let mut state = lock(&self.state);
        let cache_mode = state.cache_mode;
        let requested = match caller.cred.uid {
            0 => state.parent_pins.resolve_numeric(name, caller.pid),
            _ => None,
        };
        let found = requested.map(|ino| state.last_dir_attr(ino));
        let found = found.or_else(|| {
            let ino = state.name_cache.get(parent, name)?;
            state.cached_attr(ino)
        });
        if let Some(attr) = found {
            state.inodes.looked_up(attr.ino, parent);
            if attr.is_dir() {
                state.parent_pins.set_parent(attr.ino, parent);
            }
            drop(state);
            return reply(Ok(EntryOut {
                attr,
                attr_ttl: Duration::ZERO,
                entry_ttl: Duration::ZERO,
            }));
        }
        let pin = !is_dot(name) && state.estale.begin_lookup(caller.pid, Instant::now());
        drop(state);
        match check_name(name) {
            Err(e) if !is_dot(name) => reply(Err(lookup_errno(cache_mode, e))),
            _ => self.request_lookup(caller, (parent, name.to_vec()), pin, LOOKUP_TRIES, reply),
        }
    }

    /// Looks `name` up in raftd, again up to `tries` times if the name changes before the response
    /// arrives.  With `pin`, used after ESTALE, the lookup has a read barrier and raftd keeps the
    /// inode even if it is unlinked.  If the name is missing and `parent` may have been reached
    /// through a stale dentry, `walk_lost_names` chooses between ENOENT and ESTALE.
    fn request_lookup(
        &self,
        caller: Caller,
        (parent, name): (InodeNo, Vec<u8>),
        pin: bool,
        tries: u32,
        reply: Reply<EntryOut>,
    ) {
        let requested = name.clone();
        let op = match pin {
            false => FsOp::Lookup { parent, name },
            true => FsOp::LookupPin { parent, name },
        };
        let name = requested;
        self.request(caller.cred, op, move |ops, response| {
            let mut state = lock(&ops.state);
            let (cache_mode, index) = (state.cache_mode, response.index);
            let changed = tries > 0 && state.changes.name_changed_since(parent, &name, index);
            let all_stale = state.stale_dentries.are_all_stale();
            let now = Instant::now();
            if pin {
                state.estale.end_lookup(caller.pid, now);
            }
            // A thread that returns to a directory after ESTALE did not reach it by name: it is the
            // working directory or an open one.  For pid 0 this cannot be known, so assume it.
            let is_cwd = caller.pid == 0 || state.estale.has_failed_in(caller.pid, parent, now);
            let path = match response.result {
                Err(FsError::Stale | FsError::NotFound) if !is_cwd => {
                    state.stale_ancestor_path(parent)
                }
                _ => None,
            };
            let (ancestor, below) = path.unwrap_or((parent, Vec::new()));
            let lost = state.stale_dentries.names_of(ancestor, now);
            drop(state);
            let attr = response.result.map(attr_of);
            if let (Ok(attr), true) = (&attr, pin) {
                ops.pin_inode(caller.pid, attr.ino);
            }
            match attr {
                Ok(_) if changed => {
                    ops.request_lookup(caller, (parent, name), pin, tries - 1, reply)
                }
                Ok(attr) => {
                    let mut entry = ops.entry_out(Dentry::new(parent, &name), attr, index);
                    lock(&ops.state).note_attr_reply(caller.pid, entry.attr.ino, index);
                    if pin {
                        // The pinned result is valid for this system call only.
                        entry.entry_ttl = Duration::ZERO;
                    }
                    reply(Ok(entry));
                }
                Err(FsError::Stale) if cache_mode == CacheMode::Kernel && all_stale => {
                    reply(Err(ops.errno_noting_retry(caller.pid, FsError::Stale)));
                }
                Err(FsError::Stale | FsError::NotFound) if !lost.is_empty() && !is_cwd => {
                    let below = [below, vec![name.clone()]].concat();
                    ops.walk_lost_names(StaleLookup {
                        caller,
                        parent,
                        name,
                        candidates: candidate_paths(lost, &below),
                        is_retry: pin,
                        tries: LOOKUP_TRIES,
                        deadline: response.slot.deadline,
                        reply,
                    });
                }
                // `Stale`: this mount removed the directory, so no dentry of it is stale.
                Err(FsError::Stale | FsError::NotFound) => {
                    lock(&ops.state).cache_lookup(Dentry::new(parent, &name), None, index);
                    reply(Err(errno(FsError::NotFound)));
                    ops.drop_negative_dentry(parent, &name);
                }
                Err(e) => {
                    reply(Err(lookup_errno(cache_mode, e)));
                    ops.drop_negative_dentry(parent, &name);
                }
            }
        });
    }

    /// Chooses the error for a failed LOOKUP whose directory the kernel may have reached through a
    /// stale dentry.  ESTALE makes the kernel walk the path again, but mkdir(2) and other calls
    /// fail with it.  So it is returned only if the name now exists at one of the candidate paths
    /// by which the kernel may have come; otherwise ENOENT.
    fn walk_lost_names(&self, mut lost: StaleLookup) {
        let Some((dir, names)) = lost.candidates.pop() else {
            return self.fail_stale_lookup(lost, FsError::NotFound);
        };
        let (cred, deadline) = (lost.caller.cred, lost.deadline);
        // One request resolves all components, or a remote rename could come between two lookups.
        let (walked, op) = (names.clone(), FsOp::Walk { dir, names });
        self.request_until(deadline, cred, op, move |ops, response| {
            match response.result {
                Ok(_) => ops.fail_stale_lookup(lost, FsError::Stale),
                Err(FsError::Stale) if lost.tries > 0 => {
                    // The starting directory is gone too: try the names that it has lost.
                    let now = Instant::now();
                    let former = lock(&ops.state).stale_dentries.names_of(dir, now);
                    if former.is_empty() && !lost.is_retry {
                        // Its former names are forgotten, so let the kernel walk the path again.
                        return ops.fail_stale_lookup(lost, FsError::Stale);
                    }
                    lost.tries -= 1;
                    lost.candidates.extend(candidate_paths(former, &walked));
                    ops.walk_lost_names(lost);
                }
                Err(FsError::Stale | FsError::NotFound | FsError::NotDir) => {
                    ops.walk_lost_names(lost);
                }
                Err(e) => ops.fail_stale_lookup(lost, e),
            }
        });
    }

    /// Fails the LOOKUP.  If `e` is ESTALE, records that the kernel will retry the call.
    fn fail_stale_lookup(&self, lost: StaleLookup, e: FsError) {
        if e == FsError::Stale {
            let mut state = lock(&self.state);
            let (pid, now) = (lost.caller.pid, Instant::now());
            state.estale.begin_from_lookup(pid, lost.parent, now);
        }
        (lost.reply)(Err(errno(e)));
        self.drop_negative_dentry(lost.parent, &lost.name);
    }

    /// Invalidates the negative dentry `name` if its directory has been removed.  Otherwise the
    /// dentry keeps that directory alive until the kernel runs short of memory.
    fn drop_negative_dentry(&self, parent: InodeNo, name: &[u8]) {
        if lock(&self.state).inodes.is_orphan(parent) {
            self.invalidate_name(parent, name, None);
        }
    }

    /// Records the pin that raftd took in thread `pid`'s ESTALE retry, and schedules its release.
    fn pin_inode(&self, pid: u32, ino: InodeNo) {
        let mut state = lock(&self.state);
        let pin = state.inflight.next_id();
        state.estale.add_pin(pid, pin, ino);
        self.unpin_at(&mut state, (pid, ino), pin, Instant::now() + RETRY_WINDOW);
    }

    /// Sets a timer that releases `pin` at `until`, or later if thread `pid` is still retrying.
    fn unpin_at(&self, state: &mut State, (pid, ino): (u32, InodeNo), pin: ReqId, until: Instant) {
        self.defer_reply(state, Slot::until(until), move |ops, _| {
            let mut state = lock(&ops.state);
            match state.estale.expire_pin(pid, pin, Instant::now()) {
                Some(until) => ops.unpin_at(&mut state, (pid, ino), pin, until),
                None => {
                    drop(state);
                    ops.release_inode(ino);
                }
            }
        });
    }

    /// Handles FORGET.  The last one drops the inode's state, and releases a removed directory.
    pub fn forget(&self, ino: InodeNo, nlookup: u64) {
        let mut state = lock(&self.state);
        let orphan = state.inodes.forget(ino, nlookup);
        let known = state.inodes.is_known(ino);
        state.parent_pins.note_forget(ino, known);
        if !known {
            state.stale_dentries.note_forget(ino);
            state.dir_streams.note_forget(ino);
        }
        drop(state);
        if orphan {
            self.release_inode(ino);
        }
    }

    /// Builds the reply for a name that resolved to `attr` as of log `index`, and counts a lookup.
    pub(super) fn entry_out(&self, at: Dentry, attr: Attr, index: u64) -> EntryOut {
        let Dentry { parent, name } = at;
        let mut state = lock(&self.state);
        let found = state.inodes.parent_of(attr.ino).map(|(parent, _)| parent);
        let found = found.filter(|_| is_dot(name)).unwrap_or(parent);
        let out = state.attr_out_of_lookup(found, attr, index);
        let attr = &out.attr;
        if attr.is_dir() && !is_dot(name) {
            state.inodes.set_dir_name(attr.ino, name);
            state.parent_pins.set_parent(attr.ino, parent);
        }
        state.stale_dentries.looked_up(attr.ino, index);
        state.cache_lookup(at, Some(attr.ino), index);
        let entry_ttl = self.entry_ttl(&state, at, index);
        self.prune_if_needed(&mut state);
        drop(state);
        EntryOut {
            attr: out.attr,
            attr_ttl: out.ttl,
            entry_ttl,
        }
    }

    /// How long the kernel may cache a name resolved as of log `index`: not at all if it has
    /// changed since, and only briefly if the kernel cannot invalidate all names at once.
    pub(super) fn entry_ttl(&self, state: &State, at: Dentry, index: u64) -> Duration {
        let stale = state.changes.name_changed_since(at.parent, at.name, index);
        if stale || !state.may_cache_names(at.parent) || state.cache_mode == CacheMode::Fused {
            Duration::ZERO
        } else if self.can_inc_epoch() {
            TTL
        } else {
            SHORT_TTL
        }
    }
}
