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

//! The journal: what the next raftd needs to continue this session, and to tell which requests of
//! the mounts have been executed.  It is in memory that the parent holds, so it survives the death
//! of raftd, and ends with the mounts.  Its slots are written under the window's lock.
//!
//! It consists of 64-bit words.  A header is followed by a ring of `SLOTS` slots, one for each
//! mutation of a mount and each fsync(2) that reports a lost change.  Then come `UNREPORTED` words,
//! each 0 or the key of a mount whose next fsync(2) must report one, and last the word of
//! `command_session`, which is 0 after an upgrade from 0.4.0.  Any change to this layout needs a new
//! `MAGIC`, and moves the write history that follows the journal.
//!
//! | word | header                                    | slot                                   |
//! | ---- | ----------------------------------------- | -------------------------------------- |
//! |    0 | `MAGIC`                                   | a `Kind`, with the bit `SPECULATIVE`   |
//! |    1 | session; 0 if there is none               | the mount's key                        |
//! |    2 | the nonce that opened it                  | the request's ID                       |
//! |    3 | the first unresolved seq                  | seq; 0 if it cannot be applied any more |
//! |    4 | the last seq that may have been sent      | when it was queued                     |
//! |    5 | the number of slots ever used             | the inode of the result                |
//! |    6 | when the last overwritten slot was queued | a write's offset, or an error          |
//! |    7 | the number of lost acknowledged changes   | if speculative, its directory          |
//!
//! Times are microseconds on the boot clock.

use crate::env::clock::boottime;
use crate::fs::{Outcome, Reply};
use common::conf::MOUNTS_MAX;
use common::fs::{FsError, InodeNo, ReqId, SessionId};
use common::msg::MountKey;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const MAGIC: u64 = u64::from_be_bytes(*b"dfsjrnl2");
/// Four times the window, so that a slot normally outlasts the delivery of its reply.
const SLOTS: u64 = 16384;
const ROW: usize = 8;
/// The most mounts with an unreported loss, including those that have just been replaced.
const UNREPORTED: usize = 2 * MOUNTS_MAX;
const COMMAND_SESSION: usize = (1 + SLOTS as usize) * ROW + UNREPORTED;
pub const WORDS: usize = COMMAND_SESSION + 1;
/// The operation was acknowledged, and is not known to be committed.  Its result is a prediction.
const SPECULATIVE: u64 = 1 << 8;

#[derive(Clone, Copy)]
enum Header {
    Magic,
    Session,
    Nonce,
    First,
    Sent,
    Used,
    Overwritten,
    Losses,
}

#[derive(Clone, Copy)]
enum Field {
    Kind,
    Mount,
    Request,
    Seq,
    Time,
    Ino,
    Value,
    Dir,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Empty,
    Pending,
    NotExecuted,
    Failed,
    Done,
    Attr,
    Created,
    Found,
    Written,
    /// It was acknowledged and will never be committed.
    Lost,
}

/// A request of a mount.
pub type RequestKey = (MountKey, ReqId);

/// The result of a request, without the attributes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Receipt {
    NotExecuted,
    /// `Io` also stands for an unknown result.
    Failed(FsError),
    Done,
    Attr(InodeNo),
    Entry {
        ino: InodeNo,
        created: bool,
    },
    Written {
        ino: InodeNo,
        offset: u64,
    },
}

/// An acknowledged operation that was never committed.
pub struct Loss {
    pub ino: Option<InodeNo>,
    pub dir: InodeNo,
}

/// The session of the previous raftd, and the seqs whose fate it did not learn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SavedSession {
    pub id: SessionId,
    pub nonce: u64,
    pub first: u64,
    pub sent: u64,
}

