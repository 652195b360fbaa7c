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

//! The parent's state and event loop: startup, the restart of raftd, and shutdown.

mod hooks;
mod lost_mounts;
mod mounts;
mod raftd;
mod reload;

use crate::child::Child;
use crate::setup::{self, EMPTY};
use crate::{config, discover, mount};
use common::conf::{Conf, Mount, MountId, Secret};
use common::log::{self, reason};
use common::msg::{ChannelKind, ParentToRaftd, RaftdToParent};
use common::proc::{self, Exit};
use common::sys::daemon;
use common::sys::poll::{PollFd, PollFlags};
use common::sys::privilege::User;
use common::sys::signal::{Signal, Signals};
use common::{fatal, log_info, log_warn, log_warnx};
use mounts::Slot;
use std::collections::BTreeMap;
use std::fs;
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// The limit for a whole shutdown, in which raftd transfers leadership and writes a last
/// checkpoint.  rc.subr kills everything after 30 seconds.
const STOP_LIMIT: Duration = Duration::from_secs(25);
/// The part of STOP_LIMIT that unmounting may take.
const STOP_MOUNTS_LIMIT: Duration = Duration::from_secs(5);

/// The command-line options that matter after startup.
pub struct Options {
    pub debug: bool,
    pub file: PathBuf,
    pub macros: Vec<(String, String)>,
}

/// The phase of a shutdown.
#[derive(PartialEq)]
enum Stop {
    No,
    /// Waiting, since this time, for the mounts to be detached and their fused processes to exit.
    Mounts(Instant),
    /// Waiting for raftd to exit; its channel is closed.  It is killed at this time.
    Raftd(Instant),
}

pub struct Parent {
    options: Options,
    conf: Conf,
    raftd: Child<ParentToRaftd, RaftdToParent>,
    /// The cluster secret as read at startup, kept for a restart of raftd.
    secret: Option<Secret>,
    /// The sockets of the discovery sources, kept for a restart of raftd.
    sources: Vec<OwnedFd>,
    ready: bool,
    /// The command that started dfsd is still waiting to hear that it serves.
    starter_waits: bool,
    mounts: BTreeMap<MountId, Slot>,
    /// Mounts that a reload has added and that have not been started yet.
    added: Vec<MountId>,
    /// The lost mounts, as last sent to the running raftd.
    lost_mounts: Vec<MountId>,
    /// The ID for the next mount that a reload adds.  IDs are never reused.
    next_mount: u32,
    /// The reloads that are not complete, oldest first.
    reloads: Vec<reload::Reload>,
    hooks: Vec<hooks::HookSlot>,
    stop: Stop,
    /// Set while raftd is exiting for a restart: the time at which it is killed.
    restart: Option<Instant>,
    /// raftd's ends of the channels to mounts started during a restart, for the next raftd.
    pending_channels: Vec<(MountId, ChannelKind, OwnedFd)>,
}

/// Messages for raftd, each with the descriptor that it carries.
type Messages = Vec<(ParentToRaftd, Option<OwnedFd>)>;

/// Prepares the sockets that raftd cannot obtain without root.
fn raftd_sockets(conf: &Conf, sources: &[OwnedFd]) -> Result<Messages, String> {
    let copies: Vec<_> = sources.iter().map(OwnedFd::try_clone).collect();
    let listener = setup::listener(conf.listen)?;
    let control = setup::control_socket(&conf.socket)?;
    let mut sockets = vec![
        (ParentToRaftd::Listener, Some(listener)),
        (ParentToRaftd::ControlFd, Some(control)),
    ];
    for copy in copies {
        let copy = copy.map_err(|e| format!("dup: {}", reason(&e)))?;
        sockets.push((ParentToRaftd::SourceFd, Some(copy)));
    }
    Ok(sockets)
}

fn remove_socket(conf: &Conf) {
    if let Err(e) = fs::remove_file(&conf.socket) {
        log_warnx!("unlink: {}: {}", conf.socket.display(), reason(&e));
    }
}

