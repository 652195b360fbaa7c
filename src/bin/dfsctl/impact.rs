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

//! Says what a control request is about to destroy, for confirm.rs.
//!
//! The figures come from Show requests.  If those fail, the notice has no figures: a command must
//! neither depend on them, nor go unconfirmed for lack of them.

use crate::client::{self, Records, Reply};
use crate::confirm::confirm_loss;
use crate::files::report::{Failure, Outcome};
use crate::output::{count, duration, label, limit, size};
use common::ctl::describe::Loss;
use common::ctl::snapshot::{CtlSnapshot, Period, SnapshotState, Utc};
use common::ctl::{CtlMount, CtlPeer, CtlReq, MemberRole, PeerState};
use common::fs::NodeId;
use common::snapshot::Schedule;
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Longer than raftd waits for a quorum before it shows what it has.
const LIMIT: Duration = Duration::from_secs(3);
const REJOIN: &str = "it can return only with an empty data directory and a new ID";

/// Asks whether to accept `loss`, unless there is nothing to lose.
pub fn confirm(loss: Loss, socket: &Path) -> Outcome {
    let node = Node(socket);
    let notice = match loss {
        Loss::Address(id, addr) => node.address_notice(id, addr),
        Loss::Data(id) => node.replace_notice(id),
        Loss::Hold(name) => node.release_notice(name),
        Loss::Member(id) => node.member(id).map(removal_notice).transpose()?,
        Loss::OpenFiles => node.stop_notice(),
        Loss::Quota(path) => node.drop_quota_notice(path),
        Loss::Snapshots(schedule) => node.schedule_notice(schedule),
        Loss::ThisNode => Some(node.leave_notice()),
        Loss::Vote(id) => node.demote_notice(id),
    };
    notice.as_deref().map_or(Ok(()), confirm_loss)
}

/// The control socket of the local node.
struct Node<'a>(&'a Path);

/// A member, as far as it is known.
struct Member {
    /// Such as "node 3 (web3, 192.0.2.3:7400, down for 00:00:41)".
    name: String,
    peer: Option<CtlPeer>,
    /// Such as "; 2 voters would remain", or empty.
    remaining: String,
}

