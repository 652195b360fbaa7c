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

//! Snapshots in the state machine: their space, limits and pins, and cases that chance rarely finds.

use super::snapshot_model::Model;
use super::*;
use common::snapshot::{Grace, SNAPSHOTS_MAX, Schedule, SnapshotKind};
use common::transaction::TreePath;
use raftd::fs::extent::EXTENT_BYTES;
use raftd::fs::snapshot;

const PAGE: [u8; BLOCK as usize] = [7; BLOCK as usize];

fn take(name: &str, kind: SnapshotKind, pin: Option<u64>) -> Op {
    let name = name.into();
    Op::TakeSnapshot { name, kind, pin }
}

#[test]
fn an_orphan_is_protected_for_an_older_snapshot() {
    let mut m = Model::new();
    let f = m.create("f");
    m.write(f, 0, &PAGE).unwrap();
    m.take();
    m.run(unlink(ROOT, "f"), b"").unwrap();
    m.take();
    m.write(f, 0, b"later").unwrap();
    m.compare();
    m.release();
    m.finish();
}

#[test]
fn an_orphan_is_not_kept_for_a_later_snapshot() {
    let mut m = Model::new();
    let f = m.create("f");
    m.write(f, 0, &PAGE).unwrap();
    let first = m.take();
    m.run(unlink(ROOT, "f"), b"").unwrap();
    m.take();
    m.release();
    m.compare();
    m.drop(first);
    m.purge();
    assert_eq!(m.kept(), Default::default());
    m.finish();
}

/// A removed directory keeps its quota until it is freed, which saves no version of its inode.
#[test]
fn the_quota_of_a_removed_directory_is_not_listed() {
    let mut m = Model::new();
    let [stays, goes] = ["stays", "goes"].map(|name| {
        let ino = attr_of(m.run(mkdir(ROOT, name), b"")).ino;
        let bytes = Some(BLOCK);
        let inodes = None;
        m.run(Op::SetQuota { ino, bytes, inodes }, b"").unwrap();
        ino
    });
    let before = m.take();
    m.run(rmdir(ROOT, "goes"), b"").unwrap();
    let after = m.take();
    let check = |m: &Model| {
        let v = m.t.meta.read();
        let open = |id| snapshot::Tree::open(&v, id).unwrap();
        let dirs = |t: snapshot::Tree| Vec::from_iter(t.quotas().unwrap().iter().map(|q| q.dir));
        assert_eq!(dirs(open(before)), [stays, goes]);
        assert_eq!(dirs(open(after)), [stays]);
        assert_eq!(dirs(snapshot::Tree::live(&v)), [stays]);
    };
    check(&m);
    m.release();
    check(&m);
    m.finish();
}

#[test]
fn a_hole_that_was_cut_off_stays_a_hole() {
    let mut m = Model::new();
    let f = m.create("f");
    m.run(setattr(f, size(3 * EXTENT_BYTES)), b"").unwrap();
    m.take();
    m.run(setattr(f, size(0)), b"").unwrap();
    let second = m.take();
    let third = m.take();
    m.write(f, EXTENT_BYTES, b"later").unwrap();
    for id in [third, second] {
        m.compare();
        m.drop(id);
        m.purge();
    }
    m.finish();
}

#[test]
fn appends_and_short_lived_files_keep_no_data() {
    let mut m = Model::new();
    let log = m.create("log");
    m.write(log, 0, &PAGE).unwrap();
    m.take();
    m.write(log, BLOCK, &PAGE).unwrap();
    m.create("first");
    let kept = m.kept();
    assert_eq!((kept.blocks, kept.files), (0, 0));
    let mail = m.create("mail");
    m.write(mail, 0, &PAGE).unwrap();
    m.run(unlink(ROOT, "mail"), b"").unwrap();
    m.release();
    assert_eq!(m.kept(), kept);
    // Of a deleted file, only the part that the snapshot has stays.
    m.run(unlink(ROOT, "log"), b"").unwrap();
    m.release();
    assert_eq!((m.kept().blocks, m.kept().files), (1, 1));
    m.finish();
}

