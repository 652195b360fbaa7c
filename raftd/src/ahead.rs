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

//! Answers ahead of agreement.  raftd only.
//!
//! A node that changes much asks the log for a hold (fs/hold.rs): of the whole tree while
//! nobody else uses that, or else of the directories that it works in.  Nobody else can
//! change what it holds, so this node knows what its own operations there will come to:
//! it carries them out on top of what is agreed (store/meta.rs), answers, and has them
//! agreed on afterwards, many at a time.
//!
//! ```text
//!  this node     many changes --Hold, HoldPart--> holds --LetGo--> asked to, or idle
//!  others        look at what it holds: ask it to flush what it has answered
//!                want to change that: ask it to let go
//!                change as much there as it does: ask it for their turn
//!  the leader    ends the hold of who is not heard of, if others wait for it
//! ```
//!
//! When it is worth while stands in ahead/wish.rs, what nodes ask each other in
//! ahead/recall.rs.
//!
//! It counts on a hold only as long as its lease lasts, which ends well before the leader
//! ends the hold (lease.rs).  What was answered by then and is not agreed is lost: raftd
//! starts anew, as after a crash.

mod recall;
mod wish;

use crate::barrier::Barrier;
use crate::fs::hold::{self, Hold};
use crate::fs::op::Op;
use crate::fs::scope::Scope;
use crate::fs::{dedup, Change, Verdict};
use crate::lease::{Lease, HOLD};
use crate::peer::Peers;
use crate::propose::{How, Proposer};
use crate::store::state_machine::Applied;
use crate::store::Store;
use crate::tick::tick;
use crate::word::Words;
use bytes::Bytes;
use common::fs::{FsError, NodeId};
use common::log_warnx;
use common::proc::RESTART;
use recall::Recalls;
pub use recall::Wants;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::{Duration, Instant};
use tokio::time::sleep;
use wish::Wish;

const TICK: Duration = Duration::from_millis(100);
const ASK_TIMEOUT: Duration = Duration::from_secs(1);
const RETRY: Duration = Duration::from_millis(20);
const STOP_MAX: Duration = Duration::from_secs(10);
const FOR_EVER: Duration = Duration::from_secs(365 * 86400);
/// Who goes through an old tree, as rm(1) does, comes to what was made before or after.
const NEIGHBOURS: u64 = 128;

pub struct Ahead {
    store: Arc<Store>,
    peers: Arc<Peers>,
    proposer: Arc<Proposer>,
    barrier: Barrier,
    pub lease: Lease,
    own: Arc<Mutex<Own>>,
    /// Changes that mounts were told to be accepted and that are not proposed.
    waiting: AtomicUsize,
    /// How many that a program may have been told to be done (fused/alone.rs) have begun to
    /// wait, and how many do no more, in the same order.
    told: AtomicU64,
    proposed: AtomicU64,
    stops: AtomicBool,
    wanted: AtomicBool,
    wish: Mutex<Wish>,
    recalls: Recalls,
    pub words: Words,
}

/// What this node's session counts on.
enum Own {
    Nothing,
    Holds(Arc<Hold>),
    /// LetGo is on its way, and ends also what is granted until then.
    Leaves,
}

fn locked<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(|e| e.into_inner())
}

impl Ahead {
    pub fn new(barrier: Barrier, peers: Arc<Peers>, proposer: Arc<Proposer>) -> Arc<Ahead> {
        Arc::new(Ahead {
            store: peers.me.store.clone(),
            peers,
            proposer,
            barrier,
            lease: Lease::new(HOLD),
            own: Arc::new(Mutex::new(Own::Nothing)),
            waiting: AtomicUsize::new(0),
            told: AtomicU64::new(0),
            proposed: AtomicU64::new(0),
            stops: AtomicBool::new(false),
            wanted: AtomicBool::new(false),
            wish: Mutex::new(Wish::new()),
            recalls: Recalls::default(),
            words: Words::default(),
        })
    }

