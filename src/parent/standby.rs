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
//! waits for its descriptors.  A crash and dfsctl restart both promote it.  The parent does not wait
//! for a new standby, so that it can promote another at any time.
//!
//! If there is no standby, as after two crashes in quick succession, the successor is started late.
//! If a late fused is blocked, the watchdog (src/watchdog.rs) aborts the mount.  If a late raftd is,
//! each fused fails its waiting requests.

use super::raftd::{self, Raftd};
use super::slot::{Renewal, Server, Slot, State};
use super::{DEFER_LIMIT, Exec, Parent, Stop, fused};
use common::log_warnx;
use common::msg::ParentToFused;
use common::proc::{Exit, Pid};
use common::sys::mount::blocks_lookups;
use std::time::{Duration, Instant};

/// The pause after a standby has failed to start or has exited.
const RETRY: Duration = Duration::from_secs(10);

impl Slot {
    /// Whether the mount has a running fused, but no spare one that is ready to take over.
    fn lacks_standby(&self) -> bool {
        self.session().is_some_and(|it| it.standby.is_none())
    }

    /// Whether requests to this mount may have to wait: its fused is starting, has no channels to
    /// raftd or is being replaced.  A detached or dead mount keeps no request waiting.
    fn lacks_server(&self) -> bool {
        match &self.state {
            State::Running(run) => {
                let is_leaving = matches!(run.renewal, Some(Renewal::Begun(_) | Renewal::Killed));
                !run.serving || !run.is_connected || is_leaving
            }
            state => matches!(state, State::Paused(_)),
        }
    }
}

impl Parent {
    /// Whether raftd is ready and no mount waits for a fused, so that no mount can block a path
    /// lookup.  This is always true on a system where mounts cannot block lookups (Linux).
    pub fn has_servers(&self) -> bool {
        let has_raftd = self.ready && self.is_raftd_running();
        !blocks_lookups() || (has_raftd && !self.mounts.values().any(Slot::lacks_server))
    }

    /// Whether the parent may now do work that looks up paths and could be put off.  Where a mount
    /// can block lookups (OpenBSD), that needs all mounts to be served and no restart to be
    /// running.
    pub fn may_look_up_paths(&self) -> bool {
        self.has_servers() && (!blocks_lookups() || self.restart.is_none())
    }

    /// Asks for a shutdown, and shortens the running hand-overs.  The shutdown looks up paths, so
    /// `run_deferred` may delay it while a mount waits for its fused or raftd.
    pub fn request_stop(&mut self) {
        self.stop_by.get_or_insert(Instant::now() + DEFER_LIMIT);
        self.hurry_hand_over();
        self.hurry_renewals();
        self.run_deferred();
    }

    /// Asks for a reload after SIGHUP.  The reload looks up paths, so `run_deferred` may delay it
    /// while a mount waits for its fused or raftd.
    pub fn request_reload(&mut self) {
        self.reload_by.get_or_insert(Instant::now() + DEFER_LIMIT);
        self.run_deferred();
    }

    /// When `run_deferred` stops waiting.  It never interrupts the replacement of inherited children,
    /// or the hand-over of a reload.
    pub fn deferred_deadline(&self) -> Option<Instant> {
        let deadline = self.stop_by.into_iter().chain(self.reload_by).min();
        let is_replacing = self.exec == Exec::Done && self.restart.is_some();
        deadline.filter(|_| !is_replacing && !self.is_renewing())
    }

    /// Carries out a requested stop or reload once no mount can block its path lookups, or when
    /// `deferred_deadline` has passed.
    pub fn run_deferred(&mut self) {
        let is_due = |at| self.has_servers() || at <= Instant::now();
        if !self.deferred_deadline().is_some_and(is_due) {
            return;
        }
        if self.stop_by.take().is_some() {
            self.stop();
        }
        if self.reload_by.take().is_some() {
            self.reload(None);
        }
    }

    /// Returns the standby raftd, or else starts one although the mounts already wait for it.
    /// Their waiting requests could block that start, so each fused is told when it begins and
    /// ends.
    pub fn next_raftd(&mut self) -> Result<Raftd, String> {
        let mut tell = |is_late| {
            let fused = self.mounts.values_mut().filter_map(Slot::fused_mut);
            for fused in fused.filter(|_| blocks_lookups()) {
                fused.send(ParentToFused::RaftdIsLate(is_late), None);
            }
        };
        tell(true);
        let spawn = || raftd::spawn(&self.conf, self.options.debug);
        let raftd = self
            .standby_raftd
            .take()
            .map_or_else(spawn, Ok)
            .and_then(raftd::await_start);
        tell(false);
        raftd
    }

    /// When the missing standbys are to be started.
    pub fn standby_deadline(&self) -> Option<Instant> {
        let is_missing =
            self.standby_raftd.is_none() || self.mounts.values().any(Slot::lacks_standby);
        let is_wanted = blocks_lookups() && self.stop == Stop::No && self.may_look_up_paths();
        (is_missing && is_wanted).then_some(self.standby_at)
    }

    /// Starts the missing standbys.  This blocks only if it must `wait` until all are confined.
    pub fn start_standbys(&mut self, wait: bool) {
        if let Err(e) = self.try_start_standbys(wait) {
            log_warnx!("standby: {e}");
            self.standby_at = Instant::now() + RETRY;
        }
    }

    /// Starts a spare fused for each running mount that has none, and a spare raftd if there is
    /// none.  With `wait`, it blocks until each new process is confined.  It stops at the first
    /// error.
    fn try_start_standbys(&mut self, wait: bool) -> Result<(), String> {
        for m in &self.conf.mounts {
            let session = self.mounts.get_mut(&m.id).and_then(Slot::session_mut);
            if let Some(session) = session.filter(|it| it.standby.is_none()) {
                let standby = fused::spawn(m, self.options.debug)?;
                session.standby = Some(if wait {
                    fused::await_start(standby)?
                } else {
                    standby
                });
            }
        }
        if self.standby_raftd.is_none() {
            let standby = raftd::spawn(&self.conf, self.options.debug)?;
            self.standby_raftd = Some(if wait {
                raftd::await_start(standby)?
            } else {
                standby
            });
        }
        Ok(())
    }

    /// Handles the exit of `pid` if it is a standby or the lookup process of one.
    pub fn standby_exited(&mut self, pid: Pid, exit: Exit) {
        let raftd = self.standby_raftd.take_if(|it| it.pid == pid);
        let mut lost = raftd.map(|mut raftd| ("raftd".to_string(), raftd.await_exec()));
        for slot in self.mounts.values_mut() {
            let has_pid = |(fused, lookup): &mut Server| {
                fused.pid == pid || lookup.as_ref().is_some_and(|it| it.pid == Some(pid))
            };
            if let Some((mut fused, _)) = slot
                .session_mut()
                .and_then(|it| it.standby.take_if(has_pid))
            {
                // A fused that has not exited may be blocked in exec(2).
                let executed = if fused.pid == pid {
                    fused.await_exec()
                } else {
                    Ok(())
                };
                lost = Some((slot.point.display().to_string(), executed));
            }
        }
        match lost {
            Some((_, Err(e))) => log_warnx!("standby: {e}"),
            Some((name, Ok(()))) => log_warnx!("lost child: standby for {name} {exit}"),
            None => return,
        }
        self.standby_at = Instant::now() + RETRY;
    }
}
