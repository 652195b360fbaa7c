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

use super::Node;
use crate::env::clock::timeout;
use crate::env::exit;
use crate::env::net::{read_ready, readiness};
use crate::raft::proposer::journal::{self, Journal};
use crate::store::history::{self, WriteHistory};
use crate::util::Mutex;
use common::conf::{Conf, MountId, Secret};
use common::ctl::{CtlRep, CtlResult};
use common::imsg::{Imsg, Imsgbuf, Message, ReadStatus};
use common::log::log_setverbose;
use common::msg::RaftdToParent::{CtlMount, CtlReload, CtlRestart, CtlUmount};
use common::msg::{ChannelKind, MountKey, ParentToRaftd, RaftdToParent};
use common::sys::notifier::Notifier;
use common::{fatal, fatalx, log_warn};
use std::collections::HashMap;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;
use tokio::net::UnixStream;
use tokio::sync::oneshot;

/// The parent answers an action within this time, even if a mount fails to start.
pub const ACTION_TIMEOUT: Duration = Duration::from_secs(60);

pub type ParentChannel = Imsgbuf<RaftdToParent, ParentToRaftd>;

/// Maps the memory that the parent keeps across restarts of raftd.
fn map_shared(object: OwnedFd) -> (Journal, WriteHistory) {
    let words = common::sys::shared::map(object, journal::WORDS + history::WORDS);
    let words = words.unwrap_or_else(|e| fatal!(e, "journal"));
    let (journal, history) = words.split_at(journal::WORDS);
    (Journal::open(journal), WriteHistory::open(history))
}

/// What the parent sends before IMSG_STARTUP.
pub struct Startup {
    pub conf: Conf,
    pub secret: Option<Secret>,
    pub listener: OwnedFd,
    pub control: OwnedFd,
    pub journal: Journal,
    pub history: WriteHistory,
    pub live_mounts: Vec<MountKey>,
    /// One socket per `discover` source, in the order of dfsd.conf.
    pub sources: Vec<OwnedFd>,
    /// Messages with sockets of mounts, to be handled once the node runs.
    pub sockets: Vec<Imsg<ParentToRaftd>>,
}

/// Adds one of the messages in which the parent sends a configuration to `partial`; returns the
/// complete configuration after the last one.  Any other message is fatal.
fn receive_conf(partial: &mut Option<Conf>, msg: ParentToRaftd) -> Option<Conf> {
    match (msg, partial.as_mut()) {
        (ParentToRaftd::ReconfConf(mut conf), _) => {
            conf.peers = Vec::new();
            conf.mounts = Vec::new();
            *partial = Some(conf);
        }
        (ParentToRaftd::ReconfPeer(peer), Some(conf)) => conf.peers.push(peer),
        (ParentToRaftd::ReconfMount(mount), Some(conf)) => conf.mounts.push(mount),
        (ParentToRaftd::ReconfPeer(_) | ParentToRaftd::ReconfMount(_), None) => {}
        (ParentToRaftd::ReconfEnd, Some(_)) => return partial.take(),
        (ParentToRaftd::ReconfEnd, None) => {
            fatalx!("dispatch_parent: IMSG_RECONF_END without IMSG_RECONF_CONF")
        }
        (other, _) => fatalx!("dispatch_parent: unexpected {}", other.name()),
    }
    None
}

/// Receives a configuration and nothing else.  Runs as root, before any thread exists.
pub fn read_conf(channel: &mut ParentChannel) -> Conf {
    let mut partial = None;
    while let Some(imsg) = channel
        .recv_blocking()
        .unwrap_or_else(|e| fatal!(e, "parent"))
    {
        if let Some(conf) = receive_conf(&mut partial, imsg.msg) {
            return conf;
        }
    }
    fatalx!("parent: incomplete configuration")
}

fn take_fd(imsg: &mut Imsg<ParentToRaftd>) -> OwnedFd {
    imsg.take_fd().unwrap_or_else(|e| fatal!(e, "parent"))
}

