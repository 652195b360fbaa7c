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

//! Damage to the log or database of a node without peers.  The node starts unaided if nothing is
//! lost, and after a salvage every file is either intact or reported.  The environment variable
//! SEEDS sets the number of runs with random database damage (default 20).

use super::quarantine::kill_at_each_step;
use super::*;
use raftd::fs::superblock;
use raftd::meta::schema::{FILE, INODE, key};
use raftd::meta::versioned::RawAccess;
use raftd::store::salvage;
use raftd::store::salvage::offline::OfflineStore;

const PAGE: usize = 4096;
const ENTRY: u8 = 4;
const PAYLOAD: u8 = 3;

/// The raw access of the tests that damage records.
#[derive(Clone, Copy)]
struct Tampering;

impl RawAccess for Tampering {}

fn raw_inode_key(ino: u64) -> [u8; 9] {
    key(INODE.byte(Tampering), ino)
}

/// The contents of all files, by path.
type Files = BTreeMap<String, Vec<u8>>;

/// A directory on tmpfs, for speed, that contains the data directory `node`.
struct Scratch {
    _tmpfs: Option<Tmpfs>,
    dir: Dir,
}

impl Scratch {
    fn new() -> Scratch {
        let dir = Dir::new("salvage");
        let _tmpfs = Tmpfs::mount(dir.0.clone(), "512m");
        fs::create_dir(dir.0.join("node")).unwrap();
        Scratch { _tmpfs, dir }
    }

    fn node(&self) -> PathBuf {
        self.dir.0.join("node")
    }

    /// Copies the data directory, replacing the previous copy.
    fn copy(&self) -> PathBuf {
        let copy = self.dir.0.join("copy");
        let _ = fs::remove_dir_all(&copy);
        fs::create_dir(&copy).unwrap();
        copy_to(&self.node(), &copy);
        copy
    }
}

/// Creates a directory with `count` files, of which every third has a backing file.
fn populate(node: &mut Node, dir: &str, count: u64) {
    let mkdir = Op::Mkdir {
        parent: ROOT,
        name: dir.into(),
        mode: 0o755,
        umask: 0,
        cred: SUPER,
    };
    let Ok(Reply::Entry { attr, .. }) = node.op(mkdir, b"") else {
        panic!("mkdir {dir}");
    };
    for n in 0..count {
        let mut op = create(&format!("file{n}"));
        if let Op::Create { parent, .. } = &mut op {
            *parent = attr.ino;
        }
        let Ok(Reply::Entry { attr, .. }) = node.op(op, b"") else {
            panic!("create {n}");
        };
        let bytes = format!("<{dir} {n}>").repeat(if n % 3 == 0 { 700 } else { 7 });
        node.op(write(attr.ino, WriteAt::End), bytes.as_bytes())
            .unwrap();
    }
}

fn purge(node: &mut Node, index: u64) {
    node.rt.block_on(node.log.purge(log_id(index))).unwrap();
}

/// Creates /old before the checkpoint and /new after it, with log records of every kind.  Returns
/// the files and the index of the checkpoint.
fn history(dir: &Path, old: u64, new: u64) -> (Files, u64) {
    let mut node = Node::open(dir);
    node.rt
        .block_on(node.log.save_vote(&Vote::new(1, ME)))
        .unwrap();
    node.run(head());
    node.append(vec![normal(FIRST, create("truncated"), b"")]);
    let truncated = node.log.truncate_after(Some(log_id(SESSION)));
    node.rt.block_on(truncated).unwrap();
    populate(&mut node, "old", old);
    node.checkpoint();
    let checkpoint = node.applied().unwrap();
    let committed = node.log.save_committed(Some(log_id(checkpoint)));
    node.rt.block_on(committed).unwrap();
    purge(&mut node, SESSION);
    if new > 0 {
        populate(&mut node, "new", new);
    }
    (files(&node), checkpoint)
}

