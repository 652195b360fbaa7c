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

//! What the steps of a restore take from the quotas and return to them.

use common::ctl::CtlQuota;
use common::fs::InodeNo;

/// The index in `Plan::quotas` of the quota of the entire file system, which covers every file.
pub const GLOBAL: usize = 0;

/// A step that fails if space or quota is lacking.  Sizes are bytes.
#[derive(Default)]
pub struct Allocation {
    /// The inode in the snapshot, with its slot, and its size.
    pub source: InodeNo,
    pub size: u64,
    /// An index in `Plan::quotas`.
    pub quota: usize,
    pub inodes: u64,
    /// Data blocks.  Until `is_exact`, this includes those of zeros, which are not written.
    pub data: u64,
    pub is_exact: bool,
    pub transfer: Transfer,
    /// The quota for inline data and attributes.
    pub inline: u64,
    /// The inode that loses its last name by this step.
    pub release: Option<Release>,
}

/// How a new file gets its data.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Transfer {
    #[default]
    Copy,
    /// It takes over what only snapshots have, which needs quota but no space.
    Adopt,
    /// It adopts once all nodes have released a file that the first pass removes.
    AdoptRemoved,
}

/// A live inode that leaves its quota, once all nodes have released it.
#[derive(Clone, Copy)]
pub struct Release {
    pub ino: u64,
    pub quota: usize,
    pub bytes: u64,
}

/// The bytes and inodes that are left of each quota.
#[derive(Clone)]
pub struct Balances(pub Vec<(i128, i128)>);

/// Whether a file of the quota `inner` counts against `quota`.
pub fn covers(quota: usize, inner: usize) -> bool {
    quota == GLOBAL || quota == inner
}

impl Allocation {
    /// The bytes and inodes that this step takes from its quota.
    pub fn charge(&self) -> (i128, i128) {
        let bytes = i128::from(self.data) + i128::from(self.inline);
        (bytes, self.inodes.into())
    }

    /// The bytes and inodes that must be left in the quota for this step to succeed.  raftd checks
    /// no bytes for an adoption of a snapshot's data, so the file that it replaces can stay until
    /// then.
    pub fn required_balance(&self) -> (i128, i128) {
        if self.transfer == Transfer::Adopt && self.inline == 0 {
            (0, self.inodes.into())
        } else {
            self.charge()
        }
    }
}

impl Balances {
    /// Computes what is left of each quota.  A limit of 0 means none, and becomes a huge balance.
    pub fn new(quotas: &[CtlQuota]) -> Balances {
        let left = |limit: u64, used: u64| match limit {
            0 => i128::MAX / 2,
            _ => i128::from(limit) - i128::from(used),
        };
        let bytes = quotas.iter().map(|q| left(q.limit_bytes, q.used_bytes));
        let inodes = quotas.iter().map(|q| left(q.limit_inodes, q.used_inodes));
        Balances(bytes.zip(inodes).collect())
    }

    /// Adds bytes and inodes to what is left of `quota` and of the global quota, which covers every
    /// file.
    pub fn add(&mut self, quota: usize, (bytes, inodes): (i128, i128)) {
        for at in [Some(GLOBAL), (quota != GLOBAL).then_some(quota)] {
            if let Some(left) = at.and_then(|at| self.0.get_mut(at)) {
                *left = (left.0 + bytes, left.1 + inodes);
            }
        }
    }

    pub fn credit(&mut self, release: &Release) {
        self.add(release.quota, (release.bytes.into(), 1));
    }

    pub fn debit(&mut self, allocation: &Allocation) {
        let (bytes, inodes) = allocation.charge();
        self.add(allocation.quota, (-bytes, -inodes));
    }

    /// Returns `quota`, or else the global one, if it has fewer bytes or inodes left than are
    /// given.
    pub fn short_of(&self, quota: usize, (bytes, inodes): (i128, i128)) -> Option<usize> {
        let is_short = |left: &(i128, i128)| bytes > left.0.max(0) || inodes > left.1.max(0);
        let mut quotas = [quota, GLOBAL].into_iter();
        quotas.find(|quota| self.0.get(*quota).is_some_and(is_short))
    }

    /// Whether `quota` or the global one is over its limit of inodes.
    pub fn exceeds_inodes(&self, quota: usize) -> bool {
        let is_exceeded = |at| self.0.get(at).is_some_and(|left: &(_, i128)| left.1 < 0);
        is_exceeded(quota) || is_exceeded(GLOBAL)
    }
}
