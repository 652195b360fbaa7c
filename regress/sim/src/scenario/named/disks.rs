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

//! Scripted tests of slow, full and corrupt disks.

use super::Scenario;
use super::test_file::{BYTE, OFFSET, TestFile, await_that, call, data_directory, schedule_resync};
use crate::check::file::Run;
use crate::coverage::has_rejoined_since;
use crate::kernel::disk::{self, Area};
use crate::kernel::inodes::block_sync;
use crate::random::{pick, range};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::*;
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::masked_write;
use common::ctl::{CtlReq, MemberRole::Voter};
use common::fs::{BLOCK, Fallocate, FallocateMode, InodeNo, KillPriv};
use common::msg::FsOp;
use common::xattr::XattrMode;
use raftd::env::tuning::orders_allocation;
use raftd::fs::inode::getattr;
use raftd::meta::schema::INODE;
use raftd::meta::versioned::RawAccess;
use raftd::store::reserves::Use;
use raftd::store::salvage::offline::OfflineStore;
use std::fs;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

/// The raw access of a scenario that damages a record.
#[derive(Clone, Copy)]
struct Tampering;

impl RawAccess for Tampering {}

pub const SCENARIOS: &[Scenario] = scenarios![
    damaged_records,
    damaged_records_of_founder,
    damaged_records_on_full_disk,
    damaged_log_on_full_disk,
    damaged_spares_on_full_disk,
    zero_page_size,
    corrupt_free_list,
    stop_on_slow_disk,
    power_loss_after_checkpoint,
    power_loss_after_killed_write,
    power_loss_before_replay,
    outage_during_database_compaction,
    garbage_in_reserved_hole,
    garbage_within_masked_write,
    garbage_on_resync_source,
    garbage_in_checksum_file,
    garbage_behind_append,
    stop_on_full_disk,
    late_report_of_full_disk,
    export_with_uncommitted_atime,
];

/// Damaged metadata records lead to a resync, whichever part of raftd reads them first.
fn damaged_records() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    // The stop moves all records from memory to the disk.
    cluster.heal(cluster.inject(Down(host, Stop)));
    cluster.expect_liveness();
    for _ in 0..100 {
        cluster.inject(FlipBit(host, Area::Meta));
    }
    cluster.heal(cluster.inject(Down(host, Stop)));
    cluster.finish();
}

/// The founder also resyncs if it finds the damage while it replays its time as the only voter.
fn damaged_records_of_founder() {
    let cluster = Cluster::form(Layout::tokens(1));
    cluster.workload.finish(&[]);
    cluster.heal(cluster.inject(Down(1, Stop)));
    cluster.expect_members();
    TestFile::create(&cluster, "file");
    for _ in 0..2 {
        cluster.join(&cluster.add_host(Voter), Voter, &cluster.node(1));
    }
    cluster.expect_members();
    let kill = cluster.inject(Down(1, Kill));
    let path = data_directory(1).join("meta/data.mdb");
    let mut bytes = fs::read(&path).expect("database");
    let key = INODE.key(InodeNo::ROOT.0);
    let key = key.bytes(Tampering);
    for at in 0..bytes.len() - key.len() - 1 {
        bytes[at + key.len() + 1] ^= u8::from(bytes[at..].starts_with(key));
    }
    fs::write(path, bytes).expect("database");
    let node = cluster.node(1);
    node.edit().had_damage = true;
    node.edit().had_bit_flip = true;
    disk::note_corrupt_metadata(1);
    cluster.heal(kill);
    cluster.finish();
}

/// dfsd keeps running if it finds damaged metadata and has no space to record the resync.
fn damaged_records_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    cluster.heal(cluster.inject(Down(host, Stop)));
    cluster.expect_liveness();
    cluster.inject(FullDisk(host, 0));
    for _ in 0..100 {
        cluster.inject(FlipBit(host, Area::Meta));
    }
    cluster.work(secs(3));
    if let Some(fatal) = cluster.node(host).host.take_fatals().pop() {
        fail!("fatal: host {host}: {}", fatal.message);
    }
    cluster.finish();
}

