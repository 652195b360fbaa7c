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

//! The locks that OpenBSD mounts take on open files, against real nodes (cluster.rs).  The simulated
//! kernel has no locks of its own, and each mount has one program, which would get all that it asks for.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::cluster::{Cluster, await_quorum};
use crate::node::Real;
use crate::openbsd_append::APPEND;
use crate::vnode::{OpenFile, Simulated};
use crate::{Options, wait_until};
use common::msg::FsOp;
use nix::errno::Errno;
use nix::fcntl::{FcntlArg, Flock, FlockArg, OFlag, fcntl};
use std::os::fd::OwnedFd;
use std::thread;

const READ: OFlag = OFlag::O_RDONLY;
const WRITE: OFlag = OFlag::O_WRONLY;
const UPDATE: OFlag = OFlag::O_RDWR;
/// OpenBSD's O_SHLOCK and O_EXLOCK.
const SHLOCK: OFlag = OFlag::from_bits_retain(0x10);
const EXLOCK: OFlag = OFlag::from_bits_retain(0x20);

const ROLLBACK_DATABASE: &[u8] = b"SQLite format 3\0\x10\0\x01\x01 pages";
const WAL_DATABASE: &[u8] = b"SQLite format 3\0\x10\0\x02\x02 pages";

/// Opens a file, and tries again while another mount has it.
fn open_patiently(m: &Simulated<Real>, path: &str, flags: OFlag) -> OpenFile {
    let mut opened = None;
    wait_until("an open succeeds", || {
        match m.open(path, flags, 0) {
            Ok(file) => opened = Some(file),
            // The second is an election.
            Err(e) => assert!(matches!(e, Errno::EBUSY | Errno::EIO | Errno::ENXIO), "{e}"),
        }
        opened.is_some()
    });
    opened.unwrap()
}

/// Takes an fcntl(2) lock on one byte through the Linux mount, without waiting.
fn lock_byte(file: &OwnedFd, kind: impl Into<i32>) -> nix::Result<()> {
    let byte = libc::flock {
        l_type: kind.into() as i16,
        l_whence: libc::SEEK_SET as i16,
        l_start: 1 << 30,
        l_len: 1,
        l_pid: 0,
    };
    fcntl(file, FcntlArg::F_SETLK(&byte)).map(drop)
}

fn flock(c: &Cluster, path: &str, kind: FlockArg) -> nix::Result<Flock<OwnedFd>> {
    Flock::lock(c.linux.open(path, READ, 0)?, kind).map_err(|(_, e)| e)
}

const ROUNDS: u64 = 20;

fn increment(m: &impl Client<Real>, path: &str) {
    let file = m.open(path, UPDATE, 0).unwrap();
    let mut count = [0; 8];
    m.pread_exact(&file, &mut count, 0);
    let next = u64::from_le_bytes(count) + 1;
    assert_eq!(m.pwrite(&file, &next.to_le_bytes(), 0), Ok(8));
    m.close(file).unwrap();
}

#[test]
fn no_update_under_a_lock_is_lost() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("count", &[0; 8]).unwrap();
    // The lock file guards another file, and is opened as by a shell or by fopen(3) with "w".
    let on_openbsd = |m| {
        for _ in 0..ROUNDS {
            let lock = open_patiently(m, "lock", WRITE | OFlag::O_TRUNC);
            increment(m, "count");
            m.close(lock).unwrap();
        }
    };
    c.linux.put("lock", b"").unwrap();
    thread::scope(|s| {
        s.spawn(|| on_openbsd(&c.a));
        s.spawn(|| on_openbsd(&c.b));
        for _ in 0..ROUNDS {
            let _lock = flock(&c, "lock", FlockArg::LockExclusive).unwrap();
            increment(&c.linux, "count");
        }
    });
    assert_eq!(c.a.get("count").unwrap(), (3 * ROUNDS).to_le_bytes());
}

#[test]
fn the_flags_of_an_open_choose_its_lock() {
    let Some(c) = Cluster::start() else { return };
    let shared = FlockArg::LockSharedNonblock;
    let exclusive = FlockArg::LockExclusiveNonblock;
    c.linux.put("f", b"data").unwrap();
    for (flags, admits_readers, admits_writers) in [
        (READ, true, true),
        (READ | SHLOCK, true, false),
        (APPEND, true, false),
        (UPDATE | OFlag::O_APPEND, true, false),
        (READ | EXLOCK, false, false),
        (APPEND | EXLOCK, false, false),
        (WRITE, false, false),
        (UPDATE, false, false),
    ] {
        let file = open_patiently(&c.a, "f", flags);
        let theirs = c.linux.open("f", UPDATE, 0).unwrap();
        let readers = [
            flock(&c, "f", shared).map(drop),
            lock_byte(&theirs, libc::F_RDLCK),
        ];
        let writers = [
            flock(&c, "f", exclusive).map(drop),
            lock_byte(&theirs, libc::F_WRLCK),
        ];
        let expected = |admits: bool| [admits.ok_or(Errno::EAGAIN); 2];
        assert_eq!(readers, expected(admits_readers), "{flags:?}");
        assert_eq!(writers, expected(admits_writers), "{flags:?}");
        assert_eq!(c.b.get("f").unwrap(), b"data");
        c.a.close(file).unwrap();
        assert_eq!(lock_byte(&theirs, libc::F_WRLCK), Ok(()), "{flags:?}");
    }
}

