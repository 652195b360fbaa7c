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

//! Parent directories on OpenBSD.

use super::request::attr_of;
use super::Ops;
use crate::state::CacheMode;
use crate::util::{linger, lock};
use common::fatalx;
use common::fs::{Cred, InodeNo};
use common::msg::FsOp;
use common::sys::poll;
use common::sys::poll::PollFlags;
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;
use std::time::Instant;

/// The kernel takes no longer path.
const ANCESTORS_MAX: usize = 500;

impl Ops {
    pub(super) fn read_lookup_acks(&self, mut lookups: File) {
        let mut done = [0];
        while poll::wait(lookups.as_fd(), PollFlags::POLLIN, None).is_ok() {
            match lookups.read(&mut done) {
                Ok(1..) => (),
                Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => {
                    continue;
                }
                _ => break,
            }
            let ready = lock(&self.state).parent_pins.done(Instant::now());
            ready.into_iter().for_each(|id| self.resume_reply(id));
        }
        // Both are started anew.
        linger();
        fatalx!("lookup process: connection closed: exiting");
    }

    /// A directory has gone from where it was, perhaps to another one.  `above` is what is
    /// known of the new way there.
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

    /// OpenBSD's kernel has moved something, and does not see that a directory has
    /// another parent then.
    pub(super) fn update_renamed_parent(&self, op: &FsOp) {
        let FsOp::Rename {
            parent,
            name,
            new_parent,
            new_name,
            ..
        } = op
        else {
            return;
        };
        let mut state = lock(&self.state);
        if state.cache_mode == CacheMode::Kernel || parent == new_parent {
            return;
        }
        let (parent, known) = (*new_parent, state.name_cache.get(*parent, name));
        if let Some(ino) = known {
            return state.parent_pins.moved(ino, &[parent], Instant::now());
        }
        drop(state);
        let name = new_name.clone();
        let op = FsOp::Lookup { parent, name };
        self.request(Cred::default(), op, move |ops, response| {
            if let Ok(ino) = response.result.map(|rep| attr_of(rep).ino) {
                let mut state = lock(&ops.state);
                state.parent_pins.moved(ino, &[parent], Instant::now());
            }
        });
    }
}