/// dfsd keeps running if its Raft log is corrupt and the disk is too full to quarantine it.
fn damaged_log_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let lagging = cluster.leader() % 3 + 1;
    let lag = cluster.inject(Down(lagging, Stop));
    cluster.work(ms(300));
    // A restart empties the log cache, so the leader must read the missing entries from disk.
    for node in cluster.other_voters(&cluster.node(lagging)) {
        cluster.inject(KillRaftd(node.index()));
    }
    sleep(ms(200));
    let host = cluster.leader();
    cluster.inject(FullDisk(host, 0));
    for _ in 0..100 {
        cluster.inject(FlipBit(host, Area::Log));
    }
    cluster.heal(lag);
    sleep(secs(3));
    if let Some(fatal) = cluster.node(host).host.take_fatals().pop() {
        fail!("fatal: host {host}: {}", fatal.message);
    }
    cluster.finish();
}

/// The spare segments of a corrupt log make room for the new log, even if they are corrupt too.
fn damaged_spares_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    for name in disk::usage(host, "wal").keys() {
        let path = data_directory(host).join(name);
        let mut bytes = fs::read(&path).expect("segment");
        if bytes.starts_with(b"dfsdwal1") {
            bytes[range(0..=35) as usize] ^= 1;
            fs::write(path, bytes).expect("segment");
        }
    }
    let node = cluster.node(host);
    node.edit().had_damage = true;
    // Less than the smallest segment.
    let full = cluster.inject(FullDisk(host, 64 << 10));
    cluster.heal(stop);
    await_that("rejoin", || has_rejoined_since(host, Duration::ZERO));
    cluster.heal(full);
    cluster.finish();
}

/// A node rejoins if the header of its database has lost the page size.
fn zero_page_size() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    let stop = cluster.inject(Down(host, Stop));
    let node = cluster.node(host);
    let path = data_directory(host).join("meta/data.mdb");
    let mut bytes = fs::read(&path).expect("database");
    bytes[40..44].fill(0);
    fs::write(path, bytes).expect("database");
    node.edit().had_damage = true;
    cluster.heal(stop);
    cluster.finish();
}

/// A node rejoins if LMDB's free list is corrupt.  Reads succeed, but checkpoints crash raftd.
fn corrupt_free_list() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let host = cluster.leader() % 3 + 1;
    // Each stop commits.  LMDB reuses pages only two commits later, so this fills the free list.
    for _ in 0..3 {
        cluster.heal(cluster.inject(Down(host, Stop)));
        cluster.expect_liveness();
    }
    let stop = cluster.inject(Down(host, Stop));
    let path = data_directory(host).join("meta/data.mdb");
    let mut bytes = fs::read(&path).expect("database");
    // The offsets are those of raftd/src/meta/pages.rs.
    let int = |at: usize| u64::from_ne_bytes(bytes[at..at + 8].try_into().unwrap()) as usize;
    let header = if int(144) < int(4096 + 144) { 4096 } else { 0 };
    let root = 4096 * int(header + 80);
    let slots = root + 16..root + int(root + 12) % 0x10000;
    let nodes = slots.step_by(2).map(|slot| root + int(slot) % 0x10000);
    for node in Vec::from_iter(nodes) {
        // Adds 2^24 to the number of pages in the list.
        bytes[node + 16 + 3] ^= 1;
    }
    fs::write(path, bytes).expect("database");
    let node = cluster.node(host);
    node.edit().had_damage = true;
    node.edit().had_bit_flip = true;
    disk::note_corrupt_metadata(host);
    cluster.heal(stop);
    let has_rejoined = (0..10).any(|_| {
        cluster.work(secs(1));
        cluster.heal(cluster.inject(Down(host, Stop)));
        has_rejoined_since(host, Duration::ZERO)
    });
    if !has_rejoined {
        fail!("damage: host {host}: no rejoin");
    }
    cluster.finish();
}

/// raftd does not crash at a stop while openraft is waiting for the flush of a vote.
fn stop_on_slow_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let leader = cluster.node(cluster.leader());
    let slow = leader.index() % 3 + 1;
    cluster.inject(SlowDisk(slow, secs(3)));
    cluster.work(ms(100));
    _ = leader.command(CtlReq::Transfer(None));
    cluster.inject(Down(slow, Stop));
    cluster.finish();
}

/// A checkpoint is on the disk before the log that it covers is freed.
fn power_loss_after_checkpoint() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.retry("compaction", || {
        cluster.work(ms(500));
        let is_compacted = cluster.node(1).log()?.first > 1;
        is_compacted.then_some(()).ok_or("no log was freed".into())
    });
    for host in cluster.hosts() {
        cluster.inject(Down(host, PowerLoss));
    }
    cluster.finish();
}

