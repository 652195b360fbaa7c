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

//! Shared mappings, with and without locks.

#![forbid(unsafe_code)]

use crate::raftd::Mode;
use crate::script::Script;
use crate::{Options, mount, wait_until};
use common::fs::FsError;
use std::time::Duration;

/// Linux discards the reply to a GETATTR that an invalidation has overtaken, yet fstat(2) returns it.
#[test]
fn an_sqlite_index_can_be_mapped_up_to_its_reported_size() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("db-wal", b"");
    m.raftd.create("db-shm", &[0; 3]);
    let script = "
log = os.open('db-wal', os.O_RDWR)
index = os.open('db-shm', os.O_RDWR)
fcntl.lockf(index, fcntl.LOCK_SH, 1, 128)
for _ in range(2):
    os.pread(index, 1, 0)
    ctypes.string_at(map_file(index, 1), 1)
    report('ready')
    size = os.fstat(index).st_size
    ctypes.memset(map_file(index, size), 1, size)
    report(size)
report('done')";
    let Some(mut sqlite) = Script::start(&m, script) else {
        return;
    };
    // SQLite takes no lock before it uses the second region.
    for size in [32768, 65536] {
        sqlite.expect("ready");
        m.raftd.touch("db-shm");
        m.raftd.await_invalidations();
        m.raftd.set_mode(Mode::Silent);
        let asked = m.raftd.asked("getattr");
        sqlite.resume();
        m.raftd.wait_asked("getattr", asked + 1);
        m.raftd.write("db-shm", 0, &vec![0; size]);
        m.raftd.await_invalidations();
        m.raftd.respond_late();
        sqlite.expect(&size.to_string());
        sqlite.resume();
    }
    sqlite.expect("done");
    sqlite.end();
}

/// Dropping a dirty page blocks until it is written back.  Half of these writebacks wait for a
/// quorum, and the other half for a lease.
#[test]
fn waiting_writebacks_keep_no_other_locked_file_cached() {
    const FILES: usize = 200;
    let timeout = Duration::from_secs(600);
    let Some(m) = mount(Options {
        timeout,
        ..Options::default()
    }) else {
        return;
    };
    for n in 0..FILES {
        m.raftd.create(&format!("clean{n}"), b"old");
        m.raftd.create(&format!("dirty{n}"), b"old");
    }
    let script = "
def hold(name):
    fd = os.open(name, os.O_RDWR)
    fcntl.flock(fd, fcntl.LOCK_EX)
    os.pread(fd, 3, 0)
    return fd, map_file(fd, 3)
def count_cached():
    flags = ctypes.create_string_buffer(1)
    return sum(libc.mincore(page, 3, flags) or flags.raw[0] & 1 for _, page in clean)
names = os.listdir()
clean = [hold(name) for name in names if name.startswith('clean')]
dirty = [hold(name) for name in names if name.startswith('dirty')]
report('locked')
for _, page in dirty:
    ctypes.memmove(page, b'new', 3)
for fd, _ in dirty[::2]:
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
report(count_cached())
limit = time.monotonic() + 20
while count_cached() and time.monotonic() < limit:
    time.sleep(0.01)
report(count_cached())
for fd, _ in dirty:
    os.fsync(fd)
report('synced')";
    let Some(mut holder) = Script::start(&m, script) else {
        return;
    };
    holder.expect("locked");
    m.raftd.set_mode(Mode::Hold);
    holder.resume();
    holder.expect(&FILES.to_string());
    m.raftd.wait_held(FILES / 2);
    m.raftd.grant_lock_lease(Duration::ZERO);
    holder.resume();
    holder.expect("0");

    // No rival has taken a lock, so no data is lost.
    m.raftd.apply_held();
    m.raftd.grant_lock_lease(timeout);
    holder.resume();
    holder.expect("synced");
    for n in 0..FILES {
        assert_eq!(m.raftd.contents(&format!("dirty{n}")), b"new");
    }
    holder.end();
}

/// No lock is involved, and no cause is special.  A second mapping must not bring the old data back.
#[test]
fn a_failed_writeback_fails_the_mapping() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    let script = "
def is_readable(page):
    return libc.write(os.pipe()[1], page, 3) == 3
