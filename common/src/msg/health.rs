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

//! The conditions of a mount that fused reports for dfsctl health.

use crate::fs::InodeNo;
use serde::{Deserialize, Serialize};

/// The most fenced holders that a mount reports.
pub const FENCED_MAX: usize = 8;
/// The most locks on directories that a mount reports.
pub const DIR_LOCKS_MAX: usize = 1024;

/// A process that has lost its lock on `ino`, and whose descriptor is still open.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct FencedHolder {
    /// 0 if the process is not known, or has exited.
    pub pid: u32,
    pub ino: InodeNo,
    /// Set if the processes that have the descriptor cannot be found, so that all are fenced that
    /// this user has started since it was opened.  0 stands for all users.
    pub user: Option<u32>,
}

/// A sign that OpenBSD's kernel has a directory of the mount locked for good.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Hang {
    /// The lookup process has been opening one directory for longer than any request may take.
    LookupProcess,
    /// The kernel has followed ".." to a vnode that it had reclaimed.
    LockedVnode,
}

/// An unfinished read of a backing file by fused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskRead {
    pub number: u64,
    pub ino: InodeNo,
    pub uid: u32,
}
