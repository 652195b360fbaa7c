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

//! Keeps the table of the kernel's names (names/linux/dentry_table.rs) current.

use super::dentry_table::{CachedDentry, Name};
use crate::ops::names::lookup::is_dot;
use crate::ops::{AsOf, Dentry, Ops, State};
use crate::state::ttl::Ttl;
use crate::state::{SHORT_TTL, TTL};
use crate::util::lock;
use common::fs::{Attr, InodeNo};
use common::msg::{FsOp, Kernel};
use std::sync::atomic::Ordering;

impl Ops {
    /// Whether the kernel can be told to look a name up again without dropping it (Linux 6.2 and
    /// later).
    pub fn can_expire(&self) -> bool {
        self.can_expire.load(Ordering::Relaxed)
    }

    /// Records that the kernel is sent the name `at` for `attr`, as of log `index`, and returns its
    /// TTL: none if it has changed since, and otherwise what the lease allows, if one is needed.
    pub(in crate::ops) fn note_name_sent(
        &self,
        state: &mut State,
        at: Dentry,
        attr: &Attr,
        AsOf { index, cache }: AsOf,
    ) -> Ttl {
        let Dentry { parent, name } = at;
        if state.kernel == Kernel::OpenBsd || is_dot(name) {
            return Ttl::ZERO;
        }
        let changed = state.changes.name_changed_since(parent, name, index);
        // Only a LOOKUP lets fused refuse a revoked search permission (attrs/revoked.rs).
        let dir = state.inodes.kernel_cache(parent);
        let may_be_revoked = dir.is_some_and(|dir| !dir.old_access().is_empty());
        let could_block_gate = state.names.gates.is_enabled() && !state.is_within_reach(parent);
        // mounts.rs may restore this directory's old name in the table, and only a LOOKUP undoes that.
        let is_moving = attr.is_dir() && state.names.gates.renamed.contains(attr.ino);
        let may_cache = state.may_cache_names(parent)
            && !is_moving
            && !state.events.forbids_name_ttl(at, attr.ino);
        let ttl = if changed || may_be_revoked || could_block_gate || !may_cache {
            Ttl::ZERO
        } else if state.needs_lease {
            // Only a LOOKUP makes Linux fetch the owner for some checks (recall.rs).
            Ttl::until(cache.names.min(cache.access))
        } else {
            Ttl::after(if self.can_expire() { TTL } else { SHORT_TTL })
        };
        let ttl = state
            .names
            .gates
            .note_name_sent(at, attr.ino, ttl, self.can_expire());
        let dentries = &mut state.names.dentries;
        let ino = attr.ino;
        let was_stale = |old: CachedDentry| old.is_stale && old.ino == ino;
        let is_stale = changed && dentries.get(parent, name).is_some_and(was_stale);
        let dentry = CachedDentry {
            ino,
            index,
            is_stale,
        };
        dentries.record(parent, name, dentry, attr.is_dir());
        ttl
    }

    /// Records this mount's UNLINK, RMDIR or RENAME at log `index`.  If the kernel moves a stale
    /// dentry, the queued invalidation misses it, so its new name gets another.
    pub(in crate::ops) fn note_removed_names(&self, op: &FsOp, index: u64) {
        let dentries = &mut lock(&self.state).names.dentries;
        let owned = |(dir, name): (_, &[u8])| (dir, name.into());
        let names: Vec<Name> = op.edit().names().map(owned).collect();
        match (op, &names[..]) {
            (FsOp::Rename { exchange, .. }, [from, to]) => {
                dentries.rename(from.clone(), to.clone(), *exchange, index);
            }
            _ => names
                .iter()
                .for_each(|(dir, name)| dentries.remove(*dir, name, index)),
        }
        for (dir, name) in &names {
            if dentries.get(*dir, name).is_some_and(|d| d.is_stale) {
                self.invalidations.push_entry(*dir, name, None);
            }
        }
    }

    /// Whether the caller must now drop `name` from the kernel's cache: it is stale, or it is a
    /// negative dentry that keeps a removed directory alive.  A stale name is removed from fused's
    /// table here.
    pub fn take_stale_name(&self, parent: InodeNo, name: &[u8]) -> bool {
        let mut state = lock(&self.state);
        state.names.dentries.take_stale(parent, name) || state.inodes.is_orphan(parent)
    }

    /// Queues an invalidation of every name that the kernel may have cached.  That is done one by
    /// one, because FUSE_NOTIFY_INC_EPOCH would detach mounts.
    pub(in crate::ops) fn expire_names(&self, state: &mut State) {
        self.expire_gated(state, None);
        for (parent, name) in state.names.dentries.all() {
            self.invalidations.push_entry(*parent, name, None);
        }
    }
}