for name in sorted(os.listdir()):
    fd = os.open(name, os.O_RDWR)
    page = map_file(fd, 3)
    ctypes.memmove(page, b'new', 3)
    report('dirty')
    os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)
    limit = time.monotonic() + 20
    while is_readable(page) and time.monotonic() < limit:
        time.sleep(0.01)
    other = os.open(name, os.O_RDWR)
    report([is_readable(map_file(other, 3)), is_readable(page), libc.fsync(fd), os.pread(other, 3, 0)])
    libc.munmap(page, 3), libc.close(fd)
    while not is_readable(map_file(other, 3)) and time.monotonic() < limit:
        time.sleep(0.01)
    report(ctypes.string_at(map_file(other, 3), 3))";
    let causes = [FsError::Quota, FsError::Io, FsError::NoPermission];
    for n in 0..causes.len() {
        m.raftd.create(&n.to_string(), b"old");
    }
    let Some(mut mapper) = Script::start(&m, script) else {
        return;
    };
    for (n, cause) in causes.into_iter().enumerate() {
        if n > 0 {
            mapper.resume();
        }
        mapper.expect("dirty");
        m.raftd.set_mode(Mode::Refuse(cause));
        mapper.resume();
        mapper.expect("[False, False, -1, b'old']");
        mapper.resume();
        mapper.expect("b'old'");
    }
    mapper.end();
}

/// The kernel writes back one page at a time before it drops them.  A commit for each would make
/// the unlock of a distant node take minutes.
#[test]
fn an_unlock_commits_its_pages_together() {
    const PAGES: usize = 20;
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", &vec![b'-'; PAGES << 16]);
    let script = "
fd = os.open('f', os.O_RDWR)
pages = mmap.mmap(fd, 0)
for stored in (b'a', b'b'):
    fcntl.lockf(fd, fcntl.LOCK_EX)
    pages[::1 << 16] = stored * (len(pages) >> 16)
    report('dirty')
    try:
        report(fcntl.lockf(fd, fcntl.LOCK_UN))
    except OSError:
        report('failed')";
    let Some(mut holder) = Script::start(&m, script) else {
        return;
    };
    holder.expect("dirty");
    m.raftd.set_mode(Mode::Hold);
    holder.resume();
    m.raftd.wait_held(PAGES);
    m.raftd.apply_held();
    holder.expect("None");
    let stored = || {
        m.raftd
            .contents("f")
            .iter()
            .filter(|it| **it == b'a')
            .count()
    };
    assert_eq!(stored(), PAGES);

    holder.resume();
    holder.expect("dirty");
    m.raftd.set_mode(Mode::Hold);
    holder.resume();
    m.raftd.wait_held(PAGES);
    m.raftd.refuse_held(FsError::Quota);
    holder.expect("failed");
    assert_eq!(stored(), PAGES);
    holder.end();
}

/// On a `strict` mount, the kernel's writeback waits for its commit.
#[test]
fn an_unlock_that_is_repeated_after_a_signal_still_reports_a_loss() {
    let Some(m) = mount(Options {
        strict: true,
        ..Options::default()
    }) else {
        return;
    };
    m.raftd.create("f", b"old");
    let script = "
import signal
signal.signal(signal.SIGTERM, lambda *_: print('signal', flush=True))
fd = os.open('f', os.O_RDWR)
fcntl.lockf(fd, fcntl.LOCK_EX)
page = map_file(fd, 3)
# Linux before 6.6 cannot map it.
report(libc.msync(page, 3, 4))
ctypes.memmove(page, b'new', 3)
try:
    report(fcntl.lockf(fd, fcntl.LOCK_UN))
except OSError:
    report('failed')";
    let Some(mut holder) = Script::start(&m, script) else {
        return;
    };
    if holder.next_report() != "0" {
        return println!("SKIPPED: no shared mappings on a strict mount");
    }
    m.raftd.set_mode(Mode::Hold);
    holder.resume();
    m.raftd.wait_held(1);
    holder.terminate();
    holder.expect("signal");
    m.raftd.refuse_held(FsError::Quota);
    holder.expect("failed");
    holder.end();
}

