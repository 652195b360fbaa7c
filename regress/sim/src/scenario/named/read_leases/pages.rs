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

//! The round trips of a web page, while another node changes unrelated files at a slow pace.

use super::{HOSTS, SETTLE_TIME, Test, open, rename, rename_between, request};
use crate::client::Error;
use crate::kernel::{now, sched};
use crate::scenario::fault::Fault::Delay;
use crate::scenario::fault::one_way;
use crate::scenario::ms;
use crate::scenario::named::Scenario;
use crate::workload::{attr_of, create, mkdir, setattr};
use common::fs::{FsError, InodeNo};
use common::msg::{FsOp, LookedUp};
use std::thread::sleep;
use std::time::Duration;

pub const SCENARIOS: &[Scenario] = scenarios![
    far_page_beside_sessions,
    far_page_beside_log_lines,
    far_page_beside_mail,
    far_page_beside_directory_renames,
];

const RTT: Duration = ms(40);
/// The files of a page.  It also looks up two missing names for each.
const FILES: usize = 30;
const SESSIONS: usize = 16;
/// After this pause, the leader no longer excludes the previous change.
const RARELY: Duration = ms(3000);

struct Site {
    test: Test,
    /// A directory beside that of the page, and in another block.
    other: InodeNo,
}

impl Site {
    fn new() -> Site {
        let test = Test::new();
        let leader = test.cluster.leader();
        for number in 0..FILES {
            test.add_file(leader, &number.to_string());
        }
        test.skip_block();
        let other = test.make_known(mkdir(InodeNo::ROOT, "other".into()));
        Site { test, other }
    }

    /// The round trips of one page on `host`, with nothing cached.
    fn serve_page(&self, host: usize) -> u32 {
        let mount = self.test.mounts[host - 1].clone();
        let dir = self.test.dir;
        let serve = move || {
            let lookup = |parent, name: String| {
                request(&mount, FsOp::GetattrGate { ino: parent }).expect("getattr");
                let name = name.into();
                request(&mount, FsOp::LookupLeased { parent, name })
            };
            for number in 0..FILES {
                lookup(InodeNo::ROOT, super::DIR.into()).expect("directory");
                for suffix in ["local", "override"] {
                    let found = lookup(dir, format!("{number}.{suffix}"));
                    assert!(matches!(found, Err(Error::Fs(FsError::NotFound))));
                }
                let ino = attr_of(lookup(dir, number.to_string()).expect("file")).ino;
                request(&mount, open(ino, LookedUp::Unpinned)).expect("open");
            }
        };
        let start = now();
        let host = &self.test.cluster.node(host).host;
        host.spawn("page", serve).join().unwrap();
        (now() - start).div_duration_f64(RTT).round() as u32
    }

    /// A follower sends each of `changes`, and pauses after it.  Meanwhile no page on any node may
    /// take a round trip.
    fn check(self, pause: Duration, changes: Vec<Vec<FsOp>>) {
        let cluster = &self.test.cluster;
        let hosts @ [leader, _, writer] = self.test.hosts();
        sched::disable_preemption();
        cluster.inject(Delay(one_way(&HOSTS, &HOSTS), RTT / 2));
        sleep(SETTLE_TIME);
        for host in hosts {
            self.serve_page(host);
        }
        sleep(SETTLE_TIME);
        let mount = self.test.mounts[writer - 1].clone();
        let writing = cluster.node(writer).host.spawn("writer", move || {
            for change in changes {
                for op in change {
                    request(&mount, op).expect("change");
                }
                sleep(pause);
            }
        });
        while !writing.is_finished() {
            for host in hosts {
                let trips = self.serve_page(host);
                if trips > 0 {
                    fail!(
                        "round trips: {trips} for a page on host {host}; {leader} leads, {writer} writes"
                    );
                }
            }
            sleep(ms(250));
        }
        writing.join().unwrap();
        cluster.finish();
    }
}

fn far_page_beside_sessions() {
    let site = Site::new();
    let update = |number: usize| {
        let ino = site
            .test
            .make_known(create(site.other, number.to_string().into()));
        vec![setattr(ino, Some(1))]
    };
    let changes = Vec::from_iter((0..SESSIONS).map(update));
    site.check(ms(400), changes);
}

fn far_page_beside_log_lines() {
    let site = Site::new();
    let log = site.test.make_known(create(site.other, "log".into()));
    let extend = |size: u64| vec![setattr(log, Some(size))];
    site.check(RARELY, Vec::from_iter((1..=3).map(extend)));
}

fn far_page_beside_mail() {
    let site = Site::new();
    let [tmp, new] =
        ["tmp", "new"].map(|name| site.test.make_known(mkdir(site.other, name.into())));
    let deliver = |name: &str| {
        let publish = rename_between((tmp, name), (new, name), false);
        vec![create(tmp, name.into()), publish]
    };
    site.check(RARELY, ["1", "2", "3"].map(deliver).into());
}

fn far_page_beside_directory_renames() {
    let site = Site::new();
    let other = site.other;
    let [_, _, below, _] =
        ["a", "b", "c", "empty"].map(|it| site.test.make_known(mkdir(other, it.into())));
    let changes = [
        rename(other, "a", "d"),
        rename_between((other, "d"), (other, "b"), true),
        rename(other, "d", "empty"),
        rename_between((other, "b"), (below, "b"), false),
    ];
    site.check(RARELY, changes.map(|op| vec![op]).into());
}