/// Reads all files, verifying their checksums and the counters.
fn files(node: &Node) -> Files {
    let mut files = Files::new();
    let mut dirs = vec![(String::new(), ROOT)];
    let mut inodes = 0;
    let mut names = BTreeMap::<InodeNo, u32>::new();
    let load = |ino| inode::load(&node.store.meta().read(), ino).unwrap();
    while let Some((path, dir)) = dirs.pop() {
        let listed = dirent::readdir(&node.store.meta().read(), dir, Cookie(2), 1 << 30, false);
        let listed = listed.unwrap().0;
        let before = dirs.len();
        let counted = load(dir);
        let is_counted = |n: &u64| *n == listed.len() as u64;
        assert!(
            matches!(&counted.contents, Contents::Directory { entries, .. } if is_counted(entries))
        );
        for entry in listed {
            let path = format!("{path}/{}", String::from_utf8_lossy(&entry.name));
            let found = dirent::lookup(&node.store.meta().read(), dir, &entry.name);
            assert_eq!(found.unwrap().ino, entry.ino, "{path}");
            let bytes = match load(entry.ino).contents {
                Contents::Inline(bytes) => bytes,
                Contents::Backing { size, .. } => {
                    let read =
                        node.store
                            .read_verified(load(entry.ino).file(entry.ino), 0, size as usize);
                    read.unwrap().expect("checksums")
                }
                _ => {
                    dirs.push((path, entry.ino));
                    continue;
                }
            };
            *names.entry(entry.ino).or_default() += 1;
            files.insert(path, bytes);
        }
        assert_eq!(counted.nlink as usize, 2 + dirs.len() - before, "{path}");
        inodes += 1;
    }
    assert!(names.iter().all(|(ino, names)| load(*ino).nlink == *names));
    let counters = superblock::load(&node.store.meta().read()).unwrap();
    assert_eq!(counters.used_inodes, inodes + names.len() as u64);
    assert!(names.keys().all(|ino| *ino < counters.next_ino));
    files
}

/// Starts the node and returns its files.
fn started(dir: &Path) -> Files {
    let mut node = Node::unapplied(dir);
    node.rt.block_on(node.sm.replay()).unwrap();
    let from = node.applied().map_or(0, |index| index + 1);
    node.apply(from);
    files(&node)
}

fn salvaged(dir: &Path) -> (String, Files) {
    let report = salvage::run(dir, Some("test"), &options()).unwrap();
    println!("{report}");
    (report, started(dir))
}

/// The offset, kind, index and body length of each record in the first segment.
fn records(dir: &Path) -> Vec<(usize, u8, u64, usize)> {
    let bytes = fs::read(dir.join("wal/000001")).unwrap();
    let mut at = PAGE;
    let mut records = Vec::new();
    while bytes[at..].starts_with(b"dfWR") {
        let index = u64::from_le_bytes(bytes[at + 16..at + 24].try_into().unwrap());
        let len = u32::from_le_bytes(bytes[at + 24..at + 28].try_into().unwrap()) as usize;
        records.push((at, bytes[at + 4], index, len));
        at += 40 + len.next_multiple_of(8);
    }
    records
}

fn change(path: &Path, how: impl FnOnce(&mut Vec<u8>)) {
    let mut bytes = fs::read(path).unwrap();
    how(&mut bytes);
    fs::write(path, bytes).unwrap();
}

fn flip(dir: &Path, at: usize) {
    change(&dir.join("wal/000001"), |bytes| bytes[at] ^= 1 << (at % 7));
}

/// Flips a bit in the body of entry `index`.
fn damage_entry(dir: &Path, index: u64) {
    let mut records = records(dir).into_iter();
    let (at, ..) = records.rfind(|r| (r.1, r.2) == (ENTRY, index)).unwrap();
    flip(dir, at + 41);
}

