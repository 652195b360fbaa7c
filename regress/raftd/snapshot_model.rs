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

//! Snapshots against full copies of the tree, under seeded random operations, takes, drops and
//! partial purges.  Backing files are simulated from the `DataOp`s.

use super::*;
use common::snapshot::{DataOwner, SnapshotKind};
use raftd::fs::extent::{EXTENT_BYTES, SearchResult};
use raftd::fs::{file, snapshot, xattr};

/// The nonzero bytes of a file, by offset.
type Data = BTreeMap<u64, u8>;

/// Everything that can be seen of a file.
#[derive(Debug, PartialEq)]
struct File {
    attr: Attr,
    data: Data,
    xattrs: Vec<(Vec<u8>, Vec<u8>)>,
    entries: Vec<Dirent>,
}

pub struct Model {
    pub t: Tree,
    session: SessionId,
    files: BTreeMap<InodeNo, Data>,
    copies: BTreeMap<u64, BTreeMap<InodeNo, File>>,
    adoptions: u64,
}

fn nonzero(offset: u64, bytes: &[u8]) -> Data {
    let all = (offset..).zip(bytes.iter().copied());
    all.filter(|(_, byte)| *byte != 0).collect()
}

fn part(data: &Data, offset: u64, len: u64, to: u64) -> Data {
    let moved = |(at, byte): (&u64, &u8)| (at - offset + to, *byte);
    data.range(offset..offset + len).map(moved).collect()
}

impl Model {
    pub fn new() -> Model {
        Model::of_version(17)
    }

    pub fn of_version(version: u16) -> Model {
        let mut t = Tree::new();
        t.op(Op::Trim).unwrap();
        t.op(Op::SetClusterVersion(version)).unwrap();
        let session = t.session(1, 1);
        let (files, copies) = Default::default();
        Model {
            t,
            session,
            files,
            copies,
            adoptions: 0,
        }
    }

    pub fn run(&mut self, op: Op, bytes: &[u8]) -> Outcome {
        let record = session::session(&self.t.meta.read(), self.session);
        let seq = record.unwrap().unwrap().next;
        let mut cmd = by(self.session, seq, seq - 1, op);
        cmd.time = time(self.t.index as i64);
        cmd.payload = Payload::new(Bytes::copy_from_slice(bytes));
        let (Verdict::Done(outcome), effects) = self.t.apply(&cmd) else {
            panic!("{cmd}");
        };
        assert!(!effects.changes.contains(&Change::Miscounted), "{cmd}");
        for op in effects.data {
            self.data_op(op, bytes);
        }
        outcome
    }

    fn data_op(&mut self, op: DataOp, bytes: &[u8]) {
        let mut file = match op {
            DataOp::Spill { .. } | DataOp::Copy { .. } => Data::new(),
            _ => self.files.remove(&op.ino()).unwrap(),
        };
        match op {
            DataOp::Spill { ref contents, .. } => file = nonzero(0, contents),
            DataOp::Write {
                offset,
                mask: Some(ref mask),
                ..
            } => {
                for run in mask.runs() {
                    file.extend(nonzero(offset + run.start as u64, &bytes[run]));
                }
            }
            DataOp::Write { offset, .. } => file.extend(nonzero(offset, bytes)),
            DataOp::Truncate { size, .. } => file.retain(|at, _| *at < size),
            DataOp::Zero { offset, len, .. } => {
                file.retain(|at, _| !(offset..offset + len).contains(at));
            }
            DataOp::Copy {
                from, offset, len, ..
            } => file = part(&self.files[&from], offset, len, 0),
            DataOp::Reserve { .. } => {}
            DataOp::Remove { .. } => return,
        }
        assert!(self.files.insert(op.ino(), file).is_none(), "{op:?}");
    }

    pub fn create(&mut self, name: &str) -> InodeNo {
        attr_of(self.run(create(ROOT, name), b"")).ino
    }

    pub fn write(&mut self, ino: InodeNo, offset: u64, bytes: &[u8]) -> Outcome {
        let at = WriteAt::Offset(offset);
        let kill_priv = KillPriv::No;
        self.run(Op::Write { ino, at, kill_priv }, bytes)
    }