impl Parent {
    /// Prepares directories and sockets, then starts raftd and the automatic mounts.  raftd comes
    /// first, so that no mount is attached if it cannot be executed.
    pub fn start(options: Options, conf: Conf, user: User) -> Result<Parent, String> {
        setup::check_running(&conf.socket)?;
        setup::empty_dir().map_err(|e| format!("{EMPTY}: {e}"))?;
        setup::data_dir(&conf.data, user).map_err(|e| format!("{}: {e}", conf.data.display()))?;
        for m in conf.mounts.iter().filter(|m| m.auto) {
            mount::check(&m.point).map_err(|e| format!("mount {}: {e}", m.point.display()))?;
        }
        let sources = discover::start(&conf).map_err(|e| format!("discover: {}", reason(&e)))?;
        // The secret is only for static peers: nodes that join authenticate with a token.
        let secret = match conf.peers.len() {
            0 | 1 => None,
            _ => config::read_secret(&options.file, &conf.data)?,
        };
        let sockets = raftd_sockets(&conf, &sources)?;
        setup::restrict(&conf, options.debug).map_err(|e| format!("unveil: {}", reason(&e)))?;

        let raftd = Child::start("raftd", options.debug).inspect_err(|_| remove_socket(&conf))?;
        let slot = |m: &Mount| (m.id, Slot::new(&m.point));
        let mut parent = Parent {
            raftd,
            secret,
            sources,
            ready: false,
            starter_waits: !options.debug,
            mounts: conf.mounts.iter().map(slot).collect(),
            added: Vec::new(),
            lost_mounts: Vec::new(),
            next_mount: conf.mounts.iter().map(|m| m.id.0 + 1).max().unwrap_or(0),
            reloads: Vec::new(),
            hooks: Vec::new(),
            stop: Stop::No,
            restart: None,
            pending_channels: Vec::new(),
            options,
            conf,
        };
        parent.send_startup(sockets);
        let auto = |m: &Mount| m.auto.then_some(m.id);
        let ids: Vec<MountId> = parent.conf.mounts.iter().filter_map(auto).collect();
        for id in ids {
            // A failure is logged, and does not affect the other mounts.
            let _ = parent.mount_start(id);
        }
        parent.update_hooks();
        Ok(parent)
    }

    /// The event loop: handles signals, messages from raftd and each fused, and timers.
    pub fn run(mut self, mut signals: Signals) -> ! {
        loop {
            self.wait(&signals);
            for signal in signals.take() {
                match signal {
                    Signal::SIGCHLD => self.reap(),
                    Signal::SIGHUP => self.reload(None),
                    _ => self.stop(),
                }
            }
            self.dispatch_raftd();
            for id in self.mount_ids(|_| true) {
                self.dispatch_fused(id);
            }
            self.report_started();
            self.flush();
            self.run_timers();
            self.finish_reloads();
            self.report_lost_mounts();
        }
    }

    /// Lets the command that started dfsd return, once raftd is ready and every mount either serves
    /// or has failed.  This does not wait for a quorum.
    fn report_started(&mut self) {
        if self.starter_waits && self.ready && !self.mounts.values().any(Slot::is_starting) {
            self.starter_waits = false;
            if let Err(e) = daemon::serving() {
                log_warn!(e, "stderr");
            }
        }
    }

    /// Blocks until a signal arrives, a child's socket is ready or the next timer is due.  Also
    /// relays the children's log messages.
    fn wait(&self, signals: &Signals) {
        let fused = self.mounts.values().filter_map(Slot::fused);
        let mut fds = vec![PollFd::new(signals.as_fd(), PollFlags::POLLIN)];
        fds.extend(self.raftd.poll_fd());
        fds.extend(fused.filter_map(Child::poll_fd));
        let time_left = |at: Instant| at.saturating_duration_since(Instant::now());
        log::poll(fds, self.deadline().map(time_left)).unwrap_or_else(|e| fatal!(e, "poll"));
    }

    fn deadline(&self) -> Option<Instant> {
        let stop = match self.stop {
            Stop::No => None,
            Stop::Mounts(since) => Some(since + STOP_MOUNTS_LIMIT),
            Stop::Raftd(kill_at) => Some(kill_at),
        };
        let mounts = self.mounts.values().filter_map(Slot::deadline);
        let reload = self.reload_deadline();
        let children = mounts.chain(self.hooks_deadline());
        children.chain(stop).chain(self.restart).chain(reload).min()
    }

    fn flush(&mut self) {
        self.raftd.flush();
        for fused in self.mounts.values_mut().filter_map(Slot::fused_mut) {
            fused.flush();
        }
    }

