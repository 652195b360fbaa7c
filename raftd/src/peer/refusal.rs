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

//! The reasons for which a handshake fails although something answers at the peer's address.

use common::fs::NodeId;
use std::ops::RangeInclusive;
use std::{fmt, io};

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Refusal {
    Versions {
        theirs: RangeInclusive<u16>,
        ours: RangeInclusive<u16>,
    },
    ClusterName,
    OtherNode {
        expected: NodeId,
        found: NodeId,
    },
    Secret,
    /// The peer says that this node was removed from the cluster.
    Removed,
    OwnStoreChanged,
    OwnClone,
    PeerStoreChanged,
    PeerClone,
    KeyChanged,
    KeyReplaced,
    LostState,
    Retired,
    /// The peer read this node's hello and hung up.  It gives a stranger no reason.
    Closed,
    /// The peer's kernel accepted the connection, but the handshake timed out.
    Silent,
}

impl Refusal {
    /// The refusal that `e` wraps, if any.
    pub fn of(e: &io::Error) -> Option<&Refusal> {
        e.get_ref()?.downcast_ref()
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Refusal::Versions { theirs, ours } => {
                let [theirs, ours] =
                    [theirs, ours].map(|v| format!("{} to {}", v.start(), v.end()));
                return write!(f, "handshake: peer has versions {theirs}, need {ours}");
            }
            Refusal::OtherNode { expected, found } => {
                return write!(f, "handshake: expected node {expected}, found node {found}");
            }
            Refusal::ClusterName => "handshake: cluster names differ",
            Refusal::Secret => "cluster secrets differ: use the same key file",
            Refusal::Removed => "this node was removed and is no member any more",
            Refusal::OwnStoreChanged => {
                "this node's data directory has changed: see dfsctl replace"
            }
            Refusal::OwnClone => "data directory: clone of a running node",
            Refusal::PeerStoreChanged => "its data directory has changed: see dfsctl replace",
            Refusal::PeerClone => "cloned: another node with its data directory is running",
            Refusal::KeyChanged => "its node key has changed",
            Refusal::KeyReplaced => "it uses a key that dfsctl rekey has replaced",
            Refusal::LostState => "it has lost its Raft log: waiting for it to rejoin",
            Refusal::Retired => "its data directory was retired",
            Refusal::Closed => "handshake: closed by the peer",
            Refusal::Silent => "handshake: timed out",
        })
    }
}

impl std::error::Error for Refusal {}

impl From<Refusal> for io::Error {
    /// Wraps `refusal` in an I/O error.  The kind matters: only `InvalidData` ends the search for
    /// the peer at other addresses, and is always logged.
    fn from(refusal: Refusal) -> io::Error {
        let kind = match refusal {
            Refusal::Closed => io::ErrorKind::UnexpectedEof,
            Refusal::Silent => io::ErrorKind::TimedOut,
            _ => io::ErrorKind::InvalidData,
        };
        io::Error::new(kind, refusal)
    }
}
