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

//! The replicated member table and the cluster version.  The leader makes the Raft membership
//! follow this table.
//!
//! A node joins with a token (token.rs), and gets a node ID that was never used before.  To that
//! end the records of removed members are kept.
//!
//! ```text
//! Voter, Witness, Learner --> Leaving --> Removed: its data directory is refused forever
//! ```
//!
//! The cluster version is the protocol version that members must support.  No entry uses a feature
//! before the cluster version has reached the version that introduced it.

use super::effects::{Change, Member};
use super::error::OpResult;
use super::execution::Execution;
use super::op::{Identity, ReplaceStep, TokenHash};
use super::session::OrphanRelease;
use super::{capacity, file_limit, overwrite, rekey, replace, session, token};
use crate::meta::schema::{CLUSTER_VERSION, MEMBER, RECOVERY, key};
use crate::meta::{MetaResult, View, decode};
use common::conf::NODE_RANGE;
use common::ctl::MemberRole::{self, Leaving, Removed, Voter, Witness};
use common::fs::{FsError, NodeId, Time};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};

/// The cluster version if none is recorded: that of the last release without cluster versions.
pub const FIRST_VERSION: u16 = 11;

/// A record that one node was forced to continue alone after the loss of a majority.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedRecovery {
    pub time: Time,
    pub node: NodeId,
    /// Log index of the membership change that made it the only member.
    pub last: u64,
    pub lost: Vec<NodeId>,
}

pub fn cluster_version(v: &View<'_>) -> MetaResult<u16> {
    Ok(v.load(CLUSTER_VERSION, "cluster version")?
        .unwrap_or(FIRST_VERSION))
}

/// All current and former members, sorted by node ID.
pub fn list(v: &View<'_>) -> MetaResult<Vec<(NodeId, Member)>> {
    v.load_range(&[], &[MEMBER], NodeId, "member")?.collect()
}

pub fn get(v: &View<'_>, node: NodeId) -> MetaResult<Option<Member>> {
    v.load(&key(MEMBER, node.0), "member")
}

/// Checks a join token before `Op::Join` is proposed: it must be known, unused and unexpired,
/// unless this is a retry by a node that has already joined.  Only this check covers the expiry,
/// because it runs on the node that issued the token, by the same clock.
pub fn check_token(
    v: &View<'_>,
    token: &TokenHash,
    identity: &Identity,
    now: Time,
) -> OpResult<()> {
    let members = list(v)?;
    if members.iter().any(|(_, m)| m.identity.key == identity.key) {
        return Ok(());
    }
    match token::load(v, token)? {
        token if token.used => Err(FsError::Exists.into()),
        token if token.until < now => Err(FsError::Stale.into()),
        _ => Ok(()),
    }
}

/// All forced recoveries, oldest first.
pub fn recoveries(v: &View<'_>) -> MetaResult<Vec<ForcedRecovery>> {
    let all = v.range(&[], &[RECOVERY])?;
    all.map(|item| decode(item?.1, "recovery")).collect()
}

/// The lowest node ID that is above all past ones and at least `min_id`.
fn next_id(members: &[(NodeId, Member)], min_id: NodeId) -> Result<NodeId, FsError> {
    let next = members.last().map_or(1, |(last, _)| last.0 + 1);
    let node = NodeId(next.max(min_id.0));
    if NODE_RANGE.contains(&node.0) {
        Ok(node)
    } else {
        Err(FsError::TooBig)
    }
}

impl Execution<'_, '_> {
    /// Raises the cluster version; a lower `to` is ignored.
    pub(super) fn raise_cluster_version(&mut self, to: u16) -> MetaResult<()> {
        if to > cluster_version(self.tx)? {
            self.tx.save(CLUSTER_VERSION, &to, "cluster version")?;
            self.notify(Change::ClusterVersion(to));
        }
        Ok(())
    }

    /// Adds a member and uses up its token.  A node may repeat the request until it learns its ID,
    /// which the caller finds in `list` by the node's key.
    pub(super) fn join(
        &mut self,
        token: &TokenHash,
        identity: Identity,
        role: MemberRole,
        min_id: NodeId,
    ) -> OpResult<()> {
        let members = list(self.tx)?;
        let known = members.iter().find(|(_, m)| m.identity.key == identity.key);
        if let Some((node, known)) = known {
            let mut sessions = session::sessions(self.tx)?.into_iter();
            // A node that has opened a session knows its ID, so this request is from a clone of it.
            let has_session = sessions.any(|(_, session)| session.node == *node);
            return if *known == (Member { identity, role }) && !has_session {
                Ok(())
            } else {
                Err(FsError::NotOwner.into())
            };
        }
        if rekey::is_replaced(self.tx, &identity.key)? {
            return Err(FsError::NotOwner.into());
        }
        if token::load(self.tx, token)?.used {
            return Err(FsError::Exists.into());
        }
        let node = next_id(&members, min_id)?;
        self.use_token(token)?;
        Ok(self.save_member(node, identity, role)?)
    }

    /// Readmits a member that has lost its Raft log and vote.  It gets a new node ID, at least
    /// `min_id`, so that it cannot vote twice, and its old ID starts to leave.  `store` is the new
    /// ID of its data directory; if that is known, the request is a repetition.
    pub(super) fn rejoin(&mut self, node: NodeId, store: u64, min_id: NodeId) -> OpResult<()> {
        let members = list(self.tx)?;
        if members.iter().any(|(_, m)| m.identity.store == store) {
            return Ok(());
        }
        let old = get(self.tx, node)?.ok_or(FsError::NotFound)?;
        if matches!(old.role, Leaving | Removed) {
            return Err(FsError::NotOwner.into());
        }
        let next = next_id(&members, min_id)?;
        let mut identity = old.identity;
        identity.store = store;
        self.save_member(next, identity, old.role)?;
        self.set_role(node, Leaving)
    }

