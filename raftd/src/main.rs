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

//! raftd: consensus, the store and the network.  See lib.rs for an overview.
//!
//! dfsd(8) executes it and passes it its sockets.  It runs as _dfsd, chrooted to the data
//! directory; it never mounts, and never opens a file outside.  dfsctl(8) executes it for an
//! offline export.

#![forbid(unsafe_code)]

use common::conf::Conf;
use common::fs::NodeId;
use common::msg::{RaftdToParent, PARENT_FRAME_MAX};
use common::sys::privilege;
use common::{fatal, fatalx, log_info, proc, sys};
use raftd::cluster::discovery::Discovery;
use raftd::env::file::{inodes, MetadataExt};
use raftd::node::control::Control;
use raftd::node::parent::{self, Parent, ParentChannel, Startup};
use raftd::node::Node;
use raftd::peer::handshake::{LocalNode, NO_NODE_ID};
use raftd::store::checkpoint::Checkpoint;
use raftd::store::datadir::crash;
use raftd::store::datadir::identity::{self, StoreIdentity};
use raftd::store::datadir::known_peers::KnownPeers;
use raftd::store::salvage::offline::OfflineStore;
use raftd::store::{self, Store, StoreOptions};
use std::ffi::OsString;
use std::io::{self, Write};
use std::os::fd::{AsFd, OwnedFd};
use std::path::Path;
use std::sync::Arc;
use tokio::net::UnixListener;

/// The descriptor limit that is requested.  The result is divided into `PARTS`: one each for peers,
/// control clients of root, of other users, lock clients and file clients; two for backing files;
/// the rest for the log, the mounts and passed descriptors.
const NOFILE: u64 = 4096;
const PARTS: u64 = 9;
const PART_MAX: u64 = 128;
/// The limit that is assumed if it cannot be raised.
const NOFILE_LEAST: u64 = 256;
/// Processors per runtime thread.  The runtime's work is many small consecutive steps, most of
/// which cost less than a move to another thread.  Log flushes, the channels of fused and large
/// copies have threads of their own.
const CPUS_PER_WORKER: usize = 2;
const WORKERS_MAX: usize = 4;
/// Backing files that a salvage keeps open.
const SALVAGE_FILES: usize = 16;

/// Runs a salvage (-s), an offline export (-o), a check before a restart (-V, -n), or else the
/// daemon: receives its configuration and sockets from the parent, drops privileges, opens the data
/// directory and serves until told to stop.
fn main() {
    sys::memory::limit_arenas();
    let args: Vec<_> = std::env::args_os().skip(1).collect();
    match args.as_slice() {
        [flag, data] if flag == "-s" => salvage(Path::new(data), None),
        [flag, data, cluster] if flag == "-s" => {
            salvage(Path::new(data), Some(&cluster.to_string_lossy()))
        }
        [flag, data, options @ ..] if flag == "-o" => offline(Path::new(data), options),
        [flag] if flag == "-n" => return check_data_dir(),
        [flag] if flag == "-V" => return println!("{}", proc::version_line("raftd")),
        _ => {}
    }
    let (debug, verbose) = flags();
    let fd = proc::child_init("raftd", debug, verbose);
    if !sys::file::ORDERS_ALLOCATION {
        inodes::start().unwrap_or_else(|e| fatal!(e, "sync process"));
    }
    let mut channel = ParentChannel::new(fd, PARENT_FRAME_MAX);
    channel.allow_fdpass();
    let mut startup = parent::startup(&mut channel);

    // The last steps as root: raise the descriptor limit and enter the chroot.
    sys::memory::open_maps();
    let files = sys::rlimit::raise_nofile(NOFILE).unwrap_or_else(|e| {
        common::log_warn!(e, "setrlimit");
        NOFILE_LEAST
    });
    let part = (files / PARTS).clamp(1, PART_MAX) as usize;
    proc::drop_privileges(&startup.conf.data, false).unwrap_or_else(|e| fatalx!("{e}"));
    proc::setproctitle("raft engine");
    pledge();
    common::log::use_timer_thread();

    crash::watch(Path::new("/")).unwrap_or_else(|e| fatal!(e, "signal"));
    let store = open_store(&startup, 2 * part);
    let owner = store.identity().clone();
    startup.conf.node = owner.node;
    if owner.node != NO_NODE_ID {
        startup.conf.cluster = owner.cluster;
    }
    let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads((cpus / CPUS_PER_WORKER).clamp(1, WORKERS_MAX))
        .enable_all()
        .build()
        .unwrap_or_else(|e| fatal!(e, "runtime"));
    runtime.block_on(run(channel, startup, store, part, debug));
    log_info!("raft engine exiting");
    // Do not drop the runtime: that would wait for tasks that are blocked on a disk.
    common::log::exit(0);
}