    fn wish(&self) -> MutexGuard<'_, Wish> {
        locked(&self.wish)
    }

    /// There is a mount that is answered ahead, or was.
    pub fn is_wanted(&self) -> bool {
        self.wanted.load(Ordering::Relaxed)
    }

    pub fn want(&self) {
        self.wanted.store(true, Ordering::Relaxed);
    }

    /// What this node holds, whether or not its lease has run out.
    fn own(&self) -> Option<Arc<Hold>> {
        match &*locked(&self.own) {
            Own::Holds(hold) => Some(hold.clone()),
            Own::Nothing | Own::Leaves => None,
        }
    }

    /// That is the whole tree.
    pub fn has_tree(&self) -> bool {
        self.own().is_some_and(|hold| hold.is_whole())
    }

    /// What nobody else can change now.
    pub fn hold(&self) -> Option<Arc<Hold>> {
        self.own().filter(|_| self.lease.holds())
    }

    /// The same, if all that this node has answered is in what it shows.
    pub fn foreseen(&self) -> Option<Arc<Hold>> {
        let is_on = self.proposer.is_ahead() && self.is_clear();
        is_on.then(|| self.hold())?
    }

    pub fn is_on(&self) -> bool {
        self.foreseen().is_some()
    }

    /// What other nodes hold, as far as this one has applied the log.
    fn of_others(&self) -> Vec<(NodeId, Hold)> {
        let mut holds = hold::with_nodes(&self.store.meta().read()).unwrap_or_default();
        holds.retain(|(node, _)| *node != self.peers.me.node);
        holds
    }

    /// The one node that holds anything, if that is another.
    pub fn only_other(&self) -> Option<NodeId> {
        match self.of_others().as_slice() {
            [(node, _)] if self.own().is_none() => Some(*node),
            _ => None,
        }
    }

    /// Nothing waits to be proposed.
    pub fn is_clear(&self) -> bool {
        self.waiting.load(Ordering::SeqCst) == 0
    }

    pub fn waits(&self, told: bool) {
        self.waiting.fetch_add(1, Ordering::SeqCst);
        self.told.fetch_add(u64::from(told), Ordering::SeqCst);
    }

    pub fn waits_no_more(&self, told: bool) {
        self.waiting.fetch_sub(1, Ordering::SeqCst);
        self.proposed.fetch_add(u64::from(told), Ordering::SeqCst);
    }

    /// A mount changes something that could be answered ahead; `bytes`, which it is told to
    /// be written in any case.
    pub fn changes(self: &Arc<Self>, op: &Op, bytes: bool) {
        let is_due = self.wish().changes(bytes);
        if !is_due || self.own().is_some() || !self.may_hold() {
            return;
        }
        let op = match self.wants_whole() {
            true => Op::Hold,
            false => {
                let touched = Some(self.touched(op)).filter(|scope| !scope.is_all());
                let scope = touched.unwrap_or_default();
                Op::HoldPart { scope }
            }
        };
        self.wish().asks();
        let ahead = self.clone();
        tokio::spawn(async move {
            let _ = ahead.proposer.carry_out(op, ASK_TIMEOUT).await;
            let is_granted = ahead.own().is_some();
            ahead.wish().has_asked(is_granted);
        });
    }

    fn wants_whole(&self) -> bool {
        let is_wanted = self.wish().wants_whole();
        is_wanted && self.of_others().is_empty()
    }

    /// Of a damaged record apply will hear.
    fn touched(&self, op: &Op) -> Scope {
        let touched = Scope::touched(&self.store.meta().read_ahead(), op);
        touched.unwrap_or_else(|_| Scope::all())
    }

    /// What the hold lacks for that operation.
    pub fn lacks(&self, hold: &Hold, op: &Op) -> Option<Scope> {
        let touched = (!hold.is_whole()).then(|| self.touched(op));
        let mut lacks = touched.filter(|touched| !hold.scope.covers(touched))?;
        if !lacks.is_all() {
            lacks.subtract(&hold.scope);
        }
        Some(lacks)
    }

    /// An operation has to be agreed on first for lack of that.  It is asked for in the same
    /// round, for the next ones.
    pub fn missed(&self, lacks: Scope) {
        if lacks.is_all() {
            return self.wish().missed_whole();
        }
        let scope = match self.wish().missed() {
            true => lacks.widened(NEIGHBOURS),
            false => lacks,
        };
        let how = How {
            deadline: Instant::now() + ASK_TIMEOUT,
            from: None,
            awaited: false,
        };
        if let Some(room) = self.proposer.try_room(0) {
            let (op, done) = (Op::HoldPart { scope }, Box::new(|_, _| {}));
            self.proposer.propose(op, Bytes::new(), how, room, done);
        }
    }

    /// Not as long as it may not write to what it has lost the locks of: nobody foresees
    /// that.
    fn may_hold(&self) -> bool {
        let session = self.proposer.session();
        let record = session.map(|id| dedup::session(&self.store.meta().read(), id));
        let is_fenced = !matches!(record, Some(Ok(Some(record))) if !record.fenced);
        let is_known = self.store.level() >= hold::SINCE;
        is_known && !is_fenced && !self.stops.load(Ordering::SeqCst)
    }

    /// What this node has applied, in the order of the log.
    pub fn applied(&self, applied: &Applied) {
        let own = self.proposer.session();
        for change in &applied.changes {
            match change {
                Change::Hold(hold) => {
                    self.wish().is_held_by(hold.session);
                    if Some(hold.session) == own {
                        self.granted(hold);
                    }
                }
                Change::LetGo(session) if Some(*session) == own => self.ended(),
                Change::LetGo(session) => self.other_has_let_go(*session),
                _ => {}
            }
        }
        match (applied.origin, applied.verdicts.first()) {
            (Some(origin), Some(verdict)) if Some(origin.session) != own => {
                let changes = applied.changes_tree;
                self.wish().other_did(origin.session, verdict, changes);
            }
            (_, Some(Verdict::Held { by })) => self.refused(by),
            _ => {}
        }
    }

    fn granted(&self, hold: &Hold) {
        let mut own = locked(&self.own);
        match *own {
            Own::Leaves => return,
            Own::Nothing => self.wish().holds(),
            Own::Holds(_) => {}
        }
        *own = Own::Holds(Arc::new(hold.clone()));
    }

    /// Its hold has; who lets go counts on it no more by then.
    fn ended(&self) {
        if let Some(lost) = self.count_on(Own::Nothing) {
            if lost.is_whole() && self.words.is_trusted() || self.proposer.has_foreseen() {
                start_anew();
            }
        }
        self.wish().has_let_go();
    }

    /// That in place of the hold, if there is one.
    fn count_on(&self, next: Own) -> Option<Arc<Hold>> {
        let mut own = locked(&self.own);
        let Own::Holds(hold) = &*own else {
            return None;
        };
        let hold = hold.clone();
        *own = next;
        Some(hold)
    }

    /// Whether it is worth while to wait for changes that were not foreseen: not as long as
    /// more and more of them come, as from a mount that is not answered ahead.
    pub fn may_clear(&self) -> bool {
        self.wish().may_clear()
    }

    pub fn is_not_clear(&self) {
        self.wish().is_not_clear();
    }

    /// For how long nobody has been given anything to hold but who was last.
    pub fn has_one_writer(&self) -> Duration {
        self.wish().has_one_writer()
    }

    /// Waits until all that this node has told to be done is agreed, and applied here.
    /// Answers by which entry.
    pub async fn flushed(&self, deadline: Instant) -> Result<u64, FsError> {
        match self.words.call_back().await {
            true => self.synced(deadline).await,
            false => Err(FsError::TimedOut),
        }
    }

    /// The same of what has come from the mounts by now.
    pub async fn synced(&self, deadline: Instant) -> Result<u64, FsError> {
        match self.has_proposed(deadline).await {
            true => self.proposer.flushed(deadline).await,
            false => Err(FsError::TimedOut),
        }
    }

    /// Waits until what was told to be done by now waits for room no more.
    async fn has_proposed(&self, deadline: Instant) -> bool {
        let told = self.told.load(Ordering::SeqCst);
        while self.proposed.load(Ordering::SeqCst) < told {
            if Instant::now() > deadline {
                return false;
            }
            sleep(RETRY).await;
        }
        true
    }

    /// From now on what this node does is agreed on before it is answered; or not yet,
    /// if that takes long: who wants it asks again.
    async fn let_go(&self) {
        let taken = self.words.take_back().await;
        let until = Instant::now() + ASK_TIMEOUT;
        if taken.is_some() && self.has_proposed(until).await {
            self.let_go_now();
        }
    }

    fn let_go_now(&self) {
        let Some(session) = self.proposer.session() else {
            return;
        };
        // Without room the next one who asks has it let go.
        let Some(room) = self.proposer.try_room(0) else {
            return;
        };
        if self.count_on(Own::Leaves).is_none() {
            return;
        }
        let _order = self.proposer.stop_ahead();
        let how = How {
            deadline: Instant::now() + FOR_EVER,
            from: None,
            awaited: true,
        };
        let op = Op::LetGo { session };
        let own = self.own.clone();
        let done = Box::new(move |_, _| *locked(&own) = Own::Nothing);
        self.proposer.propose(op, Bytes::new(), how, room, done);
    }

    /// Before the end: what was answered must not be lost.
    pub async fn stop(&self) {
        self.stops.store(true, Ordering::SeqCst);
        let holds = self.own().is_some();
        self.let_go().await;
        let limit = match self.proposer.has_foreseen() {
            true => STOP_MAX,
            false if holds => ASK_TIMEOUT,
            false => return,
        };
        let _ = self.flushed(Instant::now() + limit).await;
    }

    /// The task that lets go when nothing is changed any more, or another hold is better.
    pub async fn watch(self: Arc<Self>) {
        loop {
            tick(TICK).await;
            if self.own().is_some_and(|hold| self.is_over(&hold)) {
                self.let_go().await;
            }
            self.words.give(match self.hold() {
                Some(hold) if hold.is_whole() => self.lease.until(),
                _ => 0,
            });
        }
    }

    fn is_over(&self, hold: &Hold) -> bool {
        if self.wish().rests() {
            return true;
        }
        let is_old = self.wish().has_held_long() || hold.scope.ranges() >= hold::RANGES_MAX;
        !hold.is_whole() && (is_old || self.wants_whole())
    }
}

/// What was told is not so.
pub fn start_anew() -> ! {
    log_warnx!("others have gone on: what was not synced is lost");
    std::process::exit(RESTART)
}
