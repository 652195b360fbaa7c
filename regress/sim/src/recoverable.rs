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

//! Checks that a node which resyncs because it is outdated has a whole copy at every moment.
//!
//! The data directory is copied in one step: before each start of raftd, so after every crash, and
//! at random moments in between.  `dfsctl -D` must read that copy without a loss.  The first one is
//! the state in which the node stopped, and later ones with its metadata must have its data too.
//! scenario/old_copy.rs decides whether a fault or a lack of room excuses a violation.

use crate::coverage::take_resync_lines;
use crate::kernel::{disk, stamp};
use crate::random::log_uniform;
use crate::report::count;
use common::fs::InodeNo;
use raftd::env::file::inodes;
use raftd::fs::file;
use raftd::meta::Meta;
use raftd::store::salvage::offline::OfflineStore;
use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard};
use std::thread::sleep;
use std::time::Duration;

/// The most copies that are taken of one running raftd.
const SAMPLES_MAX: u32 = 8;

/// A hash of each backing file's data; None if that is unreadable.
pub type Files = BTreeMap<InodeNo, Option<u64>>;

#[derive(Default)]
struct Host {
    /// raftd has announced a resync because the node is outdated.
    is_due: bool,
    /// The node is in such a resync, and must have a whole copy.
    is_watched: bool,
    samples: u32,
    /// The files of each state that it has had in this resync, by index and digest.
    states: BTreeMap<String, Files>,
    violation: Option<String>,
    /// It has given up its old copy for lack of room.
    had_no_room: bool,
    has_waited: bool,
    /// It has waited for room in this resync.
    is_waiting: bool,
}

struct Checker {
    hosts: BTreeMap<usize, Host>,
    /// The copies that are yet to be read, each with its host and whether it is a resync's first.
    copies: VecDeque<(usize, PathBuf, bool)>,
}

static CHECKER: Mutex<Checker> = Mutex::new(Checker {
    hosts: BTreeMap::new(),
    copies: VecDeque::new(),
});

fn checker() -> MutexGuard<'static, Checker> {
    CHECKER.lock().unwrap()
}

impl Host {
    fn note_log_line(&mut self, line: &str) {
        self.is_due |= line.contains("compacted: starting a resync");
        if line.contains("no room to keep the old copy: continuing") {
            self.had_no_room = true;
            self.is_watched = false;
        }
        if line.contains("waiting for room") {
            self.has_waited = true;
            self.is_waiting = true;
        }
        let ends = ["continuing", "is whole", "abandoned"];
        self.is_waiting &= !ends.iter().any(|text| line.contains(text));
    }
}

/// Runs `f` on what is known of `host`, including its latest log lines.
fn with_host<T>(host: usize, f: impl FnOnce(&mut Host) -> T) -> T {
    let mut checker = checker();
    let known = checker.hosts.entry(host).or_default();
    for line in take_resync_lines(host) {
        known.note_log_line(&line);
    }
    f(known)
}

/// The violation of `host`, and whether it has given up an old copy for lack of room.
pub fn findings(host: usize) -> (Option<String>, bool) {
    with_host(host, |it| (it.violation.clone(), it.had_no_room))
}

/// Whether `host` has ever waited for room to keep its old copy.
pub fn has_waited(host: usize) -> bool {
    with_host(host, |it| it.has_waited)
}

/// Whether `host` still waits for room.  If so, its old copy is no longer required.
pub fn take_wait(host: usize) -> bool {
    with_host(host, |it| {
        it.is_watched &= !it.is_waiting;
        it.is_waiting
    })
}

/// To be called before each start of raftd.
pub fn note_start(host: usize) {
    let dir = disk::root(host);
    let is_marked = dir.join("resync").exists();
    // Only an earlier resync that is not finished leaves its history.
    let was_whole = !dir.join("resync.history").exists();
    let (is_watched, is_first) = with_host(host, |it| {
        let is_first = std::mem::take(&mut it.is_due) && was_whole;
        it.is_watched = is_marked && (it.is_watched || is_first);
        it.samples = 0;
        (it.is_watched, is_first)
    });
    if is_watched {
        let copy = copy_directory(host);
        checker().copies.push_back((host, copy, is_first));
    }
}

