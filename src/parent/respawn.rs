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

//! Starts raftd, and starts it again when it asks for that, is killed, or finds the disk full.  The
//! mounts stay as they are: each fused waits, and asks for new channels.

use super::slot::Slot;
use super::{Parent, STOP_LIMIT, Stop};
use crate::child::dup;
use crate::{mount, setup};
use common::log::log_verbose;
use common::msg::ParentToRaftd;
use common::proc::{self, Exit};
use common::{log_info, log_warnx};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// A crash within this time of the start doubles the pause after the next one, within these bounds.
const CRASH_WINDOW: Duration = Duration::from_secs(10);
const BACKOFF_MIN: Duration = Duration::from_secs(1);
const BACKOFF_MAX: Duration = Duration::from_secs(30);

pub enum RaftdState {
    Running {
        since: Instant,
    },
    /// Its channel is closed, which makes it exit.
    Exiting {
        kill_at: Instant,
    },
    /// It has been reaped, so its pid must not be used.
    Down {
        start_at: Instant,
    },
}

impl Parent {
    pub fn is_raftd_running(&self) -> bool {
        matches!(self.raftd_state, RaftdState::Running { .. })
    }

    pub fn is_raftd_down(&self) -> bool {
        matches!(self.raftd_state, RaftdState::Down { .. })
    }

    /// Sends a new raftd its configuration and the descriptors that it cannot obtain without root,
    /// and tells it to start.  This looks up no path.
    pub fn send_startup(&mut self, listener: OwnedFd) -> Result<(), String> {
        self.send_config();
        let raftd = &mut self.raftd;
        raftd.send(ParentToRaftd::LogVerbose(log_verbose()), None);
        if let Some(secret) = self.secret.clone() {
            raftd.send(ParentToRaftd::Secret(secret), None);
        }
        raftd.send(ParentToRaftd::Listener, Some(listener));
        raftd.send(ParentToRaftd::ControlFd, Some(dup(&self.control)?));
        raftd.send(ParentToRaftd::JournalFd, Some(dup(&self.journal)?));
        for source in &self.sources {
            raftd.send(ParentToRaftd::SourceFd, Some(dup(source)?));
        }
        self.live_mounts = None;
        self.report_live_mounts();
        self.raftd.send(ParentToRaftd::Startup, None);
        Ok(())
    }

    /// Tells raftd to exit, and kills it at `kill_at` if it has not.
    pub fn close_raftd(&mut self, kill_at: Instant) {
        self.close_hooks();
        self.raftd.close();
        match &mut self.raftd_state {
            RaftdState::Running { .. } => self.raftd_state = RaftdState::Exiting { kill_at },
            RaftdState::Exiting { kill_at: at } => *at = kill_at.min(*at),
            RaftdState::Down { .. } => (),
        }
    }

    /// Schedules the next raftd, unless this one has ended with an error that a restart would not
    /// repair.  Then dfsd exits, and the dead mounts stay attached to hide the covered directories.
    pub fn raftd_exited(&mut self, exit: Exit) {
        self.dispatch_raftd();
        self.raftd.close();
        self.close_hooks();
        self.disconnect_services();
        // Their clients are gone, and the next raftd reuses the numbers.
        self.deferred.clear();
        self.cancel_restart_check("raftd has exited");
        let mut pause = Duration::ZERO;
        match (&self.raftd_state, exit) {
            (RaftdState::Running { since }, Exit::Signaled(signal)) => {
                log_warnx!("lost child: raftd {exit}");
                pause = self.next_pause(signal != libc::SIGKILL && since.elapsed() <= CRASH_WINDOW);
                if !pause.is_zero() {
                    log_warnx!("raftd: keeps crashing: next start in {} s", pause.as_secs());
                }
            }
            // At the start of dfsd, its caller must see the failure.
            (RaftdState::Running { since }, Exit::Exited(proc::DISK_FULL)) if self.was_ready => {
                pause = self.next_pause(since.elapsed() <= CRASH_WINDOW);
                log_warnx!("raftd: disk full: waiting for space");
            }
            (RaftdState::Running { .. }, Exit::Exited(code)) if code != proc::RESTART => {
                log_warnx!("lost child: raftd {exit}");
                self.raftd_failed();
            }
            (_, Exit::Exited(0 | proc::RESTART)) => (),
            _ => log_warnx!("raftd {exit}"),
        }
        for slot in self.mounts.values_mut() {
            slot.set_connected(false);
        }
        let start_at = Instant::now() + pause;
        self.raftd_state = RaftdState::Down { start_at };
    }

    /// Returns the pause before the next raftd starts, and lengthens the following one.  `is_early`
    /// means that raftd has failed soon after its start; any other exit resets the pause to zero.
    fn next_pause(&mut self, is_early: bool) -> Duration {
        let pause = std::mem::take(&mut self.raftd_backoff);
        if !is_early {
            return Duration::ZERO;
        }
        self.raftd_backoff = (2 * pause).clamp(BACKOFF_MIN, BACKOFF_MAX);
        pause
    }

    /// Ends dfsd with status 1, because raftd has failed and cannot be started again.
    fn raftd_failed(&mut self) -> ! {
        // A fused that is not killed here notices the closed channel and exits cleanly.
        if mount::detaches_dead() {
            self.mounts.values_mut().for_each(Slot::kill);
        }
        self.exit(1)
    }

    /// When `raftd_timer` has to kill an exiting raftd or to start the next one.
    pub fn raftd_deadline(&self) -> Option<Instant> {
        match self.raftd_state {
            RaftdState::Running { .. } => None,
            RaftdState::Exiting { kill_at } => Some(kill_at),
            RaftdState::Down { start_at } => Some(start_at),
        }
    }

    /// Kills a raftd that is late to exit, or starts the next one.  That includes the first phase
    /// of a shutdown, in which the mounts need it for their last writes.
    pub fn raftd_timer(&mut self) {
        let now = Instant::now();
        match &mut self.raftd_state {
            RaftdState::Exiting { kill_at } if *kill_at <= now => {
                *kill_at = now + STOP_LIMIT;
                log_warnx!("raftd: did not exit in time: killing it");
                self.raftd.kill();
            }
            RaftdState::Down { .. } if self.stop == Stop::Raftd => self.exit(0),
            RaftdState::Down { start_at } if *start_at <= now => {
                if let Err(e) = self.respawn_raftd() {
                    log_warnx!("{e}");
                    self.raftd_failed();
                }
            }
            _ => (),
        }
    }

    /// Starts the next raftd, and forgets the clients of the previous one and what it was told.
    fn respawn_raftd(&mut self) -> Result<(), String> {
        let listener = setup::bind_listener(self.conf.listen)?;
        log_info!("raftd: restarting");
        self.raftd = self.next_raftd()?;
        let since = Instant::now();
        self.ready = false;
        self.raftd_state = RaftdState::Running { since };
        // These clients were connected to the old raftd, and the new one reuses their numbers.
        self.reloads.clear();
        for slot in self.mounts.values_mut() {
            slot.clients.clear();
            slot.next_clients.clear();
        }
        self.lost_mounts.clear();
        self.lost_lookups.clear();
        self.send_startup(listener)
    }
}
