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

//! Serves dfsctl minfree.

use super::Node;
use super::status::QUOTA_TIMEOUT;
use crate::fs::minfree;
use crate::fs::op::Op;
use crate::store::fs_error;
use common::ctl::{CtlRep, CtlResult};
use common::fs::{FsError, MinFree};

impl Node {
    /// The current setting of dfsctl minfree: how much space is reserved for root.
    pub(super) async fn show_minfree(&self) -> Result<MinFree, FsError> {
        self.consensus.sync(QUOTA_TIMEOUT).await?;
        let found = minfree::get(&self.consensus.store.meta().read());
        Ok(found.map_err(fs_error)?.unwrap_or_default())
    }

    pub(super) async fn set_minfree(&self, bytes: Option<u64>, inodes: Option<u64>) -> CtlRep {
        let op = Op::SetMinFree { bytes, inodes };
        let done = self.consensus.commit(op, QUOTA_TIMEOUT).await;
        CtlRep::Result(done.map_or_else(CtlResult::Refused, |()| CtlResult::Ok))
    }
}
