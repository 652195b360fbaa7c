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

//! Continuing the session of the previous raftd, which keeps its locks and unlinked files.
//!
//! Proposals that it had sent may be in the log, lost, or still on their way.  So each of their
//! seqs is proposed again as a *filler*, an operation that always fails with `Invalid`.  The state
//! machine executes whichever comes first, and the filler's verdict tells which that was.

use super::Proposer;
use super::journal::{Journal, Receipt, RequestKey, SavedSession};
use super::window::{Pending, Window};
use crate::fs::Outcome;
use crate::fs::op::Op;
use crate::fs::session::SessionRecord;
use common::fs::FsError;
use common::log_info;
use std::time::Duration;

/// A journal with more unresolved proposals than this is damaged.
const FILLERS_MAX: u64 = 1 << 20;

impl Window {
    /// Queues a filler for each proposal that the previous raftd has left unresolved: an operation
    /// with the same sequence number that always fails, and so reveals whether the original was
    /// executed.  The fillers wait for `resume_session`.  Without a usable saved session, ends
    /// that.
    pub(super) fn add_fillers(&mut self) {
        let saved = self.journal.saved_session();
        let Some(saved) = saved.filter(|s| s.sent.saturating_sub(s.first) < FILLERS_MAX) else {
            return self.journal.end_session();
        };
        self.first = saved.first;
        self.sent = saved.first - 1;
        let filler = |_| Pending {
            is_filler: true,
            ..Pending::internal(Op::filler())
        };
        self.pending.extend((saved.first..=saved.sent).map(filler));
        for (seq, slot) in self.journal.unresolved(saved.first) {
            if let Some(filler) = self.pending.get_mut((seq - saved.first) as usize) {
                filler.slot = Some(slot);
            }
        }
    }

    /// Whether the oldest pending operation is a filler, which stands for a proposal of the
    /// previous raftd.
    pub(super) fn awaits_filler(&self) -> bool {
        self.pending.front().is_some_and(|first| first.is_filler)
    }

    /// Records in the journal what has become of the previous raftd's proposal that `filler` stands
    /// for.  `Invalid` means that the filler was executed in its place.  `outcome` is None if the
    /// proposal was executed and its result is no longer stored.
    pub(super) fn record_filler(&mut self, filler: &Pending, outcome: Option<&Outcome>) {
        let is_speculative = filler.slot.is_some_and(|slot| slot.is_speculative());
        if matches!(outcome, Some(Err(e)) if is_speculative || *e == FsError::Invalid) {
            if let Some(slot) = filler.slot {
                self.skipped.extend((!is_speculative).then_some(slot));
                slot.give_up(Receipt::NotExecuted);
            }
            return;
        }
        // A late proposal has come between two fillers.  To repeat the earlier requests now would
        // change their order, or put a write after its unlock.
        for skipped in self.skipped.drain(..) {
            skipped.record(Receipt::Failed(FsError::Io));
        }
        match (filler.slot, outcome) {
            (Some(slot), Some(outcome)) => slot.record(outcome.into()),
            (Some(slot), None) => slot.confirm(),
            (None, _) => {}
        }
    }
}

impl Proposer {
    pub fn journal(&self) -> Journal {
        self.journal
    }

    /// Continues the previous raftd's `saved` session if `record`, its state in the up-to-date log,
    /// allows that.  Otherwise discards the session and returns false, and `run` opens a new one.
    pub fn resume_session(&self, saved: SavedSession, record: Option<SessionRecord>) -> bool {
        let own = (self.leases.peers.me.node, saved.nonce, self.lease);
        // After a forced recovery the log may lack seqs that were resolved.
        let seqs = saved.first..=saved.sent.saturating_add(1);
        let fits = |r: SessionRecord| (r.node, r.nonce, r.lease) == own && seqs.contains(&r.next);
        let mut window = self.window.lock();
        if record.is_some_and(fits) {
            window.session = Some(saved.id);
            log_info!("session {} resumed", saved.id);
            return true;
        }
        self.journal.end_session();
        window.pending.retain(|pending| !pending.is_filler);
        window.first = 1;
        window.sent = 0;
        self.resolved.send_replace((0, 0));
        false
    }

    /// Clears the journal's record of lost changes, under the window's lock, which guards its
    /// slots.
    pub fn clear_losses(&self) {
        let _window = self.window.lock();
        self.journal.clear_losses();
    }

    /// The result of a request that fused first sent at `sent` on the boot clock.
    pub fn receipt(&self, request: RequestKey, sent: Duration) -> Receipt {
        let _window = self.window.lock();
        self.journal.find(request, sent)
    }

    /// Whether the fsync(2) `request` must report a lost change, which then counts as reported.
    pub fn report_loss(&self, request: RequestKey) -> bool {
        let _window = self.window.lock();
        self.journal.report_loss(request)
    }
}
