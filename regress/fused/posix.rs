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

//! File system semantics: scenarios for both kernels, and features that only Linux has.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::{Options, mount, openbsd, output, scenarios, wait_until};
use common::fs::S_IFMT;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::os::unix::ffi::OsStringExt;
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::process::Command;
use std::thread;

const READ: OFlag = OFlag::O_RDONLY;
const WRITE: OFlag = OFlag::O_WRONLY;
const BOTH: OFlag = OFlag::O_RDWR;

scenarios![
    files,
    unlinked_files,
    large_and_sparse_files,
    names_and_directories,
    renames,
    links,
    attributes,
    concurrent_clients,
    many_descriptors,
    size_follows_each_write,
];

fn files(c: &impl Client) {
    c.put("f", b"hello").unwrap();
    assert_eq!(c.get("f").unwrap(), b"hello");
    assert_eq!(c.raftd().contents("f"), b"hello");
    assert_eq!(c.stat("f").unwrap().size, 5);

    let f = c.open("f", WRITE | OFlag::O_APPEND, 0).unwrap();
    assert_eq!(c.write(&f, b", world"), Ok(7));
    c.close(f).unwrap();
    assert_eq!(c.get("f").unwrap(), b"hello, world");

    let f = c.open("f", BOTH, 0).unwrap();
    assert_eq!(c.pwrite(&f, b"there", 7), Ok(5));
    c.ftruncate(&f, 9).unwrap();
    let mut text = [0; 20];
    assert_eq!(c.read(&f, &mut text), Ok(9));
    assert_eq!(&text[..9], b"hello, th");
    assert_eq!(c.read(&f, &mut text), Ok(0));
    c.ftruncate(&f, 5000).unwrap();
    assert_eq!(c.get("f").unwrap().len(), 5000);
    c.fsync(&f).unwrap();

    c.put("f", b"short").unwrap();
    assert_eq!(c.get("f").unwrap(), b"short");
    c.close(f).unwrap();

    let excl = WRITE | OFlag::O_CREAT | OFlag::O_EXCL;
    assert_eq!(fails(c.open("f", excl, 0o644)), Errno::EEXIST);
    assert_eq!(fails(c.open("none", READ, 0)), Errno::ENOENT);
    assert_eq!(fails(c.open("f/none", READ, 0)), Errno::ENOTDIR);
}

fn unlinked_files(c: &impl Client) {
    c.put("f", b"short").unwrap();
    let f = c.open("f", BOTH, 0).unwrap();
    assert_eq!(c.fstat(&f).unwrap().nlink, 1);
    c.unlink("f").unwrap();
    assert_eq!(fails(c.open("f", READ, 0)), Errno::ENOENT);
    assert_eq!(c.fstat(&f).unwrap().nlink, 0);
    c.pwrite(&f, b"S", 0).unwrap();
    let mut bytes = [0; 5];
    c.pread_exact(&f, &mut bytes, 0);
    assert_eq!(&bytes, b"Short");
    c.close(f).unwrap();

    c.put("old", b"old").unwrap();
    let old = c.open("old", READ, 0).unwrap();
    c.fstat(&old).unwrap();
    c.put("new", b"new").unwrap();
    c.rename("new", "old").unwrap();
    assert_eq!(c.fstat(&old).unwrap().nlink, 0);
    assert_eq!(c.get("old").unwrap(), b"new");
    let mut bytes = [0; 3];
    c.pread_exact(&old, &mut bytes, 0);
    assert_eq!(&bytes, b"old");
    c.close(old).unwrap();
}

