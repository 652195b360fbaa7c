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

//! Several operations in one log entry: `Op::Batch` for those that were acknowledged under a write
//! delegation, and `Op::Group` for ordinary ones.
//!
//! The items of both are concatenated, each in postcard:
//!
//! ```text
//!  time     Time   when the operation was acknowledged; 0 in a group
//!  payload  u32    length of its part of the entry's payload
//!  op       Op
//! ```
//!
//! The first item has the sequence number of the entry's origin, and the rest follow consecutively.
//! The session of a batch already knows the results, so no reply is stored for its items.
//!
//! Item N of a group, counted from 0, has the entry's time plus N nanoseconds: a reader can see the
//! state between two items, and tells states apart by their ctime.

use super::op::{Command, Op, WriteAt};
use super::payload::Payload;
use bytes::Bytes;
use common::encoding::EncodeError;
use common::fs::{FILE_MAX, InodeNo, Time};
use common::lock::LockRange;
use std::io;

/// Maximum number of operations in a group; apply ignores the rest.
pub const GROUP_MAX: u32 = 256;

/// One operation of a log entry and, if it was already acknowledged, the `since` of its delegation.
pub type Step = (Command, Option<u64>);

type BatchItem = (Time, u32, Op);

/// Encodes one operation as an item of a batch.
pub fn item(cmd: &Command) -> Result<Vec<u8>, EncodeError> {
    postcard::to_vec(&(cmd.time, cmd.payload.len, &cmd.op))
}

/// The parts of a group, in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// Any number of changes that are complete after one entry, and do not use its log index.
    Changes,
    /// At most one unlock and one lock: the entry's index becomes a fencing number or a ticket.
    Unlock,
    Lock,
}

/// The part of a group in which `op` may appear; None if it cannot be in a group.
fn part(op: &Op) -> Option<Part> {
    match op {
        Op::Write { .. } => Some(Part::Changes),
        Op::Setattr { set, .. } if set.size.is_none() => Some(Part::Changes),
        Op::Unlock { .. } => Some(Part::Unlock),
        // A group does not revoke its proposer's read lease, which this lock must do.
        Op::Lock { request, .. } | Op::UserLock { request, .. }
            if request.range != LockRange::EXEC =>
        {
            Some(Part::Lock)
        }
        _ => None,
    }
}

/// Whether `next` may directly follow `op` in a group.  A group has any number of writes and
/// attribute changes, then at most one unlock, then at most one lock.
pub fn may_follow(op: &Op, next: &Op) -> bool {
    let parts = part(op).zip(part(next));
    parts.is_some_and(|(part, next)| part == Part::Changes || part < next)
}

/// Keeps the leading operations of a group that may be in a group, and in this order.
fn valid_prefix(mut commands: Vec<Command>) -> Vec<Command> {
    let run = commands.chunk_by(|a, b| may_follow(&a.op, &b.op)).next();
    let run = run.filter(|run| run.iter().all(|cmd| part(&cmd.op).is_some()));
    commands.truncate(run.map_or(0, <[Command]>::len));
    commands
}

/// Encodes operations as one `Op::Group`.  Each comes with the length of its payload.
pub fn group<'o>(ops: impl IntoIterator<Item = (&'o Op, u32)>) -> Result<Op, EncodeError> {
    let append =
        |items, (op, len)| postcard::serialize_with_flavor(&(Time::default(), len, op), items);
    let items = ops.into_iter().try_fold(Vec::new(), append)?;
    Ok(Op::Group { items })
}

fn nanos_after(time: Time, nanos: u32) -> Time {
    const SECOND: u32 = 1_000_000_000;
    let nsec = time.nsec.saturating_add(nanos);
    Time {
        sec: time.sec.saturating_add(i64::from(nsec / SECOND)),
        nsec: nsec % SECOND,
    }
}

