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

//! Decides which repeated messages are suppressed, and when their count is due.
//!
//! A message is counted first by its exact text, and then, if that passes, together with those
//! from its call site that differ only in numbers.  So a flood about one peer or inode does not
//! hide the first message about another, and never hides a message with other words.

use crate::sys::syslog::Priority;
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::panic::Location;
use std::time::{Duration, Instant};

const SAME_BURST: u32 = 20;
const SIMILAR_BURST: u32 = 100;
/// The time in which a burst is counted.  The same text passes again only after a pause of this
/// length; similar ones do in each window, because they may be about other objects.
const WINDOW: Duration = Duration::from_secs(60);
/// The delay of the first count.  It doubles up to `WINDOW` while messages are suppressed.
const DELAY_MIN: Duration = Duration::from_secs(4);
/// With this many groups, all further texts of a call site form one group.
const GROUPS_MAX: usize = 1024;

pub type Site = &'static Location<'static>;

/// Messages that are counted together.  The numbers are hashes of the text.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Key {
    Same(Site, u64),
    Similar(Site, u64),
    Any(Site),
}

struct Group {
    passed: u32,
    expires: Instant,
    /// The number of messages suppressed since the last count, and the last of them.
    suppressed: u64,
    last: Option<(Instant, Priority, String)>,
}

pub struct Limiter {
    groups: BTreeMap<Key, Group>,
    lost: u64,
    due: Option<Instant>,
    delay: Duration,
    /// When the last count was taken.
    reported: Option<Instant>,
}

fn hash(value: impl Hash) -> u64 {
    let mut hasher = DefaultHasher::new();
    value.hash(&mut hasher);
    hasher.finish()
}

impl Limiter {
    pub const fn new() -> Limiter {
        Limiter {
            groups: BTreeMap::new(),
            lost: 0,
            due: None,
            delay: DELAY_MIN,
            reported: None,
        }
    }

    /// Records a message, and returns whether it is to be logged.  It is suppressed and counted if
    /// its call site has lately logged too many with the same text, or with other numbers only.
    pub fn admit(&mut self, site: Site, priority: Priority, line: &str, now: Instant) -> bool {
        self.groups
            .retain(|_, group| group.suppressed > 0 || group.expires > now);
        // The expired groups that remain only keep their counts.
        for group in self
            .groups
            .values_mut()
            .filter(|group| group.expires <= now)
        {
            group.passed = 0;
            group.expires = now + WINDOW;
        }
        let words = line.replace(|c: char| c.is_ascii_digit(), "");
        let same = Some(Key::Same(site, hash(line)));
        let similar = Some(Key::Similar(site, hash(words)));
        let fits = |key: &Key| self.groups.len() < GROUPS_MAX || self.groups.contains_key(key);
        let similar = similar.filter(fits).unwrap_or(Key::Any(site));
        // A flood with changing numbers must not fill the table with its exact texts.
        let is_spent = |group: &Group| group.passed >= SIMILAR_BURST;
        let is_flood = self.groups.get(&similar).is_some_and(is_spent);
        let same = same.filter(|key| fits(key) && !is_flood);
        let limits = same.map(|key| (key, SAME_BURST)).into_iter();
        for (key, burst) in limits.chain([(similar, SIMILAR_BURST)]) {
            let group = self.groups.entry(key).or_insert(Group {
                passed: 0,
                expires: now + WINDOW,
                suppressed: 0,
                last: None,
            });
            if group.passed >= burst {
                if matches!(key, Key::Same(..)) {
                    group.expires = now + WINDOW;
                }
                group.suppressed += 1;
                group.last = Some((now, priority, line.into()));
                self.schedule(now);
                return false;
            }
            group.passed += 1;
        }
        true
    }

    /// Counts messages that could not be written.
    pub fn count_lost(&mut self, count: u64, now: Instant) {
        self.lost += count;
        self.schedule(now);
    }

    /// Sets the time of the next report of suppressed or lost messages, unless one is set.  The
    /// delay doubles, up to `WINDOW`, while reports follow each other closely.
    fn schedule(&mut self, now: Instant) {
        if self.due.is_none() {
            self.delay = match self.reported {
                Some(at) if now < at + WINDOW => WINDOW.min(2 * self.delay),
                _ => DELAY_MIN,
            };
            self.due = Some(now + self.delay);
        }
    }

