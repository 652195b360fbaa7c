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

//! The leader's side: grants leases, and revokes them before a change.

use super::{HeldLease, LogProgress, WriteSet, LENGTH, LENGTH_MAX};
use crate::env::clock::{sleep_until, timeout_at, Instant};
use crate::fs::inode_set::InodeSet;
use crate::fs::op::Op;
use crate::fs::Change;
use crate::meta::Meta;
use crate::metrics::LEASE_WAITS;
use crate::peer::wire::{LeaseId, PeerMsg};
use crate::peer::Peers;
use crate::raft::config::{with_drift, Raft, LEASE, OVERHANG};
use crate::store::types::LeaderId;
use crate::util::Mutex;
use common::fs::NodeId;
use futures_util::future::join_all;
use openraft::async_runtime::watch::WatchReceiver;
use std::collections::BTreeMap;
use std::time::Duration;

/// After a revocation, a follower gets no lease for this many times as long as that took, within
/// `LENGTH` and `PAUSE_MAX`.  A writer that changes one file after another then rarely waits.
const PAUSE_FACTOR: u32 = 10;
const PAUSE_MAX: Duration = Duration::from_secs(3);
/// A reader is dropped this long after its last request for a lease.
const READER_KEPT: Duration = Duration::from_secs(60);
/// The number of a lease that stands for those of earlier terms.
const INHERITED: u64 = 0;

// Conflicts are found through a reader's write set, which must outlast its leases.
const _: () = assert!(2 * LENGTH_MAX.as_millis() < READER_KEPT.as_millis());

/// The read leases that this node has granted as the leader.
pub struct GrantedLeases {
    started: Instant,
    table: Mutex<Grants>,
    /// Held for the duration of a revocation.
    revoking: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Grants {
    /// A follower can have several: it uses an older lease until the newer one arrives.
    leases: Vec<Grant>,
    last: u64,
    /// When the last proposal was submitted.
    proposed_at: Option<Instant>,
    readers: BTreeMap<NodeId, Reader>,
    /// The last term in which this node has led.
    term: Option<u64>,
    /// The leader that has logged the last applied entry, and a time after its election.
    known_leader: Option<(LeaderId, Instant)>,
}

/// A node that asks for leases.
struct Reader {
    write_set: WriteSet,
    asked_at: Instant,
    paused_until: Instant,
}

#[derive(Clone)]
struct Grant {
    node: NodeId,
    id: LeaseId,
    until: Instant,
    except: InodeSet,
}

impl Default for GrantedLeases {
    fn default() -> Self {
        GrantedLeases {
            started: Instant::now(),
            table: Mutex::default(),
            revoking: tokio::sync::Mutex::default(),
        }
    }
}

impl GrantedLeases {
    /// At the start of a term, assumes the leases that earlier leaders, or this one before its
    /// restart, may have granted.  Call this at each heartbeat.
    pub fn tick(&self, raft: &Raft) {
        let (mut table, m) = (self.table.lock(), raft.metrics());
        let m = m.borrow_watched();
        let term = m.current_term;
        if m.state.is_leader() && table.term.replace(term) != Some(term) {
            let elected = Instant::now().max(self.started + LEASE);
            for (&node, _) in m.membership_config.nodes() {
                // The previous leader, which has probably failed, was last a follower much earlier.
                // No other leader of its term can have committed an entry, and so granted a lease.
                let followed_until = match table.known_leader {
                    Some((last, at)) if (last.node_id, last.term + 1) == (node, term) => {
                        elected.min(at + LEASE)
                    }
                    _ => elected,
                };
                table.leases.push(Grant {
                    node,
                    id: LeaseId {
                        term,
                        number: INHERITED,
                    },
                    until: followed_until + with_drift(OVERHANG),
                    except: InodeSet::default(),
                });
            }
        }
        let leader = m.last_applied.map(|id| id.leader_id);
        if table.known_leader.map(|(known, _)| known) != leader {
            table.known_leader = leader.map(|leader| (leader, Instant::now()));
        }
    }