impl Node<'_> {
    /// Sends a Show request and returns its records.  Returns None if there is no answer, or if it
    /// has a warning and so may be outdated.
    fn show(&self, req: CtlReq) -> Option<Records> {
        let mut connection = client::connect(self.0).ok()?;
        match client::request_within(&mut connection, &req, LIMIT)? {
            Reply::Records(records) if records.warnings.is_empty() => Some(*records),
            _ => None,
        }
    }

    fn mounts(&self) -> Vec<CtlMount> {
        self.show(CtlReq::ShowMounts).unwrap_or_default().mounts
    }

    /// Describes the member `id` for a notice, as far as raftd answers.  Returns None only if there
    /// certainly is no such member.
    fn member(&self, id: NodeId) -> Option<Member> {
        let find = |peers: &[CtlPeer]| peers.iter().find(|peer| peer.id == id).cloned();
        let Records {
            mut peers, names, ..
        } = self.show(CtlReq::ShowPeers).unwrap_or_default();
        // Only the summary tells whether this node is current, but it waits for the peers.
        if !peers.is_empty() && find(&peers).is_none() {
            let status = self.show(CtlReq::ShowSummary).unwrap_or_default();
            if find(&status.peers).is_none() && status.summary.is_some_and(|s| s.current) {
                return None;
            }
            peers = status.peers;
        }
        let peer = find(&peers);
        let called = names
            .get(id)
            .map_or(String::new(), |name| format!("{name}, "));
        let name = match &peer {
            None => format!("node {}", label(id, Some(&names))),
            Some(p) if p.state == PeerState::Down => {
                format!(
                    "node {id} ({called}{}, down for {})",
                    p.addr,
                    duration(p.since)
                )
            }
            Some(p) => format!("node {id} ({called}{}, {})", p.addr, p.state),
        };
        let remaining = remaining_voters(&peers, id);
        Some(Member {
            name,
            peer,
            remaining,
        })
    }

    /// The notice that the user confirms for dfsctl replace; None if there is no such member.
    fn replace_notice(&self, id: NodeId) -> Option<String> {
        let name = self.member(id)?.name;
        Some(format!(
            "the data directory of {name} is to be given up permanently: \
             the node must return with an empty one, and copy all data"
        ))
    }

    /// The notice that the user confirms for dfsctl leave, with the open files and remaining
    /// voters.
    fn leave_notice(&self) -> String {
        let Records { peers, names, .. } = self.show(CtlReq::ShowPeers).unwrap_or_default();
        let own = peers.iter().find(|peer| peer.state == PeerState::ThisNode);
        let remaining = own.map(|own| remaining_voters(&peers, own.id));
        let name = own.map_or("this node".into(), |own| {
            format!("node {}", label(own.id, Some(&names)))
        });
        let mounts = open_files(&self.mounts()).map(|open| format!(", detaching {open}"));
        format!(
            "{name} is to leave the cluster permanently{}: {REJOIN}{}",
            mounts.unwrap_or_default(),
            remaining.unwrap_or_default()
        )
    }

    /// The notice that the user confirms for dfsctl demote; None if the node has no vote to lose.
    fn demote_notice(&self, id: NodeId) -> Option<String> {
        let member = self.member(id)?;
        let role = member.peer.and_then(|peer| peer.member);
        let name = member.name;
        let remaining = member.remaining;
        (role != Some(MemberRole::Learner))
            .then(|| format!("{name} is to lose its vote{remaining}"))
    }

    /// The notice that the user confirms for dfsctl address; None if nothing would change.
    fn address_notice(&self, id: NodeId, addr: SocketAddr) -> Option<String> {
        let Member { name, peer, .. } = self.member(id)?;
        let is_changed = peer.is_none_or(|peer| peer.addr != addr.to_string());
        is_changed.then(|| {
            format!(
                "the address of {name} is to become {addr}: \
                 if that is wrong, the other nodes cannot connect to it again"
            )
        })
    }

    /// The notice that the user confirms for dfsctl stop; None unless stopping would end the quorum
    /// or detach open files.
    fn stop_notice(&self) -> Option<String> {
        let mut voters = self.show(CtlReq::ShowPeers).unwrap_or_default().peers;
        voters.retain(CtlPeer::is_voter);
        let up = voters.iter().filter(|p| p.state != PeerState::Down).count();
        let votes = voters.iter().any(|p| p.state == PeerState::ThisNode);
        let mut effects = String::new();
        if votes && voters.len() > 1 && up == voters.len() / 2 + 1 {
            effects += ", which ends the quorum of the entire cluster";
        }
        if let Some(open) = open_files(&self.mounts()) {
            effects += &format!(
                ", detaching {open}, which will not work again; dfsctl restart would keep them"
            );
        }
        (!effects.is_empty()).then(|| format!("dfsd is to stop{effects}"))
    }

    /// The notice that the user confirms for dfsctl quota -d; None if only a directory above `path`
    /// has a quota.
    fn drop_quota_notice(&self, path: &Path) -> Option<String> {
        let shown = self.show(CtlReq::ShowQuota(Some(path.into())));
        let Some(quota) = shown.and_then(|mut records| records.quotas.pop()) else {
            return Some(format!("the quota of {} is to be deleted", path.display()));
        };
        // raftd shows the quota that covers the path, but deletes only that of the path itself.
        let below =
            |m: &CtlMount| Some(Path::new(&m.subtree).join(path.strip_prefix(&m.point).ok()?));
        let in_tree = self.mounts().iter().find_map(below).unwrap_or(path.into());
        if in_tree.starts_with(&quota.path) && in_tree != Path::new(&quota.path) {
            return None;
        }
        let bytes = limit(quota.limit_bytes).map_or("unlimited".into(), size);
        let inodes = limit(quota.limit_inodes).map_or("unlimited".into(), |n| n.to_string());
        Some(format!(
            "the quota of {} is to be deleted: {} of {bytes} and {} of {inodes} inodes are used",
            quota.path,
            size(quota.used_bytes),
            quota.used_inodes
        ))
    }

    /// The notice that the user confirms for dfsctl snapshot release; None if no schedule would
    /// drop the snapshot once its hold ends.
    fn release_notice(&self, name: &str) -> Option<String> {
        let Some(records) = self.show(CtlReq::ShowSnapshots) else {
            return Some(format!(
                "snapshot {name} may be dropped once it is released"
            ));
        };
        let schedules = records.schedules.iter();
        let mut surplus = schedules.flat_map(|s| surplus_snapshots(&records, s.period, s.keep));
        let notice = drop_snapshots_notice(&[surplus.find(|s| s.name == name)?])?;
        Some(format!("{notice}: only the hold keeps it"))
    }

    /// The notice that the user confirms for dfsctl snapshot every; None if the new schedule drops
    /// no snapshot.
    fn schedule_notice(&self, &Schedule { period, keep }: &Schedule) -> Option<String> {
        // Ending a schedule leaves its snapshots.
        if keep == 0 {
            return None;
        }
        let Some(records) = self.show(CtlReq::ShowSnapshots) else {
            let period = Period(period);
            return Some(format!(
                "all but the newest {keep} snapshots of the schedule every {period} are to be dropped"
            ));
        };
        let mut surplus = surplus_snapshots(&records, period, keep);
        surplus.retain(|s| !s.is_held);
        drop_snapshots_notice(&surplus)
    }
}

