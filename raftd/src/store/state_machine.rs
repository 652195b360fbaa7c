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

//! Applies the entries of the log, for openraft.  Runs in raftd.  It never
//! decides a result: fs/apply.rs does, from the log alone, and what this
//! node's disk refuses is tried again until it accepts.
//!
//! One entry, between two others:
//!
//! 1. The local log has it on disk (an entry may be committed by the others
//!    before that), or a checkpoint could hold what the log does not.
//! 2. fs/apply.rs changes the metadata, under the exclusive lock, with it the
//!    index of the entry.  That lock is held for no I/O on contents.
//! 3. The backing files follow.  A write, spill or zeroing, and a truncate
//!    that makes the file longer, must be there before anybody sees the new
//!    size and version, so in step 2 the inode's record was put back as it
//!    was, and now the new one is put.  Nobody else can tell: of what else a
//!    write touches only the blocks are looked at, to find holes, where those
//!    of the next moment are as good, and a checkpoint waits for the end of
//!    the entry.  Another truncate or a removal follows after it is visible: a
//!    file that is longer than its size shows nothing.
//! 4. The rest of raftd is told, then openraft.
//!
//! One with many operations (fs/run.rs) takes steps 2 and 3 for each.
//!
//! After a start the entries that the log knew to be committed come first.  To
//! openraft they are applied as soon as it has read them, or it would not begin
//! before the last one is: with a full disk that may take days, and the others
//! need this node's vote.

use super::checksum::Edges;
use super::position::{ApplyCursor, Position};
use super::types::{Entry, EntryPayload, LogId, StoredMembership, TypeConfig};
use super::Store;
use crate::env::clock::{sleep, Instant};
use crate::env::task::block_in_place;
use crate::fs::batch::Step;
use crate::fs::inode::inode_key;
use crate::fs::op::{Command, Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::{self, Change, DataOp, Effects, Verdict};
use crate::meta::{self, MetaError, WriteView};
use crate::util::invalid;
use bytes::Bytes;
use common::fs::{InodeNo, NodeId, Time};
use common::log::reason;
use common::{fatal, log_info, log_warn};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftLogStorage, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{OptionalSend, RaftLogReader, RaftSnapshotBuilder};
use std::future::Future;
use std::io;
use std::sync::atomic::Ordering;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::{watch, MutexGuard};

/// Payloads above this are written with the runtime's other tasks moved away
/// from this thread; that costs some microseconds, a stalled heartbeat more.
const HEAVY: usize = 64 << 10;
/// The disk is slow now: what comes next is heavy, too.  So it is while a
/// checkpoint syncs, when the file system may make anybody wait for its journal.
const SLOW: Duration = Duration::from_millis(2);
/// Between two attempts when this node's disk refuses.
const RETRY: Duration = Duration::from_secs(1);
/// What an entry takes of the log beside its payload, about.
const ENTRY_COST: u64 = 128;

/// What the rest of raftd learns of each entry, in the order of the log and
/// after it can be read.
#[derive(Debug)]
pub struct Applied {
    pub index: u64,
    /// A raftd's node and nonce, if the entry opened its session.
    pub opened: Option<(NodeId, u64)>,
    pub origin: Option<Origin>,
    /// The leader's clock when it took the proposal.
    pub time: Time,
    /// Of the operations in it, whose seqs follow each other.
    pub verdicts: Vec<Verdict>,
    pub changes: Vec<Change>,
}

/// Called by apply; it must never block.
pub type Sink = Box<dyn Fn(Applied) + Send + Sync>;

pub struct StateMachine {
    store: Arc<Store>,
    applier: Arc<tokio::sync::Mutex<Applier>>,
    /// What was known to be committed at the start, and what openraft believes
    /// that it has seen applied of that.
    recovered_commit: Option<u64>,
    reported: Position,
}

impl StateMachine {
    pub fn new(store: Arc<Store>, sink: Sink) -> StateMachine {
        let recovered = store.log.recovered();
        let recovered_commit = recovered.committed.map(|id| id.index);
        let applier = Applier {
            flushed: store.log.flushed(),
            store: store.clone(),
            replay: recovered_commit,
            tail: recovered.last.map(|id| id.index),
            sink,
            slow: false,
            has_delegation: false,
        };
        StateMachine {
            applier: Arc::new(tokio::sync::Mutex::new(applier)),
            recovered_commit,
            reported: store.checkpointed(),
            store,
        }
    }

    /// Applies what was known to be committed at the start.  Without a task that
    /// does, it waits for the first entry after that.
    pub fn replay(&self) -> impl Future<Output = io::Result<()>> + Send + 'static {
        let applier = self.applier.clone();
        let is_resyncing = self.store.is_resyncing();
        async move {
            match is_resyncing {
                true => Ok(()),
                false => applier.lock().await.replay().await,
            }
        }
    }
}

