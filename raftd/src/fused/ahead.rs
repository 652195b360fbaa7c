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

//! Changes that are answered ahead of agreement (../ahead.rs).  raftd only.
//!
//! What is told, here and by who looks, leaves in the order in which it was so: all
//! answers about what this node holds have the same index until the next entry.

use super::long::Rest;
use super::request::How;
use super::Fused;
use crate::ahead::start_anew;
use crate::fs::hold::{Hold, AHEAD_MAX};
use crate::fs::op::{Command, Op};
use crate::fs::scope::Scope;
use crate::fs::{apply, Change, DataOp, Effects, Outcome, Reply};
use crate::payload::Payload;
use crate::propose::{Done, Room};
use bytes::Bytes;
use common::fatal;
use common::fs::{FsError, InodeNo, ReqId, Time};
use common::msg::{Lane, RaftdToFused};
use std::future::Future;
use std::sync::{Arc, MutexGuard};
use std::time::{Duration, Instant};
use tokio::runtime::Handle;
use tokio::task::block_in_place;
use tokio::time::timeout_at;

/// Changes that were not foreseen are over by then.
const CLEAR_MAX: Duration = Duration::from_millis(200);

/// A change as it was asked for.
pub(super) struct Asked {
    pub id: ReqId,
    pub op: Op,
    pub bulk: Bytes,
    pub how: How,
    /// Its result is a file that is open then.
    pub opens: bool,
    /// Its caller wants it on the disks.
    pub sync: bool,
    /// fused may have answered it already.
    pub early: bool,
}

/// What it comes to, and what is told of it when.
#[derive(Clone)]
struct Told {
    id: ReqId,
    opens: bool,
    sync: bool,
    is_write: bool,
    /// The file in which bytes are only when apply has put them there.
    bytes: Option<InodeNo>,
    /// What is to be done behind it, and by when.
    rest: Option<Rest>,
    deadline: Instant,
    outcome: Outcome,
}

impl Told {
    /// fused is answered when it is applied.
    fn is_late(&self) -> bool {
        self.sync || self.bytes.is_some()
    }

    /// The program waits for that, too.
    fn is_awaited(&self) -> bool {
        self.sync || self.bytes.is_some() && !self.is_write
    }
}

/// How far this node is, at one moment.
pub(super) struct Seen {
    applied: u64,
    hold: Option<Arc<Hold>>,
}

impl Seen {
    /// Whether nobody knows anything newer of these inodes.
    pub fn is_last(&self, scope: impl FnOnce() -> Scope) -> bool {
        let has = |hold: &Arc<Hold>| hold.is_whole() || hold.scope.covers(&scope());
        self.hold.as_ref().is_some_and(has)
    }

    /// As of which entry they are.  Of what this node holds, its own changes that are not
    /// agreed yet are behind the last one, and those of others behind them; anything else
    /// the very next entry may change.
    pub fn index(&self, scope: impl FnOnce() -> Scope) -> u64 {
        self.applied + u64::from(self.is_last(scope))
    }
}

/// Waits on this thread: those of the lanes are there for that.
fn wait<T>(for_it: impl Future<Output = T>) -> T {
    block_in_place(|| Handle::current().block_on(for_it))
}

/// The inode of whose bytes it may change some.
fn bytes_of(op: &Op) -> Option<InodeNo> {
    match op {
        Op::Write { ino, .. } => Some(*ino),
        Op::Setattr { ino, set, .. } if set.size.is_some() => Some(*ino),
        _ => None,
    }
}

/// Whether that is what was told.  Others may have read the file since, and the leader
/// have freed more of it.
fn is_same(outcome: &Outcome, told: &Outcome) -> bool {
    let lasting = |outcome: &Outcome| {
        let mut outcome = outcome.clone();
        if let Ok(Reply::Attr(attr) | Reply::Entry { attr, .. } | Reply::Written { attr, .. }) =
            &mut outcome
        {
            (attr.atime, attr.blocks) = (Time::default(), 0);
        }
        outcome
    };
    lasting(outcome) == lasting(told)
}

