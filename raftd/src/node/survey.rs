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

//! Asks all members for their reports, and judges the cluster by them: dfsctl health.

use super::Node;
use super::alarm::{NOT_MEMBER, RESYNC, STALLED, see_procedure};
use super::report::{self, Inspection, NO_QUORUM, NO_WRITE, REPORT_TIMEOUT};
use crate::peer::wire::PeerMsg;
use common::ctl::CtlRep;
use common::ctl::health::Severity::{Critical, Notice, Warning};
use common::ctl::health::{CtlNode, CtlProblem, NodeReport};
use common::fs::NodeId;
use futures_util::future::join_all;
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The time that a peer gets to answer, beyond that for a write probe.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

/// With an argument, that command removes a node.
const TOKEN: &str = "use dfsctl token, without an argument";

struct Member {
    id: NodeId,
    is_witness: bool,
    has_reported: bool,
    /// For a member without a report: what this node knows of it.
    report: NodeReport,
    /// For a member without a report: the remedy that gives it up.
    if_lost: Option<String>,
}

impl Member {
    /// Whether the member stores new log entries, as far as is known: it has reported, and has none
    /// of the faults that prevent that.
    fn is_working(&self) -> bool {
        let faults = [NOT_MEMBER, RESYNC, STALLED];
        self.has_reported && !faults.iter().any(|kind| self.report.has(kind))
    }

    fn record(&self) -> CtlRep {
        CtlRep::Node(CtlNode {
            id: self.id,
            has_reported: self.has_reported,
            disk: self.report.disk,
        })
    }
}

impl Node {
    /// The records of dfsctl health: each member, then all problems, the most severe first, then
    /// the figures of the snapshots.
    pub async fn show_health(self: &Arc<Self>, is_root: bool) -> Vec<CtlRep> {
        let ((members, own), directories, locks, mappings, dir_locks, services) = tokio::join!(
            self.survey(true),
            self.directory_problems(is_root),
            self.lock_problems(is_root),
            self.mapping_problems(is_root),
            self.dir_lock_problems(is_root),
            self.service_problems()
        );
        let mut problems = own.file_system;
        problems.extend(directories);
        problems.extend(locks);
        problems.extend(mappings);
        problems.extend(dir_locks);
        problems.extend(services);
        let metrics = self.consensus.metrics();
        if let Some(leader) = members
            .iter()
            .find(|m| Some(m.id) == metrics.current_leader)
        {
            let silent = members.iter().filter(|member| !member.has_reported);
            problems.extend(silent.filter_map(|m| self.peer_age_problem(m.id, &leader.report)));
        }
        let config = metrics.membership_config;
        problems.extend(find_problems(
            self.consensus.id(),
            &members,
            config.get_joint_config(),
        ));
        problems.sort_by_key(|p| (Reverse(p.severity), p.node));
        let problems = problems.into_iter().map(CtlRep::Problem);
        let records = members.iter().map(Member::record).chain(problems);
        records
            .chain(own.snapshots.map(CtlRep::SnapshotTotals))
            .collect()
    }

    /// The records that dfsctl status adds: each member, all alarms, and the cluster's notices.
    pub async fn show_alarms(self: &Arc<Self>) -> Vec<CtlRep> {
        let (members, _) = self.survey(false).await;
        let problems = members.iter().flat_map(|m| &m.report.problems);
        let alarms = problems.filter(|p| p.is_alarm).cloned();
        let alarms = alarms
            .chain(mixed_locks_notice(&members))
            .map(CtlRep::Problem);
        members.iter().map(Member::record).chain(alarms).collect()
    }

    /// Asks all members for their reports, with a test write if `probe` is set.  Returns them in
    /// order of ID, and this node's inspection.  A node that is no member lists only itself.
    async fn survey(self: &Arc<Self>, probe: bool) -> (Vec<Member>, Inspection) {
        let peers = self.consensus.peers.members().into_iter();
        let peers = join_all(peers.map(|id| self.ask(id, probe)));
        let (mut members, own) = tokio::join!(peers, self.report(probe));
        if own.report.has(NOT_MEMBER) {
            members.clear();
        }
        members.push(Member {
            id: self.consensus.id(),
            is_witness: self.consensus.store.is_witness(),
            has_reported: true,
            report: own.report.clone(),
            if_lost: None,
        });
        members.sort_by_key(|member| member.id);
        (members, own)
    }

