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

//! The question of dfsctl recover, with the loss that the status of the node reveals.

use crate::client::Records;
use common::ctl::{CtlPeer, PeerState};

const UNKNOWN: &str = "This node does not know how many log entries it lacks, if any.";
const IN_RESYNC: &str = "This node is in a resync, and has at most its copy from before that,
  even if it has served newer files: see \"The old copy in a resync\" in dfs-repair(7).";

/// The warning that follows the status `records`.  It ends with the prompt.
pub fn question(records: &Records) -> String {
    let loss = known_loss(records);
    format!(
        "
Use this only if a majority of the nodes is permanently lost.  This node becomes
a one-node cluster and continues from the last log entry that it has:

- Acknowledged changes that did not reach this node are lost.
  {loss}
- Entries in this node's log that were not committed become committed.
- The other nodes can return only as new members.  If one is still running,
  there are two clusters of this name until it reaches this node and stops.

Type the name of the cluster to go on: "
    )
}

/// The sentences about what this node is known to lack.
fn known_loss(records: &Records) -> String {
    let mut peers = records.peers.iter();
    let Some(own) = peers.find(|peer| peer.state == PeerState::ThisNode) else {
        return UNKNOWN.into();
    };
    // During a resync, neither the log nor the age tells how far the node's whole copy goes.
    let mut problems = records.problems.iter();
    if problems.any(|problem| problem.node == Some(own.id) && problem.kind == "resync") {
        return IN_RESYNC.into();
    }
    let entries = missing_entries(records, own);
    let entries = entries.as_deref().unwrap_or(UNKNOWN);
    let age = match records.summary.as_ref().and_then(|summary| summary.age) {
        Some(age) => format!("It was last current {age} s ago, and has all earlier changes."),
        None => format!(
            "It has not been current since its start, {} s ago.",
            own.since
        ),
    };
    format!("{entries}\n  {age}")
}

/// The sentence about the log entries that this node, `own`, lacks.  The pings of the peers have
/// told how long their logs were.  None if no peer is known to have had more.
fn missing_entries(records: &Records, own: &CtlPeer) -> Option<String> {
    let applied = records.summary.as_ref().map(|summary| summary.applied);
    let last = own.matched.max(applied)?;
    let longest = records.peers.iter().max_by_key(|peer| peer.matched)?;
    let entries = match longest.matched?.saturating_sub(last) {
        0 => return None,
        1 => "1 log entry".into(),
        count => format!("{count} log entries"),
    };
    let node = longest.id;
    Some(format!(
        "This node lacks at least {entries} that node {node} had."
    ))
}