#[test]
fn a_flipped_bit_that_the_checkpoint_covers() {
    for new in [0, 1] {
        let scratch = Scratch::new();
        let (want, checkpoint) = history(&scratch.node(), 1, new);
        let records = records(&scratch.node());
        let kinds: BTreeSet<u8> = records.iter().map(|record| record.1).collect();
        assert_eq!(kinds, (1..=8).collect());
        let mut places = vec![0, 8, 16, 24, 32];
        for (n, &(at, kind, index, len)) in records.iter().enumerate() {
            // Damage at the end of the log is hardest to detect.  In the other records, damage one
            // field each.
            let fields = [0, 4, 8, 16, 24, 28, 32].into_iter().enumerate();
            let is_tried = |field| n == 0 || n + 6 > records.len() || field == n % 7;
            places.extend(fields.filter(|f| is_tried(f.0)).map(|f| at + f.1));
            if len > 0 && (index <= checkpoint || ![ENTRY, PAYLOAD].contains(&kind)) {
                places.push(at + 40 + len / 2);
            }
        }
        for at in places {
            println!("offset {at}");
            let dir = scratch.copy();
            flip(&dir, at);
            assert!(started(&dir) == want);
            assert!(open(&dir).unwrap().log().recovered().vote >= Some(Vote::new(1, ME)));
        }
    }
}

#[test]
fn whole_pages_that_the_checkpoint_covers() {
    let scratch = Scratch::new();
    let (want, _) = history(&scratch.node(), 9, 2);
    for pages in [0..1, 1..2, 0..3, 2..4] {
        let dir = scratch.copy();
        change(&dir.join("wal/000001"), |bytes| {
            bytes[pages.start * PAGE..pages.end * PAGE].fill(0)
        });
        let damaged = fs::read(dir.join("wal/000001")).unwrap();
        assert!(started(&dir) == want, "{pages:?}");
        assert!(fs::read(dir.join("wal.damaged.1/000001")).unwrap() == damaged);
    }
}

#[test]
fn a_truncated_log_needs_a_salvage() {
    let scratch = Scratch::new();
    let (_, checkpoint) = history(&scratch.node(), 2, 4);
    let mut records = records(&scratch.node()).into_iter();
    let (entry, ..) = records
        .rfind(|r| (r.1, r.2) == (ENTRY, checkpoint + 3))
        .unwrap();
    for len in [entry, entry + 20, PAGE] {
        let dir = scratch.copy();
        change(&dir.join("wal/000001"), |bytes| bytes.truncate(len));
        assert!(open(&dir).is_err_and(|e| e.is_damage()), "{len}");
        let (report, _) = salvaged(&dir);
        assert!(
            report.contains("the end is missing") || len == PAGE,
            "{report}"
        );
        assert!(!report.contains("has lost nothing"), "{report}");
        assert!(dir.join("wal.damaged.1/000001").exists());
    }
}

#[test]
fn damage_after_the_checkpoint_needs_a_salvage() {
    let scratch = Scratch::new();
    let (want, checkpoint) = history(&scratch.node(), 4, 7);
    // The entry that creates /new/file2.
    let dir = scratch.copy();
    damage_entry(&dir, checkpoint + 6);
    assert!(open(&dir).is_err_and(|e| e.is_damage()));
    let trial = salvage::run(&dir, None, &options()).unwrap();
    assert!(open(&dir).is_err_and(|e| e.is_damage()));
    assert!(salvage::run(&dir, Some("other"), &options()).is_err());
    let damaged = fs::read(dir.join("wal/000001")).unwrap();
    let (report, got) = salvaged(&dir);
    assert_eq!(report, trial);
    assert_eq!(report, fs::read_to_string(dir.join("salvage.1")).unwrap());
    assert!(report.contains(&format!("state: term 1, entry {}", checkpoint + 5)));
    assert!(report.contains("/new/file4: creation lost"));
    assert!(fs::read(dir.join("wal.damaged.1/000001")).unwrap() == damaged);
    for (path, bytes) in &want {
        let is_found = |(at, found): (&String, _)| at.starts_with("/lost+found/") && found == bytes;
        match path.strip_prefix("/new/file") {
            None | Some("0" | "1") => assert!(got[path] == *bytes, "{path}"),
            Some("3" | "6") => assert!(got.iter().any(is_found), "{path}"),
            Some(_) => assert!(!got.contains_key(path), "{path}"),
        }
    }

    // The number of entries in the lost bytes is unknown.
    let dir = scratch.copy();
    let (at, ..) = records(&dir).into_iter().rfind(|r| r.1 == ENTRY).unwrap();
    change(&dir.join("wal/000001"), |bytes| bytes[at..at + 40].fill(0));
    assert!(open(&dir).is_err_and(|e| e.is_damage()));
    assert!(salvaged(&dir).0.contains("the end is missing"));
}

