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

//! The wait after dfsctl init and join.  Interrupting it does not stop the join.

use crate::client::{self, Records, Reply};
use crate::output::{self, print, show_progress, visible};
use common::ctl::member::{APPLY_STOPPED, LOG_DISK_FULL, RESYNC_DISK_FULL, two_voters_warning};
use common::ctl::{CtlPeer, CtlReq, CtlSummary, MemberRole, MountState, PeerState, Role};
use common::{fatalx, log_warnx};
use std::path::Path;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long the socket may be unreachable; longer than raftd takes to restart.
const RESTART_TIMEOUT: Duration = Duration::from_secs(90);
/// How long to wait for the mounts.  Those with "auto no" never start by themselves.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the log or apply may be stalled.  A checkpoint can end a short stall by freeing log.
const STALL_TIMEOUT: Duration = Duration::from_secs(30);

/// After init or join: polls the node, showing its progress, until it is an up-to-date member and
/// its mounts serve, or `MOUNT_TIMEOUT` later.  Tolerates the restart of raftd in between.  Fails
/// if the node's disk stops it from catching up.
pub fn wait(socket: &Path) -> ExitCode {
    let mut last_reply = Instant::now();
    let mut member_since = None;
    let mut stalled_since = None;
    loop {
        sleep(POLL_INTERVAL);
        if let Some(records) = poll(socket) {
            last_reply = Instant::now();
            member_since = is_member(&records).then(|| member_since.unwrap_or(last_reply));
            let mut states = records.mounts.iter().map(|m| m.state);
            let is_mounted = states.all(|state| state == MountState::Serving);
            let is_done = member_since.is_some_and(|t| is_mounted || t.elapsed() > MOUNT_TIMEOUT);
            if let Some(summary) = records.summary.as_ref().filter(|_| is_done) {
                show_progress("");
                let node = summary.node;
                let cluster = visible(&summary.cluster);
                print(&format!("node {node} of cluster {cluster}\n"));
                if let Some(warning) = two_voters_warning(&records.peers) {
                    log_warnx!("warning: {warning}");
                }
                return ExitCode::SUCCESS;
            }
            if let Some(summary) = records.summary.as_ref().filter(|_| member_since.is_none()) {
                exit_if_stalled(summary, votes(&records), &mut stalled_since);
            }
            let own = records.summary.as_ref().map(|summary| summary.node);
            let sync = records.syncs.iter().find(|sync| Some(sync.node) == own);
            show_progress(&sync.map_or("catching up".into(), output::progress));
        }
        if last_reply.elapsed() > RESTART_TIMEOUT {
            show_progress("");
            fatalx!("{}: dfsd no longer answers: see the log", socket.display());
        }
    }
}

/// Exits if the node's disk keeps it from catching up.  It keeps in `since` when the stall began.
/// `votes` says that the node is a voter, which is not advised to stop.
fn exit_if_stalled(summary: &CtlSummary, votes: bool, since: &mut Option<Instant>) {
    let node = summary.node;
    let alarm = summary.alarm.as_deref().unwrap_or_default();
    let is_stalled = alarm.starts_with(LOG_DISK_FULL) || alarm.starts_with(APPLY_STOPPED);
    *since = is_stalled.then(|| since.unwrap_or_else(Instant::now));
    if alarm.starts_with(RESYNC_DISK_FULL) || since.is_some_and(|t| t.elapsed() > STALL_TIMEOUT) {
        show_progress("");
        // Stopping a voter can end the quorum that its removal needs.
        let way_out = if votes {
            String::new()
        } else {
            format!("; to give it up, stop dfsd and run dfsctl remove {node} on another node")
        };
        fatalx!("node {node}: {alarm}: make room and the join continues{way_out}");
    }
}

/// Returns the status and the resync progress, or None while raftd is restarting.
fn poll(socket: &Path) -> Option<Records> {
    let mut connection = client::connect(socket).ok()?;
    let mut records = |req: &CtlReq| match client::request(&mut connection, req, |_| ()) {
        Ok(Reply::Records(records)) => Some(records),
        _ => None,
    };
    let syncs = records(&CtlReq::ShowSync)?.syncs;
    let status = *records(&CtlReq::ShowSummary)?;
    Some(Records { syncs, ..status })
}

/// Whether this node has caught up with the cluster and, unless it joined as a learner, is a voter.
fn is_member(records: &Records) -> bool {
    let is_current = records.summary.as_ref().is_some_and(|s| s.current);
    let has_role = |own: &CtlPeer| match own.member {
        None => false,
        Some(MemberRole::Learner) => true,
        Some(_) => matches!(own.role, Role::Leader | Role::Follower),
    };
    is_current && own_entry(records).is_some_and(has_role)
}

/// Whether this node is already a voter.
fn votes(records: &Records) -> bool {
    let role = own_entry(records).map(|own| own.role);
    matches!(role, Some(Role::Leader | Role::Follower | Role::Candidate))
}

fn own_entry(records: &Records) -> Option<&CtlPeer> {
    let mut peers = records.peers.iter();
    peers.find(|peer| peer.state == PeerState::ThisNode)
}
