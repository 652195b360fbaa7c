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

//! Writes that are lost after write(2) has returned: which calls fail, and what keeps the error.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::kernel::{INIT, Op, message, u32_at, u32s, u64_at, u64s};
use crate::raftd::Mode;
use crate::script::Script;
use crate::{Options, mount, openbsd, scenarios, unmounted, wait_until};
use common::fs::FsError;
use common::msg::Kernel;
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use std::os::unix::fs::FileExt;
use std::thread;

scenarios!(
    each_open_descriptor_is_told,
    a_later_descriptor_is_told,
    a_failed_write_does_not_clear_the_error,
);

fn supervised() -> Options {
    Options {
        is_supervised: true,
        ..Options::default()
    }
}

/// Writes through `file`, and has raftd refuse that afterwards.
fn lose_write<C: Client>(m: &C, file: &C::File) {
    m.raftd().set_mode(Mode::Hold);
    assert_eq!(m.pwrite(file, b"new", 0), Ok(3));
    m.raftd().wait_held(1);
    m.raftd().refuse_held(FsError::Quota);
    m.raftd().await_invalidations();
}

/// Creates the file f, and loses a write whose descriptor is then closed.
fn lose_write_and_close(m: &impl Client) {
    m.put("f", b"old").unwrap();
    let writer = m.open("f", OFlag::O_WRONLY, 0).unwrap();
    lose_write(m, &writer);
    assert_eq!(fails(m.close(writer)), Errno::EDQUOT);
}

/// Opens the file f, and returns the result of fsync(2).  Its close must succeed.
fn sync_again(m: &impl Client) -> Result<(), Errno> {
    let file = m.open("f", OFlag::O_RDWR, 0).unwrap();
    let synced = m.fsync(&file);
    m.close(file).unwrap();
    synced
}

fn each_open_descriptor_is_told(m: &impl Client) {
    m.put("f", b"old").unwrap();
    let modes = [OFlag::O_WRONLY, OFlag::O_RDWR, OFlag::O_RDWR];
    let files = modes.map(|mode| m.open("f", mode, 0).unwrap());
    lose_write(m, &files[0]);
    for file in files.iter().rev() {
        assert_eq!(fails(m.fsync(file)), Errno::EDQUOT);
    }
    for file in files {
        m.close(file).unwrap();
    }
    assert_eq!(sync_again(m), Ok(()));
}

fn a_later_descriptor_is_told(m: &impl Client) {
    lose_write_and_close(m);
    m.put("f", b"other").unwrap();
    assert_eq!(sync_again(m), Err(Errno::EDQUOT));
    assert_eq!(sync_again(m), Ok(()));
}

fn a_failed_write_does_not_clear_the_error(m: &impl Client) {
    m.put("f", b"old").unwrap();
    let writer = m.open("f", OFlag::O_WRONLY, 0).unwrap();
    lose_write(m, &writer);
    assert_eq!(fails(m.pwrite(&writer, b"N", 0)), Errno::EDQUOT);
    assert_eq!(m.pwrite(&writer, b"N", 0), Ok(1));
    assert_eq!(fails(m.fsync(&writer)), Errno::EDQUOT);
    m.close(writer).unwrap();
}

#[test]
fn errors_outlast_fused_on_linux() {
    let Some(mut m) = mount(supervised()) else {
        return;
    };
    lose_write_and_close(&m);
    m.put("g", b"old").unwrap();
    let script = "
writer, told, untold = (os.open('g', os.O_RDWR) for _ in range(3))
report(os.pwrite(writer, b'new', 0))
report(libc.fsync(told))
report([libc.fsync(fd) for fd in (told, untold, writer, untold, writer)])";
    m.raftd.set_mode(Mode::Refuse(FsError::Quota));
    let Some(mut program) = Script::start(&m, script) else {
        return;
    };
    program.expect("3");
    program.resume();
    program.expect("-1");
    // fused saves that it has reported an error only after its reply, so a crash can repeat one.
    m.raftd.await_invalidations();
    m.raftd.set_mode(Mode::Apply);
    if !m.take_over() {
        return;
    }
    program.resume();
    program.expect("[0, -1, -1, 0, 0]");
    program.end();
    assert_eq!(sync_again(&m), Err(Errno::EDQUOT));
    assert_eq!(sync_again(&m), Ok(()));
}

#[test]
fn errors_outlast_fused_on_openbsd() {
    let Some(mut m) = openbsd(supervised()) else {
        return;
    };
    lose_write_and_close(&*m);
    m.take_over();
    assert_eq!(sync_again(&*m), Err(Errno::EDQUOT));
    assert_eq!(sync_again(&*m), Ok(()));
    m.end();
}

