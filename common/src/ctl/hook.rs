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

//! The record of dfsctl show hooks.

use crate::hook::{HookEvent, HookResult};
use serde::{Deserialize, Serialize};
use std::fmt;

/// The state of one hook on this node.  The counters count from the start of raftd.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct CtlHook {
    pub name: String,
    pub event: HookEvent,
    pub state: HookState,
    /// Runs that have ended, and the failed ones among them.
    pub runs: u64,
    pub failures: u64,
    /// The result of the last run, and the seconds since its end.
    pub result: Option<HookResult>,
    pub age: Option<u64>,
}

impl CtlHook {
    /// Whether the hook needs an administrator's attention.
    pub fn is_failing(&self) -> bool {
        use HookState::{Down, Looping, NoLockFile, Stuck};
        matches!(self.state, Down | Looping | NoLockFile | Stuck)
            || self.state != HookState::Standby && self.result.is_some_and(HookResult::is_failure)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookState {
    /// Waits for its first run.
    Starting,
    Idle,
    Running,
    /// Waits to repeat a failed run.
    Retrying,
    /// Waits because each run has changed the hook's own paths.
    Looping,
    /// Waits for its lock.
    Standby,
    NoLockFile,
    /// Follows changes, but this node is a witness.
    Disabled,
    /// Its process has exited, and the parent will start another.
    Down,
    /// Its command should have been terminated, but has not ended.
    Stuck,
}

impl fmt::Display for HookState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            HookState::Starting => "starting",
            HookState::Idle => "idle",
            HookState::Running => "running",
            HookState::Retrying => "retrying",
            HookState::Looping => "looping",
            HookState::Standby => "standby",
            HookState::NoLockFile => "no lock file",
            HookState::Disabled => "disabled",
            HookState::Down => "down",
            HookState::Stuck => "stuck",
        })
    }
}
