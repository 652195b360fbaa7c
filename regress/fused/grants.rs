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

//! The mock's cache lease, and the TTLs that it has granted.  All times are on the boot clock.

#![forbid(unsafe_code)]

use common::fs::InodeNo;
use common::msg::FsOp;
use common::xattr::ACL_ACCESS;
use nix::time::{ClockId, clock_gettime};
use std::collections::HashMap;
use std::time::Duration;

/// The default.  It outlasts every test, so that expiry hides no missing invalidation.
pub const LONG_TTL: Duration = Duration::from_secs(3600);
/// For a test in which a remote change must wait for TTLs.
pub const SHORT_TTL: Duration = Duration::from_millis(20);
/// A kernel may use a TTL this much longer, as raftd assumes.
const KERNEL_SLACK: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Scope {
    /// The existing names in a directory.
    Names(InodeNo),
    /// The permissions of an inode.
    Access(InodeNo),
}

impl Scope {
    pub fn changed_by(op: &FsOp) -> Vec<Scope> {
        match op {
            FsOp::Unlink { parent, .. } | FsOp::Rmdir { parent, .. } => vec![Scope::Names(*parent)],
            FsOp::Rename {
                parent, new_parent, ..
            } => vec![Scope::Names(*parent), Scope::Names(*new_parent)],
            FsOp::Setattr { ino, set, .. } if set.mode.or(set.uid).or(set.gid).is_some() => {
                vec![Scope::Access(*ino)]
            }
            FsOp::Setxattr { ino, name, .. } | FsOp::Removexattr { ino, name, .. }
                if name == ACL_ACCESS =>
            {
                vec![Scope::Access(*ino)]
            }
            _ => Vec::new(),
        }
    }
}

pub fn boottime() -> Duration {
    clock_gettime(ClockId::CLOCK_BOOTTIME).unwrap().into()
}

#[derive(Default)]
pub struct Grants {
    /// Zero without a lease.
    pub ttl: Duration,
    ends: HashMap<Scope, Duration>,
    /// What the lease excludes, once for each remote change that is waiting.
    excluded: Vec<Scope>,
}

impl Grants {
    pub fn covers(&self, scopes: &[Scope]) -> bool {
        !self.ttl.is_zero() && !scopes.iter().any(|scope| self.excluded.contains(scope))
    }

    /// Returns the end of a new TTL for all `scopes`, or zero.
    pub fn grant(&mut self, scopes: &[Scope]) -> Duration {
        if scopes.is_empty() || !self.covers(scopes) {
            return Duration::ZERO;
        }
        let until = boottime() + self.ttl;
        for scope in scopes {
            let end = self.ends.entry(*scope).or_default();
            *end = (until + KERNEL_SLACK).max(*end);
        }
        until
    }

    fn end(&self, scopes: &[Scope]) -> Duration {
        let ends = scopes.iter().filter_map(|scope| self.ends.get(scope));
        ends.copied().max().unwrap_or_default()
    }

    /// Linux keeps the TTL of a name that it moves between `dirs`.
    pub fn move_ttls(&mut self, dirs: &[Scope]) {
        let end = self.end(dirs);
        self.ends.extend(dirs.iter().map(|dir| (*dir, end)));
    }

    /// Excludes `scopes` until `end_change`, and returns how long their TTLs still last.
    pub fn begin_change(&mut self, scopes: &[Scope]) -> Duration {
        self.excluded.extend(scopes);
        self.end(scopes).saturating_sub(boottime())
    }

    pub fn end_change(&mut self, scopes: &[Scope]) {
        for scope in scopes {
            let at = self.excluded.iter().position(|other| other == scope);
            self.excluded.swap_remove(at.unwrap());
        }
    }
}