    /// Lets the empty file `ino` adopt the data of `source`, and checks the result.
    pub fn adopt(&mut self, ino: InodeNo, snapshot: u64, source: InodeNo) -> Outcome {
        let owner = snapshot::data_owner(&self.t.meta.read(), snapshot, source).unwrap();
        let files = self.files.len();
        let outcome = self.run(
            Op::Adopt {
                ino,
                snapshot,
                source,
            },
            b"",
        );
        assert_eq!(outcome.is_ok(), owner == Some(DataOwner::Snapshots));
        assert_eq!(self.files.len(), files);
        self.adoptions += u64::from(outcome.is_ok());
        let owner = match owner {
            Some(DataOwner::Snapshots) => ino,
            Some(DataOwner::File { ino, .. }) => ino,
            _ => return outcome,
        };
        let got = &self.live()[&owner];
        let want = &self.copies[&snapshot][&source];
        assert!(got.attr.size == want.attr.size && got.data == want.data);
        outcome
    }

    /// Frees all orphans.
    pub fn release(&mut self) {
        let orphans = orphan::list(&self.t.meta.read()).unwrap();
        let inodes = orphans.into_iter().map(|(ino, _)| ino).collect();
        self.run(Op::ReleaseOrphans { inodes }, b"").unwrap();
    }

    pub fn take(&mut self) -> u64 {
        let name = format!("s{}", self.t.index);
        let kind = SnapshotKind::Named;
        let pin = None;
        self.run(Op::TakeSnapshot { name, kind, pin }, b"").unwrap();
        self.copies.insert(self.t.index, self.live());
        self.t.index
    }

    pub fn drop(&mut self, id: u64) {
        self.run(Op::DropSnapshot { id }, b"").unwrap();
        self.copies.remove(&id);
    }

    pub fn purge(&mut self) {
        while snapshot::is_purge_due(&self.t.meta.read()).unwrap() {
            self.run(Op::PurgeSnapshot, b"").unwrap();
        }
    }

    pub fn kept(&self) -> superblock::Kept {
        let sup = superblock::load(&self.t.meta.read()).unwrap();
        sup.snapshots.kept
    }

    /// A full copy of the tree, made without the code for snapshots.
    fn live(&self) -> BTreeMap<InodeNo, File> {
        let v = self.t.meta.read();
        let mut all = BTreeMap::new();
        let mut todo = vec![ROOT];
        while let Some(ino) = todo.pop() {
            let inode = inode::load(&v, ino).unwrap();
            let entries = dirent::readdir(&v, ino, Cookie(0), usize::MAX, false);
            let entries = entries.map_or(Vec::new(), |(entries, _)| entries);
            todo.extend(entries.iter().skip(2).map(|entry| entry.ino));
            let names = xattr::list(&v, ino).unwrap();
            let names = names.split(|b| *b == 0).filter(|name| !name.is_empty());
            let xattrs = names.map(|name| (name.to_vec(), xattr::get(&v, ino, name).unwrap()));
            let file = File {
                attr: Attr {
                    atime: inode.mtime,
                    ..inode.attr(ino)
                },
                data: match &inode.contents {
                    Contents::Inline(bytes) | Contents::Symlink(bytes) => nonzero(0, bytes),
                    Contents::Backing { .. } => self.files[&inode.file(ino)].clone(),
                    _ => Data::new(),
                },
                xattrs: xattrs.collect(),
                entries,
            };
            all.insert(ino, file);
        }
        all
    }

    /// Reads a backing file through a snapshot, and checks that no data lies in a reported hole.
    fn read(&self, tree: &snapshot::Tree, ino: InodeNo, size: u64) -> Data {
        let mut data = Data::new();
        for extent in 0..size.div_ceil(EXTENT_BYTES) {
            if let Some(at) = tree.locate(ino, extent).unwrap() {
                let to = extent * EXTENT_BYTES;
                data.extend(part(&self.files[&at.ino], at.offset, at.len, to));
            }
        }
        for block in data.keys().map(|at| at / BLOCK).collect::<BTreeSet<_>>() {
            let found = tree.seek(ino, block, usize::MAX, false).unwrap();
            assert_eq!(found, SearchResult::Found(block));
        }
        data
    }

    /// Lists a directory in small pages, and checks that lookup and the list by name agree.
    fn list(tree: &snapshot::Tree, dir: InodeNo) -> Vec<Dirent> {
        let mut entries = Vec::new();
        let mut next = Some(Cookie(0));
        while let Some(after) = next {
            let page = tree.readdir(dir, after, 80, false).unwrap();
            entries.extend(page.0);
            next = page.1;
        }
        let by_name = entries.iter().skip(2).map(|e| (&e.name[..], e.ino));
        let by_name: BTreeMap<_, _> = by_name.collect();
        for name in NAMES.map(str::as_bytes) {
            let found = fs(tree.lookup(dir, name)).map(|attr| attr.ino);
            assert_eq!(found, by_name.get(name).copied().ok_or(FsError::NotFound));
        }
        for after in ["", "a"].map(str::as_bytes) {
            let names = tree.names(dir, after).unwrap().map(Result::unwrap);
            let names = names.filter_map(|(name, ino)| Some((name, ino?)));
            assert!(names.eq(by_name.clone().into_iter().filter(|e| e.0 > after)));
        }
        entries
    }