#[test]
fn a_refused_open_changes_nothing() {
    let Some(c) = Cluster::start() else { return };
    let create = UPDATE | OFlag::O_CREAT;
    let file = c.a.open("f", create, 0o644).unwrap();
    c.a.write(&file, b"kept").unwrap();
    assert_eq!(c.b.put("f", b"new"), Err(Errno::EBUSY));
    assert_eq!(fails(c.b.open("f", APPEND, 0)), Errno::EBUSY);
    c.a.close(file).unwrap();
    assert_eq!(c.b.get("f").unwrap(), b"kept");

    let held = flock(&c, "f", FlockArg::LockSharedNonblock).unwrap();
    assert_eq!(c.b.truncate("f", 0), Err(Errno::EBUSY));
    drop(held);
    assert_eq!(c.b.get("f").unwrap(), b"kept");

    // No OPEN follows truncate(2), and its lock ends all the same.
    c.b.truncate("f", 2).unwrap();
    c.a.close(open_patiently(&c.a, "f", UPDATE)).unwrap();
    assert_eq!(c.a.get("f").unwrap(), b"ke");
}

#[test]
fn appenders_share_a_file_until_one_reads() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("log", b"").unwrap();
    let first = c.a.open("log", APPEND, 0).unwrap();
    let second = c.b.open("log", UPDATE | OFlag::O_APPEND, 0).unwrap();
    assert_eq!(c.a.write(&first, b"a"), Ok(1));
    assert_eq!(c.b.write(&second, b"b"), Ok(1));
    assert_eq!(c.b.get("log").unwrap(), b"ab");

    // Rotating the log keeps nobody out.
    c.a.truncate("log", 0).unwrap();
    assert!(flock(&c, "log", FlockArg::LockSharedNonblock).is_ok());
    assert_eq!(c.a.write(&first, b"mail"), Ok(4));

    // An appender that reads may go on to empty the file, as with a mailbox.
    assert_eq!(c.b.pread(&second, &mut [0; 4], 0), Err(Errno::EBUSY));
    c.a.close(first).unwrap();
    assert_eq!(c.b.pread(&second, &mut [0; 4], 0), Ok(4));
    assert_eq!(fails(c.a.open("log", APPEND, 0)), Errno::EBUSY);
}

#[test]
fn a_reader_sees_no_transaction_of_another_mount() {
    let Some(c) = Cluster::start() else { return };
    c.linux.put("db", ROLLBACK_DATABASE).unwrap();
    let read_header = |m: &Simulated<Real>, path| {
        let file = m.open(path, READ, 0)?;
        m.pread(&file, &mut [0; 100], 0).map(|_| file)
    };
    let writer = c.a.open("db", UPDATE, 0).unwrap();
    assert_eq!(fails(read_header(&c.b, "db")), Errno::EBUSY);
    c.a.close(writer).unwrap();

    let theirs = c.linux.open("db", UPDATE, 0).unwrap();
    lock_byte(&theirs, libc::F_WRLCK).unwrap();
    assert_eq!(fails(read_header(&c.b, "db")), Errno::EBUSY);
    lock_byte(&theirs, libc::F_RDLCK).unwrap();
    let readers = [&c.a, &c.b].map(|m| read_header(m, "db").unwrap());
    assert_eq!(lock_byte(&theirs, libc::F_WRLCK), Err(Errno::EAGAIN));
    drop(readers);
    assert_eq!(lock_byte(&theirs, libc::F_WRLCK), Ok(()));

    // In WAL mode, a connection that writes has only this lock on the database.
    c.linux.put("wal", WAL_DATABASE).unwrap();
    let theirs = c.linux.open("wal", UPDATE, 0).unwrap();
    lock_byte(&theirs, libc::F_RDLCK).unwrap();
    assert_eq!(fails(read_header(&c.b, "wal")), Errno::EBUSY);
    drop(theirs);
    assert_eq!(c.b.get("wal").unwrap(), WAL_DATABASE);
}