#[test]
fn a_read_lock_keeps_the_cached_pages() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", b"data");
    let script = "
fd = os.open('f', os.O_RDWR)
for _ in range(2):
    fcntl.lockf(fd, fcntl.LOCK_SH)
    os.pread(fd, 4, 0)
    fcntl.lockf(fd, fcntl.LOCK_UN)
    report('read')";
    let Some(mut reader) = Script::start(&m, script) else {
        return;
    };
    reader.expect("read");
    let reads = m.raftd.asked("read");
    reader.resume();
    reader.expect("read");
    assert_eq!((reads, m.raftd.asked("read")), (1, 1));
    reader.end();
}

#[test]
fn a_drain_writes_back_dirty_mappings() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("f", b"old");
    let script = "
ctypes.memmove(map_file(os.open('f', os.O_RDWR), 3), b'new', 3)
report('dirty')";
    let Some(mut mapper) = Script::start(&m, script) else {
        return;
    };
    mapper.expect("dirty");
    m.raftd.drain();
    assert_eq!(m.raftd.contents("f"), b"new");
    mapper.end();
}

/// The write that is lost without a lease makes the descriptor of `kept` fail, but its lock is still
/// held.
#[test]
fn a_fence_covers_a_mapping_whose_descriptor_has_failed() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.raftd.create("lost", b"");
    m.raftd.create("kept", b"old");
    let script = "
lost, kept = (os.open(name, os.O_RDWR) for name in ('lost', 'kept'))
fcntl.flock(lost, fcntl.LOCK_EX)
fcntl.flock(kept, fcntl.LOCK_EX)
page = map_file(kept, 3)
report('locked')
os.pwrite(kept, b'lost', 0)
report('written')
report(libc.fsync(kept))
# Another mapping brings the page back.
reader = mmap.mmap(os.open('kept', os.O_RDONLY), 3, prot=mmap.PROT_READ)
reader[0]
ctypes.memmove(page, b'new', 3)
report('dirty')
report(libc.msync(page, 3, 4))";
    let Some(mut holder) = Script::start(&m, script) else {
        return;
    };
    holder.expect("locked");
    m.raftd.set_mode(Mode::Hold);
    holder.resume();
    holder.expect("written");
    m.raftd.wait_held(1);
    m.raftd.grant_lock_lease(Duration::ZERO);
    m.raftd.refuse_held(FsError::Io);
    holder.resume();
    holder.expect("-1");
    m.raftd.lose_lock("lost");
    m.raftd.grant_lock_lease(Duration::from_secs(600));
    m.raftd.drain();
    holder.resume();
    holder.expect("dirty");
    holder.resume();
    holder.expect("-1");
    assert_eq!(m.raftd.contents("kept"), b"old");
    holder.end();
}

/// The mount cannot yield while a connection holds SQLite's pending lock, so it must let it go on.
#[test]
fn repeated_recalls_do_not_hold_up_a_closing_connection() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    for name in ["db", "db-wal", "db-shm"] {
        m.raftd.create(name, b"");
    }
    let script = "
database, log, index = (os.open(name, os.O_RDWR) for name in ('db', 'db-wal', 'db-shm'))
fcntl.lockf(index, fcntl.LOCK_SH, 1, 128)
fcntl.lockf(database, fcntl.LOCK_EX, 1, 1 << 30)
# This uses up the credit of a new guard.
for _ in range(20):
    fcntl.lockf(index, fcntl.LOCK_SH, 1, 124)
    fcntl.lockf(index, fcntl.LOCK_UN, 1, 124)
report('pending')
fcntl.lockf(database, fcntl.LOCK_EX, 510, (1 << 30) + 2)
report('exclusive')";
    let Some(mut closer) = Script::start(&m, script) else {
        return;
    };
    closer.expect("pending");
    let asked = m.raftd.asked("lock");
    m.raftd.recall_guard("db-wal");
    m.raftd.hang();
    closer.resume();
    wait_until("the exclusive lock", || {
        m.raftd.recall_guard("db-wal");
        m.raftd.asked("lock") > asked
    });
    closer.expect("exclusive");
    closer.end();
}
