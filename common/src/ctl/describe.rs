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

//! The properties of each control request.  `CtlReq::describe` has no default arm, and neither do
//! the matches that serve a `Report` or a `Loss`, so a forgotten case does not compile.

use super::{CtlReq, audit::AuditReq, service::ServiceCommand, snapshot::Period};
use crate::{conf::Conf, fs::NodeId, getopt::shell_word, load::Query, snapshot::Schedule};
use std::{net::SocketAddr, path::Path};

#[derive(Default)]
pub struct Description<'a> {
    pub report: Option<Report<'a>>,
    /// The command and its arguments, without secrets, for the audit log.
    pub audit: Option<(&'static str, String)>,
    pub loss: Option<Loss<'a>>,
    flags: &'static [Flag],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Flag {
    /// Any user of the socket may send it.  All other requests need root.
    Public,
    /// It is refused before init or join.
    Cluster,
    /// raftd waits for a quorum before it reports, so dfsctl waits longer.
    Quorum,
    /// The reply can contain node IDs, so raftd adds the names.
    Names,
    /// It takes over its connection, because it runs for long or restarts raftd.
    Last,
    /// Its start is logged too, because it runs for long or raftd may not outlive it.
    LogStart,
    /// It changes the number of voters.
    Voters,
    /// dfsctl connects again after the restart of raftd, and waits until the node is a member.
    Joins,
    /// An argument is a token, which messages must not repeat.
    Secret,
}

/// The records that raftd collects, and that dfsctl prints as text or JSON.
#[derive(Clone, Copy)]
#[rustfmt::skip]
pub enum Report<'a> {
    Cluster, Discovery, Health, Hooks, Load(Query), Locks, Log, Metrics, MinFree, Mounts, Names,
    Peers, Quota(Option<&'a Path>), Recoveries, Requests, Services, Snapshots, Summary, Sync,
    Tokens, Verify,
}