/// Salvages a damaged data directory offline, in the same chroot and sandbox as the daemon, and
/// prints the report: dfsd -s, or dfsd -S if `cluster` is given.  On OpenBSD a child process is
/// started first, to make the sync(2) calls that the sandbox forbids.
fn salvage(data: &Path, cluster: Option<&str>) -> ! {
    common::log::log_init("raftd", true, false);
    if !sys::file::ORDERS_ALLOCATION {
        inodes::start().unwrap_or_else(|e| fatal!(e, "sync process"));
    }
    proc::drop_privileges(data, false).unwrap_or_else(|e| fatalx!("{e}"));
    pledge();
    let opts = StoreOptions {
        map_size: raftd::meta::MAP_SIZE,
        open_files: SALVAGE_FILES,
        log: Default::default(),
    };
    let report = store::salvage::run(Path::new("/"), cluster, &opts)
        .unwrap_or_else(|e| fatalx!("{}: {e}", data.display()));
    match io::stdout().write_all(report.as_bytes()) {
        Err(e) if e.kind() != io::ErrorKind::BrokenPipe => fatal!(e, "stdout"),
        _ => common::log::exit(0),
    }
}

/// Serves dfsctl -D (offline.rs).  The options are -k to go on past damage, and -f if a snapshot is
/// to be read.
fn offline(data: &Path, options: &[OsString]) -> ! {
    common::log::log_init("raftd", true, false);
    let has = |option: &str| options.iter().any(|given| given == option);
    let opened = match confine_as_owner(data) {
        Ok(()) => OfflineStore::open(Path::new("/"), has("-k"), has("-f")),
        Err(e) => Err(e.into()),
    };
    let line = match &opened {
        Ok(store) if store.losses.is_empty() => "ready".into(),
        Ok(store) => {
            let _ = io::stderr().write_all(store.losses.as_bytes());
            "losses".into()
        }
        Err(e) => common::log::reason(e),
    };
    let socket = writeln!(io::stdout(), "{line}");
    let socket = socket.and_then(|()| io::stdin().as_fd().try_clone_to_owned());
    // dfsctl reports all failures, and may close the socket at any time.
    let served = opened.and_then(|store| Ok(raftd::offline::serve(&store, socket?)?));
    common::log::exit(i32::from(served.is_err()))
}

/// Changes root to `data` and gives up the network.  Becomes the directory's owner, because a rescue
/// system may have no user _dfsd, or another ID for it.
fn confine_as_owner(data: &Path) -> io::Result<()> {
    if !privilege::is_root() {
        return Err(io::Error::other("need root privileges"));
    }
    privilege::chroot(data)?;
    let dir = raftd::env::file::fs::metadata("/")?;
    let (uid, gid) = (dir.uid(), dir.gid());
    privilege::become_user(privilege::User { uid, gid })?;
    privilege::no_new_privs()?;
    sys::pledge::pledge_child("stdio rpath wpath cpath flock", None).map(drop)
}

/// Parses the arguments; returns whether -d and -v were given.
fn flags() -> (bool, bool) {
    let (mut debug, mut verbose) = (false, false);
    for arg in std::env::args().skip(1) {
        match arg.as_str() {
            "-d" => debug = true,
            "-v" => verbose = true,
            _ => {
                eprintln!("raftd is executed by dfsd(8)");
                std::process::exit(1);
            }
        }
    }
    (debug, verbose)
}

/// Restricts raftd to these pledge(2) promises.
///
/// stdio: memory, open sockets, threads, clocks, syslog.
/// rpath wpath cpath: segments of the log, LMDB, backing files.
/// flock: LMDB's readers, and the lock of the data directory.
/// inet: accepts from peers, and connects to them.
/// unix recvfd: the sockets of each new fused, and control clients.
/// sendfd: backing files to fused, read-only.
fn pledge() {
    let promises = "stdio rpath wpath cpath flock inet unix recvfd sendfd";
    let missing = sys::pledge::pledge_child(promises, None).unwrap_or_else(|e| fatal!(e, "pledge"));
    for (mechanism, e) in missing {
        log_info!("{mechanism}: {}", common::log::reason(&e));
    }
}

