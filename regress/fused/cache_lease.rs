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

//! Names and permissions are cached only for as long as raftd has granted.

#![forbid(unsafe_code)]

use crate::client::{Client, fails};
use crate::grants::LONG_TTL;
use crate::raftd::Mode;
use crate::{Options, forbid_spawn, mount, on_linux, on_openbsd, scenarios, wait_until};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::thread;
use std::time::Duration;

scenarios![
    nothing_is_cached_without_a_grant,
    nothing_is_cached_after_a_grant_ends
];

/// Checks that remote changes are seen at once, although only a barrier brings their invalidations.
fn check_changes_are_seen(c: &impl Client, ttl: Duration) {
    c.raftd().set_ttl(ttl);
    c.raftd().create_quietly("f", b"");
    c.raftd().lag();
    for path in ["", "f"] {
        c.stat(path).unwrap();
        c.raftd().chmod(path, 0o700);
        assert_eq!(c.stat(path).unwrap().mode & 0o777, 0o700, "/{path}");
    }
    c.raftd().rename("f", "g");
    assert_eq!(fails(c.stat("f")), Errno::ENOENT);
    // On Linux, a listing caches names too.
    assert_eq!(c.names(""), ["g"]);
    c.raftd().unlink("g");
    assert_eq!(fails(c.stat("g")), Errno::ENOENT);
    c.put("created", b"").unwrap();
    c.raftd().unlink("created");
    assert_eq!(fails(c.stat("created")), Errno::ENOENT);
}

fn nothing_is_cached_without_a_grant(c: &impl Client) {
    check_changes_are_seen(c, Duration::ZERO);
}

fn nothing_is_cached_after_a_grant_ends(c: &impl Client) {
    check_changes_are_seen(c, Duration::from_millis(150));
}

/// The mock's long TTLs stand for those of the previous release.
#[test]
fn inherited_ttls_end_before_raftd_resumes() {
    let Some(mut m) = mount(Options {
        is_supervised: true,
        ..Options::default()
    }) else {
        return;
    };
    m.raftd.create_quietly("f", b"");
    m.stat("f").unwrap();
    m.raftd.withhold_resumed();
    if !m.take_over() {
        return println!("SKIPPED: needs Linux 6.9");
    }
    m.raftd.await_invalidations();
    let asked = || ["getattr", "lookup"].map(|op| m.raftd.asked(op));
    let [getattrs, lookups] = asked();
    m.stat("f").unwrap();
    assert!(asked()[0] > getattrs && asked()[1] > lookups);
}

/// A path can begin in any directory, and OpenBSD checks the search permission by GETATTR.
#[test]
fn getattr_of_a_directory_needs_a_lease_or_barrier() {
    on_openbsd(|m| {
        let _no_child = forbid_spawn();
        m.keep_vnodes();
        m.raftd.set_ttl(Duration::ZERO);
        m.raftd.mkdir("d");
        let dir = m.node("d").unwrap();
        let requests = || {
            m.getattr(dir).unwrap();
            let asked = || ["getattr", "barrier"].map(|op| m.raftd.asked(op));
            let [getattrs, barriers] = asked();
            m.getattr(dir).unwrap();
            [asked()[0] - getattrs, asked()[1] - barriers]
        };
        assert_eq!(requests(), [1, 1], "no lease");
        let _lease = m.raftd.share_read_lease(LONG_TTL, &["d"]);
        assert_eq!(requests(), [1, 1], "excluded");
        let lease = m.raftd.share_read_lease(LONG_TTL, &[]);
        assert_eq!(requests(), [0, 0], "read lease");
        drop(lease);
        assert_eq!(requests(), [1, 1], "revoked");
        m.raftd.set_ttl(LONG_TTL);
        assert_eq!(requests(), [0, 0], "cache lease");
    });
}

#[test]
fn a_file_removed_after_its_lookup_still_opens() {
    on_linux(|m| {
        m.raftd.set_ttl(Duration::ZERO);
        m.raftd.create_quietly("f", b"text");
        let ino = m.raftd.attr("f").ino.0;
        m.raftd.set_mode(Mode::Silent);
        let file = thread::scope(|s| {
            let opening = s.spawn(|| m.open("f", OFlag::O_RDONLY, 0));
            for op in ["getattr", "lookup"] {
                m.raftd.wait_asked(op, 1);
                m.raftd.respond_to_oldest(op);
            }
            // Linux checks the file's permissions before it sends OPEN.
            m.raftd.wait_asked("getattr", 2);
            m.raftd.unlink("f");
            m.raftd.await_invalidations();
            assert_eq!(["open", "release"].map(|op| m.raftd.asked(op)), [0, 0]);
            m.raftd.respond_late();
            opening.join().unwrap().unwrap()
        });
        wait_until("only the open pins it", || m.raftd.pins(ino) == Some(1));
        let mut bytes = [0; 4];
        m.pread_exact(&file, &mut bytes, 0);
        assert_eq!((&bytes, m.fstat(&file).unwrap().nlink), (b"text", 0));
        m.close(file).unwrap();
        wait_until("it is deleted", || m.raftd.pins(ino).is_none());
    });
}
