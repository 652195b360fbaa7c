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

//! READ.  Data comes from the readahead buffer, from the backing file, or else from raftd.  A pool
//! of threads reads backing files, so that the device readers never wait for a disk.
//!
//! Access times work as with `relatime`: a read is reported to raftd only if, by the last known
//! attributes, it is the first since a change or for a day.

use super::read_queue::THREADS;
use crate::ops::errno::errno;
use crate::ops::locks::overlay;
use crate::ops::request::unexpected_response;
use crate::ops::{DataReply, FilePos, Ops, State, TRIM_INTERVAL, Wake};
use crate::state::Outdated;
use crate::state::backing::Backing;
use crate::state::checksums::{Checksums, Verdict};
use crate::state::readahead::{FillId, READAHEAD_SIZE, ReadPlan};
use crate::util::{lock, spawn};
use common::checksum::decode;
use common::conf::Mount;
use common::fs::{BLOCK, Cred, IO_MAX, InodeNo};
use common::msg::{DISK_READ_INTERVAL, DiskRead, FsOp, FsRep, FusedToRaftd, Kernel};
use nix::errno::Errno;
use std::ops::Range;
use std::sync::Arc;

pub struct BackingRead {
    pub cred: Cred,
    pub ino: InodeNo,
    pub offset: u64,
    /// The number of bytes that the kernel asked for.
    pub size: u32,
    /// If set, `READAHEAD_SIZE` bytes are read to fill the readahead buffer.
    pub fill: Option<FillId>,
    pub backing: Arc<Backing>,
    /// The kernel keeps the reply in the mount's page cache.
    pub buffered: bool,
    /// Set if a mapping may change those pages: the data version that they have at least.
    pub page_version: Option<u64>,
    /// The inode had pending mutations when the read began.
    pub had_pending: bool,
    /// This is the second attempt, after a short read.
    pub is_retry: bool,
    /// Checksums that were fetched for this read.
    pub checksums: Option<Checksums>,
    pub reply: DataReply,
}

/// Starts the threads that read backing files.  Each reuses one buffer, and frees it when idle.
pub fn start(ops: &Arc<Ops>) {
    let watcher = ops.clone();
    spawn("slow reads", move || watcher.report_slow_reads());
    for thread in 0..THREADS {
        let ops = ops.clone();
        spawn("reader", move || {
            let mut buf = Vec::new();
            loop {
                let Some(read) = ops.reads.next(thread, TRIM_INTERVAL) else {
                    buf = Vec::new();
                    continue;
                };
                let size = match read.fill {
                    Some(_) => READAHEAD_SIZE as usize,
                    None => (read.size as usize).min(IO_MAX),
                };
                // Checksums cover whole blocks, so round the range outward.
                let lead = (read.offset % BLOCK) as usize;
                let size = (lead + size).next_multiple_of(BLOCK as usize);
                if buf.len() < size {
                    buf.resize(size, 0);
                }
                ops.read_backing(read, buf.get_mut(..size).unwrap_or(&mut []));
            }
        });
    }
}

/// The first `want` bytes of `data`, or all of it if it is shorter.
fn prefix(data: &[u8], want: u32) -> &[u8] {
    data.get(..want as usize).unwrap_or(data)
}

impl State {
    /// The file size last sent to the kernel.  While a mutation is pending, that size may include
    /// data that is not applied yet, so this returns 0.
    fn settled_size(&mut self, ino: InodeNo) -> u64 {
        if self.inodes.has_pending(ino) {
            0
        } else {
            self.kernel_size(ino)
        }
    }

    /// Whether reads update access times.  That is a mutation, so it needs a writable mount and a
    /// quorum.
    fn tracks_atime(&self, mount: &Mount) -> bool {
        !mount.noatime && !mount.read_only && self.quorum
    }

