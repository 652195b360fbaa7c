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

//! The records of dfsctl show requests.

use crate::fs::{InodeNo, NodeId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A request of a mount that is not answered yet.  It has no file name: that may be private.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlRequest {
    /// The mount point.
    pub mount: String,
    pub operation: String,
    /// As the mount shows it.  For an operation on a name, this is the directory.
    pub ino: InodeNo,
    /// None if fused has made the request for itself.
    pub uid: Option<u32>,
    pub wait: Wait,
    /// The time since the request arrived.
    pub millis: u64,
}

/// What a request waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Wait {
    /// This node has not caught up since its start.
    Recovery,
    Quorum,
    /// No leader is known.
    Election,
    /// Too many of this node's mutations are in flight.
    Window,
    Barrier,
    /// The recall of another node's write delegation, with that node if it is known.
    Delegation(Option<NodeId>),
    Lock,
    Commit,
    /// Committed entries are not in this node's log on disk yet.
    Flush,
    Apply,
    /// A copy of a corrupt block from a peer.
    Repair,
    /// A read of the local disk, or a disk so stalled that this node has lost its quorum.
    Disk,
}

impl Wait {
    /// The term for it, without the node.
    pub fn name(self) -> &'static str {
        match self {
            Wait::Recovery => "recovery",
            Wait::Quorum => "quorum",
            Wait::Election => "election",
            Wait::Window => "window",
            Wait::Barrier => "read barrier",
            Wait::Delegation(_) => "delegation",
            Wait::Lock => "lock",
            Wait::Commit => "commit",
            Wait::Flush => "log flush",
            Wait::Apply => "apply",
            Wait::Repair => "repair",
            Wait::Disk => "disk",
        }
    }

    /// The node that the request waits for, if that is a particular one.
    pub fn node(self) -> Option<NodeId> {
        match self {
            Wait::Delegation(holder) => holder,
            _ => None,
        }
    }
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())?;
        self.node().map_or(Ok(()), |id| write!(f, " of node {id}"))
    }
}
