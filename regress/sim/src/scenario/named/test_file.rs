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

//! A file that scripted tests write, read and damage, and their other common steps.
//!
//! The damage is in the page cache only, so a test that causes any must not cut the power,
//! unless it calls `disk::persist`.

use crate::client::{Client, Error, Reply};
use crate::host::WRITE_MAX;
use crate::kernel::{disk, now};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::Down;
use crate::scenario::fault::FaultId;
use crate::scenario::fault::Outage::Stop;
use crate::scenario::node::Attempt;
use crate::scenario::{ms, secs};
use common::ctl::CtlReq;
use common::fs::{BLOCK, FsError, InodeNo, KillPriv};
use common::msg::{ChannelKind, FsOp, FsRep};
use std::fs;
use std::path::PathBuf;
use std::thread::sleep;

/// The offset of the first block whose checksum is in the checksum file.
pub const OFFSET: u64 = 16 * BLOCK;
pub const BYTE: u8 = 7;

pub fn data_directory(host: usize) -> PathBuf {
    let prefix = format!("h{host}.");
    let mut entries = fs::read_dir(".").expect("working directory").flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(&prefix));
    found.expect("data directory").path()
}

/// Sends one request as dfsctl on `host`.
pub fn call(cluster: &Cluster, host: usize, op: FsOp, data: Vec<u8>) -> Reply {
    let host = cluster.node(host).host.clone();
    let caller = host.clone().spawn("caller", move || {
        Client::with_dfsctl(&host, secs(5), |client| {
            client.wait(client.send(op, data, ChannelKind::Control))
        })
    });
    caller.join().unwrap()
}

/// A file with one block of `BYTE` at `OFFSET`.
pub struct TestFile<'a> {
    cluster: &'a Cluster,
    pub ino: InodeNo,
}

impl<'a> TestFile<'a> {
    /// Returns when the running data nodes have the file.
    pub fn create(cluster: &'a Cluster, name: &str) -> TestFile<'a> {
        let file = TestFile::create_unwritten(cluster, name);
        file.write();
        for node in cluster.select(|node| !node.is_witness && node.host.is_started()) {
            file.expect_readable(node.index());
        }
        file
    }

    /// Ends the workload first, whose checker would find the file in a snapshot without knowing of
    /// its writes.
    pub fn create_unwritten(cluster: &'a Cluster, name: &str) -> TestFile<'a> {
        cluster.workload.finish(&[]);
        let op = FsOp::Create {
            parent: InodeNo::ROOT,
            name: name.into(),
            mode: 0o644,
            umask: 0,
            excl: true,
        };
        let ino = match call(cluster, cluster.leader(), op, Vec::new()) {
            Ok((FsRep::Entry { attr, .. } | FsRep::Opened { attr, .. }, _)) => attr.ino,
            other => fail!("damage: create: {other:?}"),
        };
        TestFile { cluster, ino }
    }

    /// Writes `WRITE_MAX` bytes through host 1.
    pub fn write_max(&self, offset: u64) -> Result<(), Error> {
        self.write_bytes(1, offset, vec![1; WRITE_MAX])
    }

    pub fn fill_file_system(&self) {
        let mut offset = 0;
        while self.write_max(offset) != Err(Error::Fs(FsError::NoSpace)) {
            offset += WRITE_MAX as u64;
        }
    }

    pub fn write(&self) {
        self.fill(BYTE);
    }

    pub fn fill(&self, byte: u8) {
        self.fill_at(OFFSET, byte);
    }

    pub fn fill_at(&self, offset: u64, byte: u8) {
        let write = || self.try_fill(self.cluster.leader(), offset, byte);
        self.cluster.retry("write", write);
    }

    /// Writes one block through `host`.
    pub fn try_fill(&self, host: usize, offset: u64, byte: u8) -> Attempt {
        let result = self.write_bytes(host, offset, vec![byte; BLOCK as usize]);
        result.map_err(|e| format!("{e:?}"))
    }

    pub fn write_bytes(&self, host: usize, offset: u64, data: Vec<u8>) -> Result<(), Error> {
        let op = FsOp::Write {
            ino: self.ino,
            offset,
            len: data.len() as u32,
            append: false,
            kill_priv: KillPriv::No,
            sync: true,
            mask: None,
        };
        call(self.cluster, host, op, data).map(drop)
    }

    /// Reads the block, and fails the seed if it has a wrong byte.
    pub fn read(&self, host: usize) -> Attempt {
        let ino = self.ino;
        let offset = OFFSET;
        let size = BLOCK as u32;
        let op = FsOp::Read { ino, offset, size };
        match call(self.cluster, host, op, Vec::new()) {
            Ok((_, data)) if data.iter().any(|byte| *byte != BYTE) => {
                fail!("damage: host {host}: inode {ino}: corrupt data returned")
            }
            Ok((_, data)) if data.len() as u64 == BLOCK => Ok(()),
            other => Err(format!("host {host}: inode {ino}: {other:?}")),
        }
    }

    pub fn expect_readable(&self, host: usize) {
        self.cluster.retry("read", || self.read(host));
    }

    /// The backing file or its checksum file.  The checkers then expect damage on `host`.
    pub fn damage(&self, host: usize, suffix: &str) -> PathBuf {
        let node = self.cluster.node(host);
        node.edit().had_damage = true;
        node.edit().had_bit_flip = true;
        self.path(host, suffix)
    }

    pub fn path(&self, host: usize, suffix: &str) -> PathBuf {
        let ino = self.ino.0;
        data_directory(host).join(format!("data/{:02x}/{ino:x}{suffix}", ino % 256))
    }

    pub fn corrupt_block(&self, host: usize) {
        let path = self.damage(host, "");
        let mut bytes = fs::read(&path).expect("backing file");
        bytes[(OFFSET + BLOCK) as usize - 1] ^= 1;
        fs::write(path, bytes).expect("backing file");
    }

    pub fn set_checksum(&self, host: usize, checksum: u32) {
        fs::write(self.damage(host, ".sums"), checksum.to_be_bytes()).expect("checksum file");
    }
}

/// Commits an entry that affects all inodes.  For a second, no read lease then delays a change.
pub fn suspend_read_leases(cluster: &Cluster) {
    cluster.retry("commit", || cluster.node(cluster.leader()).commit());
}

/// Appends an entry on a leader that has lost its quorum, and stops it and its follower.
pub fn stop_with_uncommitted_entry(
    cluster: &Cluster,
    leader: usize,
    follower: usize,
) -> [FaultId; 2] {
    let request = CtlReq::DropQuota("/".into());
    _ = cluster.node(leader).query(request, ms(100));
    await_that("uncommitted entry", || {
        let log = cluster.node(leader).log();
        log.is_ok_and(|log| log.last > log.committed)
    });
    [leader, follower].map(|host| cluster.inject(Down(host, Stop)))
}

/// Writes the marker that raftd leaves when it cannot continue without a corrupt record.
pub fn schedule_resync(host: usize) {
    disk::leave_marker(host, "resync");
    let marker = data_directory(host).join("resync");
    fs::write(&marker, "begun\n").expect("marker");
    disk::persist(host, &marker);
}

/// Waits until `is_met`, polling every millisecond.
pub fn await_that(what: &str, is_met: impl Fn() -> bool) {
    let deadline = now() + secs(120);
    while !is_met() {
        if now() > deadline {
            fail!("scenario: no {what}");
        }
        sleep(ms(1));
    }
}
