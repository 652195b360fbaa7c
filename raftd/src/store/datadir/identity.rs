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

//! Creates and locks a data directory, and records which node it belongs to.
//!
//! ```text
//! identity, a text file:
//!   dfsd data directory
//!   format F    format version, decimal
//!   node N      node ID, decimal; 0 while the node is in no cluster
//!   store ID    random, 16 hexadecimal digits; differs for each directory
//!   cluster C   cluster name, to the end of the line; empty while there is none
//!   witness     only if the node stores no file data
//! ```
//!
//! Formats 5 and 12 to 16 were released; regress/formats has samples.  Every format from 5 on
//! can be opened (`migrate`).  Format 11 adds batches to the log (fs/batch.rs), 12 adds
//! indirect writes, 13 has a log that replays by the delegation rules of cluster version 16,
//! 14 and 15 have the log entries and records of versions 17 and 18, 16 has a log that replays
//! by the rule of version 19 for lost locks, and 17 has the log entries of version 20.
//!
//! A directory is raised to the format of a cluster version when its node applies that version.
//!
//! While the directory is being created, the file is named `identity.new`.  A directory without
//! `identity` has therefore never been used, and the next start initializes it again.

use super::key;
use super::known_peers::StoreId;
use crate::env::clock::{Instant, sleep_blocking};
use crate::env::file::fs::{File, OpenOptions, create_dir, read_dir, remove_dir_all, rename};
use crate::env::file::{self, Durable, Flock, FlockArg};
use crate::env::random::random_u64;
use crate::meta;
use crate::store::data::Data;
use crate::store::{StoreError, at};
use crate::util::ignore_missing;
use common::fs::NodeId;
use common::log_info;
use nix::errno::Errno;
use std::fmt;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

/// The newest directory format.  It increases when an older raftd could not use the directory.
pub const FORMAT: u32 = 17;
/// The format of the first release.
const OLDEST_FORMAT: u32 = 5;
/// From this format on, only the number in `identity` changes.
pub(crate) const FIRST_COMPLETE_FORMAT: u32 = 10;
/// The format below cluster version 16.
const LAST_FORMAT: u32 = 12;
const TITLE: &str = "dfsd data directory";
pub(crate) const IDENTITY: &str = "identity";
const IDENTITY_NEW: &str = "identity.new";
pub(crate) const LOCK: &str = "lock";
/// How long to wait for the lock.  A raftd whose parent was killed may still be exiting.
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_POLL: Duration = Duration::from_millis(20);
const PARTS: [&str; 4] = ["wal", "meta", "data", "tmp"];
/// The most bytes that are read of an identity file.
const IDENTITY_MAX: u64 = 4096;

/// The format that a cluster version (peer/handshake.rs) needs.
pub fn format_for(cluster_version: u16) -> u32 {
    match cluster_version {
        ..=15 => LAST_FORMAT,
        16 => 13,
        17 => 14,
        18 => 15,
        19 => 16,
        20.. => FORMAT,
    }
}

/// The contents of the identity file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoreIdentity {
    pub format: u32,
    pub node: NodeId,
    pub store: StoreId,
    pub cluster: String,
    pub is_witness: bool,
}

impl fmt::Display for StoreIdentity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{TITLE}\nformat {}\nnode {}", self.format, self.node)?;
        writeln!(f, "store {}\ncluster {}", self.store, self.cluster)?;
        if self.is_witness {
            writeln!(f, "witness")
        } else {
            Ok(())
        }
    }
}

impl StoreIdentity {
    fn parse(text: &str) -> Option<StoreIdentity> {
        let mut lines = text.lines();
        if lines.next() != Some(TITLE) {
            return None;
        }
        let mut field = |name: &str| lines.next()?.strip_prefix(name)?.strip_prefix(' ');
        Some(StoreIdentity {
            format: field("format")?.parse().ok()?,
            node: NodeId(field("node")?.parse().ok()?),
            store: StoreId::parse(field("store")?)?,
            cluster: field("cluster")?.to_owned(),
            is_witness: match lines.next() {
                None => false,
                Some("witness") => true,
                Some(_) => return None,
            },
        })
    }

    /// Replaces the identity file durably.
    pub(crate) fn save(&self, dir: &Path) -> io::Result<()> {
        file::replace_small(dir, IDENTITY, self.to_string().as_bytes())
    }
}