    /// Compares each snapshot with its full copy.
    pub fn compare(&self) {
        let v = self.t.meta.read();
        for (id, copy) in &self.copies {
            let tree = snapshot::Tree::open(&v, *id).unwrap();
            for (ino, want) in copy {
                let inode = tree.inode(*ino).unwrap();
                let xattrs = tree.xattrs(*ino).unwrap().into_iter();
                let got = File {
                    attr: inode.attr(*ino),
                    data: match &inode.contents {
                        Contents::Inline(bytes) | Contents::Symlink(bytes) => nonzero(0, bytes),
                        Contents::Backing { size, .. } => self.read(&tree, *ino, *size),
                        _ => Data::new(),
                    },
                    xattrs: xattrs.map(|(n, v)| (n.to_vec(), v.to_vec())).collect(),
                    entries: if inode.is_dir() {
                        Model::list(&tree, *ino)
                    } else {
                        Vec::new()
                    },
                };
                assert!(got == *want, "snapshot {id}:\n{got:?}\n{want:?}");
            }
        }
    }

    /// Checks the counters, and that exactly the listed backing files exist.
    pub fn check_space(&mut self) {
        let before = dump(&self.t.meta.read());
        self.t.op(Op::Recount).unwrap();
        let v = self.t.meta.read();
        assert!(before == dump(&v), "a recount has changed something");
        let snapshots = snapshot::list(&v).unwrap().into_iter();
        let sum: u64 = snapshots.map(|s| s.kept.size()).sum();
        assert_eq!(sum, superblock::load(&v).unwrap().snapshots.kept.size());
        let mut listed = Vec::new();
        let mut next = Some(ROOT);
        while let Some(from) = next {
            let page = file::list(&v, from, 7).unwrap();
            listed.extend(page.files.iter().map(|(file, _)| *file));
            next = page.next;
        }
        assert!(listed.iter().eq(self.files.keys()));
    }

    /// Drops all snapshots, and checks that nothing is left of them.
    pub fn finish(mut self) {
        self.compare();
        self.check_space();
        for id in Vec::from_iter(self.copies.keys().copied()) {
            self.drop(id);
        }
        self.purge();
        self.check_space();
        assert_eq!(self.kept(), Default::default());
        let v = self.t.meta.read();
        assert!(dump(&v).iter().all(|(key, _)| !b"SBUQD".contains(&key[0])));
        let inodes = inode::list(&v, ROOT, usize::MAX).unwrap();
        assert!(inodes.iter().all(|(_, inode)| !inode.is_hidden()));
        let owners = inodes
            .iter()
            .filter(|(_, inode)| inode.other_file.is_some());
        let records = v.range(&[], &[raftd::meta::schema::FILE]).unwrap();
        assert_eq!(records.count(), owners.count());
    }
}

const NAMES: [&str; 4] = ["a", "ab", "b", "c"];

fn pick<T: Copy>(rng: &mut Rng, from: &[T]) -> T {
    from[rng.below(from.len() as u64) as usize]
}

/// An offset near the limit of inline data, of a block or of an extent.
fn offset(rng: &mut Rng) -> u64 {
    let within = pick(rng, &[0, 1530, BLOCK - 4, 300_000, EXTENT_BYTES - 4]);
    pick(rng, &[0, 0, 1, 2]) * EXTENT_BYTES + within + rng.below(8)
}

/// Tries to restore the files of a snapshot, until one is adopted and replaces `name`.
fn restore(m: &mut Model, id: u64, name: &str) {
    let ino = m.create("new");
    let mut sources = Vec::from_iter(m.copies[&id].keys().copied()).into_iter();
    if sources.any(|source| m.adopt(ino, id, source).is_ok()) {
        let _ = m.run(rename(ROOT, "new", ROOT, name), b"");
    }
    let _ = m.run(unlink(ROOT, "new"), b"");
    m.run(Op::ReleaseOrphans { inodes: vec![ino] }, b"")
        .unwrap();
}

