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

//! Tests of the backing files.

use super::*;
use crate::env::file::ZERO_STEP;
use crate::store::{Store, StoreOptions, checkpoint::Checkpoint};
use common::fs::NodeId;

const OPEN_MAX: usize = 64;

fn open_store(dir: &Path) -> Store {
    let mut opts = StoreOptions {
        map_size: 1 << 20,
        open_files: OPEN_MAX,
        log: Default::default(),
    };
    opts.log.wal.segment_size = 1 << 16;
    Store::open(dir, "test", NodeId(1), &opts).unwrap()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_checkpoint_leaves_the_dirty_files_to_a_resync() {
    let dir = crate::store::test_dir("resync-dirty");
    let open = || Arc::new(open_store(&dir));
    open().begin_resync().unwrap();
    let store = open();
    let fetched = InodeNo(100);
    let dead = InodeNo(101);
    store.data.write(fetched, 0, b"new").unwrap();
    store.data.write(dead, 0, b"old").unwrap();
    store.data.queue_unlink(store.data.forget(dead).collect());
    Checkpoint::start(store.clone()).unwrap().shutdown();
    assert_eq!(store.data.take_dirty().files, [fetched, dead].into());
    assert!(!store.data.exists(dead));
    drop(store);
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn a_start_removes_an_unfinished_copy() {
    let dir = crate::store::test_dir("new-copy");
    let draft = open_store(&dir)
        .data
        .subdir(7)
        .join(crate::store::data_path::NEW_COPY);
    fs::write(&draft, "copy").unwrap();
    drop(open_store(&dir));
    assert!(!draft.exists());
    fs::remove_dir_all(dir).unwrap();
}

#[test]
fn life_of_backing_files() {
    let dir = crate::store::test_dir("data");
    Data::create(&dir).unwrap();
    let data = Data::open(&dir, OPEN_MAX, IndirectWrites::new(&dir, &dir)).unwrap();
    let ino = InodeNo(0x1ab);
    data.write(ino, 5, b"hello").unwrap();
    assert_eq!(data.read(ino, 0, 100).unwrap(), b"\0\0\0\0\0hello");
    let inodes = |dir| data.inodes(dir).unwrap().map(Result::unwrap);
    assert!(inodes(0xab).eq([ino]) && inodes(0xac).count() == 0);
    data.spill(ino, b"abc").unwrap();
    assert_eq!(data.read(ino, 1, 1).unwrap(), b"b");
    assert_eq!(data.read(ino, 9, 1).unwrap(), b"");
    data.shorten(ino, 7).unwrap();
    data.shorten(ino, 2).unwrap();
    assert_eq!(data.read(ino, 0, 100).unwrap(), b"ab");
    data.spill(ino, b"abc").unwrap();
    data.truncate(ino, 5).unwrap();
    assert_eq!(fs::read(dir.join("ab/1ab")).unwrap(), b"abc\0\0");

    data.write(ino, 0, &[1; 3 * ZERO_STEP]).unwrap();
    data.zero(ino, 10, 5).unwrap();
    write_zeros(&data.writable(ino).unwrap(), 20, 2 * ZERO_STEP as u64).unwrap();
    data.zero(ino, 3 * ZERO_STEP as u64 - 1, 1 << 40).unwrap();
    data.reserve(ino, 0, 4 * ZERO_STEP as u64, ZERO_STEP as u64 / 1024)
        .unwrap();
    // A reservation that does not fit is not an error.
    data.reserve(ino, 0, 1 << 50, 1 << 38).unwrap();
    let mut want = vec![1; 3 * ZERO_STEP];
    want[10..15].fill(0);
    want[20..20 + 2 * ZERO_STEP].fill(0);
    want[3 * ZERO_STEP - 1] = 0;
    assert!(fs::read(dir.join("ab/1ab")).unwrap() == want);

    let dirty = data.take_dirty();
    assert!(dirty.files.contains(&ino) && dirty.dirs.contains(&0xab));
    data.sync(&dirty).unwrap();
    assert!(data.take_dirty().files.is_empty());

    data.remove(ino, 7);
    assert!(data.take_dirty_upto(6).dead.is_empty());
    assert!(dir.join("ab/1ab").exists());
    data.truncate_dead();
    assert_eq!(fs::metadata(dir.join("ab/1ab")).unwrap().len(), 0);
    let dirty = data.take_dirty();
    assert!(data.unlink(&dirty.dead).is_empty());
    assert!(!dir.join("ab/1ab").exists());
    assert!(data.unlink(&dirty.dead).is_empty());
    assert!(data.open_read(ino).is_err());

    // A full disk gets back the inode of a dead file that a crash has left.
    data.write(ino, 0, b"dead").unwrap();
    data.queue_unlink(data.forget(ino).collect());
    data.truncate_dead();
    assert!(!dir.join("ab/1ab").exists());

    // More files than are kept open, and a sync of all at once.
    for n in 1000..1000 + 2 * OPEN_MAX as u64 {
        data.write(InodeNo(n), 0, &n.to_be_bytes()).unwrap();
    }
    assert_eq!(data.files.lock().open.len(), OPEN_MAX);
    data.sync(&data.take_dirty()).unwrap();
    for n in 1000..1000 + 2 * OPEN_MAX as u64 {
        assert_eq!(data.read(InodeNo(n), 0, 8).unwrap(), n.to_be_bytes());
    }
    fs::remove_dir_all(dir).unwrap();
}
