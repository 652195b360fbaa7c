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

//! The locks under which this process runs, which dfsctl lock passes on in the environment.
//!
//! A lock is named by its fencing token, a dot, and the process ID of its dfsctl.  The token alone
//! is ambiguous, because one log entry can grant locks on several files.

use std::process::Command;

/// The environment variable with the fencing token of the innermost lock.
const FENCE: &str = "DFSD_LOCK_FENCE";
/// The environment variable with the names of all locks, separated by spaces.
const LOCKS: &str = "DFSD_LOCKS";

pub struct OwnLocks(String);

impl OwnLocks {
    /// A dfsctl lock of release 0.4.0, which can outlive an upgrade, passes only its token.
    pub fn from_env() -> OwnLocks {
        let names = std::env::var(LOCKS).or_else(|_| std::env::var(FENCE));
        OwnLocks(names.unwrap_or_default())
    }

    pub fn contains(&self, fence: u64, pid: u32) -> bool {
        let names = [format!("{fence}.{pid}"), fence.to_string()];
        self.0
            .split(' ')
            .any(|own| names.iter().any(|it| it == own))
    }

    /// Passes these locks to `command`, and the one that process `pid` has acquired for it.
    pub fn pass_to(&self, command: &mut Command, fence: u64, pid: u32) {
        let names = format!("{fence}.{pid} {}", self.0);
        command.env(FENCE, fence.to_string());
        command.env(LOCKS, names.trim_end());
    }
}
