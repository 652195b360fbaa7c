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

//! Cache leases.  A name or permission is used from a cache only while such a lease guarantees that
//! no acknowledged change has made it wrong.  fused's overview explains why that suffices.
//!
//! ```text
//! kernel          node                         leader
//!                   --- RequestCacheLease --->
//!                   <-- CacheLease ----------    except what other nodes are changing
//!    <-- TTL ------                              within the lease, and recorded
//!                   <-- NarrowCacheLease ----    before a change to anything else is logged
//!                   --- CacheLeaseNarrowed -->   once the TTLs for that have run out
//! ```
//!
//! A TTL is never taken back, so a change waits for no kernel and no fused.  An invalidation would
//! need the lock of a directory, and Linux can apply an earlier reply after it.
//!
//! Unlike a read lease (../read_lease/), a cache lease says nothing about data, sizes, times or
//! missing names.  Writes and creates therefore leave it in force.
//! It is renewed only while it is in use.  Without one, a kernel gets no TTL, and each of its
//! requests for a name or permission needs a read barrier or a read lease.

mod granted;
mod held;
mod proposed;

pub use granted::{delegated_to_others, GrantedCacheLeases};
pub use held::{HeldCacheLease, LocalChange};
pub use proposed::Proposed;