    /// Asks peer `id` for its report, with a test write if `probe` is set.  If it does not answer,
    /// the report holds this node's diagnosis of why.
    async fn ask(&self, id: NodeId, probe: bool) -> Member {
        let peers = &self.consensus.peers;
        let request = PeerMsg::Report { probe };
        let limit = if probe {
            ANSWER_TIMEOUT + REPORT_TIMEOUT
        } else {
            ANSWER_TIMEOUT
        };
        let reply = async { peers.control(id)?.call(request, limit).await }.await;
        let is_witness = peers.view(id).is_some_and(|view| view.is_witness);
        let (has_reported, mut report, if_lost) = match reply {
            Ok(PeerMsg::ReportRep(report)) => (true, report, None),
            _ => {
                let diagnosis = peers.diagnose(id);
                let report = NodeReport {
                    problems: vec![diagnosis.problem],
                    ..NodeReport::default()
                };
                (false, report, diagnosis.if_lost)
            }
        };
        report::limit(&mut report, id);
        Member {
            id,
            is_witness,
            has_reported,
            report,
            if_lost,
        }
    }
}

/// The problems of the members and of their cluster, as node `me` sees them.  `voters` has two sets
/// during a membership change, and none while `me` is joining.
fn find_problems(me: NodeId, members: &[Member], voters: &[BTreeSet<NodeId>]) -> Vec<CtlProblem> {
    let mut problems = Vec::new();
    for member in members {
        let if_lost = member.if_lost.as_ref();
        let if_lost = if_lost.filter(|_| can_spare(members, voters, member.id));
        for mut problem in member.report.problems.clone() {
            problem
                .remedy
                .extend(if_lost.map(|more| format!("; {more}")));
            problems.push(problem);
        }
    }
    let is_own = |p: &CtlProblem| p.node == Some(me) && p.kind == NOT_MEMBER;
    if problems.iter().any(is_own) {
        return problems;
    }
    problems.extend(broken_link_problems(members));
    if let Some(no_quorum) = voters
        .iter()
        .find_map(|set| no_quorum_problem(members, set))
    {
        // It is the cause of these.
        problems.retain(|p| p.kind != NO_QUORUM && p.kind != NO_WRITE);
        problems.push(no_quorum.of(me));
    } else if !voters.is_empty() {
        let spare = voters
            .iter()
            .filter_map(|set| no_spare_voter_problem(members, set));
        problems.extend(spare.max_by_key(|p| p.severity));
        problems.extend(no_spare_copy_problem(members, voters));
    }
    problems
}

/// Whether the voters have a working majority with and without `node`, and another voter has the
/// file data.  Only then may a remedy advise giving up `node`: otherwise that would fail, or
/// discard the only current copy.
fn can_spare(members: &[Member], voters: &[BTreeSet<NodeId>], node: NodeId) -> bool {
    let working = ids(members, Member::is_working);
    let copies = ids(members, |m| m.is_working() && !m.is_witness);
    let has_majority = |set: &BTreeSet<NodeId>| (set & &working).len() >= majority(set);
    let is_enough = |set: &BTreeSet<NodeId>| {
        let others = set - &BTreeSet::from([node]);
        has_majority(set) && has_majority(&others) && !others.is_disjoint(&copies)
    };
    !voters.is_empty() && voters.iter().all(is_enough)
}

/// A problem for each member that cannot reach a peer, although that peer answers this node.
fn broken_link_problems(members: &[Member]) -> Vec<CtlProblem> {
    let answering = ids(members, |m| m.has_reported);
    let mut problems = Vec::new();
    for member in members {
        for lost in &member.report.unreachable {
            if let Some(peer) = lost.node.filter(|peer| answering.contains(peer)) {
                let text = format!("cannot reach node {peer}: {}", lost.text);
                let remedy = match lost.kind.as_str() {
                    "refused" => &lost.remedy,
                    _ => "check the network and the firewall between them",
                };
                problems.push(CtlProblem::new(Warning, "link", text, remedy).of(member.id));
            }
        }
    }
    problems
}