fn large_and_sparse_files(c: &impl Client) {
    let bytes: Vec<u8> = (0..8u32 << 20).map(|i| (i ^ (i >> 9)) as u8).collect();
    c.put("large", &bytes).unwrap();
    assert!(c.get("large").unwrap() == bytes);
    assert!(c.raftd().contents("large") == bytes);

    let create = BOTH | OFlag::O_CREAT;
    let sparse = c.open("sparse", create, 0o644).unwrap();
    c.pwrite(&sparse, b"end", 64 << 30).unwrap();
    c.pwrite(&sparse, b"begin", 0).unwrap();
    c.close(sparse).unwrap();
    let sparse = c.open("sparse", READ, 0).unwrap();
    let mut end = [1; 6];
    c.pread_exact(&sparse, &mut end, (64 << 30) - 3);
    assert_eq!(&end, b"\0\0\0end");
    c.close(sparse).unwrap();

    let f = c.open("far", create, 0o644).unwrap();
    assert_eq!(fails(c.pwrite(&f, b"x", 1 << 62)), Errno::EFBIG);
    c.close(f).unwrap();
}

fn names_and_directories(c: &impl Client) {
    c.mkdir("d", 0o755).unwrap();
    for i in 0..1500 {
        c.put(&format!("d/{i}"), b"").unwrap();
    }
    let list = |dir: &str| -> BTreeSet<String> { c.names(dir).into_iter().collect() };
    let mut want: BTreeSet<String> = (0..1500).map(|i| i.to_string()).collect();
    assert_eq!(list("d"), want);
    assert_eq!(list("d"), want);
    c.unlink("d/7").unwrap();
    c.rename("d/8", "d/x").unwrap();
    want.remove("7");
    want.remove("8");
    want.insert("x".into());
    assert_eq!(list("d"), want);
    // getcwd(3) finds a directory by its inode number.
    let found = |name: &str, all: Vec<(String, u64)>| {
        let found = all.into_iter().find(|(n, _)| n == name);
        found.map(|(_, ino)| ino)
    };
    let here = c.readdir("").unwrap();
    let d = c.readdir("d").unwrap();
    assert_eq!(found("d", here), Some(c.stat("d").unwrap().ino));
    assert_eq!(found(".", d.clone()), Some(c.stat("d").unwrap().ino));
    assert_eq!(found("..", d), Some(c.stat("").unwrap().ino));

    assert_eq!(fails(c.rmdir("d")), Errno::ENOTEMPTY);
    assert_eq!(fails(c.mkdir("d", 0o755)), Errno::EEXIST);
    c.mkdir("e", 0o755).unwrap();
    assert_eq!(c.stat("").unwrap().nlink, 4);
    c.rename("e", "d/e").unwrap();
    assert_eq!(c.stat("").unwrap().nlink, 3);
    assert_eq!(c.stat("d/e/../..").unwrap(), c.stat("").unwrap());
    c.rmdir("d/e").unwrap();
    assert_eq!(c.stat("d").unwrap().nlink, 2);

    let long = "n".repeat(255);
    c.put(&long, b"long").unwrap();
    assert_eq!(c.get(&long).unwrap(), b"long");
    let longer = "n".repeat(256);
    assert_eq!(fails(c.put(&longer, b"")), Errno::ENAMETOOLONG);
}

fn renames(c: &impl Client) {
    c.put("a", b"a").unwrap();
    c.put("b", b"b").unwrap();
    c.rename("a", "b").unwrap();
    assert_eq!(c.get("b").unwrap(), b"a");
    assert!(!c.exists("a"));
    c.mkdir("d", 0o755).unwrap();
    c.mkdir("d/e", 0o755).unwrap();
    c.put("d/e/f", b"deep").unwrap();
    c.rename("d/e", "g").unwrap();
    assert_eq!(c.get("g/f").unwrap(), b"deep");
    assert_eq!(fails(c.stat("d/e/f")), Errno::ENOENT);
    assert_eq!(fails(c.rename("none", "b")), Errno::ENOENT);
    c.mkdir("full", 0o755).unwrap();
    c.put("full/x", b"").unwrap();
    assert_eq!(fails(c.rename("g", "full")), Errno::ENOTEMPTY);
    c.rename("g", "d").unwrap();
    assert_eq!(c.get("d/f").unwrap(), b"deep");
}

