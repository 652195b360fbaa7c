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

//! Tells raftd, for dfsctl health, which mounts should be attached and are not.

use super::{Parent, Stop};
use common::conf::Mount;
use common::msg::ParentToRaftd;

impl Parent {
    /// Sends the list of lost mounts if it has changed.
    pub fn report_lost_mounts(&mut self) {
        if self.stop != Stop::No || self.restart.is_some() {
            return;
        }
        let is_lost = |m: &&Mount| {
            let is_lost = self.mounts.get(&m.id).map(|slot| slot.is_lost(m.auto));
            is_lost.unwrap_or(m.auto) && !self.added.contains(&m.id)
        };
        let lost = self.conf.mounts.iter().filter(is_lost);
        let lost: Vec<_> = lost.map(|m| m.id).collect();
        if lost != self.lost_mounts {
            self.lost_mounts.clone_from(&lost);
            self.raftd.send(ParentToRaftd::LostMounts(lost), None);
        }
    }
}
