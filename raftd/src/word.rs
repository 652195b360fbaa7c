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

//! The word of a node that holds the whole tree (ahead.rs) to its only mount: that nobody
//! else changes that, nor looks at what the mount has told its programs to be done, before
//! all of it is here.  What the mount does with it stands in fused/alone.rs.  raftd only.
//!
//! ```text
//!  give       several times a second, each time for as long as the lease lasts
//!  call_back  before others look: what was told until now is here
//!  take_back  before others change anything: and nothing more is told
//! ```

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tokio::time::timeout;

/// For the mount to answer; who waits asks again then.
const PATIENCE: Duration = Duration::from_secs(1);
/// One that has answered nothing for so long hangs, and has no word any more.
const HANGS: Duration = Duration::from_secs(5);

/// Until then, in milliseconds of the clock of leases; 0: no more.
#[derive(Clone, Copy, Default)]
pub struct Word {
    pub number: u64,
    pub until: u64,
}

pub struct Words {
    last: watch::Sender<Word>,
    /// The last one that was answered, and since when another one is to be.
    heard: watch::Sender<(u64, Instant)>,
    /// Those who want it not to be given.
    takers: AtomicUsize,
    /// The mount has one.
    trusted: AtomicBool,
}

/// As long as it lives no word is given.
pub struct Taken<'a>(&'a Words);

impl Drop for Taken<'_> {
    fn drop(&mut self) {
        self.0.takers.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Default for Words {
    fn default() -> Words {
        Words {
            last: watch::Sender::default(),
            heard: watch::Sender::new((0, Instant::now())),
            takers: AtomicUsize::new(0),
            trusted: AtomicBool::new(false),
        }
    }
}

impl Words {
    pub fn subscribe(&self) -> watch::Receiver<Word> {
        self.last.subscribe()
    }

    /// With 0 it is taken back, and nobody waits for that.
    pub fn give(&self, until: u64) {
        self.last.send_if_modified(|word| {
            let until = match self.takers.load(Ordering::SeqCst) {
                0 => until,
                _ => 0,
            };
            let is_any = until.max(word.until) > 0;
            if is_any {
                self.next(word, until);
            }
            is_any
        });
    }

    fn next(&self, word: &mut Word, until: u64) {
        self.heard.send_if_modified(|(last, since)| {
            if *last >= word.number {
                *since = Instant::now();
            }
            false
        });
        word.number += 1;
        word.until = until;
    }

    /// The mount has answered that one, and so all before.
    pub fn heard(&self, number: u64) {
        self.heard.send_modify(|(last, since)| {
            *last = number.max(*last);
            *since = Instant::now();
        });
    }

    /// Whether the mount may have told to be done what is not here.
    pub fn is_trusted(&self) -> bool {
        self.trusted.load(Ordering::SeqCst)
    }

    pub fn trust(&self, trusted: bool) {
        self.trusted.store(trusted, Ordering::SeqCst);
    }

    /// Waits until all is here that the mount has told to be done by now; false if that
    /// takes long.
    pub async fn call_back(&self) -> bool {
        self.ask(|word| word.until).await
    }

    /// The same, and it tells nothing more while the answer lives.
    pub async fn take_back(&self) -> Option<Taken<'_>> {
        self.takers.fetch_add(1, Ordering::SeqCst);
        let taken = Taken(self);
        self.ask(|_| 0).await.then_some(taken)
    }

    async fn ask(&self, until: impl Fn(&Word) -> u64) -> bool {
        let mut number = 0;
        self.last.send_if_modified(|word| {
            let is_given = word.until > 0;
            if is_given {
                self.next(word, until(word));
            }
            number = word.number;
            is_given
        });
        let mut heard = self.heard.subscribe();
        let is_over = |(last, since): &(u64, Instant)| *last >= number || since.elapsed() > HANGS;
        let answered = timeout(PATIENCE, heard.wait_for(is_over)).await;
        answered.is_ok()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::Arc;

    fn run(test: impl std::future::Future<Output = ()>) {
        let runtime = tokio::runtime::Builder::new_current_thread();
        let runtime = { runtime }.enable_all().build().unwrap();
        runtime.block_on(test);
    }

    /// A mount that answers each.
    fn mount(words: &Arc<Words>) {
        let words = words.clone();
        tokio::spawn(async move {
            let mut last = words.subscribe();
            while last.changed().await.is_ok() {
                let number = last.borrow_and_update().number;
                words.heard(number);
            }
        });
    }

    #[test]
    fn nothing_is_given_while_it_is_taken_back() {
        run(async {
            let words = Arc::new(Words::default());
            mount(&words);
            tokio::task::yield_now().await;
            assert!(words.call_back().await, "there is none");
            words.give(100);
            assert_eq!(words.last.borrow().until, 100);
            assert!(words.call_back().await);
            assert_eq!(words.last.borrow().until, 100);
            let taken = words.take_back().await;
            assert!(taken.is_some());
            words.give(200);
            assert_eq!(words.last.borrow().until, 0);
            drop(taken);
            words.give(300);
            assert_eq!(words.last.borrow().until, 300);
        });
    }

    #[test]
    fn who_does_not_answer_is_asked_again() {
        run(async {
            let words = Words::default();
            words.give(100);
            assert!(!words.call_back().await);
            assert!(words.take_back().await.is_none());
            words.give(200);
            assert_eq!(words.last.borrow().until, 200);
        });
    }
}
