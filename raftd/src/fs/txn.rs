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

//! The context of one operation.

use super::effects::{Change, Effects};
use super::error::OpError;
use super::inode::{self, Inode};
use super::superblock::Superblock;
use crate::meta::WriteView;
use common::fs::{FsError, InodeNo, SessionId, Time};

/// One entry on its way.
pub(super) struct Txn<'t, 'm> {
    pub(super) tx: &'t mut WriteView<'m>,
    pub(super) index: u64,
    pub(super) time: Time,
    pub(super) sup: Superblock,
    pub(super) effects: Effects,
    /// So many extents more may be looked at to free them.
    pub(super) extent_budget: usize,
    /// A counter did not add up, see recount.rs.
    pub(super) miscounted: bool,
    pub(super) options: TxnOptions,
}

/// What holds mean for an operation; see hold.rs.
#[derive(Clone, Copy, Default)]
pub(super) struct TxnOptions {
    /// It is of that session, which holds a part.
    pub partial_holder: Option<SessionId>,
    /// Its caller was told that there is room.
    pub is_acknowledged: bool,
    /// It is foreseen, and counts nothing: that would hide what others take meanwhile.
    pub is_speculative: bool,
    pub keeps_reserve: bool,
}

impl Txn<'_, '_> {
    /// A directory in which names can be made and removed; Stale if it is removed
    /// itself, for its own name may mean another one by now.
    pub(super) fn dir(&self, ino: InodeNo) -> Result<Inode, OpError> {
        let dir = inode::load(self.tx, ino)?;
        if !dir.is_dir() {
            return Err(FsError::NotDir.into());
        }
        if dir.nlink == 0 {
            return Err(FsError::Stale.into());
        }
        Ok(dir)
    }

    pub(super) fn inode_changed(&mut self, ino: InodeNo, data: Option<u64>) {
        self.effects.changes.push(Change::Inode { ino, data });
    }

    pub(super) fn entry_changed(&mut self, parent: InodeNo, name: &[u8], lost: Option<InodeNo>) {
        let name = name.to_vec();
        self.effects
            .changes
            .push(Change::Entry { parent, name, lost });
    }

    pub(super) fn free_records(&mut self, extra: u64) {
        self.sup.extra_records = self.decrement(self.sup.extra_records, extra);
    }

    /// What is left of a counter.
    pub(super) fn decrement(&mut self, counter: u64, by: u64) -> u64 {
        let left = counter.checked_sub(by);
        self.miscounted |= left.is_none();
        left.unwrap_or(0)
    }
}