    /// Records a member's identity as the leader has verified it.  This adds a node that is listed
    /// in dfsd.conf, or notes a new data directory or address.
    pub(super) fn update_member(&mut self, node: NodeId, identity: Identity) -> OpResult<()> {
        // The proposer read the member table before the key was replaced.
        if rekey::is_replaced(self.tx, &identity.key)? {
            return Err(FsError::Busy.into());
        }
        match get(self.tx, node)?.map_or(Voter, |m| m.role) {
            Leaving | Removed => Err(FsError::NotOwner.into()),
            role => Ok(self.save_member(node, identity, role)?),
        }
    }

    /// Gives the key `new` to the members that have `old`, of which there are two during a rejoin.
    /// Their tokens name the old key, and are revoked.  Repeating this does nothing.
    pub(super) fn replace_key(&mut self, old: [u8; 32], new: [u8; 32]) -> OpResult<()> {
        let mut owners = list(self.tx)?;
        owners.retain(|(_, member)| member.identity.key == old && member.role != Removed);
        if owners.is_empty() {
            return Ok(());
        }
        if new == old || rekey::is_replaced(self.tx, &new)? {
            return Err(FsError::Invalid.into());
        }
        rekey::put(self.tx, &old, &new)?;
        self.notify(Change::KeyReplaced { old, new });
        for (node, mut member) in owners {
            member.identity.key = new;
            self.save_member(node, member.identity, member.role)?;
            self.revoke_tokens_of(node)?;
        }
        Ok(())
    }

    /// Whether `node` is leaving the cluster or has been removed.
    pub(super) fn has_departed(&self, node: NodeId) -> MetaResult<bool> {
        Ok(get(self.tx, node)?.is_some_and(|member| matches!(member.role, Leaving | Removed)))
    }

    /// Changes the role of a member.  Fails with `NotOwner` if that transition is not allowed.
    pub(super) fn set_role(&mut self, node: NodeId, role: MemberRole) -> OpResult<()> {
        let member = get(self.tx, node)?.ok_or(FsError::NotFound)?;
        match (member.role, role) {
            (was, role) if was == role => return Ok(()),
            (Leaving, Removed) => self.retire_member(node, member.identity.store)?,
            // Cancel any replacement of its data directory that is in progress.
            (_, Leaving) if member.role != Removed => {
                for (store, lost) in replace::list(self.tx)? {
                    if lost.node == node {
                        replace::put(self.tx, node, store, ReplaceStep::Member)?;
                    }
                }
            }
            // A node that is leaving or has no data cannot take another role.
            (Leaving | Removed | Witness, _) | (_, Removed | Witness) => {
                return Err(FsError::NotOwner.into());
            }
            _ => {}
        }
        Ok(self.save_member(node, member.identity, role)?)
    }

    /// Ends the sessions of a removed member and drops its space limits.  Its data directory, with
    /// the ID `store`, is recorded as replaced, so that peers refuse it from now on.
    fn retire_member(&mut self, node: NodeId, store: u64) -> MetaResult<()> {
        self.end_sessions(node, OrphanRelease::InBackground)?;
        overwrite::set(self.tx, node, None)?;
        file_limit::set(self.tx, node, None)?;
        capacity::forget(self.tx, node)?;
        self.sup.capacity = capacity::minimum(self.tx)?;
        replace::put(self.tx, node, store, ReplaceStep::Member)?;
        self.notify(Change::StoreRetired { node, store });
        Ok(())
    }

    /// Records that `node` was forced to continue alone from log index `last`, after the loss of a
    /// majority.  It becomes a voter, and the `lost` nodes (with data directory IDs) are removed.
    pub(super) fn recover(
        &mut self,
        node: NodeId,
        last: u64,
        lost: &[(NodeId, u64)],
    ) -> MetaResult<()> {
        for (lost, store) in lost {
            self.retire_member(*lost, *store)?;
            // Keep a record even of an unknown node, so that its ID is never reused.
            let unknown = Identity {
                store: *store,
                key: [0; 32],
                addr: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0),
            };
            let known = get(self.tx, *lost)?;
            let identity = known.map_or(unknown, |member| member.identity);
            self.save_member(*lost, identity, Removed)?;
        }
        // The survivor may have been a learner, or leaving.
        if let Some(member) = get(self.tx, node)? {
            self.save_member(node, member.identity, Voter)?;
        }
        let recovery = ForcedRecovery {
            time: self.time,
            node,
            last,
            lost: lost.iter().map(|(node, _)| *node).collect(),
        };
        self.tx.save(&key(RECOVERY, last), &recovery, "recovery")
    }

    /// Stores and announces a row of the member table.  The unused join tokens that a leaving or
    /// removed member has issued are revoked.
    fn save_member(
        &mut self,
        node: NodeId,
        identity: Identity,
        role: MemberRole,
    ) -> MetaResult<()> {
        if matches!(role, Leaving | Removed) {
            self.revoke_tokens_of(node)?;
        }
        let member = Member { identity, role };
        self.tx.save(&key(MEMBER, node.0), &member, "member")?;
        self.notify(Change::Member { node, member });
        Ok(())
    }
}
