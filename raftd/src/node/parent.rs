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

//! The channel to the parent process.  A malformed message is fatal: it is a bug or an attack.

use super::socket::{read_ready, readiness};
use super::Node;
use crate::env::clock::timeout;
use crate::env::exit;
use crate::util::Mutex;
use common::conf::{Conf, Mount, MountId, Peer, Secret};
use common::ctl::{CtlRep, CtlReq, CtlResult};
use common::imsg::{Imsg, ImsgError, Imsgbuf, ReadStatus};
use common::log::log_setverbose;
use common::msg::{ChannelKind, ParentToRaftd, RaftdToParent};
use common::{fatal, fatalx, log_warn};
use std::collections::HashMap;
use std::io;
use std::os::fd::OwnedFd;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::Arc;
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::oneshot;

/// The parent answers an action within this time, even if a mount fails to start.
pub const ACTION_TIMEOUT: Duration = Duration::from_secs(60);

pub type ParentChannel = Imsgbuf<RaftdToParent, ParentToRaftd>;

/// What the parent sends before IMSG_STARTUP.
pub struct Startup {
    pub conf: Conf,
    pub secret: Option<Secret>,
    pub listener: OwnedFd,
    pub control: OwnedFd,
    /// One socket per `discover` source, in the order of dfsd.conf.
    pub sources: Vec<OwnedFd>,
    /// Messages with sockets of mounts, to be handled once the node runs.
    pub sockets: Vec<Imsg<ParentToRaftd>>,
}

/// A configuration that is being received, in several messages.
#[derive(Default)]
struct Reconf {
    conf: Option<Conf>,
    peers: Vec<Peer>,
    mounts: Vec<Mount>,
}

impl Reconf {
    /// Adds one of the messages in which the parent sends a configuration; returns the complete
    /// configuration after the last one.
    fn add(&mut self, msg: ParentToRaftd) -> Option<Conf> {
        match msg {
            ParentToRaftd::ReconfConf(conf) => {
                *self = Reconf {
                    conf: Some(conf),
                    ..Reconf::default()
                }
            }
            ParentToRaftd::ReconfPeer(peer) => self.peers.push(peer),
            ParentToRaftd::ReconfMount(mount) => self.mounts.push(mount),
            ParentToRaftd::ReconfEnd => {
                let Reconf {
                    conf,
                    peers,
                    mounts,
                } = std::mem::take(self);
                let Some(mut conf) = conf else {
                    fatalx!("dispatch_parent: IMSG_RECONF_END without IMSG_RECONF_CONF");
                };
                conf.peers = peers;
                conf.mounts = mounts;
                return Some(conf);
            }
            other => unexpected(&other),
        }
        None
    }
}

fn unexpected(msg: &ParentToRaftd) -> ! {
    use common::imsg::Message;
    fatalx!("dispatch_parent: unexpected {}", msg.name())
}

fn fatal_imsg(e: ImsgError) -> ! {
    fatal!(e, "parent")
}

/// Receives the configuration, the cluster secret and the sockets from the parent, up to
/// IMSG_STARTUP.  Runs as root, before any thread exists.
pub fn startup(channel: &mut ParentChannel) -> Startup {
    let mut reconf = Reconf::default();
    let (mut conf, mut secret, mut listener, mut control) = (None, None, None, None);
    let (mut sources, mut sockets) = (Vec::new(), Vec::new());
    loop {
        let mut imsg = match channel.recv_blocking() {
            Ok(Some(imsg)) => imsg,
            // The parent has exited, and has logged why.
            Ok(None) => exit::success(),
            Err(e) => fatal_imsg(e),
        };
        match &imsg.msg {
            ParentToRaftd::Listener => {
                listener = Some(imsg.take_fd().unwrap_or_else(|e| fatal_imsg(e)))
            }
            ParentToRaftd::ControlFd => {
                control = Some(imsg.take_fd().unwrap_or_else(|e| fatal_imsg(e)))
            }
            ParentToRaftd::SourceFd => {
                sources.push(imsg.take_fd().unwrap_or_else(|e| fatal_imsg(e)))
            }
            ParentToRaftd::Secret(received) => secret = Some(received.clone()),
            ParentToRaftd::SocketIpc { .. } => sockets.push(imsg),
            ParentToRaftd::LogVerbose(verbose) => log_setverbose(*verbose),
            ParentToRaftd::Startup => break,
            _ => conf = reconf.add(imsg.msg).or(conf),
        }
    }
    match (conf, listener, control) {
        (Some(conf), Some(listener), Some(control)) => Startup {
            conf,
            secret,
            listener,
            control,
            sources,
            sockets,
        },
        _ => fatalx!("dispatch_parent: IMSG_STARTUP before configuration and sockets"),
    }
}

/// The channel to the parent inside the runtime.  One task reads it; any may send.
pub struct Parent {
    channel: Mutex<ParentChannel>,
    socket: UnixStream,
    /// Control clients that wait for a result, by request number.
    waiting: Mutex<HashMap<u32, oneshot::Sender<CtlRep>>>,
    next: AtomicU32,
}

impl Parent {
    pub fn new(channel: ParentChannel) -> io::Result<Arc<Parent>> {
        use std::os::fd::AsFd;
        let socket = readiness(&channel.as_fd().try_clone_to_owned()?)?;
        Ok(Arc::new(Parent {
            channel: Mutex::new(channel),
            socket,
            waiting: Mutex::default(),
            next: AtomicU32::new(1),
        }))
    }

