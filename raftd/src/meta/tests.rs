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

//! Unit tests of the metadata store.

use super::lmdb::{FILE, HEAD, preallocate};
use super::overlay::ENTRY_COST;
use super::record::checksums;
use super::*;
use crc32c::crc32c_append;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::PathBuf;

const MIB: usize = 1 << 20;

/// A temporary directory that is removed on drop.
pub(super) struct Dir(pub PathBuf);

impl Dir {
    pub fn new(name: &str) -> Dir {
        let name = format!("dfsd-meta-{}-{name}", std::process::id());
        let dir = Dir(std::env::temp_dir().join(name));
        fs::create_dir(&dir.0).unwrap();
        dir
    }
}

impl Drop for Dir {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// A new store in a temporary directory.
fn create(name: &str, map_size: usize) -> (Dir, Meta) {
    let dir = Dir::new(name);
    let meta = Meta::open(&dir.0, map_size).unwrap();
    (dir, meta)
}

fn all(v: &View<'_>, from: &str, prefix: &str) -> String {
    let items = v.range(from.as_bytes(), prefix.as_bytes()).unwrap();
    let pairs = items.map(|item| {
        let (k, v) = item.unwrap();
        let text = |b: &[u8]| String::from_utf8_lossy(b).into_owned();
        format!("{}={}", text(k), text(v))
    });
    let replicated: Vec<_> = pairs.filter(|p| !p.starts_with('!')).collect();
    replicated.join(" ")
}

/// Stores records that are written as `all` returns them: "a=1 b=2".
fn put(meta: &Meta, pairs: &str) {
    let mut tx = meta.write();
    for (k, v) in pairs.split(' ').map(|pair| pair.split_once('=').unwrap()) {
        tx.put(k.as_bytes(), v.as_bytes().to_vec());
    }
}

pub(super) fn checkpoint(meta: &Meta) {
    assert!(meta.freeze());
    meta.commit_frozen().unwrap();
}

/// Speculative changes hide all other layers until they are dropped, and reach no checkpoint.
#[test]
fn speculative_overlay() {
    let (_dir, meta) = create("speculative", MIB);
    put(&meta, "a=1 b=1 c=1");
    checkpoint(&meta);
    put(&meta, "b=2");
    {
        let mut tx = meta.speculate(1);
        tx.put(b"b", b"3".to_vec());
        tx.delete(b"a").unwrap();
        tx.put(b"d", b"3".to_vec());
        assert_eq!(all(&tx, "", ""), "b=3 c=1 d=3");
    }
    meta.speculate(2).put(b"d", b"4".to_vec());
    assert_eq!(all(&meta.read(), "", ""), "a=1 b=2 c=1");
    assert_eq!(all(&meta.read_speculative(), "", ""), "b=3 c=1 d=4");
    checkpoint(&meta);
    assert_eq!(all(&meta.read(), "", ""), "a=1 b=2 c=1");
    put(&meta, "b=3 d=3");
    meta.write().delete(b"a").unwrap();
    meta.drop_speculative(1);
    assert_eq!(all(&meta.read_speculative(), "", ""), "b=3 c=1 d=4");
    put(&meta, "d=4");
    meta.drop_speculative(2);
    assert!(meta.layers.exclusive().speculative.map.is_empty());
    assert_eq!(all(&meta.read_speculative(), "", ""), "b=3 c=1 d=4");
}

/// The async runtime keeps running while a task waits for the lock.
#[test]
fn waiting_does_not_block_the_runtime() {
    let dir = Dir::new("wait");
    let meta = Arc::new(Meta::open(&dir.0, MIB).unwrap());
    let mut runtime = tokio::runtime::Builder::new_multi_thread();
    let runtime = runtime.worker_threads(1).build().unwrap();
    let (tx, rx) = std::sync::mpsc::channel();
    let writer = meta.write();
    let reader = meta.clone();
    let begun = tx.clone();
    let waits = runtime.spawn(async move {
        begun.send("waits").unwrap();
        reader.read().get(b"a").unwrap().is_none()
    });
    let limit = std::time::Duration::from_secs(30);
    assert_eq!(rx.recv_timeout(limit), Ok("waits"));
    runtime.spawn(async move { tx.send("runs") });
    assert_eq!(rx.recv_timeout(limit), Ok("runs"));
    drop(writer);
    assert!(runtime.block_on(waits).unwrap());
}

#[test]
fn layers() {
    let (_dir, meta) = create("layers", MIB);
    put(&meta, "a1=lmdb a2=lmdb a3=lmdb b=x");
    checkpoint(&meta);
    put(&meta, "a2=frozen a4=frozen");
    meta.write().delete(b"a1").unwrap();
    assert!(meta.freeze());
    assert!(!meta.freeze());
    put(&meta, "a0=active a4=active a1=again");
    meta.write().delete(b"a3").unwrap();

    let in_lmdb = |key: &[u8]| meta.get_checkpointed(key).unwrap();
    let want = "a0=active a1=again a2=frozen a4=active";
    assert_eq!(all(&meta.read(), "", "a"), want);
    assert_eq!(all(&meta.read(), "a2", "a"), "a2=frozen a4=active");
    assert_eq!(all(&meta.read(), "a5", "a"), "");
    assert_eq!(all(&meta.read(), "", ""), format!("{want} b=x"));
    assert_eq!(meta.read().get(b"a3").unwrap(), None);
    assert_eq!(meta.read().get(b"a2").unwrap(), Some(&b"frozen"[..]));
    assert_eq!(in_lmdb(b"a2"), Some(b"lmdb".to_vec()));

    meta.commit_frozen().unwrap();
    assert_eq!(all(&meta.read(), "", "a"), want);
    assert_eq!(in_lmdb(b"a2"), Some(b"frozen".to_vec()));
    assert_eq!(in_lmdb(b"a1"), None);
    assert_eq!(in_lmdb(b"a3"), Some(b"lmdb".to_vec()));
    checkpoint(&meta);
    assert_eq!(all(&meta.read(), "", "a"), want);
    assert_eq!(in_lmdb(b"a3"), None);
}

/// An export shows the applied state from all layers, regardless of later changes.
#[test]
fn export_and_import() {
    let (_dir, meta) = create("export", MIB);
    let key = |n: u32| format!("{n:04}").into_bytes();
    for n in 0..1000 {
        meta.write().put(&key(n), vec![n as u8; 50]);
    }
    put(&meta, "!last_applied=5 !dead=x");
    checkpoint(&meta);
    meta.write().delete(&key(1)).unwrap();
    put(
        &meta,
        "0002=frozen 0003=frozen 0003a=frozen !last_applied=6",
    );
    assert!(meta.freeze());
    meta.write().delete(&key(999)).unwrap();
    put(&meta, "0003=active 0=first z=last !last_applied=7");
    let want = sum(&meta);
    assert!(meta.begin_export(1).unwrap());
    assert!(!meta.begin_export(2).unwrap() && !meta.read_export(2, b"", |_, _| true).unwrap());
    let (_other, new) = create("import", MIB);
    let mut from = Vec::new();
    let mut parts = 0;
    loop {
        let mut records = Vec::new();
        let mut next = None;
        let is_open = meta.read_export(1, &from, |key, value| {
            if records.len() == 100 {
                next = Some(key.to_vec());
                return false;
            }
            records.push((key.to_vec(), value.to_vec()));
            true
        });
        assert!(is_open.unwrap());
        assert!(!new.matches_digest().unwrap());
        let records: Vec<_> = records.iter().map(|(k, v)| (&k[..], &v[..])).collect();
        new.import(&records).unwrap();
        parts += 1;
        meta.write().put(&key(5000 + parts), vec![1]);
        meta.write().delete(&key(parts * 90)).unwrap();
        meta.commit_frozen().unwrap();
        checkpoint(&meta);
        match next {
            Some(next) => from = next,
            None => break,
        }
    }
    assert!(parts > 10 && new.matches_digest().unwrap());
    assert!(!meta.read_export(1, b"", |_, _| true).unwrap() && meta.begin_export(2).unwrap());
    put(&meta, "!dead=");
    let has = |meta: &Meta, key: &[u8]| meta.get_checkpointed(key).unwrap().is_some();
    assert!(has(&meta, b"!dead") && !has(&new, b"!dead"));
    assert!(has(&new, LAST_APPLIED) && sum(&new).0 == want.0 - 1);
    new.import(&[(b"0001", b"another")]).unwrap();
    assert!(!new.matches_digest().unwrap());
}

/// The incremental digest equals a recomputed one, and survives a restart.
#[test]
fn digest_matches_the_records() {
    let dir = Dir::new("sum");
    let open = || Meta::open(&dir.0, MIB).unwrap();
    let counted = |meta: &Meta| {
        let v = meta.read();
        let records = v.range(b"", b"").unwrap().map(Result::unwrap);
        records.fold(DigestSum::default(), |sum, (k, v)| {
            sum.with(digest_of(k, Some(v)))
        })
    };
    let meta = open();
    assert_eq!(meta.read().digest(), Some(DigestSum::default()));
    for round in 0..2000u32 {
        let random = round.wrapping_mul(0x9e37_79b9);
        let key = format!("{}", random >> 25);
        match random % 3 {
            0 => meta.write().delete(key.as_bytes()).unwrap(),
            _ => put(&meta, &format!("{key}={round} !own={key}")),
        }
        match round % 100 {
            50 => assert!(meta.freeze()),
            70 => meta.commit_frozen().unwrap(),
            _ => {}
        }
        assert_eq!(meta.read().digest(), Some(counted(&meta)), "{round}");
    }
    let sum = meta.read().digest();
    assert_ne!(sum, Some(DigestSum::default()));
    meta.write().put(LAST_APPLIED, vec![7]);
    checkpoint(&meta);
    drop(meta);

    // Opening takes the saved digest and does not recompute it.
    let meta = open();
    assert_eq!(meta.read().digest(), sum);
    put(&meta, "new=x");
    let with_new = meta.read().digest();
    assert_ne!(with_new, sum);
    meta.layers.exclusive().sum = Some(DigestSum(1));
    meta.recompute_digest().unwrap();
    assert_eq!(meta.read().digest(), with_new);
    meta.layers.exclusive().sum = Some(DigestSum(1));
    meta.write().put(LAST_APPLIED, vec![8]);
    checkpoint(&meta);
    drop(meta);
    let meta = open();
    assert_eq!(meta.read().digest(), Some(DigestSum(1)));

    // A release without digests has written a checkpoint.
    meta.write().put(LAST_APPLIED, vec![9]);
    meta.layers.exclusive().sum = None;
    checkpoint(&meta);
    drop(meta);
    assert_eq!(open().read().digest(), with_new);
}

#[test]
fn overlay_is_lost_without_commit() {
    let (dir, meta) = create("reopen", MIB);
    put(&meta, "a=1");
    checkpoint(&meta);
    put(&meta, "a=2 b=2");
    assert!(meta.freeze());
    drop(meta);
    let meta = Meta::open(&dir.0, MIB).unwrap();
    assert_eq!(all(&meta.read(), "", ""), "a=1");
}

#[test]
fn overlay_size_accounting() {
    let (_dir, meta) = create("bytes", MIB);
    assert_eq!(meta.overlay_bytes(), 0);
    put(&meta, "key=value");
    assert_eq!(meta.overlay_bytes(), 8 + ENTRY_COST);
    put(&meta, "key=v");
    assert_eq!(meta.overlay_bytes(), 4 + ENTRY_COST);
    meta.write().delete(b"key").unwrap();
    assert_eq!(meta.overlay_bytes(), 0, "no lower layer has the key");
    put(&meta, "key=value");
    assert!(meta.freeze());
    assert_eq!(meta.overlay_bytes(), 0);
    meta.write().delete(b"key").unwrap();
    assert_eq!(meta.overlay_bytes(), 3 + ENTRY_COST, "frozen has it");
    meta.commit_frozen().unwrap();
    assert_eq!(meta.read().get(b"key").unwrap(), None);
}

#[test]
fn map_full_is_an_error() {
    let (_dir, meta) = create("full", 128 << 10);
    for n in 0..200u32 {
        meta.write().put(&n.to_be_bytes(), vec![7; 1000]);
    }
    assert!(meta.freeze());
    match meta.commit_frozen() {
        Err(MetaError::Full { map_size }) => assert_eq!(map_size, 128 << 10),
        other => panic!("{other:?}"),
    }
    // The frozen overlay is still readable.
    let view = meta.read();
    let value = view.get(&7u32.to_be_bytes()).unwrap();
    assert_eq!(value.map(<[u8]>::len), Some(1000));
}

#[test]
fn space_usage_tracks_stored_data() {
    let (_dir, meta) = create("space", 64 * MIB);
    let left = |meta: &Meta| {
        let space = meta.space().unwrap();
        (space.free + space.growth).saturating_sub(space.overlay)
    };
    let empty = left(&meta);
    for n in 0..4000u32 {
        meta.write().put(&n.to_be_bytes(), vec![7; 1000]);
    }
    let waiting = left(&meta);
    assert!(waiting + 4_000_000 <= empty, "{waiting} {empty}");
    checkpoint(&meta);
    let stored = left(&meta);
    assert!(stored + 4_000_000 <= empty, "{stored} {empty}");
    for n in 0..4000u32 {
        meta.write().delete(&n.to_be_bytes()).unwrap();
    }
    checkpoint(&meta);
    let again = left(&meta);
    assert!(again > stored + 4_000_000, "{again} {stored}");
}

#[test]
fn other_formats_are_refused() {
    let (dir, meta) = create("format", MIB);
    meta.write().put(FORMAT_KEY, 7u32.to_be_bytes().to_vec());
    checkpoint(&meta);
    drop(meta);
    let e = Meta::open(&dir.0, MIB).err().unwrap();
    assert!(matches!(e, MetaError::Format { found: 7 }), "{e:?}");
    assert_eq!(e.to_string(), "metadata: format 7, need format 2");
    fs::write(dir.0.join("data.mdb"), [0x5a; 8192]).unwrap();
    assert!(Meta::open(&dir.0, MIB).is_err());
}

/// Flips one bit in every copy of `record` in the file, including stale copies.
fn flip_bit(good: &[u8], record: &[u8], at: usize, bit: u32) -> Vec<u8> {
    let mut bad = good.to_vec();
    for (n, window) in good.windows(record.len()).enumerate() {
        if window == record {
            bad[n + at] ^= 1 << bit;
        }
    }
    assert!(bad != good);
    bad
}

/// After any single bit flip, a lookup gives the right answer or an error, and a checkpoint does
/// not spread the damage.
#[test]
fn corrupt_records_are_detected() {
    let (dir, meta) = create("damaged", MIB);
    let key = |n: u32| format!("{:08x}", n.wrapping_mul(0x9e37_79b9)).into_bytes();
    let text = |n: u32| vec![b'a' + (n % 26) as u8; (n % 61) as usize];
    for n in 0..1000 {
        meta.write().put(&key(n), text(n));
    }
    checkpoint(&meta);
    drop(meta);
    let path = dir.0.join("data.mdb");
    let good = fs::read(&path).unwrap();

    for round in 0..150u32 {
        let changed = round * 6;
        let key_of = key(changed);
        let its_text = text(changed);
        let record = [&key_of[..], &checksums(&key_of, &its_text), &its_text].concat();
        let at = (round * 7) as usize % record.len();
        fs::write(&path, flip_bit(&good, &record, at, round % 8)).unwrap();

        let meta = Meta::open(&dir.0, MIB).unwrap();
        let count_errors = |upto: u32| {
            let mut errors = 0;
            for n in 0..2000 {
                match meta.read().get(&key(n)) {
                    Ok(Some(found)) => assert!(n < upto && found == text(n)),
                    Ok(None) => assert!(n >= upto, "{round}: {n}"),
                    Err(MetaError::Damaged { .. }) => errors += 1,
                    Err(e) => panic!("{e}"),
                }
            }
            let mut errors_of_all = 0;
            for item in meta.read().range(b"", b"").unwrap() {
                match item {
                    Ok((k, v)) => assert!(k == FORMAT_KEY || v.len() < 61),
                    Err(_) => errors_of_all += 1,
                }
            }
            assert_eq!(errors_of_all, 1, "{round}");
            errors
        };
        let errors = count_errors(1000);
        let in_value = at >= key_of.len() + 4;
        assert!(errors == 1 || errors > 0 && !in_value, "{round}: {errors}");
        assert!(meta.alarm().unwrap().contains("wrong checksum"));
        for n in 1000..1100 {
            meta.write().put(&key(n), text(n));
        }
        assert!(meta.freeze());
        match meta.commit_frozen() {
            Ok(()) => assert!(count_errors(1100) > 0),
            Err(e) => assert!(!in_value, "{e}"),
        }
    }
}

#[test]
fn a_corrupt_value_can_be_replaced() {
    let (dir, meta) = create("replaced", MIB);
    put(&meta, "a=one b=rotten c=three");
    checkpoint(&meta);
    drop(meta);
    let path = dir.0.join("data.mdb");
    let good = fs::read(&path).unwrap();
    fs::write(&path, flip_bit(&good, b"rotten", 1, 0)).unwrap();
    let meta = Meta::open(&dir.0, MIB).unwrap();
    assert!(meta.read().get(b"b").is_err() && meta.get_checkpointed(b"b").is_err());
    assert_eq!(meta.read().get(b"bb").unwrap(), None);
    assert_eq!(all(&meta.read(), "", "a"), "a=one");
    assert_eq!(all(&meta.read(), "c", "c"), "c=three");
    put(&meta, "b=new");
    assert_eq!(all(&meta.read(), "", ""), "a=one b=new c=three");
    checkpoint(&meta);
    assert_eq!(all(&meta.read(), "", ""), "a=one b=new c=three");
}

/// About 20 MiB.
fn many(meta: &Meta) {
    let mut tx = meta.write();
    for n in 0..50_000u32 {
        let key = n.wrapping_mul(0x9e37_79b9).to_be_bytes();
        tx.put(&[&b"x"[..], &key].concat(), vec![n as u8; 400]);
    }
}

fn sum(meta: &Meta) -> (usize, u32) {
    let items = meta.read();
    let items = items.range(b"", b"").unwrap().map(Result::unwrap);
    items.fold((0, 0), |(n, crc), (k, v)| {
        (n + 1, crc32c_append(crc32c_append(crc, k), v))
    })
}

#[test]
fn preallocated_map() {
    let dir = Dir::new("prealloc");
    fs::create_dir(dir.0.join("new")).unwrap();
    fs::write(dir.0.join("new/data.mdb"), b"interrupted").unwrap();
    assert_eq!(preallocate(&dir.0.join(FILE), 2 * MIB).unwrap(), 2 * MIB);
    let stat = fs::metadata(dir.0.join("data.mdb")).unwrap();
    assert_eq!(stat.len(), 2 * MIB as u64);
    assert!(stat.blocks() * 512 >= 2 * MIB as u64);
    assert_eq!(preallocate(&dir.0.join(FILE), 3 * MIB).unwrap(), 3 * MIB);
    assert_eq!(preallocate(&dir.0.join(FILE), MIB).unwrap(), 3 * MIB);
    // Use a writable map, as on OpenBSD.
    let open = |size| Meta::open_as(&dir.0, size, true).unwrap();
    let meta = open(MIB);
    assert_eq!(meta.lmdb().map_size, 3 * MIB);
    put(&meta, "a=3 b=2");
    checkpoint(&meta);
    drop(meta);
    // A power cut while the file was growing.
    let file = File::options().write(true).open(dir.0.join("data.mdb"));
    let file = file.unwrap();
    file.write_all_at(&[0; 12_345], 3 * MIB as u64).unwrap();
    assert_eq!(open(MIB).lmdb().map_size, 3 * MIB + HEAD);
    assert_eq!(all(&open(4 * MIB).read(), "", ""), "a=3 b=2");
    // The file was not truncated and has no hole.
    let stat = fs::metadata(dir.0.join("data.mdb")).unwrap();
    assert_eq!(stat.len(), 4 * MIB as u64);
    assert!(stat.blocks() * 512 >= 4 * MIB as u64);
}

/// The contents of the file at each flush are what a power cut can leave.
#[test]
fn a_writable_map_is_flushed_data_first() {
    let dir = Dir::new("order");
    let crashed = Dir::new("order-crashed");
    let meta = Meta::open_as(&dir.0, MIB, true).unwrap();
    let images = Arc::new(Mutex::new(Vec::new()));
    let path = meta.lmdb().path.clone();
    let seen = images.clone();
    Arc::get_mut(&mut meta.lmdb.write()).unwrap().flush = Arc::new(move || {
        seen.lock().push(fs::read(&path)?);
        Ok(())
    });
    let recovered = |image: &[u8]| {
        fs::write(crashed.0.join("data.mdb"), image).unwrap();
        let meta = Meta::open_as(&crashed.0, MIB, true).unwrap();

        all(&meta.read(), "", "")
    };
    let meta_pages = 2 * meta.lmdb().env.unnamed_database_stat().page_size as usize;
    let check = |before: &str, after: &str| {
        let images = std::mem::take(&mut *images.lock());
        assert_eq!(images.len(), 2);
        assert_eq!(recovered(&images[0]), before);
        assert_eq!(recovered(&images[1]), after);
        assert!(images[0][meta_pages..] == images[1][meta_pages..]);
    };
    put(&meta, "a=1");
    checkpoint(&meta);
    check("", "a=1");
    meta.import(&[(b"b", b"2")]).unwrap();
    check("a=1", "a=1 b=2");

    // Neither a failed flush nor a missing one lets the meta page follow.
    Arc::get_mut(&mut meta.lmdb.write()).unwrap().flush =
        Arc::new(|| Err(io::Error::from_raw_os_error(libc::ENOSPC)));
    let e = meta.import(&[(b"c", b"3")]).unwrap_err();
    assert!(e.is_full_disk(false), "{e}");
    let lmdb = meta.lmdb();
    let mut txn = lmdb.env.write_txn().unwrap();
    super::put(&meta.lmdb().db, &mut txn, b"c", b"3").unwrap();
    assert!(txn.commit().is_err());
    assert_eq!(recovered(&fs::read(&meta.lmdb().path).unwrap()), "a=1 b=2");
}

/// The map grows up to its limit under concurrent readers, and fails cleanly on a full disk.
#[test]
fn a_map_grows_with_use() {
    const BOUND: usize = 3 * GROWTH_STEP;
    let dir = Dir::new("grows");
    let path = dir.0.join("data.mdb");
    let blocks = || fs::metadata(&path).unwrap().blocks() as usize * 512;
    let meta = Meta::open_as(&dir.0, BOUND, true).unwrap();
    assert_eq!(meta.lmdb().env.info().map_size, GROWTH_STEP);
    assert!((GROWTH_STEP..2 * GROWTH_STEP).contains(&blocks()));
    many(&meta);
    let want = sum(&meta);

    assert!(meta.freeze());
    if Path::new("/dev/full").exists() {
        Arc::get_mut(&mut meta.lmdb.write()).unwrap().path = PathBuf::from("/dev/full");
        let e = meta.commit_frozen().unwrap_err();
        assert!(e.is_full_disk(false), "{e}");
        assert_eq!(sum(&meta), want);
    }
    Arc::get_mut(&mut meta.lmdb.write()).unwrap().path = path.clone();
    std::thread::scope(|s| {
        let commit = s.spawn(|| meta.commit_frozen().unwrap());
        while !commit.is_finished() {
            assert_eq!(sum(&meta), want);
        }
    });
    assert_eq!(sum(&meta), want);
    assert!(blocks() > GROWTH_STEP && blocks() < BOUND + MIB);

    for n in 0..50_000u32 {
        meta.write().put(&n.to_be_bytes(), vec![0; 400]);
    }
    assert!(meta.freeze());
    let e = meta.commit_frozen().unwrap_err();
    assert_eq!(e.to_string(), "metadata: map of 48 MiB is full");
    drop(meta);
    assert_eq!(sum(&Meta::open_as(&dir.0, BOUND, true).unwrap()), want);
}

/// While checkpoints run, no reader sees two keys that are written together differ or go back.
#[test]
fn readers_are_consistent() {
    const LAST: u64 = 3000;
    let (_dir, meta) = create("readers", 64 * MIB);
    let done = |v: &View<'_>| match v.get(b"x").unwrap() {
        Some(x) => {
            assert_eq!(Some(x), v.get(b"y").unwrap());
            let pairs = v.range(b"x", b"").unwrap().map(|i| i.unwrap().1);
            assert!(pairs.into_iter().all(|value| value == x));
            u64::from_be_bytes(x.try_into().unwrap())
        }
        None => 0,
    };
    std::thread::scope(|s| {
        s.spawn(|| {
            for n in 1..=LAST {
                let mut tx = meta.write();
                tx.put(b"x", n.to_be_bytes().to_vec());
                tx.put(b"y", n.to_be_bytes().to_vec());
                tx.put(&n.to_be_bytes(), vec![0; 100]);
            }
        });
        s.spawn(|| {
            loop {
                meta.freeze();
                meta.commit_frozen().unwrap();
                if done(&meta.read()) == LAST {
                    return;
                }
            }
        });
        for _ in 0..2 {
            s.spawn(|| {
                let mut last = 0;
                while last < LAST {
                    let now = done(&meta.read());
                    assert!(now >= last);
                    last = now;
                }
            });
        }
    });
    checkpoint(&meta);
    let last = meta.get_checkpointed(b"x").unwrap();
    assert_eq!(last, Some(LAST.to_be_bytes().to_vec()));
}

