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
use super::{Caller, Ops, Reply, State};
use crate::state::estale::RETRY;
use crate::state::{Keeper, SHORT_TTL, TTL};
use crate::util::lock;
use common::fs::{check_name, Attr, FsError, InodeNo, ReqId};
use common::msg::FsOp;
use std::time::{Duration, Instant};

/// A name that others change again and again is asked for so often.
const LOOKUP_TRIES: u32 = 8;

/// A name and what it means; `attr.ino` 0 means that there is none.
pub struct Entry {
    pub attr: Attr,
    pub attr_ttl: Duration,
    pub entry_ttl: Duration,
}

pub(super) fn is_dot(name: &[u8]) -> bool {
    name == b"." || name == b".."
}

/// From where each of these names was, and on from there.
fn ways(lost: Vec<(InodeNo, Vec<u8>)>, below: &[Vec<u8>]) -> Vec<(InodeNo, Vec<Vec<u8>>)> {
    let way = |(dir, name)| (dir, [&[name], below].concat());
    lost.into_iter().map(way).collect()
}

/// A LOOKUP in a directory that has lost names, or one above it has.
struct LostName {
    caller: Caller,
    parent: InodeNo,
    name: Vec<u8>,
    /// Where it may be by now, each a directory and the names from there on.
    ways: Vec<(InodeNo, Vec<Vec<u8>>)>,
    /// The call is tried again.
    again: bool,
    tries: u32,
    deadline: Instant,
    reply: Reply<Entry>,
}

impl Ops {
    pub fn lookup(&self, caller: Caller, parent: InodeNo, name: &[u8], reply: Reply<Entry>) {
        let mut state = lock(&self.state);
        let keeper = state.keeper;
        let asked = match caller.cred.uid {
            0 => state.parents.by_number(name, caller.pid),
            _ => None,
        };
        let found = asked.map(|ino| state.directory(ino));
        if let Some(attr) = found.or_else(|| state.remembered(parent, name)) {
            state.inodes.looked_up(attr.ino, parent);
            if attr.is_dir() {
                state.parents.named(attr.ino, parent);
            }
            drop(state);
            return reply(Ok(Entry {
                attr,
                attr_ttl: Duration::ZERO,
                entry_ttl: Duration::ZERO,
            }));
        }
        let hold = !is_dot(name) && state.retries.looks(caller.pid, Instant::now());
        drop(state);
        if let Err(e) = check_name(name) {
            if !is_dot(name) {
                return reply(Err(lookup_errno(keeper, e)));
            }
        }
        self.ask_name(caller, (parent, name.to_vec()), hold, LOOKUP_TRIES, reply);
    }

    /// What the name means, asked again if others have changed it meanwhile:
    /// the kernel shall not open by what was already so when it asked.
    fn ask_name(
        &self,
        caller: Caller,
        (parent, name): (InodeNo, Vec<u8>),
        hold: bool,
        tries: u32,
        reply: Reply<Entry>,
    ) {
        let asked = name.clone();
        let op = match hold {
            false => FsOp::Lookup { parent, name },
            true => FsOp::LookupHold { parent, name },
        };
        let name = asked;
        self.ask(caller.cred, op, move |ops, answer| {
            let mut state = lock(&ops.state);
            let (keeper, index) = (state.keeper, answer.index);
            let moved = tries > 0 && state.changes.name_since(parent, &name, index);
            let all = state.lost.has_lost_all();
            let now = Instant::now();
            if hold {
                state.retries.found(caller.pid, now);
            }
            // It was told ESTALE in there already, and came back by no name; of a
            // thread without a number that is not known.
            let works_there =
                caller.pid == 0 || state.retries.has_failed_in(caller.pid, parent, now);
            let (at, below) = match answer.result {
                Err(FsError::Stale | FsError::NotFound) if !works_there => {
                    state.lost_above(parent).unwrap_or((parent, Vec::new()))
                }
                _ => (parent, Vec::new()),
            };
            let lost = state.lost.names_of(at, now);
            drop(state);
            let attr = answer.result.map(attr_of);
            if let (Ok(attr), true) = (&attr, hold) {
                ops.hold_inode(caller.pid, attr.ino);
            }
            match attr {
                Ok(_) if moved => ops.ask_name(caller, (parent, name), hold, tries - 1, reply),
                Ok(attr) => {
                    let mut entry = ops.entry(parent, &name, attr, index);
                    lock(&ops.state).answered(caller.pid, entry.attr.ino, index);
                    if hold {
                        // For this call alone.
                        entry.entry_ttl = Duration::ZERO;
                    }
                    reply(Ok(entry));
                }
                Err(FsError::Stale) if keeper == Keeper::Kernel && all => {
                    reply(Err(ops.errno_to_retry(caller.pid, FsError::Stale)));
                }
                Err(FsError::Stale | FsError::NotFound) if !lost.is_empty() && !works_there => {
                    let below = [below, vec![name.clone()]].concat();
                    ops.ask_lost_names(LostName {
                        caller,
                        parent,
                        name,
                        ways: ways(lost, &below),
                        again: hold,
                        tries: LOOKUP_TRIES,
                        deadline: answer.deadline,
                        reply,
                    });
                }
                Err(e) => {
                    let e = match e {
                        // Removed by this mount, whose kernel knows that.
                        FsError::Stale => FsError::NotFound,
                        e => e,
                    };
                    if e == FsError::NotFound {
                        lock(&ops.state).remember(parent, &name, None, index);
                    }
                    reply(Err(lookup_errno(keeper, e)));
                    ops.let_parent_go(parent, &name);
                }
            }
        });
    }