    /// Grants `node` a read lease of `length`, replacing its older ones that the new one includes.
    /// Returns its ID and the inodes that it excludes, those being written.  None if that is all
    /// inodes, or its last lease was revoked a moment ago.
    pub fn grant(
        &self,
        meta: &Meta,
        node: NodeId,
        term: u64,
        log: LogProgress,
        length: Duration,
    ) -> Option<(LeaseId, InodeSet)> {
        let now = Instant::now();
        let table = &mut *self.table.lock();
        let reader = table.readers.entry(node).or_insert_with(|| Reader {
            write_set: WriteSet::new(table.proposed_at),
            asked_at: now,
            paused_until: now,
        });
        reader.asked_at = now;
        let except = reader.write_set.inodes(&meta.read(), log, now);
        if except.is_all() || now < reader.paused_until {
            return None;
        }
        table.last += 1;
        let (number, until) = (table.last, now + with_drift(length));
        let id = LeaseId { term, number };
        let is_replaced =
            |old: &Grant| old.node == node && old.until <= until && old.except.covers(&except);
        table
            .leases
            .retain(|old| old.until > now && !is_replaced(old));
        table.leases.push(Grant {
            node,
            id,
            until,
            except: except.clone(),
        });
        Some((id, except))
    }

    /// In log order: excludes from future leases what an entry has renamed, linked or delegated.
    pub fn applied(&self, meta: &Meta, changes: &[Change]) {
        for reader in self.table.lock().readers.values_mut() {
            reader.write_set.note_applied(meta, changes);
        }
    }

    /// Before the leader logs `ops` for node `from`: excludes the inodes that they may change from
    /// future leases.  Returns false if no lease includes any, so that they may be logged now.
    /// Otherwise it has waited, and must be called again.  `held` is the leader's own lease.
    pub async fn revoke(&self, peers: &Peers, held: &HeldLease, from: NodeId, ops: &[&Op]) -> bool {
        if self.conflicting(peers, from, ops).is_empty() {
            return false;
        }
        let _guard = self.revoking.lock().await;
        let (leases, began) = (self.conflicting(peers, from, ops), Instant::now());
        // A node that renames files gains as much from a new lease as the revocation costs it.
        let renames = ops
            .iter()
            .any(|op| matches!(op, Op::Rename { .. } | Op::Link { .. }));
        let pause = |node: NodeId, length: Duration| {
            let (mut table, pauses) = (self.table.lock(), node != from || !renames);
            if let Some(reader) = table.readers.get_mut(&node).filter(|_| pauses) {
                reader.paused_until = began + length.clamp(LENGTH, PAUSE_MAX);
            }
        };
        let revoke = |lease: Grant| async move {
            pause(lease.node, LENGTH);
            lease.revoke(peers, held).await;
            pause(lease.node, PAUSE_FACTOR * began.elapsed());
            let is_other = |it: &Grant| (it.node, it.id) != (lease.node, lease.id);
            self.table.lock().leases.retain(is_other);
        };
        join_all(leases.into_iter().map(revoke)).await;
        true
    }

    /// Adds the inodes that `ops` may change to the write sets, and returns the current leases that
    /// include any of them.
    fn conflicting(&self, peers: &Peers, from: NodeId, ops: &[&Op]) -> Vec<Grant> {
        let (now, meta) = (Instant::now(), peers.me.store.meta());
        let table = &mut *self.table.lock();
        table.proposed_at = Some(now);
        table.leases.retain(|lease| lease.until > now);
        table
            .readers
            .retain(|_, reader| now < reader.asked_at + READER_KEPT);
        let is_inherited = |lease: &&Grant| lease.id.number == INHERITED;
        let mut leases = Vec::from_iter(table.leases.iter().filter(is_inherited).cloned());
        for (node, reader) in &mut table.readers {
            let (mut ops, is_own) = (ops.to_vec(), from == *node);
            ops.retain(|op| !is_own || !op.is_self_contained());
            let changed = reader.write_set.note_proposed(meta, &ops, is_own, now);
            let conflicts = |lease: &&Grant| {
                lease.node == *node && !is_inherited(lease) && !lease.except.covers(&changed)
            };
            leases.extend(table.leases.iter().filter(conflicts).cloned());
        }
        leases
    }
}

impl Grant {
    /// Asks the follower to give up this read lease, and returns when it can no longer be in use.
    async fn revoke(&self, peers: &Peers, held: &HeldLease) {
        if self.node == peers.me.node {
            return held.revoke(self.id);
        }
        let confirmed = async {
            let link = peers.control(self.node).ok()?;
            let msg = PeerMsg::RevokeReadLease(self.id);
            link.call(msg, LENGTH_MAX).await.ok()
        };
        // Without a confirmation, wait until the lease has expired.
        if !matches!(timeout_at(self.until, confirmed).await, Ok(Some(_))) {
            LEASE_WAITS.add(1);
            sleep_until(self.until).await;
        }
    }
}