#[test]
fn open_locks_outlast_raftd_and_fused() {
    let Some(c) = Cluster::start() else { return };
    let shared = FlockArg::LockSharedNonblock;
    c.linux.put("f", b"").unwrap();
    c.linux.put("log", b"").unwrap();
    let file = c.a.open("f", UPDATE, 0).unwrap();
    let log = c.a.open("log", APPEND, 0).unwrap();
    let check = || {
        await_quorum(&c.a);
        await_quorum(&c.linux);
        assert_eq!(fails(flock(&c, "f", shared)), Errno::EAGAIN);
        assert!(flock(&c, "log", shared).is_ok());
        assert_eq!(c.a.write(&file, b"x"), Ok(1));
        assert_eq!(c.a.write(&log, b"x"), Ok(1));
        c.a.fsync(&file).unwrap();
    };
    c.node_a.kill_raftd();
    c.node_a.start_raftd();
    check();
    c.node_a.kill_fused();
    c.node_a.start_fused();
    check();

    // The successor knows that the log's lock is only shared.
    let update = c.a.open("log", UPDATE, 0).unwrap();
    assert_eq!(fails(flock(&c, "log", shared)), Errno::EAGAIN);
    for file in [file, log, update] {
        c.a.close(file).unwrap();
    }
    assert!(flock(&c, "f", shared).is_ok() && flock(&c, "log", shared).is_ok());
}

#[test]
fn a_lost_lock_fences_its_user_but_not_an_appender() {
    let Some(c) = Cluster::start() else { return };
    let as_user = |uid| {
        let mut m = c.a.clone();
        m.uid = uid;
        m
    };
    let holder = as_user(1000);
    let logger = as_user(1001);
    c.linux.mkdir("d", 0o755).unwrap();
    c.linux.chmod("d", 0o777).unwrap();
    holder.put("d/f", b"old").unwrap();
    logger.put("d/log", b"").unwrap();
    let reader = holder.open("d/f", READ, 0).unwrap();
    let file = holder.open("d/f", UPDATE, 0).unwrap();
    let log = logger.open("d/log", APPEND, 0).unwrap();

    c.node_a.pause_raftd();
    for path in ["d/f", "d/log"] {
        let taken = open_patiently(&c.b, path, UPDATE);
        assert_eq!(c.b.write(&taken, b"new"), Ok(3));
        c.b.close(taken).unwrap();
    }
    c.node_a.resume();
    assert!(
        holder
            .write(&file, b"bad")
            .and(holder.fsync(&file))
            .is_err()
    );
    wait_until("another user can write", || {
        logger.mkdir("d/other", 0o755).is_ok()
    });

    assert_eq!(holder.write(&file, b"bad"), Err(Errno::EIO));
    assert_eq!(holder.read(&reader, &mut [0; 3]), Err(Errno::EIO));
    assert_eq!(holder.mkdir("d/guarded", 0o755), Err(Errno::EIO));
    assert_eq!(fails(c.a.open("d/f", WRITE, 0)), Errno::EIO);
    assert_eq!(holder.close(file), Err(Errno::EIO));
    holder.close(reader).unwrap();
    assert_eq!(holder.get("d/f").unwrap(), b"new");
    assert_eq!(holder.mkdir("d/guarded", 0o755), Ok(()));

    // The appender is told once, and then has its lock again.
    assert_eq!(logger.write(&log, b"!"), Err(Errno::EIO));
    wait_until("an append succeeds", || logger.write(&log, b"!").is_ok());
    assert_eq!(
        fails(flock(&c, "d/log", FlockArg::LockExclusiveNonblock)),
        Errno::EAGAIN
    );
    assert_eq!(c.linux.get("d/log").unwrap(), b"new!");
}

#[test]
fn a_lost_lock_fences_all_who_may_have_opened_the_file() {
    let Some(c) = Cluster::start() else { return };
    let relay = c.node_a.insert_relay();
    await_quorum(&c.a);
    let mut first = c.a.clone();
    first.uid = 1000;
    c.linux.put("lock", b"").unwrap();
    c.linux.chmod("lock", 0o666).unwrap();
    let seen = first.open("lock", UPDATE, 0).unwrap();
    let unseen = c.a.open("lock", UPDATE, 0).unwrap();

    c.node_a.pause_raftd();
    c.b.close(open_patiently(&c.b, "lock", UPDATE)).unwrap();
    c.node_a.resume();
    // raftd refuses all changes only until it has confirmed the loss.
    let sent = || relay.count(|op| matches!(op, FsOp::Mkdir { .. }));
    wait_until("fused itself refuses the change", || {
        let before = sent();
        fails(c.a.mkdir("guarded", 0o755)) == Errno::EIO && sent() == before
    });
    drop((seen, unseen));
    await_quorum(&c.a);
}

#[test]
fn local_lock_takes_none() {
    let options = Options {
        local_lock: true,
        ahead: false,
        ..Options::default()
    };
    let Some(c) = Cluster::with_options(options) else {
        return;
    };
    c.linux.put("db", WAL_DATABASE).unwrap();
    let _files = [&c.a, &c.b].map(|m| m.open("db", UPDATE, 0).unwrap());
    assert_eq!(c.a.get("db").unwrap(), WAL_DATABASE);
    assert_eq!(c.b.truncate("db", 0), Ok(()));
}
