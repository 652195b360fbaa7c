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

//! dfsctl verify: compares what all nodes have on their disks.
//!
//! The node that was asked walks its state in key order, range by range, and has each peer compute
//! the digest of the same range:
//!
//! ```text
//! key               item                                       digest of
//! its own           a replicated record (meta/schema.rs)       key and value
//! | ino:8 extent:8  an allocated extent of a backing file,     key and bytes
//!                   1 MiB or up to the end of the file
//! ```
//!
//! Writes continue meanwhile, so a difference counts only if it persists (`confirm_difference`).
//! A checksum mismatch has a reserved digest, so it is found on a single node too.

mod digest;

pub use self::digest::digest_range;

use self::digest::{CONTENTS, END, KEY_MAX, PEER_FACTOR, RECORDS, STEP, corrupt, read_range};
use crate::cluster::membership::member_table;
use crate::env::clock::{Instant, sleep};
use crate::env::task::spawn_blocking;
use crate::fs::extent::{EXTENT_BYTES, extent_at};
use crate::fs::file;
use crate::fs::path;
use crate::meta::MetaError;
use crate::meta::digest::DigestSum;
use crate::meta::schema::{self, FILE, LOCKS, ORPHAN, REPLY, VERSION, describe};
use crate::meta::versioned::RawAccess;
use crate::peer::wire::{KeyRange, PeerMsg, RangeDigest};
use crate::raft::Consensus;
use crate::store::Store;
use crate::util::Mutex;
use common::ctl::{CtlDifference, CtlRep, CtlVerified, MemberRole};
use common::fs::{InodeNo, NodeId};
use common::log::{Priority, logit};
use common::log_warn;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, mpsc::Sender};
use tokio::task::JoinSet;

/// The raw access of the comparison between nodes, which only reads records.
#[derive(Clone, Copy)]
struct Comparison;

impl RawAccess for Comparison {}

// The raw tags of the versioned records, for this module and its children.
const INODE: u8 = schema::INODE.byte(Comparison);
const BY_NAME: u8 = schema::BY_NAME.byte(Comparison);
const BY_COOKIE: u8 = schema::BY_COOKIE.byte(Comparison);
const EXTENT: u8 = schema::EXTENT.byte(Comparison);
const XATTR: u8 = schema::XATTR.byte(Comparison);

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// A difference is real if all digests stay the same for `STABLE_ROUNDS` of at most `ROUNDS`.
const STABLE_ROUNDS: usize = 3;
const ROUNDS: usize = 30;
/// Internal records, such as the number of locks, often return to an earlier value.
const STABLE_ROUNDS_INTERNAL: usize = 25;
const ROUND: Duration = Duration::from_millis(100);
/// Verification stops after this many differences.
const DIFFERENCES_MAX: usize = 100;
/// Between two checks of whether a difference has been repaired.
const RECHECK: Duration = Duration::from_secs(2);
/// Bytes of a path that are shown.
const PATH_MAX: usize = 4096;

/// Each node's digest of each key; the default if the node lacks the key.
type SumsByKey = BTreeMap<Vec<u8>, BTreeMap<NodeId, DigestSum>>;

/// One run of dfsctl verify, which sends its results to `client`.
pub struct Verify {
    consensus: Consensus,
    differences: Arc<Differences>,
    /// The nodes that are compared, including this one.
    nodes: BTreeSet<NodeId>,
    totals: CtlVerified,
    client: Sender<CtlRep>,
    /// The key and the nodes of the first difference of each file or record, by `file_of` the key.
    recorded: BTreeMap<Vec<u8>, (Vec<u8>, Vec<NodeId>)>,
}

impl Verify {
    pub fn new(
        consensus: Consensus,
        differences: Arc<Differences>,
        client: Sender<CtlRep>,
    ) -> Verify {
        Verify {
            nodes: data_nodes(&consensus),
            consensus,
            differences,
            totals: CtlVerified::default(),
            client,
            recorded: BTreeMap::new(),
        }
    }

    /// Compares all ranges; ends early if the client disconnects or there are too many differences.
    pub async fn run(mut self) {
        let mut from = Vec::new();
        while !self.nodes.is_empty() && self.recorded.len() < DIFFERENCES_MAX {
            let started = Instant::now();
            match self.compare(from).await {
                Ok(Some(next)) => from = next,
                Ok(None) => {
                    self.totals.complete = !self.nodes.is_empty();
                    break;
                }
                Err(e) => {
                    log_warn!(e, "verify");
                    self.exclude(self.consensus.id());
                    break;
                }
            }
            if self.send_progress().await.is_err() {
                return;
            }
            // Leave the disks idle for half of the time.
            sleep(started.elapsed()).await;
        }
        self.send_differences().await;
        let _ = self.send_progress().await;
    }

