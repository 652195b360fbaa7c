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

//! Join tokens and warnings about the membership, for raftd and dfsctl(8).

use super::{CtlPeer, MemberRole, Role};
use crate::fs::NodeId;
use serde::{Deserialize, Serialize};

/// The beginnings of the alarms of a node that cannot catch up without more disk space.
pub const RESYNC_DISK_FULL: &str = "resync: disk full";
pub const LOG_DISK_FULL: &str = "log: no room for a segment: free disk space";
pub const APPLY_STOPPED: &str = "apply stopped at entry";

/// A join token that can still be used.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlToken {
    /// The beginning of the hash of its secret, in hexadecimal.
    pub id: String,
    /// Seconds since 1970, by the clock of the node that issued it.
    pub expires: i64,
    /// The removed node for whose successor it was created.
    pub replaces: Option<NodeId>,
    /// None if the token was created below cluster version 17.
    pub issuer: Option<NodeId>,
}

impl CtlPeer {
    /// Whether it votes, or will once the pending changes are complete.
    pub fn is_voter(&self) -> bool {
        match self.member {
            Some(role) => matches!(role, MemberRole::Voter | MemberRole::Witness),
            // A static member has no entry in the member table at first.
            None => matches!(self.role, Role::Leader | Role::Follower | Role::Candidate),
        }
    }
}

/// A warning if exactly two of `peers` are voters.
pub fn two_voters_warning(peers: &[CtlPeer]) -> Option<&'static str> {
    (peers.iter().filter(|peer| peer.is_voter()).count() == 2)
        .then_some("cluster: two voters survive no failure: add a third voter or a witness")
}
