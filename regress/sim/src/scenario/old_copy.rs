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

//! Judges what ../recoverable.rs has found, and follows the remedy of a learner that lacks room.

use super::cluster::Cluster;
use super::node::Node;
use crate::kernel::{disk, process};
use crate::recoverable;
use crate::report::count;
use crate::tuning::has_small_disks;
use std::fs;
use std::io::Read;
use std::os::unix::net::UnixStream;

impl Cluster {
    /// Fails the seed if `node` had a whole copy and the room, and a resync has left it without one.
    pub fn check_old_copy(&self, node: &Node) {
        if node.is_witness {
            return;
        }
        let host = node.index();
        let state = node.state();
        let (violation, had_no_room) = recoverable::findings(host);
        // A resync can also fetch a block that is damaged on its source.
        let is_damage_near = |cause: &String| {
            cause.contains("unreadable") && !self.select(|n| n.state().had_damage).is_empty()
        };
        if let Some(cause) = violation.filter(|cause| !state.had_damage && !is_damage_near(cause)) {
            fail!("recovery: host {host}: no whole copy during a resync: {cause}");
        }
        let lacked_room = had_no_room || recoverable::has_waited(host);
        if lacked_room && !has_small_disks() && !state.had_full_disk {
            fail!("recovery: host {host}: no room for the old copy on an empty disk");
        }
        if disk::root(host).join("resync.undo").exists() && recoverable::take_wait(host) {
            give_up_old_copy(host);
        }
    }
}

/// Removes the journal, as dfsctl health advises.  Only a process of the host can change its disk.
fn give_up_old_copy(host: usize) {
    trace!("operator: host {host}: giving up the old copy");
    count("admin: old copy given up");
    let (mut ours, theirs) = UnixStream::pair().expect("socketpair");
    process::spawn(host, theirs.into(), move |_socket| {
        // After a failure, the next check tries again.
        _ = fs::remove_file(disk::root(host).join("resync.undo"));
    });
    ours.read_to_end(&mut Vec::new()).expect("end of rm");
}
