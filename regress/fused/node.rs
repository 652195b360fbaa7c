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

//! One node with a real raftd and a real fused, for which the test acts as the parent.
//!
//! A process is replaced only when the test says so.  Its successor is executed before it is killed:
//! a new program closes its copies of the test's files, which can wait for the mount.

#![forbid(unsafe_code)]

use crate::relay::Relay;
use crate::vnode::Simulated;
use crate::{CHANNELS, Fused, channel_pair, directory, spawn_child, wait_until};
use common::conf::{Conf, Secret};
use common::imsg::{Imsgbuf, Message, ReadStatus};
use common::msg::{
    BULK_BUF, CONTROL_BUF, FusedToParent, Kernel, MountKey, ParentToRaftd, RaftdToParent,
};
use common::sys::mount::unmount;
use common::sys::notifier::Notifier;
use common::sys::shared;
use common::sys::socket::socketpair;
use nix::sys::signal::{Signal, kill};
use nix::sys::wait::{WaitPidFlag, waitpid};
use nix::unistd::{Pid, User};
use std::fs::{self, DirBuilder};
use std::net::TcpListener;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{DirBuilderExt, chown};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::process::Child;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

const KEY: MountKey = MountKey::FIRST;

/// Takes the place of the mock in a mount whose raftd is real.
#[derive(Clone)]
pub struct Real;

struct Raftd {
    child: Child,
    channel: Imsgbuf<ParentToRaftd, RaftdToParent>,
}

struct Children {
    raftd: Raftd,
    fused: Fused,
    /// fused has channels to a raftd that was killed, and will ask for new ones.
    needs_reconnect: bool,
    /// `fused` serves the mount, and is not a standby.
    is_serving: bool,
    /// The number of raftd processes so far.
    raftd_count: u32,
}

pub struct Node {
    dir: PathBuf,
    /// It has one mount.
    pub conf: Conf,
    listener: OwnedFd,
    control: OwnedFd,
    journal: OwnedFd,
    saved_state: OwnedFd,
    /// None once the node has ended.
    device: Option<OwnedFd>,
    /// The kernel behind `device`, unless it is this machine's.
    simulated: Option<Simulated<Real>>,
    children: Mutex<Children>,
}

/// Waits for the next message of a child.
fn receive<Tx: Message, Rx: Message>(channel: &mut Imsgbuf<Tx, Rx>) -> Rx {
    let mut received = None;
    wait_until("a message from a child", || {
        let is_closed = channel.read().unwrap() == ReadStatus::Closed;
        received = channel.get().unwrap();
        assert!(received.is_some() || !is_closed, "the child has exited");
        received.is_some()
    });
    received.unwrap().msg
}

/// Waits for the version frame, which a new child sends from its chroot.
fn await_confinement<Tx: Message, Rx: Message>(channel: &Imsgbuf<Tx, Rx>) {
    let has_sent = || channel.wait_readable(Some(Duration::ZERO)).unwrap();
    wait_until("a child starts", has_sent);
}

/// Stops a process, and waits until all its threads have stopped.
fn pause(child: &Child) {
    let pid = Pid::from_raw(child.id() as i32);
    kill(pid, Signal::SIGSTOP).unwrap();
    waitpid(pid, Some(WaitPidFlag::WUNTRACED)).unwrap();
}

fn raftd_log(dir: &Path, number: u32) -> PathBuf {
    dir.join(format!("raftd.{number}"))
}

impl Raftd {
    /// Executes a raftd, which then waits for `Node::start_raftd`.
    fn standby(conf: &Conf, log: &Path) -> Raftd {
        let program = Path::new(&built!("CARGO_BIN_EXE_fused")).with_file_name("raftd");
        assert!(program.exists(), "raftd is not built: run cargo build");
        let (child, channel) = spawn_child(&program, log);
        let mut raftd = Raftd { child, channel };
        raftd.send_conf(conf);
        await_confinement(&raftd.channel);
        raftd
    }

