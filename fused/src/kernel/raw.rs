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

//! FUSE messages that fused encodes itself, because fuser cannot or would hide their errors.  Each
//! is one write to the device, in native byte order.  A notification is:
//!
//! | offset | size | field                                                             |
//! | ------ | ---- | ----------------------------------------------------------------- |
//! |      0 |    4 | length of the message                                             |
//! |      4 |    4 | code: 2 INVAL_INODE, 3 INVAL_ENTRY, 4 STORE, 7 RESEND, 9 PRUNE    |
//! |      8 |    8 |                                                                 0 |
//! |     16 |    8 | 2, 4: inode; 3: parent; 9: number of inodes (4 bytes)             |
//! |     24 |    8 | 2, 4: offset (2: -1 for attributes only); 3: name length, flags   |
//! |     32 |    8 | 2, 4: length (2: 0 for all)                                       |
//! |     32 |    . | 3: name, NUL; 9: the inodes, 8 bytes each                         |
//! |     40 |    . | 4: data                                                           |
//!
//! The reply to LOOKUP is a header (length, 0, request ID) and:
//!
//! | offset | size | field                                                         |
//! | ------ | ---- | ------------------------------------------------------------- |
//! |      0 |    8 | inode whose lookup count is raised                            |
//! |      8 |    8 | generation                                                    |
//! |     16 |   24 | TTL of the name and of the attributes: seconds, nanoseconds   |
//! |     40 |   48 | inode, size, blocks, atime, mtime, ctime                      |
//! |     88 |   40 | their nanoseconds, mode, nlink, uid, gid, rdev, block size, 0 |

use super::convert::generation;
use crate::ops::Ops;
use common::fs::{Attr, BLOCK, InodeNo};
use std::fs::File;
use std::io::{self, IoSlice, Write as _};
use std::ops::Range;
use std::sync::atomic::Ordering;

/// The smallest READDIR buffer of any kernel.
const READDIR_MIN: usize = 4096;
/// The buffer size of readdir(3).
const READDIR_SIZE: u32 = 32768;
const NOTIFY_INVAL_INODE: i32 = 2;
const NOTIFY_INVAL_ENTRY: i32 = 3;
const NOTIFY_STORE: i32 = 4;
const NOTIFY_RESEND: i32 = 7;
const NOTIFY_PRUNE: i32 = 9;
const EXPIRE_ONLY: u32 = 1;
const OUT_HEADER: usize = 16;

/// Ends a directory stream without letting the kernel cache the listing as complete, which an empty
/// reply would do.  A reply that is too short for one entry ends only this stream.  This
/// bypasses fuser's `reply`, and works only on Linux.
pub(super) fn send_partial_end<R>(reply: R, raw: &File, unique: u64) {
    // This fails only after the unmount.
    let _ = send(raw, 0, unique, &[0; 8]);
    // fuser tracks a request until its own reply is sent or dropped.  The kernel rejects that
    // second reply, because it never reuses a request ID.
    drop(reply);
}

fn put_u64(out: &mut Vec<u8>, values: &[u64]) {
    values.iter().for_each(|v| out.extend(v.to_ne_bytes()));
}

fn put_u32(out: &mut Vec<u8>, values: &[u32]) {
    values.iter().for_each(|v| out.extend(v.to_ne_bytes()));
}

/// Appends bytes 40 to 128 of the reply to LOOKUP.  They also end the reply to GETATTR.
pub(super) fn put_attr(out: &mut Vec<u8>, a: &Attr) {
    put_u64(out, &[a.ino.0, a.size, a.blocks]);
    put_u64(out, &[a.atime, a.mtime, a.ctime].map(|t| t.sec as u64));
    put_u32(out, &[a.atime, a.mtime, a.ctime].map(|t| t.nsec));
    put_u32(out, &[a.mode, a.nlink, a.uid, a.gid, a.rdev]);
    put_u32(out, &[BLOCK as u32, 0]);
}

/// Appends the reply to LOOKUP, without TTLs.
pub(super) fn put_entry_out(out: &mut Vec<u8>, attr: &Attr) {
    put_u64(out, &[attr.ino.0, generation(attr).0]);
    out.extend([0; 24]);
    put_attr(out, attr);
}

/// Whether this thread may send invalidations (invariant 6 in main.rs).
fn is_notifier() -> bool {
    matches!(std::thread::current().name(), Some("inodes" | "entries"))
}

