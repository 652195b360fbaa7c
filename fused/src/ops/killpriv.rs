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

//! Decides which privilege bits a change of a file clears.

use super::{Caller, Ops};
use crate::util::lock;
use common::fs::{InodeNo, KillPriv};

impl Ops {
    /// Whether the caller is a member of `group`.  FUSE does not send supplementary groups, so they
    /// are read from /proc.  None if that fails.
    pub(super) fn is_in_group(&self, caller: Caller, group: u32) -> Option<bool> {
        if caller.cred.gid == group {
            return Some(true);
        }
        let groups = self.processes.as_ref()?.groups(caller.pid)?;
        Some(groups.contains(&group))
    }

    /// Which set-ID bits and capabilities the caller's change clears from `ino`; none unless
    /// `kills`.  `Program` is the usual rule, which spares a set-group-ID bit without group
    /// execute.  `NotInGroup` clears that too, for an unprivileged caller outside the file's group.
    pub fn kill_priv(&self, caller: Caller, ino: InodeNo, kills: bool) -> KillPriv {
        if !kills {
            return KillPriv::No;
        }
        let mut state = lock(&self.state);
        let inode = state.inodes.get(ino).filter(|i| i.is_sgid_without_exec());
        let group = inode.and_then(|inode| inode.group);
        drop(state);
        let is_outside = |group| self.is_in_group(caller, group) == Some(false);
        match group {
            Some(group) if caller.cred.uid != 0 && is_outside(group) => KillPriv::NotInGroup,
            _ => KillPriv::Program,
        }
    }
}