fn links(c: &impl Client) {
    c.put("b", b"b").unwrap();
    assert_eq!(c.stat("b").unwrap().nlink, 1);
    c.link("b", "a").unwrap();
    assert_eq!(c.stat("b").unwrap().nlink, 2);
    c.put("a", b"both").unwrap();
    assert_eq!(c.get("b").unwrap(), b"both");
    assert_eq!(c.stat("a").unwrap(), c.stat("b").unwrap());
    c.unlink("a").unwrap();
    assert_eq!(c.stat("b").unwrap().nlink, 1);
    c.link("b", "again").unwrap();
    c.put("other", b"").unwrap();
    c.rename("other", "again").unwrap();
    assert_eq!(c.stat("b").unwrap().nlink, 1);

    c.mkdir("d", 0o755).unwrap();
    c.symlink("../b", "d/l").unwrap();
    assert_eq!(c.readlink("d/l").unwrap(), "../b");
    assert_eq!(c.get("d/l").unwrap(), b"both");
    c.symlink("d", "e").unwrap();
    assert_eq!(c.get("e/l").unwrap(), b"both");
    c.symlink("loop", "loop").unwrap();
    assert_eq!(fails(c.get("loop")), Errno::ELOOP);
    assert_eq!(fails(c.readlink("b")), Errno::EINVAL);
    c.mkfifo("fifo", 0o600).unwrap();
    assert_eq!(c.stat("fifo").unwrap().mode & S_IFMT, 0o010000);
}

fn attributes(c: &impl Client) {
    c.put("f", b"x").unwrap();
    c.chmod("f", 0o4711).unwrap();
    assert_eq!(c.stat("f").unwrap().mode & 0o7777, 0o4711);
    c.chown("f", 12, 34).unwrap();
    let st = c.stat("f").unwrap();
    assert_eq!((st.uid, st.gid), (12, 34));
    assert_eq!(st.mode & 0o7777, 0o711, "chown takes away set-user-id");

    let before = (-101, 750_000_000);
    let after = (1_000_000_000, 5);
    c.utimes("f", before, after).unwrap();
    let st = c.stat("f").unwrap();
    assert_eq!((st.atime, st.mtime), (before, after));
    let attr = c.raftd().attr("f");
    assert_eq!((attr.atime.sec, attr.atime.nsec), (-101, 750_000_000));
    c.truncate("f", 7).unwrap();
    assert_eq!(c.stat("f").unwrap().size, 7);

    let space = c.statfs().unwrap();
    assert_eq!((space.bytes, space.files), (1 << 30, 1000));
    assert_eq!(space.name_max, 255);
}

fn concurrent_clients(c: &impl Client) {
    thread::scope(|s| {
        for t in 0..16 {
            s.spawn(move || {
                c.mkdir(&format!("t{t}"), 0o755).unwrap();
                for i in 0..40usize {
                    let bytes = vec![(t * 16 + i) as u8; 100 + i * 700];
                    let path = format!("t{t}/{i}");
                    c.put(&path, &bytes).unwrap();
                    assert!(c.get(&path).unwrap() == bytes);
                    assert_eq!(c.stat(&path).unwrap().size, bytes.len() as u64);
                }
                let names = c.names(&format!("t{t}"));
                assert_eq!(names.len(), 40);
                for name in names {
                    c.unlink(&format!("t{t}/{name}")).unwrap();
                }
                c.rmdir(&format!("t{t}")).unwrap();
            });
        }
    });
    assert!(c.names("").is_empty());
}

fn many_descriptors(c: &impl Client) {
    let files: Vec<_> = (0..300)
        .map(|i| {
            let path = i.to_string();
            c.put(&path, &vec![i as u8; 5000]).unwrap();
            c.open(&path, READ, 0).unwrap()
        })
        .collect();
    for (i, f) in files.iter().enumerate() {
        let mut bytes = [0; 5000];
        c.pread_exact(f, &mut bytes, 0);
        assert!(bytes.iter().all(|b| *b == i as u8));
    }
    drop(files);
    c.raftd().wait_releases(600);
}