/// The notice that a lock on one mount does not exclude a cluster-wide one on another.
fn mixed_locks_notice(members: &[Member]) -> Option<CtlProblem> {
    let scopes = [report::LOCAL_LOCKS, report::CLUSTER_LOCKS];
    let [local, wide] = scopes.map(|kind| list(&ids(members, |m| m.report.has(kind))));
    let text = format!("mixed locks: local on node {local}; cluster-wide on node {wide}");
    // Status shows no remedies.
    let text = text + ": use dfsctl lock";
    let is_mixed = !local.is_empty() && !wide.is_empty();
    is_mixed.then(|| CtlProblem::new(Notice, "locks", text, "use dfsctl lock"))
}

fn majority(voters: &BTreeSet<NodeId>) -> usize {
    voters.len() / 2 + 1
}

/// The problem if fewer than a majority of `voters` have answered this node.
fn no_quorum_problem(members: &[Member], voters: &BTreeSet<NodeId>) -> Option<CtlProblem> {
    let up = &ids(members, |m| m.has_reported) & voters;
    (up.len() < majority(voters)).then(|| {
        let text = format!("no quorum: reaches {} of {} voters", up.len(), voters.len());
        let remedy = format!(
            "start node {}, or repair the network; if nodes have moved, {}; \
             only if they are lost for good, {}",
            list(&(voters - &up)),
            "see \"Changing an address\" in dfs-guide(7)",
            see_procedure("Loss of quorum")
        );
        CtlProblem::new(Critical, NO_QUORUM, text, remedy)
    })
}

/// The problem if the failure of one more voter would lose the quorum.  A single voter is taken to
/// be deliberate.
fn no_spare_voter_problem(members: &[Member], voters: &BTreeSet<NodeId>) -> Option<CtlProblem> {
    let working = &ids(members, Member::is_working) & voters;
    let count = working.len();
    let all = voters.len();
    let more_voters = |what| match list(&ids(members, |m| !voters.contains(&m.id))) {
        learners if learners.is_empty() => format!("join {what}: {TOKEN}"),
        learners => format!("let node {learners} catch up and vote: see dfsctl promote"),
    };
    let (severity, text, remedy) = if count > majority(voters) {
        return None;
    } else if count < all {
        let text = format!(
            "{count} of {all} voters working, {} needed",
            majority(voters)
        );
        (Critical, text, bring_back(&(voters - &working)))
    } else if all == 1 {
        let text = format!("node {} is the only voter", list(voters));
        (Notice, text, more_voters("two more machines"))
    } else {
        let text = format!("both voters, node {}, are needed", list(voters));
        (Warning, text, more_voters("a third voter or a witness"))
    };
    let text = format!("no redundancy: {text}");
    Some(CtlProblem::new(severity, "redundancy", text, remedy))
}

/// The problem if only one working node has the file data.
fn no_spare_copy_problem(members: &[Member], voters: &[BTreeSet<NodeId>]) -> Option<CtlProblem> {
    let is_voter = |m: &Member| voters.iter().any(|set| set.contains(&m.id));
    // A node that is still joining has never been a copy.
    let is_joining = |m: &Member| !is_voter(m) && m.report.has(RESYNC);
    let all = ids(members, |m| !m.is_witness && !is_joining(m));
    let working = &ids(members, Member::is_working) & &all;
    let outdated = ids(members, |m| m.report.has(RESYNC));
    let down = &ids(members, |m| !m.has_reported) & &all;
    let (severity, remedy) = if working.len() > 1 {
        return None;
    } else if !down.is_empty() && (&all - &down).is_subset(&outdated) {
        let remedy = format!(
            "start node {}: it has the only current copy; \
             only if that is lost for good, stop any witness and {}",
            list(&down),
            see_procedure("Loss of quorum")
        );
        (Critical, remedy)
    } else if working != all {
        (Critical, bring_back(&(&all - &working)))
    } else if members.iter().any(|m| m.is_witness) {
        (Warning, format!("join another machine: {TOKEN}"))
    } else {
        // A cluster of one node, which `no_spare_voter_problem` reports.
        return None;
    };
    let text = match working.first() {
        Some(node) => format!("no redundancy: only node {node} has current file data"),
        None => "no redundancy: no working node has current file data".into(),
    };
    Some(CtlProblem::new(severity, "copies", text, remedy))
}

fn bring_back(nodes: &BTreeSet<NodeId>) -> String {
    format!("bring node {} back into service", list(nodes))
}