/// The only node loses nothing if it goes down while it compacts its database, or soon after.
fn outage_during_database_compaction() {
    const LEN: usize = 30_000;
    let cluster = Cluster::form(Layout::static_peers(1));
    let files = Vec::from_iter((0..60).map(|n| TestFile::create(&cluster, &format!("x{n}")).ino));
    let (kept, removed) = files.split_at(4);
    let must = |op: FsOp, data: &[u8]| {
        let attempt = || call(&cluster, 1, op.clone(), data.into()).map_err(|e| format!("{e:?}"));
        cluster.retry("attribute", attempt).1
    };
    let set = |ino, value: &[u8]| {
        let name = b"user.a".into();
        let len = value.len() as u32;
        let how = XattrMode::Any;
        let owner = None;
        must(
            FsOp::Setxattr {
                ino,
                name,
                len,
                how,
                owner,
            },
            value,
        );
    };
    let path = |name| data_directory(1).join("meta").join(name);
    let size = || fs::metadata(path("data.mdb")).expect("database").len();
    for round in 1..=3 {
        files.iter().for_each(|ino| set(*ino, &[round; LEN]));
        cluster.heal(cluster.inject(Down(1, Stop)));
        let before = size();
        // The compaction waits for space.
        let full = cluster.inject(FullDisk(
            1,
            Use::Compaction.floor(disk::CAPACITY as u64) - (8 << 20),
        ));
        removed.iter().for_each(|ino| set(*ino, b"short"));
        cluster.heal(full);
        await_that("copy", || path("copy0.mdb").exists());
        sleep(ms(range(0..=30)));
        cluster.heal(cluster.inject(Down(1, *pick(&[PowerLoss, PowerLoss, Kill, Stop]))));
        for &ino in kept {
            let name = b"user.a".into();
            if must(FsOp::Getxattr { ino, name }, &[]) != [round; LEN] {
                fail!("damage: inode {ino}: attribute lost");
            }
        }
        await_that("smaller database", || size() < before / 2);
    }
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    cluster.finish();
}

/// A stop is clean although a checkpoint is waiting for space.
fn stop_on_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    for host in cluster.hosts() {
        let full = cluster.inject(FullDisk(host, 0));
        let writer = cluster.node(host % 3 + 1);
        cluster.workload.grow_metadata(&writer.host, 150);
        sleep(secs(2));
        let stop = cluster.inject(Down(host, Stop));
        cluster.heal(full);
        cluster.heal(stop);
        cluster.expect_liveness();
    }
    cluster.finish();
}

/// On OpenBSD, the zeros beside a write into a new block survive a power loss, although raftd was
/// killed before it had synced that block.
fn power_loss_after_killed_write() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    let offset = OFFSET + 2 * BLOCK;
    interrupt_write(&cluster, &file, offset, || cluster.inject(KillRaftd(1)));
    file.expect_readable(1);
    cluster.heal(cluster.inject(Down(1, PowerLoss)));
    expect_zeros(&cluster, 1, file.ino, offset);
    cluster.finish();
}

/// On OpenBSD, a replay restores those zeros if the power failed before raftd ran again: behind the
/// end of a file, and in a hole.
fn power_loss_before_replay() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    for offset in [OFFSET + 2 * BLOCK, 3 * OFFSET, 2 * BLOCK] {
        let down = interrupt_write(&cluster, &file, offset, || cluster.inject(Down(1, Kill)));
        leave_garbage(&file, 1, "", offset, BLOCK);
        cluster.heal(down);
        expect_zeros(&cluster, 1, file.ino, offset);
    }
    cluster.finish();
}

/// On OpenBSD, a peer corrects such garbage in a hole that fallocate(2) has reserved.
fn garbage_in_reserved_hole() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    reserve(&cluster, file.ino);
    let offset = 2 * OFFSET + BLOCK;
    let down = interrupt_write(&cluster, &file, offset, || cluster.inject(Down(1, Kill)));
    leave_garbage(&file, 1, "", offset - BLOCK, 3 * BLOCK);
    cluster.node(1).edit().had_bit_flip = true;
    cluster.heal(down);
    for offset in [offset - BLOCK, offset, offset + BLOCK] {
        expect_zeros(&cluster, 1, file.ino, offset);
    }
    cluster.finish();
}