#[test]
fn files_that_are_newer_than_a_missing_log_are_kept() {
    let scratch = Scratch::new();
    let dir = scratch.node();
    history(&dir, 10, 0);
    let mut node = Node::open(&dir);
    let ino = |n| {
        dirent::walk(
            &node.store.meta().read(),
            ROOT,
            format!("old/file{n}").as_bytes(),
        )
    };
    let [overwritten, spilled, longer, shorter, gone] = [0, 1, 3, 6, 9].map(|n| ino(n).unwrap());
    node.op(write(overwritten, WriteAt::Offset(10)), b"later")
        .unwrap();
    node.op(write(spilled, WriteAt::End), &[1; 9000]).unwrap();
    node.op(write(longer, WriteAt::Offset(5 << 20)), b"later")
        .unwrap();
    node.op(resize(shorter, 2000), b"").unwrap();
    let mut want = files(&node);
    drop(node);
    fs::remove_dir_all(dir.join("wal")).unwrap();
    fs::remove_file(dir.join(format!("data/{0:02x}/{0:x}", gone.0))).unwrap();
    assert!(open(&dir).is_err_and(|e| e.is_damage()));
    let (report, got) = salvaged(&dir);
    want.remove("/old/file9");
    assert!(got == want);
    assert!(report.contains("log: missing") && report.contains("/old/file9: lost"));
    for n in [0, 1, 3, 6] {
        assert!(
            report.contains(&format!("/old/file{n}: data is newer")),
            "{n}"
        );
    }
    assert!(report.contains("5 listed"));
}

#[test]
fn salvage_rebuilds_an_old_or_missing_database_from_the_log() {
    let scratch = Scratch::new();
    history(&scratch.node(), 4, 0);
    let old = fs::read(scratch.node().join("meta/data.mdb")).unwrap();
    let mut node = Node::open(&scratch.node());
    populate(&mut node, "new", 4);
    node.checkpoint();
    let want = files(&node);
    let last = node.applied().unwrap();
    purge(&mut node, last);
    drop(node);
    for database in [old, Vec::new(), vec![0x55; 1 << 16]] {
        let dir = scratch.copy();
        fs::write(dir.join("meta/data.mdb"), database).unwrap();
        assert!(open(&dir).is_err_and(|e| e.is_damage()));
        let (report, got) = salvaged(&dir);
        assert!(got == want && report.contains("lost nothing"));
    }
}

/// The offsets at which `what` occurs in `bytes`.
fn places(bytes: &[u8], what: &[u8]) -> Vec<usize> {
    let found = bytes.windows(what.len()).enumerate();
    found
        .filter(|(_, bytes)| *bytes == what)
        .map(|(at, _)| at)
        .collect()
}

#[test]
fn only_the_damaged_record_is_lost() {
    let scratch = Scratch::new();
    let (mut want, _) = history(&scratch.node(), 9, 4);
    let dir = scratch.node();
    // Keep the log from being replayed from its beginning.
    damage_entry(&dir, FIRST);
    change(&dir.join("meta/data.mdb"), |bytes| {
        // A small file, the inode of a large one, and one of the two records of a name.
        let name = [&b"d"[..], &2u64.to_be_bytes(), b"file5"].concat();
        for what in [&b"<old 4>"[..], &raw_inode_key(6), &name] {
            for at in places(bytes, what) {
                bytes[at + 3] ^= 1;
            }
        }
    });
    let (report, got) = salvaged(&dir);
    want.remove("/old/file4");
    assert!(got == want);
    assert!(report.contains("/old/file4: lost") && report.contains("/old/file3: owner, mode"));
}

