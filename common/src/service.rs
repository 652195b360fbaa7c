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

//! Services: their configuration, and the messages of the process that runs each on a node.
//!
//! ```text
//!   dfsd --ParentToService--> service process <--RaftdToService-- raftd
//!        <--ServiceToParent--                 --ServiceStatus-->
//!        commands; the volume                 the grant and its lease
//! ```
//!
//! raftd decides whether this node holds a service, but never learns its commands or addresses, and
//! sends only numbers.  The service process enforces the end of the lease, even if raftd hangs.

use crate::hook::HookResult;
use crate::imsg::message;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::time::Duration;

/// The most addresses of one service.
pub const ADDRESSES_MAX: usize = 8;
/// The longest name of a network interface, in bytes.
pub const INTERFACE_MAX: usize = 15;
pub const PRIORITY_RANGE: RangeInclusive<u64> = 0..=255;
/// Seconds.
pub const LEASE_RANGE: RangeInclusive<u64> = 2..=LEASE_MAX.as_secs();
/// Seconds.
pub const INTERVAL_RANGE: RangeInclusive<u64> = 1..=3600;
/// Seconds.
pub const TIMEOUT_RANGE: RangeInclusive<u64> = 1..=86400;
pub const DEFAULT_LEASE: Duration = Duration::from_secs(3);
pub const DEFAULT_INTERVAL: Duration = Duration::from_secs(2);
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(60);
pub const LEASE_MAX: Duration = Duration::from_secs(600);

/// What the cluster needs to know of a `service` statement.  It is part of the service's `Mount`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRule {
    pub name: String,
    /// Among the standbys, the one with the highest gets the service.
    pub priority: u8,
    /// How long the holder keeps the service without an answer from a majority.
    pub lease: Duration,
}

/// The rest of a `service` statement, which only the service process gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub name: String,
    /// The mount point of its volume.
    pub point: PathBuf,
    /// Command lines for sh(1).
    pub start: String,
    pub stop: String,
    pub check: Option<String>,
    pub addresses: Vec<Address>,
    /// The time between two checks.
    pub interval: Duration,
    /// The limit for the stop command, and for the start command up to the first good check.
    pub timeout: Duration,
}

/// An IP address that moves with a service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Address {
    pub ip: IpAddr,
    /// The length of its network prefix, in bits.
    pub prefix: u8,
    /// None: the interface through which this node reaches `ip`.
    pub interface: Option<String>,
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.ip, self.prefix)
    }
}

/// The right of this node to run a service, from the claim to the release.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// The fencing number: the log index of the claim.
    pub fence: u64,
    /// The end of the lease, on the boot clock.  A lease that has ended is never renewed.
    pub until: Duration,
    pub phase: Phase,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Phase {
    /// Until the first good check.
    Starting,
    Running,
    Stopping,
}

/// Why a node has given up a service.  It is stored in the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Failure {
    /// The volume could not be mounted, or its mount has ended.
    Mount,
    Address,
    Start(HookResult),
    Check(HookResult),
    Stop(HookResult),
    /// The lease was not renewed.  That says nothing against the service on that node.
    Lease,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Failure::Mount => f.write_str("mount failed"),
            Failure::Address => f.write_str("address failed"),
            Failure::Start(result) => write!(f, "start failed: {result}"),
            Failure::Check(result) => write!(f, "check failed: {result}"),
            Failure::Stop(result) => write!(f, "stop failed: {result}"),
            Failure::Lease => f.write_str("lease ended"),
        }
    }
}

/// What a new service process finds on this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Legacy {
    Nothing,
    /// Its predecessor has died, so the service may still run.
    Unknown,
    /// Its predecessor has left the service running, for dfsctl restart.
    Grant(Grant),
}

/// If the channel closes, dfsd is gone, and the service has lost its volume.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ParentToService {
    /// The first message, and again after a reload.  `point` and `addresses` never change.
    Reconf { service: Service, node_name: String },
    /// The second message.
    Startup(Legacy),
    /// The channel to a new raftd.  [fd]
    RaftdFd,
    /// The volume serves.
    Attached,
    /// The volume is gone: on request, or because it has failed.
    Detached,
    /// Stop the service, hand it over and exit.
    Leave,
    /// Leave the service as it is, and send Suspended.
    Suspend,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum ServiceToParent {
    /// Answered with Attached or Detached.
    Attach,
    /// Unmount the volume, so that the kernel writes back what it has.  Answered with Detached.
    Detach,
    /// End the volume at once, with its waiting calls.  Answered with Detached.
    Abort,
    /// The last message.  With a grant, the process stays until the parent kills it for a successor,
    /// or else removes the addresses when the lease ends.
    Suspended(Legacy),
    /// The end of the lease, on the boot clock.  The parent then aborts the volume by itself, in case
    /// this process is frozen, or waits in the kernel for that very volume.
    Lease(Duration),
    /// Whether the service is starting or stopping under a grant.  dfsctl restart waits for the end
    /// of that, because the next process could not take over a command.
    Busy(bool),
}

/// After `ServiceStatus::is_leaving`, raftd closes the channel once the cluster knows of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RaftdToService {
    /// Begins a grant that is newer than `ServiceStatus::last_fence`, or moves the end of its lease.
    Hold { fence: u64, until: Duration },
    /// Stop the service in order.
    Stop { fence: u64 },
    /// The log has ended the grant.
    Revoke { fence: u64 },
}

/// The only message to raftd.  It is sent on each new channel and after each change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceStatus {
    /// None once the volume and the addresses are gone.
    pub grant: Option<Grant>,
    /// The fencing number of the last grant that the process has seen, and what has ended that.
    pub last_fence: u64,
    pub failure: Option<Failure>,
    /// The process could start the service now.
    pub is_ready: bool,
    pub is_leaving: bool,
}

message!(ParentToService, 26, {
    ParentToService::Reconf { .. } => "IMSG_SERVICE_RECONF",
    ParentToService::Startup(..) => "IMSG_STARTUP",
    ParentToService::RaftdFd => "IMSG_SERVICE_RAFTD_FD",
    ParentToService::Attached => "IMSG_SERVICE_ATTACHED",
    ParentToService::Detached => "IMSG_SERVICE_DETACHED",
    ParentToService::Leave => "IMSG_SERVICE_LEAVE",
    ParentToService::Suspend => "IMSG_SERVICE_SUSPEND",
}, fd: ParentToService::RaftdFd);

message!(ServiceToParent, 27, {
    ServiceToParent::Attach => "IMSG_SERVICE_ATTACH",
    ServiceToParent::Detach => "IMSG_SERVICE_DETACH",
    ServiceToParent::Abort => "IMSG_SERVICE_ABORT",
    ServiceToParent::Suspended(..) => "IMSG_SERVICE_SUSPENDED",
    ServiceToParent::Lease(..) => "IMSG_SERVICE_LEASE",
    ServiceToParent::Busy(..) => "IMSG_SERVICE_BUSY",
});

message!(RaftdToService, 28, {
    RaftdToService::Hold { .. } => "IMSG_SERVICE_HOLD",
    RaftdToService::Stop { .. } => "IMSG_SERVICE_STOP",
    RaftdToService::Revoke { .. } => "IMSG_SERVICE_REVOKE",
});

message!(ServiceStatus, 29, {
    ServiceStatus { .. } => "IMSG_SERVICE_STATUS",
});
