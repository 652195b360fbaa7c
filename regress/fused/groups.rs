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

//! Supplementary groups where OpenBSD leaves the check to the file system.  The simulated requests
//! name a real process, whose groups fused reads from /proc.  The mock of raftd checks nothing, so
//! the tests look at the group that it is sent.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::kernel::{Op, RESTARTED, message, u32s, u64s};
use crate::sysctl_lock::SysctlLock;
use crate::{OpenBsd, Options, openbsd, start, wait_until};
use common::fs::{Cred, KillPriv, S_IFREG};
use common::load::Subject;
use common::msg::FsOp;
use common::sys::pending::Processes;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::io::{Read, Write};
use std::process::{Child, Command, Stdio};
use std::time::UNIX_EPOCH;

const USER: Cred = Cred {
    uid: 1000,
    gid: 1001,
};
/// A supplementary group of `USER`.
const WEB: u32 = 2000;
const FOREIGN: u32 = 3000;

const SET_MODE: u32 = 1;
const SET_UID: u32 = 2;
const SET_GID: u32 = 4;
const SET_TIMES: u32 = 16 | 32;

/// A simulated mount, and the process that makes the requests.
struct Fixture {
    m: OpenBsd,
    process: Child,
    /// The IDs and the thread ID in each request.
    cred: Cred,
    thread: u32,
}

impl Fixture {
    fn new() -> Option<Fixture> {
        let m = openbsd(Options::default())?;
        m.keep_vnodes();
        let mut command = Command::new("setpriv");
        command
            .arg(format!("--reuid={}", USER.uid))
            .arg(format!("--regid={}", USER.gid));
        command.arg(format!("--groups={WEB}")).arg("cat");
        command.stdin(Stdio::piped()).stdout(Stdio::piped());
        let Some(mut process) = Processes::open().and_then(|_| start(&mut command).ok()) else {
            println!("SKIPPED: needs root, /proc and setpriv");
            return None;
        };
        // The echo shows that the IDs are set.
        process.stdin.as_mut()?.write_all(b"x").unwrap();
        process.stdout.as_mut()?.read_exact(&mut [0]).unwrap();
        let cred = USER;
        let thread = process.id();
        Some(Fixture {
            m,
            process,
            cred,
            thread,
        })
    }

    /// Creates the file "f" again.
    fn file(&self, uid: u32, gid: u32, mode: u32) {
        let _ = self.m.unlink("f");
        self.m.put("f", b"text").unwrap();
        self.m.chown("f", uid, gid).unwrap();
        self.m.chmod("f", mode).unwrap();
    }

    fn call_once(&self, op: Op, path: &str, body: &[u8]) -> Result<(), Errno> {
        let node = self.m.node(path).unwrap();
        let request = |unique| {
            let mut request = message(op as u32, unique, node, 0, body);
            request[24..36].copy_from_slice(&u32s(&[self.cred.uid, self.cred.gid, self.thread]));
            request
        };
        self.m.device.send_raw(request).map(drop)
    }

    /// Like `call_once`, and again whenever fused has the system call restarted.
    fn call(&self, op: Op, path: &str, body: &[u8]) -> Result<(), Errno> {
        loop {
            let result = self.call_once(op, path, body);
            if result != Err(RESTARTED) {
                return result;
            }
        }
    }

    /// Sets the attributes `valid` of "f" to `value`, or its times to the present.  Returns the
    /// group with which raftd is to check that.
    fn setattr(&self, valid: u32, value: u32) -> Result<u32, Errno> {
        self.call(Op::Setattr, "f", &setattr_body(valid, value))?;
        Ok(self.m.raftd.last_change().0.gid)
    }
}

fn setattr_body(valid: u32, value: u32) -> Vec<u8> {
    let now = UNIX_EPOCH.elapsed().unwrap().as_secs();
    let mut body = u32s(&[valid, 0]);
    body.extend(u64s(&[0, 0, 0, now, now, 0]));
    body.extend(u32s(&[0, 0, 0, value, 0, value, value, 0]));
    body
}

