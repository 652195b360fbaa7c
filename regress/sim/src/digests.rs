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

//! Checks that all nodes have the same state digest at the same index, also across restarts.

use crate::kernel::disk;
use crate::report;
use raftd::meta::digest::Digest;
use raftd::store::Store;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// A digest covers the entire state, so a difference usually lasts until the next sample.
const INTERVAL: Duration = Duration::from_millis(50);

struct Checker {
    /// The store of each raftd that has run, with its host.  A dead one is never dropped.
    stores: Vec<(usize, Arc<Store>)>,
    samples: BTreeMap<u64, (usize, Digest)>,
    is_finished: bool,
}

static CHECKER: Mutex<Checker> = Mutex::new(Checker {
    stores: Vec::new(),
    samples: BTreeMap::new(),
    is_finished: false,
});

impl Checker {
    /// A node may compute a wrong digest from a flipped bit; raftd itself must detect that.
    fn intact(&self) -> impl Iterator<Item = &(usize, Arc<Store>)> {
        self.stores
            .iter()
            .filter(|(host, _)| !disk::has_corrupt_metadata(*host))
    }

    fn sample(&mut self) {
        let last = |(host, store): &(usize, Arc<Store>)| Some((*host, store.digests().last()?));
        for sample in Vec::from_iter(self.intact().filter_map(last)) {
            self.samples.entry(sample.1.index).or_insert(sample);
        }
    }
}

pub fn watch(host: usize, store: Arc<Store>) {
    CHECKER.lock().unwrap().stores.push((host, store));
}

/// The store of the latest raftd of `host`.
pub fn store(host: usize) -> Arc<Store> {
    let checker = CHECKER.lock().unwrap();
    let latest = checker.stores.iter().rfind(|(of, _)| *of == host);
    latest.expect("raftd has run").1.clone()
}

pub fn start() {
    std::thread::spawn(|| {
        loop {
            std::thread::sleep(INTERVAL);
            CHECKER.lock().unwrap().sample();
        }
    });
}

/// Compares each sample with the history of each raftd.  Only the first call does, so that a run
/// can go on to a forced recovery, after which indexes are reused.
pub fn compare() {
    let mut checker = CHECKER.lock().unwrap();
    if std::mem::replace(&mut checker.is_finished, true) {
        return;
    }
    checker.sample();
    let mut compared = 0;
    for (index, (first, digest)) in &checker.samples {
        for (host, store) in checker.intact() {
            match store.digests().matches(*digest) {
                Some(false) => fail!("divergence: h{first} and h{host} differ at index {index}"),
                Some(true) => compared += u64::from(host != first),
                None => {}
            }
        }
    }
    report::add("check: digests compared", compared);
}
