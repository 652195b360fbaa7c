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

//! A machine: what an operator, a client or a fault can do to it.

mod holding;
mod parent;
mod service;

pub use holding::Holding;
pub use service::ServiceFault;

use crate::kernel::{HARNESS, clock, disk, net, process};
use crate::random;
use common::conf::{Conf, DEFAULTS, MountId};
use common::fs::NodeId;
use common::msg::MountKey;
use parent::Parent;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// The largest payload of an operation.  An entry must fit in half a log segment.
pub const WRITE_MAX: usize = 16 << 10;

/// Starts the program of a service on the new mount of its volume.
type Starter = Box<dyn Fn(Arc<Holding>, MountKey) + Send + Sync>;

pub struct Host {
    pub index: usize,
    state: Mutex<State>,
    changed: Condvar,
    starter: OnceLock<Starter>,
}

struct State {
    /// The file dfsd.conf.
    conf: Conf,
    /// None while dfsd is not running.
    parent: Option<Parent>,
    raftd_starts: u64,
    fatals: Vec<Fatal>,
}

/// A fatal exit of raftd.
pub struct Fatal {
    pub message: String,
    /// raftd had not yet reported that it was ready.
    pub is_at_startup: bool,
}

impl Host {
    pub fn new(index: usize) -> Arc<Host> {
        disk::remount(index);
        let conf = Conf {
            cluster: String::new(),
            node: NodeId(0),
            name: format!("host{index}"),
            listen: (net::address(index), DEFAULTS.port).into(),
            data: DEFAULTS.data.into(),
            socket: format!("dfsd.{index}.sock").into(),
            socket_group: None,
            skips_drive_flush: false,
            lock_lease: DEFAULTS.lock_lease,
            log_limit: crate::tuning::log_limit(),
            log_slow: DEFAULTS.log_slow,
            reserve: DEFAULTS.reserve,
            scrub_rate: *random::pick(&[DEFAULTS.scrub_rate, 256 << 10]),
            scrub_hours: None,
            // Injected damage must be found within a run.
            scrub_interval: Duration::from_secs(1),
            discover: Vec::new(),
            peers: Vec::new(),
            mounts: Vec::new(),
            hooks: Vec::new(),
            services: Vec::new(),
        };
        let state = State {
            conf,
            parent: None,
            raftd_starts: 0,
            fatals: Vec::new(),
        };
        Arc::new(Host {
            index,
            state: Mutex::new(state),
            changed: Condvar::new(),
            starter: OnceLock::new(),
        })
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }

    fn with_parent<T>(&self, f: impl FnOnce(&mut Parent) -> T) -> Option<T> {
        self.state().parent.as_mut().map(f)
    }

    /// Lets the parent act for the service process `id`, unless that has been killed.
    fn for_service<T>(&self, id: u64, f: impl FnOnce(&mut Parent) -> T) -> Option<T> {
        let result = self.with_parent(|parent| parent.has_service(id).then(|| f(parent)))?;
        self.changed.notify_all();
        result
    }

    /// Sets the start command of all services.
    pub fn set_starter(&self, starter: impl Fn(Arc<Holding>, MountKey) + Send + Sync + 'static) {
        self.starter.get_or_init(|| Box::new(starter));
    }

    fn start_program(&self, holding: Arc<Holding>, key: MountKey) {
        self.starter.wait()(holding, key);
    }

    /// Affects all service processes, and returns at once.
    pub fn disturb_services(self: &Arc<Self>, fault: ServiceFault) {
        self.with_parent(|parent| parent.disturb_services(self, fault));
        self.changed.notify_all();
    }

    pub fn addr(&self) -> SocketAddr {
        self.state().conf.listen
    }

    pub fn conf(&self) -> Conf {
        self.state().conf.clone()
    }

    /// Takes effect at the next start or reload.
    pub fn edit_conf(&self, edit: impl FnOnce(&mut Conf)) {
        let mut conf = self.conf();
        edit(&mut conf);
        self.state().conf = conf;
    }