#[test]
fn a_purge_takes_several_steps_between_other_changes() {
    let mut m = Model::new();
    let files = Vec::from_iter((0..400).map(|n| m.create(&format!("f{n}"))));
    for f in &files {
        m.write(*f, BLOCK, b"old").unwrap();
    }
    let first = m.take();
    let second = m.take();
    for (n, f) in files.iter().enumerate().take(300) {
        m.write(*f, BLOCK, b"new").unwrap();
        m.run(unlink(ROOT, &format!("f{n}")), b"").unwrap();
    }
    m.release();
    m.drop(second);
    for f in &files[300..305] {
        m.run(Op::PurgeSnapshot, b"").unwrap();
        assert!(snapshot::is_purge_due(&m.t.meta.read()).unwrap());
        m.write(*f, BLOCK, b"new").unwrap();
        m.take();
        m.compare();
    }
    m.drop(first);
    m.purge();
    m.finish();
}

#[test]
fn a_deleted_file_is_trimmed_while_it_is_hidden() {
    let mut m = Model::new();
    let f = m.create("f");
    m.write(f, BLOCK, b"old").unwrap();
    m.take();
    for extent in 1..1500 {
        m.write(f, extent * EXTENT_BYTES, b"new").unwrap();
    }
    m.run(unlink(ROOT, "f"), b"").unwrap();
    m.release();
    m.check_space();
    assert!(m.kept().blocks > 1);
    m.run(Op::Trim, b"").unwrap();
    assert_eq!(m.kept().blocks, 1);
    m.finish();
}

#[test]
fn on_a_full_disk_only_copies_fail() {
    let mut m = Model::new();
    let f = m.create("f");
    m.write(f, 0, &PAGE).unwrap();
    m.take();
    let node = NodeId(1);
    let bytes = 0;
    let inodes = 0;
    let full = Op::Capacity {
        node,
        bytes,
        inodes,
    };
    m.t.op(full).unwrap();
    assert_eq!(m.write(f, 0, b"new"), Err(FsError::NoSpace));
    assert_eq!(m.run(setattr(f, size(0)), b""), Err(FsError::NoSpace));
    m.run(unlink(ROOT, "f"), b"").unwrap();
    m.release();
    m.finish();
}

/// Each copy takes two inodes of the local disk, and apply stalls if there is none.
#[test]
fn copies_fit_the_free_inodes() {
    const FREE: u64 = 21;
    let mut m = Model::new();
    let files = Vec::from_iter((0..FREE).map(|n| m.create(&format!("f{n}"))));
    for f in &files {
        m.write(*f, 0, &PAGE).unwrap();
    }
    m.take();
    let used = superblock::load(&m.t.meta.read()).unwrap().records();
    let nearly_full = Op::Capacity {
        node: NodeId(1),
        bytes: 1 << 30,
        inodes: used + FREE,
    };
    m.t.op(nearly_full).unwrap();
    let written = files.iter().filter(|f| m.write(**f, 0, b"new").is_ok());
    assert!((FREE / 3..=FREE / 2).contains(&(written.count() as u64)));
    m.finish();
}

/// A writer must not be able to use that space before the nodes have measured their disks again.
#[test]
fn the_first_snapshot_sets_space_aside_at_once() {
    let mut m = Model::new();
    for n in 0..39 {
        m.create(&format!("f{n}"));
    }
    let capacity = Op::Capacity {
        node: NodeId(1),
        bytes: 1 << 30,
        inodes: 1000,
    };
    m.t.op(capacity).unwrap();
    let free = |m: &Model| {
        let fs = statfs(&m.t.meta.read(), ROOT).unwrap();
        (fs.bytes_free, fs.inodes_free)
    };
    let (bytes, inodes) = free(&m);
    let id = m.take();
    assert_eq!(free(&m), (bytes - 40 * 1024, inodes - 10));
    m.drop(id);
    assert_eq!(free(&m), (bytes, inodes));
    m.finish();
}