/// Receives the present configuration, the cluster secret and the sockets from the parent, up to
/// IMSG_STARTUP.  A standby waits here.
pub fn startup(channel: &mut ParentChannel) -> Startup {
    let mut partial = None;
    let mut conf = None;
    let mut secret = None;
    let mut listener = None;
    let mut control = None;
    let mut sources = Vec::new();
    let mut sockets = Vec::new();
    let mut journal = None;
    let mut live_mounts = Vec::new();
    loop {
        let mut imsg = match channel.recv_blocking() {
            Ok(Some(imsg)) => imsg,
            // The parent no longer needs this process, or has logged why it exits.
            Ok(None) => exit::success(),
            Err(e) => fatal!(e, "parent"),
        };
        match &imsg.msg {
            ParentToRaftd::Listener => listener = Some(take_fd(&mut imsg)),
            ParentToRaftd::ControlFd => control = Some(take_fd(&mut imsg)),
            ParentToRaftd::SourceFd => sources.push(take_fd(&mut imsg)),
            ParentToRaftd::JournalFd => journal = Some(map_shared(take_fd(&mut imsg))),
            ParentToRaftd::LiveMounts(keys) => live_mounts.clone_from(keys),
            ParentToRaftd::Secret(received) => secret = Some(received.clone()),
            ParentToRaftd::SocketIpc { .. } | ParentToRaftd::NotifierFd(_) => sockets.push(imsg),
            ParentToRaftd::LogVerbose(verbose) => log_setverbose(*verbose),
            ParentToRaftd::Startup => break,
            _ => conf = receive_conf(&mut partial, imsg.msg).or(conf),
        }
    }
    match (conf, listener, control, journal) {
        (Some(conf), Some(listener), Some(control), Some((journal, history))) => Startup {
            journal,
            history,
            live_mounts,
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
    /// The parent has accepted dfsctl restart, which always ends this raftd.
    is_restarting: AtomicBool,
}

impl Parent {
    pub fn new(channel: ParentChannel) -> io::Result<Arc<Parent>> {
        let socket = readiness(&channel.as_fd().try_clone_to_owned()?)?;
        Ok(Arc::new(Parent {
            channel: Mutex::new(channel),
            socket,
            waiting: Mutex::default(),
            next: AtomicU32::new(1),
            is_restarting: AtomicBool::new(false),
        }))
    }

    /// Sends a message.  That could block, but messages are small and rare: the socket has space.
    pub fn send(&self, msg: &RaftdToParent) {
        let mut channel = self.channel.lock();
        if let Err(e) = channel.compose(msg, 0, None, &[]) {
            fatal!(e, "parent");
        }
        if let Err(e) = channel.flush_blocking() {
            log_warn!(e, "parent");
        }
    }

    /// From now on, `ask` answers Busy to the commands that a restart excludes.
    pub fn note_restart(&self) {
        self.is_restarting.store(true, Ordering::Relaxed);
    }

    /// Forwards a command of dfsctl to the parent, and waits up to `ACTION_TIMEOUT` for the result.
    /// `message` builds the command from a new request number, by which the reply is matched.
    pub async fn ask(&self, message: impl FnOnce(u32) -> RaftdToParent) -> CtlRep {
        let client = self.next.fetch_add(1, Ordering::Relaxed);
        let message = message(client);
        let is_change = matches!(
            message,
            CtlReload { .. } | CtlRestart { .. } | CtlMount { .. } | CtlUmount { .. }
        );
        // The parent would say the same, but after its exec(2) it no longer reads this channel.
        if is_change && self.is_restarting.load(Ordering::Relaxed) {
            return CtlRep::Result(CtlResult::Busy);
        }
        let (tx, rx) = oneshot::channel();
        self.waiting.lock().insert(client, tx);
        self.send(&message);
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

    /// Handles the messages of the parent, beginning with those that arrived during startup
    /// (`early`).  Returns when the parent closes the channel, which tells raftd to stop.
    pub async fn serve(&self, node: &Arc<Node>, early: Vec<Imsg<ParentToRaftd>>) {
        let mut incomplete = Incomplete::default();
        for imsg in early {
            self.dispatch(imsg, node, &mut incomplete);
        }
        loop {
            match read_ready(&self.socket, || self.channel.lock().read()).await {
                Ok(ReadStatus::Closed) => return,
                Ok(_) => {}
                Err(e) => fatal!(e, "parent"),
            }
            let next = || self.channel.lock().get();
            while let Some(imsg) = next().unwrap_or_else(|e| fatal!(e, "parent")) {
                self.dispatch(imsg, node, &mut incomplete);
            }
        }
    }

    /// Handles one message after startup.  A new mount is attached once both its sockets are here.
    fn dispatch(
        &self,
        mut imsg: Imsg<ParentToRaftd>,
        node: &Arc<Node>,
        incomplete: &mut Incomplete,
    ) {
        match imsg.msg {
            ParentToRaftd::SocketIpc {
                mount,
                key,
                kernel,
                channel,
            } => {
                let fd = take_fd(&mut imsg);
                match incomplete.sockets.remove(&mount) {
                    Some((kind, first)) if kind != channel => {
                        let sockets = match channel {
                            ChannelKind::Control => [fd, first],
                            ChannelKind::Bulk => [first, fd],
                        };
                        let notifier = incomplete.notifiers.remove(&mount);
                        node.attach(mount, key, kernel, sockets, notifier);
                    }
                    _ => drop(incomplete.sockets.insert(mount, (channel, fd))),
                }
            }
            ParentToRaftd::NotifierFd(mount) => {
                let notifier = Notifier::new(take_fd(&mut imsg));
                incomplete.notifiers.insert(mount, notifier);
            }
            ParentToRaftd::HookFd {
                ref rule,
                timeout,
                pid,
            } => node.start_hook(rule.clone(), timeout, pid, take_fd(&mut imsg)),
            ParentToRaftd::ServiceFd(mount) => node.start_service(mount, take_fd(&mut imsg)),
            ParentToRaftd::LiveMounts(keys) => node.mounts.set_live(&keys),
            ParentToRaftd::HookRemoved(name) => node.hooks.remove(&name),
            ParentToRaftd::LogVerbose(verbose) => log_setverbose(verbose),
            ParentToRaftd::CtlResult { client, result } => {
                self.answer(client, CtlRep::Result(result))
            }
            ParentToRaftd::LostMounts(lost) => *node.checks.lost_mounts.lock() = lost,
            ParentToRaftd::LostLookups(lost) => *node.checks.lost_lookups.lock() = lost,
            ParentToRaftd::CtlError { client, text } => self.answer(client, CtlRep::Error(text)),
            other => {
                if let Some(conf) = receive_conf(&mut incomplete.conf, other) {
                    node.reconf(conf);
                    self.send(&RaftdToParent::ReconfDone);
                }
            }
        }
    }
}

/// The pieces received so far of values that the parent sends in several messages.
#[derive(Default)]
struct Incomplete {
    conf: Option<Conf>,
    /// The first of the two sockets of each mount.
    sockets: HashMap<MountId, (ChannelKind, OwnedFd)>,
    notifiers: HashMap<MountId, Notifier>,
}