/// Opens the data directory, which is the root of the chroot, and exits if it does not fit
/// dfsd.conf.  Without `peer` statements, a new directory is in no cluster, and an existing one
/// must itself record its cluster and the addresses of its peers.
fn open_store(startup: &Startup, open_files: usize) -> Arc<Store> {
    let conf = &startup.conf;
    let dir = Path::new("/");
    let (cluster, node) = static_identity(conf);
    let store = StoreOptions::new(dir, conf, open_files)
        .and_then(|opts| Store::open(dir, cluster, node, &opts));
    let data = conf.data.display();
    let store = match store {
        Ok(store) => store,
        // Paths in the error are relative to the data directory.
        Err(e) if e.is_damage() => fatalx!("{data}: {e}: see \"Salvage\" in dfsd(8)"),
        Err(e) => fatalx!("{data}: {e}"),
    };
    check_owner(conf, store.identity(), store.known_peers());
    Arc::new(store)
}

/// raftd -n: receives a configuration on stdin, and exits with an error if the data directory does
/// not fit it.  Another raftd may be using the directory, so this only reads its small files.
fn check_data_dir() {
    common::log::log_init("raftd", true, false);
    let socket = io::stdin().as_fd().try_clone_to_owned();
    let socket = socket.unwrap_or_else(|e| fatal!(e, "stdin"));
    let conf = parent::read_conf(&mut ParentChannel::new(socket, PARENT_FRAME_MAX));
    proc::drop_privileges(&conf.data, false).unwrap_or_else(|e| fatalx!("{e}"));
    pledge();
    let (dir, data) = (Path::new("/"), conf.data.display());
    let (cluster, node) = static_identity(&conf);
    let owner =
        StoreOptions::new(dir, &conf, 0).and_then(|_| identity::inspect(dir, cluster, node));
    if let Some(owner) = owner.unwrap_or_else(|e| fatalx!("{data}: {e}")) {
        let known = KnownPeers::open(dir).unwrap_or_else(|e| fatal!(e, "{data}: peers"));
        check_owner(&conf, &owner, &known);
    }
}

/// The cluster name and node ID that dfsd.conf prescribes.  It does only with `peer` statements.
fn static_identity(conf: &Conf) -> (&str, NodeId) {
    match conf.peers.is_empty() {
        true => ("", NO_NODE_ID),
        false => (conf.cluster.as_str(), conf.node),
    }
}

/// Exits unless the node that owns the data directory can run with `conf`.
fn check_owner(conf: &Conf, owner: &StoreIdentity, known: &KnownPeers) {
    let data = conf.data.display();
    if owner.node != NO_NODE_ID && !conf.cluster.is_empty() && owner.cluster != conf.cluster {
        fatalx!("{data}: belongs to cluster \"{}\"", owner.cluster);
    }
    let knows_peers = || known.all().into_iter().any(|(node, _)| node != owner.node);
    if conf.peers.is_empty() && known.addresses().is_empty() && knows_peers() {
        fatalx!("{data}: peers are needed until all nodes have this version");
    }
    if owner.is_witness && !conf.mounts.is_empty() {
        fatalx!("{data}: a witness has no file data to mount: remove the mounts from dfsd.conf");
    }
}

/// Starts the node and serves the parent process until it closes the channel; then shuts down.
/// `part` limits the connections of each kind.  A node that was removed from the cluster (expelled)
/// accepts no peers.
async fn run(
    channel: ParentChannel,
    startup: Startup,
    store: Arc<Store>,
    part: usize,
    debug: bool,
) {
    let incarnation = store
        .next_incarnation()
        .unwrap_or_else(|e| fatal!(e, "runs"));
    let parent = Parent::new(channel).unwrap_or_else(|e| fatal!(e, "parent"));
    let checkpoint = Checkpoint::start(store.clone()).unwrap_or_else(|e| fatal!(e, "checkpoint"));
    let local =
        LocalNode::new(&startup.conf, store, startup.secret).unwrap_or_else(|e| fatal!(e, "key"));
    let (journal, live) = (startup.journal, &startup.live_mounts);
    let node = Node::start(startup.conf, local, incarnation, journal, live).await;
    let discovery = Discovery::start(&node.consensus.peers, node.conf(), startup.sources);
    let clients = Control::new(node.clone(), parent.clone(), discovery, part);
    if !node.consensus.store.is_expelled() {
        node.clone().serve_peers(startup.listener, part);
    }
    tokio::spawn(clients.serve(control_listener(startup.control)));
    node.watch_for_restart(&parent);
    proc::child_ready(debug);
    parent.send(&RaftdToParent::Ready);
    parent.serve(&node, startup.sockets).await;
    node.shutdown(checkpoint).await;
}

fn control_listener(control: OwnedFd) -> UnixListener {
    let listener = std::os::unix::net::UnixListener::from(control);
    let listening = sys::socket::listen(&listener).and_then(|()| UnixListener::from_std(listener));
    listening.unwrap_or_else(|e| fatal!(e, "control socket"))
}