    /// Sends a message and blocks until it is written.  Messages are small and rare, so the socket
    /// has space.
    pub fn send(&self, msg: &RaftdToParent) {
        let mut channel = self.channel.lock();
        let sent = channel.compose(msg, 0, None, &[]);
        if let Err(e) = sent {
            fatal_imsg(e);
        }
        if let Err(e) = channel.flush_blocking() {
            log_warn!(e, "parent");
        }
    }

    /// Forwards a request of dfsctl to the parent, and waits for the result.
    pub async fn ask(&self, req: CtlReq) -> CtlRep {
        let client = self.next.fetch_add(1, Ordering::Relaxed);
        let msg = match req {
            CtlReq::LogVerbose(verbose) => RaftdToParent::CtlLogVerbose { client, verbose },
            CtlReq::Reload => RaftdToParent::CtlReload { client },
            CtlReq::Stop => RaftdToParent::CtlStop { client },
            CtlReq::Mount(mount) => RaftdToParent::CtlMount { client, mount },
            CtlReq::Umount(mount) => RaftdToParent::CtlUmount { client, mount },
            _ => return CtlRep::Result(CtlResult::Failed),
        };
        let (tx, rx) = oneshot::channel();
        self.waiting.lock().insert(client, tx);
        self.send(&msg);
        let result = match timeout(ACTION_TIMEOUT, rx).await {
            Ok(Ok(result)) => result,
            _ => CtlRep::Result(CtlResult::Failed),
        };
        self.waiting.lock().remove(&client);
        result
    }

    /// Passes the parent's reply to a control client, unless it has stopped waiting.
    fn answer(&self, client: u32, rep: CtlRep) {
        if let Some(tx) = self.waiting.lock().remove(&client) {
            let _ = tx.send(rep);
        }
    }

    /// Handles the messages of the parent process: first those that arrived during startup
    /// (`early`), then all further ones.  Returns when the parent closes the channel, which tells
    /// raftd to stop.
    pub async fn serve(&self, node: &Arc<Node>, early: Vec<Imsg<ParentToRaftd>>) {
        let mut dispatch = Dispatch {
            reconf: Reconf::default(),
            pairs: HashMap::new(),
        };
        for imsg in early {
            dispatch.dispatch_parent(imsg, node, self);
        }
        loop {
            match read_ready(&self.socket, || self.channel.lock().read()).await {
                Ok(ReadStatus::Closed) => return,
                Ok(_) => {}
                Err(e) => fatal!(e, "parent"),
            }
            loop {
                let imsg = self.channel.lock().get();
                match imsg {
                    Ok(Some(imsg)) => dispatch.dispatch_parent(imsg, node, self),
                    Ok(None) => break,
                    Err(e) => fatal_imsg(e),
                }
            }
        }
    }
}

struct Dispatch {
    reconf: Reconf,
    /// Mounts of which only one socket has arrived.
    pairs: HashMap<MountId, SocketPair>,
}

impl Dispatch {
    /// Handles one message of the parent process after startup: a socket of a new mount, which is
    /// attached once it has both, the result of a dfsctl request, or a piece of a reloaded
    /// configuration.
    fn dispatch_parent(
        &mut self,
        mut imsg: Imsg<ParentToRaftd>,
        node: &Arc<Node>,

        parent: &Parent,
    ) {
        match imsg.msg {
            ParentToRaftd::SocketIpc { mount, channel } => {
                let fd = imsg.take_fd().unwrap_or_else(|e| fatal_imsg(e));
                let pair = self.pairs.entry(mount).or_default();
                if let Some((control, bulk)) = pair.add(channel, fd) {
                    self.pairs.remove(&mount);
                    node.attach(mount, control, bulk);
                }
            }
            ParentToRaftd::LogVerbose(verbose) => log_setverbose(verbose),
            ParentToRaftd::CtlResult { client, result } => {
                parent.answer(client, CtlRep::Result(result))
            }
            ParentToRaftd::CtlError { client, text } => parent.answer(client, CtlRep::Error(text)),
            ParentToRaftd::Secret(_)
            | ParentToRaftd::Listener
            | ParentToRaftd::ControlFd
            | ParentToRaftd::SourceFd
            | ParentToRaftd::Startup => unexpected(&imsg.msg),
            conf_part => {
                if let Some(conf) = self.reconf.add(conf_part) {
                    node.reconf(conf);
                    parent.send(&RaftdToParent::ReconfDone);
                }
            }
        }
    }
}

/// Collects the two sockets of one fused process.
#[derive(Default)]
struct SocketPair {
    control: Option<OwnedFd>,
    bulk: Option<OwnedFd>,
}

impl SocketPair {
    /// Adds one socket; returns the control and the bulk socket once both have arrived.
    fn add(&mut self, channel: ChannelKind, fd: OwnedFd) -> Option<(OwnedFd, OwnedFd)> {
        match channel {
            ChannelKind::Control => self.control = Some(fd),
            ChannelKind::Bulk => self.bulk = Some(fd),
        }
        match (self.control.take(), self.bulk.take()) {
            (Some(control), Some(bulk)) => Some((control, bulk)),
            (control, bulk) => {
                *self = SocketPair { control, bulk };
                None
            }
        }
    }
}
