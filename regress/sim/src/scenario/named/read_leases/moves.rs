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

//! A distant holder sees every effect of moving a directory, as soon as the leader has acknowledged
//! that.  The entry takes longer to reach the holder, so only a read barrier can show it.  Each
//! barrier applies the whole entry, so each effect needs a move of its own.

use super::{FAR, HOSTS, SETTLE_TIME, Test, open, open_handle, rename_between, request, timed};
use crate::client::Client;
use crate::scenario::fault::Fault::Delay;
use crate::scenario::fault::{around, one_way};
use crate::scenario::named::Scenario;
use crate::scenario::named::caches::add_edited_mount;
use crate::scenario::named::mounts::call_mount;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, create, mkdir, walk};
use common::fs::{Attr, InodeNo};
use common::msg::{FsOp, FsRep, LookedUp};
use common::transaction::{Access, Step, Transaction, TreePath};
use std::thread::{JoinHandle, sleep};

pub const SCENARIOS: &[Scenario] = scenarios![
    far_holder_sees_moved_directory,
    far_holder_sees_own_move,
    far_holder_sees_diverted_transaction,
    far_holder_accepts_handle_after_move,
];

/// The directories /TOP/from/dir and /TOP/to/dir.
struct Tree {
    top: String,
    from: InodeNo,
    to: InodeNo,
    source: InodeNo,
    target: InodeNo,
}

