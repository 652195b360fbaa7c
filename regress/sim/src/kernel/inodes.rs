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

//! sync(2) on OpenBSD, and the new files that fsck(8) discards without it.
//!
//! raftd's wait for sync(2) ends with the periodic sync.  While a scenario blocks sync(2), there is
//! none, so that whatever waits for it hangs.

use super::image::Ino;
use super::sched::{self, Channel};
use super::{stamp, with};
use crate::intercept::Timeout;
use crate::{random, report};
use std::time::Duration;

#[derive(Default)]
pub(super) struct NewInodes {
    /// The files and directories created since the last sync(2), each with its `stamp`.
    unregistered: Vec<(u64, Ino)>,
    is_blocked: bool,
}

impl NewInodes {
    pub fn add(&mut self, ino: Ino) {
        self.unregistered.push((stamp(), ino));
    }

    /// Returns the inodes that fsck(8) discards after a power loss.
    pub fn lose_power(&mut self) -> Vec<Ino> {
        let loss = if self.is_blocked {
            *random::pick(&[0.5, 1.0])
        } else {
            *random::pick(&[0.0, 0.5, 1.0])
        };
        let all = self.unregistered.drain(..).map(|(_, ino)| ino);
        let lost: Vec<_> = all.filter(|_| random::chance(loss)).collect();
        report::add("disk: inode discarded by fsck", lost.len() as u64);
        lost
    }
}

/// sync(2), as called by raftd's child.
pub fn sync() {
    let host = with(|k| k.me().host);
    let began = stamp();
    sched::sleep(Duration::from_micros(random::log_uniform(100, 50_000)));
    while with(|k| k.inodes[host].is_blocked) {
        sched::wait(&[Channel::SyncUnblocked(host)], Timeout::Never);
    }
    with(|k| k.inodes[host].unregistered.retain(|(at, _)| *at > began));
}

/// Blocks or releases sync(2), as a dirty page of a mount does whose WRITE is not yet answered.
pub fn block_sync(host: usize, is_blocked: bool) {
    with(|k| {
        k.inodes[host].is_blocked = is_blocked;
        k.sched.wake_all(Channel::SyncUnblocked(host));
    });
}
