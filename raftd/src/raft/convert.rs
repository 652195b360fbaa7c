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

//! Conversions between the wire types (peer/wire.rs) and those of openraft.

use crate::peer::wire::{Append, Appended, Body, Candidate, Entry, LogId, PeerMsg, Vote, Voted};
use crate::store::types::{self, TypeConfig};
use crate::util::invalid;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};
use openraft::{EntryPayload, Membership};
use std::io;

impl From<types::Vote> for Vote {
    fn from(vote: types::Vote) -> Vote {
        Vote {
            term: vote.leader_id.term,
            node: vote.leader_id.node_id,
            committed: vote.committed,
        }
    }
}

impl From<Vote> for types::Vote {
    fn from(vote: Vote) -> types::Vote {
        types::Vote {
            leader_id: types::LeaderId {
                term: vote.term,
                node_id: vote.node,
            },
            committed: vote.committed,
        }
    }
}

impl From<types::LogId> for LogId {
    fn from(id: types::LogId) -> LogId {
        LogId {
            term: id.leader_id.term,
            node: id.leader_id.node_id,
            index: id.index,
        }
    }
}

impl From<LogId> for types::LogId {
    fn from(id: LogId) -> types::LogId {
        let leader = types::LeaderId {
            term: id.term,
            node_id: id.node,
        };
        types::LogId::new(leader, id.index)
    }
}

impl From<AppendEntriesRequest<TypeConfig>> for Append {
    fn from(rpc: AppendEntriesRequest<TypeConfig>) -> Append {
        Append {
            vote: rpc.vote.into(),
            prev: rpc.prev_log_id.map(LogId::from),
            commit: rpc.leader_commit.map(LogId::from),
            entries: rpc.entries.into_iter().map(Entry::from).collect(),
        }
    }
}

impl TryFrom<Append> for AppendEntriesRequest<TypeConfig> {
    type Error = io::Error;

    fn try_from(rpc: Append) -> io::Result<AppendEntriesRequest<TypeConfig>> {
        let entries = rpc.entries.into_iter().map(Entry::into_raft);
        Ok(AppendEntriesRequest {
            vote: rpc.vote.into(),
            prev_log_id: rpc.prev.map(types::LogId::from),
            leader_commit: rpc.commit.map(types::LogId::from),
            entries: entries.collect::<io::Result<_>>()?,
        })
    }
}

impl From<types::Entry> for Entry {
    fn from(entry: types::Entry) -> Entry {
        Entry {
            id: entry.log_id.into(),
            body: match entry.payload {
                EntryPayload::Blank => Body::Blank,
                EntryPayload::Normal(command) => Body::Command(command),
                EntryPayload::Membership(members) => Body::Members {
                    voters: members.get_joint_config().clone(),
                    nodes: members.nodes().map(|(id, _)| *id).collect(),
                },
            },
        }
    }
}

impl Entry {
    /// Converts an entry from a peer to openraft's type.  Fails if it has an invalid membership.
    fn into_raft(self) -> io::Result<types::Entry> {
        Ok(types::Entry {
            log_id: self.id.into(),
            payload: match self.body {
                Body::Blank => EntryPayload::Blank,
                Body::Command(command) => EntryPayload::Normal(command),
                Body::Members { voters, nodes } => {
                    let members = Membership::new(voters, types::members(nodes));
                    EntryPayload::Membership(members.map_err(invalid)?)
                }
            },
        })
    }
}

impl From<AppendResult<TypeConfig>> for Appended {
    fn from(result: AppendResult<TypeConfig>) -> Appended {
        match result {
            Ok(id) => Appended::UpTo(id.map(LogId::from)),
            Err(AppendError::Conflict { log_id, hint: _ }) => Appended::Conflict(log_id.into()),
            Err(AppendError::HigherVote(vote)) => Appended::HigherVote(vote.into()),
        }
    }
}

impl From<Appended> for AppendResult<TypeConfig> {
    fn from(appended: Appended) -> AppendResult<TypeConfig> {
        match appended {
            Appended::UpTo(id) => Ok(id.map(types::LogId::from)),
            Appended::Conflict(id) => Err(AppendError::Conflict {
                log_id: id.into(),
                hint: None,
            }),
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote.into())),
        }
    }
}

impl From<VoteRequest<TypeConfig>> for Candidate {
    fn from(rpc: VoteRequest<TypeConfig>) -> Candidate {
        Candidate {
            vote: rpc.vote.into(),
            last: rpc.last_log_id.map(LogId::from),
            transfer: rpc.leadership_transfer_from.is_some(),
        }
    }
}

impl From<Candidate> for VoteRequest<TypeConfig> {
    fn from(candidate: Candidate) -> VoteRequest<TypeConfig> {
        // The message does not name the leader that began a transfer.  But each leader appends an
        // entry of its own, and the target waits for all entries, so its last one names that leader.
        let last = candidate.last.filter(|_| candidate.transfer);
        let from = last.map(|last| types::Vote::new_committed(last.term, last.node));
        VoteRequest {
            vote: candidate.vote.into(),
            last_log_id: candidate.last.map(types::LogId::from),
            leadership_transfer_from: from,
        }
    }
}

impl From<VoteResponse<TypeConfig>> for Voted {
    fn from(rep: VoteResponse<TypeConfig>) -> Voted {
        Voted {
            vote: rep.vote.into(),
            granted: rep.vote_granted,
            last: rep.last_log_id.map(LogId::from),
        }
    }
}

impl From<Voted> for VoteResponse<TypeConfig> {
    fn from(voted: Voted) -> VoteResponse<TypeConfig> {
        VoteResponse {
            vote: voted.vote.into(),
            vote_granted: voted.granted,
            last_log_id: voted.last.map(types::LogId::from),
        }
    }
}

impl From<TransferLeaderRequest<TypeConfig>> for PeerMsg {
    fn from(req: TransferLeaderRequest<TypeConfig>) -> PeerMsg {
        PeerMsg::TransferLeader {
            from: (*req.from_leader()).into(),
            to: *req.to_node_id(),
            last: req.last_log_id().copied().map(LogId::from),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use common::fs::NodeId;

    #[test]
    fn a_vote_request_keeps_the_leader_that_began_the_transfer() {
        let leader = types::Vote::new_committed(5, NodeId(1));
        for leadership_transfer_from in [None, Some(leader)] {
            let sent = VoteRequest::<TypeConfig> {
                vote: types::Vote::new(6, NodeId(2)),
                last_log_id: Some(types::LogId::new(leader.leader_id, 9)),
                leadership_transfer_from,
            };
            assert_eq!(VoteRequest::from(Candidate::from(sent.clone())), sent);
        }
    }
}