/// One after the other, whoever brings the entries.
struct Applier {
    store: Arc<Store>,
    /// Up to where the local log is on disk.
    flushed: watch::Receiver<u64>,
    /// Up to here the entries are taken from the log, before any other.
    replay: Option<u64>,
    /// The end of the log at the start.
    tail: Option<u64>,
    sink: Sink,
    slow: bool,
    /// Entries are applied off the runtime's thread then.  Otherwise the first write to a
    /// stalled disk would silence this node, and the leader would revoke the delegation.
    has_delegation: bool,
}

impl Applier {
    async fn replay(&mut self) -> io::Result<()> {
        let Some(upto) = self.replay else {
            return Ok(());
        };
        let from = self.store.cursor.lock().await.position.next_index();
        let mut reader = self.store.log.clone().get_log_reader().await;
        let entries = reader.entries_stream(from..=upto).await;
        let mut entries = std::pin::pin!(entries);
        while let Some(entry) = entries.try_next().await? {
            self.apply_next(entry).await?;
        }
        self.replay = None;
        Ok(())
    }

    async fn apply_next(&mut self, entry: Entry) -> io::Result<()> {
        self.wait_flushed(entry.log_id.index).await?;
        let applied = match self.has_delegation {
            true => block_in_place(|| Handle::current().block_on(self.apply_entry(entry)))?,
            false => self.apply_entry(entry).await?,
        };
        let delegates =
            |change: &Change| matches!(change, Change::Delegated(_) | Change::DelegationEnded(_));
        if applied.changes.iter().any(delegates) {
            let holds = fs::delegation::with_nodes(&self.store.meta.read()).unwrap_or_default();
            let me = self.store.identity().node;
            self.has_delegation = holds.iter().any(|(node, _)| *node == me);
        }
        (self.sink)(applied);
        Ok(())
    }

    /// Step 1.
    async fn wait_flushed(&mut self, index: u64) -> io::Result<()> {
        if *self.flushed.borrow() >= index {
            return Ok(());
        }
        match self.flushed.wait_for(|upto| *upto >= index).await {
            Ok(_) => Ok(()),
            Err(_) => Err(io::Error::other("apply: the log is closed")),
        }
    }

    async fn apply_entry(&mut self, entry: Entry) -> io::Result<Applied> {
        let store = self.store.clone();
        let mut cursor = store.cursor.lock().await;
        let index = entry.log_id.index;
        if index != cursor.position.next_index() {
            let text = format!("apply: entry {index} after {:?}", cursor.position.index());
            return Err(invalid(text));
        }
        // What was in the log at the start may have had its room before.
        store.data.keep_reserve(Some(index) > self.tail);
        debug_assert!(!cursor.unfinished, "the previous entry is fully applied");
        let mut applied = Applied {
            index,
            opened: None,
            origin: None,
            time: Time::default(),
            verdicts: Vec::new(),
            changes: Vec::new(),
        };
        let mut bytes = ENTRY_COST;
        match entry.payload {
            EntryPayload::Blank => self.save_position(entry.log_id, None),
            EntryPayload::Membership(membership) => {
                cursor.position.membership = StoredMembership::new(Some(entry.log_id), membership);
                self.save_position(entry.log_id, Some(&cursor.position.membership));
            }
            EntryPayload::Normal(cmd) => {
                bytes += u64::from(cmd.payload.len);
                cursor = self
                    .apply_command(cursor, &store, entry.log_id, cmd, &mut applied)
                    .await;
            }
        }
        cursor.position.last_applied = Some(entry.log_id);
        store.log.indirect().set_applied(index);
        store.digests.record(index, store.meta.read().digest());
        drop(cursor);
        store.count_applied(bytes);
        Ok(applied)
    }

