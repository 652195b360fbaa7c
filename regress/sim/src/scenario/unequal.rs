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

//! Gives one follower of a healthy cluster a slower link or disk than the others, and checks the
//! times that dfs(7) and dfs-posix(7) promise for it.
//!
//! The workload must have ended, and no other fault may be active.  An election restarts the leases
//! and delays calls, so it suspends the checks.

use super::cluster::Cluster;
use super::fault::{Fault, LINK_RATE_MIN, around, one_way};
use super::{choose, ms, secs};
use crate::check::file::Run;
use crate::client::{Client, Pending, Reply};
use crate::digests;
use crate::host::WRITE_MAX;
use crate::kernel::now;
use crate::random::{chance, pick, range};
use crate::report::count;
use crate::workload::{attr_of, create, walk, write};
use common::fs::InodeNo;
use common::lock::{LockKind, LockRange};
use common::msg::{ChannelKind, FsOp};
use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{JoinHandle, sleep};
use std::time::Duration;

const NAME: &str = "unequal";
const OWNER: u64 = 1;
const TIMEOUT: Duration = secs(30);
/// The longest read on a node whose link meets the requirements.
const READ_MAX: Duration = secs(3);
/// From the end of a lease to the rival's lock: the leader's margin and tick, a probe, and the drift
/// of two clocks.
const TAKEOVER_MAX: Duration = ms(3500);
/// Bytes a second.  The link is slower than a writer that sends one payload in each TRICKLE.
const STARVED_RATE: u64 = 32 << 10;
const TRICKLE: Duration = ms(100);

pub struct Unequal<'a> {
    cluster: &'a Cluster,
    leader: usize,
    term: u64,
    /// A mount of the slow follower, and one of another node.
    slow: Arc<Client>,
    fast: Arc<Client>,
    ino: InodeNo,
}

/// A thread that overwrites the start of the file.
struct Writer {
    must_stop: Arc<AtomicBool>,
    thread: JoinHandle<()>,
}

impl Writer {
    fn stop(self) {
        self.must_stop.store(true, Ordering::Relaxed);
        self.thread.join().unwrap();
    }
}

/// Runs `work` with the clocks of the mount's host.
fn on_host<T: Send + 'static>(
    mount: &Arc<Client>,
    work: impl FnOnce(&Client) -> T + Send + 'static,
) -> T {
    let client = mount.clone();
    let thread = mount.host.spawn("caller", move || work(&client));
    thread.join().unwrap()
}

fn call(mount: &Arc<Client>, op: FsOp) -> Reply {
    on_host(mount, |mount| mount.wait(mount.start(op)))
}

/// Runs one of the checks, if the cluster has a follower that it can do without.
pub fn run_any(cluster: &Cluster) {
    let checks = [
        Unequal::copy_beside_slow_link,
        Unequal::holder_behind_starved_link,
        Unequal::holder_with_stalled_disk,
    ];
    // Damage that is found only now would cause a resync.
    if cluster.select(|node| node.state().had_damage).is_empty()
        && let Some(test) = Unequal::begin(cluster)
    {
        pick(&checks)(&test);
        test.end();
    }
}

