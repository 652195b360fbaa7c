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

//! Remote changes must reach the cache, be it Linux's or fused's own, also under load.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::grants::SHORT_TTL;
use crate::raftd::Mode;
use crate::{Mount, Options, mount, scenarios, start, wait_until};
use nix::fcntl::OFlag;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

const READ: OFlag = OFlag::O_RDONLY;
const BOTH: OFlag = OFlag::O_RDWR;

scenarios![
    open_sees_what_was_written_before,
    an_open_file_changes_under_busy_readers,
    names_come_and_go_under_busy_lookups,
    attributes_change_while_they_are_looked_up,
    invalidate_all_drops_every_cache,
    reads_wait_for_pending_writes,
    a_pending_write_causes_no_short_read,
    small_files_grow_into_backing_files,
    readdir_does_not_wait_for_pending_writes,
    dir_attr_answers_getattr_until_invalidated,
    a_remote_create_invalidates_the_listing,
];

/// Stops the background threads when dropped, also if the test fails.
struct Stop<'a>(&'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Spawns a thread that calls `f` until `stop` is set.
fn busy<'s>(s: &'s thread::Scope<'s, '_>, stop: &'s AtomicBool, f: impl Fn() + Send + 's) {
    s.spawn(move || {
        while !stop.load(Ordering::Relaxed) {
            f();
        }
    });
}

fn open_sees_what_was_written_before(c: &impl Client) {
    for size in [100, 10_000] {
        let name = format!("f{size}");
        c.raftd().create(&name, &vec![0; size]);
        for i in 1..200u8 {
            c.raftd().write(&name, 0, &vec![i; size]);
            let bytes = c.get(&name).unwrap();
            assert!(bytes == vec![i; size], "round {i}: {:?}", bytes.first());
        }
    }
}

fn dir_attr_answers_getattr_until_invalidated(c: &impl Client) {
    let raftd = c.raftd();
    raftd.mkdir("d");
    // Keeps the inode in the kernel.
    let dir = c.open("d", READ, 0).unwrap();
    let stat = || {
        raftd.await_invalidations();
        let before = raftd.asked("getattr");
        let mtime = c.fstat(&dir).unwrap().mtime;
        let want = raftd.attr("d").mtime;
        assert_eq!(mtime, (want.sec, i64::from(want.nsec)));
        raftd.asked("getattr") - before
    };
    stat();
    raftd.create("d/a", b"");
    raftd.send_dir_attr("d");
    assert_eq!(stat(), 0, "requests after DirAttr");

    raftd.create("d/b", b"");
    raftd.send_dir_attr("d");
    raftd.create("d/c", b"");
    assert!(stat() > 0, "no request after the invalidation");
    c.close(dir).unwrap();
}

/// The kernel has never seen the new name, so only the listing calls for a notification.
fn a_remote_create_invalidates_the_listing(c: &impl Client) {
    c.mkdir("d", 0o755).unwrap();
    let mut want = Vec::new();
    assert!(c.names("d").is_empty());
    for name in ["a", "b", "c"] {
        let path = format!("d/{name}");
        c.raftd().create_quietly(&path, b"");
        c.raftd().inval_new_name(&path);
        c.raftd().await_invalidations();
        want.push(name);
        let mut names = c.names("d");
        names.sort();
        assert_eq!(names, want);
    }
}

#[test]
fn open_follows_a_remote_rename() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.set_ttl(SHORT_TTL);
    m.raftd.create("conf", b"0000");
    // Keeps the replaced inode alive, so that opening it would succeed.
    let mut held = Vec::new();
    for i in 1..200 {
        held.push(File::open(m.path("conf")).unwrap());
        let text = format!("{i:04}");
        m.raftd.create("new", text.as_bytes());
        m.raftd.rename("new", "conf");
        assert_eq!(fs::read(m.path("conf")).unwrap(), text.as_bytes());
    }
}