    /// raftd needs this twice: before its chroot, and before Startup.
    fn send_conf(&mut self, conf: &Conf) {
        self.send(ParentToRaftd::ReconfConf(conf.clone()), None);
        let peers = conf.peers.iter().cloned().map(ParentToRaftd::ReconfPeer);
        let mounts = conf.mounts.iter().cloned().map(ParentToRaftd::ReconfMount);
        for msg in peers.chain(mounts).chain([ParentToRaftd::ReconfEnd]) {
            self.send(msg, None);
        }
    }

    fn send(&mut self, msg: ParentToRaftd, fd: Option<OwnedFd>) {
        self.channel.compose(&msg, 0, fd, &[]).unwrap();
        self.channel.flush_blocking().unwrap();
    }

    fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

impl Drop for Raftd {
    fn drop(&mut self) {
        self.kill();
    }
}

impl Fused {
    fn standby() -> Fused {
        let fused = Fused::spawn(directory());
        await_confinement(fused.parent.as_ref().unwrap());
        fused
    }

    fn receive(&mut self) -> FusedToParent {
        receive(self.parent.as_mut().unwrap())
    }
}

impl Node {
    /// Starts raftd and fused.  `dir` has the paths in `conf`, and is removed with the node.
    /// `device` must be mounted, or have sent INIT if it is `simulated`.
    pub fn start(
        dir: PathBuf,
        conf: Conf,
        listener: TcpListener,
        device: OwnedFd,
        simulated: Option<Simulated<Real>>,
    ) -> Node {
        let user = User::from_name("_dfsd").unwrap().unwrap();
        DirBuilder::new().mode(0o700).create(&conf.data).unwrap();
        chown(&conf.data, Some(user.uid.into()), Some(user.gid.into())).unwrap();
        let control = UnixListener::bind(&conf.socket).unwrap();
        control.set_nonblocking(true).unwrap();
        let node = Node {
            listener: listener.into(),
            control: control.into(),
            journal: shared::create(&dir.join("journal")).unwrap(),
            saved_state: shared::create(&dir.join("saved_state")).unwrap(),
            device: Some(device),
            simulated,
            children: Mutex::new(Children {
                raftd: Raftd::standby(&conf, &raftd_log(&dir, 0)),
                fused: Fused::standby(),
                needs_reconnect: false,
                is_serving: false,
                raftd_count: 1,
            }),
            dir,
            conf,
        };
        node.start_raftd();
        node.promote_fused(false, |sockets| sockets);
        node
    }

    fn children(&self) -> MutexGuard<'_, Children> {
        self.children.lock().unwrap()
    }

    fn kernel(&self) -> Kernel {
        match self.simulated {
            Some(_) => Kernel::OpenBsd,
            None => Kernel::Linux,
        }
    }

    /// Gives raftd its ends of two new channels, and returns those of fused.
    fn new_channels(&self, raftd: &mut Raftd) -> [OwnedFd; 2] {
        let mount = self.conf.mounts[0].id;
        let kernel = self.kernel();
        if kernel == Kernel::Linux {
            let notifier = Notifier::open(self.device.as_ref().unwrap().as_fd()).unwrap();
            raftd.send(ParentToRaftd::NotifierFd(mount), Some(notifier));
        }
        let (control, control_peer) = channel_pair(CONTROL_BUF);
        let (bulk, bulk_peer) = channel_pair(BULK_BUF);
        for (channel, socket) in CHANNELS.into_iter().zip([control_peer, bulk_peer]) {
            let msg = ParentToRaftd::SocketIpc {
                mount,
                key: KEY,
                kernel,
                channel,
            };
            raftd.send(msg, Some(socket));
        }
        [control, bulk]
    }

    /// Makes the standby fused serve the mount, on the channels that `route` returns.
    fn promote_fused(&self, is_successor: bool, route: impl FnOnce([OwnedFd; 2]) -> [OwnedFd; 2]) {
        let mut children = self.children();
        let sockets = route(self.new_channels(&mut children.raftd));
        let lookups = self.simulated.as_ref().map(|kernel| {
            let (ours, theirs) = socketpair().unwrap();
            kernel.start_lookup_process(ours);
            theirs
        });
        let device = self.device.as_ref().unwrap().try_clone().unwrap();
        let saved_state = Some((&self.saved_state, is_successor));
        let conf = self.conf.mounts[0].clone();
        let fused = &mut children.fused;
        fused.connect(sockets);
        fused.promote(conf, (device, self.kernel()), lookups, saved_state);
        assert!(matches!(fused.receive(), FusedToParent::Ready));
        children.is_serving = true;
    }

