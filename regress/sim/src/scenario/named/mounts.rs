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

//! Scripted tests of the mounts' clients.

use super::Scenario;
use crate::client::{Client, Error, Reply};
use crate::scenario::cluster::Cluster;
use crate::scenario::fault::around;
use crate::scenario::fault::Fault::*;
use crate::scenario::formation::Layout;
use crate::scenario::{ms, secs};
use crate::workload::{attr_of, create, mkdir};
use common::ctl::CtlReq;
use common::fs::{FsError, InodeNo};
use common::msg::FsOp;
use std::sync::Arc;
use std::thread::sleep;

pub const SCENARIOS: &[Scenario] = scenarios![reload_after_loss,];

fn call(mount: &Arc<Client>, op: FsOp) -> Reply {
    let (host, mount) = (mount.host.clone(), mount.clone());
    let caller = host.spawn("caller", move || mount.wait(mount.start(op)));
    caller.join().unwrap()
}

/// The next fsync reports a lost change, and only that one, although a reload has cleared the alarm
/// and raftd has restarted.
fn reload_after_loss() {
    let cluster = Cluster::form(Layout::static_peers(3));
    cluster.workload.finish(&[]);
    let node = cluster.node(cluster.leader() % 3 + 1);
    node.host.edit_conf(|conf| {
        for mount in &mut conf.mounts {
            (mount.ahead, mount.strict, mount.timeout) = (true, false, secs(30));
        }
    });
    let command = |request: CtlReq| {
        cluster.retry("command", || node.command(request.clone()));
        sleep(secs(2));
    };
    command(CtlReq::Reload);
    let mount = cluster.workload.mount(&node.host).expect("mount");
    let ino = attr_of(
        call(&mount, mkdir(InodeNo::ROOT, "new".into()))
            .expect("mkdir")
            .0,
    )
    .ino;
    let mut names = (0..).map(|number: u32| number.to_string());
    let mut add_file = || call(&mount, create(ino, names.next().unwrap().into())).expect("create");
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
    command(CtlReq::Reload);
    for expected in [Err(Error::Fs(FsError::Io)), Ok(())] {
        command(CtlReq::Restart);
        let synced = call(&mount, FsOp::Fsync { ino }).map(drop);
        if synced != expected {
            fail!("loss: fsync: {synced:?}, not {expected:?}");
        }
    }
    cluster.finish();
}
