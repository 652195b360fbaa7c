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

//! The files of a data directory, as the store writes them and reads them back.

use crate::dir::Dir;
use crate::samples::Samples;
use common::fs::{InodeNo, NodeId};
use raftd::fs::op::Identity;
use raftd::meta::{self, Meta};
use raftd::store::datadir::certificate::Certificate;
use raftd::store::datadir::crash;
use raftd::store::datadir::key::{self, PublicKey};
use raftd::store::datadir::known_peers::{KnownPeers, StoreId};
use raftd::store::datadir::lineage::Lineage;
use raftd::store::datadir::replaced_keys::ReplacedKeys;
use raftd::store::datadir::scrub::{Progress, Stage};
use raftd::store::indirect::IndirectRange;
use raftd::store::{Store, StoreError, StoreOptions, log_store};
use std::fs;
use std::path::Path;

const SEGMENT_SIZE: u64 = 1 << 16;

fn open(dir: &Path, node: u64) -> Result<Store, StoreError> {
    let mut opts = StoreOptions {
        map_size: 1 << 20,
        open_files: 16,
        log: log_store::LogOptions::default(),
    };
    opts.log.wal.segment_size = SEGMENT_SIZE;
    Store::open(dir, "test", NodeId(node), &opts)
}

/// A new store of node 2 whose id is not random.
pub fn store(dir: &Path) -> Store {
    drop(open(dir, 2).unwrap());
    let text = "dfsd data directory\nformat 12\nnode 2\nstore 0102030405060708\ncluster test\n";
    fs::write(dir.join("identity"), text).unwrap();
    open(dir, 2).unwrap()
}

fn check_text(samples: &mut Samples, name: &str, path: &Path) {
    let text = fs::read(path).expect(name);
    samples.check(name, &format!("\"{}\"", text.escape_ascii()));
}

fn identity(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let store = store(&dir.0);
    for (name, is_witness) in [("identity", false), ("identity of a witness", true)] {
        store.set_cluster("test", NodeId(3), is_witness).unwrap();
        check_text(samples, name, &dir.0.join("identity"));
    }
    drop(store);
    assert!(open(&dir.0, 3).unwrap().is_witness());
}

fn peers(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let path = dir.0.join("peers");
    fs::write(&path, "1 00000000000000a1\n").unwrap();
    let met = KnownPeers::open(&dir.0).unwrap();
    met.verify_or_pin(NodeId(2), StoreId(0xa2), PublicKey([2; 32]))
        .unwrap();
    for (node, addr) in [(3, "192.0.2.3:7400"), (4, "[2001:db8::4]:7401")] {
        let identity = Identity {
            store: 0xa0 + node,
            key: [node as u8; 32],
            addr: addr.parse().unwrap(),
        };
        met.pin_member(NodeId(node), &identity).unwrap();
    }
    met.set_voters(&[NodeId(4)].into()).unwrap();
    check_text(samples, "peers", &path);
    let read = KnownPeers::open(&dir.0).unwrap();
    assert_eq!((read.all(), read.addresses()), (met.all(), met.addresses()));
    assert!(read.has_voters(&[NodeId(4)].into()));
}

/// The marker files that request an action at the next start.
fn markers(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let path = |name: &str| dir.0.join(name);
    let store = store(&dir.0);
    fs::write(path("runs"), "99999999999\n").unwrap();
    store.next_incarnation().unwrap();
    check_text(samples, "runs", &path("runs"));

    let lost = vec![(NodeId(1), StoreId(0xa1)), (NodeId(3), StoreId(0xa3))];
    store.force_single_node(&lost).unwrap();
    check_text(samples, "recover", &path("recover"));
    store.end_recovery().unwrap();

    store.begin_resync().unwrap();
    check_text(samples, "resync begun", &path("resync"));
    let changed = [9, 5].into_iter().map(InodeNo);
    store.resync_history().unwrap().record(changed).unwrap();
    check_text(samples, "resync.history begun", &path("resync.history"));
    store.end_resync(77).unwrap();
    check_text(samples, "resync whole", &path("resync"));
    drop(store);
    let store = open(&dir.0, 2).unwrap();
    assert_eq!(store.resync_upto(), 77);
    check_text(samples, "resync upto", &path("resync"));
    check_text(samples, "resync.history upto", &path("resync.history"));
    assert_eq!(store.resync_history().unwrap().upto, 77);
    drop(store);

    fs::write(path("forgot"), "00000000000000b2\n").unwrap();
    let store = open(&dir.0, 2).unwrap();
    assert_eq!(store.id(), StoreId(0xb2));

    store.mark_as_clone().unwrap();
    check_text(samples, "copy", &path("copy"));
    drop(store);
    assert!(matches!(open(&dir.0, 2), Err(StoreError::Cloned(_))));

    fs::write(path("fault"), "").unwrap();
    assert_eq!(
        crash::assess_and_update_markers(&dir.0).unwrap(),
        crash::DatabaseHealth::Suspect
    );
    check_text(samples, "reading", &path("reading"));
}

fn pkcs8() -> Vec<u8> {
    let prefix = "302e020100300506032b657004220420";
    common::conf::parse_hex(&format!("{prefix}{}", "07".repeat(32))).unwrap()
}