impl Fused {
    /// For who tells what is so now.
    pub(super) fn in_order(&self) -> Option<MutexGuard<'_, u64>> {
        let holds = self.mounts.ahead.hold().is_some();
        holds.then(|| self.mounts.proposer.order())
    }

    /// To be called before the state is read, which may be newer, never older.
    pub(super) fn seen(&self) -> Seen {
        Seen {
            applied: self.applied(),
            hold: self.mounts.ahead.foreseen(),
        }
    }

    /// The other mounts of this node show the same.  They hear of it once more when it is
    /// applied.
    fn tell_others(self: &Arc<Self>, changes: &[Change], index: u64) {
        let shown = changes.iter().filter(|change| {
            matches!(
                change,
                Change::Inode { .. } | Change::Owner { .. } | Change::Entry { .. }
            )
        });
        let others = self.mounts.all().into_iter();
        for other in others.filter(|other| !Arc::ptr_eq(other, self)) {
            for change in shown.clone() {
                other.change(change, index, false);
            }
        }
    }

    /// Answers, if that can be done ahead; or gives it back.
    pub(super) fn change_ahead(self: &Arc<Self>, asked: Asked) -> Option<Asked> {
        let ahead = &self.mounts.ahead;
        // Of what takes more than one entry the rest would be missing.
        let is_long = matches!(asked.op, Op::Fallocate { .. });
        if !self.conf.ahead || is_long || self.mounts.is_any_short() {
            return Some(asked);
        }
        // Who writes a long file gains nothing from a hold, and others would wait for all
        // of it.
        if asked.how.lane == Lane::Control {
            ahead.changes(&asked.op, bytes_of(&asked.op).is_some());
        }
        let Some(hold) = ahead.hold().filter(|_| ahead.is_clear()) else {
            return Some(asked);
        };
        // Not to wait for others that lack something, only to find that this one does.
        let is_behind = !self.mounts.proposer.is_ahead();
        if let Some(lacks) = is_behind.then(|| ahead.lacks(&hold, &asked.op)).flatten() {
            ahead.missed(lacks);
            return Some(asked);
        }
        let Some(room) = self.room_ahead(asked.bulk.len(), asked.how.deadline) else {
            return Some(asked);
        };
        let Some(mut order) = self.order_ahead() else {
            return Some(asked);
        };
        let Some(hold) = ahead.foreseen() else {
            return Some(asked);
        };
        if let Some(lacks) = ahead.lacks(&hold, &asked.op) {
            ahead.missed(lacks);
            return Some(asked);
        }
        self.answer_ahead(asked, &hold, room, &mut order)
    }

    /// The order, once nothing is on its way that was not foreseen; None if that takes long.
    fn order_ahead(&self) -> Option<MutexGuard<'_, u64>> {
        let (ahead, proposer) = (&self.mounts.ahead, &self.mounts.proposer);
        let take = || {
            let order = proposer.order();
            (proposer.is_ahead() || proposer.begin_ahead(&order)).then_some(order)
        };
        let mut order = take();
        if order.is_none() && ahead.may_clear() {
            wait(proposer.is_clear(Instant::now() + CLEAR_MAX));
            order = take();
            if order.is_none() && ahead.hold().is_some() {
                ahead.is_not_clear();
            }
        }
        order
    }

    fn room_ahead(&self, bytes: usize, deadline: Instant) -> Option<Room> {
        let proposer = &self.mounts.proposer;
        if let Some(room) = proposer
            .try_room(bytes)
            .filter(|_| proposer.queued() < AHEAD_MAX)
        {
            return Some(room);
        }
        proposer.hurry();
        let room = async {
            proposer.has_room(AHEAD_MAX / 2).await;
            proposer.room(bytes).await
        };
        let until = deadline.min(Instant::now() + self.mounts.ahead.lease.left());
        wait(timeout_at(until.into(), room)).ok()
    }

    fn answer_ahead(
        self: &Arc<Self>,
        asked: Asked,
        hold: &Hold,
        room: Room,
        order: &mut u64,
    ) -> Option<Asked> {
        let (cmd, outcome, effects) = self.foresee(&asked, hold, order);
        let (id, index) = (asked.id, self.applied() + 1);
        match outcome {
            // What others let go of meanwhile is not foreseen.
            Err(FsError::NoSpace) => return Some(asked),
            Err(FsError::Quota) => {
                self.mounts.ahead.missed(Scope::all());
                return Some(asked);
            }
            Err(_) | Ok(Reply::Entry { created: false, .. }) => {
                self.reply(id, index, self.resolved(outcome, asked.opens));
                return None;
            }
            Ok(_) => {}
        }
        let is_data = |op: &DataOp| !matches!(op, DataOp::Remove { .. });
        let told = Told {
            id,
            opens: asked.opens,
            sync: asked.sync,
            is_write: matches!(cmd.op, Op::Write { .. }),
            bytes: bytes_of(&cmd.op).filter(|_| effects.data.iter().any(is_data)),
            rest: Rest::of(&cmd.op),
            deadline: asked.how.deadline,
            outcome,
        };
        if let Some(ino) = told.bytes {
            // Who asks for a change of them before it is agreed is told them so.
            self.mounts.queue(ino, |attr| {
                if let Ok(Reply::Attr(to) | Reply::Written { attr: to, .. }) = &told.outcome {
                    attr.clone_from(to);
                }
            });
        }
        // Not before that: they may read at once, and must find something to wait for.
        self.tell_others(&effects.changes, index);
        // A small one that is not behind the end was answered by fused.
        let is_asked =
            asked.how.lane == Lane::Bulk || matches!(&cmd.op, Op::Write { at, .. } if at.is_end());
        let dirs = cmd.op.dirs();
        let (from, awaited) = (self.attachment, told.is_awaited());
        let done = self.clone().when_agreed(told.clone());
        let proposer = &self.mounts.proposer;
        proposer.propose_ahead(*order, (cmd, hold.since), from, awaited, room, done);
        if !told.is_late() {
            let answer = self.resolved(told.outcome, told.opens);
            match asked.early && self.may_be_told() {
                true => self.reply_soon(id, index, answer),
                false => self.reply_change(id, index, answer, &dirs),
            }
        } else if is_asked && !awaited {
            self.push(&RaftdToFused::Accepted { id, attr: None });
        }
        None
    }

    /// Carries it out on top of what is foreseen already.
    fn foresee(&self, asked: &Asked, hold: &Hold, order: &mut u64) -> (Command, Outcome, Effects) {
        *order += 1;
        let cmd = Command {
            origin: None,
            time: self.mounts.proposer.leaders_time(),
            op: asked.op.clone(),
            payload: match asked.bulk.is_empty() {
                true => Payload::none(),
                false => Payload::new(asked.bulk.clone()),
            },
        };
        let mut tx = self.mounts.store.meta().foresee(*order);
        match apply::foresee(&mut tx, &cmd, hold) {
            Ok((outcome, effects)) => (cmd, outcome, effects),
            Err(e) => fatal!(e, "ahead"),
        }
    }

    fn when_agreed(self: Arc<Self>, told: Told) -> Done {
        Box::new(move |index, outcome| {
            if !is_same(&outcome, &told.outcome) {
                start_anew();
            }
            let rest = told.rest.filter(|rest| self.goes_on(rest, &outcome));
            match rest.filter(|_| told.is_late()) {
                Some(rest) => {
                    let first = (index, outcome);
                    tokio::spawn(self.clone().finish(told.id, rest, told.deadline, first));
                }
                None if told.is_awaited() => {
                    self.reply(told.id, index, self.resolved(outcome, told.opens));
                }
                None if told.is_late() => {
                    self.reply_soon(told.id, index, self.resolved(outcome, told.opens));
                }
                None => {}
            }
            if let Some(ino) = told.bytes {
                self.mounts.unqueue(ino);
            }
        })
    }
}
