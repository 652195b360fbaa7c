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

//! One request to raftd over the control socket, and its reply.

use common::ctl::health::{CtlNode, CtlProblem};
use common::ctl::hook::CtlHook;
use common::ctl::member::CtlToken;
use common::ctl::snapshot::{CtlSchedule, CtlSnapshot, CtlSnapshotTotals};
use common::ctl::{
    CtlDifference, CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRecovery, CtlRep, CtlReq,
    CtlRequest, CtlResult, CtlSource, CtlSummary, CtlSync, CtlVerified, CTL_FRAME_MAX,
};
use common::imsg::{ImsgError, Imsgbuf};
use common::sys::pledge::pledge;
use common::{fatal, log_warnx};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;

pub type Connection = Imsgbuf<CtlReq, CtlRep>;

pub enum Reply {
    Records(Box<Records>),
    Result(CtlResult),
    Token(String),
    Error(String),
    /// raftd closed the connection before the reply was complete.
    Closed,
}

/// The records of one reply, sorted by kind.
#[derive(Default)]
pub struct Records {
    pub summary: Option<CtlSummary>,
    pub peers: Vec<CtlPeer>,
    pub mounts: Vec<CtlMount>,
    pub log: Option<CtlLog>,
    pub quotas: Vec<CtlQuota>,
    pub locks: Vec<CtlLock>,
    /// Each difference, with a path of the file if one is known.
    pub differing: Vec<(CtlDifference, Option<String>)>,
    pub verified: Option<CtlVerified>,
    pub syncs: Vec<CtlSync>,
    pub recoveries: Vec<CtlRecovery>,
    pub sources: Vec<CtlSource>,
    pub tokens: Vec<CtlToken>,
    /// Lines of Prometheus text.
    pub metrics: Vec<String>,
    pub requests: Vec<CtlRequest>,
    /// The number of records that raftd has left out.
    pub omitted: u64,
    pub nodes: Vec<CtlNode>,
    pub problems: Vec<CtlProblem>,
    pub hooks: Vec<CtlHook>,
    pub snapshots: Vec<CtlSnapshot>,
    pub schedules: Vec<CtlSchedule>,
    pub snapshot_totals: Option<CtlSnapshotTotals>,
}

/// Reduces this process to the given pledge(2) promises, or exits.
pub fn restrict(promises: &str) {
    pledge(promises, None).unwrap_or_else(|e| fatal!(e, "pledge"));
}

pub fn connect(socket: &Path) -> io::Result<Connection> {
    let stream = UnixStream::connect(socket)?;
    Ok(Connection::new(stream.into(), CTL_FRAME_MAX))
}

/// Sends `req` and collects the reply.  `progress` sees each progress record of a verify.
pub fn request(
    connection: &mut Connection,
    req: &CtlReq,
    progress: fn(&CtlVerified),
) -> Result<Reply, ImsgError> {
    connection.compose(req, 0, None, &[])?;
    connection.flush_blocking()?;
    let mut records = Box::<Records>::default();
    while let Some(imsg) = connection.recv_blocking()? {
        match imsg.msg {
            CtlRep::Summary(summary) => records.summary = Some(summary),
            CtlRep::Peer(peer) => records.peers.push(peer),
            CtlRep::Mount(mount) => records.mounts.push(mount),
            CtlRep::Log(log) => records.log = Some(log),
            CtlRep::Quota(quota) => records.quotas.push(quota),
            CtlRep::Lock(lock) => records.locks.push(lock),
            CtlRep::Difference(difference) => records.differing.push((difference, None)),
            CtlRep::Path(path) => {
                if let Some((_, last)) = records.differing.last_mut() {
                    *last = Some(path);
                }
            }
            CtlRep::Verified(verified) => {
                progress(&verified);
                records.verified = Some(verified);
            }
            CtlRep::Sync(sync) => records.syncs.push(sync),
            CtlRep::Source(source) => records.sources.push(source),
            CtlRep::Recovery(recovery) => records.recoveries.push(recovery),
            CtlRep::ValidToken(token) => records.tokens.push(token),
            CtlRep::Warning(text) => log_warnx!("warning: {text}"),
            CtlRep::Metric(line) => records.metrics.push(line),
            CtlRep::Request(request) => records.requests.push(request),
            CtlRep::Omitted(count) => records.omitted = count,
            CtlRep::Node(node) => records.nodes.push(node),
            CtlRep::Problem(problem) => records.problems.push(problem),
            CtlRep::Hook(hook) => records.hooks.push(hook),
            CtlRep::Snapshot(snapshot) => records.snapshots.push(snapshot),
            CtlRep::Schedule(schedule) => records.schedules.push(schedule),
            CtlRep::SnapshotTotals(totals) => records.snapshot_totals = Some(totals),
            CtlRep::Token(token) => return Ok(Reply::Token(token)),
            CtlRep::Error(e) => return Ok(Reply::Error(e)),
            // Only dfsctl lock gets these, and it reads them itself.
            CtlRep::Locked(_) | CtlRep::LockLost => return Ok(Reply::Closed),
            CtlRep::End => return Ok(Reply::Records(records)),
            CtlRep::Result(result) => return Ok(Reply::Result(result)),
        }
    }
    Ok(Reply::Closed)
}
