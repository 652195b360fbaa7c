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

//! Stands in for the parent process and the service manager, through raftd's real protocol.

use super::service::{ServiceFault, ServiceSlot};
use super::{Fatal, Host, State};
use crate::kernel::process::{self, Death};
use crate::kernel::{self, HARNESS, Pid, disk};
use crate::{digests, random, recoverable, report};
use common::conf::{Conf, MountId, Secret};
use common::ctl::CtlResult;
use common::imsg::{ImsgReader, ImsgWriter, Imsgbuf};
use common::msg::{ChannelKind, Kernel, MountKey, PARENT_FRAME_MAX, ParentToRaftd, RaftdToParent};
use common::service::ParentToService;
use common::sys::shared;
use common::sys::socket::socketpair;
use raftd::node::daemon;
use raftd::node::parent::{ParentChannel, startup};
use std::collections::BTreeMap;
use std::net::TcpListener;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::sync::Arc;
use std::thread::{self, sleep};
use std::time::Duration;

/// How long raftd may take to exit before it is killed.
const STOP_LIMIT: Duration = Duration::from_secs(25);
/// The pause before the service manager starts a dfsd that has failed.
const FAILURE_PAUSE: Duration = Duration::from_secs(1);

pub struct Parent {
    /// Distinguishes this start of dfsd from later ones.
    id: u64,
    conf: Conf,
    journal: OwnedFd,
    /// With the descriptors of fused's channels.
    mounts: BTreeMap<MountId, (MountKey, Vec<RawFd>)>,
    /// The service processes, by their volumes.
    services: BTreeMap<MountId, ServiceSlot>,
    raftd: Option<(Pid, ImsgWriter<ParentToRaftd>)>,
    is_ready: bool,
    was_ready: bool,
    pub is_stopping: bool,
}

impl Parent {
    fn new(id: u64, conf: Conf) -> Parent {
        let mut parent = Parent {
            id,
            conf: conf.clone(),
            journal: shared::create(Path::new("")).expect("journal"),
            mounts: BTreeMap::new(),
            services: BTreeMap::new(),
            raftd: None,
            is_ready: false,
            was_ready: false,
            is_stopping: false,
        };
        parent.reload(conf);
        parent
    }

    pub fn pid(&self) -> Option<Pid> {
        self.raftd.as_ref().map(|raftd| raftd.0)
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready && self.pid().and_then(process::death).is_none()
    }

    pub fn key(&self, mount: MountId) -> Option<MountKey> {
        self.mounts.get(&mount).map(|mount| mount.0)
    }

    fn send(&mut self, msg: ParentToRaftd, fd: Option<OwnedFd>) {
        if let Some((_, channel)) = &mut self.raftd {
            channel.compose(&msg, 0, fd, &[]).expect("compose");
            // An error means that raftd is gone, which `supervise` notices.
            let _ = channel.write();
        }
    }

    fn send_conf(&mut self) {
        let conf = self.conf.clone();
        self.send(ParentToRaftd::ReconfConf(conf.clone()), None);
        let peers = conf.peers.into_iter().map(ParentToRaftd::ReconfPeer);
        let mounts = conf.mounts.into_iter().map(ParentToRaftd::ReconfMount);
        for msg in peers.chain(mounts).chain([ParentToRaftd::ReconfEnd]) {
            self.send(msg, None);
        }
    }

    fn send_live_mounts(&mut self) {
        let keys = self.mounts.values().map(|mount| mount.0).collect();
        self.send(ParentToRaftd::LiveMounts(keys), None);
    }

    fn mount(&mut self, mount: MountId) -> CtlResult {
        if self.conf.mount(mount).is_none() {
            return CtlResult::NoSuchMount;
        } else if self.mounts.contains_key(&mount) {
            return CtlResult::AlreadyMounted;
        }
        let key = MountKey(MountKey::FIRST.0 + kernel::stamp());
        self.mounts.insert(mount, (key, Vec::new()));
        self.send_live_mounts();
        CtlResult::Ok
    }

    pub fn umount(&mut self, mount: MountId) -> CtlResult {
        let Some((_, channels)) = self.mounts.remove(&mount) else {
            return CtlResult::NotMounted;
        };
        channels.into_iter().for_each(process::hang_up);
        self.send_live_mounts();
        CtlResult::Ok
    }