#[test]
fn values() {
    let bytes = encode(&(7u32, "x"), "pair").unwrap();
    assert_eq!(decode::<(u32, String)>(&bytes, "pair").unwrap().0, 7);
    let mut long = bytes.clone();
    long.push(0);
    for bad in [&long[..], &bytes[..1], b""] {
        let e = decode::<(u32, String)>(bad, "pair").unwrap_err();
        assert_eq!(e.to_string(), "metadata: corrupt pair");
    }
}

#[test]
fn a_flipped_bit_in_the_magic_or_version_is_damage() {
    for at in [8, 12].map(|field| size_of::<usize>() + field) {
        let dir = Dir::new("header");
        drop(Meta::open(&dir.0, MIB).unwrap());
        let mut bytes = fs::read(dir.0.join("data.mdb")).unwrap();
        bytes[at] ^= 2;
        fs::write(dir.0.join("data.mdb"), bytes).unwrap();
        assert!(Meta::open(&dir.0, MIB).is_err_and(|e| e.is_damage()));
    }
}

#[test]
#[cfg(all(target_pointer_width = "64", target_endian = "little"))]
fn corrupt_sizes_in_the_header_are_damage() {
    let (dir, meta) = create("sizes", MIB);
    let page = meta.lmdb().env.unnamed_database_stat().page_size as usize;
    drop(meta);
    let path = dir.0.join("data.mdb");
    let intact = fs::read(&path).unwrap();
    // The page size, and the high bits of the last page's number.
    for bit in (40 * 8..44 * 8).chain(136 * 8 + 20..144 * 8) {
        let is_damage = [0, page].map(|start| {
            let mut bytes = intact.clone();
            bytes[start + bit / 8] ^= 1 << (bit % 8);
            fs::write(&path, bytes).unwrap();
            let error = Meta::open(&dir.0, MIB).err();
            assert!(
                error.as_ref().is_none_or(MetaError::is_damage),
                "{bit}: {error:?}"
            );
            error.is_some()
        });
        // LMDB ignores most of the older meta page.
        assert!(is_damage.contains(&true), "{bit}");
    }
}