    /// Steps 2 and 3, for each of its operations.
    async fn apply_command<'s>(
        &mut self,
        mut cursor: MutexGuard<'s, ApplyCursor>,
        store: &'s Store,
        log_id: LogId,
        cmd: Command,
        applied: &mut Applied,
    ) -> MutexGuard<'s, ApplyCursor> {
        let index = log_id.index;
        (applied.time, applied.origin) = (cmd.time, cmd.origin);
        let is_only_voter = cursor.position.membership.voter_ids().count() < 2;
        let steps = match blocking(self.slow, || cmd.steps()) {
            Ok(steps) => steps,
            Err(e) => self.lost_payload(index, e),
        };
        if steps.is_empty() {
            self.save_position(log_id, None);
        }
        let last = steps.len().saturating_sub(1);
        for (i, step) in steps.into_iter().enumerate() {
            let ends = (i == last).then_some(log_id);
            let (verdict, effects, deferred) =
                self.apply_metadata(index, &step, ends, is_only_voter);
            // Only a file whose record is held back grows.
            let old_size = deferred
                .as_ref()
                .map_or(u64::MAX, |deferred| deferred.old_size);
            let (cmd, _) = step;
            if !effects.data.is_empty() && !store.is_witness() {
                cursor = self
                    .apply_data(cursor, store, &effects.data, old_size, &cmd.payload)
                    .await;
            }
            if let Some(deferred) = deferred {
                deferred.record.publish(store, index);
            }
            if let (Op::StartSession { node, nonce, .. }, Verdict::Done(Ok(_))) = (cmd.op, &verdict)
            {
                applied.opened = Some((node, nonce));
            }
            applied.verdicts.push(verdict);
            applied.changes.extend(effects.changes);
        }
        cursor
    }

    /// An entry of openraft's own changes nothing but where we are.
    fn save_position(&self, log_id: LogId, membership: Option<&StoredMembership>) {
        let mut tx = self.store.meta.write();
        let kept = match membership {
            Some(membership) => tx.save(meta::MEMBERSHIP, membership, "membership"),
            None => Ok(()),
        };
        if let Err(e) = kept.and_then(|()| tx.save(meta::LAST_APPLIED, &log_id, "last applied")) {
            fatal!(e, "apply {}", log_id.index);
        }
    }

    /// Step 2: answers also the record that is to be put when the bytes are
    /// there.
    fn apply_metadata(
        &self,
        index: u64,
        step: &Step,
        ends: Option<LogId>,
        is_only_voter: bool,
    ) -> (Verdict, Effects, Option<DeferredInode>) {
        // Many extents, or what a session has held; before the first Trim entry
        // all that a terabyte has.
        let is_long = match &step.0.op {
            Op::Setattr { set, .. } => set.size.is_some(),
            Op::Fallocate { .. } | Op::ReleaseOrphans { .. } | Op::OpenSession { .. } => true,
            Op::Trim | Op::ReapOrphans { .. } | Op::Recount => true,
            _ => false,
        };
        match blocking(is_long, || self.try_apply_metadata(index, step, ends)) {
            Ok(done) => done,
            // Half an entry may be in the overlay; only a new start gets rid of it.
            // A record that cannot be was made so on all nodes: their tree is no help.
            Err(e @ (MetaError::Damaged { .. } | MetaError::Lmdb(_)))
                if e.is_damage() && !is_only_voter =>
            {
                log_warn!(e, "apply {index}");
                self.store.restart_to_resync()
            }
            Err(e) => fatal!(e, "apply {index}"),
        }
    }

    fn try_apply_metadata(
        &self,
        index: u64,
        (cmd, delegation): &Step,
        ends: Option<LogId>,
    ) -> Result<(Verdict, Effects, Option<DeferredInode>), MetaError> {
        let mut tx = self.store.meta.write();
        let ino = match &cmd.op {
            Op::Write { ino, .. } | Op::Setattr { ino, .. } | Op::Fallocate { ino, .. } => {
                Some(*ino)
            }
            _ => None,
        };
        let before = ino.map(|ino| InodeRecord::get(&tx, ino)).transpose()?;
        let size = match ino {
            Some(ino) => fs::inode::get(&tx, ino)?.map_or(0, |i| i.size()),
            None => 0,
        };
        let (verdict, effects) = match delegation {
            Some(hold) => fs::apply::apply_acknowledged(&mut tx, index, cmd, *hold)?,
            None => fs::apply::apply(&mut tx, index, cmd)?,
        };
        if let Some(log_id) = ends {
            tx.save(meta::LAST_APPLIED, &log_id, "last applied")?;
        }
        if matches!(cmd.op, Op::SetCompactionIndex { .. }) {
            let floor = fs::superblock::compaction_index(&tx)?;
            self.store.compaction_index.store(floor, Ordering::SeqCst);
        }
        let first = |op: &DataOp| match op {
            DataOp::Write { .. } | DataOp::Spill { .. } | DataOp::Zero { .. } => true,
            DataOp::Truncate { size: to, .. } => *to > size,
            DataOp::Remove { .. } | DataOp::Reserve { .. } => false,
        };
        let deferred = match before {
            Some(before) if effects.data.iter().any(first) => {
                let record = InodeRecord::get(&tx, before.ino)?;
                before.put(&mut tx)?;
                Some(DeferredInode {
                    record,
                    old_size: size,
                })
            }
            _ => None,
        };
        if deferred.is_none() {
            self.store.visible_index.store(index, Ordering::SeqCst);
        }
        Ok((verdict, effects, deferred))
    }

    /// Step 3.  While the disk refuses, the entry is unfinished, and whoever
    /// wants the state between two entries is told so.
    async fn apply_data<'s>(
        &mut self,
        mut cursor: MutexGuard<'s, ApplyCursor>,
        store: &'s Store,
        ops: &[DataOp],
        old_size: u64,
        payload: &Payload,
    ) -> MutexGuard<'s, ApplyCursor> {
        let index = cursor.position.next_index();
        let bytes = self.payload_bytes(index, ops, payload);
        let is_replay = Some(index) <= self.tail;
        for op in ops {
            // Before the first attempt, which may get half-way.
            let edges = blocking(self.slow, || store.edges(op, bytes.len() as u64, is_replay));
            while let Err((ino, e)) = self.data_op(op, old_size, &bytes, edges) {
                self.report_stall(index, ino, e);
                cursor.unfinished = true;
                drop(cursor);
                sleep(RETRY).await;
                cursor = store.cursor.lock().await;
            }
        }
        if cursor.unfinished {
            cursor.unfinished = false;
            store.set_alarm(None);
            // Who has read half of it can look again.
            store.damage.repaired.notify_waiters();
            log_info!("apply resumed at entry {index}");
        }
        cursor
    }

    fn payload_bytes(&self, index: u64, ops: &[DataOp], payload: &Payload) -> Bytes {
        if !ops.iter().any(|op| matches!(op, DataOp::Write { .. })) {
            return Bytes::new();
        }
        let heavy = self.slow || payload.len as usize > HEAVY;
        match blocking(heavy, || payload.bytes()) {
            Ok(bytes) => bytes,
            Err(e) => self.lost_payload(index, e),
        }
    }

    /// The entry is committed, and this node has lost its bytes.
    fn lost_payload(&self, index: u64, e: io::Error) -> ! {
        self.store.quarantine_wal();
        fatal!(e, "apply {index}")
    }

    fn data_op(
        &mut self,
        op: &DataOp,
        old_size: u64,
        bytes: &Bytes,
        edges: Option<Edges>,
    ) -> Result<(), (InodeNo, io::Error)> {
        let store = &self.store;
        let began = Instant::now();
        // To free, take or copy many blocks takes a while.
        let is_long = matches!(
            op,
            DataOp::Zero { .. } | DataOp::Reserve { .. } | DataOp::Truncate { .. }
        ) || store.log.indirect().is_marked(op.ino());
        let heavy = self.slow || is_long || bytes.len() > HEAVY || store.is_syncing();
        let result = blocking(heavy, || {
            match store.data.apply(op, old_size, bytes)? {
                0 => {}
                found => store.trigger.count_indirect(found),
            }
            match edges {
                Some(edges) => store.update_checksums(op, edges, bytes),
                None => Ok(()),
            }
        });
        self.slow = began.elapsed() > SLOW;
        result.map_err(|e| (op.ino(), e))
    }

    /// The cluster has agreed on the operation, and this node's disk cannot
    /// follow.  It falls behind until the disk can; it never answers this.
    fn report_stall(&self, index: u64, ino: InodeNo, e: io::Error) {
        block_in_place(|| self.store.data.truncate_dead());
        if self.store.alarm().is_none() {
            log_warn!(e, "apply stopped at entry {index}, inode {ino}");
        }
        let e = reason(&e);
        let alarm = format!("apply stopped at entry {index}, inode {ino}: {e}");
        self.store.set_alarm(Some(alarm));
    }
}

