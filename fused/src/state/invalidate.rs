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

//! The queues of invalidations for Linux, one for inodes and one for names, and the replies that
//! wait for them.  The threads in kernel/notify.rs empty the queues.
//!
//! An invalidation can block in the kernel on a request that waits for raftd.  So the threads that
//! read the device or raftd only enqueue, which never blocks.  Entries with the same key are
//! merged, which bounds the queues.

use crate::util::{lock, wait, wait_timeout};
use common::fs::{InodeNo, ReqId};
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// The pause before retrying inodes that the kernel is still instantiating.
const RETRY_DELAY: Duration = Duration::from_millis(1);
/// The largest batch of inodes to prune at once, so that name invalidations are not held up.
const PRUNE_BATCH_MAX: usize = 1024;

/// A FIFO queue that merges entries with the same key.
#[derive(Default)]
struct Coalescing<K, V> {
    map: HashMap<K, V>,
    order: VecDeque<K>,
    /// The number of entries popped so far.
    taken: u64,
}

impl<K: Hash + Eq + Clone, V> Coalescing<K, V> {
    fn push(&mut self, key: K, value: V, merge: impl FnOnce(&mut V, V)) {
        match self.map.get_mut(&key) {
            Some(old) => merge(old, value),
            None => {
                self.order.push_back(key.clone());
                self.map.insert(key, value);
            }
        }
        debug_assert_eq!(self.map.len(), self.order.len());
    }

    fn pop(&mut self) -> Option<(K, V)> {
        let key = self.order.pop_front()?;
        let value = self.map.remove(&key)?;
        self.taken += 1;
        Some((key, value))
    }

    /// The value that `taken` will have when all current entries have been popped.
    fn last(&self) -> u64 {
        self.taken + self.order.len() as u64
    }

    fn len(&self) -> usize {
        self.order.len()
    }
}

/// An invalidation of an inode.  It always covers the attributes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct InodeInval {
    /// The offset from which the pages are stale.
    pub data: Option<u64>,
    /// A minimum size to push to the kernel, and the last byte of the file.
    pub eof: Option<(u64, u8)>,
}

#[derive(Default)]
struct InodeQueue {
    queue: Coalescing<InodeNo, InodeInval>,
    /// The inode that the notifier is sending now.
    active: Option<InodeNo>,
    /// How many entries at the end of the queue are retries.
    retries: usize,
    /// Replies that wait until their inode has left the queue.
    deferred: HashMap<InodeNo, Vec<ReqId>>,
    /// Replies that wait for everything that was queued before them.
    waiters: Waiters,
}

/// Deferred replies, each with the value of `Coalescing::taken` that it waits for.
type Waiters = VecDeque<(u64, ReqId)>;

/// Removes and returns the replies that may resume now that `taken` entries have left the queue.
fn passed(waiters: &mut Waiters, taken: u64) -> Vec<ReqId> {
    let ready = waiters
        .iter()
        .take_while(|(last, _)| *last <= taken)
        .count();
    waiters.drain(..ready).map(|(_, id)| id).collect()
}

impl InodeQueue {
    /// Queues an invalidation.  In a merge, the lower offset and the newer end of file win.
    fn push(&mut self, ino: InodeNo, inval: InodeInval) {
        self.queue.push(ino, inval, |old, new| {
            old.data = old.data.into_iter().chain(new.data).min();
            old.eof = new.eof.or(old.eof);
        });
    }

    fn is_queued(&self, ino: InodeNo) -> bool {
        self.active == Some(ino) || self.queue.map.contains_key(&ino)
    }
}

#[derive(Default)]
struct EntryQueue {
    /// Names to invalidate, each with the inodes that it used to refer to.
    queue: Coalescing<(InodeNo, Vec<u8>), Vec<InodeNo>>,
    /// The number of inodes to examine for pruning.
    prune: usize,
    /// The notifier is sending an invalidation now.
    active: bool,
    waiters: Waiters,
}

