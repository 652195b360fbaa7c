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

//! Close-to-open consistency on OpenBSD, on a node that hears of changes only at a read barrier.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::raftd::Mode;
use crate::{OpenBsd, Options, forbid_spawn, openbsd, wait_until};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::time::Duration;

const READ: OFlag = OFlag::O_RDONLY;
const WRITE: OFlag = OFlag::O_WRONLY;

/// A lagging mount that has d/f open in both access modes.
fn lagging() -> Option<(OpenBsd, impl Sized)> {
    let m = openbsd(Options::default())?;
    m.keep_vnodes();
    m.raftd.mkdir("d");
    m.raftd.create("d/f", b"old");
    let open = [READ, WRITE].map(|flags| m.open("d/f", flags, 0).unwrap());
    assert_eq!(m.get("d/f").unwrap(), b"old");
    m.raftd.lag();
    Some((m, open))
}

fn replace(m: &OpenBsd, text: &[u8]) {
    m.raftd.create("d/new", text);
    m.raftd.rename("d/new", "d/f");
}

#[test]
fn open_reaches_the_current_file() {
    let Some((m, _open)) = lagging() else {
        return;
    };
    m.raftd.write("d/f", 0, b"overwritten");
    assert_eq!(m.get("d/f").unwrap(), b"overwritten");
    replace(&m, b"replaced");
    assert_eq!(m.get("d/f").unwrap(), b"replaced");
    m.raftd.rename("d", "old");
    m.raftd.mkdir("d");
    m.raftd.create("d/f", b"moved");
    assert_eq!(m.get("d/f").unwrap(), b"moved");
    m.raftd.unlink("d/f");
    m.put("d/f", b"created").unwrap();
    assert_eq!(m.raftd.contents("d/f"), b"created");
}

#[test]
fn a_write_after_a_rotation_goes_to_the_new_file() {
    let Some((m, _open)) = lagging() else {
        return;
    };
    m.raftd.rename("d/f", "d/rotated");
    m.raftd.create("d/f", b"");
    m.put("d/f", b"new").unwrap();
    assert_eq!(m.raftd.contents("d/f"), b"new");
    assert_eq!(m.raftd.contents("d/rotated"), b"old");
}

#[test]
fn a_file_outlasts_its_removal_during_the_open() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    m.raftd.mkdir("d");
    m.raftd.create("d/f", b"old");
    for is_leased in [false, true] {
        let hour = Duration::from_secs(3600);
        let lease = is_leased.then(|| m.raftd.share_read_lease(hour, &[]));
        let ino = m.stat("d/f").unwrap().ino;
        let file = m.open_while("d/f", READ, || {
            drop(lease);
            replace(&m, b"new");
            m.raftd.await_invalidations();
        });
        assert_eq!(m.fstat(&file.unwrap()).unwrap().ino, ino);
        wait_until("it is deleted", || m.raftd.pins(ino).is_none());
    }
}

#[test]
fn only_a_lease_on_both_inodes_spares_the_barrier() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.keep_vnodes();
    m.raftd.mkdir("d");
    m.raftd.create("d/f", b"text");
    let _no_child = forbid_spawn();
    let barriers = |except: Option<&[&str]>| {
        let hour = Duration::from_secs(3600);
        let _lease = except.map(|except| m.raftd.share_read_lease(hour, except));
        m.get("d/f").unwrap();
        let before = m.raftd.asked("barrier");
        m.get("d/f").unwrap();
        m.raftd.asked("barrier") - before
    };
    assert_eq!(barriers(None), 2, "one for each name, and none for OPEN");
    assert_eq!(barriers(Some(&[])), 0);
    assert_eq!(barriers(Some(&["d/f"])), 1);
    assert_eq!(barriers(Some(&[""])), 1);
}

#[test]
fn a_local_removal_frees_the_file_at_once() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.create("f", b"text");
    let ino = m.stat("f").unwrap().ino;
    m.unlink("f").unwrap();
    assert_eq!(m.raftd.pins(ino), None);
}

#[test]
fn wait_yes_awaits_the_quorum() {
    let options = Options {
        wait: true,
        ..Options::default()
    };
    let Some(m) = openbsd(options) else {
        return;
    };
    m.raftd.create("f", b"old");
    m.raftd.create("g", b"old");
    let file = m.open("g", WRITE, 0).unwrap();
    let c = &m.simulated;
    let outlasts_outage = |request: &'static str, call: &(dyn Fn() + Sync)| {
        c.raftd().quorum(false);
        c.raftd().await_invalidations();
        c.raftd().set_mode(Mode::Silent);
        let asked = c.raftd().asked(request);
        std::thread::scope(|scope| {
            let caller = scope.spawn(call);
            wait_until(request, || c.raftd().asked(request) > asked);
            assert!(!caller.is_finished());
            c.raftd().quorum(true);
            c.raftd().respond_late();
        });
    };
    outlasts_outage("lookup", &|| c.put("f", b"new").unwrap());
    outlasts_outage("lookup", &|| c.mkdir("d", 0o755).unwrap());
    outlasts_outage("write", &|| {
        c.pwrite(&file, b"new", 0).unwrap();
        c.fsync(&file).unwrap();
    });
    assert_eq!(m.raftd.contents("f"), b"new");
    assert_eq!(m.raftd.contents("g"), b"new");
}

#[test]
fn stat_works_without_a_quorum() {
    let Some(m) = openbsd(Options::default()) else {
        return;
    };
    m.raftd.create("cached", b"text");
    m.raftd.create("f", b"text");
    m.stat("cached").unwrap();
    m.raftd.quorum(false);
    assert_eq!(m.stat("f").unwrap().size, 4);
    assert_eq!(fails(m.open("f", READ, 0)), Errno::EIO);
    m.raftd.await_invalidations();
    m.raftd.set_mode(Mode::Silent);
    assert_eq!(m.stat("f").unwrap().size, 4);
    m.raftd.respond_late();

    // The quorum returns between the lookup and the truncation, and the name has changed.
    let opened = m.open_while("f", WRITE | OFlag::O_TRUNC, || {
        m.raftd.rename("f", "rotated");
        m.raftd.quorum(true);
        m.raftd.await_invalidations();
    });
    assert_eq!(fails(opened), Errno::EIO);
    assert_eq!(m.get("rotated").unwrap(), b"text");
}