pub fn start() {
    std::thread::spawn(|| {
        loop {
            let hosts = Vec::from_iter(checker().hosts.keys().copied());
            let is_active = hosts.into_iter().filter(|host| sample(*host)).count() > 0;
            while let Some((host, copy, is_first)) = next_copy() {
                examine(host, &copy, is_first);
            }
            let pause = if is_active { log_uniform(1, 400) } else { 50 };
            sleep(Duration::from_millis(pause));
        }
    });
}

fn next_copy() -> Option<(usize, PathBuf, bool)> {
    checker().copies.pop_front()
}

/// Copies the directory of a node in a resync, and once more when that has ended.
fn sample(host: usize) -> bool {
    let dir = disk::root(host);
    let is_due = with_host(host, |it| {
        if !it.is_watched {
            return false;
        }
        it.is_watched = dir.join("resync").exists();
        it.samples += 1;
        // A node whose disk was replaced has no state to compare.
        it.is_watched && it.samples <= SAMPLES_MAX || !it.is_watched && dir.join("runs").exists()
    });
    if is_due {
        let copy = copy_directory(host);
        checker().copies.push_back((host, copy, false));
    }
    is_due
}

fn examine(host: usize, copy: &Path, is_first: bool) {
    count("check: copy of a node in a resync");
    let found = read_copy(copy);
    let violation = with_host(host, |it| {
        if is_first {
            it.states.clear();
        }
        let (state, files) = match found {
            Ok(found) => found,
            Err(cause) => return Some(cause),
        };
        // An earlier resync may have left blocks to the repair.
        let is_readable = |files: &Files| files.values().all(Option::is_some);
        let was_readable = !is_first && it.states.values().all(is_readable);
        let first = it.states.entry(state.clone()).or_insert(files.clone());
        let mut wrong = files
            .iter()
            .filter(|(ino, hash)| first.get(ino) != Some(hash) || was_readable && hash.is_none());
        let (ino, _) = wrong.next()?;
        Some(format!("{state}: inode {ino} has changed or is unreadable"))
    });
    if let Some(cause) = violation {
        trace!("recovery: host {host}: {cause}");
        with_host(host, |it| _ = it.violation.get_or_insert(cause));
    }
}

/// Copies a data directory without its locks.  No other thread runs meanwhile.
pub fn copy_directory(host: usize) -> PathBuf {
    fn copy_tree(from: &Path, to: &Path) {
        fs::create_dir(to).expect("mkdir");
        for entry in fs::read_dir(from).expect("directory").flatten() {
            let name = entry.file_name();
            if entry.file_type().expect("type").is_dir() {
                copy_tree(&entry.path(), &to.join(name));
            } else if name != "lock" && name != "lock.mdb" {
                fs::copy(entry.path(), to.join(name)).expect("copy");
            }
        }
    }
    let copy = PathBuf::from(format!("copy.{}", stamp()));
    copy_tree(&disk::root(host), &copy);
    copy
}

/// Reads such a copy as `dfsctl -D` does, and removes it.  Returns its state and its files.
pub fn read_copy(copy: &Path) -> Result<(String, Files), String> {
    // On OpenBSD, dfsctl demands this step of dfsd -s after a power cut.
    inodes::settle(copy).expect("journals");
    let found = OfflineStore::open(copy, false, false).map_err(|e| e.to_string());
    let found = found.and_then(|store| {
        let state = format!("entry {}, {:?}", store.index, store.meta.read().digest());
        let read = |ino, len| store.read(ino, 0, len).ok().flatten();
        Ok((state, hash_files(&store.meta, read)?))
    });
    fs::remove_dir_all(copy).expect("remove");
    found
}

/// Hashes the data of each backing file in `meta`.  `read` returns the first bytes of one.
pub fn hash_files(
    meta: &Meta,
    read: impl Fn(InodeNo, usize) -> Option<Vec<u8>>,
) -> Result<Files, String> {
    let mut files = Files::new();
    let mut next = Some(InodeNo(0));
    while let Some(from) = next {
        let page = file::list(&meta.read(), from, 256).map_err(|e| e.to_string())?;
        next = page.next;
        for (ino, inode) in page.files {
            let hash = read(ino, inode.size() as usize).map(|bytes| {
                let mut hasher = DefaultHasher::new();
                bytes.hash(&mut hasher);
                hasher.finish()
            });
            files.insert(ino, hash);
        }
    }
    Ok(files)
}