fn ids(members: &[Member], filter: impl Fn(&Member) -> bool) -> BTreeSet<NodeId> {
    let selected = members.iter().filter(|member| filter(member));
    selected.map(|member| member.id).collect()
}

pub(super) fn list(nodes: &BTreeSet<NodeId>) -> String {
    let nodes: Vec<String> = nodes.iter().map(NodeId::to_string).collect();
    nodes.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Judges a cluster with one word for each node: v(oter), w(itness) or l(earner), followed by
    /// "-" if it is down, "r" if it is resyncing, or "s" if it is stalled.
    fn problems_of(nodes: &str) -> Vec<CtlProblem> {
        let mut members = Vec::new();
        let mut voters = BTreeSet::new();
        for (id, word) in (1..).map(NodeId).zip(nodes.split(' ')) {
            let fault = [("r", RESYNC), ("s", STALLED), ("-", "down")].into_iter();
            let fault = fault.filter(|(letter, _)| word.ends_with(letter));
            let problems = fault.map(|(_, kind)| CtlProblem::new(Warning, kind, "", "").of(id));
            voters.extend((!word.starts_with('l')).then_some(id));
            members.push(Member {
                id,
                is_witness: word.starts_with('w'),
                has_reported: !word.ends_with('-'),
                report: NodeReport {
                    problems: problems.collect(),
                    ..NodeReport::default()
                },
                if_lost: word.ends_with('-').then(|| "give up".into()),
            });
        }
        find_problems(NodeId(1), &members, &[voters])
    }

    fn verdict(nodes: &str) -> String {
        let problems = problems_of(nodes).into_iter();
        let problems = problems.filter(|p| !p.text.is_empty());
        let words: Vec<_> = problems
            .map(|p| format!("{} {}", p.severity, p.kind))
            .collect();
        words.join(", ")
    }

    #[test]
    fn redundancy() {
        for (nodes, want) in [
            ("v", "notice redundancy"),
            ("v lr", "notice redundancy"),
            ("v l-", "critical copies, notice redundancy"),
            ("v v", "warning redundancy"),
            ("v v-", "critical quorum"),
            ("v v v", ""),
            ("v v v l-", ""),
            ("v v v-", "critical redundancy"),
            ("v v vr", "critical redundancy"),
            ("v v vs", "critical redundancy"),
            ("v v w", ""),
            ("v v w-", "critical redundancy"),
            ("v v- w", "critical copies, critical redundancy"),
            ("v w w", "warning copies"),
            ("v v v v v-", ""),
            ("v v v v- v-", "critical redundancy"),
            ("v v v- v- v-", "critical quorum"),
        ] {
            let got = verdict(nodes);
            let mut got: Vec<&str> = got.split(", ").collect();
            got.sort();
            assert_eq!(got.join(", "), want, "{nodes}");
        }
    }

    #[test]
    fn no_remedy_ends_the_quorum_or_discards_the_only_copy() {
        for (nodes, may_give_up) in [
            ("v v v-", true),
            ("v v- w", true),
            ("v l-", true),
            ("v v v v- v-", true),
            ("v v-", false),
            ("v v- v-", false),
            ("v vr v-", false),
            ("v vs v-", false),
            ("vr v- w", false),
            ("w w v-", false),
            ("w w v- l", false),
        ] {
            let problems = problems_of(nodes);
            let gives_up = problems.iter().any(|p| p.remedy.ends_with("give up"));
            assert_eq!(gives_up, may_give_up, "{nodes}");
        }
    }

    #[test]
    fn a_report_from_a_peer_is_limited() {
        let long = "\u{10ffff}".repeat(10_000);
        let problem = |severity| CtlProblem {
            node: Some(NodeId(9)),
            ..CtlProblem::new(severity, &long, &long, &long)
        };
        let mut problems = vec![problem(Warning); 100];
        problems.push(problem(Critical));
        let mut report = NodeReport {
            disk: None,
            unreachable: problems.clone(),
            problems,
        };
        report::limit(&mut report, NodeId(2));
        assert_eq!((report.problems.len(), report.unreachable.len()), (64, 64));
        let first = report.problems.remove(0);
        assert_eq!((first.node, first.severity), (Some(NodeId(2)), Critical));
        let bytes = postcard::to_vec(&CtlRep::Problem(first)).unwrap();
        assert!(bytes.len() + 100 < common::ctl::CTL_FRAME_MAX);
    }
}