/// /restored has adopted the first backing file of /emptied, and only a snapshot has that of /cut.
/// The log cannot be replayed from its beginning.  Returns the first two inodes.
fn changed_owners(dir: &Path) -> (Files, InodeNo, InodeNo) {
    let mut node = Node::open(dir);
    node.rt
        .block_on(node.log.save_vote(&Vote::new(1, ME)))
        .unwrap();
    node.run(head());
    let [emptied, cut] = ["emptied", "cut"].map(|name| node.create(name));
    node.op(write(emptied, WriteAt::End), &[1; 9000]).unwrap();
    node.op(write(cut, WriteAt::End), &[2; 9000]).unwrap();
    let restored = node.empty_and_restore(emptied);
    node.op(resize(cut, 0), b"").unwrap();
    node.op(write(emptied, WriteAt::End), &[3; 5000]).unwrap();
    node.checkpoint();
    let want = files(&node);
    drop(node);
    damage_entry(dir, FIRST);
    (want, emptied, restored)
}

#[test]
fn lost_records_of_files_that_have_changed_their_owner() {
    let scratch = Scratch::new();
    let (want, emptied, restored) = changed_owners(&scratch.node());
    let [former, owner] = [emptied, restored].map(|ino| raw_inode_key(ino.0));
    let record = key(FILE, emptied.0);
    for lost in [&[][..], &[record], &[owner], &[former], &[record, owner]] {
        let dir = scratch.copy();
        change(&dir.join("meta/data.mdb"), |bytes| {
            for key in lost {
                places(bytes, key).iter().for_each(|at| bytes[at + 3] ^= 1);
            }
        });
        let (report, mut got) = salvaged(&dir);
        if lost.len() == 2 {
            let (path, bytes) = got.pop_last().unwrap();
            assert!(path.starts_with("/lost+found/") && report.contains("/restored: lost"));
            got.insert("/restored".into(), bytes);
        }
        assert!(got == want, "{lost:?}: {:?}", got.keys());
        assert_eq!(report.contains("snapshot s: removed"), !lost.is_empty());
        assert_eq!(backing_files(&dir).len(), 3 + usize::from(lost.is_empty()));
    }
}

#[test]
fn damage_to_an_adopted_file_is_reported_for_its_owner() {
    let scratch = Scratch::new();
    let (want, emptied, _) = changed_owners(&scratch.node());
    for line in ["/restored: data is newer", "/restored: lost"] {
        let dir = scratch.copy();
        let path = &backing_files(&dir)[&emptied.0];
        if line.ends_with("lost") {
            fs::remove_file(path).unwrap();
        } else {
            change(path, |bytes| bytes[5] ^= 1);
        }
        let (report, got) = salvaged(&dir);
        assert!(report.contains(line) && report.contains("snapshot s: removed"));
        assert!(!report.contains("/emptied") && got["/emptied"] == want["/emptied"]);
    }
}

#[test]
fn logged_writes_reach_files_that_have_changed_their_owner() {
    let scratch = Scratch::new();
    let dir = scratch.node();
    history(&dir, 0, 0);
    let mut node = Node::open(&dir);
    let emptied = node.create("emptied");
    node.op(write(emptied, WriteAt::End), &[1; 9000]).unwrap();
    let restored = node.empty_and_restore(emptied);
    node.checkpoint();
    let paths = backing_files(&dir).into_values();
    let durable = Vec::from_iter(paths.map(|path| (fs::read(&path).unwrap(), path)));
    node.op(write(emptied, WriteAt::End), &[2; 5000]).unwrap();
    node.op(write(restored, WriteAt::End), &[3; 5000]).unwrap();
    let want = files(&node);
    drop(node);
    // As after a power cut, only the log has the last two writes.
    for (bytes, path) in durable {
        fs::write(path, bytes).unwrap();
    }
    damage_entry(&dir, FIRST);
    let (report, got) = salvaged(&dir);
    assert!(got == want && !report.contains("snapshot s: removed"));
}

