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

//! Chooses the reply to a LOOKUP that may be part of a stale path, or that would make the kernel
//! fail the call with EEXIST.
//!
//! ESTALE makes the kernel walk the path again, but not if mkdir(2) or another call that creates a
//! name gets it for the last component.  So the lookup process is asked for the kind of call.

use super::errno::errno;
use super::lookup::{EntryOut, Lookup};
use super::request::attr_of;
use super::{Dentry, Ops, Slot, State};
use crate::state::stale_dentries::{WALK_MAX, WALK_USUAL};
use crate::util::lock;
use common::fs::{Attr, FsError, InodeNo};
use common::lookup::{Call, Request};
use common::msg::FsOp;
use std::time::{Duration, Instant};

/// How many removed directories are traced back for one LOOKUP.
const STEPS_MAX: u32 = 8;

/// A starting directory and the components below it.
type WalkPath = (InodeNo, Vec<Vec<u8>>);

/// The paths by which the kernel may have come: each former name in `lost`, followed by `below`.
fn candidate_paths(lost: Vec<(InodeNo, Vec<u8>)>, below: &[Vec<u8>]) -> Vec<WalkPath> {
    let path = |(dir, name)| (dir, [&[name], below].concat());
    lost.into_iter().map(path).collect()
}

/// A failed LOOKUP in a directory that the kernel may have reached through a stale dentry.
struct StaleLookup {
    lookup: Lookup,
    call: Call,
    /// The paths still to try.
    candidates: Vec<WalkPath>,
    steps: u32,
    deadline: Instant,
}

impl State {
    /// The stale paths by which `lookup` may have come, if its walk took less than `walk`.
    fn former_paths(&self, lookup: &Lookup, walk: Duration) -> Vec<WalkPath> {
        let pid = lookup.caller.pid;
        // The retry of thread 0 could not be recognized.
        let Some(lost) = self.stale_ancestor(pid, lookup.parent).filter(|_| pid != 0) else {
            return Vec::new();
        };
        let (mut at, mut below) = (lookup.parent, vec![lookup.name.clone()]);
        for (parent, name) in self.dentries.upward(lookup.parent) {
            if at == lost {
                break;
            }
            below.insert(0, name.to_vec());
            at = *parent;
        }
        let names = self.stale_dentries.names_of(lost, Instant::now(), walk);
        candidate_paths(names, &below)
    }

    /// Whether the kernel asks for a name although it is cached.  Outside a retry, it does that
    /// only for the name that a call is to create.
    fn is_forced(&self, lookup: &Lookup) -> bool {
        let dentry = self.dentries.get(lookup.parent, &lookup.name);
        dentry.is_some_and(|dentry| dentry.expires > Instant::now())
    }

    /// Records that a cached name is reported as missing.  The kernel then asks once more.
    fn hide_name(&mut self, lookup: &Lookup) {
        let now = Instant::now();
        self.hidden_names.retain(|_, (_, _, until)| *until > now);
        let hidden = (lookup.parent, lookup.name.clone(), now + WALK_MAX);
        self.hidden_names.insert(lookup.caller.pid, hidden);
    }

    /// Whether this is the second LOOKUP after `hide_name`.
    pub(super) fn take_hidden(&mut self, pid: u32, at: Dentry) -> bool {
        let hidden = self.hidden_names.remove(&pid);
        hidden.is_some_and(|(parent, name, until)| {
            parent == at.parent && name == at.name && until > Instant::now()
        })
    }

    /// Whether a name that `lookup` has found without a read barrier should be confirmed: the call
    /// may want to create it, or other nodes are changing its directory.
    pub(super) fn must_confirm(&mut self, lookup: &Lookup) -> bool {
        if !self.kernel_caches_names() || lookup.has_barrier || lookup.caller.pid == 0 {
            return false;
        }
        let cache = self.inodes.kernel_cache(lookup.parent);
        cache.is_some_and(|cache| cache.is_uncacheable()) || self.is_forced(lookup)
    }
}

