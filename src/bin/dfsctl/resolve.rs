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

//! Translates the name of a node in a command to its ID.  That precedes the confirmation, so a
//! rename cannot redirect a command that has been confirmed.

use crate::client::{self, Records, Reply};
use crate::watchdog::Watchdog;
use common::ctl::{CtlPeer, CtlReq};
use common::fs::NodeId;
use common::{fatal, fatalx};
use std::path::Path;

/// The node called `name`.  Exits unless there is exactly one.
pub fn node_id(name: &str, socket: &Path) -> NodeId {
    let candidates = show(&CtlReq::ShowNames, socket).names.candidates(name);
    match candidates.as_slice() {
        [] => fatalx!("{name}: no such node: see dfsctl show names"),
        [id] => *id,
        ids => {
            let peers = show(&CtlReq::ShowPeers, socket).peers;
            let nodes = Vec::from_iter(ids.iter().map(|id| describe(*id, &peers))).join(" or ");
            fatalx!("{name}: ambiguous name: use the ID of {nodes}")
        }
    }
}

fn describe(id: NodeId, peers: &[CtlPeer]) -> String {
    match peers.iter().find(|peer| peer.id == id) {
        Some(peer) => format!("node {id} ({}, {})", peer.addr, peer.state),
        None => format!("node {id}"),
    }
}

/// Sends a Show request and returns its records.  Exits on any failure.
pub fn show(req: &CtlReq, socket: &Path) -> Records {
    let _watchdog = Watchdog::for_request(req, socket);
    let path = socket.display();
    let mut connection = client::connect(socket).unwrap_or_else(|e| fatal!(e, "connect: {path}"));
    match client::request(&mut connection, req, |_| ()) {
        Ok(Reply::Records(records)) => *records,
        Ok(Reply::Error(e)) => fatalx!("{e}"),
        Ok(Reply::Result(result)) => fatalx!("names of nodes: {result}"),
        Ok(_) => fatalx!("{path}: closed by dfsd: see the log"),
        Err(e) => fatal!(e, "{path}"),
    }
}