/// Runs what may block, when it may block for long, without the runtime's
/// thread.
fn blocking<T>(heavy: bool, f: impl FnOnce() -> T) -> T {
    if heavy {
        block_in_place(f)
    } else {
        f()
    }
}

/// What an inode is when its bytes are there, and the size that it has until then.
struct DeferredInode {
    record: InodeRecord,
    old_size: u64,
}

/// The record of an inode as it is stored, or that there is none.
struct InodeRecord {
    ino: InodeNo,
    value: Option<Vec<u8>>,
}

impl InodeRecord {
    fn get(tx: &WriteView<'_>, ino: InodeNo) -> Result<InodeRecord, MetaError> {
        let value = tx.get(&inode_key(ino))?.map(<[u8]>::to_vec);
        Ok(InodeRecord { ino, value })
    }

    /// The bytes are there.
    fn publish(self, store: &Store, index: u64) {
        let ino = self.ino;
        let mut tx = store.meta.write();
        store.visible_index.store(index, Ordering::SeqCst);
        if let Err(e) = self.put(&mut tx) {
            fatal!(e, "apply to inode {ino}");
        }
    }

    fn put(self, tx: &mut WriteView<'_>) -> Result<(), MetaError> {
        match self.value {
            Some(value) => tx.put(&inode_key(self.ino), value),
            None => tx.delete(&inode_key(self.ino))?,
        }
        Ok(())
    }
}