/// Commits a seeded mix of insertions and removals, with some values in overflow pages.
fn churn(meta: &Meta, seed: u32, changes: u32) {
    let mut tx = meta.write();
    for n in 0..changes {
        let random = crc32c_append(seed, &n.to_be_bytes()).wrapping_mul(0x9e37_79b1) >> 8;
        let key = format!("k{:01$}", random % 997, random as usize % 997 % 200);
        match random / 997 % 16 {
            kind if kind < seed % 16 => tx.delete(key.as_bytes()).unwrap(),
            14 => tx.put(key.as_bytes(), vec![1; random as usize % 40_000]),
            _ => tx.put(key.as_bytes(), vec![1; random as usize % 1500]),
        }
    }
    drop(tx);
    checkpoint(meta);
}

/// The verification accepts whatever LMDB writes, also while a reader keeps the free list growing.
#[test]
fn intact_structure_verifies() {
    for write_map in [needs_write_map(), true] {
        let dir = Dir::new("structure");
        let meta = Meta::open_as(&dir.0, 256 * MIB, write_map).unwrap();
        meta.verify_structure().unwrap();
        for seed in 0..240 {
            if seed == 40 {
                assert!(meta.begin_export(1).unwrap());
            } else if seed == 200 {
                meta.export.end();
            }
            churn(&meta, seed, if seed % 40 == 8 { 2000 } else { 5 });
            meta.verify_structure().unwrap();
        }
    }
}

