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
use common::imsg::{ImsgReader, Imsgbuf, Message};
use common::log::log_setverbose;
use common::msg::{ChannelKind, FusedToParent, ParentToFused};
use common::{fatal, fatalx};
use std::fmt::Display;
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

pub fn receive(parent: &mut Parent) -> Setup {
    let (mut mount, mut control, mut bulk, mut device) = (None, None, None, None);
    let mut lookups = None;
    loop {
        let mut imsg = received(parent.recv_blocking()).unwrap_or_else(|| exit_lost_parent());
        match &imsg.msg {
            ParentToFused::ReconfMount(conf) => mount = Some(conf.clone()),
            ParentToFused::SocketIpc { channel } => match channel {
                ChannelKind::Control => control = Some(received(imsg.take_fd())),
                ChannelKind::Bulk => bulk = Some(received(imsg.take_fd())),
            },
            ParentToFused::FuseFd => device = Some(received(imsg.take_fd())),
            ParentToFused::LookupFd => lookups = Some(received(imsg.take_fd())),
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

fn received<T>(result: Result<T, impl Display>) -> T {
    result.unwrap_or_else(|e| fatal!(e, "dfsd: cannot receive"))
}

fn exit_lost_parent() -> ! {
    linger();
    fatalx!("dfsd: parent process is gone: exiting")
}

/// Starts the thread that reads the parent's messages.  fused exits when the parent does.
pub fn start(mut reader: ImsgReader<ParentToFused>) {
    spawn("parent", move || loop {
        let imsg = received(reader.recv_blocking()).unwrap_or_else(|| exit_lost_parent());
        match imsg.msg {
            ParentToFused::LogVerbose(verbose) => log_setverbose(verbose),
            other => fatalx!("dfsd: unexpected message {}: exiting", other.name()),
        }
    });
}
