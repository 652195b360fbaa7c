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

//! The queue of the threads that read backing files.  It also finds the reads that take long.

use crate::util::{lock, wait, wait_timeout};
use common::msg::{DISK_READS_MAX, DiskRead};
use std::collections::VecDeque;
use std::sync::{Condvar, Mutex};
use std::time::{Duration, Instant};

/// The number of threads that take reads from the queue.
pub const THREADS: usize = 4;

pub struct ReadQueue<R> {
    reads: Mutex<Reads<R>>,
    ready: Condvar,
    /// Wakes the thread in `wait_busy`.
    busy: Condvar,
}

struct Reads<R> {
    queued: VecDeque<(DiskRead, R)>,
    /// The read that each thread is serving.
    running: [Option<DiskRead>; THREADS],
    /// The number of the newest read, now and at the last call of `sample`.
    last: u64,
    sampled: u64,
    /// No read has begun or been unfinished between the last two samples, and none began since.
    is_idle: bool,
}

impl<R> Default for ReadQueue<R> {
    fn default() -> Self {
        ReadQueue {
            reads: Mutex::new(Reads {
                queued: VecDeque::new(),
                running: [None; THREADS],
                last: 0,
                sampled: 0,
                is_idle: true,
            }),
            ready: Condvar::new(),
            busy: Condvar::new(),
        }
    }
}

impl<R> ReadQueue<R> {
    /// Queues `read` for one of the threads.  `describe` gets the read's serial number, and returns
    /// what `sample` reports if the read is slow.
    pub fn push(&self, read: R, describe: impl FnOnce(u64) -> DiskRead) {
        let mut reads = lock(&self.reads);
        reads.last += 1;
        let description = describe(reads.last);
        reads.queued.push_back((description, read));
        let was_idle = std::mem::take(&mut reads.is_idle);
        drop(reads);
        self.ready.notify_one();
        if was_idle {
            self.busy.notify_one();
        }
    }

    /// Ends the previous read of thread number `thread`, and waits up to `limit` for its next one.
    pub fn next(&self, thread: usize, limit: Duration) -> Option<R> {
        let began = Instant::now();
        let mut reads = lock(&self.reads);
        loop {
            let (description, read) = reads.queued.pop_front().unzip();
            reads.running[thread] = description;
            if read.is_some() {
                return read;
            }
            reads = wait_timeout(&self.ready, reads, limit.checked_sub(began.elapsed())?);
        }
    }

    /// Blocks while there is nothing to sample.
    pub fn wait_busy(&self) {
        let mut reads = lock(&self.reads);
        while reads.is_idle {
            reads = wait(&self.busy, reads);
        }
    }

    /// Returns the slow reads: those that were already queued or running at the previous call, up
    /// to `DISK_READS_MAX`.  Each call starts a new interval, so only one thread may call this.
    pub fn sample(&self) -> Vec<DiskRead> {
        let mut reads = lock(&self.reads);
        let queued = reads.queued.iter().map(|(description, _)| description);
        let all = reads.running.iter().flatten().chain(queued);
        let old = all.filter(|read| read.number <= reads.sampled);
        let old: Vec<DiskRead> = old.take(DISK_READS_MAX).copied().collect();
        reads.is_idle = old.is_empty() && reads.last == reads.sampled;
        reads.sampled = reads.last;
        old
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::InodeNo;

    #[test]
    fn a_read_is_reported_from_its_second_sample_until_it_ends() {
        let queue = ReadQueue::default();
        let ino = InodeNo(2);
        let uid = 0;
        let push = || queue.push((), |number| DiskRead { number, ino, uid });
        let sample = || Vec::from_iter(queue.sample().iter().map(|read| read.number));
        push();
        assert_eq!(sample(), [0; 0]);
        push();
        queue.next(0, Duration::ZERO).unwrap();
        assert_eq!(sample(), [1]);
        assert_eq!(sample(), [1, 2]);
        queue.next(0, Duration::ZERO).unwrap();
        assert_eq!(sample(), [2]);
        assert!(!lock(&queue.reads).is_idle);
        lock(&queue.reads).running[0] = None;
        assert_eq!(sample(), [0; 0]);
        assert!(lock(&queue.reads).is_idle);
    }
}
