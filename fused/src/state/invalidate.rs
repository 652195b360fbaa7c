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

//! The queues of notifications for Linux, and the replies that wait for them.  The threads in
//! kernel/notify.rs empty the queues.
//!
//! An invalidation can block in the kernel on a request that waits for raftd.  So the threads that
//! read the device or raftd only enqueue, which never blocks.  Entries with the same key are
//! merged, which bounds the queues.

use super::byte_ranges::ByteRanges;
use super::page_reads::PageReads;
use crate::util::{lock, wait, wait_timeout};
use common::fs::{InodeNo, ReqId};
use std::collections::{HashMap, VecDeque};
use std::hash::Hash;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Condvar, Mutex};
use std::time::Duration;

/// The pause before retrying inodes that the kernel is still instantiating.
const RETRY_DELAY: Duration = Duration::from_millis(1);
/// How long an inode invalidation waits for a thread before all threads count as blocked.
const STALL: Duration = Duration::from_millis(10);
/// The permanent threads for each queue of inodes.
pub const INODE_THREADS: usize = 4;
/// The largest batch of inodes to prune at once, so that name invalidations are not held up.
const PRUNE_BATCH_MAX: usize = 1024;

/// A FIFO queue that merges entries with the same key, and gives a key to one thread at a time.
#[derive(Default)]
struct Coalescing<K, V> {
    map: HashMap<K, V>,
    /// The keys, numbered by `pushed`.
    order: VecDeque<(K, u64)>,
    /// Those that are popped, but not done.
    active: HashMap<K, u64>,
    pushed: u64,
    /// Deferred replies, each of which waits for all entries below a number.
    waiters: VecDeque<(u64, ReqId)>,
}

impl<K: Hash + Eq + Clone, V> Coalescing<K, V> {
    /// Appends an entry.  If `key` is already queued, `merge` adds `value` to that entry instead,
    /// which keeps its place in the queue.
    fn push(&mut self, key: K, value: V, merge: impl FnOnce(&mut V, V)) {
        match self.map.get_mut(&key) {
            Some(old) => merge(old, value),
            None => {
                self.order.push_back((key.clone(), self.pushed));
                self.pushed += 1;
                self.map.insert(key, value);
            }
        }
        debug_assert_eq!(self.map.len(), self.order.len());
    }

    /// The position of the first entry whose key no thread has.
    fn first_free(&self) -> Option<usize> {
        let mut keys = self.order.iter();
        keys.position(|(key, _)| !self.active.contains_key(key))
    }

    /// The number of the entry that `pop` would return.
    fn next_number(&self) -> Option<u64> {
        Some(self.order.get(self.first_free()?)?.1)
    }

    /// Takes the oldest entry whose key no other thread is working on.  The caller must remove the
    /// key from `active` when it is done.
    fn pop(&mut self) -> Option<(K, V)> {
        let (key, number) = self.order.remove(self.first_free()?)?;
        self.active.insert(key.clone(), number);
        self.map.remove_entry(&key)
    }

    /// Makes reply `id` wait for the current entries.  Returns false if there are none.
    fn defer(&mut self, id: ReqId) -> bool {
        let is_busy = self.len() + self.active.len() > 0;
        self.waiters.extend(is_busy.then_some((self.pushed, id)));
        is_busy
    }

    /// Removes and returns the deferred replies that can be resumed, because all entries that were
    /// queued or active when they were deferred are done.
    fn take_resumable(&mut self) -> Vec<ReqId> {
        let next = self.order.front().map_or(self.pushed, |first| first.1);
        let oldest = self.active.values().copied().fold(next, u64::min);
        let ready = self.waiters.partition_point(|(end, _)| *end <= oldest);
        self.waiters.drain(..ready).map(|(_, id)| id).collect()
    }

    fn len(&self) -> usize {
        self.order.len()
    }
}

/// An invalidation of an inode.  It always covers the attributes.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct InodeInval {
    /// The stale pages.
    pub data: ByteRanges,
    /// A minimum size to push to the kernel, and the last byte of the file.
    pub eof: Option<(u64, u8)>,
}

/// An invalidation of pages that cannot wait its turn (ops/data/read_order.rs).
pub struct UrgentInval {
    pub ino: InodeNo,
    pub data: ByteRanges,
    /// The deferred reply that waits for it.
    pub waiter: ReqId,
}

#[derive(Default)]
struct InodeQueue {
    queue: Coalescing<InodeNo, InodeInval>,
    /// The pages of the entries that are popped, but not done.
    dropping: HashMap<InodeNo, ByteRanges>,
    /// How many entries at the end of the queue are retries.
    retries: usize,
    /// Replies that wait until their inode has left the queue.
    deferred: HashMap<InodeNo, Vec<ReqId>>,
}

impl InodeQueue {
    /// Queues an invalidation.  In a merge, the newer end of file wins.
    fn push(&mut self, ino: InodeNo, inval: InodeInval) {
        self.queue.push(ino, inval, |old, new| {
            old.data.add(&new.data);
            old.eof = new.eof.or(old.eof);
        });
    }

