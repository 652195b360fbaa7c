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

//! Operations on open files.  Each inode has its own history, which continues after it is unlinked.

use super::DFSCTL_TIMEOUT;
use super::caller::{Caller, attr_of, setattr};
use super::history::now;
use crate::check::Moment;
use crate::check::file::{File, FileOp, Run};
use crate::client::{Client, Error, Result};
use crate::host::WRITE_MAX;
use crate::random::{below, chance, pick, range};
use crate::report::count;
use crate::{coverage, ctl, digests};
use common::ctl::{CtlRep, CtlReq};
use common::fs::{Attr, BLOCK, FsError, INLINE_MAX, IO_MAX, InodeNo, KillPriv};
use common::mask::ByteMask;
use common::msg::{ChannelKind, FsOp, FsRep, LookedUp};
use common::timing::READ_LEASE_MAX;
use raftd::fs::op::MASKED_SINCE;
use std::cell::Cell;
use std::fmt::Debug;
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;

const EXTENT: u64 = 1 << 20;

/// An open file, which pins its inode.
pub struct Handle {
    pub client: Arc<Client>,
    pub ino: InodeNo,
    opened: Moment,
    /// The size at the last stat, which an append passes as its expected offset.
    size: Cell<u64>,
}

impl Handle {
    pub fn new(client: &Arc<Client>, ino: InodeNo, opened: Moment) -> Handle {
        let client = client.clone();
        Handle {
            client,
            ino,
            opened,
            size: Cell::new(0),
        }
    }
}

impl Drop for Handle {
    fn drop(&mut self) {
        self.client.release(self.ino);
    }
}

/// The name of a file's history.
pub fn object(ino: InodeNo) -> String {
    format!("inode {ino}")
}

/// The request and the bytes of a write.
pub fn write(ino: InodeNo, run: Run, offset: u64, append: bool, sync: bool) -> (FsOp, Vec<u8>) {
    let op = FsOp::Write {
        ino,
        offset,
        len: run.len as u32,
        append,
        kill_priv: KillPriv::No,
        sync,
        mask: None,
    };
    (op, vec![run.byte; run.len as usize])
}

/// The request and the bytes of a writeback that has changed only `parts` of its run.  The other
/// bytes have the same value, so that a read notices if they are stored.
pub fn masked_write(ino: InodeNo, run: Run, offset: u64, parts: &[Range<u64>]) -> (FsOp, Vec<u8>) {
    let (mut op, data) = write(ino, run, offset, false, true);
    if let FsOp::Write { mask, .. } = &mut op {
        let mask = mask.insert(ByteMask::new(data.len()));
        for part in parts {
            mask.set_in_file(0, part.clone(), true);
        }
    }
    (op, data)
}

/// Whether the file's node has rejoined the cluster, or was presumed dead, while the file was open.
/// If the node does not tell its ID, any eviction counts.
fn has_lost_session(file: &Handle) -> bool {
    if coverage::has_rejoined_since(file.client.host.index, file.opened.time) {
        return true;
    }
    let replies = ctl::request(&file.client.host, CtlReq::ShowSummary, DFSCTL_TIMEOUT);
    let evicted = coverage::evicted_since(file.opened.time.saturating_sub(READ_LEASE_MAX));
    match replies.unwrap_or_default().first() {
        Some(CtlRep::Summary(summary)) => evicted.contains(&summary.node),
        _ => !evicted.is_empty(),
    }
}

