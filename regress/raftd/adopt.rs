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

//! Backing files that change their owner, in the state machine.

use super::snapshot_model::Model;
use super::*;
use raftd::fs::apply::speculate;
use raftd::fs::extent::EXTENT_BYTES;
use raftd::fs::inode_set::InodeSet;
use raftd::fs::{file, snapshot, trim};

const PAGE: [u8; BLOCK as usize] = [7; BLOCK as usize];

/// Creates the file "f" with one block, and takes a snapshot.
fn saved_file(m: &mut Model) -> (InodeNo, u64) {
    let ino = m.create("f");
    m.write(ino, 0, &PAGE).unwrap();
    (ino, m.take())
}

fn remove(m: &mut Model) {
    m.run(unlink(ROOT, "f"), b"").unwrap();
    m.release();
}

fn totals(m: &Model) -> superblock::Superblock {
    superblock::load(&m.t.meta.read()).unwrap()
}

#[test]
fn emptying_a_file_copies_nothing() {
    for (version, copies) in [(16, 1), (17, 0)] {
        let mut m = Model::of_version(version);
        let (ino, _) = saved_file(&mut m);
        m.write(ino, BLOCK, &PAGE).unwrap();
        m.run(setattr(ino, size(0)), b"").unwrap();
        assert_eq!((m.kept().blocks, m.t.used_blocks()), (1, 0));
        m.write(ino, 0, b"new").unwrap();
        assert_eq!(totals(&m).snapshots.copies, copies);
        m.finish();
    }
}

#[test]
fn only_an_unchanged_file_without_an_owner_is_adopted() {
    let mut m = Model::of_version(16);
    let (old, overwritten) = saved_file(&mut m);
    m.write(old, 0, b"new").unwrap();
    let shorter = m.take();
    m.write(old, BLOCK, b"more").unwrap();
    let snapshot = m.take();
    let new = m.create("new");
    let second = m.create("second");
    remove(&mut m);
    assert_eq!(m.adopt(new, snapshot, old), Err(FsError::Busy));
    m.t.op(Op::SetClusterVersion(17)).unwrap();
    for id in [overwritten, shorter] {
        assert_eq!(m.adopt(new, id, old), Err(FsError::Busy));
    }
    m.adopt(new, snapshot, old).unwrap();
    assert_eq!(m.adopt(second, snapshot, old), Err(FsError::Busy));
    for ino in [ROOT, new] {
        assert_eq!(
            m.run(
                Op::Adopt {
                    ino,
                    snapshot,
                    source: old
                },
                b""
            ),
            Err(FsError::Invalid)
        );
    }
    m.run(unlink(ROOT, "new"), b"").unwrap();
    assert_eq!(
        m.adopt(second, snapshot, old),
        Err(FsError::Busy),
        "it may be open"
    );
    m.finish();
}

/// No snapshot has the new inode, and the newest does not have the old one either.
#[test]
fn a_write_to_a_restored_file_leaves_the_snapshot_alone() {
    let mut m = Model::new();
    let (old, id) = saved_file(&mut m);
    remove(&mut m);
    let undo = m.take();
    let ino = m.create("f");
    m.adopt(ino, id, old).unwrap();
    assert_eq!((m.kept().blocks, m.t.used_blocks()), (0, 1));

    // Its copy may fail, so it is neither acknowledged early nor predicted.
    assert!(snapshot::write_needs_copy(&m.t.meta.read(), ino, 0..3).unwrap());
    let at = WriteAt::Offset(0);
    let kill_priv = KillPriv::No;
    let mut cmd = by(SessionId(1), 1, 0, Op::Write { ino, at, kill_priv });
    cmd.payload = Payload::new(Bytes::from_static(b"new"));
    let predicted = speculate(&mut m.t.meta.speculate(1), &cmd, SessionId(1));
    assert_eq!(predicted.unwrap().0, Err(FsError::NoSpace));

    m.write(ino, 0, b"new").unwrap();
    m.compare();
    m.drop(undo);
    m.purge();
    m.finish();
}

#[test]
fn an_adoption_waits_for_a_delegation() {
    let mut m = Model::new();
    let (source, snapshot) = saved_file(&mut m);
    remove(&mut m);
    let ino = m.create("f");
    let holder = m.t.session(2, 1);
    let other = m.t.session(3, 1);
    let scope = InodeSet::of([ino]);
    m.t.apply(&by(holder, 1, 0, Op::AcquirePartial { scope }));
    let (verdict, _) = m.t.apply(&by(
        other,
        1,
        0,
        Op::Adopt {
            ino,
            snapshot,
            source,
        },
    ));
    assert_eq!(verdict, Verdict::Blocked { by: vec![holder] });
}

#[test]
fn an_adoption_is_charged_even_beyond_the_quota() {
    let mut m = Model::new();
    let dir = attr_of(m.run(mkdir(ROOT, "d"), b"")).ino;
    let bytes = Some(BLOCK);
    let inodes = None;
    m.run(
        Op::SetQuota {
            ino: dir,
            bytes,
            inodes,
        },
        b"",
    )
    .unwrap();
    let [old, new] = ["old", "new"].map(|name| attr_of(m.run(create(dir, name), b"")).ino);
    m.write(old, 0, &PAGE).unwrap();
    let id = m.take();
    m.run(setattr(old, size(0)), b"").unwrap();
    m.write(old, 0, &PAGE).unwrap();
    m.adopt(new, id, old).unwrap();
    m.run(setattr(old, size(0)), b"").unwrap();
    assert_eq!(m.write(old, 0, &PAGE), Err(FsError::Quota));
    m.finish();
}