    /// Whether an invalidation of `ino` is waiting in the queue or is being sent to the kernel.
    fn is_queued(&self, ino: InodeNo) -> bool {
        self.queue.active.contains_key(&ino) || self.queue.map.contains_key(&ino)
    }
}

/// The numbers of inode invalidations that are blocked in the kernel, and queued behind those.
pub struct Stall {
    pub blocked: usize,
    pub queued: usize,
}

#[derive(Default)]
struct EntryQueue {
    /// Names to invalidate, each with the inodes that it used to refer to.
    queue: Coalescing<(InodeNo, Vec<u8>), Vec<InodeNo>>,
    /// The number of inodes to examine for pruning.
    prune: usize,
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
    /// Signals that all permanent threads may be sending inode invalidations.
    inode_threads_busy: Condvar,
    entries: Mutex<EntryQueue>,
    entry_ready: Condvar,
    /// Replies that wait until the kernel's lock of an inode has been free.
    inode_locks: Mutex<Coalescing<InodeNo, Vec<ReqId>>>,
    inode_lock_ready: Condvar,
    urgent: Mutex<VecDeque<UrgentInval>>,
    urgent_ready: Condvar,
    pub page_reads: PageReads,
    has_root_attrs: AtomicBool,
}

impl Invalidations {
    /// Whether the kernel has been sent attributes of the root.  Until then it has mode 0, and an
    /// invalidation would make it discard the first reply and refuse every user but root.
    pub fn has_root_attrs(&self) -> bool {
        self.has_root_attrs.load(Ordering::SeqCst)
    }

    pub fn note_root_attrs(&self) {
        self.has_root_attrs.store(true, Ordering::SeqCst);
    }

    /// The pages of `ino` whose invalidation is queued or under way.
    pub fn stale_pages(&self, ino: InodeNo) -> ByteRanges {
        let inodes = lock(&self.inodes);
        let mut stale = inodes.dropping.get(&ino).cloned().unwrap_or_default();
        if let Some(queued) = inodes.queue.map.get(&ino) {
            stale.add(&queued.data);
        }
        stale
    }

    /// Queues an invalidation for which a READ waits.
    pub fn push_urgent(&self, urgent: UrgentInval) {
        lock(&self.urgent).push_back(urgent);
        self.urgent_ready.notify_one();
    }

    /// Blocks until there is an invalidation for which a READ waits.
    pub fn next_urgent(&self) -> UrgentInval {
        let mut queue = lock(&self.urgent);
        loop {
            match queue.pop_front() {
                Some(urgent) => return urgent,
                None => queue = wait(&self.urgent_ready, queue),
            }
        }
    }

    /// Makes reply `id` wait until the kernel's lock of `ino` has been free, which shows that the
    /// call that holds it now has ended.  `pass_inode_lock` serves this queue.
    pub fn defer_for_inode_lock(&self, ino: InodeNo, id: ReqId) {
        lock(&self.inode_locks).push(ino, vec![id], |old, new| old.extend(new));
        self.inode_lock_ready.notify_one();
    }

    /// Blocks until replies wait for the kernel's lock of an inode, and calls `pass`, which must
    /// return once that lock has been free.  Returns the replies to resume now.  Each remaining
    /// reply then waits for the inode's queued invalidation.
    pub fn pass_inode_lock(&self, pass: impl Fn(InodeNo)) -> Vec<ReqId> {
        let mut queue = lock(&self.inode_locks);
        loop {
            if let Some((ino, deferred)) = queue.pop() {
                drop(queue);
                pass(ino);
                lock(&self.inode_locks).active.remove(&ino);
                let is_ready = |id: &ReqId| !self.defer_for_queued(ino, *id);
                return deferred.into_iter().filter(is_ready).collect();
            }
            queue = wait(&self.inode_lock_ready, queue);
        }
    }

