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

//! One mount, and how often its node reads.  At 16 reads a second raftd shares its read lease with
//! fused, which then answers from its cache.  At any rate, the lease excludes what another node has
//! just changed, so the read that follows such a change passes a barrier.

use std::path::PathBuf;
use std::sync::Mutex;
use std::thread::sleep;
use std::time::{Duration, Instant};

pub fn is_openbsd() -> bool {
    nix::sys::utsname::uname().is_ok_and(|system| system.sysname() == "OpenBSD")
}

pub struct Node {
    /// The position of the mount on the command line, from 1.
    pub number: usize,
    /// The program's own directory, in this mount.
    pub top: PathBuf,
    next_read: Mutex<Instant>,
}

impl Node {
    pub fn new(number: usize, top: PathBuf) -> Node {
        Node {
            number,
            top,
            next_read: Mutex::new(Instant::now()),
        }
    }

    /// Delays the caller so that all threads together read too rarely for a shared lease.
    pub fn pace(&self) {
        // On OpenBSD each component of a path is a read.
        let interval = Duration::from_millis(if is_openbsd() { 600 } else { 125 });
        let mut next = self.next_read.lock().unwrap();
        let turn = Instant::now().max(*next);
        *next = turn + interval;
        drop(next);
        sleep(turn.saturating_duration_since(Instant::now()));
    }
}