/// Leaves the file /mapped with a masked write that only the log has, as after a power cut.  The
/// write selects nothing of block 2, and reaches beyond the end.  Returns the file and its data.
fn logged_masked_write(dir: &Path) -> (InodeNo, Vec<u8>) {
    history(dir, 0, 0);
    let mut node = Node::open(dir);
    let ino = node.create("mapped");
    let old = vec![1; 4 * PAGE + 50];
    node.op(write(ino, WriteAt::End), &old).unwrap();
    node.checkpoint();
    let bytes = Random::new(1).bytes(6 * BLOCK);
    let runs = [(10, 20), (30, 5000), (3 * BLOCK, 5 * BLOCK)];
    node.op(masked(ino, 100, 6 * BLOCK, &runs), &bytes).unwrap();
    let want = node.read(ino);
    drop(node);
    fs::write(&backing_files(dir)[&ino.0], old).unwrap();
    (ino, want)
}

#[test]
fn a_logged_masked_write_stores_only_its_bytes() {
    let scratch = Scratch::new();
    let dir = scratch.node();
    let (ino, want) = logged_masked_write(&dir);
    let offline = OfflineStore::open(&dir, false, false).unwrap();
    assert!(offline.read(ino, 0, want.len()).unwrap().as_ref() == Some(&want));
    drop(offline);
    damage_entry(&dir, FIRST);
    let (report, got) = salvaged(&dir);
    assert!(got["/mapped"] == want && !report.contains("/mapped"));
}

#[test]
fn a_logged_masked_write_hides_no_damage_between_its_bytes() {
    let scratch = Scratch::new();
    let dir = scratch.node();
    let (ino, want) = logged_masked_write(&dir);
    change(&backing_files(&dir)[&ino.0], |bytes| bytes[2 * PAGE] ^= 1);
    let offline = OfflineStore::open(&dir, false, false).unwrap();
    assert!(offline.read(ino, 0, want.len()).unwrap().is_none());
    drop(offline);
    damage_entry(&dir, FIRST);
    let report = salvage::run(&dir, Some("test"), &options()).unwrap();
    assert!(report.contains("/mapped"), "{report}");
}

#[test]
fn random_database_damage() {
    let scratch = Scratch::new();
    history(&scratch.node(), 150, 0);
    let mut node = Node::open(&scratch.node());
    populate(&mut node, "more", 30);
    node.checkpoint();
    populate(&mut node, "new", 3);
    let want = files(&node);
    drop(node);
    // Damage a late entry, so that no replay from the empty state or the previous checkpoint
    // reaches the end of the log.
    let last = records(&scratch.node())
        .into_iter()
        .rfind(|r| r.1 == ENTRY)
        .unwrap()
        .2;
    damage_entry(&scratch.node(), last - 10);
    let seeds = std::env::var("SEEDS").map_or(20, |seeds| seeds.parse().unwrap());
    for seed in 0..seeds {
        println!("seed {seed}");
        let dir = scratch.copy();
        let mut r = Random::new(seed);
        change(&dir.join("meta/data.mdb"), |bytes| {
            let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() / PAGE + 1;
            let page = r.below(used as u64) as usize * PAGE;
            match seed % 5 {
                _ if seed == 0 => bytes[..2 * PAGE].fill(0),
                0 => bytes.truncate(page.max(used / 2 * PAGE)),
                1 => bytes[page..page + PAGE].copy_from_slice(&r.bytes(PAGE as u64)),
                2 => bytes[page..page + PAGE].fill(0),
                3 => bytes[page + r.below(40) as usize] ^= 1 << r.below(8),
                _ => (0..20).for_each(|_| bytes[r.below((used * PAGE) as u64) as usize] ^= 4),
            }
        });
        let (report, got) = salvaged(&dir);
        let has = |bytes: &Vec<u8>| got.values().any(|found| found == bytes);
        for (path, bytes) in want
            .iter()
            .filter(|(path, bytes)| got.get(*path) != Some(bytes))
        {
            assert!(bytes.len() <= INLINE_MAX || has(bytes), "{path}: data lost");
            let (dir, _) = path.rsplit_once('/').unwrap();
            let is_listed = |path| report.contains(&format!("\n{path}: "));
            let is_unnamed = report.contains(" lost\n") && !got.contains_key(path);
            assert!(
                is_listed(&path[..]) || is_listed(dir) || is_unnamed,
                "{path}"
            );
        }
    }
}

