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

//! The members of the cluster as the log has made them, whoever of them leads.  Runs in
//! raftd, pure: ../members.rs has openraft follow.
//!
//! A node comes with a token, of which the tree knows no more than what it can be
//! recognised by, and gets a number that no other one has had: records of members stay
//! when these have gone, and so do those of tokens until they would have expired.
//!
//! ```text
//! Voter, Witness, Learner --> Leaving --> Removed: its directory is refused for ever
//! ```
//!
//! The cluster's level is the version of peer/hello.rs that all members know.  What
//! came with a version is in no entry before the level is that.

use super::effects::{Change, Member};
use super::error::OpError;
use super::op::{Identity, ReplaceStep, TokenHash};
use super::txn::Txn;
use super::{capacity, overwrite, replace, session};
use crate::meta::schema::{key, CLUSTER_VERSION, MEMBER, RECOVERY, TOKEN};
use crate::meta::{decode, number, MetaError, View};
use common::conf::NODE_RANGE;
use common::ctl::MemberRole;
use common::fs::{FsError, NodeId, Time};
use serde::{Deserialize, Serialize};
use std::net::{Ipv4Addr, SocketAddr};

/// What a cluster has that was not told otherwise: that of the last release which knew
/// none.
pub const FIRST_VERSION: u16 = 11;

/// Seconds, at most.
const CLOCK_SKEW_MAX: i64 = 86400;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct TokenRecord {
    until: Time,
    used: bool,
}

/// A majority was lost, and one node has gone on alone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ForcedRecovery {
    pub time: Time,
    pub node: NodeId,
    /// The entry by which it did.
    pub last: u64,
    pub lost: Vec<NodeId>,
}

pub fn cluster_version(v: &View<'_>) -> Result<u16, MetaError> {
    Ok(v.load(CLUSTER_VERSION, "level")?.unwrap_or(FIRST_VERSION))
}

/// All that there have been, by their numbers.
pub fn list(v: &View<'_>) -> Result<Vec<(NodeId, Member)>, MetaError> {
    let member = |item: Result<(&[u8], &[u8]), MetaError>| {
        let (key, value) = item?;
        Ok((NodeId(number(key, 1)?), decode(value, "member")?))
    };
    v.range(&[], &[MEMBER])?.map(member).collect()
}

pub fn get(v: &View<'_>, node: NodeId) -> Result<Option<Member>, MetaError> {
    v.load(&key(MEMBER, node.0), "member")
}

/// Why nobody can join with that token, as far as the tree has it here: join() has the
/// last word.  Only who has made a token is asked, and it is his clock that counts.
pub fn check_token(
    v: &View<'_>,
    token: &TokenHash,
    identity: &Identity,
    now: Time,
) -> Result<(), OpError> {
    let members = list(v)?;
    if members.iter().any(|(_, m)| m.identity.key == identity.key) {
        return Ok(());
    }
    match v.load::<TokenRecord>(&token_key(token), "token")? {
        None => Err(FsError::NotFound.into()),
        Some(token) if token.used => Err(FsError::Exists.into()),
        Some(token) if is_before(token.until, now) => Err(FsError::Stale.into()),
        Some(_) => Ok(()),
    }
}

/// Those that there have been, the first one first.
pub fn recoveries(v: &View<'_>) -> Result<Vec<ForcedRecovery>, MetaError> {
    let all = v.range(&[], &[RECOVERY])?;
    all.map(|item| decode(item?.1, "recovery")).collect()
}

/// One that nobody has had.
fn next_id(members: &[(NodeId, Member)], min_id: NodeId) -> Result<NodeId, FsError> {
    let next = members.last().map_or(1, |(last, _)| last.0 + 1);
    let node = NodeId(next.max(min_id.0));
    match NODE_RANGE.contains(&node.0) {
        true => Ok(node),
        false => Err(FsError::TooBig),
    }
}

fn token_key(token: &TokenHash) -> Vec<u8> {
    [&[TOKEN], &token[..]].concat()
}

fn is_before(a: Time, b: Time) -> bool {
    (a.sec, a.nsec) < (b.sec, b.nsec)
}

impl Txn<'_, '_> {
    /// It only rises.
    pub(super) fn raise_cluster_version(&mut self, to: u16) -> Result<(), MetaError> {
        if to > cluster_version(self.tx)? {
            self.tx.save(CLUSTER_VERSION, &to, "level")?;
            self.effects.changes.push(Change::ClusterVersion(to));
        }
        Ok(())
    }

    /// What has expired goes, on whoever's clock.
    pub(super) fn add_token(&mut self, token: &TokenHash, until: Time) -> Result<(), MetaError> {
        let mut expired = Vec::new();
        let long_ago = Time {
            sec: self.time.sec.saturating_sub(CLOCK_SKEW_MAX),
            ..self.time
        };
        for item in self.tx.range(&[], &[TOKEN])? {
            let (key, value) = item?;
            if is_before(decode::<TokenRecord>(value, "token")?.until, long_ago) {
                expired.push(key.to_vec());
            }
        }
        for key in expired {
            self.tx.delete(&key)?;
        }
        let used = false;
        self.tx
            .save(&token_key(token), &TokenRecord { until, used }, "token")
    }

