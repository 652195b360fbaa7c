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

//! close(2) and fsync(2) on a node that may acknowledge mutations before their commit.

use crate::env::clock::Instant;
use crate::mount::request::run_or_spawn;
use crate::mount::{Client, FsResult};
use common::fs::{FsError, InodeNo, ReqId};
use common::msg::{FsOp, FsRep};
use std::sync::Arc;

impl Client {
    /// Serves close, fsync and `WaitPending`, which wait for the pending writes of `ino`.  A close
    /// does not under a write delegation, since other nodes must recall that before they read.
    pub(in crate::mount) fn serve_sync_ahead(
        self: &Arc<Self>,
        id: ReqId,
        ino: InodeNo,
        op: &FsOp,
        until: Instant,
    ) {
        // Even the name of a file without pending writes may be uncommitted.
        let flushes = matches!(op, FsOp::Fsync { .. });
        let is_clean = |ino| !self.mounts.has_pending(ino);
        if !flushes && self.to_global_ino(ino).is_ok_and(is_clean) {
            return self.reply(id, self.applied(), Ok(FsRep::Done));
        }
        if matches!(op, FsOp::Close { .. }) && self.mounts.ahead.is_speculating() {
            return self.reply(id, self.applied(), Ok(FsRep::Speculative));
        }
        let client = self.clone();
        // A speculative mutation has no deadline, so this wait needs its own.
        run_or_spawn(async move {
            let synced = match client.to_global_ino(ino) {
                Ok(ino) if flushes => client.fsync(id, ino, until).await,
                Ok(ino) => client.mounts.wait_pending(ino, until).await,
                Err(e) => Err(e),
            };
            client.reply(id, client.applied(), synced.map(|()| FsRep::Done));
        });
    }

    /// Serves syncfs(2).  It leaves a loss for fsync(2) to report too, because sync(2) sends the
    /// same request and ignores the result.
    pub(in crate::mount) fn serve_syncfs(self: &Arc<Self>, id: ReqId, deadline: Instant) {
        let client = self.clone();
        run_or_spawn(async move {
            let proposer = &client.mounts.proposer;
            let has_loss = |key| proposer.journal().has_unreported(key);
            let synced = match proposer.flush(deadline).await {
                Ok(_) if client.kind.key().is_some_and(has_loss) => Err(FsError::Io),
                flushed => flushed.map(|_| FsRep::Done),
            };
            client.reply(id, client.applied(), synced);
        });
    }

    /// Waits until the file's pending writes, and all operations that this node has acknowledged
    /// before their commit, are committed.  Fails if one was lost.  `synced` only informs the
    /// policy that decides where to acknowledge early.
    async fn fsync(&self, id: ReqId, ino: InodeNo, deadline: Instant) -> FsResult<()> {
        self.mounts.ahead.delegations.note_synced(ino);
        self.mounts.wait_pending(ino, deadline).await?;
        self.mounts.proposer.flush(deadline).await?;
        self.take_loss(id, ino)
    }
}