/// OpenBSD writes a mapping back without a handle after the last close, and ignores the result.
#[test]
fn a_refused_writeback_on_openbsd_is_reported_by_fsync() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", b"old").unwrap();
    let node = m.node("f").unwrap();
    m.raftd.set_mode(Mode::Refuse(FsError::Quota));
    assert_eq!(m.write_node(node, u64::MAX, b"new", 0), Err(Errno::EDQUOT));
    m.raftd.set_mode(Mode::Apply);
    assert_eq!(sync_again(&*m), Err(Errno::EIO));
    m.end();
}

#[test]
fn only_the_release_of_a_write_lock_is_told() {
    let Some(m) = mount(Options::default()) else {
        return;
    };
    m.put("f", b"old").unwrap();
    let open = || std::fs::File::from(m.open("f", OFlag::O_RDWR, 0).unwrap());
    let [writer, reader, locker] = [(); 3].map(|()| open());
    let locked = Flock::lock(locker, FlockArg::LockExclusive).unwrap();
    m.raftd.set_mode(Mode::Hold);
    writer.write_all_at(b"new", 0).unwrap();
    m.raftd.wait_held(1);
    thread::scope(|s| {
        // The unlock is sent right behind the write, and here it is answered first.
        let unlocking = s.spawn(|| locked.unlock().map(drop).map_err(|(_, e)| e));
        m.raftd.wait_asked("unlock", 1);
        m.raftd.refuse_held(FsError::Quota);
        assert_eq!(unlocking.join().unwrap(), Err(Errno::EDQUOT));
    });
    let shared = Flock::lock(reader, FlockArg::LockShared).unwrap();
    assert!(shared.unlock().is_ok());
}

/// Only Linux 7.4 and later send SYNCFS, so this test plays the kernel.
#[test]
fn syncfs_waits_for_the_commit() {
    const EXPLICIT_INVAL_DATA: u32 = 1 << 25;
    const INIT_EXT: u32 = 1 << 30;
    const HAS_SYNCFS: u32 = 1 << (44 - 32);
    // With `ahead yes`, only raftd knows whether anything is pending.
    let options = Options {
        ahead: false,
        ..Options::default()
    };
    let Some((_fused, device, raftd)) = unmounted(Kernel::Linux, options) else {
        return;
    };
    let mut offer = u32s(&[7, 47, 1 << 17, EXPLICIT_INVAL_DATA | INIT_EXT, HAS_SYNCFS]);
    offer.resize(64, 0);
    let reply = device.send_raw(|unique| message(INIT, unique, 0, 0, &offer));
    assert_eq!(u32_at(&reply.unwrap(), 32), HAS_SYNCFS);
    raftd.wait_resumed();

    raftd.create("f", b"old");
    let call = |op: u32, node, body: &[u8]| device.send_raw(|id| message(op, id, node, 0, body));
    let node = u64_at(&call(Op::Lookup as u32, 1, b"f\0").unwrap(), 0);
    let opened = call(Op::Open as u32, node, &u32s(&[libc::O_WRONLY as u32, 0]));
    let fh = u64_at(&opened.unwrap(), 0);
    let write = || {
        raftd.set_mode(Mode::Hold);
        let body = [u64s(&[fh, 0, 3, 0, 0]), b"new".to_vec()].concat();
        call(Op::Write as u32, node, &body).unwrap();
        raftd.wait_held(1);
    };
    let syncfs = || call(50, 1, &[0; 8]).map(drop);

    write();
    thread::scope(|s| {
        let synced = s.spawn(|| (syncfs(), raftd.contents("f")));
        raftd.wait_asked("syncfs", 1);
        raftd.apply_held();
        assert_eq!(synced.join().unwrap(), (Ok(()), b"new".to_vec()));
    });

    write();
    thread::scope(|s| {
        let synced = s.spawn(syncfs);
        raftd.wait_asked("syncfs", 2);
        raftd.refuse_held(FsError::Quota);
        assert_eq!(synced.join().unwrap(), Err(Errno::EDQUOT));
    });
    assert_eq!(syncfs(), Ok(()));
    let fsync = call(Op::Fsync as u32, node, &u64s(&[fh, 0]));
    assert_eq!(fsync, Err(Errno::EDQUOT), "sync(2) ignores the error");

    // Every sync(2) on the machine would hang in an outage.
    write();
    raftd.quorum(false);
    raftd.await_invalidations();
    let asked = raftd.asked("syncfs");
    assert_eq!(syncfs(), Err(Errno::EIO));
    assert_eq!(raftd.asked("syncfs"), asked);
    raftd.apply_held();
    wait_until("nothing is pending", || syncfs().is_ok());
}