/// Linux would keep as many inodes as fit in memory, and fused an entry for each.
#[test]
fn excess_kernel_inodes_are_pruned() {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let mut version = release.split('.').map_while(|part| part.parse().ok());
    if (version.next(), version.next()) < (Some(6), Some(18)) {
        println!("SKIPPED: this kernel cannot be asked to");
        return;
    }
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let name = |i: u32| format!("{}/{i}", i / 1000);
    for i in 0..230_000 {
        if i % 1000 == 0 {
            m.raftd.mkdir(&format!("{}", i / 1000));
        }
        m.raftd.create_quietly(&name(i), b"");
    }
    let used = File::open(m.path(&name(0))).unwrap();
    for dir in 0..230 {
        for entry in fs::read_dir(m.path(&format!("{dir}"))).unwrap() {
            entry.unwrap().metadata().unwrap();
        }
    }
    let mut names = (1..1000).map(name);
    wait_until("it looks one up again", || {
        let asked = m.raftd.asked("lookup");
        fs::metadata(m.path(&names.next().unwrap())).unwrap();
        m.raftd.asked("lookup") > asked
    });
    let asked = m.raftd.asked("lookup");
    used.metadata().unwrap();
    fs::metadata(m.path(&name(229_999))).unwrap();
    assert_eq!(m.raftd.asked("lookup"), asked, "it has forgotten too much");
}

/// A long timeout, because many writers can delay a reader.
fn long_timeout() -> Options {
    Options {
        timeout: Duration::from_secs(60),
        ..Options::default()
    }
}

#[test]
fn open_and_lock_see_the_current_size() {
    let Some(m) = mount(long_timeout()) else {
        return;
    };
    m.raftd.create("f", &[b'.'; 9000]);
    let open = || {
        let mut options = OpenOptions::new();
        options.read(true).write(true).open(m.path("f")).unwrap()
    };
    // Handles from before any remote change use the page cache, and keep filling it.
    let old = open();
    let reader = open();
    let writer = open();
    let stop = AtomicBool::new(false);
    thread::scope(|s| {
        let _stop = Stop(&stop);
        busy(s, &stop, || m.raftd.touch("f"));
        busy(s, &stop, || m.raftd.write("f", 10, b"theirs"));
        busy(s, &stop, || {
            reader.read_at(&mut [0; 5000], 0).unwrap();
        });
        busy(s, &stop, || writer.write_all_at(b"ours", 100).unwrap());
        for i in 0..40 {
            let size = 9000 + 10 * i;
            m.raftd.write("f", size, b"0123456789");
            let want = size + 10;
            let mut new = open();
            assert_eq!(new.seek(SeekFrom::End(0)).unwrap(), want, "round {i}");
            let mut bytes = Vec::new();
            new.seek(SeekFrom::Start(size)).unwrap();
            new.read_to_end(&mut bytes).unwrap();
            assert_eq!(bytes, b"0123456789", "round {i}");
            // As if another node had written that and then released the lock.
            old.lock().unwrap();
            let mut bytes = [0; 100];
            assert_eq!(old.read_at(&mut bytes, size).unwrap(), 10, "round {i}");
            assert_eq!((&old).seek(SeekFrom::End(0)).unwrap(), want, "round {i}");
            old.unlock().unwrap();
        }
    });
}

/// Mappings and readahead use the page cache even on a `strict` mount.  Linux discards the size in a
/// GETATTR reply that meets the invalidation of those pages.
#[test]
fn a_seek_on_a_strict_mount_sees_the_current_size() {
    const READ_AHEAD: &str = "
import os, select, sys
fd = os.open(sys.argv[1], os.O_RDONLY)
os.write(1, b'.')
while not select.select([0], [], [], 0)[0]:
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_WILLNEED)
";
    let options = Options {
        strict: true,
        ..long_timeout()
    };
    let Some(m) = mount(options) else {
        return;
    };
    m.raftd.create("f", &[b'.'; 9000]);
    let mut file = File::open(m.path("f")).unwrap();
    let mut python = Command::new("python3");
    python.args(["-c", READ_AHEAD]).arg(m.path("f"));
    python.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut reader = python.spawn().unwrap();
    reader.stdout.take().unwrap().read_exact(&mut [0]).unwrap();
    let stop = AtomicBool::new(false);
    thread::scope(|s| {
        let _stop = Stop(&stop);
        busy(s, &stop, || m.raftd.write("f", 10, b"theirs"));
        for size in (9000..9400).step_by(10) {
            m.raftd.write("f", size, b"0123456789");
            assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), size + 10);
        }
    });
    // This closes its standard input, which ends it.
    assert!(reader.wait().unwrap().success());
}

