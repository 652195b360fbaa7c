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

//! Whether it is worth while to hold something, and what.  raftd only.  Speed and fairness
//! depend on this; nothing that is promised does.
//!
//! The whole tree is cheapest for who holds it: he never asks for more, and his mount
//! answers some things by itself (../word.rs).  But all others wait for him, so he takes a
//! part when they change something or look much; unless no part will do for his work.

use super::{Wants, ASK_TIMEOUT};
use crate::fs::Verdict;
use common::fs::SessionId;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// So many changes in a row, none of them long after the last, are many.
const MANY: u32 = 8;
const PAUSE: Duration = Duration::from_secs(1);
/// The same while others want the same inodes: only who does hardly anything else gains more
/// than they lose.
const BUSY: Duration = Duration::from_millis(30);
/// The same while they change something elsewhere; and of their looks, and of operations for
/// which a part was not enough.
const OFTEN: Duration = Duration::from_millis(250);
/// Who changes nothing for so long lets go.
const IDLE: Duration = Duration::from_millis(500);
/// A part only grows: after so long it is given up for one with what is in use now.
const LONG: Duration = Duration::from_secs(5);
/// So long it counts that others have changed something; and that they have looked much, of
/// which who holds a part does not hear again.
const CHANGED: Duration = Duration::from_secs(3);
const LOOKED: Duration = Duration::from_secs(30);
/// Of those that all change much in one place each holds it for so long, and gives the next
/// one the time to ask for it.
const TURN: Duration = Duration::from_millis(50);
const NEXT: Duration = Duration::from_millis(20);
/// Who was asked to let go asks no more for so long, and for twice as long each time that
/// he has held for less than was worth while.
const BACK_OFF: Duration = Duration::from_millis(20);
const BACK_OFF_MAX: Duration = Duration::from_secs(2);
const WORTH: Duration = Duration::from_millis(100);
/// By then the change of whoever was refused one has come, from wherever that is; or its
/// node is dead.
const FAR: Duration = Duration::from_secs(10);
/// After waiting in vain for changes to end that were not foreseen.
const NOT_CLEAR: Duration = Duration::from_secs(10);

pub(super) struct Wish {
    /// Changes in a row, and the last one.
    changes: u32,
    last: Instant,
    /// When others have changed something.
    others: Option<Instant>,
    /// When they have been in the way of this node, or it in theirs.
    contended: Option<Instant>,
    looks: Streak,
    /// Operations that lacked some inodes, and those that need the whole tree.
    misses: Streak,
    wholes: Streak,
    /// Since when this node waits for others to let go, and since when it holds.
    waits: Option<Instant>,
    held: Instant,
    asked: bool,
    not_before: Instant,
    back_off: Duration,
    /// Since when it lets go, because others want to change something, and how long it asks
    /// no more when it has.
    leaves: Option<(Instant, Duration)>,
    /// Who was given something to hold last, and since when nobody else was.
    writer: Option<(SessionId, Instant)>,
    /// Who else was refused a change, and when, and has made none since.  Some of them may
    /// be far away.
    refused: BTreeMap<SessionId, Instant>,
    not_clear: Option<Instant>,
}

/// Of something that may happen often.
#[derive(Default)]
struct Streak {
    count: u32,
    last: Option<Instant>,
    /// When it last did.
    often: Option<Instant>,
}

impl Streak {
    /// Once more; whether that is often.
    fn note(&mut self) -> bool {
        self.count = match is_within(self.last, OFTEN) {
            true => self.count.saturating_add(1),
            false => 1,
        };
        self.last = Some(Instant::now());
        if self.count >= MANY {
            self.often = self.last;
        }
        self.count >= MANY
    }
}

fn is_within(at: Option<Instant>, time: Duration) -> bool {
    at.is_some_and(|at| at.elapsed() < time)
}

impl Wish {
    pub fn new() -> Wish {
        let now = Instant::now();
        Wish {
            changes: 0,
            last: now,
            others: None,
            contended: None,
            looks: Streak::default(),
            misses: Streak::default(),
            wholes: Streak::default(),
            waits: None,
            held: now,
            asked: false,
            not_before: now,
            back_off: BACK_OFF,
            leaves: None,
            writer: None,
            refused: BTreeMap::new(),
            not_clear: None,
        }
    }

    /// A mount changes something, perhaps only `bytes`; whether to ask for a hold now.
    pub fn changes(&mut self, bytes: bool) -> bool {
        let now = Instant::now();
        let is_shared = is_within(self.others, PAUSE);
        let pause = match is_shared {
            true if is_within(self.contended, CHANGED) => BUSY,
            true => OFTEN,
            false => PAUSE,
        };
        if now.duration_since(self.last) >= pause {
            self.changes = 0;
        }
        if is_shared && bytes {
            return false;
        }
        self.changes = self.changes.saturating_add(1);
        self.last = now;
        // Should it still hold after all, it may ask again.
        let leaves = is_within(self.leaves.map(|(at, _)| at), ASK_TIMEOUT);
        // Else who is near the leader could have it again each time before the change of one
        // that is far away gets there.
        self.refused.retain(|_, at| at.elapsed() < FAR);
        let is_next = now >= self.not_before && !self.asked && self.refused.is_empty();
        self.changes >= MANY && is_next && !leaves
    }