/// On OpenBSD, the bytes that a masked write leaves out stay zeros: in a hole, and in a reserved one.
fn garbage_within_masked_write() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let len = 3 * BLOCK;
    let run = Run { byte: BYTE, len };
    for offset in [2 * BLOCK, 2 * OFFSET + BLOCK] {
        if offset > OFFSET {
            reserve(&cluster, file.ino);
            cluster.node(1).edit().had_bit_flip = true;
        }
        let write = masked_write(file.ino, run, offset, std::slice::from_ref(&(len - 1..len)));
        let kill = || cluster.inject(Down(1, Kill));
        let down = interrupt(&cluster, &file, write, offset + len - 1, kill);
        leave_garbage(&file, 1, "", offset, len);
        cluster.heal(down);
        for block in 0..3 {
            expect_zeros(&cluster, 1, file.ino, offset + block * BLOCK);
        }
    }
    cluster.finish();
}

fn reserve(cluster: &Cluster, ino: InodeNo) {
    let what = Fallocate {
        how: FallocateMode::Reserve,
        offset: 0,
        len: 4 * OFFSET,
        keep_size: false,
        kill_priv: KillPriv::No,
    };
    call(cluster, 1, FsOp::Fallocate { ino, what }, Vec::new()).expect("fallocate");
}

/// On OpenBSD, a resync does not copy garbage from a source that has yet to replay the write beside
/// it.  Nor does it wait for that replay, which needs both nodes.
fn garbage_on_resync_source() {
    let cluster = Cluster::form(Layout::static_peers(2));
    let file = TestFile::create(&cluster, "file");
    let source = cluster.leader();
    let resyncing = 3 - source;
    let kill = cluster.inject(Down(resyncing, Kill));
    _ = file.try_fill(source, BLOCK, BYTE);
    let stop = cluster.inject(Down(source, Stop));
    leave_garbage(&file, source, "", 0, 2 * BLOCK);
    fs::write(file.damage(resyncing, ""), b"").expect("backing file");
    schedule_resync(resyncing);
    cluster.heal(kill);
    cluster.heal(stop);
    for host in [source, resyncing] {
        expect_zeros(&cluster, host, file.ino, 0);
    }
    cluster.finish();
}

/// On OpenBSD, garbage in a new block of a checksum file does not make a hole unreadable.
fn garbage_in_checksum_file() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    let down = interrupt_write(&cluster, &file, 5 * OFFSET, || {
        cluster.inject(Down(1, Kill))
    });
    // The checksums of the blocks after the one at OFFSET, up to the new one.
    leave_garbage(&file, 1, ".sums", 4, 4 * (4 * OFFSET / BLOCK));
    cluster.heal(down);
    expect_zeros(&cluster, 1, file.ino, 3 * OFFSET);
    file.expect_readable(1);
    cluster.finish();
}

/// On OpenBSD, the garbage behind an append to a new block does not fill a later gap.
fn garbage_behind_append() {
    let cluster = Cluster::form(Layout::static_peers(1));
    let file = TestFile::create(&cluster, "file");
    cluster.heal(cluster.inject(Down(1, Stop)));
    file.expect_readable(1);
    // Without sync(2) there is no checkpoint, so both writes are replayed.
    block_sync(1, true);
    let ino = file.ino;
    let offset = OFFSET + BLOCK;
    for (offset, byte) in [(offset, 0), (offset + BLOCK - 1, BYTE)] {
        call(&cluster, 1, write_byte(ino, offset), vec![byte]).expect("write");
    }
    let down = cluster.inject(Down(1, Kill));
    block_sync(1, false);
    leave_garbage(&file, 1, "", offset, BLOCK);
    // The block's checksum has not reached the disk.
    if !orders_allocation() {
        let checksums = fs::File::options().write(true).open(file.path(1, ".sums"));
        checksums
            .and_then(|file| file.set_len(4))
            .expect("truncate");
    }
    cluster.heal(down);
    expect_zeros(&cluster, 1, ino, offset);
    cluster.finish();
}