    /// A node comes with that token.  It may ask again, until it has heard its number:
    /// list() has it by its key.
    pub(super) fn join(
        &mut self,
        token: &TokenHash,
        identity: Identity,
        role: MemberRole,
        min_id: NodeId,
    ) -> Result<(), OpError> {
        let members = list(self.tx)?;
        let known = members.iter().find(|(_, m)| m.identity.key == identity.key);
        if let Some((node, known)) = known {
            let mut sessions = session::sessions(self.tx)?.into_iter();
            // Once it has heard its number it does not ask: then this is a copy of it.
            let has_session = sessions.any(|(_, session)| session.node == *node);
            return match *known == (Member { identity, role }) && !has_session {
                true => Ok(()),
                false => Err(FsError::NotOwner.into()),
            };
        }
        let key = token_key(token);
        let found: TokenRecord = self.tx.load(&key, "token")?.ok_or(FsError::NotFound)?;
        if found.used {
            return Err(FsError::Exists.into());
        }
        let node = next_id(&members, min_id)?;
        let used = true;
        self.tx
            .save(&key, &TokenRecord { used, ..found }, "token")?;
        self.save_member(node, Member { identity, role })?;
        Ok(())
    }

    /// A member has forgotten: it is another one from now on, in the place of that.
    pub(super) fn rejoin(
        &mut self,
        node: NodeId,
        store: u64,
        min_id: NodeId,
    ) -> Result<(), OpError> {
        let members = list(self.tx)?;
        if members.iter().any(|(_, m)| m.identity.store == store) {
            return Ok(());
        }
        let old = get(self.tx, node)?.ok_or(FsError::NotFound)?;
        if matches!(old.role, MemberRole::Leaving | MemberRole::Removed) {
            return Err(FsError::NotOwner.into());
        }
        let next = next_id(&members, min_id)?;
        let identity = Identity {
            store,
            ..old.identity
        };
        self.save_member(next, Member { identity, ..old })?;
        self.set_role(node, MemberRole::Leaving)
    }

    /// A member as the leader knows it, who has met it: one that dfsd.conf has brought
    /// in, has another directory now, or another address.
    pub(super) fn update_member(
        &mut self,
        node: NodeId,
        identity: Identity,
    ) -> Result<(), OpError> {
        let role = match get(self.tx, node)?.map(|m| m.role) {
            Some(MemberRole::Leaving | MemberRole::Removed) => return Err(FsError::NotOwner.into()),
            Some(role) => role,
            None => MemberRole::Voter,
        };
        Ok(self.save_member(node, Member { identity, role })?)
    }

    pub(super) fn set_role(&mut self, node: NodeId, role: MemberRole) -> Result<(), OpError> {
        let member = get(self.tx, node)?.ok_or(FsError::NotFound)?;
        match (member.role, role) {
            (was, role) if was == role => return Ok(()),
            (MemberRole::Leaving, MemberRole::Removed) => {
                self.retire_member(node, member.identity.store)?;
            }
            // If it was to come back with another directory, it is not any more.
            (_, MemberRole::Leaving) if member.role != MemberRole::Removed => {
                for (store, lost) in replace::list(self.tx)? {
                    if lost.node == node {
                        replace::put(self.tx, node, store, ReplaceStep::Member)?;
                    }
                }
            }
            // What it does not have it cannot begin to have.
            (MemberRole::Leaving | MemberRole::Removed | MemberRole::Witness, role)
                if role != MemberRole::Leaving =>
            {
                return Err(FsError::NotOwner.into())
            }
            (MemberRole::Removed, _) | (_, MemberRole::Removed | MemberRole::Witness) => {
                return Err(FsError::NotOwner.into())
            }
            _ => {}
        }
        Ok(self.save_member(node, Member { role, ..member })?)
    }

    /// Its directory is refused from now on, and nobody waits for what it had.
    fn retire_member(&mut self, node: NodeId, store: u64) -> Result<(), MetaError> {
        self.end_sessions(node, false)?;
        overwrite::set(self.tx, node, None)?;
        capacity::forget(self.tx, node)?;
        self.sup.capacity = capacity::minimum(self.tx)?;
        replace::put(self.tx, node, store, ReplaceStep::Member)?;
        self.effects
            .changes
            .push(Change::StoreRetired { node, store });
        Ok(())
    }

    /// That node has gone on alone, from what it had.
    pub(super) fn recover(
        &mut self,
        node: NodeId,
        last: u64,
        lost: &[(NodeId, u64)],
    ) -> Result<(), MetaError> {
        for (lost, store) in lost {
            self.retire_member(*lost, *store)?;
            // Nobody shall have that number again.
            let unknown = Identity {
                store: *store,
                key: [0; 32],
                addr: SocketAddr::new(Ipv4Addr::UNSPECIFIED.into(), 0),
            };
            let known = get(self.tx, *lost)?;
            let identity = known.map_or(unknown, |member| member.identity);
            let role = MemberRole::Removed;
            self.save_member(*lost, Member { identity, role })?;
        }
        // It may have had no vote, or been about to leave.
        if let Some(member) = get(self.tx, node)? {
            let role = MemberRole::Voter;
            self.save_member(node, Member { role, ..member })?;
        }
        let recovery = ForcedRecovery {
            time: self.time,
            node,
            last,
            lost: lost.iter().map(|(node, _)| *node).collect(),
        };
        self.tx.save(&key(RECOVERY, last), &recovery, "recovery")
    }

    fn save_member(&mut self, node: NodeId, member: Member) -> Result<(), MetaError> {
        self.tx.save(&key(MEMBER, node.0), &member, "member")?;
        self.effects.changes.push(Change::Member { node, member });
        Ok(())
    }
}
