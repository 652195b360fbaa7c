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

//! Hooks: their configuration, and the messages of the process that runs the command of each.
//!
//! ```text
//!   dfsd --ParentToHook--> hook process <--RaftdToHook-- raftd <--HookRule-- dfsd
//!        command and user               --HookToRaftd-->
//! ```
//!
//! raftd decides when a command runs, but never learns the command and sends only numbers.

use crate::imsg::{Message, message};
use serde::{Deserialize, Serialize};
use std::fmt;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// The most hooks of one node.
pub const HOOKS_MAX: usize = 32;
/// The most `on change` paths of one hook.
pub const PATHS_MAX: usize = 8;
/// Seconds.
pub const DELAY_RANGE: RangeInclusive<u64> = 0..=3600;
/// Seconds.
pub const TIMEOUT_RANGE: RangeInclusive<u64> = 1..=86400;
pub const DEFAULT_DELAY: Duration = Duration::from_secs(1);
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
/// How long a command may go on when its hook stops, and the time from SIGTERM to SIGKILL.
pub const STOP_GRACE: Duration = Duration::from_secs(2);

/// A `hook` statement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Hook {
    pub rule: HookRule,
    pub command: HookCommand,
}

/// When a hook runs: the part that raftd gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookRule {
    pub name: String,
    pub event: HookEvent,
    /// The watched paths; empty unless `event` is Change.
    pub paths: Vec<PathBuf>,
    /// How long the watched state must be unchanged before a run.
    pub delay: Duration,
    /// The file whose lock this node must hold; only with Change.
    pub lock: Option<PathBuf>,
    /// `follow directories no`.
    pub skips_linked_dirs: bool,
}

/// What a hook runs: the part that only the hook process gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookCommand {
    /// A command line for sh(1).
    pub run: String,
    pub user: String,
    pub timeout: Duration,
}

/// What a hook follows.  It prints as the word after `on` in dfsd.conf.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookEvent {
    Change,
    Quorum,
    Leader,
    Alarm,
}

impl fmt::Display for HookEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            HookEvent::Change => "change",
            HookEvent::Quorum => "quorum",
            HookEvent::Leader => "leader",
            HookEvent::Alarm => "alarm",
        })
    }
}

/// How a run has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum HookResult {
    Ok,
    Exited(i32),
    Signaled(i32),
    TimedOut,
    /// dfsd has terminated the command, because the lock is lost or the hook is stopping.
    Cancelled,
    /// The shell could not be started, or the hook process has died.  The log has the reason.
    Error,
}

impl HookResult {
    pub fn is_failure(self) -> bool {
        !matches!(self, HookResult::Ok | HookResult::Cancelled)
    }
}

impl fmt::Display for HookResult {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            HookResult::Ok => f.write_str("ok"),
            HookResult::Exited(code) => write!(f, "exit {code}"),
            HookResult::Signaled(signal) => write!(f, "signal {signal}"),
            HookResult::TimedOut => f.write_str("timeout"),
            HookResult::Cancelled => f.write_str("cancelled"),
            HookResult::Error => f.write_str("error"),
        }
    }
}

/// The state of the node at the start of a run, for the environment of the command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookVars {
    /// The applied log index.
    pub index: u64,
    pub quorum: bool,
    pub leader: bool,
    pub alarm: bool,
    /// The fencing token of the hook's lock.
    pub fence: Option<u64>,
}

/// Closing the channel tells the hook process that raftd is going away.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ParentToHook {
    /// The first message, with the channel to raftd.  [fd]
    Startup {
        name: String,
        event: HookEvent,
        command: HookCommand,
        node_name: String,
    },
    /// A reload has changed or removed the hook: exit without reporting a loss of the quorum.
    Retire,
    /// A reload has renamed the node.
    NodeName(String),
}

/// The parent reads nothing from a hook process, which runs as an arbitrary user.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HookToParent {}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum RaftdToHook {
    /// Answered with Done.
    Run(HookVars),
    /// The lock is lost: terminate the command, if it still runs.
    Cancel,
    /// When a command under a lock must get SIGTERM and SIGKILL, on the boot clock.  It precedes
    /// Run, and is repeated while the command runs.
    Deadline {
        terminate_at: Duration,
        kill_at: Duration,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum HookToRaftd {
    Done(HookResult),
}

message!(ParentToHook, 20, {
    ParentToHook::Startup { .. } => "IMSG_STARTUP",
    ParentToHook::Retire => "IMSG_HOOK_RETIRE",
    ParentToHook::NodeName(..) => "IMSG_HOOK_NODE_NAME",
}, fd: ParentToHook::Startup { .. });

impl Message for HookToParent {
    const CHANNEL: u32 = 21;

    fn name(&self) -> &'static str {
        match *self {}
    }
}

message!(RaftdToHook, 22, {
    RaftdToHook::Run(..) => "IMSG_HOOK_RUN",
    RaftdToHook::Cancel => "IMSG_HOOK_CANCEL",
    RaftdToHook::Deadline { .. } => "IMSG_HOOK_DEADLINE",
});

message!(HookToRaftd, 23, {
    HookToRaftd::Done(..) => "IMSG_HOOK_DONE",
});
