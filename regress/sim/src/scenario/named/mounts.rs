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

//! Scripted tests of what the clients of raftd see.

use super::Scenario;
use super::test_file::{OFFSET, TestFile, call, suspend_read_leases};
use crate::client::{Client, Error, Reply};
use crate::random::range;
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::Outage::{Stop, StopCommand};
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::node::Node;
use crate::scenario::{ms, secs};
use crate::workload::{WARM_UP, attr_of, create, mkdir, setattr, walk};
use common::ctl::CtlReq;
use common::fs::{BLOCK, FsError, InodeNo, KillPriv};
use common::msg::{ChannelKind, FsOp, LookedUp};
use raftd::fs::{absence, session};
use std::sync::{Arc, mpsc};
use std::thread::{scope, sleep};

pub const SCENARIOS: &[Scenario] = scenarios![
    reload_after_loss,
    loss_in_undelivered_reply,
    renames_behind_lost_change,
    renames_behind_moved_lost_change,
    renames_behind_moved_lost_file,
    renames_behind_linked_lost_file,
    renames_after_linked_file_lost_with_raftd,
    stalled_delegation_holder,
    read_during_slow_apply,
    read_before_new_version,
    dfsctl_during_stop,
    dfsctl_writes_during_stop,
];

pub fn call_mount(mount: &Arc<Client>, op: FsOp) -> Reply {
    let host = mount.host.clone();
    let mount = mount.clone();
    let caller = host.spawn("caller", move || mount.wait(mount.start(op)));
    caller.join().unwrap()
}

/// Gives the node mounts with "ahead yes".  Returns one, and a directory that it has just made.
pub fn new_directory_ahead(cluster: &Cluster, node: &Node) -> (Arc<Client>, InodeNo) {
    node.host.edit_conf(|conf| {
        for mount in &mut conf.mounts {
            mount.ahead = true;
            mount.strict = false;
            mount.timeout = secs(30);
        }
    });
    cluster.retry("reload", || node.command(CtlReq::Reload));
    sleep(secs(2));
    let mount = cluster.workload.mount(&node.host).expect("mount");
    let (made, _) = call_mount(&mount, mkdir(InodeNo::ROOT, "new".into())).expect("mkdir");
    (mount, attr_of(made).ino)
}

/// Makes a node lose an acknowledged change in a new directory, and clears its alarm.
fn lose_change_and_reload() -> (Arc<Cluster>, Arc<Node>, Arc<Client>, InodeNo) {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let node = cluster.node(cluster.leader() % 3 + 1);
    let (mount, ino) = new_directory_ahead(&cluster, &node);
    let mut names = (0..).map(|number: u32| number.to_string());
    let mut add_file =
        || call_mount(&mount, create(ino, names.next().unwrap().into())).expect("create");
    for _ in 0..20 {
        add_file();
        sleep(ms(20));
    }
    let cut = cluster.inject(Reject(around(node.index())));
    add_file();
    cluster.inject(KillRaftd(node.index()));
    cluster.heal(cut);
    cluster.retry("loss", || match node.summary()?.alarm {
        Some(alarm) if alarm.contains("acknowledged changes: lost") => Ok(()),
        alarm => Err(format!("alarm: {alarm:?}")),
    });
    cluster.retry("reload", || node.command(CtlReq::Reload));
    sleep(secs(2));
    (cluster, node, mount, ino)
}

/// The next fsync reports a lost change, and only that one, although a reload has cleared the alarm
/// and raftd has restarted.  A syncfs before it reports the loss too.
fn reload_after_loss() {
    let (cluster, node, mount, ino) = lose_change_and_reload();
    for expected in [Err(Error::Fs(FsError::Io)), Ok(())] {
        cluster.retry("restart", || node.command(CtlReq::Restart));
        sleep(secs(2));
        for op in [FsOp::Syncfs, FsOp::Fsync { ino }] {
            let synced = call_mount(&mount, op.clone()).map(drop);
            if synced != expected {
                fail!("loss: {op:?}: {synced:?}, not {expected:?}");
            }
        }
    }
    cluster.finish();
}