    pub fn wants_whole(&self) -> bool {
        let is_shared = is_within(self.others, CHANGED) || is_within(self.looks.often, LOOKED);
        !is_shared || is_within(self.wholes.often, LONG)
    }

    pub fn asks(&mut self) {
        self.asked = true;
    }

    pub fn has_asked(&mut self, is_granted: bool) {
        self.asked = false;
        if !is_granted {
            self.not_before = Instant::now() + self.back_off;
        }
    }

    pub fn holds(&mut self) {
        self.held = Instant::now();
    }

    pub fn has_held_long(&self) -> bool {
        self.held.elapsed() > LONG
    }

    pub fn turn_ends(&self) -> Instant {
        self.held + TURN
    }

    /// Its part lacked some inodes; whether that happens often.
    pub fn missed(&mut self) -> bool {
        self.misses.note()
    }

    pub fn missed_whole(&mut self) {
        self.wholes.note();
    }

    /// Whether nothing is changed any more; then others have not cut it short.
    pub fn rests(&mut self) -> bool {
        let rests = self.last.elapsed() > IDLE;
        if rests {
            self.back_off = BACK_OFF;
        }
        rests
    }

    /// Somebody looks; whether to let go, so that the next one need not ask.
    pub fn yields_to_look(&mut self, has_tree: bool) -> bool {
        if has_tree {
            self.looks.note();
        }
        !self.does_many() || has_tree && !self.wants_whole()
    }

    /// Others want that.  Who is that far away needs about twice as long for a change.
    pub fn lets_go(&mut self, wants: Wants, way: Duration) {
        let now = Instant::now();
        self.contended = Some(now);
        let pause = match wants {
            Wants::Turn => NEXT,
            _ => {
                self.back_off = match now.duration_since(self.held) >= WORTH {
                    true => BACK_OFF,
                    false => BACK_OFF_MAX.min(2 * self.back_off),
                };
                self.back_off
            }
        };
        self.leaves = Some((now, pause.max(2 * way).min(BACK_OFF_MAX)));
    }

    /// The next one needs about as long to ask for it.
    pub fn has_let_go(&mut self) {
        if let Some((since, pause)) = self.leaves.take() {
            let pause = pause.max(2 * since.elapsed());
            self.not_before = Instant::now() + pause.min(BACK_OFF_MAX);
        }
    }

    /// How long it takes whoever was refused to know of that, and to ask.
    pub fn way(&self) -> Duration {
        let last = self.refused.values().max();
        last.map_or(Duration::ZERO, Instant::elapsed)
    }

    /// That has come of an entry of another session.
    pub fn other_did(&mut self, session: SessionId, verdict: &Verdict, changes_tree: bool) {
        let now = Instant::now();
        match verdict {
            Verdict::Held { .. } => drop(self.refused.insert(session, now)),
            Verdict::Done(_) => drop(self.refused.remove(&session)),
            // Of what was sent behind the refused one.
            _ => {}
        }
        if changes_tree {
            self.others = Some(now);
        }
    }

    pub fn waits(&mut self) {
        self.contended = Some(Instant::now());
        self.waits.get_or_insert_with(Instant::now);
    }

    /// Programs that wait for another node make no pause.
    pub fn goes_on(&mut self) {
        if let Some(since) = self.waits.take().filter(|since| self.is_busy(*since)) {
            self.last = Instant::now().min(self.last + since.elapsed());
        }
    }

    fn is_busy(&self, at: Instant) -> bool {
        self.last + BUSY >= at
    }

    /// Whether it gains more from a hold than others lose.
    pub fn does_many(&self) -> bool {
        self.changes >= MANY && self.is_busy(self.waits.unwrap_or_else(Instant::now))
    }

    pub fn is_held_by(&mut self, session: SessionId) {
        if self.writer.is_none_or(|(last, _)| last != session) {
            self.writer = Some((session, Instant::now()));
        }
    }

    pub fn has_one_writer(&self) -> Duration {
        let since = self.writer.map(|(_, since)| since);
        since.map_or(Duration::ZERO, |since| since.elapsed())
    }

    pub fn may_clear(&self) -> bool {
        !is_within(self.not_clear, NOT_CLEAR)
    }

    pub fn is_not_clear(&mut self) {
        self.not_clear = Some(Instant::now());
    }
}
