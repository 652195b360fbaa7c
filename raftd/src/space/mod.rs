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

//! Background tasks that account for disk space and free it.
//!
//! | Module | Job |
//! | --- | --- |
//! | `absent` | frees the removed files that a down or stalled node does not use |
//! | `capacity` | reports this node's disk through the log, so that all decide ENOSPC alike |
//! | `compaction` | frees the log that no checkpoint and no peer needs |
//! | `gc` | frees deleted file data and orphans in small steps |
//! | `listing` | the snapshots and their space, for dfsctl |
//! | `measurement` | measures this node's disk |
//! | `pressure` | detects that other programs have filled that disk |
//! | `schedule` | takes scheduled snapshots, and drops those that are no longer retained |
//! | `shortage` | chooses the scheduled snapshots to drop when space is short |

pub mod absent;
pub mod capacity;
pub mod compaction;
pub mod gc;
pub mod listing;
pub(crate) mod measurement;
mod pressure;
pub mod schedule;
pub mod shortage;
