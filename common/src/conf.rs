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

//! The configuration as data: what dfsd.conf says after parsing, and the
//! defaults and limits of its options.  Read by dfsd, raftd and fused, sent in
//! pieces over imsg.  Never parses, never touches a file or a socket.

use crate::fs::NodeId;
use serde::{Deserialize, Serialize};
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// What an option is when dfsd.conf does not say.
pub struct Defaults {
    pub port: u16,
    pub data: &'static str,
    pub socket: &'static str,
    pub lock_lease: Duration,
    pub log_limit: u64,
    pub reserve: u64,
    pub scrub_rate: u64,
    /// In the range that never leaves a site (RFC 2365).
    pub multicast: Ipv4Addr,
}

/// The one place that knows them; dfsd.conf(5) is tested against it.
pub const DEFAULTS: Defaults = Defaults {
    port: 7400,
    data: "/var/db/dfsd",
    socket: "/var/run/dfsd.sock",
    lock_lease: Duration::from_secs(10),
    log_limit: 0,
    reserve: 0,
    scrub_rate: 8 << 20,
    multicast: Ipv4Addr::new(239, 255, 74, 0),
};

/// The configuration file, when no other is named.
pub const CONF_FILE: &str = "/etc/dfsd.conf";

pub const NODE_RANGE: RangeInclusive<u64> = 1..=65535;
pub const PORT_RANGE: RangeInclusive<u64> = 1..=65535;
/// Seconds.
pub const TIMEOUT_RANGE: RangeInclusive<u64> = 1..=3600;
/// Seconds.
pub const MAXAGE_RANGE: RangeInclusive<u64> = 1..=31536000;
/// Seconds.  The least outlives the choice of a new leader.
pub const LOCK_LEASE_RANGE: RangeInclusive<u64> = 5..=3600;
/// Bytes.  The least leaves room for a few segments of the log.
pub const LOG_LIMIT_RANGE: RangeInclusive<u64> = 256 << 20..=16 << 40;
/// Bytes.  The least holds what a node must still write to free its log.
pub const RESERVE_RANGE: RangeInclusive<u64> = 64 << 20..=1 << 40;
/// Bytes in a second.
pub const SCRUB_RANGE: RangeInclusive<u64> = 0..=1 << 40;
pub const HOUR_RANGE: RangeInclusive<u64> = 0..=24;
pub const VOTERS_MAX: usize = 7;
pub const SOURCES_MAX: usize = 8;
pub const MOUNTS_MAX: usize = 32;
/// Longest cluster name and peer description, in bytes.
pub const LABEL_MAX: usize = 63;
/// Longest path in bytes; PATH_MAX of OpenBSD without its NUL.
pub const PATH_MAX: usize = 1023;
/// Longest socket path in bytes; sun_path of OpenBSD without its NUL.
pub const SOCKET_PATH_MAX: usize = 103;

/// The number of a mount: its place among the mounts of dfsd.conf, from 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MountId(pub u32);

impl fmt::Display for MountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// All of dfsd.conf.  The parser guarantees what the fields say here; peers and
/// mounts travel in messages of their own and are then empty in this one.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conf {
    pub cluster: String,
    /// This node; one of `peers`, or 0 without any.
    pub node: NodeId,
    /// Where peers reach this node; may be the unspecified address.
    pub listen: SocketAddr,
    pub data: PathBuf,
    pub socket: PathBuf,
    /// For how long this node has its locks without an answer of the leader;
    /// whole seconds.
    pub lock_lease: Duration,
    /// Bytes of log kept for a dead peer before it is given up; 0: as suits the
    /// disks.
    pub log_limit: u64,
    /// Bytes on the disk of `data` that are never used; 0: as suits the disk.
    pub reserve: u64,
    /// Bytes in a second that are read to see whether they are right; 0: none.
    pub scrub_rate: u64,
    /// From when to when, in hours of the day, UTC; None: always.
    pub scrub_hours: Option<(u64, u64)>,
    /// Who may know where the other nodes are by now.
    pub discover: Vec<Source>,
    /// Those that dfsd.conf has, this node too; ids and addresses are unique.
    pub peers: Vec<Peer>,
    /// In the order of their ids; no point is inside another.
    pub mounts: Vec<Mount>,
}

impl Conf {
    pub fn peer(&self, id: NodeId) -> Option<&Peer> {
        self.peers.iter().find(|p| p.id == id)
    }

    pub fn mount(&self, id: MountId) -> Option<&Mount> {
        self.mounts.iter().find(|m| m.id == id)
    }
}

