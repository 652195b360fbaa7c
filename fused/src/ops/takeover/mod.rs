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

//! Keeps the mount across a restart of fused (inherit.rs) or of raftd (reconnect.rs), and holds
//! mutations meanwhile (outage.rs).

mod inherit;
mod outage;
mod reconnect;

use self::outage::Outage;
pub(super) use self::outage::start;
use crate::state::saved::Saved;
use common::fs::MountRoot;
use std::collections::HashMap;

#[derive(Default)]
pub(super) struct Takeover {
    /// The snapshot that each slot in the inode numbers means.
    snapshot_slots: HashMap<u16, (u64, Saved)>,
    /// The directory that a subtree mount shows.
    root: Option<(MountRoot, Saved)>,
    /// The mount has had an earlier connection to raftd, and may have missed invalidations.
    has_reconnected: bool,
    outage: Option<Outage>,
    /// raftd has said that this node is no member, so a mutation would wait in vain.
    pub is_outside_cluster: bool,
    raftd_late_since: Option<std::time::Instant>,
}
