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

//! This node's session, and what it holds in the cluster.
//!
//! Each run of raftd opens one session in the log (fs/session.rs).  Its file locks and its write
//! delegation rest on leases, so that the other nodes can go on if this one dies.
//!
//! ```text
//! lease, keepalive  the holder's side of the leases, and the task that renews them
//! renewals          from when each renewal counts, on both sides
//! expiry            the leader's side: takes away what an unresponsive node holds
//! locks             this node's lock requests
//! commands          keeps the lock of a command until that has ended
//! delegation        acquires, returns and recalls write delegations
//! staleness         how old the local state may be, for `dirty` mounts
//! ```

pub mod commands;
pub mod delegation;
pub mod expiry;
pub mod keepalive;
pub mod lease;
pub mod locks;
mod renewals;
pub mod staleness;
