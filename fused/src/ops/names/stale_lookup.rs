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
//! name gets it for the last component.  A LOOKUP does not say whether it is for that, so the
//! lookup process is asked.

use super::lookup::Lookup;
use crate::ops::errno::errno;
use crate::ops::{Ops, State, Ticket};
use crate::util::lock;
use common::fs::{Attr, FsError, InodeNo};
use common::lookup::{Call, Request};
use common::msg::FsOp;
use std::time::Instant;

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
    /// The paths still to try.
    candidates: Vec<WalkPath>,
    steps: u32,
    deadline: Instant,
}

impl State {
    /// The stale paths by which `lookup` may have come.
    fn former_paths(&self, lookup: &Lookup) -> Vec<WalkPath> {
        let pid = lookup.caller.pid;
        // The retry of thread 0 could not be recognized.
        let Some(lost) = self.stale_ancestor(pid, lookup.parent).filter(|_| pid != 0) else {
            return Vec::new();
        };
        let (mut at, mut below) = (lookup.parent, vec![lookup.name.clone()]);
        for (parent, name) in self.names.dentries.upward(lookup.parent) {
            if at == lost {
                break;
            }
            below.insert(0, name.to_vec());
            at = *parent;
        }
        let names = self.names.stale_dentries.names_of(lost, lookup.began);
        candidate_paths(names, &below)
    }

    /// Whether a name that `lookup` has found should be confirmed.  The kernel asks again for a
    /// cached name that a call is to create.  A first lookup is too common to pay for the check,
    /// unless other nodes are changing its directory or its path.
    pub(in crate::ops) fn must_confirm(&mut self, lookup: &Lookup) -> bool {
        if !self.kernel_caches_names() || lookup.is_confirmed || lookup.caller.pid == 0 {
            return false;
        }
        let cache = self.inodes.kernel_cache(lookup.parent);
        let may_be_removed = cache.is_some_and(|cache| cache.is_uncacheable())
            || self
                .names
                .dentries
                .get(lookup.parent, &lookup.name)
                .is_some();
        // A pinning lookup has had a read barrier.
        (may_be_removed && !lookup.pin) || !self.former_paths(lookup).is_empty()
    }
}

impl Ops {
    /// Asks which kind of call has caused `lookup`, if that came by the components in `tail`.
    fn ask_call(
        &self,
        lookup: Lookup,
        tail: &[Vec<u8>],
        ticket: Ticket,
        then: impl FnOnce(&Ops, Lookup, Call) + Send + 'static,
    ) {
        let tail = tail.join(&b'/');
        let request = Request::Thread(lookup.caller.pid, &tail);
        self.ask_lookup_process(request, ticket, |ops, call| then(ops, lookup, call));
    }

    /// Replies with `attr`, as of log `index`, unless the call is to create the name.  Then the
    /// lookup is repeated after a read barrier, since another node may have removed the name.
    pub(in crate::ops) fn confirm_found(
        &self,
        lookup: Lookup,
        attr: Attr,
        ticket: Ticket,
        index: u64,
    ) {
        let (dir, tail) = (lookup.parent, [lookup.name.clone()]);
        self.ask_call(lookup, &tail, ticket, move |ops, mut lookup, call| {
            if !call.may_create() {
                return ops.reply_found(lookup, attr, index);
            }
            let names = vec![lookup.name.clone()];
            let (cred, op) = (lookup.caller.cred, FsOp::Walk { dir, names });
            lookup.is_confirmed = true;
            ops.request_until(ticket.deadline, cred, op, move |ops, _| {
                let former = lock(&ops.state).former_paths(&lookup);
                ops.hide_if_stale(lookup, former, ticket.deadline);
            });
        });
    }

    /// Reports the name as missing if the call is to create it by one of the `former` paths.  The
    /// kernel then goes on to create it, gets ESTALE for that, and retries.
    fn hide_if_stale(&self, lookup: Lookup, mut former: Vec<WalkPath>, deadline: Instant) {
        let Some((_, tail)) = former.pop() else {
            return self.request_lookup(lookup);
        };
        let ticket = Ticket::until(deadline);
        self.ask_call(lookup, &tail, ticket, move |ops, lookup, call| match call {
            Call::Creates => ops.reply_missing(lookup, 0),
            _ => ops.hide_if_stale(lookup, former, deadline),
        });
    }

    /// Handles a name that does not exist as of log `index`; `e` is `Stale` if its directory does
    /// not either.  The reply is ENOENT, unless a new walk of the path may find the name.
    pub(in crate::ops) fn check_missing(
        &self,
        lookup: Lookup,
        e: FsError,
        ticket: Ticket,
        index: u64,
    ) {
        let (pid, state) = (lookup.caller.pid, lock(&self.state));
        let is_any_stale = state.names.stale_dentries.are_all_stale(pid, lookup.began)
            && !state.names.estale.trusts(pid, lookup.parent);
        let candidates = state.former_paths(&lookup);
        let may_retry = state.kernel_caches_names() && (is_any_stale || !candidates.is_empty());
        drop(state);
        if !may_retry {
            return self.reply_missing(lookup, index);
        }
        let walk = move |ops: &Ops, lookup| {
            ops.walk_lost_names(StaleLookup {
                lookup,
                candidates,
                steps: 0,
                deadline: ticket.deadline,
            });
        };
        if !is_any_stale {
            return walk(self, lookup);
        }
        let tail = [lookup.name.clone()];
        self.ask_call(lookup, &tail, ticket, move |ops, lookup, call| match call {
            Call::Changes | Call::Other => ops.reply_stale(lookup),
            Call::Unknown if e == FsError::Stale => ops.reply_stale(lookup),
            _ => walk(ops, lookup),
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
                Ok(_) => ops.force_retry(lost.lookup, &walked, deadline),
                Err(FsError::Stale) if lost.steps < STEPS_MAX => {
                    // The starting directory is gone too: try the names that it has lost.
                    let state = lock(&ops.state);
                    let former = state.names.stale_dentries.names_of(dir, lost.lookup.began);
                    drop(state);
                    if former.is_empty() && !lost.lookup.pin {
                        // Its former names are forgotten, so let the kernel walk the path again.
                        return ops.force_retry(lost.lookup, &walked, deadline);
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

    /// Makes the kernel walk the path of a missing name again.  If the call is to create the name,
    /// the request for that gets the ESTALE instead.
    fn force_retry(&self, lookup: Lookup, tail: &[Vec<u8>], deadline: Instant) {
        let ticket = Ticket::until(deadline);
        self.ask_call(lookup, tail, ticket, |ops, lookup, call| {
            match call.may_create() {
                true => ops.reply_missing(lookup, 0),
                false => ops.reply_stale(lookup),
            }
        });
    }

    fn reply_stale(&self, lookup: Lookup) {
        let e = self.errno_noting_retry(lookup.caller.pid, lookup.parent, FsError::Stale);
        self.reply_error(lookup, e);
    }
}