    /// Sends each difference with a path of its file.  One scan finds all paths.
    async fn send_differences(&self) {
        let store = self.consensus.store.clone();
        let differences = self.recorded.values();
        let inodes = differences
            .filter_map(|(key, _)| owner_of(&store, key))
            .collect();
        let paths = spawn_blocking(move || path::of(store.meta(), &inodes));
        let paths = paths.await.unwrap_or_default();
        for (key, nodes) in self.recorded.values() {
            let nodes = nodes.clone();
            let what = describe_key(&self.consensus.store, key);
            let reply = CtlRep::Difference(CtlDifference { nodes, what });
            let _ = self.client.send(reply).await;
            if let Some(path) = owner_of(&self.consensus.store, key).and_then(|ino| paths.get(&ino))
            {
                let path = String::from_utf8_lossy(path.get(..PATH_MAX).unwrap_or(path));
                let _ = self.client.send(CtlRep::Path(path.into())).await;
            }
        }
    }

    /// Records and logs a difference on `nodes`, and raises the alarm until it is gone.
    fn record(&mut self, key: Vec<u8>, nodes: Vec<NodeId>) {
        if self.is_recorded(&key) {
            return;
        }
        // DIFFERENCES_MAX limits these lines, and each is needed.
        let what = describe_key(&self.consensus.store, &key);
        for node in &nodes {
            logit(Priority::Err, format_args!("verify: node {node}: {what}"));
        }
        let mut open = self.differences.keys.lock();
        if open.len() < DIFFERENCES_MAX {
            open.insert(key.clone(), what);
        }
        self.differences.added.notify_one();
        self.recorded.insert(file_of(&key), (key, nodes));
    }

    /// Whether a difference at `key` can be skipped: its file has one, or the limit is reached.
    fn is_recorded(&self, key: &[u8]) -> bool {
        self.recorded.contains_key(&file_of(key)) || self.recorded.len() >= DIFFERENCES_MAX
    }

    /// Sends the totals so far to dfsctl.  Fails if it has disconnected.
    async fn send_progress(&mut self) -> Result<(), ()> {
        self.totals.nodes = self.nodes.iter().copied().collect();
        let totals = CtlRep::Verified(self.totals.clone());
        self.client.send(totals).await.map_err(drop)
    }

    /// Stops comparing `node`, and reports it as missing.
    fn exclude(&mut self, node: NodeId) {
        self.nodes.remove(&node);
        self.totals.missing.push(node);
    }

    /// Compares the key range that begins at `from` on all nodes: by one digest and, if that
    /// differs or the local data are corrupt, key by key.  A checksum failure is recorded at once,
    /// another difference only if it persists.  Returns the start of the next range.
    async fn compare(&mut self, from: Vec<u8>) -> Result<Option<Vec<u8>>, MetaError> {
        let store = self.consensus.store.clone();
        let node = self.consensus.id();
        let start = from.clone();
        let read = spawn_blocking(move || read_range(&store, node, &start, END, 1));
        let part = read.await.map_err(io::Error::other)??;
        // The only data node has no peer to fetch from.
        if !part.unfetched.is_empty() && data_nodes(&self.consensus).len() == 1 {
            for key in &part.unfetched {
                self.record(key.clone(), vec![node]);
            }
        }
        let mut range = KeyRange {
            after: self.consensus.store.applied_index(),
            from,
            to: part.next.clone().unwrap_or_else(|| END.to_vec()),
            each: false,
        };
        let mut others = self.nodes.clone();
        others.remove(&node);
        let others = self.request_all(others, &range).await;
        let mut next = part.next.clone();
        let is_corrupt = part.items.iter().any(|(_, sum)| *sum == corrupt(node));
        if is_corrupt || others.values().any(|digest| digest.sum != part.sum()) {
            range.each = true;
            let each = self.request_all(self.nodes.clone(), &range).await;
            // The range may have grown beyond what a node returns in one reply.
            let ends = each.values().filter_map(|digest| digest.next.clone());
            next = ends.chain(next).min();
            if next.as_ref().is_some_and(|next| *next <= range.from) {
                return Err(MetaError::Corrupt("order of keys"));
            }
            let mut damaged = BTreeMap::<Vec<u8>, Vec<NodeId>>::new();
            for (node, digest) in &each {
                for (key, _) in digest.each.iter().filter(|(_, sum)| *sum == corrupt(*node)) {
                    damaged.entry(key.clone()).or_default().push(*node);
                }
            }
            for (key, nodes) in damaged {
                self.record(key, nodes);
            }
            let (internal, user): (SumsByKey, SumsByKey) = differing(each)
                .into_iter()
                .partition(|(key, _)| is_internal(key));
            self.confirm_internal(range, internal).await;
            for key in user.into_keys() {
                self.confirm_difference(key).await;
            }
            // A busy session replaces its replies faster than they are compared: skip the rest.
            if let Some([REPLY, fields @ ..]) = next.as_deref_mut() {
                fields.get_mut(8..).unwrap_or_default().fill(u8::MAX);
            }
        }
        self.totals.records += part.items.len() as u64;
        self.totals.bytes += part.bytes;
        Ok(next)
    }

