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

//! The request of mount_dfs(8).

use crate::conf::{Mount, MountId};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A request to attach a mount, with the restrictions that the client expects.  They are only
/// checked against dfsd.conf: one applied at run time would be lost when fused is replaced.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlAttach {
    pub mount: MountId,
    pub read_only: bool,
    pub nosuid: bool,
    pub nodev: bool,
    pub noexec: bool,
    pub noatime: bool,
    pub grpid: bool,
    pub fence_mount: bool,
    pub wait: bool,
}

impl CtlAttach {
    /// A request that expects no restrictions.
    pub fn as_is(mount: MountId) -> CtlAttach {
        CtlAttach {
            mount,
            ..CtlAttach::default()
        }
    }

    /// Returns the first expected restriction that `conf` does not have.
    pub fn unmet(&self, conf: &Mount) -> Option<Restriction> {
        [
            (self.read_only, conf.read_only, Restriction::ReadOnly),
            (self.nosuid, conf.nosuid, Restriction::Nosuid),
            (self.nodev, conf.nodev, Restriction::Nodev),
            (self.noexec, conf.noexec, Restriction::Noexec),
            (self.noatime, conf.noatime, Restriction::Noatime),
            (self.grpid, conf.grpid, Restriction::Grpid),
            (self.fence_mount, conf.fence_mount, Restriction::FenceMount),
            (self.wait, conf.wait, Restriction::Wait),
        ]
        .into_iter()
        .find_map(|(want, has, option)| (want && !has).then_some(option))
    }
}

/// A mount option that mount_dfs(8) can require.  It prints as in dfsd.conf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Restriction {
    ReadOnly,
    Nosuid,
    Nodev,
    Noexec,
    Noatime,
    Grpid,
    FenceMount,
    Wait,
}

impl fmt::Display for Restriction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Restriction::ReadOnly => "read only",
            Restriction::Nosuid => "nosuid",
            Restriction::Nodev => "nodev",
            Restriction::Noexec => "noexec",
            Restriction::Noatime => "noatime",
            Restriction::Grpid => "grpid",
            Restriction::FenceMount => "fence mount",
            Restriction::Wait => "wait",
        })
    }
}