/// On OpenBSD, fills a range of a backing file or checksum file as a power loss can.
fn leave_garbage(file: &TestFile<'_>, host: usize, suffix: &str, offset: u64, len: u64) {
    if !orders_allocation() {
        let path = file.path(host, suffix);
        let garbage = vec![0xff; len as usize];
        let opened = fs::File::options().write(true).open(&path).expect("open");
        opened.write_all_at(&garbage, offset).expect("write");
        disk::persist(host, &path);
    }
}

fn write_byte(ino: InodeNo, offset: u64) -> FsOp {
    FsOp::Write {
        ino,
        offset,
        len: 1,
        append: false,
        kill_priv: KillPriv::No,
        sync: true,
        mask: None,
    }
}

/// Writes the last byte of the block at `offset`, and calls `kill` before that is synced.
fn interrupt_write<T>(
    cluster: &Arc<Cluster>,
    file: &TestFile<'_>,
    offset: u64,
    kill: impl FnOnce() -> T,
) -> T {
    let last = offset + BLOCK - 1;
    let write = (write_byte(file.ino, last), vec![BYTE]);
    interrupt(cluster, file, write, last, kill)
}

/// Sends a write that stores `BYTE` at offset `last`, and calls `kill` before that is synced.
fn interrupt<T>(
    cluster: &Arc<Cluster>,
    file: &TestFile<'_>,
    (write, data): (FsOp, Vec<u8>),
    last: u64,
    kill: impl FnOnce() -> T,
) -> T {
    // After this checkpoint, a replay no longer rewrites the whole file.
    cluster.heal(cluster.inject(Down(1, Stop)));
    file.expect_readable(1);
    let slow = cluster.inject(SlowDisk(1, ms(100)));
    let host = cluster.node(1).host.clone();
    let writer = cluster.clone();
    let writer = host.spawn("writer", move || call(&writer, 1, write, data));
    let has_byte = |bytes: Vec<u8>| bytes.get(last as usize) == Some(&BYTE);
    await_that("write", || fs::read(file.path(1, "")).is_ok_and(has_byte));
    let killed = kill();
    cluster.heal(slow);
    _ = writer.join();
    killed
}

fn expect_zeros(cluster: &Cluster, host: usize, ino: InodeNo, offset: u64) {
    let size = BLOCK as u32 - 1;
    let read = || call(cluster, host, FsOp::Read { ino, offset, size }, Vec::new());
    let (_, data) = cluster.retry("read", || read().map_err(|e| format!("{e:?}")));
    if data != vec![0; size as usize] {
        fail!("damage: inode {ino}: garbage beside a write");
    }
}

/// A node withdraws the report of a full disk that its previous raftd has sent, although that is
/// committed only after the new raftd has found the space again.
fn late_report_of_full_disk() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    sleep(secs(3));
    let leader = cluster.leader();
    let [host, third] = [0, 1].map(|n| (leader + n) % 3 + 1);
    for slow in [leader, third] {
        cluster.inject(SlowDisk(slow, secs(12)));
    }
    let full = cluster.inject(FullDisk(host, 0));
    sleep(secs(2));
    cluster.inject(KillRaftd(host));
    cluster.heal(full);
    sleep(secs(20));
    cluster.finish();
}

/// An offline export reports no loss for an uncommitted access time, which no archive contains.
fn export_with_uncommitted_atime() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let ino = TestFile::create(&cluster, "file").ino;
    let leader = cluster.node(cluster.leader());
    let mount = cluster.workload.mount(&leader.host).expect("mount");
    let parent = InodeNo::ROOT;
    let name = "file".into();
    let lookup = mount.start(FsOp::Lookup { parent, name });
    mount.wait(lookup).expect("lookup");
    _ = mount.start(FsOp::Accessed { ino });
    // raftd proposes the access time after three seconds.
    sleep(ms(2980));
    cluster.inject(Cut(around(leader.index())));
    sleep(ms(100));
    cluster.inject(Down(leader.index(), Stop));
    let dir = disk::remount(leader.index());
    let export = leader.host.spawn("export", move || {
        let store = OfflineStore::open(&dir, false, false).expect("offline store");
        let attr = getattr(&store.meta.read(), ino).expect("inode");
        (attr, store.uncertain.contains(&ino))
    });
    match export.join().unwrap() {
        (attr, _) if attr.atime <= attr.mtime => fail!("scenario: no access time in the log"),
        (_, true) => fail!("export: inode {ino}: an access time counts as a change"),
        _ => cluster.finish(),
    }
}
