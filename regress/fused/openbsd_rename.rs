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

//! Moving a directory below itself on OpenBSD, whose kernel then takes two locks in the wrong order.
//! fused must fail such a call before the second lock, and no other call.

#![forbid(unsafe_code)]

use crate::client::Client;
use crate::kernel::Op;
use crate::vnode::Simulated;
use crate::{on_openbsd, wait_until};
use nix::Result;
use nix::errno::Errno;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Creates the directories of `path` on another node.
fn make_path(m: &Simulated, path: &str) {
    for (at, _) in path.match_indices('/') {
        m.raftd.mkdir(&path[..at]);
    }
    m.raftd.mkdir(path);
}

/// Like `make_path`, with lasting vnodes.  The GETATTR of a new one tells a lookup from a rename.
fn make_known_path(m: &Simulated, path: &str) {
    make_path(m, path);
    m.keep_vnodes();
    m.stat(path).unwrap();
}

/// The calls of mv(1) that move `from` into the directory `dir`.  `between` is called just before
/// the kernel locks the source.
fn mv_while(m: &Simulated, from: &str, dir: &str, between: impl FnOnce()) -> Result<()> {
    let to = format!("{dir}/{}", from.rsplit('/').next().unwrap());
    m.stat(dir)?;
    m.stat(from)?;
    let _ = m.node(&to);
    m.rename_while(from, &to, between)
}

fn mv(m: &Simulated, from: &str, dir: &str) -> Result<()> {
    mv_while(m, from, dir, || ())
}

/// Checks that a move fails before the lock that can deadlock.
fn assert_refused(m: &Simulated, from: &str, dir: &str) {
    let moved = mv_while(m, from, dir, || panic!("mv {from} {dir} locks its source"));
    assert_eq!(moved, Err(Errno::EINVAL), "mv {from} {dir}");
}

/// The calls of `mkdir -p`.
fn mkdir_p(m: &Simulated, path: &str) {
    let ends = path.match_indices('/').map(|(at, _)| at);
    for end in ends.chain([path.len()]).filter(|end| *end > 0) {
        match m.mkdir(&path[..end], 0o755) {
            Err(Errno::EEXIST) => drop(m.stat(&path[..end]).unwrap()),
            made => assert_eq!(made, Ok(()), "{path}"),
        }
    }
}

/// The calls of `rm -r`, for a tree of directories.
fn rm_r(m: &Simulated, path: &str) {
    m.stat(path).unwrap();
    for (name, _) in m.readdir(path).unwrap() {
        if name != "." && name != ".." {
            rm_r(m, &format!("{path}/{name}"));
        }
    }
    assert_eq!(m.rmdir(path), Ok(()), "{path}");
}

/// Each working directory, source and target directory with which `a` is moved below itself.
const MISTAKES: [(&str, &str, &str); 14] = [
    ("top", "a", "a/b"),
    ("top", "a", "a/b/c"),
    ("top", "./a", "./a/b"),
    ("/", "top/a", "top/a/b"),
    ("other", "/top/a", "/top/a/b"),
    ("other", "../top/a", "../other/../top/a/b/c/.."),
    ("top/a", "../a", "b"),
    ("top/a/b", "../../a", "."),
    ("top/a/b", "/top/a", "c"),
    ("top/a/b/c", "/top/a", ".."),
    ("top", "a", "relative"),
    ("top", "a", "/other/upward/c"),
    ("other", "../top/a", "absolute"),
    ("other", "parent/a", "parent/relative"),
];

fn make_mistakes_possible(m: &Simulated) {
    make_path(m, "top/a/b/c");
    make_path(m, "other");
    m.symlink("a/b", "top/relative").unwrap();
    m.symlink("../top/a/b", "other/upward").unwrap();
    m.symlink("/top/a/b", "other/absolute").unwrap();
    m.symlink("/top", "other/parent").unwrap();
}

#[test]
fn a_move_below_itself_is_refused() {
    on_openbsd(|m| {
        make_mistakes_possible(m);
        m.keep_vnodes();
        for (cwd, from, dir) in MISTAKES {
            assert_refused(&m.chdir(cwd).unwrap(), from, dir);
        }
        // The kernel sends a FORGET if the target exists.
        m.raftd.mkdir("top/a/b/a");
        assert_refused(m, "top/a", "top/a/b");
        assert_eq!(m.device.sent(Op::Rename), 0);
        m.rmdir("top/a/b/a").unwrap();
    });
}

