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

//! Read leases.  A follower that holds one needs no ReadIndex request (../read_index.rs), except
//! for the inodes that are being written (write_set.rs).
//!
//! ```text
//! follower                        leader
//!    --- ReadIndexWithLease --->
//!    <-- TimedReadLease --------    covers all inodes except the write set
//!    <-- RevokeReadLease -------    before a change to a covered inode is logged
//!    --- ReadLeaseRevoked ----->    now it can be logged
//! ```
//!
//! A follower keeps renewing its lease for some time after a read, so that even rare reads find
//! one.  A revocation costs the writer a round trip, and so suspends the grants to that follower.
//!
//! A follower's own operations, if they are self-contained (fs/footprint.rs), neither revoke its
//! lease nor enter its write set.  Nor do its renames and links of files revoke it.  While such
//! an operation is pending, the follower sends a ReadIndex request for reads that it may affect.
//!
//! A read lease counts from when the follower sent its request.  It ends at most `OVERHANG` after
//! the leader lease, and a new leader assumes for as long that the followers have one.  A leader
//! revokes all read leases before it transfers leadership.
//!
//! A node shares its lease with its mounts (mount/read_lease.rs), and for that purpose the leader
//! also grants one to itself, which ends within the leader lease.  Each share has a pipe.  Closing
//! that revokes the share at once, with no need to wait for fused.

mod granted;
mod held;

pub use super::write_set::{LogProgress, WriteSet};
pub use granted::GrantedLeases;
pub use held::{HeldLease, SharedLease};

use super::config::{LEASE, OVERHANG};
use std::time::Duration;

/// The length of a lease without distance.  A failed holder delays a change for that long.
pub const LENGTH: Duration = common::msg::READ_LEASE;
pub const LENGTH_MAX: Duration = LEASE.saturating_add(OVERHANG);