/// The notice that the user confirms before `member` is removed.  Fails for a node that is up: if
/// that were left to raftd, a node that has just gone down would be removed unconfirmed.
fn removal_notice(member: Member) -> Outcome<String> {
    let name = member.name;
    let remaining = member.remaining;
    match member.peer.map(|peer| peer.state) {
        Some(PeerState::Up | PeerState::ThisNode) => {
            Err(Failure::error("only a node that is down can be removed").at(name))
        }
        _ => Ok(format!(
            "{name} is to be removed permanently: {REJOIN}{remaining}"
        )),
    }
}

/// The end of a notice, such as "; 2 voters would remain".  It is empty if the peers are unknown.
fn remaining_voters(peers: &[CtlPeer], without: NodeId) -> String {
    let voters = peers.iter().filter(|p| p.id != without && p.is_voter());
    if peers.is_empty() {
        String::new()
    } else {
        format!("; {} would remain", count(voters.count() as u64, "voter"))
    }
}

/// Such as "2 mounts with 12 open files".  None if no file is open.
fn open_files(mounts: &[CtlMount]) -> Option<String> {
    let open = Vec::from_iter(mounts.iter().map(|m| m.open).filter(|open| *open > 0));
    let files = count(
        open.iter().copied().reduce(u64::saturating_add)?,
        "open file",
    );
    Some(format!(
        "{} with {files}",
        count(open.len() as u64, "mount")
    ))
}

/// The snapshots that stay unless they are dropped, oldest first.
fn lasting_snapshots(records: &Records) -> impl Iterator<Item = &CtlSnapshot> {
    let ends = |state| matches!(state, SnapshotState::Temporary | SnapshotState::Dropping);
    records.snapshots.iter().filter(move |s| !ends(s.state))
}

/// The snapshots of the schedule with this period, except the newest `keep`, oldest first.
fn surplus_snapshots(records: &Records, period: u64, keep: u32) -> Vec<&CtlSnapshot> {
    let mut own = Vec::from_iter(lasting_snapshots(records).filter(|s| s.period == Some(period)));
    own.truncate(own.len().saturating_sub(keep as usize));
    own
}

/// The notice for dropping `snapshots`, which are oldest first.  None if there are none.
fn drop_snapshots_notice(snapshots: &[&CtlSnapshot]) -> Option<String> {
    let kept = snapshots.iter().map(|s| s.kept_bytes);
    let kept = size(kept.fold(0, u64::saturating_add));
    let subject = match snapshots {
        [] => return None,
        [one] => format!("snapshot {} of {} is", one.name, Utc(one.time)),
        [first, .., last] => {
            let all = snapshots.len();
            let first = &first.name;
            let last = &last.name;
            format!("{all} snapshots, from {first} to {last}, are")
        }
    };
    Some(format!(
        "{subject} to be dropped permanently, with up to {kept} of changed and removed files"
    ))
}
