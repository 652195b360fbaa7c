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

//! Gives a live mount a new fused, which takes the options that a reload has changed.  The
//! hand-over is that of dfsctl restart, but raftd and the other mounts keep running.
//!
//! The successor is started first, as a standby, so that no program is executed while the mount
//! waits.  Requests that start or stop mounts are deferred until the hand-over ends.

use super::fused::{await_start, spawn};
use super::restart::{CANCEL_LIMIT, HAND_OVER_LIMIT};
use super::slot::{AfterStop, Renewal, Running, Slot, State};
use super::{Parent, Stop};
use crate::mount;
use common::conf::{Mount, MountId};
use common::log::reason;
use common::log_warnx;
use common::sys::mount::blocks_lookups;
use std::time::{Duration, Instant};

/// The pause after a hand-over could not begin.  The old fused serves meanwhile.
const RETRY: Duration = Duration::from_secs(10);

impl Slot {
    /// The progress of replacing this mount's fused, if a reload has changed the mount's options.
    pub fn renewal(&self) -> Option<Renewal> {
        match &self.state {
            State::Running(run) => run.renewal,
            _ => None,
        }
    }

    fn set_renewal(&mut self, renewal: Renewal) {
        if let State::Running(run) = &mut self.state {
            run.renewal = Some(renewal);
        }
    }

    /// Schedules the replacement of this mount's fused, unless it is already handing the mount
    /// over.  The successor gets the configuration of the time when it starts.
    pub fn renew(&mut self) {
        if !self.is_handing_over() {
            self.set_renewal(Renewal::Due(Instant::now()));
        }
    }

    /// When the outdated fused is to be asked to hand over its mount.  Returns None if no hand-over
    /// is scheduled, or if fused does not serve a live mount.
    fn renewal_due_at(&self) -> Option<Instant> {
        match self.renewal()? {
            Renewal::Due(at) if self.is_serving() && self.session().is_some() => Some(at),
            _ => None,
        }
    }

    /// When a fused that was asked to hand over its mount is killed if it has not done so.
    fn renewal_kill_at(&self) -> Option<Instant> {
        match self.renewal()? {
            Renewal::Begun(at) => Some(at),
            Renewal::Due(_) | Renewal::Killed => None,
        }
    }

    /// Starts the fused that will take over the mount, and the helper process whose statfs(2) calls
    /// wake the old fused so that it can finish.
    fn prepare_renewal(&mut self, m: &Mount, debug: bool) -> Result<(), String> {
        let State::Running(Running {
            session: Some(session),
            hand_over,
            ..
        }) = &mut self.state
        else {
            return Ok(());
        };
        let standby = session.standby.take().map_or_else(|| spawn(m, debug), Ok)?;
        session.standby = Some(await_start(standby)?);
        let helper = mount::keep_calling_statfs(&self.point);
        *hand_over = Some(helper.map_err(|e| format!("fork: {}", reason(&e)))?);
        Ok(())
    }
}

impl Parent {
    /// Whether a reload's hand-over runs.  That ends within `HAND_OVER_LIMIT`.
    pub fn is_renewing(&self) -> bool {
        let is_renewing = |slot: &Slot| slot.renewal_kill_at().is_some() || slot.is_paused();
        self.restart.is_none() && self.mounts.values().any(is_renewing)
    }

    /// Whether an outdated fused may be replaced now: dfsd is neither stopping nor restarting, and
    /// no mount can block the path lookups that this takes.
    fn may_renew(&self) -> bool {
        let is_stopping = self.stop != Stop::No || self.stop_by.is_some();
        let is_restarting = self.restart.is_some() || self.restart_check.is_some();
        // The end of another mount's stop looks up paths, which a waiting mount can block.
        let may_block = blocks_lookups() && self.mounts.values().any(Slot::is_stopping);
        !is_stopping && !is_restarting && !may_block && self.has_servers()
    }

    /// When `advance_renewals` next has to begin a hand-over or to kill a late fused.
    pub fn renewal_deadline(&self) -> Option<Instant> {
        let due = self.mounts.values().filter_map(Slot::renewal_due_at).min();
        let kills = self.mounts.values().filter_map(Slot::renewal_kill_at);
        kills.chain(due.filter(|_| self.may_renew())).min()
    }

    /// Ends the hand-overs that are complete or late, and begins those that are due.
    pub fn advance_renewals(&mut self, now: Instant) {
        if self.restart.is_none() {
            self.resume_mounts();
        }
        for slot in self.mounts.values_mut() {
            if slot.renewal_kill_at().is_some_and(|at| at <= now) {
                slot.kill_late_fused();
                slot.set_renewal(Renewal::Killed);
            }
        }
        if self.may_renew() {
            self.begin_renewals(now);
        }
    }

    /// Asks each outdated fused that is due to hand its mount to a successor.  Starting a successor
    /// looks up paths, which a waiting mount can block, so all are started before the first
    /// request.
    fn begin_renewals(&mut self, now: Instant) {
        let due = self.mount_ids(|slot| slot.renewal_due_at().is_some_and(|at| at <= now));
        // The statfs helper cannot reach a mount that was unmounted lazily.
        let is_lost = |id: &&MountId| self.mounts.get(id).is_some_and(|slot| !slot.is_in_table());
        if let Some(&id) = due.iter().find(is_lost) {
            return self.mount_stop(id, AfterStop::Remount);
        }
        for &id in &due {
            let (Some(m), Some(slot)) = (self.conf.mount(id), self.mounts.get_mut(&id)) else {
                continue;
            };
            if let Err(e) = slot.prepare_renewal(m, self.options.debug) {
                log_warnx!("mount {}: {e}", slot.point.display());
                slot.set_renewal(Renewal::Due(now + RETRY));
            }
        }
        for id in due {
            match self.mounts.get_mut(&id).map(|slot| &mut slot.state) {
                Some(State::Running(run)) if run.hand_over.is_some() => {
                    run.fused.send_hand_over();
                    run.renewal = Some(Renewal::Begun(Instant::now() + HAND_OVER_LIMIT));
                }
                _ => (),
            }
        }
    }

    /// Shortens the running hand-overs, for a shutdown.
    pub fn hurry_renewals(&mut self) {
        let limit = Instant::now() + CANCEL_LIMIT;
        for slot in self.mounts.values_mut() {
            if let Some(at) = slot.renewal_kill_at() {
                slot.set_renewal(Renewal::Begun(at.min(limit)));
            }
        }
    }
}