impl Ops {
    /// Replies with `attr`, as of log `index`, unless the call is to create the name.  Then the
    /// lookup is repeated after a read barrier, since another node may have removed the name.
    pub(super) fn confirm_found(&self, mut lookup: Lookup, attr: Attr, slot: Slot, index: u64) {
        let thread = Request::Thread(lookup.caller.pid);
        let is_last = lock(&self.state).is_forced(&lookup);
        self.ask_lookup_process(thread, slot, move |ops, call| {
            if call != Call::Creates {
                return ops.reply_found(lookup, attr, index);
            }
            let (dir, names) = (lookup.parent, vec![lookup.name.clone()]);
            let (cred, op) = (lookup.caller.cred, FsOp::Walk { dir, names });
            lookup.has_barrier = true;
            ops.request_until(slot.deadline, cred, op, move |ops, _| {
                let former = lock(&ops.state).former_paths(&lookup, WALK_USUAL);
                match is_last && !former.is_empty() {
                    // The kernel goes on to create the name, gets ESTALE for that, and retries.
                    true => {
                        lock(&ops.state).hide_name(&lookup);
                        ops.reply_missing(lookup, 0);
                    }
                    false => ops.request_lookup(lookup),
                }
            });
        });
    }

    /// Handles a name that does not exist as of log `index`; `e` is `Stale` if its directory does
    /// not either.  The reply is ENOENT, unless a new walk of the path may find the name.
    pub(super) fn check_missing(&self, lookup: Lookup, e: FsError, slot: Slot, index: u64) {
        let (pid, state) = (lookup.caller.pid, lock(&self.state));
        let is_any_stale = state.stale_dentries.are_all_stale(pid, lookup.began)
            && !state.estale.trusts(pid, lookup.parent);
        let is_suspect = is_any_stale || !state.former_paths(&lookup, WALK_MAX).is_empty();
        let may_retry = state.kernel_caches_names() && is_suspect;
        drop(state);
        if !may_retry {
            return self.reply_missing(lookup, index);
        }
        self.ask_lookup_process(Request::Thread(pid), slot, move |ops, call| {
            let retries = matches!(call, Call::Changes | Call::Other);
            if is_any_stale && (retries || e == FsError::Stale && call == Call::Unknown) {
                return ops.reply_stale(lookup);
            }
            // In a working directory that was renamed, a placeholder would give a false EEXIST.
            let walk = match call {
                Call::Creates => WALK_USUAL,
                _ => WALK_MAX,
            };
            let candidates = lock(&ops.state).former_paths(&lookup, walk);
            ops.walk_lost_names(StaleLookup {
                lookup,
                call,
                candidates,
                steps: 0,
                deadline: slot.deadline,
            });
        });
    }

    /// Makes the kernel retry only if the name exists now at one of the paths by which it may have
    /// come, and otherwise replies with ENOENT.
    fn walk_lost_names(&self, mut lost: StaleLookup) {
        let Some((dir, names)) = lost.candidates.pop() else {
            return self.reply_missing(lost.lookup, 0);
        };
        let (cred, deadline) = (lost.lookup.caller.cred, lost.deadline);
        // One request resolves all components, or a remote rename could come between two lookups.
        let (walked, op) = (names.clone(), FsOp::Walk { dir, names });
        self.request_until(deadline, cred, op, move |ops, response| {
            match response.result {
                Ok(rep) if lost.call == Call::Creates => {
                    (lost.lookup.reply)(Ok(placeholder(attr_of(rep), response.slot)));
                }
                Ok(_) => ops.reply_stale(lost.lookup),
                Err(FsError::Stale) if lost.steps < STEPS_MAX => {
                    // The starting directory is gone too: try the names that it has lost.
                    let state = lock(&ops.state);
                    let former = state.stale_dentries.names_of(dir, Instant::now(), WALK_MAX);
                    drop(state);
                    if former.is_empty() && !lost.lookup.pin && lost.call != Call::Creates {
                        // Its former names are forgotten, so let the kernel walk the path again.
                        return ops.reply_stale(lost.lookup);
                    }
                    lost.steps += 1;
                    lost.candidates.extend(candidate_paths(former, &walked));
                    ops.walk_lost_names(lost);
                }
                Err(FsError::Stale | FsError::NotFound | FsError::NotDir) => {
                    ops.walk_lost_names(lost);
                }
                Err(e) => ops.reply_error(lost.lookup, errno(e)),
            }
        });
    }

    fn reply_stale(&self, lookup: Lookup) {
        let e = self.errno_noting_retry(lookup.caller.pid, lookup.parent, FsError::Stale);
        self.reply_error(lookup, e);
    }
}

/// An entry like `attr` for an inode that does not exist, numbered after the request in `slot`.  As
/// the last component it gives EEXIST.  For any other use the kernel must ask, and gets ESTALE.
fn placeholder(attr: Attr, slot: Slot) -> EntryOut {
    let ino = InodeNo(u64::MAX - slot.id.0);
    EntryOut {
        attr: Attr { ino, ..attr },
        attr_ttl: Duration::ZERO,
        entry_ttl: Duration::ZERO,
    }
}