    /// Whether this read must be reported to raftd to update the access time.  A true result counts
    /// as that report, so the caller must send it.
    pub(in crate::ops) fn take_atime_due(&mut self, mount: &Mount, ino: InodeNo) -> bool {
        self.tracks_atime(mount) && self.inodes.get(ino).is_some_and(|i| i.take_atime_due())
    }

    /// Whether a read after an open with `flags` must update the access time, which fused can do
    /// only if it sees that read.
    pub(in crate::ops) fn must_see_reads(
        &mut self,
        mount: &Mount,
        ino: InodeNo,
        flags: i32,
    ) -> bool {
        let reads = flags & libc::O_ACCMODE != libc::O_WRONLY;
        reads && self.tracks_atime(mount) && self.inodes.get(ino).is_some_and(|i| i.is_atime_due())
    }
}

impl Ops {
    fn queue_read(&self, read: BackingRead) {
        let ino = read.ino;
        let uid = read.cred.uid;
        self.reads
            .push(read, |number| DiskRead { number, ino, uid });
    }

    /// The thread that tells raftd which reads of backing files take long, since raftd does not see
    /// them.  It wakes only while there are reads.
    fn report_slow_reads(&self) {
        let mut reported = Vec::new();
        loop {
            self.reads.wait_busy();
            std::thread::sleep(DISK_READ_INTERVAL);
            let slow = self.reads.sample();
            if slow != reported {
                self.control.send(&FusedToRaftd::DiskReads(slow.clone()));
                reported = slow;
            }
        }
    }

    /// Handles READ, after the earlier writes that overlap it.  `buffered` is false for direct I/O.
    pub(in crate::ops) fn read(
        &self,
        cred: Cred,
        at: FilePos,
        size: u32,
        buffered: bool,
        reply: DataReply,
    ) {
        let FilePos { ino, fh, offset } = at;
        let size = size.min(IO_MAX as u32);
        let range = offset..offset.saturating_add(u64::from(size));
        let mut state = lock(&self.state);
        // A mapping that has lost changes would get these pages too, without a fault of its own.
        if state.handles.has_lost_lock(fh) || buffered && state.handles.has_lost_mapping(ino) {
            drop(state);
            return reply(Err(Errno::EIO));
        }
        if state.awaits_lease(ino, Some(fh)) {
            return self.after_lease(state, move |ops, renewed| match renewed {
                Ok(()) => ops.read(cred, at, size, buffered, reply),
                Err(e) => reply(Err(e)),
            });
        }
        if offset == 0 {
            state.locks.unwritten.note_first_read(ino);
        }
        let kept = state.locks.unwritten.find(ino, range.clone());
        let reply: DataReply = if kept.is_empty() {
            reply
        } else {
            Box::new(move |read| match read {
                Ok(data) => reply(Ok(&overlay(data, offset, &kept))),
                Err(e) => reply(Err(e)),
            })
        };
        let resume: Wake = Box::new(move |ops| ops.read_now(cred, at, size, buffered, reply));
        let accessed = state.take_atime_due(&self.mount, ino);
        if let Some(inode) = state.inodes.get(ino).filter(|_| buffered) {
            inode.kernel_cache.add_pages(range.end);
        }
        // The backing file does not have the data of pending writes yet.
        let resume = state.inodes.wait_pending(ino, Some(range), resume);
        drop(state);
        if accessed {
            self.send_oneway(FsOp::Accessed { ino });
        }
        self.run_or_expedite(ino, resume);
    }