    /// Kills raftd with SIGKILL.
    pub fn kill_raftd(&self) {
        let mut children = self.children();
        children.raftd = Raftd::standby(&self.conf, &raftd_log(&self.dir, children.raftd_count));
        children.raftd_count += 1;
        children.needs_reconnect |= children.is_serving;
    }

    /// Starts a raftd after `kill_raftd`, and connects fused to it.
    pub fn start_raftd(&self) {
        let mut children = self.children();
        let raftd = &mut children.raftd;
        raftd.send_conf(&self.conf);
        raftd.send(ParentToRaftd::Secret(Secret([7; 32])), None);
        for (msg, fd) in [
            (ParentToRaftd::Listener, &self.listener),
            (ParentToRaftd::ControlFd, &self.control),
            (ParentToRaftd::JournalFd, &self.journal),
        ] {
            raftd.send(msg, Some(fd.try_clone().unwrap()));
        }
        raftd.send(ParentToRaftd::LiveMounts(vec![KEY]), None);
        raftd.send(ParentToRaftd::Startup, None);
        assert!(matches!(receive(&mut raftd.channel), RaftdToParent::Ready));
        if std::mem::take(&mut children.needs_reconnect) {
            drop(children);
            self.reconnect();
        }
    }

    /// Waits until fused asks for new channels, and gives it those.
    pub fn reconnect(&self) {
        let mut children = self.children();
        assert!(matches!(children.fused.receive(), FusedToParent::Reconnect));
        let sockets = self.new_channels(&mut children.raftd);
        children.fused.connect(sockets);
    }

    /// Kills fused with SIGKILL.  Calls on the mount then wait for `start_fused`.
    pub fn kill_fused(&self) {
        let mut children = self.children();
        children.fused = Fused::standby();
        children.is_serving = false;
        children.needs_reconnect = false;
        if let Some(kernel) = &self.simulated {
            kernel.device.allow_repeated_reply();
        }
    }

    /// Lets a successor take over the mount after `kill_fused`.  Linux must be 6.9 or later.
    pub fn start_fused(&self) {
        self.promote_fused(true, |sockets| sockets);
    }

    /// Replaces fused by a successor whose channels lead through a relay.
    pub fn insert_relay(&self) -> Relay {
        let mut relay = Relay::default();
        self.kill_fused();
        self.promote_fused(true, |sockets| sockets.map(|socket| relay.insert(socket)));
        relay
    }

    /// Stops raftd with SIGSTOP.
    pub fn pause_raftd(&self) {
        pause(&self.children().raftd.child);
    }

    /// Stops fused with SIGSTOP.
    pub fn pause_fused(&self) {
        pause(&self.children().fused.child);
    }

    /// Lets both processes run again.
    pub fn resume(&self) {
        let children = self.children();
        for child in [&children.raftd.child, &children.fused.child] {
            kill(Pid::from_raw(child.id() as i32), Signal::SIGCONT).unwrap();
        }
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        let children = self.children.get_mut().unwrap_or_else(|e| e.into_inner());
        // The mount ends with the last descriptor of its device, of which each process has one.
        self.device = None;
        children.raftd.kill();
        let _ = children.fused.child.kill();
        match &self.simulated {
            Some(kernel) => kernel.device.hang_up(),
            None => drop(unmount(&self.conf.mounts[0].point)),
        }
        if std::thread::panicking() {
            for number in 0..children.raftd_count {
                let log = fs::read_to_string(raftd_log(&self.dir, number));
                eprint!("node {}:\n{}", self.conf.node, log.unwrap_or_default());
            }
        }
        let _ = fs::remove_dir_all(&self.dir);
    }
}