    /// When `take_counts` should be called.  None unless a message was suppressed or lost.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    /// Returns the lines that report the counts, each with the number of messages that it stands
    /// for.  They are in the order of the last occurrences, so that the last state comes last.
    pub fn take_counts(&mut self, now: Instant) -> Vec<(Priority, String, u64)> {
        self.due = None;
        self.reported = Some(now);
        let take = |group: &mut Group| {
            let last = group.last.take()?;
            Some((last, std::mem::take(&mut group.suppressed)))
        };
        let mut groups: Vec<_> = self.groups.values_mut().filter_map(take).collect();
        groups.sort_by_key(|((at, ..), _)| *at);
        let mut lines = Vec::new();
        for ((_, priority, line), n) in groups {
            lines.push((priority, format!("log: suppressed {n} like: {line}"), n));
        }
        if let n @ 1.. = std::mem::take(&mut self.lost) {
            let line = format!("log: lost {n}: dfsd did not keep up");
            lines.push((Priority::Err, line, n));
        }
        lines
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn passed(limiter: &mut Limiter, now: Instant, n: usize, line: fn(usize) -> String) -> usize {
        let admit = |i: &usize| limiter.admit(Location::caller(), Priority::Err, &line(*i), now);
        (0..n).filter(admit).count()
    }

    fn counts(limiter: &mut Limiter, now: Instant) -> Vec<String> {
        let lines = limiter.take_counts(now).into_iter();
        lines.map(|(_, line, _)| line).collect()
    }

    #[test]
    fn a_flood_hides_no_other_message() {
        let l = &mut Limiter::new();
        let now = Instant::now();
        assert_eq!(passed(l, now, 20, |_| "peer 1: down".into()), 20);
        assert_eq!(l.due(), None);
        assert_eq!(passed(l, now, 500, |_| "peer 1: down".into()), 0);
        assert_eq!(passed(l, now, 1, |_| "peer 2: down".into()), 1);
        let now = now + SECOND;
        assert_eq!(passed(l, now, 5000, |i| format!("inode {i}: bad")), 100);
        assert_eq!(passed(l, now, 1, |_| "inode 1: missing".into()), 1);
        assert!(l.groups.len() < 110);
        let want = [
            "log: suppressed 500 like: peer 1: down",
            "log: suppressed 4900 like: inode 4999: bad",
        ];
        assert_eq!(counts(l, now), want);
        assert_eq!(l.due(), None);
    }

    #[test]
    fn counts_become_rarer_and_a_pause_ends_the_suppression() {
        let l = &mut Limiter::new();
        let start = Instant::now();
        let mut logged = 0;
        let mut reports = Vec::new();
        for second in 0..240 {
            let now = start + second * SECOND;
            if l.due().is_some_and(|due| due <= now) {
                reports.extend(l.take_counts(now).iter().map(|(.., n)| *n));
            }
            logged += passed(l, now, 1, |_| "again".into());
        }
        assert_eq!((logged, reports), (20, vec![4, 8, 16, 32, 60, 60]));
        let now = l.due().unwrap();
        assert_eq!(counts(l, now), ["log: suppressed 40 like: again"]);
        let now = now + WINDOW;
        assert_eq!(passed(l, now, 21, |_| "again".into()), 20);
        assert_eq!(l.due(), Some(now + DELAY_MIN));
    }

    #[test]
    fn similar_messages_pass_again_each_minute() {
        let l = &mut Limiter::new();
        let now = Instant::now();
        let line = |i| format!("inode {i}: bad");
        assert_eq!(passed(l, now, 101, line), 100);
        assert_eq!(passed(l, now + WINDOW - SECOND, 1, line), 0);
        assert_eq!(passed(l, now + WINDOW, 101, line), 100);
        let want = ["log: suppressed 3 like: inode 100: bad"];
        assert_eq!(counts(l, now + WINDOW), want);
    }

    #[test]
    fn ever_new_words_use_bounded_memory() {
        let l = &mut Limiter::new();
        let now = Instant::now();
        let logged = passed(l, now, 2000, |i| "x".repeat(i));
        assert_eq!(logged, GROUPS_MAX / 2 + 100);
        assert_eq!(l.groups.len(), GROUPS_MAX + 1);
        assert!(l.admit(Location::caller(), Priority::Err, "other site", now));
    }
}