fn random_step(m: &mut Model, rng: &mut Rng) {
    let inodes = inode::list(&m.t.meta.read(), ROOT, usize::MAX).unwrap();
    let of_kind = |kind| {
        let found = inodes.iter().filter(move |(_, i)| i.kind() == kind);
        Vec::from_iter(found.map(|(ino, _)| *ino).chain([ROOT]))
    };
    let dirs = of_kind(S_IFDIR);
    let dir = pick(rng, &dirs);
    let other = pick(rng, &dirs);
    let ino = pick(rng, &of_kind(S_IFREG));
    let any = pick(rng, &Vec::from_iter(inodes.iter().map(|(ino, _)| *ino)));
    let name = pick(rng, &NAMES);
    let new_name = pick(rng, &NAMES);
    let bytes = vec![1 + rng.below(255) as u8; 1 + rng.below(12) as usize];
    let check = PermCheck::Kernel;
    let kill_priv = KillPriv::No;
    let ids = Vec::from_iter(m.copies.keys().copied());
    let op = match rng.below(52) {
        0..=2 if inodes.iter().filter(|(_, i)| i.nlink > 0).count() < 9 => create(dir, name),
        3 if dirs.len() < 5 => mkdir(dir, name),
        4 => link(ino, dir, name),
        5 | 6 => unlink(dir, name),
        7 => rmdir(dir, name),
        8 if inodes.iter().filter(|(_, i)| i.nlink > 0).count() < 9 => {
            rename_how(dir, name, other, new_name, whiteout(false))
        }
        8 | 9 => rename(dir, name, other, new_name),
        10 => rename_how(dir, name, other, new_name, RenameHow::Exchange),
        11 => setattr(any, chmod(rng.below(0o777) as u32)),
        12..=15 => setattr(ino, size(offset(rng))),
        16..=18 => {
            use FallocateMode::*;
            let how = pick(rng, &[Reserve, Punch, Zero]);
            let what = Fallocate {
                how,
                offset: offset(rng),
                len: 1 + offset(rng),
                keep_size: how == Punch || rng.flip(),
                kill_priv,
            };
            Op::Fallocate { ino, what }
        }
        19 => Op::SetXattr {
            ino: any,
            name: format!("user.{name}").into(),
            how: XattrMode::Any,
            cred: USER,
            check,
        },
        20 => Op::RemoveXattr {
            ino: any,
            name: format!("user.{name}").into(),
            check,
        },
        21 => Op::UpdateAtime {
            inodes: inodes.iter().map(|(ino, i)| (*ino, i.ctime)).collect(),
        },
        40 | 41 => {
            let files = snapshot::advance_copies(&m.t.meta.read()).unwrap();
            let files = Vec::from_iter(files.iter().map(|(ino, _)| *ino).chain([ino]));
            Op::FreeCopies {
                ino: pick(rng, &files),
            }
        }
        22 | 42 => Op::CopyExtents {
            ino,
            start: offset(rng),
            end: u64::MAX,
        },
        23 => return m.release(),
        24..=26 if ids.len() < 5 => {
            m.take();
            return;
        }
        27 | 28 if !ids.is_empty() => return m.drop(pick(rng, &ids)),
        45 | 46 if !ids.is_empty() => return restore(m, pick(rng, &ids), name),
        47 | 48 => setattr(ino, size(0)),
        29..=31 => Op::PurgeSnapshot,
        n => {
            let at = match n {
                32 | 33 => WriteAt::End,
                49.. => WriteAt::Masked(offset(rng), rng.mask(bytes.len())),
                _ => WriteAt::Offset(offset(rng)),
            };
            Op::Write { ino, at, kill_priv }
        }
    };
    let _ = m.run(op, &bytes);
}

#[test]
fn snapshots_match_full_copies() {
    let seeds = std::env::var("SEEDS").map_or(20, |n| n.parse().unwrap());
    let mut copies = 0;
    let mut adoptions = 0;
    for seed in 0..seeds {
        println!("seed {seed}");
        let mut m = Model::new();
        let mut rng = Rng(seed);
        for step in 1..=1000 {
            random_step(&mut m, &mut rng);
            if step % 10 == 0 {
                m.compare();
                m.check_space();
            }
            if step == 500 {
                m.t.checkpoint();
            }
        }
        let sup = superblock::load(&m.t.meta.read()).unwrap();
        copies += sup.snapshots.copies;
        adoptions += m.adoptions;
        m.finish();
    }
    assert!(copies > 20 * seeds, "only {copies} extents were copied");
    assert!(adoptions > 3 * seeds, "only {adoptions} files were adopted");
}