#[test]
fn full_metadata_takes_only_the_versions_of_removals() {
    let mut m = Model::new();
    let [old, saved, _] = ["old", "saved", "other"].map(|name| m.create(name));
    let id = m.take();
    let new = m.create("new");
    m.run(setattr(saved, size(0)), b"").unwrap();
    let node = NodeId(1);
    let bytes = u64::MAX;
    let inodes = 0;
    let full = Op::Capacity {
        node,
        bytes,
        inodes,
    };
    m.t.op(full).unwrap();
    assert_eq!(m.run(setattr(old, size(0)), b""), Err(FsError::NoSpace));
    assert_eq!(m.write(old, 0, b"inline"), Err(FsError::NoSpace));
    for ino in [saved, new] {
        m.run(setattr(ino, size(0)), b"").unwrap();
    }
    m.run(unlink(ROOT, "old"), b"").unwrap();
    m.release();
    m.compare();
    // The first snapshot needs space for removing the four inodes that are left.
    m.drop(id);
    let first = m.run(take("first", SnapshotKind::Named, None), b"");
    assert_eq!(first, Err(FsError::NoSpace));
    m.finish();
}

#[test]
fn an_export_cannot_let_removals_overflow_a_full_disk() {
    let mut m = Model::new();
    let names = Vec::from_iter((0..140).map(|n| format!("f{n}")));
    for name in &names {
        let set = Op::SetXattr {
            ino: m.create(name),
            name: b"user.large".into(),
            how: XattrMode::Any,
            cred: USER,
            check: PermCheck::Kernel,
        };
        m.run(set, &[1; 64 << 10]).unwrap();
    }
    let node = NodeId(1);
    let bytes = u64::MAX;
    let inodes = 0;
    let full = Op::Capacity {
        node,
        bytes,
        inodes,
    };
    m.t.op(full).unwrap();
    let export = take("export", SnapshotKind::Temporary, Some(7));
    m.run(export, b"").unwrap();
    let id = m.t.index;
    let named = m.run(take("named", SnapshotKind::Named, None), b"");
    assert_eq!(named, Err(FsError::NoSpace), "nothing is set aside");
    for (part, is_dropped) in names.chunks(70).zip([false, true]) {
        for name in part {
            m.run(unlink(ROOT, name), b"").unwrap();
        }
        m.release();
        assert_eq!(m.t.op(Op::DropSnapshot { id }).is_ok(), is_dropped);
    }
    m.finish();
}

#[test]
fn a_long_truncation_is_prepared_in_steps() {
    let mut m = Model::new();
    let ino = m.create("f");
    for extent in 0..20 {
        m.write(ino, extent * EXTENT_BYTES + BLOCK, b"old").unwrap();
    }
    m.take();
    let mut start = 0;
    let end = u64::MAX;
    let next =
        |m: &Model, start| snapshot::end_of_first_copy_step(&m.t.meta.read(), ino, start..end);
    while let Some(after) = next(&m, start).unwrap() {
        m.run(Op::CopyExtents { ino, start, end }, b"").unwrap();
        start = after;
    }
    assert_eq!(m.kept().files, 16);
    m.run(setattr(ino, size(1)), b"").unwrap();
    assert_eq!(m.kept().files, 20);
    m.finish();
}

#[test]
fn a_failed_truncation_frees_the_copies_that_no_change_has_needed() {
    let mut m = Model::new();
    let ino = m.create("f");
    for extent in 0..100 {
        m.write(ino, extent * EXTENT_BYTES, b"old").unwrap();
    }
    m.take();
    m.write(ino, 0, b"before").unwrap();
    let copy = |m: &mut Model| {
        for _ in 0..10 {
            let start = 0;
            let end = u64::MAX;
            m.run(Op::CopyExtents { ino, start, end }, b"").unwrap();
        }
    };
    copy(&mut m);
    m.write(ino, 5 * EXTENT_BYTES, b"copied").unwrap();
    m.write(ino, 90 * EXTENT_BYTES, b"not yet copied").unwrap();
    m.take();
    copy(&mut m);
    assert_eq!(m.kept().files, 82 + 80);
    while snapshot::has_advance_copies(&m.t.meta.read(), ino).unwrap() {
        m.run(Op::FreeCopies { ino }, b"").unwrap();
    }
    // One for each write, and the second advance copy of extent 5, which has changed in between.
    assert_eq!(m.kept().files, 3 + 1);
    m.compare();
    m.run(setattr(ino, size(0)), b"").unwrap();
    m.finish();
}

