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

//! Ends the old copy (store/undo/): once the new one is whole, or when it must make room.

use crate::env::clock::sleep;
use crate::env::task::block_in_place;
use crate::fs::{extent, file};
use crate::meta::MetaResult;
use crate::raft::Consensus;
use crate::repair::RETRY;
use crate::repair::blocks::is_being_fetched;
use crate::store::Store;
use crate::store::damage::ExtentId;
use common::fs::InodeNo;
use common::{log_info, log_warn};
use std::future::pending;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

const POLL: Duration = Duration::from_millis(200);
/// Inodes that are listed under one lock.
const INODES: usize = 256;
/// Blocks that the peers have failed to supply for this long are missing in the cluster too.
const FETCH_MAX: Duration = Duration::from_secs(60);

/// Watches over the old copy for as long as there is one.  Never returns.
pub(super) async fn watch(consensus: &Consensus) {
    let store = &*consensus.store;
    if store.old_copy().exists() {
        tokio::select! {
            () = review(store) => {}
            () = remove_when_replaced(consensus) => {}
        }
        store.note_end_of_old_copy();
    }
    pending().await
}

/// Follows the administrator, the node's role and the free space.  Returns without an old copy.
async fn review(store: &Store) {
    while store.old_copy().exists() {
        let reviewed = block_in_place(|| {
            if !store.is_resyncing() {
                store.note_role(store.meta());
            }
            store.old_copy().review(store.data(), false)
        });
        if let Err(e) = reviewed {
            log_warn!(e, "resync");
            sleep(RETRY).await;
        }
        sleep(POLL).await;
    }
}

/// Removes the old copy once a checkpoint has made the new one whole.  That takes the replay of
/// the log, and then the blocks that the resync has left to the repair, such as the snapshots' data
/// that were overwritten meanwhile.  Never returns.
async fn remove_when_replaced(consensus: &Consensus) {
    let store = &*consensus.store;
    if store.is_resyncing() {
        return pending().await;
    }
    while !store.has_replayed() {
        sleep(POLL).await;
    }
    let mut next = Some(InodeNo(0));
    let mut missing = Vec::new();
    while let Some(from) = next {
        // A corrupt record leads to another resync.
        next = block_in_place(|| find_missing(store, from, &mut missing)).unwrap_or(next);
        sleep(Duration::from_millis(1)).await;
        if store.meta().alarm().is_some() {
            return pending().await;
        }
    }
    missing.iter().for_each(|at| store.damage.report(*at));
    let awaits_blocks = &store.old_copy().awaits_blocks;
    awaits_blocks.store(!missing.is_empty(), SeqCst);
    for at in missing {
        if !wait_fetched(consensus, at).await {
            break;
        }
    }
    awaits_blocks.store(false, SeqCst);
    while !store.checkpoint_now().await {
        sleep(RETRY).await;
    }
    super::retry(|| store.old_copy().remove()).await;
    if !store.old_copy().exists() {
        log_info!("resync: the new copy is whole");
    }
    pending().await
}

/// Adds the extents with missing blocks, for a batch of files.  Returns where the next one begins.
fn find_missing(
    store: &Store,
    from: InodeNo,
    missing: &mut Vec<ExtentId>,
) -> MetaResult<Option<InodeNo>> {
    let page = file::list(&store.meta().read(), from, INODES)?;
    for (ino, _) in page.files {
        // A copy for a snapshot is one extent, with or without a record.
        let mut extents = vec![0];
        let others = extent::extents(&store.meta().read(), ino, 1, usize::MAX)?;
        extents.extend(others.into_iter().map(|(extent, _)| extent));
        let extents = extents.into_iter().map(|extent| (ino, extent));
        missing.extend(extents.filter(|at| store.has_bad_blocks(*at)));
    }
    Ok(page.next)
}

/// Waits for the repair of an extent.  False if that does not come although there is a leader: an
/// old copy that stayed would make a forced recovery lose ever more.
async fn wait_fetched(consensus: &Consensus, at: ExtentId) -> bool {
    let store = &*consensus.store;
    let is_missing = || {
        let exists = matches!(file::get(&store.meta().read(), at.0), Ok(Some(_)));
        exists && is_being_fetched(store, at)
    };
    let mut waited = Duration::ZERO;
    while block_in_place(is_missing) {
        if waited > FETCH_MAX {
            return false;
        }
        sleep(POLL).await;
        if consensus.raft.is_leader() || consensus.leases.since_leader_contact() < RETRY {
            waited += POLL;
        }
    }
    true
}