/// A slow raftd delays the push of the size, but must not make the seek use the old one.
#[test]
fn a_seek_waits_for_a_slow_push_of_the_size() {
    let options = Options {
        strict: true,
        timeout: Duration::from_secs(2),
        ..Options::default()
    };
    let Some(m) = mount(options) else {
        return;
    };
    m.raftd.create("f", &[b'.'; 9000]);
    let mut file = File::open(m.path("f")).unwrap();
    m.raftd.set_mode(Mode::Mute);
    m.raftd.write("f", 9000, b"more");
    let unconfirmed = file.seek(SeekFrom::End(0)).unwrap_err();
    assert_eq!(unconfirmed.raw_os_error(), Some(libc::EIO));
    m.raftd.set_mode(Mode::Apply);
    assert_eq!(file.seek(SeekFrom::End(0)).unwrap(), 9004);
}

/// A slow chmod(2) may apply its reply late, and that reply has an outdated size.
#[test]
fn a_lock_holder_sees_a_smaller_size() {
    let Some(m) = mount(long_timeout()) else {
        return;
    };
    m.raftd.create("f", b"");
    let file = File::open(m.path("f")).unwrap();
    // Runs at idle priority until the file is removed.  Without chrt(1) there is no slow process.
    let chmods = "while (chmod 0600 + $i++ % 64, @ARGV) {}";
    let mut slow = Command::new("chrt");
    slow.args(["-i", "0", "perl", "-e", chmods]);
    let slow = start(slow.arg(m.path("f")));
    let stop = AtomicBool::new(false);
    thread::scope(|s| {
        let _stop = Stop(&stop);
        busy(s, &stop, std::hint::spin_loop);
        // The idle process can slow each round down a lot, so limit the total time.
        let start = Instant::now();
        let in_time = |_: &u64| start.elapsed() < Duration::from_secs(10);
        for size in (6000..9000).rev().take_while(in_time) {
            m.raftd.truncate("f", size);
            file.lock().unwrap();
            let read = file.read_at(&mut [0; 16384], 0);
            assert_eq!(read.unwrap() as u64, size);
            file.unlock().unwrap();
        }
    });
    m.unlink("f").unwrap();
    if let Ok(mut slow) = slow {
        slow.wait().unwrap();
    }
}

#[test]
fn a_descriptor_survives_a_remote_rename() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.set_ttl(SHORT_TTL);
    nix::unistd::mkfifo(&m.path("pipe"), nix::sys::stat::Mode::S_IRWXU).unwrap();
    m.raftd.mkdir("dir");
    m.raftd.create("file", b"");
    for name in ["pipe", "dir", "file"] {
        fs::metadata(m.path(name)).unwrap();
        let mut options = OpenOptions::new();
        let opened = options.read(true).custom_flags(libc::O_NONBLOCK);
        let opened = opened.open(m.path(name)).unwrap();
        m.raftd.rename(name, "elsewhere");
        let mode = Permissions::from_mode(0o600);
        opened
            .set_permissions(mode)
            .unwrap_or_else(|e| panic!("{name}: {e}"));
        assert_eq!(m.raftd.attr("elsewhere").mode & 0o777, 0o600, "{name}");
        m.raftd.rename("elsewhere", &format!("{name}.old"));
    }
}