/// stat(2) and read(2) between writes must each see the latest write.
fn size_follows_each_write(c: &impl Client) {
    let f = c.open("f", BOTH | OFlag::O_CREAT, 0o644).unwrap();
    let mut want = Vec::new();
    for i in 0..100u8 {
        let more = vec![i; 1 + usize::from(i) * 37];
        assert_eq!(c.pwrite(&f, &more, want.len() as u64), Ok(more.len()));
        want.extend(more);
        assert_eq!(c.fstat(&f).unwrap().size, want.len() as u64);
        assert_eq!(c.stat("f").unwrap().size, want.len() as u64);
        let mut bytes = vec![0; want.len()];
        c.pread_exact(&f, &mut bytes, 0);
        assert!(bytes == want);
    }
    for size in [50_000, 777, 0] {
        c.ftruncate(&f, size).unwrap();
        want.truncate(size as usize);
        assert_eq!(c.fstat(&f).unwrap().size, size);
        let mut bytes = vec![0; want.len() + 10];
        assert_eq!(c.pread(&f, &mut bytes, 0), Ok(want.len()));
        assert!(bytes[..want.len()] == want);
    }
    c.close(f).unwrap();
}

#[cfg(target_os = "linux")]
#[test]
fn direct_io() {
    use std::os::unix::fs::OpenOptionsExt;

    let Some(m) = mount(Options::default()) else {
        return;
    };
    let bytes: Vec<u8> = (0..4u32 << 20).map(|i| (i ^ (i >> 9)) as u8).collect();
    fs::write(m.path("large"), &bytes).unwrap();
    let direct = OpenOptions::new()
        .read(true)
        .custom_flags(OFlag::O_DIRECT.bits())
        .open(m.path("large"))
        .unwrap();
    let mut some = vec![0; 1 << 20];
    direct.read_exact_at(&mut some, 3 << 20).unwrap();
    assert!(some == bytes[3 << 20..]);
}

#[test]
fn names_are_bytes() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let odd = std::ffi::OsString::from_vec(vec![b'a', 0xff, b'\n']);
    fs::write(m.path("").join(&odd), b"odd").unwrap();
    assert!(
        fs::read_dir(m.path(""))
            .unwrap()
            .any(|e| e.unwrap().file_name() == odd)
    );
}

#[cfg(target_os = "linux")]
#[test]
fn renames_with_flags() {
    use nix::fcntl::{AT_FDCWD, RenameFlags, renameat2};

    let Some(m) = mount(Options::default()) else {
        return;
    };
    let a = m.path("a");
    let b = m.path("b");
    fs::write(&a, b"a").unwrap();
    fs::write(&b, b"b").unwrap();
    let rename = |flags| renameat2(AT_FDCWD, &a, AT_FDCWD, &b, flags);
    assert_eq!(rename(RenameFlags::RENAME_NOREPLACE), Err(Errno::EEXIST));
    rename(RenameFlags::RENAME_EXCHANGE).unwrap();
    assert_eq!(fs::read(&a).unwrap(), b"b");
    assert_eq!(fs::read(&b).unwrap(), b"a");
}

#[test]
fn locks_of_one_mount() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    fs::write(m.path("f"), b"").unwrap();
    let open = || File::open(m.path("f")).unwrap();
    let lock = Flock::lock(open(), FlockArg::LockExclusiveNonblock).unwrap();
    let second = Flock::lock(open(), FlockArg::LockExclusiveNonblock);
    assert_eq!(second.unwrap_err().1, Errno::EWOULDBLOCK);
    drop(lock);
}