type Role = (&'static str, fn(&Tree) -> InodeNo);

/// The inodes that a move changes.
const ROLES: [Role; 4] = [
    ("old parent", |tree| tree.from),
    ("new parent", |tree| tree.to),
    ("source", |tree| tree.source),
    ("target", |tree| tree.target),
];

impl Tree {
    fn new(test: &Test, top: String) -> Tree {
        let add_dir = |parent, name: &str| test.make_known(mkdir(parent, name.into()));
        let parent = add_dir(InodeNo::ROOT, &top);
        let [from, to] = ["from", "to"].map(|name| add_dir(parent, name));
        let [source, target] = [from, to].map(|parent| add_dir(parent, "dir"));
        Tree {
            top,
            from,
            to,
            source,
            target,
        }
    }

    /// Creates a file in the source, with a number that is far from those of the directories.
    fn add_file(&self, test: &Test) -> InodeNo {
        test.skip_block();
        let file = test.make_known(create(self.source, "file".into()));
        test.skip_block();
        file
    }

    fn rename(&self, exchange: bool) -> FsOp {
        rename_between((self.from, "dir"), (self.to, "dir"), exchange)
    }

    fn path(&self, below: &str) -> TreePath {
        TreePath(format!("/{}/{below}", self.top).into())
    }
}

impl Test {
    /// A cluster whose second host is distant.
    fn with_far_follower() -> Test {
        let test = Test::new();
        test.cluster.inject(Delay(around(test.hosts()[1]), FAR / 2));
        test
    }

    /// The attributes that an open finds; None if the inode is removed.
    fn current(&self, host: usize, ino: InodeNo) -> Option<Attr> {
        let opened = self.call(host, open(ino, LookedUp::Unpinned));
        opened.ok().map(attr_of).filter(|attr| attr.nlink > 0)
    }

    /// Returns the attributes of `ino` once `host` reads them under a lease.
    fn await_leased(&self, host: usize, ino: InodeNo) -> Attr {
        sleep(SETTLE_TIME);
        self.cluster.retry("read lease", || {
            let (attr, took) = timed(|| self.current(host, ino));
            attr.filter(|_| took < FAR / 2).ok_or("none granted".into())
        })
    }

    fn start(&self, host: usize, op: FsOp) -> JoinHandle<()> {
        let mount = self.mounts[host - 1].clone();
        let run = move || drop(request(&mount, op).expect("change"));
        self.cluster.node(host).host.spawn("writer", run)
    }

    fn transact(&self, host: usize, steps: Vec<Step>) {
        let conditions = Vec::new();
        let op = FsOp::Transaction(Transaction { conditions, steps });
        let host = self.cluster.node(host).host.clone();
        let run = host.clone().spawn("dfsctl", move || {
            Client::with_dfsctl(&host, secs(20), |client| request(client, op))
        });
        match run.join().unwrap() {
            Ok(FsRep::Done) => {}
            result => fail!("scenario: transaction: {result:?}"),
        }
    }
}

fn far_holder_sees_moved_directory() {
    let test = Test::with_far_follower();
    let [leader, holder, _] = test.hosts();
    for exchange in [false, true] {
        for (role, inode) in ROLES {
            let tree = Tree::new(&test, format!("{role}, {exchange}"));
            let before = test.await_leased(holder, inode(&tree));
            test.call(leader, tree.rename(exchange)).expect("rename");
            if test.current(holder, inode(&tree)) == Some(before) {
                fail!("read lease: stale {role} after a move; exchange: {exchange}");
            }
        }
    }
    test.cluster.finish();
}

/// The holder's own move does not narrow its lease.  It is visible once another node has seen it.
fn far_holder_sees_own_move() {
    let test = Test::with_far_follower();
    let [leader, holder, _] = test.hosts();
    for (role, inode) in ROLES {
        let tree = Tree::new(&test, role.into());
        let before = test.await_leased(holder, inode(&tree));
        let moving = test.start(holder, tree.rename(false));
        while test.call(leader, walk(tree.from, "dir")).is_ok() {
            sleep(ms(5));
        }
        if test.current(holder, inode(&tree)) == Some(before) {
            fail!("read lease: stale {role} during the holder's own move");
        }
        moving.join().unwrap();
    }
    test.cluster.finish();
}

/// A transaction removes a file by a path that the leader cannot resolve yet: the move is an
/// earlier step, or an unapplied entry.
fn far_holder_sees_diverted_transaction() {
    let test = Test::new();
    let [leader, holder, _] = test.hosts();
    let cases = [true, false].map(|is_step| {
        let tree = Tree::new(&test, is_step.to_string());
        (is_step, tree.add_file(&test), tree)
    });
    test.cluster.inject(Delay(one_way(&HOSTS, &HOSTS), FAR / 2));
    for (is_step, file, tree) in cases {
        test.await_leased(holder, file);
        let path = tree.path("to/dir/file");
        let removal = Step::Remove { path };
        if is_step {
            let [from, to] = ["from/dir", "to/dir"].map(|it| tree.path(it));
            let exchange = true;
            test.transact(leader, vec![Step::Rename { from, to, exchange }, removal]);
        } else {
            // A path through a missing directory recalls all names, so the removal need not wait.
            let mkdir = |below| Step::Mkdir {
                path: tree.path(below),
                access: Access::default(),
            };
            test.transact(leader, vec![mkdir("new"), mkdir("new/below")]);
            // The move is logged after one round trip, and applied after another.
            test.start(leader, tree.rename(true));
            sleep(FAR + ms(30));
            test.transact(leader, vec![removal]);
        }
        if test.current(holder, file).is_some() {
            fail!("read lease: a removed file was opened; moved by a step: {is_step}");
        }
    }
    test.cluster.finish();
}

/// A subtree mount accepts the handle of a file whose directory has just been moved into it.
fn far_holder_accepts_handle_after_move() {
    let test = Test::with_far_follower();
    let [leader, holder, _] = test.hosts();
    let tree = Tree::new(&test, "top".into());
    let file = tree.add_file(&test);
    test.await_leased(holder, file);
    let mount = add_edited_mount(&test.cluster, holder, 3, |it| it.subtree = "/top/to".into());
    call_mount(&mount, walk(InodeNo::ROOT, "dir")).expect("walk");
    test.await_leased(holder, file);
    test.call(leader, tree.rename(false)).expect("rename");
    if let Err(e) = call_mount(&mount, open_handle(file)) {
        fail!("read lease: handle of a file in a moved directory: {e:?}");
    }
    test.cluster.finish();
}
