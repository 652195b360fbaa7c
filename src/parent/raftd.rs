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

//! The parent's side of the channel to raftd, which authorizes control requests before forwarding.

use super::{DEFER_LIMIT, Parent, STOP_LIMIT, Stop};
use crate::child::Child;
use common::conf::Conf;
use common::ctl::CtlResult;
use common::imsg::Message;
use common::msg::{ParentToFused, ParentToRaftd, RaftdToParent};
use common::{fatalx, log, log_info, log_warnx};
use std::iter::once;
use std::mem::take;
use std::time::Instant;

/// Splits the configuration into several messages.  raftd adopts it at ReconfEnd.
pub fn config_messages(conf: &Conf) -> impl Iterator<Item = ParentToRaftd> {
    let mut conf = conf.clone();
    let peers = take(&mut conf.peers);
    let mounts = take(&mut conf.mounts);
    once(ParentToRaftd::ReconfConf(conf))
        .chain(peers.into_iter().map(ParentToRaftd::ReconfPeer))
        .chain(mounts.into_iter().map(ParentToRaftd::ReconfMount))
        .chain([ParentToRaftd::ReconfEnd])
}

pub type Raftd = Child<ParentToRaftd, RaftdToParent>;

/// Starts a raftd, which confines itself to the data directory and waits for `Parent::send_startup`.
pub fn spawn(conf: &Conf, debug: bool) -> Result<Raftd, String> {
    let mut raftd = Child::start("raftd", debug)?;
    config_messages(conf).for_each(|msg| raftd.send(msg, None));
    Ok(raftd)
}

/// Waits until `raftd` looks up no more paths outside its chroot.
pub fn await_start(mut raftd: Raftd) -> Result<Raftd, String> {
    raftd.await_exec()?;
    // It has then been killed, and is replaced as after a crash.
    if let Err(e) = raftd.await_confinement() {
        log_warnx!("{e}");
    }
    Ok(raftd)
}

impl Parent {
    pub fn send_config(&mut self) {
        for msg in config_messages(&self.conf) {
            self.raftd.send(msg, None);
        }
    }

    /// Sends the result of a request to the control client `client`, through raftd.
    pub fn answer(&mut self, client: u32, result: CtlResult) {
        let msg = ParentToRaftd::CtlResult { client, result };
        self.raftd.send(msg, None);
    }

    /// Sends an error message to the control client `client`, through raftd.
    pub fn answer_error(&mut self, client: u32, text: String) {
        let msg = ParentToRaftd::CtlError { client, text };
        self.raftd.send(msg, None);
    }

    /// Handles the messages from raftd, including the control requests (`Ctl*`) that it forwards.
    pub fn dispatch_raftd(&mut self) {
        let now = Instant::now();
        let received = self.raftd.receive();
        let received = received.into_iter().map(|msg| (now + DEFER_LIMIT, msg));
        for (until, msg) in take(&mut self.deferred).into_iter().chain(received) {
            let stopping = self.stop != Stop::No;
            match msg {
                RaftdToParent::Ready if !self.ready => {
                    self.ready = true;
                    self.was_ready = true;
                    log_info!("ready");
                }
                RaftdToParent::Ready => fatalx!("dispatch_raftd: unexpected {}", msg.name()),
                RaftdToParent::ReconfDone => self.reconf_done(),
                RaftdToParent::Restart if stopping => {}
                RaftdToParent::Restart => self.close_raftd(Instant::now() + STOP_LIMIT),
                RaftdToParent::CtlStop { client } => {
                    self.answer(client, CtlResult::Ok);
                    self.request_stop();
                }
                RaftdToParent::CtlReload { client }
                | RaftdToParent::CtlRestart { client }
                | RaftdToParent::CtlRestartResult { client }
                | RaftdToParent::CtlLogVerbose { client, .. }
                | RaftdToParent::CtlMount { client, .. }
                | RaftdToParent::CtlUmount { client, .. }
                    if stopping =>
                {
                    self.answer(client, CtlResult::Failed);
                }
                RaftdToParent::CtlReload { client }
                | RaftdToParent::CtlRestart { client }
                | RaftdToParent::CtlMount { client, .. }
                | RaftdToParent::CtlUmount { client, .. }
                    if self.restart.is_some() || self.restart_check.is_some() =>
                {
                    self.answer(client, CtlResult::Busy);
                }
                RaftdToParent::CtlReload { .. }
                | RaftdToParent::CtlRestart { .. }
                | RaftdToParent::CtlMount { .. }
                | RaftdToParent::CtlUmount { .. }
                    if self.is_renewing() || (now < until && !self.has_servers()) =>
                {
                    self.deferred.push((until, msg));
                }
                RaftdToParent::CtlRestart { client } => self.ctl_restart(client),
                RaftdToParent::CtlRestartResult { client } => self.ctl_restart_result(client),
                RaftdToParent::CtlReload { client } => self.reload(Some(client)),
                RaftdToParent::CtlLogVerbose { client, verbose } => {
                    self.log_verbose(verbose);
                    self.answer(client, CtlResult::Ok);
                }
                RaftdToParent::CtlMount { client, mount } => self.ctl_mount(client, mount),
                RaftdToParent::CtlUmount { client, mount } => self.ctl_umount(client, mount),
            }
        }
    }

    /// When `dispatch_raftd` is to handle the deferred requests.
    pub fn requests_deadline(&self) -> Option<Instant> {
        let (until, _) = self.deferred.first().filter(|_| !self.is_renewing())?;
        Some(self.has_servers().then(Instant::now).unwrap_or(*until))
    }

    /// Turns verbose logging on or off in the parent, raftd and every fused.
    fn log_verbose(&mut self, verbose: bool) {
        log::log_setverbose(verbose);
        self.raftd.send(ParentToRaftd::LogVerbose(verbose), None);
        for fused in self.mounts.values_mut().filter_map(|s| s.fused_mut()) {
            fused.send(ParentToFused::LogVerbose(verbose), None);
        }
    }
}