    /// Queues an invalidation of the attributes of `ino`, and of its pages from offset `data`.
    pub fn push_inode(&self, ino: InodeNo, data: Option<u64>) {
        let data = ByteRanges::from_offset(data);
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

    /// Asks the notifier to examine `count` more inodes, and to have the kernel evict the unused
    /// ones.
    pub fn push_prune(&self, count: usize) {
        lock(&self.entries).prune += count;
        self.entry_ready.notify_one();
    }

    /// Whether an invalidation of `ino` is waiting in the queue or is being sent to the kernel.
    pub fn is_queued(&self, ino: InodeNo) -> bool {
        lock(&self.inodes).is_queued(ino)
    }

    /// Whether an invalidation of this name is queued, and has not begun.
    pub fn has_entry(&self, parent: InodeNo, name: &[u8]) -> bool {
        let key = (parent, name.to_vec());
        lock(&self.entries).queue.map.contains_key(&key)
    }

    /// Whether an invalidation of a name in `dir`, and with it of the listing, has yet to end.
    pub fn has_entry_in(&self, dir: InodeNo) -> bool {
        let queue = &lock(&self.entries).queue;
        let mut keys = queue.map.keys().chain(queue.active.keys());
        keys.any(|(parent, _)| *parent == dir)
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

    /// Makes reply `id` wait for the invalidation of `ino` that is queued now, but not for later
    /// ones.  Returns false if there is none.
    pub fn defer_for_queued(&self, ino: InodeNo, id: ReqId) -> bool {
        // Either wait resumes the reply.  The first does not end while `ino` keeps changing.
        self.defer_for_inode(ino, id) && self.defer_for_all(id)
    }

    /// Makes reply `id` wait until the dentry invalidations queued now, and after them the inode
    /// invalidations, have reached the kernel.  Returns false if there are none.
    pub fn defer_for_all(&self, id: ReqId) -> bool {
        let is_deferred = lock(&self.entries).queue.defer(id);
        is_deferred || lock(&self.inodes).queue.defer(id)
    }

    /// Records that the notifier has sent a dentry invalidation, and returns the deferred replies
    /// to resume.  Those that must still wait for inode invalidations move to that queue.
    pub fn entry_done(&self) -> Vec<ReqId> {
        let mut entries = lock(&self.entries);
        entries.queue.active.clear();
        let passed = entries.queue.take_resumable();
        drop(entries);
        let ready = |id: &ReqId| !lock(&self.inodes).queue.defer(*id);
        passed.into_iter().filter(ready).collect()
    }

    /// Takes the next inode invalidation.  If there is none, it blocks only with `may_wait`.
    /// Pauses first if there are only retries.
    pub fn next_inode(&self, may_wait: bool) -> Option<(InodeNo, InodeInval)> {
        let mut inodes = lock(&self.inodes);
        loop {
            if inodes.retries > 0 && inodes.retries >= inodes.queue.len() {
                inodes = wait_timeout(&self.inode_ready, inodes, RETRY_DELAY);
                inodes.retries = 0;
            }
            let next = inodes.queue.pop();
            if let Some((ino, inval)) = &next {
                inodes.dropping.insert(*ino, inval.data.clone());
            }
            if next.is_some() && inodes.queue.active.len() == INODE_THREADS {
                self.inode_threads_busy.notify_one();
            }
            if next.is_some() || !may_wait {
                return next;
            }
            inodes = wait(&self.inode_ready, inodes);
        }
    }

    /// Blocks until the queue of inode invalidations is stalled: all permanent threads are busy,
    /// and the next entry has not been taken for `STALL`.
    pub fn await_stall(&self) -> Stall {
        let mut inodes = lock(&self.inodes);
        loop {
            while inodes.queue.active.len() < INODE_THREADS {
                inodes = wait(&self.inode_threads_busy, inodes);
            }
            let next = inodes.queue.next_number();
            drop(inodes);
            std::thread::sleep(STALL);
            inodes = lock(&self.inodes);
            if next.is_some() && next == inodes.queue.next_number() {
                return Stall {
                    blocked: inodes.queue.active.len(),
                    queued: inodes.queue.len(),
                };
            }
        }
    }

    /// Completes or requeues the invalidation from `next_inode`.  Returns the replies to resume.
    pub fn inode_done(&self, ino: InodeNo, inval: InodeInval, must_retry: bool) -> Vec<ReqId> {
        let mut inodes = lock(&self.inodes);
        inodes.queue.active.remove(&ino);
        inodes.dropping.remove(&ino);
        if must_retry {
            inodes.push(ino, inval);
            inodes.retries += 1;
        } else {
            inodes.retries = 0;
        }
        let mut ready = inodes.queue.take_resumable();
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
                return if name.is_empty() {
                    EntryWork::Owner(parent)
                } else {
                    EntryWork::Entry { parent, name, lost }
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
        assert_eq!(queue.pop(), None, "another thread has it");
        queue.active.clear();
        assert_eq!(queue.pop(), Some(("a", 5)));
        assert_eq!(queue.pop(), None);
    }

    #[test]
    fn invalidation_is_retried_until_instantiated() {
        let queue = Invalidations::default();
        let inval = |from| InodeInval {
            data: ByteRanges::from_offset(from),
            eof: None,
        };
        queue.push_inode(A, None);
        queue.push_inode(A, Some(500));
        queue.push_inode(A, Some(100));
        assert!(queue.defer_for_inode(A, ReqId(1)));
        assert!(!queue.defer_for_inode(B, ReqId(2)));
        assert_eq!(queue.next_inode(true), Some((A, inval(Some(100)))));
        assert!(queue.is_queued(A), "still being sent");
        assert!(queue.inode_done(A, inval(Some(100)), true).is_empty());
        assert_eq!(queue.next_inode(true), Some((A, inval(Some(100)))));
        // Another invalidation arrives while the first is being sent.
        queue.push_inode(A, None);
        assert!(queue.inode_done(A, inval(Some(100)), false).is_empty());
        assert_eq!(queue.next_inode(true), Some((A, inval(None))));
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
