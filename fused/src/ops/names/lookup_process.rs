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

//! Connects to dfsd's lookup process (src/lookup.rs).  On Linux fused works without it, but then
//! cannot follow renamed directories.

use super::lookup_requests::Connection;
use crate::ops::Ops;
use crate::state::CacheMode;
use crate::util::{lock, spawn};
use common::sys::poll::{self, PollFlags};
use std::fs::File;
use std::io::{ErrorKind, Read};
use std::os::fd::AsFd;
use std::sync::Arc;

/// Fills `buffer` from a non-blocking socket.  Returns false at its end.
pub(in crate::ops) fn receive(mut socket: &File, mut buffer: &mut [u8]) -> bool {
    while !buffer.is_empty() {
        if poll::wait(socket.as_fd(), PollFlags::POLLIN, None).is_err() {
            return false;
        }
        match socket.read(buffer) {
            Ok(len @ 1..) => buffer = buffer.get_mut(len..).unwrap_or_default(),
            Err(e) if matches!(e.kind(), ErrorKind::Interrupted | ErrorKind::WouldBlock) => (),
            _ => return false,
        }
    }
    true
}

impl Ops {
    /// Begins to use the lookup process, once INIT has shown which kind it is.
    pub fn start_lookups(self: &Arc<Self>) {
        let mut state = lock(&self.state);
        let (Some(socket), ops) = (state.names.open_parents.lookups(), self.clone()) else {
            return;
        };
        if state.cache_mode == CacheMode::Fused {
            let timer = self.clone();
            spawn("parents", move || timer.run_parent_timer());
            return spawn("lookups", move || ops.read_lookup_acks(socket));
        }
        state.names.open_parents = Default::default();
        state.names.lookup_process.connection = Some(Connection::new(socket));
    }

    /// Uses the lookup process that the parent has started in place of a dead one, on Linux.
    pub fn replace_lookup_process(&self, socket: File) {
        lock(&self.state).names.lookup_process.connection = Some(Connection::new(socket));
    }
}
