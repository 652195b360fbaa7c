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
//!    <-- TTL ------
//!                   <-- NarrowCacheLease ----    before a change to anything else is logged
//!    <-- recall ---
//!                   --- CacheLeaseNarrowed -->   once no kernel uses that
//! ```
//!
//! A mount with gates gets long TTLs, which are recalled (mount/gates.rs).  Any other gets short
//! ones within the lease, and a change waits until they have run out.
//!
//! Unlike a read lease (../read_lease/), a cache lease says nothing about data, sizes, times or
//! missing names.  Writes and creates therefore leave it in force.
//! It is renewed only while it is in use.  Without one, a kernel gets no TTL, and each of its
//! requests for a name or permission needs a read barrier or a read lease.

mod granted;
mod held;
mod proposed;

pub use granted::{delegated_to_others, GrantedCacheLeases};
pub use held::{now, HeldCacheLease, Holder, LocalChange, Release, RENEW_AT};
pub use proposed::Proposed;