/// Writes a header and `body`.  The device requires a single system call.
fn send(mut raw: &File, code: i32, unique: u64, body: &[u8]) -> io::Result<()> {
    let mut header = [0; OUT_HEADER];
    header[..4].copy_from_slice(&((OUT_HEADER + body.len()) as u32).to_ne_bytes());
    header[4..8].copy_from_slice(&code.to_ne_bytes());
    header[8..].copy_from_slice(&unique.to_ne_bytes());
    let message = [IoSlice::new(&header), IoSlice::new(body)];
    raw.write_vectored(&message).map(drop)
}

/// Invalidates the attributes of `ino` and the pages in `data`.  A length of 0 means all.
pub(super) fn inval_inode(raw: &File, ino: InodeNo, data: Option<Range<u64>>) -> io::Result<()> {
    debug_assert!(is_notifier());
    let signed = |bytes| i64::try_from(bytes).unwrap_or(0);
    let (offset, len) = data.map_or((-1, 0), |it| (signed(it.start), signed(it.end - it.start)));
    let mut body = Vec::with_capacity(24);
    put_u64(&mut body, &[ino.0, offset as u64, len as u64]);
    send(raw, NOTIFY_INVAL_INODE, 0, &body)
}

/// Raises the kernel's size of the file to at least `size`, by storing its last byte in the cache.
pub(super) fn store_last_byte(raw: &File, ino: InodeNo, size: u64, last: u8) -> io::Result<()> {
    let Some(at) = size.checked_sub(1) else {
        return Ok(());
    };
    let mut body = Vec::with_capacity(25);
    put_u64(&mut body, &[ino.0, at]);
    put_u32(&mut body, &[1, 0]);
    body.push(last);
    send(raw, NOTIFY_STORE, 0, &body)?;
    // Drop that page again: the byte may have changed meanwhile.
    inval_inode(raw, ino, Some(at..u64::MAX))
}

/// Drops a dentry, and detaches the file systems that are mounted at or below it.
pub(super) fn inval_entry(raw: &File, parent: InodeNo, name: &[u8]) -> io::Result<()> {
    notify_name(raw, parent, name, 0)
}

/// Makes the kernel look a name up at its next use.  Before Linux 6.2 this would drop it instead.
pub(super) fn expire_entry(raw: &File, parent: InodeNo, name: &[u8]) -> io::Result<()> {
    notify_name(raw, parent, name, EXPIRE_ONLY)
}

/// Sends FUSE_NOTIFY_INVAL_ENTRY for `name` in `parent`.  `flags` is 0 or `EXPIRE_ONLY`.
fn notify_name(raw: &File, parent: InodeNo, name: &[u8], flags: u32) -> io::Result<()> {
    debug_assert!(is_notifier());
    let mut body = Vec::with_capacity(16 + name.len() + 1);
    put_u64(&mut body, &[parent.0]);
    put_u32(&mut body, &[name.len() as u32, flags]);
    body.extend_from_slice(name);
    body.push(0);
    send(raw, NOTIFY_INVAL_ENTRY, 0, &body)
}

/// Asks the kernel to send all requests again that were read and not answered.
pub(super) fn resend(raw: &File) -> io::Result<()> {
    send(raw, NOTIFY_RESEND, 0, &[])
}

/// Asks the kernel to evict those of `inodes` that no program uses.
pub(super) fn prune(raw: &File, inodes: &[InodeNo]) -> io::Result<()> {
    let mut body = Vec::with_capacity(16 + 8 * inodes.len());
    put_u32(&mut body, &[inodes.len() as u32, 0]);
    put_u64(&mut body, &[0]);
    inodes.iter().for_each(|ino| put_u64(&mut body, &[ino.0]));
    send(raw, NOTIFY_PRUNE, 0, &body)
}

/// How many bytes of entries to request from raftd: the size of the kernel's buffer, since entries
/// that do not fit are read again.  Linux 6.16 enlarged it from one page.
pub(super) fn readdir_size(ops: &Ops) -> u32 {
    if ops.has_large_readdir.load(Ordering::Relaxed) {
        READDIR_SIZE
    } else {
        READDIR_MIN as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entry_layout() {
        let attr = Attr {
            ino: InodeNo(7),
            size: 1234,
            ..Attr::default()
        };
        let mut out = Vec::new();
        put_entry_out(&mut out, &attr);
        assert_eq!(out.len(), 128);
        let u64_at = |at: usize| u64::from_ne_bytes(out[at..at + 8].try_into().unwrap());
        assert_eq!([0, 16, 24, 32, 40, 48].map(u64_at), [7, 0, 0, 0, 7, 1234]);
    }
}
