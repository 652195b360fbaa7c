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

//! Detects and repairs damage to this node's copy of the file system.
//!
//! A corrupt block is fetched from a peer.  Corrupt or diverged metadata, and a log that ends
//! before the entries the leader still has, are repaired by a resync (snapshot transfer).
//!
//! | Module | Job |
//! | --- | --- |
//! | `resync`, `resync_data` | when to resync, and the transfer of metadata; then of file data |
//! | `source`, `fetch` | serves snapshots and blocks to peers; requests them |
//! | `blocks` | repairs blocks that failed their checksum |
//! | `scrub` | reads everything in the background to find damage |
//! | `divergence` | resyncs a node whose state digest differs from the majority's |
//! | `verify` | dfsctl verify: compares the disks of all nodes |
//! | `applied` | how far this node has applied the log |

mod applied;
pub mod blocks;
pub mod divergence;
mod fetch;
pub mod resync;
pub mod resync_data;
pub mod scrub;
pub mod source;
pub mod verify;
