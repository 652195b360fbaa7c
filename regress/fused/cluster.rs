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

//! Three real nodes on the loopback interface: two with a simulated OpenBSD mount, and one with a
//! mount on this machine's Linux.

#![forbid(unsafe_code)]

use crate::client::{Client, Native};
use crate::kernel::Device;
use crate::node::{Node, Real};
use crate::vnode::Simulated;
use crate::{Options, directory, missing, wait_until};
use common::conf::{Conf, DEFAULTS, Peer};
use common::fs::{IO_MAX, NodeId};
use common::msg::Kernel;
use common::sys::bind;
use common::sys::mount::{KERNEL, MountFlags, fuse_mount, fuse_open};
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

/// The mount on this machine's kernel.
pub struct Linux(PathBuf);

impl Native for Linux {
    type Raftd = Real;

    fn server(&self) -> &Real {
        &Real
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.join(name)
    }
}

pub struct Cluster {
    pub a: Simulated<Real>,
    pub b: Simulated<Real>,
    pub linux: Linux,
    pub node_a: Node,
    pub node_b: Node,
    pub node_linux: Node,
}

/// The configuration of the node with this `listener`, which keeps its files in `dir`.
fn node_conf(dir: &Path, peers: &[Peer], listener: &TcpListener, options: Options) -> Conf {
    let listen = listener.local_addr().unwrap();
    let node = peers.iter().find(|peer| peer.addr == listen).unwrap().id;
    Conf {
        cluster: "test".into(),
        node,
        name: format!("n{node}"),
        listen,
        data: dir.join("data"),
        skips_drive_flush: true,
        socket: dir.join("socket"),
        socket_group: None,
        lock_lease: DEFAULTS.lock_lease,
        log_limit: DEFAULTS.log_limit,
        log_slow: DEFAULTS.log_slow,
        reserve: 64 << 20,
        scrub_rate: 0,
        scrub_hours: None,
        scrub_interval: DEFAULTS.scrub_interval,
        discover: Vec::new(),
        peers: peers.to_vec(),
        mounts: vec![options.conf(dir.join("mnt"))],
        hooks: Vec::new(),
        services: Vec::new(),
    }
}

fn start_openbsd(
    peers: &[Peer],
    listener: TcpListener,
    options: Options,
) -> (Simulated<Real>, Node) {
    let dir = directory();
    let conf = node_conf(&dir, peers, &listener, options);
    let (device, theirs) = Device::new();
    let init = device.init();
    let mount = Simulated::new(Real, device);
    let node = Node::start(dir, conf, listener, theirs, Some(mount.clone()));
    Device::check_init(init);
    (mount, node)
}

fn start_linux(peers: &[Peer], listener: TcpListener, options: Options) -> (Linux, Node) {
    let dir = directory();
    let conf = node_conf(&dir, peers, &listener, options);
    let point = conf.mounts[0].point.clone();
    fs::create_dir(&point).unwrap();
    let device = fuse_open().unwrap();
    let flags = MountFlags::default();
    fuse_mount(device.as_fd(), "test:/", &point, flags, IO_MAX as u32).unwrap();
    (Linux(point), Node::start(dir, conf, listener, device, None))
}

/// Waits until a change through this mount succeeds.
pub fn await_quorum(m: &impl Client<Real>) {
    wait_until("the mount has a quorum", || m.chmod("", 0o755).is_ok());
}

impl Cluster {
    /// Starts a cluster with the default options of dfsd.conf.  Returns None if the test must be
    /// skipped.
    pub fn start() -> Option<Cluster> {
        Cluster::with_options(Options {
            ahead: false,
            ..Options::default()
        })
    }

    /// Like `start`, with these options for each mount.
    pub fn with_options(options: Options) -> Option<Cluster> {
        if let Some(missing) = missing(true).or((KERNEL != Kernel::Linux).then_some("not Linux")) {
            println!("SKIPPED: {missing}");
            return None;
        }
        let any_port = (Ipv4Addr::LOCALHOST, 0).into();
        let listeners = [(); 3].map(|()| TcpListener::from(bind::tcp(any_port).unwrap()));
        let peers = Vec::from_iter(listeners.iter().zip(1..).map(|(listener, id)| Peer {
            id: NodeId(id),
            addr: listener.local_addr().unwrap(),
            descr: None,
        }));
        let [first, second, third] = listeners;
        let (a, node_a) = start_openbsd(&peers, first, options);
        let (b, node_b) = start_openbsd(&peers, second, options);
        let (linux, node_linux) = start_linux(&peers, third, options);
        await_quorum(&a);
        await_quorum(&b);
        await_quorum(&linux);
        Some(Cluster {
            a,
            b,
            linux,
            node_a,
            node_b,
            node_linux,
        })
    }
}

impl Drop for Cluster {
    /// Checks that no simulated kernel has rejected a reply or received a notification.
    fn drop(&mut self) {
        if !std::thread::panicking() {
            for device in [&self.a.device, &self.b.device] {
                assert_eq!((device.rejected(), device.notified()), (Vec::new(), 0));
            }
        }
    }
}
