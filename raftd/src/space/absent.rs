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

//! Keeps a node that is down or stalled from holding removed files that it does not use.
//!
//! The leader declares its session absent (fs/absence.rs), which covers the files that are created
//! from then on.  Only the node knows which older files it has open.  If it still answers, the
//! leader names the orphans that it holds, and logs the release of those that it gives up.  The
//! node cannot do so itself: it has not applied the removals, and its proposals never complete.

use crate::env::clock::{Instant, tick};
use crate::fs::op::Op;
use crate::fs::{absence, orphan, session};
use crate::meta::MetaResult;
use crate::peer::PING_INTERVAL;
use crate::peer::wire::PeerMsg;
use crate::raft::Consensus;
use crate::raft::submit::submit_ops;
use common::fs::{InodeNo, NodeId, SessionId};
use common::log_debug;
use std::collections::BTreeMap;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(500);
/// A node is absent if it applies nothing for this long, and is down or behind all that time.
const ABSENT_AFTER: Duration = Duration::from_secs(3);
const CALL_TIMEOUT: Duration = Duration::from_secs(1);
/// Most batches of orphans that one tick examines for a node.
const BATCHES_MAX: usize = 8;

// Pings report a node's progress, so a healthy one is not declared absent.
const _: () = assert!(2 * PING_INTERVAL.as_millis() < ABSENT_AFTER.as_millis());

/// A node that is down or behind.
#[derive(Clone, Copy)]
struct Lag {
    /// Its applied index, and since when it has had that.
    applied: u64,
    since: Instant,
    /// Where the search for its orphans continues.
    next: InodeNo,
}

type Lags = BTreeMap<SessionId, Lag>;

/// Task: on the leader, finds the nodes that are down or stalled, and keeps them from holding the
/// space of removed files that they do not use.
pub async fn run(consensus: Consensus) {
    let mut lags = Lags::new();
    loop {
        tick(TICK).await;
        let before = std::mem::take(&mut lags);
        if consensus.raft.is_leader() && consensus.peers.me.may_propose() {
            match check(&consensus, &before).await {
                Ok(now) => lags = now,
                Err(e) => log_debug!("absent nodes: {e}"),
            }
        }
    }
}

/// Declares absent each node that is down or behind and has applied nothing for `ABSENT_AFTER`.  If
/// it still answers, releases the unlinked files that it no longer needs.  Returns the nodes that
/// are down or behind now, which are `before` in the next call.
async fn check(consensus: &Consensus, before: &Lags) -> MetaResult<Lags> {
    let meta = consensus.store.meta();
    let peers = &consensus.peers;
    let sessions = session::sessions(&meta.read())?;
    let mut lags = Lags::new();
    for (session, session::SessionRecord { node, .. }) in sessions {
        let applied = peers.applied(node);
        let is_up = consensus.is_up(node);
        let is_current = is_up && applied >= peers.applied(consensus.id());
        if node == consensus.id() || is_current || session::is_evicted(&meta.read(), session)? {
            continue;
        }
        let unchanged = before.get(&session).filter(|lag| lag.applied == applied);
        let mut lag = unchanged.copied().unwrap_or(Lag {
            applied,
            since: Instant::now(),
            next: InodeNo(0),
        });
        if lag.since.elapsed() >= ABSENT_AFTER {
            if !absence::has_record(&meta.read(), session)? {
                log_debug!("node {node}: absent: new files are not kept for it");
                submit_ops(&consensus.raft, &consensus.leases, [Op::Absent { session }]).await;
            }
            if is_up {
                lag.next = release_orphans(consensus, node, session, lag.next).await?;
            }
        }
        lags.insert(session, lag);
    }
    Ok(lags)
}

/// Asks `node` which of the orphans (unlinked files that it may have open) from inode `next` on it
/// gives up, and proposes their release.  Returns the inode at which the next call continues.
async fn release_orphans(
    consensus: &Consensus,
    node: NodeId,
    session: SessionId,
    mut next: InodeNo,
) -> MetaResult<InodeNo> {
    for _ in 0..BATCHES_MAX {
        let index = consensus.store.committed();
        let (held, last) = held_by(consensus, session, next)?;
        let Some(last) = last else {
            return Ok(InodeNo(0));
        };
        let Some(inodes) = ask(consensus, node, index, held).await else {
            break;
        };
        if !inodes.is_empty() {
            let release = Op::ReleaseOrphansOf { session, inodes };
            submit_ops(&consensus.raft, &consensus.leases, [release]).await;
        }
        next = InodeNo(last.0 + 1);
    }
    Ok(next)
}

/// Reads one batch of orphans (unlinked files that may be open) from inode `first` on.  Returns
/// those that `session` may have open, and the last of the batch; None if that is empty.
fn held_by(
    consensus: &Consensus,
    session: SessionId,
    first: InodeNo,
) -> MetaResult<(Vec<InodeNo>, Option<InodeNo>)> {
    let batch = orphan::page(&consensus.store.meta().read(), first, orphan::BATCH_MAX)?;
    let held = batch.iter().filter(|(_, of)| of.contains(&session));
    let last = batch.last().map(|(ino, _)| *ino);
    Ok((held.map(|(ino, _)| *ino).collect(), last))
}

/// Asks `node` which of these `orphans` (unlinked files that it may have open) it gives up.  None
/// if it does not answer.
async fn ask(
    consensus: &Consensus,
    node: NodeId,
    index: u64,
    orphans: Vec<InodeNo>,
) -> Option<Vec<InodeNo>> {
    if orphans.is_empty() {
        return Some(orphans);
    }
    let request = PeerMsg::GiveUpOrphans { index, orphans };
    let link = consensus.peers.control(node).ok()?;
    match link.call(request, CALL_TIMEOUT).await {
        Ok(PeerMsg::OrphansGivenUp(some)) if some.len() <= orphan::BATCH_MAX => Some(some),
        _ => None,
    }
}