#[test]
fn paths_resolve_to_the_current_inode() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.set_ttl(SHORT_TTL);
    type Call = fn(&Path) -> std::io::Result<()>;
    let calls: [(&str, Call); 9] = [
        ("read", |d| {
            assert_eq!(fs::read(d.join("only"))?, b"new");
            Ok(())
        }),
        ("create", |d| File::create_new(d.join("x")).map(drop)),
        ("mkdir", |d| fs::create_dir(d.join("x"))),
        ("symlink", |d| std::os::unix::fs::symlink("y", d.join("x"))),
        ("link", |d| fs::hard_link(d.join("f"), d.join("x"))),
        ("unlink", |d| fs::remove_file(d.join("f"))),
        ("rename", |d| fs::rename(d.join("f"), d.join("x"))),
        ("chmod", |d| {
            fs::set_permissions(d.join("f"), Permissions::from_mode(0o600))
        }),
        ("truncate", |d| {
            nix::unistd::truncate(&d.join("f"), 1).map_err(Into::into)
        }),
    ];
    let make_tree = |top: &str, text: &[u8]| {
        for dir in ["", "/a", "/a/b"] {
            m.raftd.mkdir(&format!("{top}{dir}"));
        }
        m.raftd.create(&format!("{top}/a/b/f"), text);
    };
    // The state of a directory that the calls can change, except for times.
    let look = |top: &str| {
        let dir = format!("{top}/a/b");
        let f = m.raftd.attr_or(&format!("{dir}/f"));
        let others = ["x", "only"].map(|name| m.raftd.is_there(&format!("{dir}/{name}")));
        (f.ino, f.mode, f.size, f.nlink, others)
    };
    make_tree("cur", b"old");
    for i in 0..5 {
        for (name, call) in calls {
            let dir = m.path("cur/a/b");
            let old = format!("old.{name}.{i}");
            // Fill the kernel's dentry cache.
            fs::metadata(dir.join("f")).unwrap();
            assert!(!dir.join("only").exists());
            make_tree("new", b"new");
            m.raftd.create("new/a/b/only", b"new");
            let before = look("cur");
            m.raftd.rename("cur", &old);
            m.raftd.rename("new", "cur");
            let new = look("cur");
            call(&dir).unwrap_or_else(|e| panic!("{name}, round {i}: {e}"));
            assert_eq!(look(&old), before, "{name}, round {i}: the old one");
            assert!(name == "read" || look("cur") != new, "{name}, round {i}");
            make_tree("new", b"old");
            m.raftd.rename("cur", &format!("{old}.new"));
            m.raftd.rename("new", "cur");
            m.raftd.await_invalidations();
        }
    }
}

/// A `dirty` mount caches without a lease, so only invalidations keep it current.
fn dirty() -> Options {
    Options {
        dirty: true,
        ..Options::default()
    }
}

#[test]
fn invalidations_reach_a_dirty_mount() {
    let scenarios: [fn(&Mount); 3] = [
        names_come_and_go_under_busy_lookups,
        attributes_change_while_they_are_looked_up,
        invalidate_all_drops_every_cache,
    ];
    for scenario in scenarios {
        if let Some(m) = mount(dirty()) {
            scenario(&m);
        }
    }
}

#[test]
fn no_stale_cache_after_invalidations() {
    let Some(m) = mount(dirty()) else {
        return;
    };
    m.raftd.create("f", b"x");
    m.raftd.create("g", b"x");
    for i in 0..500 {
        let mode = 0o600 + i % 64;
        let f = m.path("f");
        let g = m.path("g");
        assert!(f.exists() && g.exists());
        m.raftd.chmod("f", mode);
        m.raftd.rename("g", "h");
        m.raftd.await_invalidations();
        assert_eq!(fs::metadata(&f).unwrap().mode() & 0o777, mode);
        assert!(!g.exists());
        m.raftd.rename("h", "g");
    }
}

fn an_open_file_changes_under_busy_readers(c: &impl Client) {
    c.raftd().create("f", &[0; 20_000]);
    let f = c.open("f", READ, 0).unwrap();
    let stop = AtomicBool::new(false);
    thread::scope(|s| {
        for _ in 0..3 {
            busy(s, &stop, || {
                let mut bytes = vec![0; 20_000];
                // The read is short after the truncation.
                c.pread(&f, &mut bytes, 0).unwrap();
                c.fstat(&f).unwrap();
            });
        }
        let _stop = Stop(&stop);
        for i in 1..100u8 {
            c.raftd().write("f", 5000, &[i; 9000]);
            wait_until("the new bytes", || {
                let mut bytes = vec![0; 9000];
                c.pread_exact(&f, &mut bytes, 5000);
                bytes.iter().all(|b| *b == i)
            });
        }
        c.raftd().truncate("f", 3);
        wait_until("the new size", || c.fstat(&f).unwrap().size == 3);
    });
    assert_eq!(c.get("f").unwrap(), [0, 0, 0]);
}