#[test]
fn leftover_extents_pass_to_the_new_owner() {
    let mut m = Model::new();
    let (old, id) = saved_file(&mut m);
    for extent in 1..1100 {
        m.write(old, extent * EXTENT_BYTES, b"later").unwrap();
    }
    m.run(setattr(old, size(0)), b"").unwrap();
    let new = m.create("new");
    m.adopt(new, id, old).unwrap();
    assert!(trim::has_leftover(&m.t.meta.read(), new).unwrap());
    m.run(Op::Trim, b"").unwrap();
    assert_eq!((m.t.used_blocks(), m.t.attr(new).blocks * 512), (1, BLOCK));
    m.finish();
}

/// A resync keeps a file whose data version is the same, and shortage.rs relies on the forecast.
#[test]
fn a_file_that_is_restored_again_and_again() {
    let mut m = Model::new();
    let (old, id) = saved_file(&mut m);
    let version = |m: &Model| {
        file::get(&m.t.meta.read(), old)
            .unwrap()
            .unwrap()
            .data_version
    };
    remove(&mut m);
    for _ in 0..3 {
        let before = version(&m);
        let new = m.create("f");
        m.adopt(new, id, old).unwrap();
        m.take();
        remove(&mut m);
        assert!(version(&m) > before);
    }
    let all = snapshot::list(&m.t.meta.read()).unwrap();
    assert_eq!(all[3].kept.blocks, 1);
    let freed = snapshot::freed_by(&m.t.meta, &all[0], &all[1..]).unwrap();
    assert_eq!(freed.blocks, 0);
    m.finish();
}

#[test]
fn removing_restored_files_takes_no_more_versions() {
    let mut m = Model::new();
    let (old, id) = saved_file(&mut m);
    remove(&mut m);
    let first = m.kept().bytes;
    let new = m.create("f");
    m.adopt(new, id, old).unwrap();
    m.take();
    remove(&mut m);
    // The number of the file, within the margin of `removal_reserve`.
    assert!(m.kept().bytes <= 2 * first + 16);
    m.finish();
}

/// The hidden inode ends with a whole block, of which no snapshot reads the rest.
#[test]
fn a_later_snapshot_does_not_prevent_an_adoption() {
    let mut m = Model::new();
    let old = m.create("f");
    m.write(old, 0, &PAGE[..3000]).unwrap();
    let id = m.take();
    m.write(old, 3000, &PAGE).unwrap();
    remove(&mut m);
    m.take();
    let new = m.create("f");
    m.adopt(new, id, old).unwrap();
    m.compare();
    m.finish();
}

#[test]
fn a_salvage_prefers_the_recorded_owner_to_an_outdated_orphan() {
    use raftd::fs::fsck;
    let mut m = Model::new();
    let (old, id) = saved_file(&mut m);
    m.run(unlink(ROOT, "f"), b"").unwrap();
    let stray =
        m.t.meta
            .read()
            .get(&raw_inode_key(old.0))
            .unwrap()
            .unwrap()
            .to_vec();
    m.release();
    let new = m.create("f");
    m.adopt(new, id, old).unwrap();
    m.t.meta.write().put(&raw_inode_key(old.0), stray);
    m.t.meta.write().delete(&raw_inode_key(new.0)).unwrap();
    assert_eq!(fsck::snapshots::remove_all(&m.t.meta).unwrap(), []);
    let v = m.t.meta.read();
    assert_eq!(file::owner(&v, old).unwrap(), Some(new));
    assert_eq!(v.get(&raw_inode_key(old.0)).unwrap(), None);
}

#[test]
fn a_salvage_removes_only_files_without_an_owner() {
    let mut m = Model::new();
    let emptied = m.create("emptied");
    m.write(emptied, 0, &PAGE).unwrap();
    let (old, id) = saved_file(&mut m);
    m.run(setattr(emptied, size(0)), b"").unwrap();
    remove(&mut m);
    let new = m.create("f");
    m.adopt(new, id, old).unwrap();
    let dead = raftd::fs::fsck::snapshots::remove_all(&m.t.meta).unwrap();
    assert_eq!(dead, [emptied]);
    assert_eq!(file::size(&m.t.meta.read(), old).unwrap(), Some(BLOCK));
}

/// No inode has the number of the second file, and each version of the inode keeps only one file.
#[test]
fn each_file_of_an_emptied_inode_has_its_own_snapshots() {
    let mut m = Model::new();
    let (ino, first) = saved_file(&mut m);
    m.run(setattr(ino, size(0)), b"").unwrap();
    m.write(ino, 0, &[8; BLOCK as usize]).unwrap();
    m.take();
    m.write(ino, 0, b"new").unwrap();
    m.compare();
    assert_eq!(m.kept().blocks, 2);
    m.drop(first);
    m.purge();
    assert_eq!(m.kept().blocks, 1);
    m.finish();
}

#[test]
fn the_removal_reserve_covers_restored_files() {
    let mut m = Model::new();
    let names = Vec::from_iter((0..32).map(|n| format!("f{n}")));
    let remove_all = |m: &mut Model| {
        for name in &names {
            m.run(unlink(ROOT, name), b"").unwrap();
        }
        m.release();
    };
    let sources = Vec::from_iter(names.iter().map(|name| m.create(name)));
    for source in &sources {
        m.write(*source, 0, &PAGE).unwrap();
    }
    let id = m.take();
    remove_all(&mut m);
    for (name, source) in names.iter().zip(sources) {
        let ino = m.create(name);
        m.adopt(ino, id, source).unwrap();
    }
    m.take();
    let before = totals(&m);
    remove_all(&mut m);
    assert!(totals(&m).records() <= before.records() + before.set_aside());
    m.finish();
}