/// An fsync reports a lost change although raftd has died before it could deliver that reply.
fn loss_in_undelivered_reply() {
    let (cluster, node, mount, ino) = lose_change_and_reload();
    mount.drop_replies();
    let pending = mount.start(FsOp::Fsync { ino });
    sleep(secs(2));
    cluster.inject(KillRaftd(node.index()));
    let first = pending.poll(secs(20)).map(|reply| reply.map(drop));
    let second = call_mount(&mount, FsOp::Fsync { ino }).map(drop);
    // The client reports EIO for a repeated request as Indeterminate.
    if (first, second) != (Some(Err(Error::Indeterminate)), Ok(())) {
        fail!("loss: fsync: {first:?}, then {second:?}");
    }
    cluster.finish();
}

/// How the leader's change conflicts with the uncommitted ones in the directory /new/sub.
enum Conflict {
    SameName,
    MoveDirectory,
    MoveFile,
    LinkFile,
    /// The changes are lost with raftd, and the renames wait for its successor.
    LinkFileAfterKill,
}

/// Of the pending renames of directories, only one above a lost change fails.
fn renames_behind_lost_change() {
    rename_during_loss(Conflict::SameName, "other", "new");
}

/// If another node moves the directory of a lost change, a rename of its new parent fails.
fn renames_behind_moved_lost_change() {
    rename_during_loss(Conflict::MoveDirectory, "new", "other");
}

/// If another node moves a file with a lost change, a rename of its new directory fails.
fn renames_behind_moved_lost_file() {
    rename_during_loss(Conflict::MoveFile, "unrelated", "other");
}

/// A rename of the directory of another hard link to a file with a lost change fails.
fn renames_behind_linked_lost_file() {
    rename_during_loss(Conflict::LinkFile, "unrelated", "other");
}

/// After a crash of raftd loses a change to a file, a rename of the directory of another hard link
/// to that file fails.
fn renames_after_linked_file_lost_with_raftd() {
    rename_during_loss(Conflict::LinkFileAfterKill, "unrelated", "other");
}

fn rename(parent: InodeNo, name: &str, new_parent: InodeNo) -> FsOp {
    FsOp::Rename {
        parent,
        name: name.into(),
        new_parent,
        new_name: format!("{name}.moved").into(),
        no_replace: true,
        exchange: false,
        whiteout: false,
    }
}

/// A pending rename of the directory `unaffected` must succeed.  A pending rename of `affected`
/// must fail, as must the first retry; the second succeeds.
fn rename_during_loss(conflict: Conflict, unaffected: &str, affected: &str) {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let leader = cluster.leader();
    let node = cluster.node(leader % 3 + 1);
    let (mount, top) = new_directory_ahead(&cluster, &node);
    let make = |op| attr_of(call_mount(&mount, op).expect("create").0).ino;
    make(mkdir(InodeNo::ROOT, "unrelated".into()));
    let other = make(mkdir(InodeNo::ROOT, "other".into()));
    let dir = make(mkdir(top, "sub".into()));
    for number in 0..2 * WARM_UP {
        make(create(dir, number.to_string().into()));
        sleep(ms(20));
    }
    let file = make(create(dir, "file".into()));
    sleep(ms(200));
    let cut = cluster.inject(Reject(around(node.index())));
    call_mount(&mount, setattr(file, None)).expect("setattr");
    make(create(dir, "lost".into()));
    let is_killed = matches!(conflict, Conflict::LinkFileAfterKill);
    if is_killed {
        cluster.inject(KillRaftd(node.index()));
    }
    let conflict = match conflict {
        Conflict::SameName => create(dir, "lost".into()),
        Conflict::MoveDirectory => rename(top, "sub", other),
        Conflict::MoveFile => rename(dir, "file", other),
        Conflict::LinkFile | Conflict::LinkFileAfterKill => FsOp::Link {
            ino: file,
            parent: other,
            name: "link".into(),
        },
    };
    let rename = |name| rename(InodeNo::ROOT, name, InodeNo::ROOT);
    let pending = [unaffected, affected].map(|name| mount.start(rename(name)));
    call(&cluster, leader, conflict, Vec::new()).expect("conflicting change");
    cluster.heal(cut);
    let results = pending.map(|rename| rename.poll(secs(20)).map(|reply| reply.map(drop)));
    // The client reports EIO for a repeated request as Indeterminate.
    let error = if is_killed {
        Error::Indeterminate
    } else {
        Error::Fs(FsError::Io)
    };
    if results != [Some(Ok(())), Some(Err(error))] {
        fail!("loss: pending renames: {results:?}");
    }
    // A rename that raftd receives after the loss has taken the one error that is due.
    let retries = [Err(Error::Fs(FsError::Io)), Ok(())];
    for expected in retries.into_iter().skip(is_killed.into()) {
        let result = call_mount(&mount, rename(affected)).map(drop);
        if result != expected {
            fail!("loss: later rename: {result:?}, not {expected:?}");
        }
    }
    cluster.finish();
}

