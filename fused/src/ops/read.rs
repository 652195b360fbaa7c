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

//! READ.

use super::errno::errno;
use super::request::unexpected;
use super::At;
use super::{DataReply, Ops, State, Wake};
use crate::state::backing::{Backing, Sums, Verdict};
use crate::state::readahead::{Plan, Round, AHEAD};
use crate::state::Keeper;
use crate::util::{lock, spawn, wait};
use common::fs::{Cred, FsError, InodeNo, BLOCK, IO_MAX};
use common::msg::{FsOp, FsRep, SUMS_MAX};
use common::sums::decode;
use nix::errno::Errno;
use std::collections::VecDeque;
use std::sync::{Arc, Condvar, Mutex};

const THREADS: usize = 4;

/// A READ of a backing file.
pub struct Read {
    pub ino: InodeNo,
    pub offset: u64,
    /// What was asked for.
    pub size: u32,
    /// AHEAD is read, for this round.
    pub fill: Option<Round>,
    pub backing: Arc<Backing>,
    /// The kernel keeps the answer in the pages of the mount.
    pub paged: bool,
    /// Changes were under way when it came.
    pub is_beside: bool,
    /// It came up short before.
    pub again: bool,
    /// Those that were asked for this read.
    pub sums: Option<Sums>,
    pub reply: DataReply,
}

/// Reads that no thread has taken yet.
#[derive(Default)]
pub struct Reads {
    queue: Mutex<VecDeque<Read>>,
    ready: Condvar,
}

impl Reads {
    pub fn push(&self, read: Read) {
        lock(&self.queue).push_back(read);
        self.ready.notify_one();
    }

    fn next(&self) -> Read {
        let mut queue = lock(&self.queue);
        loop {
            if let Some(read) = queue.pop_front() {
                return read;
            }
            queue = wait(&self.ready, queue);
        }
    }
}

/// Starts the readers; each has one buffer for all its reads.
pub fn start(ops: &Arc<Ops>) {
    for _ in 0..THREADS {
        let ops = ops.clone();
        spawn("reader", move || {
            let mut buf = Vec::new();
            loop {
                let read = ops.reads.next();
                let size = match read.fill {
                    Some(_) => AHEAD as usize,
                    None => (read.size as usize).min(IO_MAX),
                };
                // Whole blocks have checksums.
                let lead = (read.offset % BLOCK) as usize;
                let size = (lead + size).next_multiple_of(BLOCK as usize);
                if buf.len() < size {
                    buf.resize(size, 0);
                }
                ops.pread(read, buf.get_mut(..size).unwrap_or(&mut []));
            }
        });
    }
}

/// As much as was asked for.
fn first(data: &[u8], want: u32) -> &[u8] {
    data.get(..want as usize).unwrap_or(data)
}

impl State {
    /// How to answer a READ.
    fn plan_read(&mut self, ino: InodeNo, offset: u64, size: u32) -> Plan {
        match self.keeper {
            Keeper::Kernel => Plan::Plain,
            Keeper::Fused if self.strict => Plan::Plain,
            Keeper::Fused => self.inodes.plan_read(ino, offset, size),
        }
    }
}

impl Ops {
    /// `paged`: for the kernel to keep.
    pub fn read(&self, cred: Cred, at: At, size: u32, paged: bool, reply: DataReply) {
        let At { ino, fh, offset } = at;
        let size = size.min(IO_MAX as u32);
        let range = offset..offset.saturating_add(u64::from(size));
        let mut state = lock(&self.state);
        if state.handles.is_lost(fh) {
            drop(state);
            return reply(Err(Errno::EIO));
        }
        let go: Wake = Box::new(move |ops| ops.read_now(cred, at, size, paged, reply));
        let accessed = state.take_access(&self.mount, ino);
        if let Some(inode) = state.inodes.get(ino).filter(|_| paged) {
            inode.given.page(range.end);
        }
        // The backing file does not have the bytes of pending writes yet.
        let go = state.inodes.wait_pending(ino, Some(range), go);
        drop(state);
        if accessed {
            self.accessed(ino);
        }
        match go {
            Err(go) => go(self),
            Ok(()) => self.hurry(ino),
        }
    }

    fn read_now(&self, cred: Cred, at: At, size: u32, paged: bool, reply: DataReply) {
        let At { ino, offset, .. } = at;
        let mut state = lock(&self.state);
        let fill = match state.plan_read(ino, offset, size) {
            Plan::Plain => None,
            Plan::Fill(round) => Some(round),
            Plan::Have(bytes, range) => {
                drop(state);
                return reply(Ok(bytes.get(range).unwrap_or(&[])));
            }
        };
        let backing = state.inodes.backing(ino);
        let is_beside = state.inodes.has_pending(ino);
        drop(state);
        if let Some(backing) = backing {
            return self.reads.push(Read {
                ino,
                offset,
                size,
                fill,
                backing,
                paged,
                is_beside,
                again: false,
                sums: None,
                reply,
            });
        }
        self.read_remote(cred, ino, offset, size, fill, reply);
    }