/// Stands where openraft expects the bytes of a snapshot: to it a checkpoint
/// is one, so that the log may be purged.  It is never sent: see ../resync.rs.
#[derive(Clone, Debug)]
pub struct CheckpointMark;

type CheckpointSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, CheckpointMark>;
type CheckpointMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

fn snapshot(position: Position) -> CheckpointSnapshot {
    Snapshot {
        meta: SnapshotMeta {
            last_log_id: position.last_applied,
            last_membership: position.membership,
        },
        snapshot: CheckpointMark,
    }
}

/// The checkpoint as it was when openraft asked.  One that is published later
/// may cover entries of which openraft does not know yet that they are
/// applied.
pub struct SnapshotBuilder(Position);

impl RaftSnapshotBuilder<TypeConfig> for SnapshotBuilder {
    type SnapshotData = CheckpointMark;

    async fn build_snapshot(&mut self) -> io::Result<CheckpointSnapshot> {
        Ok(snapshot(self.0.clone()))
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = CheckpointMark;
    type SnapshotBuilder = SnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.store.cursor.lock().await.position.clone();
        let position = match self.reported.last_applied > applied.last_applied {
            true => self.reported.clone(),
            false => applied,
        };
        Ok((position.last_applied, position.membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            if Some(entry.log_id.index) <= self.recovered_commit || self.store.is_resyncing() {
                self.reported.follow(entry);
                continue;
            }
            let mut applier = self.applier.lock().await;
            applier.replay().await?;
            applier.apply_next(entry).await?;
            drop(applier);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> SnapshotBuilder {
        SnapshotBuilder(self.store.checkpointed())
    }

    async fn install_snapshot(&mut self, _: &CheckpointMeta, _: CheckpointMark) -> io::Result<()> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "install snapshot: not supported: resync transfers snapshots",
        ))
    }

    /// As of where the log begins: who has that, or more, goes on with the log.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<CheckpointSnapshot>> {
        let mut position = self.store.checkpointed();
        position.last_applied = self.store.log.purged().or(position.last_applied);
        Ok(position.last_applied.is_some().then(|| snapshot(position)))
    }
}
