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

//! What a mount may cache of a reply.

use serde::{Deserialize, Serialize};
use std::time::Duration;

/// Until when, on the boot clock, a reply may be used from a cache.  No other mount gets the
/// acknowledgement of a change that makes it wrong before then.  Zero means not at all.
///
/// After `Claim::Gates`, a Recall can end that time early.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheGrant {
    /// For the names that the result has found or created.  With gates, and if the result is the
    /// attributes of a directory, for all names in that.
    pub names: Duration,
    /// For the mode, owner, group and ACL of the inodes in the result.
    pub access: Duration,
    /// Whether all else of those inodes, such as sizes, times, data and listings, is granted too.
    /// That lasts while there is a CacheLease, until a Recall.
    pub contents: bool,
}

impl CacheGrant {
    /// In `names`: the gate may stay open beyond the lease, because raftd can close it.
    pub const UNTIL_CLOSED: Duration = Duration::MAX;
}