/// A task for the notifier of names.
#[derive(Debug, PartialEq, Eq)]
pub enum EntryWork {
    /// Make the kernel fetch the owner of this inode.
    Owner(InodeNo),
    /// Examine this many inodes, and ask the kernel to evict the unused ones.
    Prune(usize),
    Entry {
        parent: InodeNo,
        name: Vec<u8>,
        lost: Vec<InodeNo>,
    },
}

/// A name that is never cached.  Invalidating it only waits for the lock of the parent inode.
pub const NO_NAME: &[u8] = b".";

#[derive(Default)]
pub struct Invalidations {
    inodes: Mutex<InodeQueue>,
    inode_ready: Condvar,
    entries: Mutex<EntryQueue>,
    entry_ready: Condvar,
}

impl Invalidations {
    /// Queues an invalidation of the attributes of `ino`, and of its pages from offset `data`.
    pub fn push_inode(&self, ino: InodeNo, data: Option<u64>) {
        self.push_inval(ino, InodeInval { data, eof: None });
    }

    pub fn push_inval(&self, ino: InodeNo, inval: InodeInval) {
        lock(&self.inodes).push(ino, inval);
        self.inode_ready.notify_one();
    }

    /// Queues an invalidation of a dentry.  `lost` is the inode that the name used to refer to.
    pub fn push_entry(&self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>) {
        let mut entries = lock(&self.entries);
        let key = (parent, name.to_vec());
        let lost = lost.into_iter().collect();
        entries.queue.push(key, lost, |old, new| old.extend(new));
        self.entry_ready.notify_one();
    }

    /// Queues a refresh of the owner of `ino`.  Its key is the empty name, which no dentry has.
    pub fn push_owner(&self, ino: InodeNo) {
        self.push_entry(ino, b"", None);
    }

    pub fn push_prune(&self, count: usize) {
        lock(&self.entries).prune += count;
        self.entry_ready.notify_one();
    }

    pub fn is_queued(&self, ino: InodeNo) -> bool {
        lock(&self.inodes).is_queued(ino)
    }

    /// Makes reply `id` wait for the queued invalidation of `ino`.  Returns false if there is none.
    pub fn defer_for_inode(&self, ino: InodeNo, id: ReqId) -> bool {
        let mut inodes = lock(&self.inodes);
        let queued = inodes.is_queued(ino);
        if queued {
            inodes.deferred.entry(ino).or_default().push(id);
        }
        queued
    }

    /// Makes reply `id` wait until the dentry invalidations queued now, and after them the inode
    /// invalidations, have reached the kernel.  Returns false if there are none.
    pub fn defer_for_all(&self, id: ReqId) -> bool {
        let mut entries = lock(&self.entries);
        if entries.active || entries.queue.len() > 0 {
            let last = entries.queue.last();
            entries.waiters.push_back((last, id));
            return true;
        }
        drop(entries);
        self.defer_for_inodes(id)
    }

    /// Makes reply `id` wait for the inode invalidations queued now.  False if there are none.
    fn defer_for_inodes(&self, id: ReqId) -> bool {
        let mut inodes = lock(&self.inodes);
        let queued = inodes.active.is_some() || inodes.queue.len() > 0;
        if queued {
            let last = inodes.queue.last();
            inodes.waiters.push_back((last, id));
        }
        queued
    }

    /// Records that the notifier has sent a dentry invalidation, and returns the deferred replies
    /// to resume.  Those that must still wait for inode invalidations move to that queue.
    pub fn entry_done(&self) -> Vec<ReqId> {
        let mut entries = lock(&self.entries);
        entries.active = false;
        let taken = entries.queue.taken;
        let passed = passed(&mut entries.waiters, taken);
        drop(entries);
        let ready = |id: &ReqId| !self.defer_for_inodes(*id);
        passed.into_iter().filter(ready).collect()
    }

    /// Blocks until an inode invalidation is queued.  Pauses first if there are only retries.
    pub fn next_inode(&self) -> (InodeNo, InodeInval) {
        let mut inodes = lock(&self.inodes);
        loop {
            if inodes.retries > 0 && inodes.retries >= inodes.queue.len() {
                inodes = wait_timeout(&self.inode_ready, inodes, RETRY_DELAY);
                inodes.retries = 0;
            }
            if let Some((ino, inval)) = inodes.queue.pop() {
                inodes.active = Some(ino);
                return (ino, inval);
            }
            inodes = wait(&self.inode_ready, inodes);
        }
    }

