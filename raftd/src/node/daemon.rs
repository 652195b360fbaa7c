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

//! The life of the daemon inside its sandbox: opens the data directory, serves, and shuts down.

use super::Node;
use super::control::Control;
use super::parent::{Parent, ParentChannel, Startup};
use crate::cluster::discovery::Discovery;
use crate::env::task::spawn;
use crate::env::{exit, file};
use crate::peer::handshake::{LocalNode, NO_NODE_ID};
use crate::store::checkpoint::Checkpoint;
use crate::store::datadir::identity::{self, StoreIdentity};
use crate::store::datadir::known_peers::KnownPeers;
use crate::store::{Store, StoreOptions};
use common::conf::Conf;
use common::fs::NodeId;
use common::msg::RaftdToParent;
use common::{fatal, fatalx, log_info, log_warn, proc, sys};
use std::os::fd::OwnedFd;
use std::path::Path;
use std::sync::Arc;
use tokio::net::UnixListener;

pub struct Options {
    /// The threads of the runtime.
    pub workers: usize,
    /// The limit for each kind of connection.
    pub connections: usize,
    /// Keep logging to stderr.
    pub debug: bool,
}

/// Opens the data directory, and exits if it does not fit dfsd.conf.  Without `peer` statements, a
/// new directory is in no cluster, and an existing one must itself record its cluster and the
/// addresses of its peers.  Only tests give a `segment_size` for the log.
pub fn open_store(
    dir: &Path,
    conf: &Conf,
    open_files: usize,
    segment_size: Option<u64>,
) -> Arc<Store> {
    let (cluster, node) = static_identity(conf);
    let store = StoreOptions::new(dir, conf, open_files).and_then(|mut opts| {
        opts.log.wal.segment_size = segment_size.unwrap_or(opts.log.wal.segment_size);
        Store::open(dir, cluster, node, &opts)
    });
    let data = conf.data.display();
    let store = match store {
        Ok(store) => store,
        Err(e) if e.is_damage() => fatalx!("{data}: {e}: see \"Salvage\" in dfs-repair(7)"),
        Err(e) if e.is_full_disk() => exit::disk_full(data),
        Err(e) => fatalx!("{data}: {e}"),
    };
    check_owner(conf, store.identity(), store.known_peers());
    Arc::new(store)
}

/// Exits if the data directory does not fit `conf`.  Another raftd may be using the directory, so
/// this only reads its small files, and adds the spare files that an older release lacks.
pub fn check_store(dir: &Path, conf: &Conf) {
    let data = conf.data.display();
    let (cluster, node) = static_identity(conf);
    let owner = StoreOptions::new(dir, conf, 0).and_then(|_| identity::inspect(dir, cluster, node));
    if let Some(owner) = owner.unwrap_or_else(|e| fatalx!("{data}: {e}")) {
        let known = KnownPeers::open(dir).unwrap_or_else(|e| fatal!(e, "{data}: peers"));
        check_owner(conf, &owner, &known);
        if let Err(e) = file::inodes::provision(dir) {
            log_warn!(e, "{data}: cannot create spare files");
        }
    }
}

/// The cluster name and node ID that dfsd.conf prescribes.  Without `peer` statements it prescribes
/// none, and the result is an empty name and `NO_NODE_ID`.
fn static_identity(conf: &Conf) -> (&str, NodeId) {
    if conf.peers.is_empty() {
        ("", NO_NODE_ID)
    } else {
        (conf.cluster.as_str(), conf.node)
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

/// Runs the node until the parent process closes the channel, and exits.
pub fn run(channel: ParentChannel, mut startup: Startup, store: Arc<Store>, opts: &Options) -> ! {
    let owner = store.identity().clone();
    startup.conf.node = owner.node;
    if owner.node != NO_NODE_ID {
        startup.conf.cluster = owner.cluster;
    }
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(opts.workers)
        .enable_all()
        .build()
        .unwrap_or_else(|e| fatal!(e, "runtime"));
    runtime.block_on(serve(channel, startup, store, opts));
    log_info!("raft engine exiting");
    // Do not drop the runtime: that would wait for tasks that are blocked on a disk.
    exit::success()
}

/// Starts the node, serves the parent process and shuts down.  A node that was removed from the
/// cluster (expelled) accepts no peers.
async fn serve(channel: ParentChannel, startup: Startup, store: Arc<Store>, opts: &Options) {
    let incarnation = store.next_incarnation().unwrap_or_else(|e| {
        if file::is_full(&e) {
            exit::disk_full("runs")
        } else {
            fatal!(e, "runs")
        }
    });
    let parent = Parent::new(channel).unwrap_or_else(|e| fatal!(e, "parent"));
    let checkpoint = Checkpoint::start(store.clone()).unwrap_or_else(|e| fatal!(e, "checkpoint"));
    if common::sys::mount::MARKS_WRITEBACK {
        store.history.get_or_init(|| startup.history);
    }
    let local =
        LocalNode::new(&startup.conf, store, startup.secret).unwrap_or_else(|e| fatal!(e, "key"));
    let journal = startup.journal;
    let live = &startup.live_mounts;
    let node = Node::start(startup.conf, local, incarnation, journal, live).await;
    let discovery = Discovery::start(&node.consensus.peers, node.conf(), startup.sources);
    let clients = Control::new(node.clone(), parent.clone(), discovery, opts.connections);
    if !node.consensus.store.is_expelled() {
        node.clone().serve_peers(startup.listener, opts.connections);
    }
    spawn(clients.serve(control_listener(startup.control)));
    node.watch_for_restart(&parent);
    proc::child_ready(opts.debug);
    parent.send(&RaftdToParent::Ready);
    parent.serve(&node, startup.sockets).await;
    node.shutdown(checkpoint).await;
}

fn control_listener(control: OwnedFd) -> UnixListener {
    let listener = std::os::unix::net::UnixListener::from(control);
    let listening = sys::socket::listen(&listener).and_then(|()| UnixListener::from_std(listener));
    listening.unwrap_or_else(|e| fatal!(e, "control socket"))
}