/// Locks the data directory, initializes it if it is empty, and returns its identity.  Unless
/// `cluster` is empty, the directory must belong to that cluster and to `node`.
pub(crate) fn claim(
    dir: &Path,
    cluster: &str,
    node: NodeId,
) -> Result<(Flock<File>, StoreIdentity), StoreError> {
    // Check first: not even the lock file is created in a foreign directory.
    names(dir)?;
    let lock = lock(dir)?;
    if !names(dir)?.iter().any(|n| n == IDENTITY) {
        make(dir, cluster, node)?;
    }
    let identity = check(dir, cluster, node)?;
    Ok((lock, identity))
}

/// Lists the directory.  Fails unless it is a data directory or empty.
fn names(dir: &Path) -> Result<Vec<String>, StoreError> {
    let mut names = Vec::new();
    for entry in read_dir(dir).map_err(at(dir))? {
        let entry = entry.map_err(at(dir))?;
        names.push(entry.file_name().to_string_lossy().into_owned());
    }
    let ours = names.iter().any(|n| n == IDENTITY || n == IDENTITY_NEW);
    // Some file systems create lost+found in their root.
    let empty = names.iter().all(|n| n == LOCK || n == "lost+found");
    if ours || empty {
        Ok(names)
    } else {
        Err(StoreError::Foreign(dir.to_owned()))
    }
}

/// Locks the data directory, and creates its lock file if necessary.
fn lock(dir: &Path) -> Result<Flock<File>, StoreError> {
    let path = dir.join(LOCK);
    let mut options = OpenOptions::new();
    options.write(true).create(true).truncate(false);
    lock_with(dir, options.open(&path).map_err(at(&path))?)
}

/// Locks the open lock file of `dir` with flock(2), waiting briefly for a previous raftd to exit.
pub(crate) fn lock_with(dir: &Path, mut file: File) -> Result<Flock<File>, StoreError> {
    let end = Instant::now() + LOCK_TIMEOUT;
    loop {
        file = match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(lock) => return Ok(lock),
            Err((file, Errno::EWOULDBLOCK)) if Instant::now() < end => file,
            Err((_, Errno::EWOULDBLOCK)) => return Err(StoreError::InUse(dir.to_owned())),
            Err((_, e)) => return Err(StoreError::Io(dir.join(LOCK), e.into())),
        };
        sleep_blocking(LOCK_POLL);
    }
}

/// Initializes the data directory, removing whatever an interrupted attempt has left.
fn make(dir: &Path, cluster: &str, node: NodeId) -> Result<(), StoreError> {
    let identity = StoreIdentity {
        // A new log starts below cluster version 16.
        format: LAST_FORMAT,
        node,
        store: StoreId(random_u64().map_err(at(dir))?.max(1)),
        cluster: cluster.to_owned(),
        is_witness: false,
    };
    let new = dir.join(IDENTITY_NEW);
    let mut file = File::create(&new).map_err(at(&new))?;
    file.write_all(identity.to_string().as_bytes())
        .map_err(at(&new))?;
    // If fsck(8) discarded this file and kept a later one, the directory would look foreign.
    file::inodes::register(dir).map_err(at(dir))?;
    file.persist_all().map_err(at(&new))?;
    file::sync_dir(dir).map_err(at(dir))?;
    for part in PARTS {
        let path = dir.join(part);
        ignore_missing(remove_dir_all(&path)).map_err(at(&path))?;
        create_dir(&path).map_err(at(&path))?;
    }
    let data = dir.join("data");
    Data::create(&data).map_err(at(&data))?;
    key::make(dir).map_err(at(dir))?;
    file::sync_dir(dir).map_err(at(dir))?;
    rename(&new, dir.join(IDENTITY)).map_err(at(&new))?;
    file::sync_dir(dir).map_err(at(dir))
}

