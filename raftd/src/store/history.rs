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

//! The write history: which bytes the recent changes of file data have touched, and which proposal
//! made each.  With it, the writeback of a mapping leaves out what others have written since the
//! kernel read the page (fused/src/ops/data/writeback.rs).
//!
//! The history is local to the node.  Like raft/proposer/journal.rs, it is in shared memory that
//! the parent holds, because the kernel's pages outlast raftd.  It consists of 64-bit words: a
//! header, a ring of records, and a ring of masks.  After any change to this layout, `MAGIC` must
//! change too.
//!
//! Each change raises its file's data version by one, so a missing record is noticed, whether it
//! was overwritten or a resync has skipped its entry.  A replay only repeats records.

use crate::fs::Change;
use crate::fs::op::{Command, Op};
use crate::util::Mutex;
use common::fs::{FallocateMode, InodeNo, SessionId};
use common::mask::ByteMask;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};

const MAGIC: u64 = u64::from_be_bytes(*b"dfshist1");
/// The history must reach back to a change whose pages the kernel has yet to drop.  That normally
/// takes milliseconds, and after a restart as long as the node needs to catch up.
const RECORDS: u64 = 1 << 16;
/// The words for masks, enough for 64 MiB of writeback.
const MASK_WORDS: u64 = 1 << 20;
/// A record has the inode, the version, two words each for the range and the proposal, and the
/// position of the mask or `NO_MASK`.
const ROW: usize = 7;
const NO_MASK: u64 = u64::MAX;

const MAGIC_AT: usize = 0;
/// The numbers of records, and of words of masks, that were ever added.
const RECORDS_USED_AT: usize = 1;
const MASKS_USED_AT: usize = 2;
const RECORDS_AT: usize = 3;
const MASKS_AT: usize = RECORDS_AT + RECORDS as usize * ROW;
pub const WORDS: usize = MASKS_AT + MASK_WORDS as usize;

/// One change of a file's data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Written {
    pub range: Range<u64>,
    /// If set, only these bytes of the range have changed.
    pub mask: Option<ByteMask>,
    /// The session and the sequence number of the proposal.
    pub session: SessionId,
    pub seq: u64,
}

impl Written {
    /// The data that `cmd` has changed, with its file and new version; None if it has changed none.
    /// `changes` are its effects, and `old_size` is the size of the file before.
    pub fn by(cmd: &Command, changes: &[Change], old_size: u64) -> Option<(InodeNo, u64, Written)> {
        let (ino, from, version) = changes.iter().find_map(|change| match change {
            Change::Inode { ino, data, version } => Some((*ino, data.as_ref()?.start, *version)),
            _ => None,
        })?;
        let mask = cmd.op.mask();
        // A file that grows by a hole keeps its bytes: a page has zeros beyond the end already.
        let end = match &cmd.op {
            Op::Write { .. } if mask.is_some() => old_size.min(from + u64::from(cmd.payload.len)),
            Op::Write { .. } => from + u64::from(cmd.payload.len),
            Op::Setattr { .. } => old_size,
            Op::Fallocate { what, .. } if what.how == FallocateMode::Reserve => from,
            Op::Fallocate { what, .. } => old_size.min(what.offset.saturating_add(what.len)),
            _ => return None,
        };
        let origin = cmd.origin?;
        let written = Written {
            range: from..end,
            mask: mask.map(|mask| mask.slice(0..(end - from) as usize)),
            session: origin.session,
            seq: origin.seq,
        };
        Some((ino, version, written))
    }
}