    /// Requests a range from `nodes` concurrently.  Excludes each node that does not reply.
    async fn request_all(
        &mut self,
        nodes: BTreeSet<NodeId>,
        range: &KeyRange,
    ) -> BTreeMap<NodeId, RangeDigest> {
        let mut requests = JoinSet::new();
        for node in nodes {
            let consensus = self.consensus.clone();
            let range = range.clone();
            requests.spawn(async move { (node, request(&consensus, node, range).await) });
        }
        let mut answers = BTreeMap::new();
        for (node, answer) in requests.join_all().await {
            match answer {
                Some(digest) => drop(answers.insert(node, digest)),
                None => self.exclude(node),
            }
        }
        answers
    }

    /// Like `confirm_difference`, for all `suspects` at once.  Thousands of internal records change
    /// every second.  One that changes is left to the state digest, which diverges when a record
    /// that differs is rewritten or deleted.
    async fn confirm_internal(&mut self, mut range: KeyRange, mut suspects: SumsByKey) {
        for _ in 0..STABLE_ROUNDS_INTERNAL {
            if suspects.is_empty() {
                return;
            }
            sleep(ROUND).await;
            let answers = self.request_all(self.nodes.clone(), &range).await;
            range.after = answers.values().map(|it| it.applied).max().unwrap_or(0);
            let now = differing(answers);
            suspects.retain(|key, sums| now.get(key) == Some(sums));
        }
        for (key, sums) in suspects {
            self.record(key, minority(&sums));
        }
    }

    /// Records a difference at `key` unless concurrent writes explain it.  Asks all nodes again,
    /// each time after they have applied what any had applied before, until their digests agree or
    /// stay the same for STABLE_ROUNDS.  A key that never settles counts as `changing`.
    async fn confirm_difference(&mut self, key: Vec<u8>) {
        if self.is_recorded(&key) {
            return;
        }
        let mut range = range_of(&key);
        range.each = true;
        let mut last = BTreeMap::new();
        let mut stable_rounds = 0;
        for _ in 0..ROUNDS {
            let answers = self.request_all(self.nodes.clone(), &range).await;
            let applied = answers.values().map(|digest| digest.applied).max();
            range.after = applied.unwrap_or(0);
            let sums = BTreeMap::from_iter(answers.iter().map(|(id, digest)| (*id, digest.sum)));
            if is_same(sums.values().copied()) {
                return;
            }
            stable_rounds = if sums == last { stable_rounds + 1 } else { 0 };
            if stable_rounds == STABLE_ROUNDS {
                return self.record(key, minority(&sums));
            }
            last = sums;
            sleep(ROUND).await;
        }
        self.totals.changing += 1;
    }
}

/// The members that keep file data.
fn data_nodes(consensus: &Consensus) -> BTreeSet<NodeId> {
    let config = consensus.metrics().membership_config;
    let mut members: BTreeSet<NodeId> = config.nodes().map(|(id, _)| *id).collect();
    for (node, member) in member_table(consensus) {
        if member.role == MemberRole::Witness {
            members.remove(&node);
        }
    }
    members
}

/// The differences that verify has found and that still exist: their keys and descriptions.
#[derive(Default)]
pub struct Differences {
    keys: Mutex<BTreeMap<Vec<u8>, String>>,
    added: Notify,
}

impl Differences {
    /// The message for the operator about the first difference that is not repaired yet, if any.
    pub fn alarm(&self) -> Option<String> {
        let first = self.keys.lock().values().next()?.clone();
        Some(format!("verify: {first}: not repaired yet"))
    }
}

/// Task: drops each difference that dfsctl verify has recorded once all nodes have the same intact
/// data for it.  Until then it checks no later key, so that damage beyond repair costs little.
pub async fn recheck(consensus: Consensus, differences: Arc<Differences>) {
    loop {
        let Some(key) = differences.keys.lock().keys().next().cloned() else {
            differences.added.notified().await;
            continue;
        };
        let mut sums = Vec::new();
        for node in data_nodes(&consensus) {
            let digest = request(&consensus, node, range_of(&key)).await;
            let sum = digest.map(|digest| digest.sum);
            sums.push(sum.filter(|sum| *sum != corrupt(node)));
        }
        if !sums.contains(&None) && is_same(sums.into_iter().flatten()) {
            differences.keys.lock().remove(&key);
        } else {
            sleep(RECHECK).await;
        }
    }
}