/// The leader revokes a delegation whose holder cannot apply the grant, so that lookups complete.
fn stalled_delegation_holder() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.node(cluster.leader());
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || leader.command(take.clone()));
    let holder = cluster.node(leader.index() % 3 + 1);
    let (mount, dir) = new_directory_ahead(&cluster, &holder);
    suspend_read_leases(&cluster);
    cluster.inject(FullDisk(holder.index(), 0));
    cluster.inject(Delay(around(holder.index()), ms(15)));
    let create = |number: u64| create(dir, number.to_string().into());
    for number in 0..WARM_UP {
        call_mount(&mount, create(number)).expect("create");
    }
    // The truncation overtakes the request for a delegation.  Its snapshot copy stalls apply.
    let _pending = mount.start(create(WARM_UP));
    let truncate = setattr(file.ino, Some(OFFSET));
    call(&cluster, leader.index(), truncate, Vec::new()).expect("truncate");
    sleep(secs(1));
    cluster.retry("lookup", || {
        match call(&cluster, leader.index(), walk(dir, "missing"), Vec::new()) {
            Err(Error::Fs(FsError::NotFound)) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
    cluster.finish();
}

/// A follower's read sees a truncation that a read on the leader has seen while it was applied.
fn read_during_slow_apply() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let file = TestFile::create(&cluster, "file");
    let leader = cluster.leader();
    let size = |host| {
        let reply = call(&cluster, host, walk(InodeNo::ROOT, "file"), Vec::new());
        reply.map(|(reply, _)| attr_of(reply).size)
    };
    for new in (OFFSET..OFFSET + 10).rev() {
        // The copy for a snapshot makes apply wait for the disk.
        let take = CtlReq::TakeSnapshot(format!("s{new}"));
        cluster.retry("snapshot", || cluster.node(leader).command(take.clone()));
        scope(|threads| {
            let truncate = setattr(file.ino, Some(new));
            let writer = threads.spawn(|| call(&cluster, leader, truncate, Vec::new()));
            while size(leader) != Ok(new) && !writer.is_finished() {
                sleep(ms(1) / 10);
            }
            let seen = size(leader % 3 + 1);
            if seen != Ok(new) {
                fail!("stale read: size {seen:?}, not {new}");
            }
        });
    }
    cluster.finish();
}

/// dfsctl never reads the data of an overwrite before the file's version changes.  dfsctl get
/// relies on this to detect a torn read.
fn read_before_new_version() {
    const WRITES: u8 = 200;
    let cluster = Cluster::form(Layout::static_peers(2));
    let file = TestFile::create(&cluster, "file");
    // This block's checksum is in the metadata, the next one's in the checksum file.  Apply can be
    // preempted between the two updates, when the new data already verify.
    let ino = file.ino;
    let offset = OFFSET - BLOCK;
    let size = BLOCK as u32;
    file.fill_at(offset, 0);
    let version = |reply: Reply| attr_of(reply.expect("getattr").0).data_version;
    let first = version(call(&cluster, 1, walk(InodeNo::ROOT, "file"), Vec::new()));
    // On the writer's node, a read would wait for the pending write.
    let host = cluster.node(2).host.clone();
    let reader = host.clone().spawn("reader", move || {
        Client::with_dfsctl(&host, secs(30), |client| {
            loop {
                let (_, data) = client.wait(client.start(FsOp::Read { ino, offset, size }))?;
                let now = version(client.wait(client.start(FsOp::Getattr { ino })));
                match data[0] {
                    0 => {}
                    n if first + u64::from(n) > now => {
                        fail!("torn read: write {n} in version {now}")
                    }
                    WRITES => return Ok(()),
                    _ => {}
                }
                sleep(ms(1) / 20);
            }
        })
    });
    for n in 1..=WRITES {
        let len = 2 * size;
        let write = FsOp::Write {
            ino,
            offset,
            len,
            append: false,
            kill_priv: KillPriv::No,
            sync: true,
            mask: None,
        };
        call(&cluster, 1, write, vec![n; len as usize]).expect("write");
    }
    reader.join().unwrap().expect("read");
    cluster.finish();
}

/// A stopping node gives up its unlinked files, so it must no longer serve a dfsctl: neither one
/// that has a file open, nor one that starts during the stop.
fn dfsctl_during_stop() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let copied = TestFile::create(&cluster, "copied");
    let leader = cluster.node(cluster.leader());
    let take = CtlReq::TakeSnapshot("backup".into());
    cluster.retry("snapshot", || leader.command(take.clone()));
    let ino = TestFile::create(&cluster, "file").ino;
    let follower = cluster.node(leader.index() % 3 + 1);
    let host = follower.host.clone();
    let reader = follower.host.spawn("reader", move || {
        Client::with_dfsctl(&host, secs(30), |client| read_until_error(client, ino))
    });
    sleep(ms(100));
    suspend_read_leases(&cluster);
    // A snapshot copy stalls apply.  The follower later applies its absence and the removal
    // together, while a read waits.
    let full = cluster.inject(FullDisk(follower.index(), 0));
    let truncate = setattr(copied.ino, Some(OFFSET));
    call(&cluster, leader.index(), truncate, Vec::new()).expect("truncate");
    sleep(ms(300));
    let outage = cluster.inject(Down(follower.index(), StopCommand));
    sleep(ms(100));
    let late = call(&cluster, follower.index(), FsOp::Statfs, Vec::new());
    let unlink = FsOp::Unlink {
        parent: InodeNo::ROOT,
        name: "file".into(),
    };
    call(&cluster, leader.index(), unlink, Vec::new()).expect("unlink");
    cluster.heal(full);
    if let Err(Error::Fs(e)) = reader.join().unwrap() {
        fail!("stop: read of an open file: {e}");
    }
    if late.is_ok() {
        fail!("stop: a new dfsctl was served");
    }
    cluster.heal(outage);
    cluster.finish();
}