fn names_come_and_go_under_busy_lookups(c: &impl Client) {
    c.raftd().set_ttl(SHORT_TTL);
    let stop = AtomicBool::new(false);
    thread::scope(|s| {
        for _ in 0..2 {
            busy(s, &stop, || {
                let _ = c.stat("a");
                let _ = c.stat("b");
                c.names("");
            });
        }
        let _stop = Stop(&stop);
        let listed = |name: &str| {
            let names = c.names("");
            names.iter().any(|listed| listed == name)
        };
        for i in 0..100 {
            let text = i.to_string();
            c.raftd().create("a", text.as_bytes());
            wait_until("a appears", || c.exists("a"));
            wait_until("a is listed", || listed("a"));
            c.raftd().rename("a", "b");
            wait_until("a goes", || !c.exists("a") && !listed("a"));
            wait_until("b appears", || {
                c.get("b").is_ok_and(|b| b == text.as_bytes())
            });
            wait_until("b is listed", || listed("b"));
            c.raftd().unlink("b");
            wait_until("b goes", || !c.exists("b") && !listed("b"));
        }
    });
}

fn attributes_change_while_they_are_looked_up(c: &impl Client) {
    c.raftd().set_ttl(SHORT_TTL);
    let names: Vec<String> = (0..2000).map(|i| format!("f{i}")).collect();
    names.iter().for_each(|name| c.raftd().create(name, b"x"));
    thread::scope(|s| {
        let names = &names;
        for t in 0..3 {
            s.spawn(move || {
                for name in names.iter().skip(t) {
                    c.stat(name).unwrap();
                }
            });
        }
        for name in names {
            c.raftd().chmod(name, 0o600);
        }
    });
    for name in &names {
        wait_until("the new mode", || {
            c.stat(name).unwrap().mode & 0o7777 == 0o600
        });
    }
}

fn invalidate_all_drops_every_cache(c: &impl Client) {
    c.raftd().set_ttl(SHORT_TTL);
    c.raftd().create("a", b"a");
    c.raftd().create("b", b"b");
    let f = c.open("a", READ, 0).unwrap();
    let read = |name: &str| c.get(name).unwrap_or_default();
    let count = || c.names("").len();
    assert_eq!(
        (read("a"), read("b"), count()),
        (b"a".to_vec(), b"b".to_vec(), 2)
    );
    assert!(!c.exists("c"));

    c.raftd().write_quietly("a", 0, b"A");
    c.raftd().rename_quietly("b", "d");
    c.raftd().create_quietly("c", b"c");
    c.raftd().inval_all();
    wait_until("new bytes", || {
        let mut byte = [0];
        c.pread_exact(&f, &mut byte, 0);
        byte == *b"A"
    });
    wait_until("the old name goes", || !c.exists("b"));
    wait_until("new names", || read("c") == b"c" && read("d") == b"b");
    wait_until("a new listing", || count() == 3);
}

fn reads_wait_for_pending_writes(c: &impl Client) {
    c.raftd().create("f", &[b'o'; 10_000]);
    let f = c.open("f", BOTH, 0).unwrap();
    c.raftd().set_mode(Mode::Hold);
    // Neither write covers a whole page, so the kernel must read the bytes around them.
    c.pwrite(&f, b"new", 100).unwrap();
    c.pwrite(&f, b"more", 10_000).unwrap();
    // fused may still have the second.
    c.raftd().wait_held(1);
    let asked = || c.raftd().asked("lookup") + c.raftd().asked("open");
    let before = asked();
    thread::scope(|s| {
        let reader = s.spawn(|| c.get("f").unwrap());
        let stat = s.spawn(|| c.fstat(&f).unwrap().size);
        wait_until("it is asked for", || asked() > before);
        c.raftd().apply_held();
        let bytes = reader.join().unwrap();
        assert_eq!(&bytes[99..104], b"onewo");
        assert_eq!(&bytes[9999..], b"omore");
        assert_eq!(stat.join().unwrap(), 10_004);
    });
}

