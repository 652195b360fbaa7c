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

//! dfsctl recover: says what nobody can know, and goes on when somebody has typed the name
//! of the cluster.

#![forbid(unsafe_code)]

use crate::output::columns;
use crate::{ask as ask_raftd, print, Answer, Channel};
use common::ctl::{CtlReq, CTL_FRAME_MAX};
use common::{fatal, fatalx};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

const WARNING: &str = "
This is for a cluster that has lost a majority of its nodes for good.  This node
goes on alone, from the last entry that it has:

- What others had acknowledged, and this node did not get, is lost.  Nobody can
  tell whether there is anything of that kind.
- What this node had and the others had not agreed on counts as done from now on.
- The others can never come back as what they were.  If any of them still runs,
  there are two clusters of that name until it reaches this node and stops.

Type the name of the cluster to go on: ";

pub fn ask(socket: &str) -> CtlReq {
    let stream = match UnixStream::connect(socket) {
        Ok(stream) => stream,
        Err(e) => fatal!(e, "connect: {socket}"),
    };
    let mut channel = Channel::new(OwnedFd::from(stream), CTL_FRAME_MAX);
    let req = CtlReq::ShowSummary;
    match ask_raftd(&mut channel, &req) {
        Ok(Answer::Records(records)) => print(&columns(&req, &records)),
        Ok(_) => fatalx!("{socket}: closed"),
        Err(e) => fatal!(e, "{socket}"),
    }
    drop(channel);
    print(WARNING);
    let mut name = String::new();
    if let Err(e) = io::stdin().read_line(&mut name) {
        fatal!(e, "stdin");
    }
    CtlReq::Recover(name.trim().into())
}
