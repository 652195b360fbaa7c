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

//! The inodes that are pinned in raftd for the system calls that have looked them up.
//!
//! An inode must outlast its removal until the end of such a call.  On OpenBSD each LOOKUP takes a
//! pin.  Linux caches names, so there the removal takes it.  No request marks the end of a call, so
//! a pin ages in sweeps, from the last request for its inode, and not while the call may be waiting.

use super::Names;
use crate::ops::{Locked, Ops, State};
use crate::state::saved::{Fact, Saved};
use crate::util::lock;
use common::fs::InodeNo;
use common::msg::{FsOp, Kernel};

/// A pin lasts for this many sweeps.  The space of a removed file is free only after that.
const AGE_MAX: u32 = 10;
/// While there are few pins, one that lets a lookup be served from the cache lasts longer.
const CACHED_AGE_MAX: u32 = 100;
const CACHED_MAX: usize = 8192;

pub struct Pin {
    age: u32,
    /// The number of requests to raftd that it must outlast.
    requests: u32,
    _saved: Saved,
}

/// What a sweep needs to know of an inode.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Use {
    /// A call may be waiting for it.
    Awaited,
    Cached,
    Unused,
}

impl Names {
    pub fn pin_count(&self) -> usize {
        self.pins.len()
    }

    pub fn pinned(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.pins.keys().copied()
    }

    /// Takes over a reference (pin) that keeps `ino` in existence in raftd.  Returns false if the
    /// inode has one already: that is renewed, and the caller must release the new one.
    pub(super) fn pin(&mut self, ino: InodeNo) -> bool {
        if self.renew_pin(ino) {
            return false;
        }
        let pin = Pin {
            age: 0,
            requests: 0,
            _saved: Fact::LookupPin { ino }.save(),
        };
        self.pins.insert(ino, pin);
        true
    }

    /// Restarts the lifetime of the pin of `ino`.  Returns false if there is none.
    pub(super) fn renew_pin(&mut self, ino: InodeNo) -> bool {
        self.pins.get_mut(&ino).map(|pin| pin.age = 0).is_some()
    }

    /// Keeps the pin of `ino` until `end_pinned_request`.  False if there is none.
    pub fn begin_pinned_request(&mut self, ino: InodeNo) -> bool {
        self.pins
            .get_mut(&ino)
            .map(|pin| pin.requests += 1)
            .is_some()
    }

    /// Ends a request begun with `begin_pinned_request`.  The pin's lifetime starts again from now.
    pub fn end_pinned_request(&mut self, ino: InodeNo) {
        if let Some(pin) = self.pins.get_mut(&ino) {
            pin.age = 0;
            pin.requests = pin.requests.saturating_sub(1);
        }
    }

    /// Removes the pin of `ino`, unless a request to raftd still relies on it.  Returns true if it
    /// did, and the caller must then release the pin in raftd.
    pub(super) fn unpin(&mut self, ino: InodeNo) -> bool {
        let is_idle = self.pins.get(&ino).is_some_and(|pin| pin.requests == 0);
        is_idle && self.pins.remove(&ino).is_some()
    }

    /// Ages the pins.  Returns those that have ended, and must be released.
    pub(super) fn sweep_pins(&mut self, mut use_of: impl FnMut(InodeNo) -> Use) -> Vec<InodeNo> {
        let mut ended = Vec::new();
        let has_room = self.pins.len() <= CACHED_MAX;
        self.pins.retain(|ino, pin| {
            let used = use_of(*ino);
            pin.age = if used == Use::Awaited || pin.requests > 0 {
                0
            } else {
                pin.age + 1
            };
            let is_cached = used == Use::Cached && has_room && pin.age <= CACHED_AGE_MAX;
            let is_kept = pin.age <= AGE_MAX || is_cached;
            ended.extend((!is_kept).then_some(*ino));
            is_kept
        });
        ended
    }
}

impl State {
    /// Whether a program may have a descriptor of `ino`.  The kernel opens FIFOs and devices itself.
    pub(in crate::ops) fn may_be_open(&mut self, ino: InodeNo) -> bool {
        let has_handle = self.inodes.if_active(ino).is_some_and(|a| a.opens > 0);
        let is_visible = self.inodes.get(ino).is_some_and(|i| i.opens_are_visible());
        has_handle || !is_visible || self.names.dir_streams.is_open(ino)
    }

    /// Ages the pins of lookups by one sweep, and returns the inodes whose pins have ended and must
    /// be released.  With `may_cache`, those of cached names last longer.
    pub(in crate::ops) fn sweep_lookup_pins(&mut self, may_cache: bool) -> Vec<InodeNo> {
        self.names.sweep_pins(|ino| match self.inodes.get(ino) {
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
        state.handles.forget_file_error(ino);
        if state.kernel == Kernel::OpenBsd || !state.inodes.is_known(ino) {
            drop(state);
            self.send_oneway(FsOp::Release { ino });
        } else if state.inodes.is_dir(ino) {
            state.inodes.get_or_new(ino).set_orphan();
        } else {
            self.keep_pin(state, ino);
        }
    }

    /// Takes over a pin from raftd, or releases it if the inode has one already.
    pub(super) fn keep_pin(&self, mut state: Locked, ino: InodeNo) {
        self.wake_sweeper(&state);
        if !state.names.pin(ino) {
            drop(state);
            self.send_oneway(FsOp::Release { ino });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pin_does_not_age_while_a_call_waits() {
        let mut pins = Names::default();
        let ino = InodeNo(2);
        let lasts = |pins: &mut Names, used| (0..1000).find(|_| pins.sweep_pins(|_| used) == [ino]);
        assert!(pins.pin(ino) && !pins.pin(ino));
        assert_eq!(lasts(&mut pins, Use::Awaited), None);
        assert!(pins.begin_pinned_request(ino) && !pins.unpin(ino));
        assert_eq!(lasts(&mut pins, Use::Unused), None);
        pins.end_pinned_request(ino);
        assert_eq!(lasts(&mut pins, Use::Unused), Some(AGE_MAX));
        assert!(pins.pin(ino));
        assert_eq!(lasts(&mut pins, Use::Cached), Some(CACHED_AGE_MAX));
    }
}