#[test]
fn a_hold_lasts_until_it_is_released_or_its_restores_end() {
    let mut t = Tree::new();
    t.op(take("s", SnapshotKind::Named, None)).unwrap();
    let id = t.index;
    let path = |text: &str| TreePath(text.into());
    let begin = |to| Op::BeginRestore { source: id, to };
    let is_held = |t: &mut Tree, op| {
        t.op(op).unwrap();
        t.session(1, t.index);
        snapshot::holds(&t.meta.read(), id).unwrap().is_some()
    };
    assert!(is_held(&mut t, begin(path("/www/a"))) && is_held(&mut t, begin(path("/mail"))));
    assert_eq!(t.op(Op::DropSnapshot { id }), Err(FsError::Busy));
    let end = |to| Op::EndRestore { to: path(to) };
    for to in ["/mail", "/ww", "/www/a/b"] {
        assert!(is_held(&mut t, end(to)), "{to}");
    }
    assert!(!is_held(&mut t, end("/www")));
    for n in 0..100 {
        assert!(is_held(&mut t, begin(path(&format!("/{n}")))));
    }
    assert!(is_held(&mut t, end("/99")) && !is_held(&mut t, end("/")));

    let hold = |is_held| Op::HoldSnapshot { id, is_held };
    assert!(is_held(&mut t, hold(true)) && is_held(&mut t, end("/")));
    assert_eq!(t.op(Op::DropRestoreSource { id }), Err(FsError::Busy));
    assert!(is_held(&mut t, begin(path("/"))) && !is_held(&mut t, hold(false)));
    assert!(is_held(&mut t, begin(path("/"))) && !is_held(&mut t, Op::DropRestoreSource { id }));
    assert_eq!(t.op(hold(true)), Err(FsError::NotFound));
}

#[test]
fn apply_refuses_an_early_drop_of_a_protected_snapshot() {
    let mut t = Tree::new();
    let mut new = |name, kind| {
        t.op(take(name, kind, None)).unwrap();
        t.index
    };
    let every = |period| SnapshotKind::Scheduled { period };
    let named = new("named", SnapshotKind::Named);
    let [old, held, source, unannounced, newest] =
        ["a", "b", "c", "d", "e"].map(|n| new(n, every(1)));
    let [never, _] = ["f", "g"].map(|name| new(name, every(2)));
    let period = 2;
    let grace = Grace::Never;
    let is_held = true;
    let to = TreePath("/".into());
    let protected = [named, held, source, newest, never];
    t.op(Op::AnnounceDrops([&[old], &protected[..]].concat()))
        .unwrap();
    t.op(Op::SetGrace { period, grace }).unwrap();
    t.op(Op::HoldSnapshot { id: held, is_held }).unwrap();
    t.op(Op::BeginRestore { source, to }).unwrap();
    for id in protected.into_iter().chain([unannounced]) {
        assert_eq!(t.op(Op::DropEarly(vec![old, id])), Err(FsError::Busy));
    }
    t.op(Op::DropEarly(vec![old])).unwrap();
    let drops = snapshot::early_drops(&t.meta.read()).unwrap();
    assert_eq!((drops.dropped, &drops.last_dropped[..]), (1, "a"));
    t.op(Op::DismissDrops).unwrap();
    assert_eq!(
        snapshot::early_drops(&t.meta.read()).unwrap(),
        Default::default()
    );
}

