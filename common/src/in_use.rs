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

//! Directories that are in use.  Without -f, dfsctl changes no path at, above or below one.

use crate::fs::{InodeNo, NodeId};
use serde::{Deserialize, Serialize};

/// The most entries in one reply.
pub const IN_USE_MAX: usize = 1024;

/// A directory in use that is at, above or below one of the paths of `FsOp::InUse`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct InUse {
    /// The number of that path, counted from 0.
    pub path: u32,
    /// None if it does not exist yet, and its user will start as soon as it does.
    pub dir: Option<InodeNo>,
    pub user: User,
}

/// What uses a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum User {
    /// The command of the dfsctl lock that has the process ID `pid` on `node`.
    Lock { node: NodeId, pid: u32, fence: u64 },
    /// A service that is not stopped, or whose holder has yet to finish stopping it.
    Service {
        name: String,
        holder: Option<NodeId>,
    },
}