    /// The kernel may have come to the directory, which is gone or elsewhere, by
    /// a name that it has lost.  ESTALE makes the kernel look again; but not for
    /// mkdir(2) and others, which fail with it.  So it is only for what is there
    /// by that name now: else there was no such name, or the program works in
    /// the directory.
    fn ask_lost_names(&self, mut lost: LostName) {
        let Some((dir, names)) = lost.ways.pop() else {
            return self.not_found(lost, FsError::NotFound);
        };
        let (cred, deadline) = (lost.caller.cred, lost.deadline);
        // In one state: others may put one directory after another in its place.
        let op = FsOp::Walk {
            dir,
            names: names.clone(),
        };
        self.ask_by(deadline, cred, op, move |ops, answer| match answer.result {
            Ok(_) => ops.not_found(lost, FsError::Stale),
            Err(FsError::Stale) if lost.tries > 0 => {
                // Gone as well, and its place taken.
                let above = lock(&ops.state).lost.names_of(dir, Instant::now());
                match above.is_empty() && !lost.again {
                    // What it was called is known no more: once the kernel walks anew.
                    true => ops.not_found(lost, FsError::Stale),
                    false => {
                        lost.tries -= 1;
                        lost.ways.extend(ways(above, &names));
                        ops.ask_lost_names(lost);
                    }
                }
            }
            Err(FsError::Stale | FsError::NotFound | FsError::NotDir) => {
                ops.ask_lost_names(lost);
            }
            Err(e) => ops.not_found(lost, e),
        });
    }

    fn not_found(&self, lost: LostName, e: FsError) {
        if e == FsError::Stale {
            let mut state = lock(&self.state);
            let (pid, now) = (lost.caller.pid, Instant::now());
            state.retries.begin_looking(pid, lost.parent, now);
        }
        (lost.reply)(Err(errno(e)));
        self.let_parent_go(lost.parent, &lost.name);
    }

    /// That there is no such name the kernel keeps, and with it the directory: if
    /// another node has removed that, until memory is short.
    fn let_parent_go(&self, parent: InodeNo, name: &[u8]) {
        let state = lock(&self.state);
        let orphan = state.inodes.is_orphan(parent);
        drop(state);
        if orphan {
            self.stale_name(parent, name, None);
        }
    }

    /// Keeps what a LOOKUP of the thread holds, until it has had its try.
    fn hold_inode(&self, pid: u32, ino: InodeNo) {
        let mut state = lock(&self.state);
        let hold = state.requests.next_id();
        state.retries.held(pid, hold, ino);
        self.keep_held(&mut state, (pid, ino), hold, Instant::now() + RETRY);
    }

    fn keep_held(
        &self,
        state: &mut State,
        (pid, ino): (u32, InodeNo),
        hold: ReqId,
        until: Instant,
    ) {
        self.hold(state, ReqId(0), until, move |ops, _| {
            let mut state = lock(&ops.state);
            match state.retries.let_go(pid, hold, Instant::now()) {
                Some(until) => ops.keep_held(&mut state, (pid, ino), hold, until),
                None => {
                    drop(state);
                    ops.release_inode(ino);
                }
            }
        });
    }

    pub fn forget(&self, ino: InodeNo, nlookup: u64) {
        let mut state = lock(&self.state);
        let orphan = state.inodes.forget(ino, nlookup);
        let known = state.inodes.is_known(ino);
        state.parents.forgotten(ino, known);
        if !known {
            state.lost.forgotten(ino);
            state.listings.forgotten(ino);
        }
        drop(state);
        if orphan {
            self.release_inode(ino);
        }
    }

    /// An entry for the kernel, counted as looked up.
    pub(super) fn entry(&self, parent: InodeNo, name: &[u8], attr: Attr, index: u64) -> Entry {
        let mut state = lock(&self.state);
        let found = state.inodes.found(attr.ino).map(|(parent, _)| parent);
        let found = found.filter(|_| is_dot(name)).unwrap_or(parent);
        state.inodes.looked_up(attr.ino, found);
        if attr.is_dir() && !is_dot(name) {
            state.inodes.found_dir(attr.ino, name);
            state.parents.named(attr.ino, parent);
        }
        state.lost.looked_up(attr.ino, index);
        state.remember(parent, name, Some(attr.ino), index);
        let known = state.known(attr, index);
        let entry_ttl = self.entry_ttl(&state, parent, name, index);
        self.make_room(&mut state);
        drop(state);
        Entry {
            attr: known.attr,
            attr_ttl: known.ttl,
            entry_ttl,
        }
    }

    pub(super) fn entry_ttl(
        &self,
        state: &State,
        parent: InodeNo,
        name: &[u8],
        index: u64,
    ) -> Duration {
        let stale = state.changes.name_since(parent, name, index);
        if stale || state.strict || state.keeper == Keeper::Fused {
            Duration::ZERO
        } else if self.has_epochs() {
            TTL
        } else {
            SHORT_TTL
        }
    }
}
