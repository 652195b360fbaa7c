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

//! Keeps raftd informed about the mounts: which are alive, which are lost, and their channels.

use super::slot::Slot;
use super::{Parent, Stop};
use common::conf::Mount;
use common::msg::ParentToRaftd;
use common::sys::mount::KERNEL;
use common::sys::notifier::Notifier;

impl Parent {
    /// Tells raftd what has changed about the mounts.  While raftd's channel is closed, the changes
    /// are kept for the next raftd.
    pub fn report_mounts(&mut self) {
        self.connect_mounts();
        if self.raftd.is_open() {
            self.report_lost_mounts();
            self.report_lost_lookups();
        }
    }

    /// Sends raftd the list of live mounts and its ends of the new channels to their fused
    /// processes.  A mount cannot serve until raftd has both.
    pub fn connect_mounts(&mut self) {
        if self.raftd.is_open() {
            self.report_live_mounts();
            self.pass_channels();
        }
    }

    /// Tells raftd which kernel mounts are alive, if that has changed.  raftd keeps their locks and
    /// unlinked files even while they have no fused.
    pub fn report_live_mounts(&mut self) {
        let live: Vec<_> = self.mounts.values().filter_map(Slot::key).collect();
        if self.live_mounts.as_ref() != Some(&live) {
            self.live_mounts = Some(live.clone());
            self.raftd.send(ParentToRaftd::LiveMounts(live), None);
        }
    }

    /// Gives raftd its ends of new channels, unless their mount has ended in the meantime.
    fn pass_channels(&mut self) {
        for (mount, pending) in std::mem::take(&mut self.pending_channels) {
            let key = pending.key;
            let is_live = self.mounts.get(&mount).and_then(Slot::key) == Some(key);
            if !is_live || self.conf.mount(mount).is_none() {
                continue;
            }
            // Without it, the TTLs of directories end with the read lease.
            let device = self.mounts.get(&mount).and_then(Slot::device);
            if let Some(Ok(notifier)) = device.map(Notifier::open) {
                self.raftd
                    .send(ParentToRaftd::NotifierFd(mount), Some(notifier));
            }
            for (channel, socket) in pending.sockets {
                let msg = ParentToRaftd::SocketIpc {
                    mount,
                    key,
                    kernel: KERNEL,
                    channel,
                };
                self.raftd.send(msg, Some(socket));
            }
            if let Some(slot) = self.mounts.get_mut(&mount) {
                slot.set_connected(true);
            }
        }
    }

    /// Tells raftd which mounts have lost their lookup process, if that has changed.
    fn report_lost_lookups(&mut self) {
        let lost = self.mount_ids(Slot::has_lost_lookup);
        if lost != self.lost_lookups {
            self.lost_lookups.clone_from(&lost);
            self.raftd.send(ParentToRaftd::LostLookups(lost), None);
        }
    }

    /// Sends, for dfsctl health, the mounts that should be attached and are not.
    fn report_lost_mounts(&mut self) {
        if self.stop != Stop::No {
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