    /// Serves a READ from the first source that has it: readahead buffer, backing file, raftd.
    pub(super) fn read_now(
        &self,
        cred: Cred,
        at: FilePos,
        size: u32,
        buffered: bool,
        reply: DataReply,
    ) {
        let FilePos { ino, offset, .. } = at;
        let mut state = lock(&self.state);
        let known = state.inodes.mappable(ino).map(|it| it.pages.known());
        let page_version = known.filter(|_| buffered);
        let data = state.data.open_cache.data(ino);
        if let Some(data) = data.filter(|_| !state.inodes.has_pending(ino)) {
            drop(state);
            let rest = usize::try_from(offset)
                .ok()
                .and_then(|from| data.get(from..));
            return reply(Ok(prefix(rest.unwrap_or(&[]), size)));
        }
        // Only OpenBSD has readahead, and not on a `strict` mount.
        let plan = match state.kernel {
            Kernel::OpenBsd if !state.strict => state.inodes.plan_read(ino, offset, size),
            _ => ReadPlan::Bypass,
        };
        let fill = match plan {
            ReadPlan::Bypass => None,
            ReadPlan::Fill(fill_id) => Some(fill_id),
            ReadPlan::Hit(bytes, range) => {
                drop(state);
                return reply(Ok(bytes.get(range).unwrap_or(&[])));
            }
        };
        let backing = state.inodes.backing(ino);
        let had_pending = state.inodes.has_pending(ino);
        drop(state);
        if let Some(backing) = backing {
            return self.queue_read(BackingRead {
                cred,
                ino,
                offset,
                size,
                fill,
                backing,
                buffered,
                page_version,
                had_pending,
                is_retry: false,
                checksums: None,
                reply,
            });
        }
        self.read_via_raftd(
            cred,
            (ino, offset),
            size,
            fill,
            page_version.is_some(),
            reply,
        );
    }

    /// Asks raftd for `want` bytes.  With `fill` it asks for more, and stores them for readahead.
    /// `may_be_mapped` says that they go into pages that a mapping may change.
    fn read_via_raftd(
        &self,
        cred: Cred,
        (ino, offset): (InodeNo, u64),
        want: u32,
        fill: Option<FillId>,
        may_be_mapped: bool,
        reply: DataReply,
    ) {
        let size = if fill.is_some() { READAHEAD_SIZE } else { want };
        let op = FsOp::Read { ino, offset, size };
        self.request(cred, op, move |ops, response| {
            if offset == 0 && response.result.is_ok() {
                ops.cache_small_file(ino, response.data, response.index);
            }
            if let Some(fill_id) = fill {
                let data = response.result.is_ok().then_some(response.data);
                ops.finish_readahead(ino, fill_id, offset, data.map(|d| (d, response.index)));
            }
            match response.result {
                Ok(FsRep::Data { version, .. }) => {
                    ops.note_read_version(ino, version);
                    if may_be_mapped {
                        ops.note_page_read(ino, offset, want, version);
                    }
                    reply(Ok(prefix(response.data, want)));
                }
                Ok(_) => unexpected_response(),
                Err(e) => reply(Err(errno(e))),
            }
        });
    }

    /// Stores readahead data, given with its log index.  Clears the cache if it is None or stale.
    fn finish_readahead(&self, ino: InodeNo, fill: FillId, at: u64, data: Option<(&[u8], u64)>) {
        let mut state = lock(&self.state);
        match data {
            Some((data, index)) if !state.changes.inode_changed_since(ino, index) => {
                state.inodes.fill_readahead(ino, fill, at, data);
            }
            _ => state.inodes.clear_cache(ino, Outdated::AttrsAndData),
        }
    }

