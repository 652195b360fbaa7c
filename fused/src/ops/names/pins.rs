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

//! Keeps an inode that is removed while a system call is on its way to it (lookup_pins.rs).

use super::lookup_pins::Use;
use crate::ops::{Ops, State};
use crate::state::CacheMode;
use crate::util::lock;
use common::fs::InodeNo;
use common::msg::FsOp;

impl State {
    /// Whether a program may have a descriptor of `ino`.  The kernel opens FIFOs and devices itself.
    pub(in crate::ops) fn may_be_open(&mut self, ino: InodeNo) -> bool {
        let has_handle = self.inodes.if_active(ino).is_some_and(|a| a.opens > 0);
        let is_visible = self.inodes.get(ino).is_some_and(|i| i.opens_are_visible());
        has_handle || !is_visible || self.names.dir_streams.is_open(ino)
    }

    /// Returns the pins that have ended.  With `may_cache`, those of cached names last longer.
    pub(in crate::ops) fn sweep_lookup_pins(&mut self, may_cache: bool) -> Vec<InodeNo> {
        self.names
            .lookup_pins
            .sweep(|ino| match self.inodes.get(ino) {
                _ if self.takeover.is_outage() => Use::Awaited,
                Some(inode) if inode.has_pending() => Use::Awaited,
                Some(inode) if may_cache && inode.cached_attr().is_some_and(|a| a.nlink > 0) => {
                    Use::Cached
                }
                _ => Use::Unused,
            })
    }
}

impl Ops {
    /// Takes over raftd's pin of a removed inode, until Linux forgets that.  The pin of a file also
    /// ends by age, so that a descriptor with O_PATH does not keep its space.
    pub fn on_orphan(&self, ino: InodeNo) {
        let mut state = lock(&self.state);
        let keeps = match state.inodes.is_dir(ino) {
            _ if state.cache_mode == CacheMode::Fused || !state.inodes.is_known(ino) => false,
            true => state.inodes.keep_orphan(ino),
            false => {
                self.wake_sweeper(&state);
                state.names.lookup_pins.insert(ino)
            }
        };
        drop(state);
        if !keeps {
            self.send_oneway(FsOp::Release { ino });
        }
    }
}
