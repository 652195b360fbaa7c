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

//! Keeps OpenBSD's ".." correct when a directory moves, and reads the acknowledgements of the
//! lookup process.  state/dotdot.rs explains the mechanism.

use super::inflight::changed_names;
use super::lookup_process::receive;
use super::request::attr_of;
use super::Ops;
use crate::state::CacheMode;
use crate::util::{linger, lock};
use common::fatalx;
use common::fs::{Cred, InodeNo};
use common::msg::FsOp;
use std::fs::File;
use std::time::Instant;

/// A deeper path would exceed the kernel's length limit.
const ANCESTORS_MAX: usize = 500;

impl Ops {
    /// The thread that reads the lookup process's acknowledgements and resumes GETATTR replies.
    pub(super) fn read_lookup_acks(&self, lookups: File) {
        while receive(&lookups, &mut [0]) {
            let ready = lock(&self.state).parent_pins.done(Instant::now());
            self.resume_replies(ready);
        }
        // The parent restarts both fused and the lookup process.
        linger();
        fatalx!("lookup process: connection closed: exiting");
    }

    /// Finds where a remote rename has moved directory `ino`, so that OpenBSD's ".." can be
    /// corrected.  Looks up ".." in raftd until it reaches a directory with a known path.
    /// `ancestors` has those found so far, topmost first.
    pub(super) fn find_new_ancestors(&self, ino: InodeNo, mut ancestors: Vec<InodeNo>) {
        let parent = ancestors.first().copied().unwrap_or(ino);
        let name = b"..".to_vec();
        let op = FsOp::Lookup { parent, name };
        self.request(Cred::default(), op, move |ops, response| {
            let Ok(up) = response.result.map(|rep| attr_of(rep).ino) else {
                return;
            };
            ancestors.insert(0, up);
            let mut state = lock(&ops.state);
            if state.parent_pins.has_path(up) {
                state.parent_pins.moved(ino, &ancestors, Instant::now());
            } else if ancestors.len() < ANCESTORS_MAX {
                drop(state);
                ops.find_new_ancestors(ino, ancestors);
            }
        });
    }

    /// After a local rename, makes OpenBSD look a moved directory up again, to update its "..".
    pub(super) fn update_renamed_parent(&self, op: &FsOp) {
        // Only a rename changes two names.
        let mut names = changed_names(op);
        let Some(((parent, name), (new_parent, new_name))) = names.next().zip(names.next()) else {
            return;
        };
        let mut state = lock(&self.state);
        if state.cache_mode == CacheMode::Kernel || parent == new_parent {
            return;
        }
        let (parent, known) = (new_parent, state.name_cache.get(parent, name));
        if let Some(ino) = known {
            return state.parent_pins.moved(ino, &[parent], Instant::now());
        }
        drop(state);
        let name = new_name.to_vec();
        let op = FsOp::Lookup { parent, name };
        self.request(Cred::default(), op, move |ops, response| {
            if let Ok(ino) = response.result.map(|rep| attr_of(rep).ino) {
                let mut state = lock(&ops.state);
                state.parent_pins.moved(ino, &[parent], Instant::now());
            }
        });
    }
}