    /// Serves a READ from the backing file, in a pool thread: reads whole blocks into `buf` and
    /// verifies their checksums.  Data that cannot be read or verified is requested from raftd.
    pub fn read_backing(&self, mut read: BackingRead, buf: &mut [u8]) {
        let lead = read.offset % BLOCK;
        let begin = read.offset - lead;
        let cached = &read.backing.checksums;
        let span = cached.plan_read(begin, buf.len());
        if read.checksums.is_none() && !cached.has(begin, buf.len()) {
            return self.fetch_checksums(read, span);
        }
        // Do not cache a large file twice, in the mount and in the backing file.  After a smaller
        // read, however, the next one may need the same pages.
        let uncached = read.buffered && read.size as usize == IO_MAX;
        let n = match read.backing.read(buf, begin, uncached) {
            Ok(n) => n,
            Err(e) => {
                // raftd can fetch the data from another node.
                let point = self.mount.point.display();
                common::log_warn!(
                    e,
                    "mount {point}: backing file unreadable: reading through raftd"
                );
                return self.fall_back_to_raftd(read);
            }
        };
        let mut data = buf.get(..n).unwrap_or(&[]);
        let (verdict, version) = match &read.checksums {
            Some(checksums) => {
                // Checksums fetched for this read come with a size that is newer than the READ.
                data = checksums.clamp(begin, data);
                (checksums.verify(begin, data, buf.len()), checksums.version)
            }
            None => cached.verify(begin, data, buf.len(), &span),
        };
        match verdict {
            Verdict::Valid => {}
            Verdict::Unknown if read.checksums.is_none() => {
                return self.fetch_checksums(read, span);
            }
            Verdict::Unknown | Verdict::Mismatch => return self.fall_back_to_raftd(read),
        }
        let data = data.get(lead as usize..).unwrap_or(&[]);
        // Anything beyond this was read only to verify the last block.
        let limit = read.fill.map_or(read.size, |_| READAHEAD_SIZE);
        let data = prefix(data, limit);
        // A reply with a larger size can precede both the invalidation and the data.
        if data.len() < limit as usize
            && read.offset + (data.len() as u64) < lock(&self.state).settled_size(read.ino)
        {
            return self.fall_back_to_raftd(read);
        }
        if let Some(fill_id) = read.fill {
            // There is no index.  If the inode has changed, its invalidation will discard the data.
            self.finish_readahead(read.ino, fill_id, read.offset, Some((data, u64::MAX)));
        }
        if version > 0 {
            self.note_read_version(read.ino, version);
        }
        if let Some(known) = read.page_version {
            self.note_page_read(read.ino, read.offset, read.size, version.max(known));
        }
        let wanted = prefix(data, read.size);
        if wanted.len() == read.size as usize {
            return (read.reply)(Ok(wanted));
        }
        // The kernel takes a short read for the end of the file.  If a pending mutation may have
        // extended the file, wait for it and retry once.
        let mut state = lock(&self.state);
        let ino = read.ino;
        let active = state.inodes.if_active(ino);
        if read.is_retry || !active.is_some_and(|a| read.had_pending || a.pending.has_any()) {
            drop(state);
            return (read.reply)(Ok(wanted));
        }
        read.is_retry = true;
        read.checksums = None;
        read.fill = None;
        let resume: Wake = Box::new(|ops| ops.queue_read(read));
        let waits = state.inodes.wait_pending(ino, None, resume);
        drop(state);
        self.run_or_expedite(ino, waits);
    }

    /// Passes a read that could not be verified to raftd, which can repair corrupt blocks.
    fn fall_back_to_raftd(&self, read: BackingRead) {
        let cred = read.cred;
        let at = (read.ino, read.offset);
        let may_be_mapped = read.page_version.is_some();
        self.read_via_raftd(cred, at, read.size, read.fill, may_be_mapped, read.reply);
    }

    /// Fetches and caches the checksums of the blocks in `span`, and queues `read` again; or else
    /// asks raftd for the data.
    fn fetch_checksums(&self, mut read: BackingRead, span: Range<u64>) {
        let block = span.start;
        let count = span.end - span.start;
        let changes = read.backing.checksums.changes();
        let op = FsOp::Checksums {
            ino: read.ino,
            file: read.backing.number,
            block,
            count: count as u32,
        };
        self.request(read.cred, op, move |ops, response| {
            let Ok(FsRep::Data { version, .. }) = response.result else {
                return ops.fall_back_to_raftd(read);
            };
            let mut sums = Checksums::new(block, count, decode(response.data));
            sums.version = version;
            read.backing.checksums.insert(&sums, changes);
            read.checksums = Some(sums);
            ops.queue_read(read);
        });
    }
}