impl Drop for Fixture {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

#[test]
fn chgrp_needs_membership() {
    let Some(t) = Fixture::new() else { return };
    t.file(USER.uid, FOREIGN, 0o644);
    assert_eq!(t.setattr(SET_GID, FOREIGN), Ok(USER.gid), "no change");
    assert_eq!(t.setattr(SET_GID, WEB), Ok(WEB));
    assert_eq!(t.setattr(SET_GID, USER.gid), Ok(USER.gid));
    assert_eq!(t.setattr(SET_GID, FOREIGN), Err(Errno::EPERM));
    assert_eq!(t.setattr(SET_UID, 0), Err(Errno::EPERM));
}

#[test]
fn chmod_with_sgid_needs_membership() {
    let Some(t) = Fixture::new() else { return };
    t.file(USER.uid, WEB, 0o644);
    assert_eq!(t.setattr(SET_MODE, 0o2755), Ok(WEB));
    t.file(USER.uid, FOREIGN, 0o644);
    assert_eq!(t.setattr(SET_MODE, 0o2755), Err(Errno::EPERM));
    assert_eq!(t.setattr(SET_MODE, 0o755), Ok(USER.gid));
}

#[test]
fn touch_is_checked_against_the_group_of_the_file() {
    let Some(t) = Fixture::new() else { return };
    for (group, mode, checked) in [
        (WEB, 0o664, WEB),
        // A member does not get the permissions of others.
        (WEB, 0o646, WEB),
        (FOREIGN, 0o664, USER.gid),
        // Membership makes no difference, and is not looked up.
        (WEB, 0o666, USER.gid),
    ] {
        t.file(0, group, mode);
        assert_eq!(t.setattr(SET_TIMES, 0), Ok(checked), "{group} {mode:o}");
    }
}

#[test]
fn unknown_groups_grant_nothing() {
    let Some(mut t) = Fixture::new() else { return };
    let other_uid = Cred { uid: 7, ..USER };
    let other_gid = Cred { gid: 7, ..USER };
    for (cred, thread) in [(other_uid, t.thread), (other_gid, t.thread), (USER, 0)] {
        t.cred = cred;
        t.thread = thread;
        t.file(cred.uid, FOREIGN, 0o644);
        assert_eq!(t.setattr(SET_GID, WEB), Err(Errno::EPERM));
        assert_eq!(t.setattr(SET_GID, cred.gid), Ok(cred.gid));
        t.file(0, WEB, 0o646);
        assert_eq!(t.setattr(SET_TIMES, 0), Err(Errno::EACCES));
    }
}

#[test]
fn moving_a_directory_needs_permission_to_write_it() {
    let Some(t) = Fixture::new() else { return };
    t.m.mkdir("to", 0o777).unwrap();
    let rename = |from: &str, dir: &str, to: &str| {
        let dir = u64s(&[t.m.node(dir).unwrap()]);
        let body = [dir, format!("{from}\0{to}\0").into_bytes()].concat();
        t.call(Op::Rename, "", &body)
    };
    for (name, uid, group, mode, result) in [
        ("own", USER.uid, FOREIGN, 0o700, Ok(())),
        ("protected", USER.uid, WEB, 0o577, Err(Errno::EACCES)),
        ("member", 0, WEB, 0o770, Ok(())),
        ("foreign", 0, FOREIGN, 0o775, Err(Errno::EACCES)),
    ] {
        t.m.mkdir("d", 0o777).unwrap();
        t.m.chown("d", uid, group).unwrap();
        t.m.chmod("d", mode).unwrap();
        assert_eq!(rename("d", "", name), Ok(()), "{name}: the same parent");
        assert_eq!(rename(name, "to", name), result, "{name}");
        assert_eq!(t.m.raftd.is_there(name), result.is_err(), "{name}");
    }
    assert_eq!(t.m.rename("foreign", "to/foreign"), Ok(()), "root");
    t.m.raftd.mkdir("uncached");
    assert_eq!(rename("uncached", "to", "uncached"), Err(Errno::EACCES));
    assert_eq!(rename("none", "to", "none"), Err(Errno::ENOENT));
    t.file(0, FOREIGN, 0o444);
    assert_eq!(rename("f", "to", "f"), Ok(()), "a file");
}

#[test]
fn an_sgid_file_is_created_with_the_group_that_it_inherits() {
    let Some(t) = Fixture::new() else { return };
    for (dir, group, mode, sent) in [
        ("member", WEB, 0o2777, WEB),
        ("foreign", FOREIGN, 0o2777, USER.gid),
        ("plain", WEB, 0o777, USER.gid),
    ] {
        t.m.mkdir(dir, 0o777).unwrap();
        t.m.chown(dir, 0, group).unwrap();
        t.m.chmod(dir, mode).unwrap();
        let mut body = u32s(&[S_IFREG | 0o2755, 0, 0, 0]);
        body.extend(b"f\0");
        t.call(Op::Mknod, dir, &body).unwrap();
        assert_eq!(t.m.raftd.attr(&format!("{dir}/f")).gid, sent, "{dir}");
    }
}

/// The holder of the lock may be waiting for the vnode that the caller has locked.  rename(2) would
/// take ERESTART for success.
#[test]
fn a_call_that_needs_groups_ends_while_the_sysctl_lock_is_held() {
    let Some(t) = Fixture::new() else { return };
    t.file(USER.uid, FOREIGN, 0o644);
    t.m.mkdir("dir", 0o777).unwrap();
    t.m.chown("dir", 0, WEB).unwrap();
    t.m.chmod("dir", 0o2775).unwrap();
    t.m.mkdir("to", 0o777).unwrap();
    let create = [u32s(&[S_IFREG | 0o2755, 0, 0, 0]), b"new\0".to_vec()];
    let rename = [u64s(&[t.m.node("to").unwrap()]), b"dir\0dir\0".to_vec()];
    let calls = [
        (Op::Setattr, "f", setattr_body(SET_GID, WEB)),
        (Op::Mknod, "dir", create.concat()),
        (Op::Rename, "", rename.concat()),
    ];
    let Some(lock) = SysctlLock::take(&t.m) else {
        return;
    };
    let before = t.m.raftd.last_change();
    for (op, path, body) in &calls {
        let error = if *op == Op::Rename {
            Errno::EINTR
        } else {
            RESTARTED
        };
        assert_eq!(t.call_once(*op, path, body), Err(error), "{op:?}");
    }
    assert_eq!(t.m.raftd.last_change(), before);
    assert_eq!(lock.waiters(), ["processes"]);
    drop(lock);
    for (op, path, body) in &calls {
        assert_eq!(t.call(*op, path, body), Ok(()), "{op:?}");
        assert!(*op == Op::Rename || t.m.raftd.last_change().0.gid == WEB);
    }
}

#[test]
fn no_answer_needs_the_sysctl_lock_even_during_top() {
    let Some(t) = Fixture::new() else { return };
    let Some(lock) = SysctlLock::take(&t.m) else {
        return;
    };
    let report = t.m.raftd.measure(|| {
        t.m.mkdir("d", 0o755).unwrap();
        t.m.put("d/f", b"text").unwrap();
        t.m.symlink("f", "d/s").unwrap();
        t.m.link("d/f", "d/l").unwrap();
        t.m.rename("d/l", "g").unwrap();
        t.m.chmod("g", 0o600).unwrap();
        assert_eq!(t.m.get("d/s").unwrap(), b"text");
        assert_eq!(t.m.names("d/../d"), ["f", "s"]);
        t.m.statfs().unwrap();
        t.m.unlink("g").unwrap();
    });
    assert!(report.total.operations > 0);
    assert_eq!(lock.waiters(), ["processes"]);
    drop(lock);

    wait_until("top names the process", || {
        let stat = || t.call(Op::Getattr, "d", &[0; 16]).unwrap();
        t.m.raftd.measure(stat).rows.iter().any(|row| {
            let Subject::Process(requester) = row.subject else {
                return false;
            };
            let process = requester.process;
            process.is_some_and(|it| it.pid == t.thread && it.command() == b"cat")
        })
    });
}

#[test]
fn a_write_by_a_member_clears_sgid_too() {
    let Some(mut m) = openbsd(Options::default()) else {
        return;
    };
    m.put("f", b"text").unwrap();
    m.chown("f", 0, USER.uid).unwrap();
    m.chmod("f", 0o2666).unwrap();
    // The simulated caller's group ID is its user ID.
    m.simulated.uid = USER.uid;
    let f = m.open("f", OFlag::O_WRONLY, 0).unwrap();
    m.write(&f, b"more").unwrap();
    m.close(f).unwrap();
    let (_, op) = m.raftd.last_change();
    assert!(matches!(
        op,
        FsOp::Write {
            kill_priv: KillPriv::NotInGroup,
            ..
        }
    ));
    m.end();
}
