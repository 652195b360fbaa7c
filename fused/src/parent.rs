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

//! The channel from the parent, dfsd: configuration and descriptors at start, log level later.

use crate::util::{linger, spawn};
use common::conf::Mount;
use common::imsg::{Imsg, ImsgReader, Imsgbuf, Message};
use common::log::log_setverbose;
use common::msg::{ChannelKind, FusedToParent, ParentToFused};
use common::{fatal, fatalx};
use std::os::fd::OwnedFd;

pub type Parent = Imsgbuf<FusedToParent, ParentToFused>;

/// What the parent sends before `Startup`.
pub struct Setup {
    pub mount: Mount,
    pub control: OwnedFd,
    pub bulk: OwnedFd,
    pub device: OwnedFd,
    /// The socket to the lookup process (state/dotdot.rs); OpenBSD only.
    pub lookups: Option<OwnedFd>,
}

/// Receives the mount's configuration and descriptors from dfsd, until `Startup` ends them.
pub fn receive(parent: &mut Parent) -> Setup {
    let (mut mount, mut control, mut bulk, mut device) = (None, None, None, None);
    let mut lookups = None;
    loop {
        let mut imsg = match parent.recv_blocking() {
            Ok(Some(imsg)) => imsg,
            Ok(None) => exit_lost_parent(),
            Err(e) => fatal!(e, "dfsd: cannot receive"),
        };
        match &imsg.msg {
            ParentToFused::ReconfMount(conf) => mount = Some(conf.clone()),
            ParentToFused::SocketIpc {
                channel: ChannelKind::Control,
            } => control = Some(take_fd(&mut imsg)),
            ParentToFused::SocketIpc {
                channel: ChannelKind::Bulk,
            } => bulk = Some(take_fd(&mut imsg)),
            ParentToFused::FuseFd => device = Some(take_fd(&mut imsg)),
            ParentToFused::LookupFd => lookups = Some(take_fd(&mut imsg)),
            ParentToFused::LogVerbose(verbose) => log_setverbose(*verbose),
            ParentToFused::Startup => break,
        }
    }
    match (mount, control, bulk, device) {
        (Some(mount), Some(control), Some(bulk), Some(device)) => Setup {
            mount,
            control,
            bulk,
            device,
            lookups,
        },
        _ => fatalx!("dfsd: startup message before all descriptors: exiting"),
    }
}

fn take_fd(imsg: &mut Imsg<ParentToFused>) -> OwnedFd {
    match imsg.take_fd() {
        Ok(fd) => fd,
        Err(e) => fatal!(e, "dfsd: cannot receive"),
    }
}

fn exit_lost_parent() -> ! {
    linger();
    fatalx!("dfsd: parent process is gone: exiting")
}

/// Starts the thread that reads the parent's messages.  fused exits when the parent does.
pub fn start(mut reader: ImsgReader<ParentToFused>) {
    spawn("parent", move || loop {
        match reader.recv_blocking() {
            Ok(Some(imsg)) => dispatch_parent(imsg.msg),
            Ok(None) => exit_lost_parent(),
            Err(e) => fatal!(e, "dfsd: cannot receive"),
        }
    });
}

fn dispatch_parent(msg: ParentToFused) {
    match msg {
        ParentToFused::LogVerbose(verbose) => log_setverbose(verbose),
        other => fatalx!("dfsd: unexpected message {}: exiting", other.name()),
    }
}
