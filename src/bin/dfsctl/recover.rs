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

//! dfsctl recover: shows the status and a warning, and asks for the name of the cluster as
//! confirmation.

use crate::client::{self, Reply};
use crate::output::{columns, print};
use common::ctl::CtlReq;
use common::{fatal, fatalx};
use std::io::{self, BufRead};
use std::path::Path;

const WARNING: &str = "
Use this only if a majority of the nodes is permanently lost.  This node becomes
a one-node cluster and continues from the last log entry that it has:

- Acknowledged changes that did not reach this node are lost.  There is no way
  to tell whether there are any.
- Entries in this node's log that were not committed become committed.
- The other nodes can return only as new members.  If one is still running,
  there are two clusters of this name until it reaches this node and stops.

Type the name of the cluster to go on: ";

/// Shows the status and a warning, reads the cluster's name as confirmation, and returns the
/// request that forces this node to continue alone.  raftd checks the name.
pub fn confirm(socket: &Path) -> CtlReq {
    let (name, req) = (socket.display(), CtlReq::ShowSummary);
    let mut connection = client::connect(socket).unwrap_or_else(|e| fatal!(e, "connect: {name}"));
    match client::request(&mut connection, &req, |_| ()) {
        Ok(Reply::Records(records)) => print(&columns(&req, &records)),
        Ok(_) => fatalx!("{name}: closed by dfsd: see the log"),
        Err(e) => fatal!(e, "{name}"),
    }
    drop(connection);
    print(WARNING);
    let mut line = Vec::new();
    if let Err(e) = io::stdin().lock().read_until(b'\n', &mut line) {
        fatal!(e, "stdin");
    }
    CtlReq::Recover(String::from_utf8_lossy(&line).trim().into())
}
