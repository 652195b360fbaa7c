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

//! What the only mount of a node may answer by itself while that holds the whole tree
//! (../ahead.rs): that a name is free in a directory which it has made, and that a file
//! is closed whose bytes are on their way to us.  raftd only.
//!
//! ```text
//!  raftd   IMSG_FS_ALONE, until then ---->  fused   several times a second
//!          IMSG_FS_ALONE, no more    ---->          before others look or change anything
//!                            <----  IMSG_FS_HEARD   behind all that it has told to be done
//! ```
//!
//! The end of the lease ends it as well.  If others then take the tree before all is here
//! that may have been told to be done, that was a lie: raftd starts anew.

use super::{locked, Fused, Mounts};
use common::msg::RaftdToFused;
use std::sync::Arc;

/// Whether a mount may go by the word of this node.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Trust {
    #[default]
    None,
    Given,
    /// Until it has answered that message.
    Ends(u64),
    /// It has died, and all that it had sent is here.
    Dead,
}

impl Mounts {
    /// The only mount, if it may be answered ahead.
    fn only(&self) -> Option<Arc<Fused>> {
        let mut all = self.all();
        let only = all.pop().filter(|only| all.is_empty() && only.conf.ahead);
        only.filter(|only| !only.conf.read_only)
    }

    /// The task that passes the word on.
    pub(super) async fn pass_word(self: Arc<Self>) {
        let mut last = self.ahead.words.subscribe();
        let mut told: Option<Arc<Fused>> = None;
        while last.changed().await.is_ok() {
            let word = *last.borrow_and_update();
            let only = self.only().filter(|_| word.until > 0);
            let is_only = |told: &Arc<Fused>| only.as_ref().is_some_and(|o| Arc::ptr_eq(o, told));
            match &told {
                // Another one has to wait.
                Some(told) if !is_only(told) && told.is_trusting() => {
                    told.pass(word.number, 0);
                    continue;
                }
                _ => told = only,
            }
            match &told {
                Some(told) => told.pass(word.number, word.until),
                None => self.ahead.words.heard(word.number),
            }
        }
    }
}

impl Fused {
    fn is_trusting(&self) -> bool {
        matches!(*locked(&self.trust), Trust::Given | Trust::Ends(_))
    }

    fn pass(&self, number: u64, until: u64) {
        let words = &self.mounts.ahead.words;
        let mut trust = locked(&self.trust);
        if *trust == Trust::Dead {
            return words.heard(number);
        }
        *trust = match until {
            0 => Trust::Ends(number),
            _ => Trust::Given,
        };
        words.trust(true);
        self.push(&RaftdToFused::Alone {
            number,
            until,
            plenty: self.mounts.has_plenty(),
        });
    }

    /// It has answered that one.
    pub(super) fn heard(&self, number: u64) {
        let words = &self.mounts.ahead.words;
        let mut trust = locked(&self.trust);
        if matches!(*trust, Trust::Ends(last) if number >= last) {
            *trust = Trust::None;
            words.trust(false);
        }
        words.heard(number);
    }

    pub(super) fn died(&self) {
        let words = &self.mounts.ahead.words;
        let trust = std::mem::replace(&mut *locked(&self.trust), Trust::Dead);
        if matches!(trust, Trust::Given | Trust::Ends(_)) {
            words.trust(false);
        }
        if let Trust::Ends(number) = trust {
            words.heard(number);
        }
    }

    /// Whether its program may have been told that this is done, which it sends.
    pub(super) fn may_be_told(&self) -> bool {
        self.is_trusting() && self.mounts.ahead.has_tree()
    }
}