/// The words of the history.  They are stored in order, so it is consistent if raftd dies.
struct Rings(&'static [AtomicU64]);

impl Rings {
    fn get(&self, at: usize) -> u64 {
        self.0
            .get(at)
            .map_or(0, |word| word.load(Ordering::Acquire))
    }

    fn set(&self, at: usize, value: u64) {
        if let Some(word) = self.0.get(at) {
            word.store(value, Ordering::Release);
        }
    }

    fn record_at(number: u64) -> usize {
        RECORDS_AT + (number % RECORDS) as usize * ROW
    }

    fn mask_at(position: u64) -> usize {
        MASKS_AT + (position % MASK_WORDS) as usize
    }

    /// Stores a mask, and returns its position.  The count comes first, since it is what marks the
    /// overwritten masks as gone.
    fn add_mask(&self, mask: &ByteMask) -> u64 {
        let first = self.get(MASKS_USED_AT);
        self.set(MASKS_USED_AT, first + mask.words().len() as u64);
        for (position, word) in (first..).zip(mask.words()) {
            self.set(Rings::mask_at(position), *word);
        }
        first
    }

    /// The mask of `len` bytes at this position; None if it has been overwritten.
    fn mask(&self, first: u64, len: u64) -> Option<ByteMask> {
        let positions = first..first + len.div_ceil(u64::BITS.into());
        let words = positions.map(|position| self.get(Rings::mask_at(position)));
        let is_kept = self.get(MASKS_USED_AT) - first <= MASK_WORDS;
        is_kept.then(|| ByteMask::from_words(len as usize, words.collect()))
    }
}

pub struct WriteHistory(Mutex<Rings>);

impl WriteHistory {
    /// Takes over the history that the previous raftd has left in `words`, or starts an empty one.
    pub fn open(words: &'static [AtomicU64]) -> WriteHistory {
        let rings = Rings(words);
        if rings.get(MAGIC_AT) != MAGIC {
            rings.set(RECORDS_USED_AT, 0);
            rings.set(MASKS_USED_AT, 0);
            rings.set(MAGIC_AT, MAGIC);
        }
        WriteHistory(Mutex::new(rings))
    }

    /// Records the change that has given `ino` this data version.  Call it before that version
    /// becomes readable.
    pub fn add(&self, ino: InodeNo, version: u64, written: &Written) {
        let rings = self.0.lock();
        let mask = written.mask.as_ref();
        let mask = mask.map_or(NO_MASK, |mask| rings.add_mask(mask));
        let Range { start, end } = written.range;
        let row = [
            ino.0,
            version,
            start,
            end,
            written.session.0,
            written.seq,
            mask,
        ];
        let number = rings.get(RECORDS_USED_AT);
        for (at, word) in (Rings::record_at(number)..).zip(row) {
            rings.set(at, word);
        }
        rings.set(RECORDS_USED_AT, number + 1);
    }

    /// The changes of `bytes` that have taken `ino` from the first of `versions` to the last, oldest
    /// first.  None if the history lacks any change between those versions.
    pub fn find(
        &self,
        ino: InodeNo,
        versions: Range<u64>,
        bytes: Range<u64>,
    ) -> Option<Vec<Written>> {
        let rings = self.0.lock();
        let used = rings.get(RECORDS_USED_AT);
        // The oldest record may have been overwritten in part by a raftd that then died.
        let numbers = used.saturating_sub(RECORDS - 1)..used;
        let mut rows = numbers.rev().map(Rings::record_at);
        let mut found = Vec::new();
        for older in versions.rev() {
            let at = rows.find(|at| rings.get(*at) == ino.0 && rings.get(at + 1) == older + 1)?;
            let row: [u64; ROW] = std::array::from_fn(|field| rings.get(at + field));
            let [_, _, start, end, session, seq, mask] = row;
            if start.max(bytes.start) < end.min(bytes.end) {
                found.push(Written {
                    range: start..end,
                    mask: match mask {
                        NO_MASK => None,
                        position => Some(rings.mask(position, end - start)?),
                    },
                    session: SessionId(session),
                    seq,
                });
            }
        }
        found.reverse();
        Some(found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::mask::MASKED_MAX;

    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    fn memory() -> &'static [AtomicU64] {
        Vec::from_iter((0..WORDS).map(|_| AtomicU64::new(0))).leak()
    }

    fn written(range: Range<u64>, seq: u64) -> Written {
        Written {
            range,
            mask: None,
            session: SessionId(1),
            seq,
        }
    }

    #[test]
    fn changes_outlast_a_restart_and_its_replay() {
        let words = memory();
        let changes = [written(0..10, 1), written(50..60, 2), written(5..20, 3)];
        let history = WriteHistory::open(words);
        for (version, change) in (1..).zip(&changes) {
            history.add(A, version, change);
            history.add(B, version, &written(0..100, 9));
        }
        let history = WriteHistory::open(words);
        history.add(A, 2, &changes[1]);
        let [first, _, third] = changes;
        assert_eq!(
            history.find(A, 0..3, 0..50),
            Some(vec![first, third.clone()])
        );
        assert_eq!(history.find(A, 1..3, 0..50), Some(vec![third]));
        assert_eq!(history.find(A, 3..3, 0..50), Some(vec![]));
    }

    #[test]
    fn a_missing_change_is_noticed() {
        let history = WriteHistory::open(memory());
        history.add(A, 1, &written(0..1, 1));
        history.add(A, 3, &written(0..1, 2));
        assert_eq!(history.find(A, 0..3, 9..10), None, "skipped by a resync");
        assert_eq!(history.find(A, 2..3, 9..10), Some(vec![]));
        for version in 1..RECORDS {
            history.add(B, version, &written(0..1, 3));
        }
        assert_eq!(history.find(A, 2..3, 9..10), None, "overwritten");
    }

    #[test]
    fn an_overwritten_mask_matters_only_for_its_own_bytes() {
        let history = WriteHistory::open(memory());
        let mut mask = ByteMask::new(MASKED_MAX);
        mask.set(7..9, true);
        let mut change = written(0..MASKED_MAX as u64, 1);
        let fit = MASK_WORDS / mask.words().len() as u64;
        change.mask = Some(mask);
        history.add(A, 1, &change);
        (1..fit).for_each(|version| history.add(B, version, &change));
        assert_eq!(history.find(A, 0..1, 0..1), Some(vec![change.clone()]));
        history.add(B, fit, &change);
        assert_eq!(history.find(A, 0..1, 0..1), None);
        assert_eq!(history.find(A, 0..1, 1 << 30..1 << 31), Some(vec![]));
    }
}