/// Reads the identity file.  Fails if this release cannot open its format.
pub(crate) fn load(dir: &Path) -> Result<StoreIdentity, StoreError> {
    let path = &dir.join(IDENTITY);
    let mut text = String::new();
    let file = File::open(path).map_err(at(path))?;
    match file.take(IDENTITY_MAX).read_to_string(&mut text) {
        Err(e) if e.kind() != io::ErrorKind::InvalidData => return Err(at(path)(e)),
        _ => {}
    }
    let damaged = || StoreError::Damaged(path.to_owned());
    let found = StoreIdentity::parse(&text).ok_or_else(damaged)?;
    if !(OLDEST_FORMAT..=FORMAT).contains(&found.format) {
        return Err(StoreError::Format(dir.to_owned(), found.format));
    }
    Ok(found)
}

/// Reads the identity file, migrates an older format, and saves any change of the identity.  Unless
/// `cluster` is empty, fails if the directory belongs to another cluster or node.
fn check(dir: &Path, cluster: &str, node: NodeId) -> Result<StoreIdentity, StoreError> {
    let found = load(dir)?;
    let identity = configured(dir, &found, cluster, node)?;
    migrate(dir, found.format)?;
    if identity != found {
        identity.save(dir).map_err(at(&dir.join(IDENTITY)))?;
    }
    Ok(identity)
}

/// Makes the checks of `claim` without locking or changing the directory.  None if it is new.
pub fn inspect(
    dir: &Path,
    cluster: &str,
    node: NodeId,
) -> Result<Option<StoreIdentity>, StoreError> {
    let exists = names(dir)?.iter().any(|n| n == IDENTITY);
    let read = || configured(dir, &load(dir)?, cluster, node);
    exists.then(read).transpose()
}

/// Returns the identity `found` as it is once the directory is opened: in a current format and, if
/// it was unused, assigned to `cluster` and `node`.  Unless `cluster` is empty, fails if the
/// directory belongs to another cluster or node.
fn configured(
    dir: &Path,
    found: &StoreIdentity,
    cluster: &str,
    node: NodeId,
) -> Result<StoreIdentity, StoreError> {
    let mut identity = found.clone();
    identity.format = found.format.max(LAST_FORMAT);
    if found.node == NodeId(0) {
        // The directory is unused, so it takes the configured identity.
        identity.cluster = cluster.to_owned();
        identity.node = node;
    }
    if !cluster.is_empty() && identity.cluster != cluster {
        return Err(StoreError::Cluster(dir.to_owned(), identity.cluster));
    }
    if !cluster.is_empty() && identity.node != node {
        return Err(StoreError::Node(dir.to_owned(), identity.node));
    }
    Ok(identity)
}

/// Migrates a data directory of an older format at startup.
///
/// ```text
/// format 5 lacks            which is added
/// the key pair              here
/// checksums of records      by meta/migrate.rs
/// the peers' public keys    at the next handshake with each      (peer/handshake.rs)
/// checksums of file data    when a block is written or scrubbed  (repair/scrub.rs)
/// the member table          by the next leader                   (cluster/reconcile.rs)
/// ```
///
/// The log needs no conversion.  Each step is atomic and is skipped when already done, and the
/// caller replaces `identity` last, so an interrupted migration is simply repeated.
fn migrate(dir: &Path, format: u32) -> Result<(), StoreError> {
    if format >= FIRST_COMPLETE_FORMAT {
        return Ok(());
    }
    log_info!("data directory: format {format}: migrating");
    key::make(dir).map_err(at(dir))?;
    Ok(meta::migrate::add_checksums(&dir.join("meta"))?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_round_trip() {
        let identity = StoreIdentity {
            format: 10,
            node: NodeId(4),
            store: StoreId(0xab),
            cluster: "prod".into(),
            is_witness: false,
        };
        let text = identity.to_string();
        let want = "dfsd data directory\nformat 10\nnode 4\nstore 00000000000000ab\ncluster prod\n";
        assert_eq!(text, want);
        assert_eq!(StoreIdentity::parse(&text), Some(identity.clone()));
        let mut unused = identity.clone();
        unused.node = NodeId(0);
        unused.cluster = String::new();
        assert_eq!(StoreIdentity::parse(&unused.to_string()), Some(unused));
        let mut witness = identity;
        witness.is_witness = true;
        assert_eq!(StoreIdentity::parse(&witness.to_string()), Some(witness));
        for bad in [text.replace("node", "Node"), text + "more\n", String::new()] {
            assert_eq!(StoreIdentity::parse(&bad), None, "{bad}");
        }
    }
}