    fn reload(&mut self, conf: Conf) {
        let old = std::mem::replace(&mut self.conf, conf.clone());
        for mount in old.mounts.iter().filter(|m| !conf.mounts.contains(m)) {
            self.umount(mount.id);
        }
        self.send_conf();
        for mount in conf.mounts.iter().filter(|m| m.auto) {
            self.mount(mount.id);
        }
    }

    pub fn connect(&mut self, mount: MountId, key: MountKey) -> (OwnedFd, OwnedFd) {
        let ends = [ChannelKind::Control, ChannelKind::Bulk].map(|channel| {
            let (fused, raftd) = socketpair().expect("socketpair");
            self.send(
                ParentToRaftd::SocketIpc {
                    mount,
                    key,
                    kernel: Kernel::Linux,
                    channel,
                },
                Some(raftd),
            );
            fused
        });
        self.mounts
            .insert(mount, (key, ends.iter().map(AsRawFd::as_raw_fd).collect()));
        ends.into()
    }

    /// Makes raftd exit.
    fn close(&mut self) {
        self.is_ready = false;
        if let Some((_, channel)) = &mut self.raftd {
            let _ = channel.shutdown();
        }
    }

    pub fn has_service(&self, id: u64) -> bool {
        self.services.values().any(|slot| slot.id == id)
    }

    /// Starts the process of a service unless it runs, and connects it to the present raftd.
    fn connect_service(&mut self, host: &Arc<Host>, mount: MountId) {
        let (ours, theirs) = socketpair().expect("socketpair");
        self.send(ParentToRaftd::ServiceFd(mount), Some(ours));
        let volume = self.conf.mount(mount).expect("volume");
        let slot = self.services.entry(mount);
        slot.or_insert_with(|| ServiceSlot::spawn(host, volume))
            .send(&ParentToService::RaftdFd, Some(theirs));
    }

    /// Each grant gets a new mount.
    pub fn attach_volume(&mut self, mount: MountId) -> MountKey {
        assert_eq!(self.mount(mount), CtlResult::Ok);
        self.key(mount).expect("mounted")
    }

    /// Ends the volume with its process, and replaces that or goes on with the shutdown.
    pub fn service_exited(&mut self, host: &Arc<Host>, mount: MountId) {
        self.services.remove(&mount);
        self.umount(mount);
        if self.is_stopping {
            self.stop();
        } else {
            self.connect_service(host, mount);
        }
    }

    pub fn disturb_services(&mut self, host: &Arc<Host>, fault: ServiceFault) {
        for mount in Vec::from_iter(self.services.keys().copied()) {
            match fault {
                ServiceFault::Kill => self.service_exited(host, mount),
                _ => self.services[&mount].inject(fault),
            }
        }
    }

    /// The services are handed over first.
    pub fn stop(&mut self) {
        self.is_stopping = true;
        for slot in self.services.values_mut() {
            slot.send(&ParentToService::Leave, None);
        }
        if !self.services.is_empty() {
            return;
        }
        while let Some(&mount) = self.mounts.keys().next() {
            self.umount(mount);
        }
        self.close();
    }

    fn start_raftd(&mut self, machine: &Arc<Host>) -> (Pid, ImsgReader<RaftdToParent>) {
        let host = machine.index;
        let (ours, theirs) = socketpair().expect("socketpair");
        let dir = disk::remount(host);
        recoverable::note_start(host);
        let pid = process::spawn(host, theirs, move |fd| raftd_main(host, fd, &dir));
        let mut channel = Imsgbuf::new(ours, PARENT_FRAME_MAX);
        channel.allow_fdpass();
        let (reader, writer) = channel.into_split();
        self.raftd = Some((pid, writer));
        self.send_conf();
        if !self.conf.peers.is_empty() {
            self.send(ParentToRaftd::Secret(Secret([7; 32])), None);
        }
        let listener = TcpListener::bind(self.conf.listen).expect("bind");
        self.send(ParentToRaftd::Listener, Some(listener.into()));
        let control = UnixListener::bind(&self.conf.socket).expect("bind");
        self.send(ParentToRaftd::ControlFd, Some(control.into()));
        self.send(ParentToRaftd::JournalFd, self.journal.try_clone().ok());
        self.send_live_mounts();
        self.send(ParentToRaftd::Startup, None);
        let volumes = self.conf.mounts.iter().filter(|m| m.service.is_some());
        for mount in Vec::from_iter(volumes.map(|m| m.id)) {
            self.connect_service(machine, mount);
        }
        (pid, reader)
    }

