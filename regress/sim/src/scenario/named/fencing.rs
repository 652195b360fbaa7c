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

//! Scripted tests of the changes that a lock holder has pending, in other files, while its node is
//! away for longer than the lease.

use super::Scenario;
use super::caches::add_mount_with_timeout;
use super::locks::{OWNER, lock};
use super::mounts::call_mount;
use super::test_file::await_that;
use crate::check::file::Run;
use crate::client::control::Control;
use crate::client::guard::Guard;
use crate::client::{Client, Error, Pending};
use crate::coverage::lock_losses_since;
use crate::kernel::now;
use crate::random::{next, pick};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::Fault::*;
use crate::scenario::fault::around;
use crate::scenario::formation::Layout;
use crate::scenario::{schedule, secs};
use crate::tuning::set_dead_after;
use crate::workload::{attr_of, create, mkdir, setattr, walk, write};
use common::ctl::lock::{LockAction, LockRep, LockReq};
use common::ctl::{CtlRep, CtlReq};
use common::fs::{FsError, InodeNo};
use common::msg::{ChannelKind, FsOp};
use common::timing::LOCK_LEASE_MIN;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

pub const SCENARIOS: &[Scenario] = scenarios![
    absent_holders,
    pending_changes_with_rival,
    pending_changes_with_rival_and_restart,
    pending_changes_with_restart_before_confirmation,
    pending_changes_without_rival,
    pending_changes_without_rival_with_restart,
];

/// An election, the lease, and the leader's margin all fit in this.
const ABSENCE: Duration = secs(9);
const TIMEOUT: Duration = secs(30);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Holder {
    Mount,
    Command,
}

/// When the holder's raftd is killed.
#[derive(Clone, Copy, PartialEq)]
enum Restart {
    Never,
    WhileAway,
    /// When it has learned of the loss.
    BeforeConfirmation,
}

struct Test {
    cluster: Arc<Cluster>,
    holder: Arc<Client>,
    rival: Arc<Client>,
}

/// Runs `work` with the clocks of the mount's host.
fn on_host<T: Send + 'static>(
    mount: &Arc<Client>,
    work: impl FnOnce(&Client) -> T + Send + 'static,
) -> T {
    let client = mount.clone();
    let thread = mount.host.spawn("holder", move || work(&client));
    thread.join().unwrap()
}

fn lock_for_command(mount: &Client, path: String) -> Guard {
    let key = next();
    let action = LockAction::Acquire {
        path: path.as_str().into(),
        pid: 1,
        wait: false,
    };
    let request = CtlReq::Lock(LockReq { key, action });
    let mut control = Control::send(&mount.host, &request, None).expect("connect");
    match control.receive(TIMEOUT) {
        Ok(Some(CtlRep::Locked(LockRep::Granted { ino, .. }))) => {
            Guard::start(&mount.host, control, key, ino)
        }
        reply => fail!("scenario: dfsctl lock: {reply:?}"),
    }
}

/// Begins an append on each channel, and the creation of "late".
fn begin_changes(mount: &Client, dir: InodeNo, file: InodeNo) -> Vec<Pending> {
    let append = |channel| {
        let (op, data) = write(file, Run { byte: 1, len: 1 }, 0, true, false);
        mount.send(op, data, channel)
    };
    vec![
        append(ChannelKind::Control),
        append(ChannelKind::Bulk),
        mount.start(create(dir, "late".into())),
    ]
}

impl Test {
    fn make(&self, op: FsOp) -> InodeNo {
        attr_of(call_mount(&self.holder, op).expect("create").0).ino
    }

    /// The inode and size of a path, as the rival sees them.
    fn find(&self, path: String) -> Option<(InodeNo, u64)> {
        match call_mount(&self.rival, walk(InodeNo::ROOT, &path)) {
            Err(Error::Fs(FsError::NotFound)) => None,
            reply => Some(attr_of(reply.expect("lookup").0)).map(|attr| (attr.ino, attr.size)),
        }
    }

    fn round(&self, kind: Holder, has_rival: bool, restart: Restart) {
        let Test {
            cluster,
            holder,
            rival,
        } = self;
        let host = holder.host.index;
        await_that("leases", || holder.has_lease() && rival.has_lease());
        let dir = self.make(mkdir(InodeNo::ROOT, format!("{kind:?}").into()));
        let locked = self.make(create(dir, "lock".into()));
        let data = self.make(create(dir, "data".into()));
        self.find(format!("/{kind:?}/lock"));
        let mut guard = None;
        if kind == Holder::Command {
            let path = format!("/{kind:?}/lock");
            guard = Some(on_host(holder, |mount| lock_for_command(mount, path)));
        } else {
            lock(holder, locked, false).expect("lock");
        }

        let start = now();
        let cut = cluster.inject(Cut(around(host)));
        let pending = on_host(holder, move |mount| begin_changes(mount, dir, data));
        sleep(ABSENCE);
        if restart == Restart::WhileAway {
            cluster.inject(KillRaftd(host));
        }
        if has_rival {
            lock(rival, locked, true).expect("rival's lock");
            rival.unlock(locked, OWNER);
        }
        cluster.heal(cut);
        if restart == Restart::BeforeConfirmation {
            await_that("loss", || !lock_losses_since(host, start).is_empty());
            cluster.inject(KillRaftd(host));
        }

        for change in pending {
            let result = on_host(holder, |mount| mount.wait(change).map(drop));
            if result.is_ok() == has_rival {
                fail!("fencing: {kind:?}: pending change: {result:?}");
            }
        }
        guard.into_iter().for_each(Guard::release);
        holder.unlock(locked, OWNER);
        await_that("end of the fence", || {
            call_mount(holder, setattr(dir, None)).is_ok()
        });
        let size = self.find(format!("/{kind:?}/data")).map(|file| file.1);
        let is_created = self.find(format!("/{kind:?}/late")).is_some();
        let expected = if has_rival { 0 } else { 2 };
        if size != Some(expected) || is_created == has_rival {
            fail!("fencing: {kind:?}: size {size:?}, name created: {is_created}");
        }
    }
}

/// With a rival, no pending change takes effect.  Without one, all succeed.  That holds for a
/// mount's lock and for that of a command.
fn run(has_rival: bool, restart: Restart) {
    set_dead_after(540);
    let cluster = Cluster::form(Layout::static_peers(3).with_lock_lease(LOCK_LEASE_MIN));
    cluster.workload.finish(&[]);
    let host = *pick(&[1, 2, 3]);
    let test = Test {
        holder: add_mount_with_timeout(&cluster, host, 2, TIMEOUT),
        rival: add_mount_with_timeout(&cluster, host % 3 + 1, 2, TIMEOUT),
        cluster,
    };
    test.round(Holder::Mount, has_rival, restart);
    test.round(Holder::Command, has_rival, restart);
    test.cluster.finish();
}

/// The random workload, with more absences of the holder than a random seed has.
fn absent_holders() {
    let cluster = Cluster::form(Layout::static_peers(3).with_lock_lease(LOCK_LEASE_MIN));
    schedule::run_absent_holders(&cluster, 3);
    cluster.finish();
}

fn pending_changes_with_rival() {
    run(true, Restart::Never);
}

fn pending_changes_with_rival_and_restart() {
    run(true, Restart::WhileAway);
}

fn pending_changes_with_restart_before_confirmation() {
    run(true, Restart::BeforeConfirmation);
}

fn pending_changes_without_rival() {
    run(false, Restart::Never);
}

fn pending_changes_without_rival_with_restart() {
    run(false, Restart::WhileAway);
}