/// A new vnode sends a GETATTR of its own, and the thread that needs one may reclaim another.
#[test]
fn a_move_below_itself_is_refused_with_new_vnodes() {
    on_openbsd(|m| {
        make_mistakes_possible(m);
        for (cwd, from, dir) in MISTAKES {
            let m = m.chdir(cwd).unwrap();
            m.reclaim();
            let moved = m.rename_while(from, &format!("{dir}/a"), || panic!("{from} {dir}"));
            assert_eq!(moved, Err(Errno::EINVAL), "{from} {dir}");
        }
    });
}

#[test]
fn mv_star_beside_readers() {
    on_openbsd(|m| {
        make_path(m, "archive/2026/old");
        let is_done = AtomicBool::new(false);
        thread::scope(|scope| {
            for (cwd, path) in [("/", "archive/2026/old"), ("archive", "2026/old")] {
                let m = m.chdir(cwd).unwrap();
                let is_done = &is_done;
                scope.spawn(move || {
                    while !is_done.load(Ordering::Relaxed) {
                        m.stat(path).unwrap();
                    }
                });
            }
            let mover = scope.spawn(|| {
                for round in 0..40 {
                    let page = format!("page{round}");
                    m.name(&page).unwrap();
                    assert_refused(m, "archive", "archive/2026");
                    mv(m, &page, "archive/2026").unwrap();
                }
            });
            let moved = mover.join();
            is_done.store(true, Ordering::Relaxed);
            moved.unwrap();
        });
    });
}

#[test]
fn other_moves_succeed() {
    on_openbsd(|m| {
        make_path(m, "a/b/a");
        make_path(m, "x/y");
        for (from, dir) in [("a/b/a", "x/y"), ("x/y/a", "a/b"), ("./a", "./x/y")] {
            assert_eq!(mv(m, from, dir), Ok(()), "mv {from} {dir}");
        }
        assert_eq!(mv(m, "x/y/a", "/"), Ok(()));

        // The working directory has left the source, without a lookup of its new name.
        let inside = m.chdir("a/b").unwrap();
        m.rmdir("a/b/a").unwrap();
        m.rename("a/b", "b").unwrap();
        assert_eq!(inside.rename("/a", "a"), Ok(()));
        let inside = m.chdir("x/y").unwrap();
        m.raftd.rename("x/y", "y");
        wait_until("the move is known", || inside.node("..") == Ok(1));
        assert_eq!(inside.rename("/x", "x"), Ok(()));
    });
}

#[test]
fn mkdir_p_and_rm_r_succeed() {
    on_openbsd(|m| {
        make_path(m, "top");
        let m = m.chdir("top").unwrap();
        for prefix in ["", "./", "../top/", "/top/"] {
            for existing in ["a", "a/a", "a/a/a"] {
                mkdir_p(&m, &format!("{prefix}{existing}"));
                mkdir_p(&m, &format!("{prefix}a/a/a/a"));
                rm_r(&m, &format!("{prefix}a"));
            }
        }
    });
}

/// Calls whose requests are nearly those of the first path of a rename.
#[test]
fn similar_calls_are_not_refused() {
    on_openbsd(|m| {
        make_known_path(m, "a/b");
        m.chmod("/", 0o755).unwrap();
        let mut user = m.clone();
        user.uid = 1000;
        let calls: [(&dyn Fn(), &str); 7] = [
            (&|| assert!(m.node("a").is_ok()), "a/b/a"),
            (&|| assert!(m.stat("./a").is_ok()), "./a/b/a"),
            (&|| assert!(m.node("./a").is_ok()), "./a/b/other"),
            (&|| assert!(m.node("a").and(m.statfs()).is_ok()), "./a/b/a"),
            (
                &|| assert!(m.node("a").and(m.stat("./a/b")).is_ok()),
                "a/b/a",
            ),
            (&|| assert_eq!(m.rmdir("a"), Err(Errno::ENOTEMPTY)), "a/b/a"),
            (&|| assert_eq!(user.rmdir("a"), Err(Errno::EACCES)), "a/b/a"),
        ];
        for (number, (call, path)) in calls.into_iter().enumerate() {
            call();
            assert_eq!(m.mkdir(path, 0o755), Ok(()), "{number}");
            call();
            assert_eq!(m.rmdir(path), Ok(()), "{number}");
        }
    });
}

/// These two calls send the same requests as `rename("./a", "a/b/a")`.
#[test]
fn the_false_refusal_ends_with_a_retry() {
    on_openbsd(|m| {
        make_known_path(m, "a/b");
        m.node("./a").unwrap();
        assert_eq!(m.mkdir("./a/b/a", 0o755), Err(Errno::EINVAL));
        assert_eq!(m.mkdir("./a/b/a", 0o755), Ok(()));
    });
}