    fn dispatch(&mut self, msg: RaftdToParent, conf: Conf) {
        use RaftdToParent::*;
        let (client, result) = match msg {
            Ready => return self.is_ready = !self.is_stopping,
            ReconfDone => return,
            Restart => return self.close(),
            _ if self.is_stopping => return,
            CtlMount { client, mount } => (client, self.mount(mount.mount)),
            CtlUmount { client, mount } => (client, self.umount(mount)),
            CtlReload { client } => {
                self.reload(conf);
                (client, CtlResult::Ok)
            }
            // The log level stays as it is, because coverage.rs needs raftd's debug lines.
            CtlRestart { client }
            | CtlRestartResult { client }
            | CtlStop { client }
            | CtlLogVerbose { client, .. } => (client, CtlResult::Ok),
        };
        self.send(ParentToRaftd::CtlResult { client, result }, None);
        match msg {
            CtlRestart { .. } => self.close(),
            CtlStop { .. } => self.stop(),
            _ => {}
        }
    }
}

/// raftd's main function, without the sandbox.
fn raftd_main(host: usize, fd: OwnedFd, dir: &Path) {
    let mut channel = ParentChannel::new(fd, PARENT_FRAME_MAX);
    channel.allow_fdpass();
    let startup = startup(&mut channel);
    let store = daemon::open_store(dir, &startup.conf, *random::pick(&[4, 256]), None);
    digests::watch(host, store.clone());
    let workers = *random::pick(&[1, 1, 1, 2]);
    daemon::run(
        channel,
        startup,
        store,
        &daemon::Options {
            workers,
            connections: 128,
            debug: true,
        },
    )
}

pub fn start(host: &Arc<Host>) {
    let host = host.clone();
    let id = kernel::stamp();
    host.state().parent = Some(Parent::new(id, host.conf()));
    let builder = thread::Builder::new().name(format!("h{} dfsd", host.index));
    let run = move || while supervise(&host, id).is_some() {};
    process::within(0, HARNESS, || builder.spawn(run)).expect("thread");
}

/// Changes the state of a host, unless the dfsd `id` has ended.
fn update<T>(host: &Host, id: u64, f: impl FnOnce(&mut State) -> Option<T>) -> Option<T> {
    let mut state = host.state();
    state.parent.as_ref().filter(|parent| parent.id == id)?;
    host.changed.notify_all();
    f(&mut state)
}

/// Runs one raftd.  None if dfsd has ended.
fn supervise(host: &Arc<Host>, id: u64) -> Option<()> {
    let (pid, mut channel) = update(host, id, |state| {
        state.parent.take_if(|parent| parent.is_stopping);
        let started = state.parent.as_mut()?.start_raftd(host);
        state.raftd_starts += 1;
        Some(started)
    })?;
    let mut is_at_startup = true;
    while let Ok(Some(imsg)) = channel.recv_blocking() {
        is_at_startup &= !matches!(imsg.msg, RaftdToParent::Ready);
        update(host, id, |state| {
            state
                .parent
                .as_mut()
                .map(|parent| parent.dispatch(imsg.msg, state.conf.clone()))
        })?;
    }
    let death = reap(pid);
    let pause = update(host, id, |state| {
        let parent = state.parent.as_mut()?;
        parent.was_ready |= !is_at_startup;
        parent.raftd = None;
        parent.is_ready = false;
        match death {
            // The exit status is not available here.
            Death::Exited(line) if parent.was_ready && line.contains(": disk full: No space") => {
                return Some(FAILURE_PAUSE);
            }
            Death::Exited(line) if line.starts_with("fatal in") => {
                state.fatals.push(Fatal {
                    message: line,
                    is_at_startup,
                });
                if !parent.is_stopping {
                    *parent = Parent::new(id, state.conf.clone());
                    return Some(FAILURE_PAUSE);
                }
            }
            Death::Signal(_) if disk::has_corrupt_metadata(host.index) => {
                report::count("raftd: crash in a corrupt database");
                disk::leave_marker(host.index, "fault");
            }
            Death::Signal(signal) => fail!("crash: raftd of h{} got signal {signal}", host.index),
            Death::Exited(_) | Death::Killed => {}
        }
        Some(random::millis(2, 100))
    })?;
    sleep(pause);
    Some(())
}

fn reap(pid: Pid) -> Death {
    let kill_at = kernel::now() + STOP_LIMIT;
    loop {
        match process::death(pid) {
            Some(death) => return death,
            None if kernel::now() < kill_at => sleep(Duration::from_millis(10)),
            None => {
                report::count("raftd: killed because it did not exit");
                process::kill(pid);
            }
        }
    }
}