    /// Reads through raftd.
    fn read_remote(
        &self,
        cred: Cred,
        ino: InodeNo,
        offset: u64,
        want: u32,
        fill: Option<Round>,
        reply: DataReply,
    ) {
        let size = if fill.is_some() { AHEAD } else { want };
        let op = FsOp::Read { ino, offset, size };
        self.ask(cred, op, move |ops, answer| {
            if let Some(round) = fill {
                let data = answer.result.as_ref().map(|_| answer.data);
                let data = data.map_err(|e| *e);
                ops.filled(ino, round, offset, data, answer.index);
            }
            match answer.result {
                Ok(FsRep::Data { .. }) => reply(Ok(first(answer.data, want))),
                Ok(_) => unexpected(),
                Err(e) => reply(Err(errno(e))),
            }
        });
    }

    /// A fill has ended; `index` is as of when it was read at least.
    fn filled(
        &self,
        ino: InodeNo,
        round: Round,
        offset: u64,
        data: Result<&[u8], FsError>,
        index: u64,
    ) {
        let mut state = lock(&self.state);
        match data {
            Ok(data) if !state.changes.inode_since(ino, index) => {
                state.inodes.filled(ino, round, offset, data);
            }
            _ => state.inodes.clear(ino, true),
        }
    }

    /// Reads a backing file; called by its own threads.
    pub fn pread(&self, read: Read, buf: &mut [u8]) {
        let lead = read.offset % BLOCK;
        let begin = read.offset - lead;
        if read.sums.is_none() && !read.backing.has_sums(begin, buf.len()) {
            return self.get_sums(read);
        }
        // A long file would be in memory twice.  After a smaller read the next one may
        // want the rest of the same pages.
        let uncached = read.paged && read.size as usize == IO_MAX;
        let n = match read.backing.read(buf, begin, uncached) {
            Ok(n) => n,
            Err(e) => {
                // Another node may have what this disk has lost.
                let point = self.mount.point.display();
                common::log_warn!(
                    e,
                    "mount {point}: backing file unreadable: reading through raftd"
                );
                return self.read_judged(read);
            }
        };
        let data = buf.get(..n).unwrap_or(&[]);
        // These are newer than the READ, and so is the size that has come with them.
        let data = read
            .sums
            .as_ref()
            .map_or(data, |sums| sums.within(begin, data));
        let verdict = match &read.sums {
            Some(sums) => sums.judge(begin, data, buf.len()),
            None => read.backing.judge(begin, data, buf.len()),
        };
        match verdict {
            Verdict::Right => {}
            Verdict::Unknown if read.sums.is_none() => return self.get_sums(read),
            Verdict::Unknown | Verdict::Wrong => return self.read_judged(read),
        }
        let data = data.get(lead as usize..).unwrap_or(&[]);
        // What was read beyond that was for the checksum of its block.
        let most = read.fill.map_or(read.size, |_| AHEAD);
        let data = first(data, most);
        if let Some(round) = read.fill {
            // No index: a change that is applied but not yet told of ends the
            // round when it is.
            self.filled(read.ino, round, read.offset, Ok(data), u64::MAX);
        }
        let wanted = first(data, read.size);
        if wanted.len() == read.size as usize {
            return (read.reply)(Ok(wanted));
        }
        // To the kernel a short read is the end of the file.  If a change
        // under way may move that, or has by now, wait for it, once; otherwise it is
        // true, because the file is never shorter than a size that raftd has told.
        let mut state = lock(&self.state);
        let busy = state.inodes.if_busy(read.ino);
        match busy.filter(|busy| !read.again && (read.is_beside || busy.pending.is_any())) {
            None => {
                drop(state);
                (read.reply)(Ok(wanted));
            }
            Some(busy) => {
                let again = Read {
                    again: true,
                    sums: None,
                    fill: None,
                    ..read
                };
                let go: Wake = Box::new(|ops| ops.reads.push(again));
                let (waits, ino) = (busy.pending.wait(None, go), read.ino);
                drop(state);
                match waits {
                    Err(go) => go(self),
                    Ok(()) => self.hurry(ino),
                }
            }
        }
    }

    /// raftd reads it.
    fn read_judged(&self, read: Read) {
        let cred = Cred::default();
        self.read_remote(
            cred,
            read.ino,
            read.offset,
            read.size,
            read.fill,
            read.reply,
        );
    }

    /// Reads again when there are checksums.
    fn get_sums(&self, mut read: Read) {
        let window = read.offset / BLOCK / SUMS_MAX;
        // One read may need some of the next window.
        let (block, count) = (window * SUMS_MAX, SUMS_MAX + IO_MAX as u64 / BLOCK + 1);
        let changes = read.backing.changes();
        let op = FsOp::Sums {
            ino: read.ino,
            block,
            count: count as u32,
        };
        self.ask(Cred::default(), op, move |ops, answer| {
            match answer.result {
                Ok(_) => {
                    let sums = Sums::new(block, count, decode(answer.data));
                    read.backing.know(window, sums.clone(), changes);
                    read.sums = Some(sums);
                    ops.reads.push(read);
                }
                Err(_) => ops.read_judged(read),
            }
        });
    }
}