#[derive(Clone, Copy)]
struct Row(&'static [AtomicU64]);

impl Row {
    fn get(self, word: usize) -> u64 {
        self.0.get(word).map_or(0, |w| w.load(Ordering::Acquire))
    }

    /// Stores one word.  The stores keep their order, so that the row is valid wherever the process
    /// dies.
    fn set(self, word: usize, value: u64) {
        if let Some(word) = self.0.get(word) {
            word.store(value, Ordering::Release);
        }
    }
}

#[derive(Clone, Copy)]
pub struct Journal(&'static [AtomicU64]);

/// The slot of one proposal.
#[derive(Clone, Copy)]
pub struct Slot {
    journal: Journal,
    number: u64,
}

fn micros(time: Duration) -> u64 {
    u64::try_from(time.as_micros()).unwrap_or(u64::MAX)
}

/// Stores `new` in `word` if that holds `old`; returns whether it did.
fn replace(word: &AtomicU64, old: u64, new: u64) -> bool {
    let exchange = || word.compare_exchange(old, new, Ordering::SeqCst, Ordering::SeqCst);
    word.load(Ordering::SeqCst) == old && exchange().is_ok()
}

impl Journal {
    /// Takes over the journal that the previous raftd has left in `words`, and marks the requests
    /// that it never sent as not executed.  A journal of another layout is started afresh; the
    /// results of earlier requests are then unknown.
    pub fn open(words: &'static [AtomicU64]) -> Journal {
        let journal = Journal(words);
        let magic = journal.get(Header::Magic);
        if magic != MAGIC && magic != 0 {
            words
                .iter()
                .skip(1)
                .for_each(|word| word.store(0, Ordering::Release));
            journal.set(Header::Overwritten, boottime().map_or(u64::MAX, micros));
        }
        journal.set(Header::Magic, MAGIC);
        let sent = journal.get(Header::Sent);
        for slot in journal.slots().filter(|slot| slot.get(Field::Seq) > sent) {
            slot.give_up(Receipt::NotExecuted);
        }
        journal
    }

    fn get(self, word: Header) -> u64 {
        Row(self.0).get(word as usize)
    }

    fn set(self, word: Header, value: u64) {
        Row(self.0).set(word as usize, value);
    }

    /// The slots in use, newest first.
    fn slots(self) -> impl Iterator<Item = Slot> {
        let journal = self;
        let used = self.get(Header::Used);
        let numbers = (used.saturating_sub(SLOTS)..used).rev();
        numbers.map(move |number| Slot { journal, number })
    }

    /// The session that the journal records, for a new raftd to continue; None if there is none.
    pub fn saved_session(self) -> Option<SavedSession> {
        let saved = SavedSession {
            id: SessionId(self.get(Header::Session)),
            nonce: self.get(Header::Nonce),
            first: self.get(Header::First),
            sent: self.get(Header::Sent),
        };
        (saved.id.0 != 0 && saved.first != 0).then_some(saved)
    }

    /// Whether any raftd has had a session with these mounts, even one that has ended since.
    pub fn has_had_session(self) -> bool {
        self.get(Header::First) != 0
    }

    /// Records a newly opened session.  Its ID is stored last, because that makes the record valid.
    pub(super) fn begin_session(self, id: SessionId, nonce: u64) {
        self.set(Header::First, 1);
        self.set(Header::Sent, 0);
        self.set(Header::Nonce, nonce);
        self.set(Header::Session, id.0);
    }

    /// Gives up the saved session.  The results of its pending requests stay unknown.
    pub(super) fn end_session(self) {
        let unknown = Receipt::Failed(FsError::Io);
        self.slots().for_each(|slot| slot.give_up(unknown));
        self.set(Header::Session, 0);
    }

    /// Records that the proposals up to sequence number `seq` may have reached the leader.  Call
    /// this before they are sent.
    pub(super) fn record_sent(self, seq: u64) {
        self.set(Header::Sent, seq.max(self.get(Header::Sent)));
    }

    /// Records `first` as the oldest sequence number without a result.  Call this after the results
    /// of all earlier ones are recorded.
    pub(super) fn resolved(self, first: u64) {
        self.set(Header::First, first);
    }

    /// Records that a mount's request is proposed with sequence number `seq`, and returns the slot
    /// for its result.  Once the ring is full, this overwrites the oldest slot.
    pub(super) fn add(self, (mount, request): RequestKey, seq: u64) -> Slot {
        let journal = self;
        let number = self.get(Header::Used);
        let slot = Slot { journal, number };
        if number >= SLOTS {
            self.set(Header::Overwritten, slot.get(Field::Time));
        }
        // The slot counts as empty until it is complete, in case raftd dies in between.
        slot.set(Field::Kind, Kind::Empty as u64);
        slot.set(Field::Mount, mount.0);
        slot.set(Field::Request, request.0);
        slot.set(Field::Seq, seq);
        slot.set(Field::Time, boottime().map_or(u64::MAX, micros));
        self.set(Header::Used, number + 1);
        slot.set(Field::Kind, Kind::Pending as u64);
        slot
    }

    /// The slots whose operations may still be applied, with their sequence numbers, from number
    /// `first` on.
    pub(super) fn unresolved(self, first: u64) -> impl Iterator<Item = (u64, Slot)> {
        let open = self.slots().filter(|slot| slot.is_unresolved());
        let open = open.map(|slot| (slot.get(Field::Seq), slot));
        open.filter(move |(seq, _)| *seq >= first)
    }

    /// The result of a request that fused first sent at `sent` on the boot clock.  A request
    /// without a slot was not executed, unless it is so old that its slot may have been
    /// overwritten.
    pub(super) fn find(self, (mount, request): RequestKey, sent: Duration) -> Receipt {
        let is_it = |slot: &Slot| {
            slot.get(Field::Request) == request.0
                && slot.get(Field::Mount) == mount.0
                && slot.kind() != Kind::Empty
        };
        match self.slots().find(is_it) {
            Some(slot) => slot.receipt(),
            None if micros(sent) <= self.get(Header::Overwritten) => Receipt::Failed(FsError::Io),
            None => Receipt::NotExecuted,
        }
    }

    /// Whether `mount` has made the proposal of `session` with number `seq`.  None if its slot may
    /// have been overwritten.  A session that has ended counts as another node's, so a
    /// mapping's store to the bytes of a write that was unanswered at its end is dropped.
    pub fn is_from(self, mount: MountKey, session: SessionId, seq: u64) -> Option<bool> {
        if self.get(Header::Session) != session.0 {
            return Some(false);
        }
        let is_not_later = |slot: &Slot| (1..=seq).contains(&slot.get(Field::Seq));
        match self.slots().find(is_not_later) {
            Some(slot) => Some(slot.get(Field::Seq) == seq && slot.get(Field::Mount) == mount.0),
            None => (self.get(Header::Used) <= SLOTS).then_some(false),
        }
    }

    /// Marks the operations that were acknowledged but never committed as lost, so that the next
    /// fsync(2) of their mounts fails.  Returns their number.  Call it once no proposal is pending.
    pub fn fail_speculative(self) -> usize {
        let mut count = 0;
        for slot in self.slots().filter(|slot| slot.is_speculative()) {
            self.set_losses(self.losses() + 1);
            self.add_unreported(MountKey(slot.get(Field::Mount)));
            slot.abandon();
            count += 1;
        }
        count
    }

    /// The lost operations.  They stay until `clear_losses`, because raftd may die before the
    /// mounts have been notified.
    pub fn lost(self) -> impl Iterator<Item = Loss> {
        let lost = self.slots().filter(|slot| slot.kind() == Kind::Lost);
        lost.map(|slot| {
            let ino = InodeNo(slot.get(Field::Ino));
            Loss {
                ino: (ino.0 != 0).then_some(ino),
                dir: InodeNo(slot.get(Field::Dir)),
            }
        })
    }

    /// Turns the lost operations into ordinary failures, and resets their count, which ends the
    /// alarm.
    pub(super) fn clear_losses(self) {
        for slot in self.slots().filter(|slot| slot.kind() == Kind::Lost) {
            slot.record(Receipt::Failed(FsError::Io));
        }
        self.set_losses(0);
    }

    /// The number of acknowledged changes that were lost since the alarm was last cleared.
    pub fn losses(self) -> u64 {
        self.get(Header::Losses)
    }

    pub fn set_losses(self, count: u64) {
        self.set(Header::Losses, count);
    }

    /// The session in which commands may hold locks, or may have pending changes that they made
    /// under one.  The log forgets such locks when the node rejoins, and no fused knows of them.
    pub fn command_session(self) -> Option<SessionId> {
        let id = Row(self.0).get(COMMAND_SESSION);
        (id != 0).then_some(SessionId(id))
    }

    pub fn set_command_session(self, session: Option<SessionId>) {
        Row(self.0).set(COMMAND_SESSION, session.map_or(0, |id| id.0));
    }

    /// The words after the ring: each is 0, or the key of a mount whose next fsync(2)
    /// must report a lost change.
    fn unreported(self) -> impl Iterator<Item = &'static AtomicU64> {
        self.0
            .iter()
            .take(COMMAND_SESSION)
            .skip(COMMAND_SESSION - UNREPORTED)
    }

    /// Records that the next fsync(2) of `mount` must fail.
    pub fn add_unreported(self, mount: MountKey) {
        if !self.has_unreported(mount) {
            self.unreported().any(|word| replace(word, 0, mount.0));
        }
    }

    /// Whether the next fsync(2) of `mount` must fail.
    pub fn has_unreported(self, mount: MountKey) -> bool {
        let mut keys = self.unreported().map(|word| word.load(Ordering::SeqCst));
        keys.any(|key| key == mount.0)
    }

    /// Clears the unreported loss of `mount`; returns whether there was one.
    fn take_unreported(self, mount: MountKey) -> bool {
        let taken = self.unreported().filter(|word| replace(word, mount.0, 0));
        taken.count() > 0
    }

    /// Moves a mount's unreported loss to the receipt of its fsync(2) `request`, which fused
    /// repeats if raftd dies before the reply.  Returns whether there was one.
    pub(super) fn report_loss(self, request @ (mount, _): RequestKey) -> bool {
        self.has_unreported(mount) && {
            self.add(request, 0).record(Receipt::Failed(FsError::Io));
            self.take_unreported(mount)
        }
    }

    /// Forgets the unreported losses of the mounts that are not `live`, which frees their words.
    pub fn retain_unreported(self, live: &[MountKey]) {
        for word in self.unreported() {
            let key = word.load(Ordering::SeqCst);
            if !live.contains(&MountKey(key)) {
                replace(word, key, 0);
            }
        }
    }
}

impl From<&Outcome> for Receipt {
    /// Reduces the result of an operation to the part that fits in a slot of the journal.
    fn from(outcome: &Outcome) -> Receipt {
        match *outcome {
            // A mutation gets this only from `Op::Postponed`.
            Err(FsError::WouldBlock) => Receipt::NotExecuted,
            Err(e) => Receipt::Failed(e),
            Ok(Reply::Attr(ref attr)) => Receipt::Attr(attr.ino),
            Ok(Reply::Entry { ref attr, created }) => Receipt::Entry {
                ino: attr.ino,
                created,
            },
            Ok(Reply::Written { offset, ref attr }) => Receipt::Written {
                ino: attr.ino,
                offset,
            },
            Ok(_) => Receipt::Done,
        }
    }
}

impl Slot {
    /// The words of this slot.  Row 0 is the header, and the slots form a ring behind it.
    fn row(self) -> Row {
        let at = (1 + (self.number % SLOTS) as usize) * ROW;
        Row(self.journal.0.get(at..at + ROW).unwrap_or_default())
    }

    fn get(self, field: Field) -> u64 {
        self.row().get(field as usize)
    }

    /// Stores a field, unless the ring has wrapped and a newer proposal has this slot's row.
    fn set(self, field: Field, value: u64) {
        if self.journal.get(Header::Used).saturating_sub(self.number) <= SLOTS {
            self.row().set(field as usize, value);
        }
    }

    fn kind(self) -> Kind {
        use Kind::{
            Attr, Created, Done, Empty, Failed, Found, Lost, NotExecuted, Pending, Written,
        };
        let all = [
            Pending,
            NotExecuted,
            Failed,
            Done,
            Attr,
            Created,
            Found,
            Written,
            Lost,
        ];
        let word = self.get(Field::Kind) & !SPECULATIVE;
        all.into_iter()
            .find(|kind| *kind as u64 == word)
            .unwrap_or(Empty)
    }

    pub(super) fn is_speculative(self) -> bool {
        self.get(Field::Kind) & SPECULATIVE != 0
    }

    fn is_unresolved(self) -> bool {
        self.is_speculative() || self.kind() == Kind::Pending
    }

    /// Decodes the result in this slot.  One that is unknown or lost reads as an I/O error.
    fn receipt(self) -> Receipt {
        let ino = InodeNo(self.get(Field::Ino));
        let value = self.get(Field::Value);
        match self.kind() {
            Kind::Empty | Kind::Pending | Kind::Lost => Receipt::Failed(FsError::Io),
            Kind::NotExecuted => Receipt::NotExecuted,
            Kind::Failed => {
                Receipt::Failed(postcard::from_bytes(&value.to_le_bytes()).unwrap_or(FsError::Io))
            }
            Kind::Done => Receipt::Done,
            Kind::Attr => Receipt::Attr(ino),
            Kind::Created => Receipt::Entry { ino, created: true },
            Kind::Found => Receipt::Entry {
                ino,
                created: false,
            },
            Kind::Written => Receipt::Written { ino, offset: value },
        }
    }

    /// Encodes `receipt` in this slot; `flags` is 0 or `SPECULATIVE`.  The kind is stored last, so
    /// that it never describes fields that are not written yet.
    fn put(self, receipt: Receipt, flags: u64) {
        let none = InodeNo(0);
        let (kind, ino, value) = match receipt {
            Receipt::NotExecuted => (Kind::NotExecuted, none, 0),
            Receipt::Failed(e) => {
                let mut bytes = [0; 8];
                let _ = postcard::to_slice(&e, &mut bytes);
                (Kind::Failed, none, u64::from_le_bytes(bytes))
            }
            Receipt::Done => (Kind::Done, none, 0),
            Receipt::Attr(ino) => (Kind::Attr, ino, 0),
            Receipt::Entry { ino, created: true } => (Kind::Created, ino, 0),
            Receipt::Entry { ino, .. } => (Kind::Found, ino, 0),
            Receipt::Written { ino, offset } => (Kind::Written, ino, offset),
        };
        self.set(Field::Ino, ino.0);
        self.set(Field::Value, value);
        self.set(Field::Kind, kind as u64 | flags);
    }

    /// Records the final result.
    pub(super) fn record(self, receipt: Receipt) {
        self.put(receipt, 0);
    }

    /// Records that the operation has failed: as lost if it was acknowledged before its commit, and
    /// otherwise as an I/O error.
    pub(super) fn abandon(self) {
        if self.is_speculative() {
            self.set(Field::Kind, Kind::Lost as u64);
        } else {
            self.record(Receipt::Failed(FsError::Io));
        }
    }

    /// Records the result with which an operation in `dir` is acknowledged before its commit.
    pub(super) fn predict(self, receipt: Receipt, dir: InodeNo) {
        self.set(Field::Dir, dir.0);
        self.put(receipt, SPECULATIVE);
    }

    /// Records that the operation was executed, although the state machine no longer has its
    /// result.  A predicted result becomes final; without one, the request gets an I/O error.
    pub(super) fn confirm(self) {
        self.record(self.receipt());
    }

    /// Records that the operation can no longer be applied.  A pending one gets `receipt`, and a
    /// speculative one is left for `fail_speculative`.
    pub(super) fn give_up(self, receipt: Receipt) {
        if self.kind() == Kind::Pending {
            self.record(receipt);
        }
        self.set(Field::Seq, 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MOUNT: MountKey = MountKey::FIRST;

    impl Journal {
        pub fn for_test() -> Journal {
            let words = (0..WORDS).map(|_| AtomicU64::new(0));
            Journal::open(words.collect::<Vec<_>>().leak())
        }
    }

    fn journal() -> Journal {
        let journal = Journal::for_test();
        journal.begin_session(SessionId(7), 1);
        journal
    }

    fn find(journal: Journal, id: u64) -> Receipt {
        journal.find(
            (MOUNT, ReqId(id)),
            boottime().unwrap() + Duration::from_secs(1),
        )
    }

    #[test]
    fn results_survive_and_unsent_requests_are_not_executed() {
        let old = journal();
        let ino = InodeNo(9);
        let offset = 100;
        let results = [
            Receipt::Written { ino, offset },
            Receipt::Failed(FsError::Exists),
        ];
        let slots: Vec<_> = (1..=4).map(|n| old.add((MOUNT, ReqId(n)), n)).collect();
        old.record_sent(3);
        slots
            .iter()
            .zip(results)
            .for_each(|(slot, result)| slot.record(result));
        old.resolved(3);
        let new = Journal::open(old.0);
        assert_eq!([find(new, 1), find(new, 2)], results);
        assert_eq!([find(new, 4), find(new, 5)], [Receipt::NotExecuted; 2]);
        assert_eq!(Vec::from_iter(new.unresolved(3).map(|(seq, _)| seq)), [3]);
        new.end_session();
        assert_eq!(find(new, 3), Receipt::Failed(FsError::Io));
        assert_eq!(new.saved_session(), None);
        assert!(new.has_had_session() && !Journal::for_test().has_had_session());
    }

    #[test]
    fn an_overwritten_result_is_unknown() {
        let journal = journal();
        let sent = boottime().unwrap();
        for n in 1..=SLOTS + 1 {
            journal.add((MOUNT, ReqId(n)), n).record(Receipt::Done);
        }
        assert_eq!(
            journal.find((MOUNT, ReqId(1)), sent),
            Receipt::Failed(FsError::Io)
        );
        assert_eq!(journal.find((MOUNT, ReqId(2)), sent), Receipt::Done);
        assert_eq!(find(journal, SLOTS + 2), Receipt::NotExecuted);
    }

    #[test]
    fn an_uncommitted_prediction_is_counted_once_and_kept() {
        let old = journal();
        let ino = InodeNo(9);
        old.add((MOUNT, ReqId(1)), 1)
            .predict(Receipt::Attr(ino), InodeNo(2));
        for count in [1, 0] {
            let new = Journal::open(old.0);
            assert_eq!((new.fail_speculative(), new.losses()), (count, 1));
            let lost = Vec::from_iter(new.lost().map(|loss| (loss.ino, loss.dir)));
            assert_eq!(lost, [(Some(ino), InodeNo(2))]);
            assert_eq!(find(new, 1), Receipt::Failed(FsError::Io));
        }
        old.clear_losses();
        assert_eq!((old.lost().count(), old.losses()), (0, 0));
        assert!(old.take_unreported(MOUNT) && !old.take_unreported(MOUNT));
    }

    #[test]
    fn an_unreported_loss_outlasts_the_ring_and_other_mounts() {
        let journal = journal();
        journal.add_unreported(MOUNT);
        for n in 1..=SLOTS + 1 {
            let other = MountKey(MOUNT.0 + n);
            journal.add((MOUNT, ReqId(n)), n);
            journal.retain_unreported(&[MOUNT, other]);
            journal.add_unreported(other);
        }
        assert!(!journal.take_unreported(MountKey(MOUNT.0 + SLOTS)));
        assert!(journal.take_unreported(MountKey(MOUNT.0 + SLOTS + 1)));
        assert!(journal.take_unreported(MOUNT));
    }
}