/// What a request can destroy, about which dfsctl -I asks first.
#[derive(Clone, Copy)]
pub enum Loss<'a> {
    Address(NodeId, SocketAddr),
    Data(NodeId),
    Hold(&'a str),
    Member(NodeId),
    OpenFiles,
    Quota(&'a Path),
    Snapshots(&'a Schedule),
    ThisNode,
    Vote(NodeId),
}

impl CtlReq {
    pub fn has(&self, flag: Flag) -> bool {
        self.describe(None).flags.contains(&flag)
    }

    /// Whether this is a Show request, which needs no privileges.
    pub fn is_show(&self) -> bool {
        self.has(Flag::Public)
    }

    /// The table of control requests: for each, the report that it asks for or its text in the
    /// audit log, what it can destroy, and its flags.  `conf` only supplies the mount points for
    /// the audit log.
    #[rustfmt::skip]
    pub fn describe(&self, conf: Option<&Conf>) -> Description<'_> {
        use {CtlReq::*, Flag::*};
        let unlogged = |flags| Description { flags, ..Description::default() };
        let report = |report, flags| Description { report: Some(report), ..unlogged(flags) };
        let change = |name, arguments, loss, flags| {
            Description { audit: Some((name, arguments)), loss, ..unlogged(flags) }
        };
        let none = String::new;
        let quote = |path: &Path| shell_word(&path.to_string_lossy());
        let point = |id| conf.and_then(|c| c.mount(id)).map_or(none(), |m| quote(&m.point));
        match self {
            ShowCluster => report(Report::Cluster, &[Public, Names]),
            ShowDiscovery => report(Report::Discovery, &[Public]),
            ShowHealth => report(Report::Health, &[Public, Names]),
            ShowHooks => report(Report::Hooks, &[Public]),
            ShowLoad(query) => report(Report::Load(*query), &[Public, Cluster, Names]),
            ShowLocks => report(Report::Locks, &[Public, Names]),
            ShowLog => report(Report::Log, &[Public]),
            ShowMetrics => report(Report::Metrics, &[Public]),
            ShowMinFree => report(Report::MinFree, &[Public, Cluster, Quorum]),
            ShowMounts => report(Report::Mounts, &[Public]),
            ShowNames => report(Report::Names, &[Public, Cluster]),
            ShowPeers => report(Report::Peers, &[Public, Names]),
            ShowQuota(path) => report(Report::Quota(path.as_deref()), &[Public, Cluster, Quorum]),
            ShowRecoveries => report(Report::Recoveries, &[Public, Names]),
            ShowRequests => report(Report::Requests, &[Public, Names]),
            ShowServices => report(Report::Services, &[Public, Cluster, Names]),
            ShowSnapshots => report(Report::Snapshots, &[Public, Cluster]),
            ShowSummary => report(Report::Summary, &[Public, Names]),
            ShowSync => report(Report::Sync, &[Public, Names]),
            ShowTokens => report(Report::Tokens, &[Public, Cluster, Quorum, Names]),
            Verify => report(Report::Verify, &[Names, Last]),

            AttachFiles => unlogged(&[Cluster]),
            Audit(AuditReq::Login(_) | AuditReq::End(_)) | RestartResult => unlogged(&[]),
            Lock(_) => unlogged(&[Last]),
            Margin(_) => unlogged(&[Cluster, Quorum]),

            Audit(AuditReq::Begin { command, arguments }) =>
                change(command.name(), arguments.clone(), None, &[Last, LogStart]),
            CancelLock(number) => change("cancel", number.to_string(), None, &[]),
            CreateToken(None) => change("token", none(), None, &[Cluster]),
            CreateToken(Some(id)) =>
                change("token", id.to_string(), Some(Loss::Member(*id)), &[Cluster, Voters]),
            Drain { node, is_drained: true } => change("drain", node.to_string(), None, &[Cluster]),
            Drain { node, is_drained: false } =>
                change("undrain", node.to_string(), None, &[Cluster]),
            DropQuota(path) => change("quota -d", quote(path), Some(Loss::Quota(path)), &[Cluster]),
            DropSnapshot(name) => change("snapshot drop", shell_word(name), None, &[Cluster]),
            HoldSnapshot { name, is_held: true } =>
                change("snapshot hold", shell_word(name), None, &[Cluster]),
            HoldSnapshot { name, is_held: false } =>
                change("snapshot release", shell_word(name), Some(Loss::Hold(name)), &[Cluster]),
            Init { cluster, addr } => {
                let addr = addr.map_or(none(), |addr| format!(" {addr}"));
                change("init", shell_word(cluster) + &addr, None, &[Last, Joins])
            }
            Join { role, .. } => change("join", format!("as {role}"), None, &[Last, Joins, Secret]),
            Leave => change("leave", none(), Some(Loss::ThisNode), &[Cluster, LogStart, Voters]),
            LogVerbose(false) => change("log brief", none(), None, &[]),
            LogVerbose(true) => change("log verbose", none(), None, &[]),
            Mount(attach) => change("mount_dfs", point(attach.mount), None, &[]),
            Recover(_) => change("recover", none(), None, &[Last]),
            Rekey => change("rekey", none(), None, &[Cluster, LogStart]),
            Reload => change("reload", none(), None, &[]),
            Remove(id) =>
                change("remove", id.to_string(), Some(Loss::Member(*id)), &[Cluster, Voters]),
            Replace(id) => change("replace", id.to_string(), Some(Loss::Data(*id)), &[Cluster]),
            Restart => change("restart", none(), None, &[Last, LogStart]),
            RevokeToken(_) => change("revoke", none(), None, &[Cluster, Secret]),
            Service(name, ServiceCommand::Move(node)) =>
                change("service move", format!("{} {node}", shell_word(name)), None, &[Cluster]),
            Service(name, ServiceCommand::Start) =>
                change("service start", shell_word(name), None, &[Cluster]),
            Service(name, ServiceCommand::Stop) =>
                change("service stop", shell_word(name), None, &[Cluster]),
            SetAddress { node, addr } => {
                let arguments = format!("{node} {} {}", addr.ip(), addr.port());
                change("address", arguments, Some(Loss::Address(*node, *addr)), &[Cluster])
            }
            SetMinFree { bytes, inodes } =>
                change("minfree", amounts(*bytes, *inodes).trim_end().into(), None, &[Cluster]),
            SetQuota { path, bytes, inodes } =>
                change("quota", amounts(*bytes, *inodes) + &quote(path), None, &[Cluster]),
            SetSchedule(new, grace) => {
                let grace = grace.map_or(none(), |grace| match grace.seconds() {
                    Some(seconds) => format!(" grace {}", Period(seconds)),
                    None => " grace never".into(),
                });
                let arguments = format!("{} keep {}{grace}", Period(new.period), new.keep);
                change("snapshot every", arguments, Some(Loss::Snapshots(new)), &[Cluster])
            }
            SetVoter { node, votes: false } =>
                change("demote", node.to_string(), Some(Loss::Vote(*node)), &[Cluster, Voters]),
            SetVoter { node, votes: true } =>
                change("promote", node.to_string(), None, &[Cluster, Voters]),
            Stop => change("stop", none(), Some(Loss::OpenFiles), &[LogStart]),
            TakeSnapshot(name) => change("snapshot take", shell_word(name), None, &[Cluster]),
            Transfer(None) => change("transfer", none(), None, &[Cluster]),
            Transfer(Some(id)) => change("transfer", id.to_string(), None, &[Cluster]),
            Umount(mount) => change("mount_dfs -u", point(*mount), None, &[]),
        }
    }
}

/// The options -b and -i, each followed by a space.
fn amounts(bytes: Option<u64>, inodes: Option<u64>) -> String {
    let option = |name, n: Option<u64>| n.map_or(String::new(), |n| format!("{name} {n} "));
    option("-b", bytes) + &option("-i", inodes)
}