    /// Advances the mounts' timers, a restart and a shutdown.  In the last two, raftd's channel is
    /// closed once the mounts have stopped, which makes it exit.  It is killed if it is late.
    fn run_timers(&mut self) {
        let now = Instant::now();
        self.mount_timers(now);
        self.update_hooks();
        if self.restart.is_some() && !self.mounts.values().any(Slot::is_stopping) {
            self.raftd.close();
        }
        let kill_if_late = |kill_at: &mut Instant| {
            if *kill_at <= now {
                *kill_at = now + STOP_LIMIT;
                log_warnx!("raftd: did not exit in time: killing it");
                self.raftd.kill();
            }
        };
        self.restart.iter_mut().for_each(kill_if_late);
        match &mut self.stop {
            Stop::No => (),
            Stop::Mounts(since) => {
                let detached = self.mounts.values().all(Slot::is_detached);
                if detached || *since + STOP_MOUNTS_LIMIT <= now {
                    if !detached {
                        log_warnx!("mounts: not detached in time: stopping without them");
                    }
                    self.raftd.close();
                    self.stop = Stop::Raftd(*since + STOP_LIMIT);
                }
            }
            Stop::Raftd(kill_at) => kill_if_late(kill_at),
        }
    }

    fn reap(&mut self) {
        while let Some((pid, exit)) = proc::reap() {
            if pid == self.raftd.pid {
                self.raftd_exited(exit);
            }
            self.hook_exited(pid, exit);
            let _ = self.fused_exited(pid, exit) || self.unmount_exited(pid, exit);
        }
    }

    /// Sends a new raftd its configuration and sockets, and tells it to start.
    fn send_startup(&mut self, sockets: Messages) {
        self.send_config();
        if let Some(secret) = self.secret.clone() {
            self.raftd.send(ParentToRaftd::Secret(secret), None);
        }
        for (msg, socket) in sockets {
            self.raftd.send(msg, socket);
        }
        self.raftd.send(ParentToRaftd::Startup, None);
    }

    /// Begins a restart that raftd has requested, for example after init, join or a resync.  The
    /// mounts are replaced first, so that no fused sees raftd disappear.  `run_timers` closes the
    /// channel to raftd once the old fused processes have exited.
    fn restart(&mut self) {
        self.restart = Some(Instant::now() + STOP_LIMIT);
        self.close_hooks();
        for id in self.mount_ids(Slot::is_running) {
            self.mount_stop(id, true);
        }
    }

    /// Starts a new raftd after a requested restart, and gives it the sockets of the new mounts.
    fn respawn_raftd(&mut self) -> Result<(), String> {
        let sockets = raftd_sockets(&self.conf, &self.sources)?;
        self.raftd = Child::start("raftd", self.options.debug)?;
        (self.ready, self.restart) = (false, None);
        // Their clients were connected to the old raftd.
        self.reloads.clear();
        self.lost_mounts.clear();
        self.send_startup(sockets);
        self.pass_channels();
        self.mounts.values_mut().for_each(Slot::retry_now);
        Ok(())
    }

    /// Starts raftd again if it asked for a restart, and otherwise exits.  The dead mounts stay
    /// attached, so that nothing writes to the covered directories.
    fn raftd_exited(&mut self, exit: Exit) {
        self.close_hooks();
        if let Stop::Raftd(_) = self.stop {
            if exit != Exit::Exited(0) {
                log_warnx!("raftd {exit}");
            }
            self.exit(0);
        }
        // A fused that is not killed here notices the closed channel and exits cleanly.
        if mount::detaches_dead() && self.restart.is_none() {
            self.mounts.values().for_each(Slot::kill);
        }
        if self.restart.is_some() || exit == Exit::Exited(proc::RESTART) {
            match self.respawn_raftd() {
                Ok(()) => return log_info!("raftd: restarting"),
                Err(e) => log_warnx!("{e}"),
            }
        }
        log_warnx!("lost child: raftd {exit}");
        self.exit(1)
    }

    fn exit(&mut self, code: i32) -> ! {
        // The control socket has closed with raftd.  A new one keeps the next dfsd from starting
        // during the last runs of the hooks.
        let listen = || setup::control_socket(&self.conf.socket);
        let socket = self.awaits_hooks().then(listen).transpose();
        self.finish_hooks();
        match &socket {
            Ok(_) => remove_socket(&self.conf),
            // The path may belong to the next dfsd.
            Err(e) => log_warnx!("{e}"),
        }
        log_info!("terminating");
        log::exit(code)
    }

    /// Begins a shutdown.  The mounts stop first, while raftd can still accept their writes.
    fn stop(&mut self) {
        if self.stop != Stop::No {
            return;
        }
        self.stop = Stop::Mounts(Instant::now());
        self.close_hooks();
        self.added.clear();
        for id in self.mount_ids(|_| true) {
            self.mount_stop(id, false);
        }
    }
}