#[cfg(target_os = "linux")]
#[test]
fn a_lost_lock_fails_its_handle_and_fences_its_process() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    fs::write(m.path("f"), b"x").unwrap();
    let open = || File::options().read(true).write(true).open(m.path("f"));
    drop(open().unwrap());
    assert_eq!(m.raftd.asked("unlock"), 0);
    let beside = open().unwrap();
    let lock = Flock::lock(open().unwrap(), FlockArg::LockExclusive).unwrap();
    lock.write_all_at(b"y", 0).unwrap();
    m.raftd.lose_locks();
    m.raftd.drain();
    let errno = |e: std::io::Error| e.raw_os_error();
    let mut buf = [0];
    let eio = Some(Errno::EIO as i32);
    assert_eq!(errno(lock.read_at(&mut buf, 0).unwrap_err()), eio);
    assert_eq!(errno(lock.write_at(b"z", 0).unwrap_err()), eio);
    assert_eq!(errno(lock.sync_all().unwrap_err()), eio);
    beside.read_at(&mut buf, 0).unwrap();
    assert_eq!(buf, *b"y");
    assert_eq!(errno(beside.write_at(b"w", 0).unwrap_err()), eio);
    drop(lock);
    beside.write_all_at(b"w", 0).unwrap();
    assert_eq!(m.raftd.asked("unlock"), 0, "it had none any more");
    Flock::lock(beside, FlockArg::LockExclusiveNonblock).unwrap();
}

/// An unlock is sent directly behind its write, so that raftd can commit both in one log entry.
#[cfg(target_os = "linux")]
#[test]
fn an_unlock_follows_its_write_without_waiting_for_it() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", b"old");
    let f = File::options().write(true).open(m.path("f")).unwrap();
    let lock = Flock::lock(f, FlockArg::LockExclusive).unwrap();
    m.raftd.set_mode(crate::raftd::Mode::Mute);
    lock.write_all_at(b"new", 0).unwrap();
    thread::scope(|s| {
        let unlocking = s.spawn(|| lock.unlock().map(drop).map_err(|(_, e)| e));
        m.raftd.wait_asked("unlock", 1);
        assert_eq!(m.raftd.asked("write"), 1);
        assert!(!unlocking.is_finished());
        m.raftd.respond_late();
        unlocking.join().unwrap().unwrap();
    });
    assert_eq!(m.raftd.contents("f"), b"new");
}

/// A timed-out write must land before the unlock, or it could overwrite the next holder's data.
#[cfg(target_os = "linux")]
#[test]
fn unlock_waits_for_timed_out_writes() {
    let options = Options {
        timeout: std::time::Duration::from_secs(1),
        ..Options::default()
    };
    let Some(m) = mount(options) else {
        return;
    };
    m.raftd.create("f", b"old");
    let f = File::options().write(true).open(m.path("f")).unwrap();
    let lock = Flock::lock(f, FlockArg::LockExclusive).unwrap();
    m.raftd.set_mode(crate::raftd::Mode::Mute);
    lock.write_all_at(b"new", 0).unwrap();
    assert_eq!(crate::errno(lock.sync_all()), Errno::EIO, "in time");
    thread::scope(|s| {
        let unlocking = s.spawn(|| lock.unlock().map(drop).map_err(|(_, e)| e));
        // Give the thread time to send its request.
        for i in 0..50 {
            assert!(!m.path(&format!("absent{i}")).exists());
        }
        assert!(!unlocking.is_finished());
        assert_eq!(m.raftd.asked("unlock"), 0);
        m.raftd.respond_late();
        unlocking.join().unwrap().unwrap();
    });
    assert_eq!(m.raftd.asked("unlock"), 1);
    assert_eq!(fs::read(m.path("f")).unwrap(), b"new");
}

/// After a failed direct write, Linux truncates the file to the size that it knows.
#[cfg(target_os = "linux")]
#[test]
fn a_failed_direct_write_does_not_truncate() {
    use nix::fcntl::{FcntlArg, fcntl};
    use std::os::unix::fs::OpenOptionsExt;
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", &[1; 4096]);
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    let turned = options.open(m.path("f")).unwrap();
    fcntl(&turned, FcntlArg::F_SETFL(OFlag::O_DIRECT)).unwrap();
    options.custom_flags(OFlag::O_DIRECT.bits());
    let opened = options.open(m.path("f")).unwrap();
    m.raftd.write("f", 4096, &[2; 1 << 20]);
    for f in [opened, turned] {
        let far = f.write_at(&[3; 4096], 1 << 43);
        assert_eq!(crate::errno(far), Errno::EFBIG);
        assert_eq!(m.raftd.attr("f").size, 4096 + (1 << 20));
        assert_eq!(f.metadata().unwrap().len(), 4096 + (1 << 20));
        // A real truncation still works.
        f.set_len(4096).unwrap();
        assert_eq!(m.raftd.attr("f").size, 4096);
        m.raftd.write("f", 4096, &[2; 1 << 20]);
    }
}

