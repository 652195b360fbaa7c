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

//! The state of the cluster that only the control socket tells: quotas, locks, peers and margin.

use crate::backup::status::show;
use crate::files::report::Outcome;
use crate::files::session::unexpected_reply;
use common::ctl::margin::{Demand, Margin};
use common::ctl::{CtlLock, CtlQuota, CtlReq, MemberRole, PeerState};
use common::fs::NodeId;
use common::lock::LockRange;
use common::timing::DEAD_AFTER;
use std::collections::HashMap;
use std::path::Path;

/// All quotas with their usage.  The first is that of the entire file system.
pub fn quotas(socket: &Path) -> Outcome<Vec<CtlQuota>> {
    Ok(show(socket, &CtlReq::ShowQuota(None))?.quotas)
}

/// One held lock of each locked inode: one of SQLite, if there is any.
pub fn locks(socket: &Path) -> Outcome<HashMap<u64, CtlLock>> {
    let mut locks = show(socket, &CtlReq::ShowLocks)?.locks;
    locks.retain(|lock| lock.held);
    locks.sort_by_key(is_of_sqlite);
    Ok(locks.into_iter().map(|lock| (lock.ino.0, lock)).collect())
}

/// SQLite locks only 512 bytes at 1 GiB of a database: in a transaction, or in WAL mode until the
/// connection closes.
pub fn is_of_sqlite(lock: &CtlLock) -> bool {
    lock.range.is_within(&LockRange::SQLITE_DATABASE)
}

/// A node that is down, and that therefore keeps every removed file from being freed.
pub fn absent_node(socket: &Path) -> Outcome<Option<NodeId>> {
    let peers = show(socket, &CtlReq::ShowPeers)?.peers.into_iter();
    // A witness has no session, and so no open files.
    let mut peers = peers.filter(|p| p.member != Some(MemberRole::Witness));
    let absent = peers.find(|p| p.state == PeerState::Down && p.since < DEAD_AFTER.as_secs());
    Ok(absent.map(|peer| peer.id))
}

/// What `demand` takes beyond its file data.
pub fn margin(socket: &Path, demand: Demand) -> Outcome<Margin> {
    let records = show(socket, &CtlReq::Margin(demand))?;
    records.margin.ok_or_else(unexpected_reply)
}