impl<'a> Unequal<'a> {
    /// Chooses the nodes and creates the file.  None if no follower is spare, or a limit is reached.
    pub fn begin(cluster: &'a Cluster) -> Option<Unequal<'a>> {
        let leader = cluster.leader();
        let term = cluster.node(leader).summary().ok()?.term;
        let mut nodes = cluster.nodes();
        nodes.retain(|node| !node.is_witness);
        let followers = nodes.iter().filter(|node| node.index() != leader);
        let slow = choose(followers.filter(|node| cluster.other_voters(node).len() >= 2))?;
        let fast = choose(nodes.iter().filter(|node| node.index() != slow.index()))?;
        let slow = cluster.workload.mount(&slow.host)?;
        let fast = cluster.workload.mount(&fast.host)?;
        let created = call(&fast, create(InodeNo::ROOT, NAME.into())).ok()?;
        let ino = attr_of(created.0).ino;
        let lookup = FsOp::Lookup {
            parent: InodeNo::ROOT,
            name: NAME.into(),
        };
        // A lookup has no read barrier, and a mount may have a short timeout.
        cluster.retry("lookup", || {
            let found = call(&slow, lookup.clone());
            found.map_err(|e| format!("{e:?}"))
        });
        Some(Unequal {
            cluster,
            leader,
            term,
            slow,
            fast,
            ino,
        })
    }

    /// Heals the fault, and waits until all nodes serve again.
    pub fn end(self) {
        self.cluster.heal_all();
        self.slow.unlock(self.ino, OWNER);
        self.fast.unlock(self.ino, OWNER);
        self.fast.release(self.ino);
        self.cluster.expect_members();
    }

    /// Fails the seed, unless there has been an election.
    fn complain(&self, what: String) {
        let summary = self.cluster.node(self.leader).summary();
        if summary.is_ok_and(|summary| summary.term == self.term) {
            fail!("unequal: host {}: {what}", self.slow.host.index);
        }
        count("unequal: exempt, election");
    }

    /// Starts to write up to `bytes` on the fast node, with a `pause` after each payload.
    fn start_writer(&self, bytes: u64, pause: Duration) -> Writer {
        let must_stop = Arc::new(AtomicBool::new(false));
        let is_stopped = must_stop.clone();
        let host = self.fast.host.clone();
        let ino = self.ino;
        let copy = move |client: &Arc<Client>| {
            let mut pending = VecDeque::<Pending>::new();
            for number in 0..bytes / WRITE_MAX as u64 {
                if is_stopped.load(Ordering::Relaxed) {
                    break;
                }
                let byte = number as u8;
                let len = WRITE_MAX as u64;
                let (op, data) = write(ino, Run { byte, len }, 0, false, false);
                pending.push_back(client.send(op, data, ChannelKind::Control));
                if pending.len() > 32
                    && let Some(oldest) = pending.pop_front()
                {
                    client.wait(oldest)?;
                }
                sleep(pause);
            }
            pending
                .into_iter()
                .try_for_each(|it| client.wait(it).map(drop))
        };
        let thread = self.fast.host.spawn("writer", move || {
            if let Err(e) = Client::with_dfsctl(&host, TIMEOUT, copy) {
                count(&format!("unequal: copy ends with {e:?}"));
            }
        });
        Writer { must_stop, thread }
    }

    fn try_lock(&self, mount: &Arc<Client>) -> bool {
        let op = FsOp::Lock {
            ino: self.ino,
            owner: OWNER,
            pid: 1,
            range: LockRange::WHOLE,
            kind: LockKind::Exclusive,
            wait: false,
            dir: None,
        };
        call(mount, op).is_ok()
    }

    fn lock_on_slow_node(&self) {
        let locked = || self.try_lock(&self.slow).then_some(());
        self.cluster
            .retry("lock", || locked().ok_or("refused".into()));
    }

    fn slow_node_has_lease(&self) -> bool {
        on_host(&self.slow, Client::has_lease)
    }

    /// While the slow node falls behind, the rival must get the lock neither before the end of the
    /// holder's lease nor much later.
    fn expect_takeover(&self) {
        let began = now();
        let mut leased_at = now();
        while !self.try_lock(&self.fast) {
            if self.slow_node_has_lease() {
                leased_at = now();
            }
            if now() > leased_at + TAKEOVER_MAX {
                return self.complain("keeps its lock long after the end of its lease".into());
            }
            if now() > began + 2 * TIMEOUT {
                return count("unequal: exempt, the holder keeps up");
            }
            sleep(ms(200));
        }
        let ino = self.ino;
        let believes = move |mount: &Client| mount.has_lease() && mount.holds_lock(ino, OWNER);
        if on_host(&self.slow, believes) {
            fail!("unequal: a rival has the lock during the holder's lease");
        }
        count("unequal: lock taken from a node that lags");
    }

    /// A copy on another node must not delay the reads of the slow one, nor cost it its lease.
    pub fn copy_beside_slow_link(&self) {
        count("unequal: copy beside a slow link");
        self.lock_on_slow_node();
        let host = self.slow.host.clone();
        let rate = LINK_RATE_MIN * range(15..=20) / 10;
        self.cluster.inject(Fault::Narrow(around(host.index), rate));
        let writer = self.start_writer(6 * rate, Duration::ZERO);
        loop {
            let is_last = writer.thread.is_finished();
            let began = now();
            let host = host.clone();
            let read = on_host(&self.slow, move |_| {
                Client::with_dfsctl(&host, TIMEOUT, |client| {
                    client
                        .wait(client.start(walk(InodeNo::ROOT, NAME)))
                        .map(drop)
                })
            });
            let took = now() - began;
            if read.is_err() || took > READ_MAX {
                self.complain(format!("a read beside a copy takes {took:?}: {read:?}"));
            }
            if !self.slow_node_has_lease() {
                self.complain("has lost its lease beside a copy".into());
            }
            if is_last {
                return writer.stop();
            }
            sleep(ms(200));
        }
    }

    /// The holder applies entries all the time, but ever later.
    pub fn holder_behind_starved_link(&self) {
        count("unequal: holder behind a starved link");
        self.lock_on_slow_node();
        let link = one_way(&[self.leader], &[self.slow.host.index]);
        self.cluster.inject(Fault::Narrow(link, STARVED_RATE));
        let writer = self.start_writer(u64::MAX, TRICKLE);
        self.expect_takeover();
        writer.stop();
    }

    /// The holder's disk stands still beyond its lease.  It must serve as soon as the disk moves,
    /// and keep a lock that nobody has wanted.
    pub fn holder_with_stalled_disk(&self) {
        count("unequal: holder with a stalled disk");
        self.lock_on_slow_node();
        let host = self.slow.host.index;
        let writer = self.start_writer(u64::MAX, 5 * TRICKLE);
        let length = secs(15);
        let end = now() + length;
        self.cluster.inject(Fault::StalledDisk(host, length));
        // By then the node's read lease has ended.
        sleep(secs(2));
        let mount = self.slow.clone();
        let ino = self.ino;
        let reader = self.slow.host.spawn("reader", move || {
            mount
                .wait(mount.start(FsOp::GetattrLeased { ino }))
                .map(drop)
        });
        let has_rival = chance(0.5);
        if has_rival {
            self.expect_takeover();
        }
        sleep(end.saturating_sub(now() + ms(1)));
        let store = digests::store(host);
        let stalled_at = store.visible_index();
        while store.visible_index() == stalled_at && now() < end + TIMEOUT {
            sleep(ms(5));
        }
        sleep(ms(50));
        if let Err(e) = call(&self.slow, walk(InodeNo::ROOT, NAME)) {
            self.complain(format!("a read fails although the disk moves again: {e:?}"));
        }
        let waited = reader.join().unwrap();
        if waited.is_err() && self.slow.conf.timeout >= TIMEOUT {
            self.complain(format!("a read does not wait for the disk: {waited:?}"));
        }
        writer.stop();
        if !has_rival && !self.slow.holds_lock(self.ino, OWNER) {
            self.complain("has lost a lock that nobody wanted".into());
        }
    }
}