#[test]
fn a_write_drops_privileges_immediately() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let path = m.path("f");
    fs::write(&path, b"x").unwrap();
    fs::set_permissions(&path, fs::Permissions::from_mode(0o6777)).unwrap();
    // Write as a user other than root.
    let mut writer = Command::new("setpriv");
    writer.args(["--reuid=_dfsd", "--clear-groups", "sh", "-c"]);
    match output(writer.arg("echo y >> \"$0\"").arg(&path)) {
        Ok(output) => assert!(output.status.success()),
        Err(e) => return println!("SKIPPED: setpriv: {e}"),
    }
    assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, 0o777);

    fs::set_permissions(&path, fs::Permissions::from_mode(0o6777)).unwrap();
    let mut writer = Command::new("setpriv");
    writer.args(["--reuid=_dfsd", "--clear-groups", "fallocate", "-l9000"]);
    assert!(output(writer.arg(&path)).unwrap().status.success());
    // The kernel refetches the mode only after an invalidation.
    wait_until("the bits are gone", || {
        fs::metadata(&path).unwrap().mode() & 0o7777 == 0o777
    });
}

#[test]
fn repeated_lookups_are_cached() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    fs::create_dir(m.path("d")).unwrap();
    fs::write(m.path("d/f"), vec![7; 100_000]).unwrap();
    let all = || {
        assert_eq!(fs::read_dir(m.path("d")).unwrap().count(), 1);
        assert_eq!(fs::metadata(m.path("d/f")).unwrap().len(), 100_000);
        assert!(!m.path("d/none").exists());
    };
    all();
    all();
    let ops = ["lookup", "getattr", "readdir"];
    let before = ops.map(|op| m.raftd.asked(op));
    all();
    // The absence of a name is not cached.  The mock has no gates, so OPENDIR asks for a barrier.
    let [lookup, getattr, readdir] = before;
    let now = ops.map(|op| m.raftd.asked(op));
    assert_eq!(now, [lookup + 1, getattr + 1, readdir]);
}

#[test]
fn page_cache_survives_close() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    // No invalidation: it could arrive after the first read, and evict the inode with its pages.
    m.raftd.create_quietly("f", b"theirs");
    // The file is stored inline, so every READ reaches raftd.
    let read = |want: &[u8]| {
        let before = m.raftd.asked("read");
        assert_eq!(fs::read(m.path("f")).unwrap(), want);
        m.raftd.asked("read") > before
    };
    assert!(read(b"theirs"));
    assert!(!read(b"theirs"));
    m.raftd.write("f", 0, b"change");
    assert!(read(b"change"));
    assert!(!read(b"change"), "the new pages are kept");
    let f = OpenOptions::new().write(true).open(m.path("f")).unwrap();
    f.write_all_at(b"ours..", 0).unwrap();
    drop(f);
    read(b"ours..");
    assert!(!read(b"ours.."));
}