/// The verification detects a flipped bit in the number, flags or bounds of two root pages, and in
/// one record of the free list.
#[test]
#[cfg(target_pointer_width = "64")]
fn corrupt_structure_is_found() {
    let (dir, meta) = create("free-list", 16 * MIB);
    (0..4).for_each(|seed| churn(&meta, seed, 20));
    let path = dir.0.join("data.mdb");
    let bytes = fs::read(&path).unwrap();
    let size = meta.lmdb().env.unnamed_database_stat().page_size as usize;
    let int = |at: usize| usize::from_ne_bytes(bytes[at..at + 8].try_into().unwrap());
    let header = if int(144) < int(size + 144) { size } else { 0 };
    let [free, names] = [80, 128].map(|root| size * int(header + root));
    let slot = u16::from_ne_bytes([bytes[free + 16], bytes[free + 17]]);
    let list = free + usize::from(slot) + 16;
    // Skip the count's low byte, in either byte order: a lower count only leaks pages.
    let count = list + 1..list + 7;
    let numbers = list + 8..list + 8 + 8 * int(list);
    assert!(!numbers.is_empty());
    let headers = [free, names].map(|page| (page..page + 8).chain(page + 10..page + 16));
    let file = File::options().write(true).open(&path).unwrap();
    for at in headers.into_iter().flatten().chain(count).chain(numbers) {
        for bit in 0..8 {
            file.write_all_at(&[bytes[at] ^ 1 << bit], at as u64)
                .unwrap();
            let error = meta.verify_structure().err();
            assert!(error.is_some_and(|e| e.is_damage()), "byte {at}, bit {bit}");
        }
        file.write_all_at(&[bytes[at]], at as u64).unwrap();
    }
    meta.verify_structure().unwrap();
}

/// Without a writable map, LMDB's sync does not reach the wrapper, as if that were not linked.
#[test]
fn a_sync_that_bypasses_the_msync_wrapper_is_refused() {
    let verify = |write_map| {
        let dir = Dir::new(&format!("wrapper-{write_map}"));
        let meta = Meta::open_as(&dir.0, MIB, write_map).unwrap();
        let sync = || meta.lmdb().env.force_sync().map_err(MetaError::from);
        super::flush::verify_wrapper(&meta.lmdb().flush, sync)
    };
    verify(true).unwrap();
    if needs_write_map() {
        eprintln!("SKIPPED: a read-only map needs a unified buffer cache");
        return;
    }
    let e = verify(false).unwrap_err();
    assert!(e.to_string().contains("--wrap=msync"), "{e}");
    assert!(!e.is_damage(), "the database must not be quarantined");
}