fn read_until_error(client: &Client, ino: InodeNo) -> Result<(), Error> {
    let open = FsOp::Open {
        ino,
        write: false,
        looked_up: LookedUp::Unpinned,
    };
    client.wait(client.start(open)).expect("open");
    loop {
        let offset = OFFSET;
        let size = BLOCK as u32;
        client.wait(client.start(FsOp::Read { ino, offset, size }))?;
        sleep(ms(1));
    }
}

/// The requests that a dfsctl has left in its socket do not end the absence of a stopping node.
fn dfsctl_writes_during_stop() {
    let cluster = Cluster::form(Layout::static_peers(3));
    let ino = TestFile::create(&cluster, "file").ino;
    let leader = cluster.leader();
    let follower = cluster.node(leader % 3 + 1);
    let write = FsOp::Write {
        ino,
        offset: 0,
        len: 1,
        append: false,
        kill_priv: KillPriv::No,
        sync: false,
        mask: None,
    };
    for _ in 0..10 {
        let host = follower.host.clone();
        let write = write.clone();
        let (progress, written) = mpsc::channel();
        let writer = follower.host.spawn("writer", move || {
            Client::with_dfsctl(&host, secs(30), |client| -> Result<(), Error> {
                loop {
                    let send = |_| client.send(write.clone(), vec![1], ChannelKind::Control);
                    for pending in Vec::from_iter((0..100).map(send)) {
                        client.wait(pending)?;
                    }
                    progress.send(()).expect("scenario");
                }
            })
        });
        written.recv().expect("write");
        sleep(ms(range(0..=20)));
        let outage = cluster.inject(Down(follower.index(), Stop));
        _ = writer.join().unwrap();
        cluster.retry("commit", || cluster.node(leader).commit());
        if !is_absent(leader, &follower, ino) {
            fail!("stop: unlinked files are kept for the stopped node");
        }
        cluster.heal(outage);
        cluster.expect_members();
    }
    cluster.finish();
}

/// Whether `ino` can be freed without `node`, according to the state on `host`.
fn is_absent(host: usize, node: &Node, ino: InodeNo) -> bool {
    let store = crate::digests::store(host);
    let meta = store.meta().read();
    let sessions = session::sessions(&meta).expect("sessions");
    let own = sessions.iter().find(|(_, s)| s.node == node.state().id);
    let (id, _) = own.expect("session");
    absence::covers(&meta, *id, ino).expect("absence")
}