#[cfg(target_os = "linux")]
#[test]
fn fallocate_and_holes() {
    use nix::fcntl::{FallocateFlags, fallocate};
    use nix::unistd::{Whence, lseek};
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", &[1; 10_000]);
    let f = OpenOptions::new()
        .read(true)
        .write(true)
        .open(m.path("f"))
        .unwrap();
    let mut bytes = vec![0; 10_000];
    // Fill the page cache.
    f.read_exact_at(&mut bytes, 0).unwrap();
    let keep = FallocateFlags::FALLOC_FL_KEEP_SIZE;
    let punch = FallocateFlags::FALLOC_FL_PUNCH_HOLE;
    fallocate(&f, keep | punch, 4000, 200).unwrap();
    f.read_exact_at(&mut bytes, 0).unwrap();
    let mut want = vec![1; 10_000];
    want[4000..4200].fill(0);
    assert!(bytes == want);
    assert!(m.raftd.contents("f") == want);
    fallocate(&f, keep, 9000, 9000).unwrap();
    assert_eq!(f.metadata().unwrap().len(), 10_000);
    fallocate(&f, FallocateFlags::empty(), 9000, 3000).unwrap();
    assert_eq!(f.metadata().unwrap().len(), 12_000);
    assert_eq!(lseek(&f, 100, Whence::SeekHole), Ok(12_000));
    assert_eq!(lseek(&f, 100, Whence::SeekData), Ok(100));
    assert_eq!(lseek(&f, 12_000, Whence::SeekData), Err(Errno::ENXIO));

    fallocate(&f, FallocateFlags::FALLOC_FL_ZERO_RANGE, 8000, 12_000).unwrap();
    assert_eq!(f.metadata().unwrap().len(), 20_000);
    want.truncate(8000);
    want.resize(20_000, 0);
    assert!(fs::read(m.path("f")).unwrap() == want);

    m.raftd
        .set_mode(crate::raftd::Mode::Refuse(common::fs::FsError::NoSpace));
    let refused = fallocate(&f, FallocateFlags::empty(), 0, 1 << 30);
    assert_eq!(refused, Err(Errno::ENOSPC));
    m.raftd.set_mode(crate::raftd::Mode::Apply);
    assert!(fs::read(m.path("f")).unwrap() == want);
}

#[test]
fn reads_are_reported_once_for_atime() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", &[1; 5000]);
    let told = || m.raftd.asked("accessed");
    for _ in 0..3 {
        assert_eq!(fs::read(m.path("f")).unwrap(), [1; 5000]);
    }
    m.raftd.wait_asked("accessed", 1);
    let before = told();
    // The read is reported even though the write has left the data in the page cache.
    fs::write(m.path("f"), [2; 5000]).unwrap();
    for _ in 0..3 {
        assert_eq!(fs::read(m.path("f")).unwrap(), [2; 5000]);
    }
    m.raftd.wait_asked("accessed", before + 1);
    assert_eq!(told(), before + 1);
    // A write without a read is not reported.
    fs::write(m.path("f"), [3; 5000]).unwrap();
    fs::metadata(m.path("f")).unwrap();
    assert_eq!(told(), before + 1);
    // Without a quorum the access time cannot be updated.
    m.raftd.quorum(false);
    m.raftd.await_invalidations();
    assert_eq!(fs::read(m.path("f")).unwrap(), [3; 5000]);
    assert_eq!(told(), before + 1);
}

#[test]
fn noatime_and_read_only_mounts_report_no_reads() {
    for options in [
        Options {
            read_only: true,
            ..Options::default()
        },
        Options {
            noatime: true,
            ..Options::default()
        },
    ] {
        let Some(m) = mount(options) else {
            return;
        };
        m.raftd.create("f", &[1; 5000]);
        assert_eq!(fs::read(m.path("f")).unwrap(), [1; 5000]);
        assert_eq!(fs::read_dir(m.path("")).unwrap().count(), 1);
        assert_eq!(m.raftd.asked("accessed"), 0);
    }
}

fn read_only_scenario(c: &impl Client) {
    c.raftd().create("f", b"text");
    assert_eq!(c.get("f").unwrap(), b"text");
    assert_eq!(fails(c.put("f", b"")), Errno::EROFS);
    assert_eq!(fails(c.put("g", b"")), Errno::EROFS);
    assert_eq!(fails(c.mkdir("d", 0o755)), Errno::EROFS);
    assert_eq!(fails(c.unlink("f")), Errno::EROFS);
    assert_eq!(c.raftd().asked("unlink"), 0);
}

#[test]
fn read_only() {
    let options = || Options {
        read_only: true,
        ..Options::default()
    };
    if let Some(m) = mount(options()) {
        read_only_scenario(&m);
    }
    if let Some(m) = openbsd(options()) {
        read_only_scenario(&*m);
    }
}