/// The range that contains only `key`.
fn range_of(key: &[u8]) -> KeyRange {
    KeyRange {
        after: 0,
        from: key.to_vec(),
        to: [key, &[0]].concat(),
        each: false,
    }
}

/// Groups differences by file: an extent's key is cut to its tag and inode number, others stay.
fn file_of(key: &[u8]) -> Vec<u8> {
    match key.first() {
        Some(&CONTENTS) => key.get(..9).unwrap_or(key).to_vec(),
        _ => key.to_vec(),
    }
}

/// The inode that a key belongs to, if any: the 8 bytes after its tag.
fn inode_of(key: &[u8]) -> Option<InodeNo> {
    match key.strip_prefix(&[VERSION]).unwrap_or(key).split_first()? {
        (
            &(INODE | BY_NAME | BY_COOKIE | XATTR | LOCKS | ORPHAN | FILE | EXTENT | CONTENTS),
            rest,
        ) => Some(InodeNo(u64::from_be_bytes(*rest.first_chunk()?))),
        _ => None,
    }
}

/// Gets the digest of a range from `node`, which may be this one; None if it does not reply.
async fn request(consensus: &Consensus, node: NodeId, range: KeyRange) -> Option<RangeDigest> {
    if node == consensus.id() {
        return digest_range(consensus.store.clone(), node, range).await;
    }
    let link = consensus.peers.control(node).ok()?;
    let started = Instant::now();
    loop {
        let answer = link.call(PeerMsg::Verify(range.clone()), REPLY_TIMEOUT);
        match answer.await {
            Ok(PeerMsg::VerifyRep(mut digest)) => {
                digest.each.truncate(PEER_FACTOR * RECORDS + STEP);
                digest.each.retain(|(key, _)| key.len() < KEY_MAX);
                return Some(digest);
            }
            _ if started.elapsed() > RECONNECT_TIMEOUT => return None,
            // Wait for the link to reconnect.
            _ => sleep(RECONNECT_TIMEOUT / 10).await,
        }
    }
}

fn is_same(mut sums: impl Iterator<Item = DigestSum>) -> bool {
    let first = sums.next();
    sums.all(|sum| Some(sum) == first)
}

/// The keys that are missing on some node, or whose digests differ.  Leaves out those beyond the
/// end of the shortest reply.
fn differing(nodes: BTreeMap<NodeId, RangeDigest>) -> SumsByKey {
    let missing = BTreeMap::from_iter(nodes.keys().map(|node| (*node, DigestSum::default())));
    let end = nodes.values().filter_map(|it| it.next.clone()).min();
    let mut all = SumsByKey::new();
    for (node, digest) in nodes {
        for (key, sum) in digest.each {
            let sums = all.entry(key).or_insert_with(|| missing.clone());
            sums.insert(node, sum);
        }
    }
    all.retain(|key, sums| {
        **key < *end.as_deref().unwrap_or(END) && !is_same(sums.values().copied())
    });
    all
}

/// Whether `key` is that of a bookkeeping record, which belongs to no file, snapshot or quota.  The
/// first byte of a key is the tag of its kind of record (meta/schema.rs).
fn is_internal(key: &[u8]) -> bool {
    const USER_TAGS: &[u8] = b"BQSTUcdeiqx";
    key.first()
        .is_some_and(|tag| *tag != CONTENTS && !USER_TAGS.contains(tag))
}

/// The nodes whose digest differs from the majority's; all nodes if there is no majority.
fn minority(sums: &BTreeMap<NodeId, DigestSum>) -> Vec<NodeId> {
    let count = |sum: &DigestSum| sums.values().filter(|other| *other == sum).count();
    let max = sums.values().find(|sum| 2 * count(sum) > sums.len());
    let minority = sums.iter().filter(|(_, sum)| Some(*sum) != max);
    minority.map(|(node, _)| *node).collect()
}

/// The inode whose path is shown for a key.  Data and extents go by the number of the backing file.
fn owner_of(store: &Store, key: &[u8]) -> Option<InodeNo> {
    let number = inode_of(key)?;
    match key.first() {
        Some(&(CONTENTS | EXTENT | FILE)) => file::owner(&store.meta().read(), number).ok()?,
        _ => Some(number),
    }
}

/// Names the record or the byte range that a key stands for, for messages.
fn describe_key(store: &Store, key: &[u8]) -> String {
    match (key.first(), extent_at(key)) {
        (Some(&CONTENTS), Ok((ino, extent))) => {
            let from = extent.saturating_mul(EXTENT_BYTES);
            let to = from.saturating_add(EXTENT_BYTES - 1);
            format!("{}: contents, bytes {from} to {to}", store.describe(ino))
        }
        _ => describe(key),
    }
}