    /// Completes or requeues the invalidation from `next_inode`.  Returns the replies to resume.
    pub fn inode_done(&self, ino: InodeNo, inval: InodeInval, must_retry: bool) -> Vec<ReqId> {
        let mut inodes = lock(&self.inodes);
        inodes.active = None;
        if must_retry {
            inodes.push(ino, inval);
            inodes.retries += 1;
        } else {
            inodes.retries = 0;
        }
        let taken = inodes.queue.taken;
        let mut ready = passed(&mut inodes.waiters, taken);
        if !inodes.is_queued(ino) {
            ready.extend(inodes.deferred.remove(&ino).unwrap_or_default());
        }
        ready
    }

    /// Blocks until the notifier of names has a task.  `Prune` comes last.
    pub fn next_entry(&self) -> EntryWork {
        let mut entries = lock(&self.entries);
        loop {
            if let Some(((parent, name), lost)) = entries.queue.pop() {
                entries.active = true;
                return match name.is_empty() {
                    true => EntryWork::Owner(parent),
                    false => EntryWork::Entry { parent, name, lost },
                };
            }
            if entries.prune > 0 {
                let count = entries.prune.min(PRUNE_BATCH_MAX);
                entries.prune -= count;
                return EntryWork::Prune(count);
            }
            entries = wait(&self.entry_ready, entries);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: InodeNo = InodeNo(2);
    const B: InodeNo = InodeNo(3);

    #[test]
    fn merged_entries_keep_their_position() {
        let mut queue = Coalescing::default();
        let sum = |old: &mut i32, new| *old += new;
        queue.push("a", 1, sum);
        queue.push("b", 2, sum);
        queue.push("a", 10, sum);
        assert!(queue.map.contains_key("a"));
        assert_eq!(queue.len(), 2);
        assert_eq!(queue.pop(), Some(("a", 11)));
        queue.push("a", 5, sum);
        assert_eq!(queue.pop(), Some(("b", 2)));
        assert_eq!(queue.pop(), Some(("a", 5)));
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn invalidation_is_retried_until_instantiated() {
        let queue = Invalidations::default();
        let inval = |data| InodeInval { data, eof: None };
        queue.push_inode(A, None);
        queue.push_inode(A, Some(500));
        queue.push_inode(A, Some(100));
        assert!(queue.defer_for_inode(A, ReqId(1)));
        assert!(!queue.defer_for_inode(B, ReqId(2)));
        assert_eq!(queue.next_inode(), (A, inval(Some(100))));
        assert!(queue.is_queued(A), "still being sent");
        assert!(queue.inode_done(A, inval(Some(100)), true).is_empty());
        assert_eq!(queue.next_inode(), (A, inval(Some(100))));
        // Another invalidation arrives while the first is being sent.
        queue.push_inode(A, None);
        assert!(queue.inode_done(A, inval(Some(100)), false).is_empty());
        assert_eq!(queue.next_inode(), (A, inval(None)));
        assert_eq!(queue.inode_done(A, inval(None), false), [ReqId(1)]);
        assert!(!queue.is_queued(A));
    }

    #[test]
    fn names_are_merged_and_keep_their_order() {
        let queue = Invalidations::default();
        queue.push_entry(A, b"x", Some(B));
        queue.push_entry(A, b"x", None);
        queue.push_entry(A, b"x", Some(A));
        queue.push_entry(A, NO_NAME, None);
        queue.push_owner(B);
        let entry = |name: &[u8], lost| EntryWork::Entry {
            parent: A,
            name: name.to_vec(),
            lost,
        };
        assert_eq!(queue.next_entry(), entry(b"x", vec![B, A]));
        assert_eq!(queue.next_entry(), entry(NO_NAME, vec![]));
        assert_eq!(queue.next_entry(), EntryWork::Owner(B));
    }
}