/// Not a test: the child that is killed.
#[test]
fn run() {
    if let Ok(dir) = std::env::var("DFSD_REGRESS_START") {
        salvage::run(Path::new(&dir), Some("test"), &options()).unwrap();
    }
}

#[test]
fn killed_during_a_salvage() {
    let scratch = Scratch::new();
    let (_, checkpoint) = history(&scratch.node(), 2, 4);
    damage_entry(&scratch.node(), checkpoint + 6);
    let damaged = fs::read(scratch.node().join("wal/000001")).unwrap();
    let (_, want) = salvaged(&scratch.copy());
    kill_at_each_step("salvage::run", &scratch.node(), |dir| {
        if open(dir).is_err() {
            salvage::run(dir, Some("test"), &options()).unwrap();
        }
        assert!(started(dir) == want);
        assert!(fs::read(dir.join("wal.damaged.1/000001")).unwrap() == damaged);
    });
}

#[test]
fn killed_during_a_log_rebuild() {
    let scratch = Scratch::new();
    let (want, checkpoint) = history(&scratch.node(), 2, 2);
    damage_entry(&scratch.node(), checkpoint);
    kill_at_each_step("quarantine::start", &scratch.node(), |dir| {
        assert!(started(dir) == want)
    });
}

/// No later mark proves that the last page was durable, so only the read error distinguishes it
/// from a torn tail.
#[test]
fn an_unreadable_last_page_is_not_a_torn_tail() {
    if Process::new("strace").arg("-V").output().is_err() {
        eprintln!("SKIPPED: no strace");
        return;
    }
    let scratch = Scratch::new();
    history(&scratch.node(), 2, 4);
    let (intact, _) = salvaged(&scratch.copy());
    assert!(!intact.contains("the end is missing"), "{intact}");

    // Make the page on which the last entry begins the last one.
    let dir = scratch.copy();
    let (entry, ..) = records(&dir).into_iter().rfind(|r| r.1 == ENTRY).unwrap();
    let segment = dir.join("wal/000001");
    let page = entry / PAGE;
    change(&segment, |bytes| bytes[(page + 1) * PAGE..].fill(0));
    // The scan reads the header, then the whole segment and, if that fails, each page.
    let inject = format!("inject=pread64:error=EIO:when=2..{}+{}", page + 3, page + 1);
    let trace = scratch.dir.0.join("trace");
    let mut strace = Process::new("strace");
    strace.arg("-fqqP").arg(&segment).arg("-o").arg(&trace);
    strace.args(["-e", "trace=pread64", "-e", &inject]);
    strace.arg(common::sys::process::current_exe().unwrap());
    strace.args(["--exact", "salvage::run"]);
    let done = strace.env("DFSD_REGRESS_START", &dir).output().unwrap();
    assert!(done.status.success(), "{done:?}");
    let trace = fs::read_to_string(trace).unwrap();
    let read = format!(", {PAGE}, {})", page * PAGE);
    let has_failed = |call: &str| call.contains(&read) && call.ends_with("(INJECTED)");
    assert!(trace.lines().any(has_failed), "{trace}");

    let report = fs::read_to_string(dir.join("salvage.1")).unwrap();
    assert!(report.contains("the end is missing"), "{report}");
    assert!(!report.contains("has lost nothing"), "{report}");
}