/// What all nodes of a cluster have beside dfsd.conf, and nobody else has; the file
/// has it in hexadecimal.
#[derive(Clone, Serialize, Deserialize)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

/// One node of the cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    pub id: NodeId,
    pub addr: SocketAddr,
    pub descr: Option<String>,
}

/// What proposes addresses at which members may be.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Source {
    /// Of sh(1), which prints them.
    Command(String),
    /// All addresses of a host name, and the port there.
    Dns(String, u16),
    /// In the manner of hosts(5).
    File(PathBuf),
    /// The group where members say where they are.
    Multicast(IpAddr),
    /// The name of a service in the DNS (SRV), which tells ports as well.
    Srv(String),
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Command(text) => write!(f, "command {text}"),
            Source::Dns(name, port) => write!(f, "dns {name} port {port}"),
            Source::File(path) => write!(f, "file {}", path.display()),
            Source::Multicast(group) => write!(f, "multicast {group}"),
            Source::Srv(name) => write!(f, "srv {name}"),
        }
    }
}

/// Where the tree, or a directory of it, is attached on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub id: MountId,
    /// The directory of this machine that it covers.
    pub point: PathBuf,
    /// The directory of the tree that is seen there.
    pub subtree: PathBuf,
    pub read_only: bool,
    /// Within this every request is answered, if only by an error.
    pub timeout: Duration,
    pub nosuid: bool,
    pub nodev: bool,
    pub noexec: bool,
    /// Reading leaves no trace.
    pub noatime: bool,
    /// Whatever is looked at is as new as the cluster; nothing is cached.
    pub strict: bool,
    /// Whatever is looked at is what this node has, also without a quorum.
    pub dirty: bool,
    /// With `dirty`: so long after this node last heard of the others.  None:
    /// however long.
    pub maxage: Option<Duration>,
    /// Locks are those of this machine alone.
    pub local_lock: bool,
    /// close(2) does not wait.
    pub async_close: bool,
    /// Changes are answered before they are agreed, where that cannot go wrong.
    pub ahead: bool,
    /// Attached at start, not only when mount_dfs(8) asks.
    pub auto: bool,
}

impl Mount {
    /// A mount with the default options.
    pub fn new(id: MountId, point: PathBuf) -> Mount {
        Mount {
            id,
            point,
            subtree: "/".into(),
            read_only: false,
            timeout: Duration::from_secs(30),
            nosuid: true,
            nodev: true,
            noexec: false,
            noatime: false,
            strict: false,
            dirty: false,
            maxage: None,
            local_lock: false,
            async_close: false,
            ahead: false,
            auto: true,
        }
    }

    /// Whether the mount point is `path`, or lies above or below it.
    pub fn overlaps(&self, path: &Path) -> bool {
        self.point.starts_with(path) || path.starts_with(&self.point)
    }
}

/// Two digits for each byte.
pub fn parse_hex(text: &str) -> Option<Vec<u8>> {
    let digit = |b: &u8| char::from(*b).to_digit(16);
    let digits: Option<Vec<u32>> = text.as_bytes().iter().map(digit).collect();
    let byte = |pair: &[u32]| match pair {
        [high, low] => Some((high << 4 | low) as u8),
        _ => None,
    };
    digits?.chunks(2).map(byte).collect()
}

pub fn is_cluster_name(name: &str) -> bool {
    let allowed = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
    (1..=LABEL_MAX).contains(&name.len()) && name.chars().all(allowed)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_survive_the_wire() {
        let conf = Conf {
            cluster: "prod".into(),
            node: NodeId(65535),
            listen: "[2001:db8::1]:7400".parse().unwrap(),
            data: DEFAULTS.data.into(),
            socket: DEFAULTS.socket.into(),
            lock_lease: DEFAULTS.lock_lease,
            log_limit: DEFAULTS.log_limit,
            reserve: DEFAULTS.reserve,
            scrub_rate: DEFAULTS.scrub_rate,
            scrub_hours: Some((22, 4)),
            discover: vec![Source::Dns("dfs.example.org".into(), 7400)],
            peers: vec![Peer {
                id: NodeId(65535),
                addr: "192.0.2.1:1".parse().unwrap(),
                descr: Some("\u{fc}".into()),
            }],
            mounts: vec![Mount {
                maxage: Some(Duration::from_secs(5)),
                ..Mount::new(MountId(0), "/mnt/a b".into())
            }],
        };
        let bytes = postcard::to_stdvec(&conf).unwrap();
        assert_eq!(postcard::from_bytes::<Conf>(&bytes).unwrap(), conf);
    }
}