/// The key pair is random, so the sample tests only reading it.
fn key_pair(samples: &mut Samples) {
    samples.check_bytes("public key", &key::public(&pkcs8()).unwrap().0);
}

/// Ed25519 is deterministic, so the sample also fixes the bytes that a certificate signs.
fn chain(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let store = store(&dir.0);
    let path = dir.0.join("chain");
    let identity = Identity {
        store: 0xa4,
        key: [4; 32],
        addr: "192.0.2.4:7400".parse().unwrap(),
    };
    let chain = [Certificate::new(NodeId(2), &pkcs8(), NodeId(4), &identity).unwrap()];
    store.save_chain(&chain).unwrap();
    assert_eq!(store.chain(), chain);
    let mut bytes = fs::read(&path).unwrap();
    samples.check_bytes("chain", &bytes);
    bytes[9] ^= 1;
    fs::write(path, bytes).unwrap();
    assert_eq!(store.chain(), []);
}

fn rekey(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let old = PublicKey([3; 32]);
    let new = PublicKey([4; 32]);
    let lineage = Lineage::default().extended(&pkcs8(), new).unwrap();
    key::save(&dir.0, &pkcs8(), lineage.as_bytes()).unwrap();
    assert_eq!(
        key::load(&dir.0).unwrap(),
        (pkcs8(), lineage.as_bytes().to_vec())
    );
    let replaced = ReplacedKeys::load(&dir.0);
    replaced.insert(old, new);
    replaced.save(&dir.0).unwrap();
    assert_eq!(ReplacedKeys::load(&dir.0).current(old), new);
    for name in ["key", "rekeyed"] {
        samples.check_bytes(name, &fs::read(dir.0.join(name)).unwrap());
    }
}

fn log(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let store = store(&dir.0);
    let mut segment = fs::read(dir.0.join("wal/000001")).unwrap();
    let (header, rest) = segment.split_at_mut(32);
    assert_eq!(rest[..4], crc32c::crc32c(header).to_le_bytes());
    assert_eq!(rest[4096 - 32..][..4], *b"dfWR");
    header[16..24].fill(0);
    samples.check_bytes("segment header without salt", header);

    let words = [0x11u64, 0x22, 0x3000].map(u64::to_le_bytes).concat();
    let lengths = [4096u32, 2].map(u32::to_le_bytes).concat();
    let body = [&words, &lengths, &b"abxyz"[..]].concat();
    let (piece, len) = IndirectRange::decode(store.log().indirect(), 5, &body).unwrap();
    assert_eq!((piece.size(), len), (4096, 4101));
    let payload = [&b"ab"[..], &[0; 4096], b"xyz"].concat();
    samples.check_bytes("indirect append", &piece.encode(&payload));
}

fn block_checksums(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let store = store(&dir.0);
    let ino = InodeNo(0x1abc);
    let sums = [b"a", b"b", b"c"].map(|block| common::checksum::block_checksum(block));
    store.set_checksums(ino, 15, &sums).unwrap();
    let view = store.meta().read();
    let mut records = view.range(b"", meta::BLOCK_CHECKSUMS).unwrap();
    let (key, value) = records.next().unwrap().unwrap();
    samples.check_bytes("block checksums: key", key);
    samples.check_bytes("block checksums: record", value);
    let file = fs::read(dir.0.join("data/bc/1abc.sums")).unwrap();
    samples.check_bytes("block checksums: file", &file);
}

fn database(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let meta = Meta::open(&dir.0, 1 << 20).unwrap();
    meta.write().put(b"sample", b"value".to_vec());
    meta.write().put(meta::LAST_APPLIED, b"id".to_vec());
    meta.write().put(meta::MEMBERSHIP, b"members".to_vec());
    assert!(meta.freeze());
    meta.commit_frozen().unwrap();
    for record in meta.read().range(b"", b"").unwrap() {
        let (key, value) = record.unwrap();
        samples.check_bytes(&format!("record {}", key.escape_ascii()), value);
    }
    // In a page of LMDB the stored value follows its key.
    let file = fs::read(dir.0.join("data.mdb")).unwrap();
    let stored = file.windows(19).find(|bytes| bytes.starts_with(b"sample"));
    samples.check_bytes("record with its checksums", stored.unwrap());
}

fn scrub(samples: &mut Samples) {
    let dir = Dir::new("golden");
    let progress = Progress {
        began: 0x11,
        stage: Stage::Files(InodeNo(0x22), 0x33),
        completed: Some(0x44),
    };
    progress.save(&dir.0).unwrap();
    samples.check_bytes("scrub", &fs::read(dir.0.join("scrub")).unwrap());
}

#[test]
fn data_directory() {
    let mut samples = Samples::open("files.ok");
    identity(&mut samples);
    peers(&mut samples);
    markers(&mut samples);
    key_pair(&mut samples);
    chain(&mut samples);
    rekey(&mut samples);
    log(&mut samples);
    block_checksums(&mut samples);
    scrub(&mut samples);
    database(&mut samples);
    samples.finish();
}