    /// Starts dfsd unless it is running, and returns at once.
    pub fn start(self: &Arc<Self>) {
        if !self.is_started() {
            trace!("h{}: start", self.index);
            net::set_power(self.index, true);
            parent::start(self);
        }
    }

    pub fn is_started(&self) -> bool {
        self.state().parent.is_some()
    }

    pub fn is_ready(&self) -> bool {
        self.with_parent(|parent| parent.is_ready()) == Some(true)
    }

    /// Stops dfsd cleanly, and waits for that.
    pub fn stop(&self) {
        trace!("h{}: stop", self.index);
        self.with_parent(Parent::stop);
        self.changed.notify_all();
        let is_stopping = |state: &mut State| state.parent.as_ref().is_some_and(|p| p.is_stopping);
        drop(self.changed.wait_while(self.state(), is_stopping));
    }

    /// The mounts survive, and the parent starts another raftd.
    pub fn kill_raftd(&self) {
        trace!("h{}: kill raftd", self.index);
        self.with_parent(|parent| parent.pid().map(process::kill));
    }

    /// Kills all processes of dfsd.  The page cache survives.
    pub fn kill(&self) {
        trace!("h{}: kill dfsd", self.index);
        self.with_parent(|parent| parent.pid().map(process::kill));
        self.state().parent = None;
        self.changed.notify_all();
    }

    pub fn power_off(&self) {
        self.kill();
        trace!("h{}: power off", self.index);
        net::set_power(self.index, false);
        disk::lose_power(self.index);
    }

    pub fn wipe(&self) {
        assert!(!self.is_started());
        trace!("h{}: wipe", self.index);
        disk::wipe(self.index);
    }

    /// Stops raftd as SIGSTOP does, and returns at once.
    pub fn pause(&self, time: Duration) {
        trace!("h{}: pause for {time:?}", self.index);
        self.with_parent(|parent| parent.pid().map(|pid| process::pause(pid, time)));
    }

    /// Suspends the machine, and returns at once.
    pub fn suspend(&self, time: Duration) {
        trace!("h{}: suspend for {time:?}", self.index);
        clock::suspend(self.index, time);
    }

    /// Connects to the control socket as root.
    pub fn control(&self) -> io::Result<OwnedFd> {
        let socket = UnixStream::connect(&self.state().conf.socket)?;
        socket.set_nonblocking(true)?;
        Ok(socket.into())
    }

    /// raftd's fatal exits since the last call.
    pub fn take_fatals(&self) -> Vec<Fatal> {
        std::mem::take(&mut self.state().fatals)
    }

    /// Starts a thread that has this machine's clocks and is suspended with it, but never killed.
    pub fn spawn<T: Send + 'static>(
        &self,
        name: &str,
        f: impl FnOnce() -> T + Send + 'static,
    ) -> JoinHandle<T> {
        let builder = thread::Builder::new().name(name.into());
        process::within(self.index, HARNESS, || builder.spawn(f)).expect("thread")
    }

    /// Identifies the live kernel mount.  A new key means a new fused, which has no state.
    pub fn mount_key(&self, mount: MountId) -> Option<MountKey> {
        self.with_parent(|parent| parent.key(mount))?
    }

    /// Waits for raftd, and returns new control and bulk channels.  None if the mount is gone.
    pub fn connect_mount(&self, mount: MountId, key: MountKey) -> Option<(OwnedFd, OwnedFd)> {
        let mut state = self.state();
        loop {
            let parent = state
                .parent
                .as_mut()
                .filter(|p| p.key(mount) == Some(key))?;
            if parent.is_ready() {
                return Some(parent.connect(mount, key));
            }
            state = self.changed.wait(state).unwrap();
        }
    }

    pub fn raftd_starts(&self) -> u64 {
        self.state().raftd_starts
    }
}