fn a_pending_write_causes_no_short_read(c: &impl Client) {
    // Large enough for a backing file, so that fused reads it itself.
    c.raftd().create("f", &[b'o'; 5000]);
    let f = c.open("f", BOTH, 0).unwrap();
    c.raftd().set_mode(Mode::Hold);
    c.pwrite(&f, b"far", 50_000).unwrap();
    c.raftd().wait_held(1);
    thread::scope(|s| {
        let reader = s.spawn(|| {
            let mut bytes = vec![1; 30_000];
            c.pread_exact(&f, &mut bytes, 0);
            bytes
        });
        // fused must expedite the write, which raftd would otherwise delay for batching.
        wait_until("raftd hears of it", || c.raftd().asked("fsync") > 0);
        c.raftd().apply_held();
        let bytes = reader.join().unwrap();
        assert!(bytes[..5000].iter().all(|b| *b == b'o'));
        assert!(bytes[5000..].iter().all(|b| *b == 0));
    });
    assert_eq!(c.fstat(&f).unwrap().size, 50_003);
    assert_eq!(c.get("f").unwrap().len(), 50_003);
}

#[test]
fn appends_go_to_the_current_end_of_file() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("log", b"one\n");
    let reader = File::open(m.path("log")).unwrap();
    let mut f = OpenOptions::new().append(true).open(m.path("log")).unwrap();
    let mut want = b"one\n".to_vec();
    for i in 0..50 {
        // A remote append that the kernel does not know of.
        let theirs = format!("theirs {i}\n");
        m.raftd
            .write_quietly("log", want.len() as u64, theirs.as_bytes());
        want.extend(theirs.as_bytes());
        let ours = format!("ours {i}\n");
        f.write_all(ours.as_bytes()).unwrap();
        want.extend(ours.as_bytes());
        assert!(m.raftd.contents("log") == want);
        let size = want.len();
        wait_until("the new size", || {
            reader.metadata().unwrap().len() == size as u64
        });
        let mut bytes = vec![0; size];
        reader.read_exact_at(&mut bytes, 0).unwrap();
        assert!(bytes == want, "round {i}");
    }
}

fn small_files_grow_into_backing_files(c: &impl Client) {
    let f = c
        .open("f", BOTH | OFlag::O_CREAT | OFlag::O_TRUNC, 0o644)
        .unwrap();
    let mut want = Vec::new();
    for i in 0..40u8 {
        c.pwrite(&f, &[i; 100], want.len() as u64).unwrap();
        want.extend([i; 100]);
        let g = c.open("f", READ, 0).unwrap();
        let mut bytes = vec![0; want.len()];
        c.pread_exact(&g, &mut bytes, 0);
        assert!(bytes == want, "{} bytes", want.len());
    }
}

fn readdir_does_not_wait_for_pending_writes(c: &impl Client) {
    c.raftd().create("quiet", b"x");
    let f = c.open("pending", BOTH | OFlag::O_CREAT, 0o644).unwrap();
    c.raftd().set_mode(Mode::Hold);
    c.pwrite(&f, b"12345", 0).unwrap();
    c.raftd().wait_held(1);
    // The listing does not wait for pending writes, and has the right inode numbers.
    let names = || -> Vec<(String, u64)> {
        let mut names = c.readdir("").unwrap();
        names.retain(|(name, _)| !name.starts_with('.'));
        names.sort();
        names
    };
    let want = |name: &str| (name.to_string(), c.raftd().attr(name).ino.0);
    assert_eq!(names(), [want("pending"), want("quiet")]);
    c.raftd().apply_held();
    assert_eq!(c.stat("pending").unwrap().size, 5);
    assert_eq!(names(), [want("pending"), want("quiet")]);
}

/// After a truncation the backing file may keep old data, because later appends are already in it.
#[test]
fn truncated_data_is_not_read() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let bytes = vec![7; 64 << 10];
    let mut buf = vec![0; 64 << 10];
    for name in ["here", "there"] {
        m.raftd.create(name, &bytes);
        // O_APPEND gives direct I/O, which ignores the kernel's file size.
        let file = File::options().read(true).append(true).open(m.path(name));
        let file = file.unwrap();
        assert_eq!(file.read_at(&mut buf, 0).unwrap(), bytes.len());
        match name {
            "here" => file.set_len(8192).unwrap(),
            _ => m.raftd.truncate(name, 8192),
        }
        m.raftd.write_backing(name, &bytes);
        wait_until("it ends there", || {
            file.read_at(&mut buf, 0).unwrap() == 8192
        });
    }
}
