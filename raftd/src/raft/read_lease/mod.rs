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

//! Read leases.  The leader logs no change to what a node's lease covers, so that node reads without
//! a ReadIndex request (../read_index.rs), and lets its mounts cache.
//!
//! ```text
//! mount           node                     leader
//!                   --- RequestLease --->
//!                   <-- Lease -----------    covers all but what is being changed
//!    <-- grant ----
//!                   <-- NarrowLease -----    before a change to anything else is logged
//!    <-- recall ---
//!                   --- LeaseNarrowed -->    once no mount uses that
//! ```
//!
//! | Part     | Covers                         | Except       | A mount gets                         |
//! | -------- | ------------------------------ | ------------ | ------------------------------------ |
//! | contents | all that can be read of inodes | write_set.rs | grants, and a share (held/shares.rs) |
//! | cache    | existing names and permissions | periods.rs   | grants (held/caches.rs)              |
//!
//! Both parts end together.  Writes and creates leave the cache part in force, so a path stays
//! cached while the files on it change.
//!
//! A node's own changes do not narrow its cache part: it recalls them from its mounts itself.  Nor
//! do they narrow its contents part if they are self-contained (fs/footprint.rs), renames or links.
//! While those are pending, the node sends a ReadIndex request for reads that they may affect.
//!
//! A lease counts from when the node sent its request, and ends at most `OVERHANG` after the leader
//! lease.  A new leader assumes for as long that every node has one.  A leader narrows all leases to
//! nothing before it transfers leadership.

mod granted;
mod held;
mod periods;
mod proposed;
mod write_set;

pub use granted::{Cause, GrantedLeases};
pub use held::{HeldLease, Holder, LocalChange, RENEW_AT, Release, SharedLease, now};
pub use periods::delegated_to_others;
pub use proposed::Proposed;
pub use write_set::{LogProgress, WriteSet};