/// Decodes the items of a batch or group, up to the first undecodable one.  The session sends the
/// rest again.
fn items(op: &Op) -> impl Iterator<Item = BatchItem> + '_ {
    let (mut bytes, max) = match op {
        Op::Batch { items, .. } => (&items[..], usize::MAX),
        Op::Group { items } => (&items[..], GROUP_MAX as usize),
        _ => (&[][..], 0),
    };
    let next = move || {
        let (item, rest) = postcard::take_from_bytes(bytes).ok()?;
        bytes = rest;
        Some(item)
    };
    std::iter::from_fn(next).take(max)
}

/// Decodes the operation inside `Op::Speculative`.  An undecodable one becomes `Nop`; the proposer
/// then sees a result other than the one it predicted.
fn decode_op(op: &[u8]) -> Op {
    postcard::from_bytes(op).unwrap_or(Op::Nop)
}

impl Command {
    /// Splits a log entry into its operations.  Fails if the payload is unreadable.
    pub fn steps(self) -> io::Result<Vec<Step>> {
        match &self.op {
            Op::Speculative {
                delegation,
                time,
                op,
            } => {
                let delegation = *delegation;
                let time = *time;
                let op = decode_op(op);
                Ok(vec![(Command { time, op, ..self }, Some(delegation))])
            }
            Op::Batch { delegation, .. } => {
                let step = |mut cmd: Command| {
                    // The proposer has predicted the result.
                    cmd.origin.iter_mut().for_each(|o| o.acked = o.seq);
                    (cmd, Some(*delegation))
                };
                Ok(split(&self)?.into_iter().map(step).collect())
            }
            Op::Group { .. } => {
                let valid = valid_prefix(split(&self)?);
                let step = |(i, cmd)| {
                    let time = nanos_after(self.time, i);
                    (Command { time, ..cmd }, None)
                };
                Ok((0..).zip(valid).map(step).collect())
            }
            _ => Ok(vec![(self, None)]),
        }
    }

    /// The file and offset to which the entire payload will probably go, so that it can be stored
    /// there instead of in the log.  None unless it belongs to a single write with a known offset
    /// and no mask.
    pub fn target(&self) -> Option<(InodeNo, u64)> {
        let op = match &self.op {
            op @ (Op::Batch { .. } | Op::Group { .. }) => {
                &items(op).find(|item| item.1 == self.payload.len)?.2
            }
            op => op,
        };
        let Op::Write { ino, ref at, .. } = *op else {
            return None;
        };
        match *at {
            WriteAt::Offset(at) | WriteAt::EndAt(at) => (at < FILE_MAX).then_some((ino, at)),
            WriteAt::End | WriteAt::Masked(..) => None,
        }
    }
}

/// The operations of an entry: the contents of a batch or group, or else `op` itself.
pub fn ops(op: &Op) -> Vec<Op> {
    match op {
        Op::Speculative { op, .. } => vec![decode_op(op)],
        Op::Batch { .. } | Op::Group { .. } => items(op).map(|(_, _, op)| op).collect(),
        op => vec![op.clone()],
    }
}

/// Turns the items of `entry` into commands, each with its sequence number and part of the payload.
fn split(entry: &Command) -> io::Result<Vec<Command>> {
    let origin = entry.origin;
    let payload = &entry.payload;
    let mut bytes: Option<Bytes> = None;
    let step = |(i, (time, len, op)): (u64, BatchItem)| {
        let payload = match len {
            0 => Payload::none(),
            // The item has the entire payload, which therefore need not be read.
            _ if len == payload.len => payload.clone(),
            _ => {
                let left = match &mut bytes {
                    Some(left) => left,
                    None => bytes.insert(payload.bytes()?),
                };
                Payload::new(left.split_to(left.len().min(len as usize)))
            }
        };
        let origin = origin.map(|mut origin| {
            origin.seq = origin.seq.saturating_add(i);
            origin
        });
        Ok(Command {
            origin,
            time,
            op,
            payload,
        })
    };
    (0..).zip(items(&entry.op)).map(step).collect()
}