impl Caller<'_> {
    pub fn open(&self, ino: InodeNo) -> Result<Handle> {
        let start = now();
        let write = false;
        let looked_up = LookedUp::Unpinned;
        self.call(FsOp::Open {
            ino,
            write,
            looked_up,
        })?;
        Ok(Handle::new(&self.client, ino, start))
    }

    /// The attributes after a read barrier.  Unless the mount is `strict`, that takes an open.
    pub fn current_attr(&self, ino: InodeNo) -> Result<Attr> {
        if let Some(attr) = self.client.open_cached(ino) {
            count("op: open under a read lease");
            return Ok(attr);
        }
        let write = false;
        let looked_up = LookedUp::Unpinned;
        let reply = if self.client.conf.strict {
            self.call(FsOp::Getattr { ino })
        } else {
            self.call(FsOp::Open {
                ino,
                write,
                looked_up,
            })
            .inspect(|_| self.client.release(ino))
        };
        reply.map(attr_of)
    }

    /// Checks the error of an operation on an open file, which must not have been freed.
    fn file_error(&self, file: &Handle, error: Error, op: &impl Debug) -> Error {
        match self.classify(error, op) {
            Error::Fs(FsError::Stale) if self.is_ahead || self.client.is_unmounted() => {}
            Error::Fs(FsError::Stale) => {
                if !has_lost_session(file) {
                    let name = &self.client.name;
                    let ino = file.ino;
                    let since = file.opened;
                    fail!("open file freed: {name}: inode {ino}: open since {since}: {op:?}");
                }
                count("client: open file freed with its session");
            }
            // A truncation gives up if snapshots keep interrupting it.
            Error::Fs(FsError::Busy) => {}
            Error::Fs(e) => self.unexpected(e, op),
            error => return error,
        }
        Error::NotExecuted
    }

    pub fn stat(&mut self, file: &Handle) -> Result<Attr> {
        let start = now();
        let attr = self.current_attr(file.ino);
        let attr = attr.map_err(|e| self.file_error(file, e, &"stat"))?;
        let event = self.event(start, true, FileOp::Size(attr.size));
        self.history.files.push(object(file.ino), event);
        file.size.set(attr.size);
        Ok(attr)
    }

    /// Reads up to the end of the file, without a read barrier.
    pub fn read_data(&self, ino: InodeNo) -> Result<File> {
        let mut bytes = Vec::new();
        loop {
            let offset = bytes.len() as u64;
            let size = IO_MAX as u32;
            let (_, data) = self.call_for_data(FsOp::Read { ino, offset, size })?;
            bytes.extend(&data);
            if data.len() < IO_MAX {
                return Ok(File::from_bytes(&bytes));
            }
        }
    }

    /// Reads the entire file.  A read during a write may be torn, so, as in dfsctl get, the data
    /// count only if the file version is the same before and after.
    pub fn read(&mut self, file: &Handle) -> Result {
        let start = now();
        let ino = file.ino;
        let before = self.stat(file)?;
        let check = |e| self.file_error(file, e, &"read");
        let data = self.read_data(ino).map_err(check)?;
        let after = attr_of(self.call(FsOp::Getattr { ino }).map_err(check)?);
        if after.data_version == before.data_version {
            count(match after.nlink {
                0 => "op: read of an unlinked file",
                _ => "op: read",
            });
            let event = self.event(start, true, FileOp::Read(data));
            self.history.files.push(object(ino), event);
        }
        Ok(())
    }

    /// Sends changes without waiting between them, then `flush`, and waits for all replies.
    pub fn change(&mut self, file: &Handle, ops: Vec<FileOp>, flush: Option<FsOp>) -> Result {
        let client = self.client.clone();
        let ino = file.ino;
        let channel = *pick(&[ChannelKind::Control, ChannelKind::Bulk]);
        let sync = flush.is_none() && !self.is_ahead;
        let sent = Vec::from_iter(ops.into_iter().map(|op| {
            let (counter, (request, data)) = match op {
                FileOp::Write(run, at) => ("op: write", write(ino, run, at, false, sync)),
                FileOp::Masked(run, at, ref parts) => {
                    ("op: masked write", masked_write(ino, run, at, parts))
                }
                FileOp::Append(run, _) => {
                    ("op: append", write(ino, run, file.size.get(), true, sync))
                }
                FileOp::Truncate(size) => ("op: truncate", (setattr(ino, Some(size)), Vec::new())),
                _ => unreachable!("{op:?} is no change"),
            };
            let op = match op {
                FileOp::Masked(run, at, _) if self.has_old_version() => FileOp::Write(run, at),
                op => op,
            };
            (counter, op, now(), client.send(request, data, channel))
        }));
        let flush = flush.map(|op| client.start(op));
        let mut previous = None;
        let mut result = Ok(());
        for (counter, mut op, start, pending) in sent {
            let reply = client
                .wait(pending)
                .map_err(|e| self.file_error(file, self.classify_change(e, &op), &op));
            if let (FileOp::Append(_, at), Ok((FsRep::Written { offset, .. }, _))) =
                (&mut op, &reply)
            {
                *at = Some(*offset);
            }
            if reply != Err(Error::NotExecuted) {
                let mut event = self.event(start, reply.is_ok(), op);
                event.after = event.end.and_then(|_| previous.replace(start));
                self.history.files.push(object(ino), event);
            }
            result = result.and(reply.map(|_| count(counter)));
        }
        if let Some(pending) = flush {
            client
                .wait(pending)
                .map_err(|e| self.file_error(file, e, &"fsync"))?;
            count("op: fsync or close");
        }
        result
    }

    /// Draws the data of a write, which differ from those of the recent ones.
    pub fn draw_run(&self) -> Run {
        let len = if chance(self.workload.mix.large) {
            *pick(&[
                BLOCK,
                2 * BLOCK,
                range(INLINE_MAX as u64..=WRITE_MAX as u64 - 1),
            ])
        } else {
            range(1..=400)
        };
        let byte = (self.workload.unique() % 255 + 1) as u8;
        Run { byte, len }
    }

    fn draw_offset(&self) -> u64 {
        if !chance(self.workload.mix.large) {
            *pick(&[0, below(INLINE_MAX as u64)])
        } else if self.workload.mix.sparse && chance(0.1) {
            EXTENT - below(2 * BLOCK)
        } else {
            *pick(&[below(5) * BLOCK, below(5 * BLOCK)])
        }
    }

    fn has_old_version(&self) -> bool {
        self.workload.has_old_version.load(Ordering::Relaxed)
    }

    /// Draws a masked write, or a plain one if the cluster version may rise before raftd gets it.
    fn draw_writeback(&self) -> FileOp {
        let run = self.draw_run();
        let offset = self.draw_offset();
        let version = digests::store(self.client.host.index).cluster_version();
        if version < MASKED_SINCE && !self.has_old_version() {
            return FileOp::Write(run, offset);
        }
        let mut ends = Vec::from_iter((0..2 * range(1..=3)).map(|_| range(0..=run.len)));
        ends.sort_unstable();
        let parts = ends.chunks(2).map(|ends| ends[0]..ends[1]);
        FileOp::Masked(run, offset, parts.collect())
    }

    /// Makes a random change to the file's data.
    pub fn change_data(&mut self, file: &Handle) -> Result {
        let ino = file.ino;
        if self.workload.history().files.is_saturated(&object(ino)) {
            return self.read(file);
        }
        let write = || FileOp::Write(self.draw_run(), self.draw_offset());
        // An fsync would take the error by which the mount reports a loss to filling.rs.
        let flush = if self.client.conf.ahead || chance(0.5) {
            FsOp::Close { ino }
        } else {
            FsOp::Fsync { ino }
        };
        let (ops, flush) = match below(11) {
            0 => (vec![FileOp::Truncate(self.draw_offset())], None),
            1 => (vec![write()], None),
            2 => (vec![write()], Some(flush)),
            3 => (vec![write(), write()], Some(flush)),
            // Large writes at the end of the file can bypass the log.
            4 | 5 => {
                let end = self.stat(file)?.size;
                let run = self.draw_run();
                let second = FileOp::Write(self.draw_run(), end + run.len);
                if chance(0.5) {
                    (vec![FileOp::Write(run, end), second], Some(flush))
                } else {
                    (vec![FileOp::Append(run, None)], None)
                }
            }
            6 | 7 => (vec![self.draw_writeback()], None),
            8 => (vec![write(), self.draw_writeback(), write()], Some(flush)),
            _ => (vec![FileOp::Append(self.draw_run(), None)], None),
        };
        self.change(file, ops, flush)
    }
}
