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

//! Keeps a standby for raftd and for each fused, where a mount can block every path lookup.
//!
//! There, no process of dfsd may look up a path while a mount waits for a fused or raftd.  Starting
//! a process takes many lookups, so each successor is started and confined in advance, and only
//! waits for its descriptors.  A crash and dfsctl restart both promote it.
//!
//! If there is no standby, as after two crashes in quick succession, the successor is started late.
//! Should that block, the watchdog (src/watchdog.rs) ends the mount.  A late raftd needs no
//! watchdog, because fused fails the waiting requests at their timeout.

use super::slot::{Slot, State};
use super::{Parent, Stop};
use common::log_warnx;
use common::proc::{Exit, Pid};
use common::sys::mount::blocks_lookups;
use std::time::{Duration, Instant};

/// The pause after a standby has failed to start or has exited.
const RETRY: Duration = Duration::from_secs(10);

impl Slot {
    fn lacks_standby(&self) -> bool {
        self.session().is_some_and(|it| it.standby.is_none())
    }

    fn lacks_server(&self) -> bool {
        match &self.state {
            State::Running(run) => !run.serving || !run.is_connected,
            state => matches!(state, State::Paused(_)),
        }
    }
}

impl Parent {
    /// Whether work that can wait may look up paths now.
    pub fn may_look_up(&self) -> bool {
        let has_raftd = self.ready && self.is_raftd_running() && self.restart.is_none();
        !blocks_lookups() || (has_raftd && !self.mounts.values().any(Slot::lacks_server))
    }

    /// When the missing standbys are to be started.
    pub fn standby_deadline(&self) -> Option<Instant> {
        let is_missing =
            self.standby_raftd.is_none() || self.mounts.values().any(Slot::lacks_standby);
        let is_wanted = blocks_lookups() && self.stop == Stop::No && self.may_look_up();
        (is_missing && is_wanted).then_some(self.standby_at)
    }

    pub fn start_standbys(&mut self) {
        if let Err(e) = self.try_start_standbys() {
            log_warnx!("standby: {e}");
            self.standby_at = Instant::now() + RETRY;
        }
    }

    fn try_start_standbys(&mut self) -> Result<(), String> {
        for m in &self.conf.mounts {
            let session = self.mounts.get_mut(&m.id).and_then(Slot::session_mut);
            if let Some(session) = session.filter(|it| it.standby.is_none()) {
                session.standby = Some(super::fused::spawn(m, self.options.debug)?);
            }
        }
        if self.standby_raftd.is_none() {
            self.standby_raftd = Some(super::raftd::spawn(&self.conf, self.options.debug)?);
        }
        Ok(())
    }

    /// Handles the exit of `pid` if it is a standby or the lookup process of one.
    pub fn standby_exited(&mut self, pid: Pid, exit: Exit) {
        let mut is_lost = self.standby_raftd.take_if(|it| it.pid == pid).is_some();
        for session in self.mounts.values_mut().filter_map(Slot::session_mut) {
            let lost = session.standby.take_if(|(fused, lookup)| {
                fused.pid == pid || lookup.as_ref().is_some_and(|it| it.pid == Some(pid))
            });
            is_lost |= lost.is_some();
        }
        if is_lost {
            log_warnx!("lost child: standby {exit}");
            self.standby_at = Instant::now() + RETRY;
        }
    }
}