#[test]
fn an_ended_schedule_takes_no_snapshot() {
    let mut t = Tree::new();
    let period = 60;
    t.op(Op::SetClusterVersion(18)).unwrap();
    for (name, keep, expected) in [("a", 1, Ok(())), ("b", 0, Err(FsError::NotFound))] {
        t.op(Op::SetSchedule(Schedule { period, keep })).unwrap();
        let taken = t.op(take(name, SnapshotKind::Scheduled { period }, None));
        assert_eq!(taken.map(drop), expected);
    }
}

#[test]
fn a_repeated_proposal_gets_the_generation_too() {
    let mut t = Tree::new();
    t.op(Op::SetClusterVersion(17)).unwrap();
    assert_eq!(attr_of(t.op(create(ROOT, "old"))).generation, 0);
    t.op(Op::SetClusterId(common::identity::ClusterId([1, 2])))
        .unwrap();
    let cmd = by(t.session(1, 1), 1, 0, create(ROOT, "new"));
    let Verdict::Done(outcome) = t.apply(&cmd).0 else {
        panic!("not executed");
    };
    assert_eq!(t.apply(&cmd).0, Verdict::Duplicate(Some(outcome.clone())));
    let attr = attr_of(outcome);
    assert!(attr.generation != 0 && t.attr(attr.ino) == attr);
}

#[test]
fn names_and_limits() {
    use SnapshotKind::*;
    let mut t = Tree::new();
    for bad in ["", ".", "-f", "a/b", "a b", "ä", &"n".repeat(64)] {
        assert_eq!(t.op(take(bad, Named, None)), Err(FsError::Invalid));
    }
    for n in 0..SNAPSHOTS_MAX {
        t.op(take(&n.to_string(), Named, None)).unwrap();
    }
    let id = t.index;
    assert_eq!(t.op(take("0", Named, None)), Err(FsError::Exists));
    assert_eq!(t.op(take("more", Named, None)), Err(FsError::TooManyLinks));
    t.op(take("export", Temporary, None)).unwrap();
    t.op(take("before-restore", Undo, None)).unwrap();
    t.op(Op::DropSnapshot { id }).unwrap();
    assert_eq!(t.op(Op::DropSnapshot { id }), Err(FsError::NotFound));
    t.op(take("255", Named, None)).unwrap();
    let all = snapshot::list(&t.meta.read()).unwrap();
    let slots = BTreeSet::from_iter(all.iter().map(|s| s.slot));
    assert_eq!(slots.len(), SNAPSHOTS_MAX + 3);

    let mut set = |period, keep| t.op(Op::SetSchedule(Schedule { period, keep }));
    assert_eq!(set(0, 1), Err(FsError::Invalid));
    assert_eq!(set(1, 0), Err(FsError::NotFound));
    assert_eq!(set(1, u32::MAX), Err(FsError::TooManyLinks));
    assert!((1..=4).all(|period| set(period, 64).is_ok()));
    assert_eq!(set(5, 1), Err(FsError::TooManyLinks));
    assert!((1..=4).all(|period| set(period, 0).is_ok()));
    assert_eq!(snapshot::schedules(&t.meta.read()).unwrap(), []);
}

#[test]
fn inode_numbers_must_leave_room_for_the_slot() {
    let mut t = Tree::new();
    let mut sup = superblock::load(&t.meta.read()).unwrap();
    sup.next_ino = InodeNo(1 << 48);
    let key = [raftd::meta::schema::SUPERBLOCK];
    t.meta.write().save(&key, &sup, "superblock").unwrap();
    let taken = t.op(take("s", SnapshotKind::Named, None));
    assert_eq!(taken, Err(FsError::TooBig));
}

#[test]
fn a_pin_lasts_as_long_as_its_session() {
    let mut m = Model::new();
    let pinned = take("export", SnapshotKind::Temporary, Some(7));
    m.run(pinned, b"").unwrap();
    let id = m.t.index;
    let pin = |client, pin| Op::PinSnapshot { id, client, pin };
    m.run(pin(8, true), b"").unwrap();
    m.run(pin(7, false), b"").unwrap();
    assert_eq!(m.t.op(Op::DropSnapshot { id }), Err(FsError::Busy));
    m.t.session(1, 2);
    m.t.op(Op::DropSnapshot { id }).unwrap();
}
