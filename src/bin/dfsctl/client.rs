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

use common::ctl::cluster::{CtlCluster, CtlOverview};
use common::ctl::health::{CtlNode, CtlProblem};
use common::ctl::hook::CtlHook;
use common::ctl::margin::Margin;
use common::ctl::member::CtlToken;
use common::ctl::service::CtlService;
use common::ctl::snapshot::{CtlSchedule, CtlSnapshot, CtlSnapshotTotals};
use common::ctl::{
    CTL_FRAME_MAX, CtlDifference, CtlLock, CtlLog, CtlMount, CtlPeer, CtlQuota, CtlRecovery,
    CtlRep, CtlReq, CtlRequest, CtlResult, CtlSource, CtlSummary, CtlSync, CtlVerified,
};
use common::fs::{MinFree, NodeId};
use common::imsg::{ImsgError, Imsgbuf, ReadStatus};
use common::load::{NodeLoad, Row};
use common::node_name::NodeNames;
use common::sys::pledge::pledge;
use common::{fatal, log_warnx};
use std::io;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::{Duration, Instant};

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
    pub cluster: CtlCluster,
    pub overviews: Vec<CtlOverview>,
    pub names: NodeNames,
    pub mounts: Vec<CtlMount>,
    pub log: Option<CtlLog>,
    pub margin: Option<Margin>,
    pub minfree: MinFree,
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
    pub loads: Vec<NodeLoad>,
    pub load_rows: Vec<(NodeId, Row)>,
    /// The number of records that raftd has left out.
    pub omitted: u64,
    pub nodes: Vec<CtlNode>,
    pub problems: Vec<CtlProblem>,
    pub hooks: Vec<CtlHook>,
    pub services: Vec<CtlService>,
    pub snapshots: Vec<CtlSnapshot>,
    pub schedules: Vec<CtlSchedule>,
    pub snapshot_totals: Option<CtlSnapshotTotals>,
    /// Those that have not been printed.
    pub warnings: Vec<String>,
}

/// Reduces this process to the given pledge(2) promises, or exits.
pub fn restrict(promises: &str) {
    pledge(promises).unwrap_or_else(|e| fatal!(e, "pledge"));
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
    let mut records = Records::default();
    while let Some(imsg) = connection.recv_blocking()? {
        match imsg.msg {
            CtlRep::Warning(text) => log_warnx!("warning: {text}"),
            rep => {
                if let CtlRep::Verified(verified) = &rep {
                    progress(verified);
                }
                if let Some(reply) = records.add(rep) {
                    return Ok(reply);
                }
            }
        }
    }
    Ok(Reply::Closed)
}

/// Like `request`, for a reply that the command can do without.  Prints nothing.  Returns None
/// after an error or after `limit`.
pub fn request_within(connection: &mut Connection, req: &CtlReq, limit: Duration) -> Option<Reply> {
    connection.compose(req, 0, None, &[]).ok()?;
    connection.flush_blocking().ok()?;
    let mut records = Records::default();
    let deadline = Instant::now() + limit;
    loop {
        while let Some(imsg) = connection.get().ok()? {
            if let Some(reply) = records.add(imsg.msg) {
                return Some(reply);
            }
        }
        let left = deadline.checked_duration_since(Instant::now())?;
        let is_readable = connection.wait_readable(Some(left)).ok()?;
        if is_readable && connection.read().ok()? == ReadStatus::Closed {
            return Some(Reply::Closed);
        }
    }
}

impl Records {
    /// Adds one message of a reply.  Returns the reply if that was its last.
    pub fn add(&mut self, rep: CtlRep) -> Option<Reply> {
        match rep {
            CtlRep::Summary(summary) => self.summary = Some(summary),
            CtlRep::Peer(peer) => self.peers.push(peer),
            CtlRep::Cluster(cluster) => self.cluster = cluster,
            CtlRep::Overview(overview) => self.overviews.push(overview),
            CtlRep::Name(name) => self.names.0.push(name),
            CtlRep::Mount(mount) => self.mounts.push(mount),
            CtlRep::Log(log) => self.log = Some(log),
            CtlRep::Margin(margin) => self.margin = Some(margin),
            CtlRep::MinFree(minfree) => self.minfree = minfree,
            CtlRep::Quota(quota) => self.quotas.push(quota),
            CtlRep::Lock(lock) => self.locks.push(lock),
            CtlRep::Difference(difference) => self.differing.push((difference, None)),
            CtlRep::Path(path) => {
                if let Some((_, last)) = self.differing.last_mut() {
                    *last = Some(path);
                }
            }
            CtlRep::Verified(verified) => self.verified = Some(verified),
            CtlRep::Sync(sync) => self.syncs.push(sync),
            CtlRep::Source(source) => self.sources.push(source),
            CtlRep::Recovery(recovery) => self.recoveries.push(recovery),
            CtlRep::ValidToken(token) => self.tokens.push(token),
            CtlRep::Warning(text) => self.warnings.push(text),
            CtlRep::Metric(line) => self.metrics.push(line),
            CtlRep::Request(request) => self.requests.push(request),
            CtlRep::NodeLoad(load) => self.loads.push(load),
            CtlRep::LoadRow(node, row) => self.load_rows.push((node, row)),
            CtlRep::Omitted(count) => self.omitted = count,
            CtlRep::Node(node) => self.nodes.push(node),
            CtlRep::Problem(problem) => self.problems.push(problem),
            CtlRep::Hook(hook) => self.hooks.push(hook),
            CtlRep::Service(service) => self.services.push(service),
            CtlRep::Snapshot(snapshot) => self.snapshots.push(snapshot),
            CtlRep::Schedule(schedule) => self.schedules.push(schedule),
            CtlRep::SnapshotTotals(totals) => self.snapshot_totals = Some(totals),
            CtlRep::Token(token) => return Some(Reply::Token(token)),
            CtlRep::Error(e) => return Some(Reply::Error(e)),
            // Only a file session gets this.
            CtlRep::MountRoot(..) => {}
            // Only dfsctl lock gets these, and it reads them itself.
            CtlRep::Locked(_) | CtlRep::LockLost => return Some(Reply::Closed),
            CtlRep::End => return Some(Reply::Records(Box::new(std::mem::take(self)))),
            CtlRep::Result(result) => return Some(Reply::Result(result)),
        }
        None
    }
}
