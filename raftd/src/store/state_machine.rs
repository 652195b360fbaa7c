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

//! openraft's state machine: applies committed entries to the metadata and the backing files.
//!
//! fs/apply.rs decides every result, from the log alone.  A local disk error is never a result: the
//! operation is retried until it succeeds.  Each entry takes these steps:
//!
//! 1. Wait until the entry is durable in the local log.  The peers may have committed it earlier,
//!    but a checkpoint must never contain an entry that the log lacks.
//! 2. Change the metadata and the applied index, under the exclusive lock.  No file data is read
//!    or written under that lock.
//! 3. Change the backing files.  A write, spill, zeroing or extension must be in the file before a
//!    reader sees the new size and version, so step 2 leaves the old inode record in place and
//!    this step publishes the new one.  Of a write's other records, readers use only the block
//!    bitmaps, to find holes, where newer ones are harmless; checkpoints wait for the whole entry.
//!    A shrinking truncation or a removal is visible first, since data beyond the size is not read.
//!    So is a copy for a snapshot: a reader that finds no file for it repeats between two entries.
//!    A read by dfsctl during an overwrite is also repeated between two entries, because dfsctl
//!    detects torn reads by the version.
//! 4. Notify the rest of raftd, then openraft.
//!
//! A batch or group (fs/batch.rs) takes steps 2 and 3 once for each of its operations.
//!
//! After a start, the entries that the log knows to be committed are replayed first.  openraft is
//! told that they are applied as soon as it has read them, because it would not start before that.
//! On a full disk replay may stall for days, and the peers need this node's vote.

use super::checksum::Edges;
use super::position::{ApplyCursor, Position};
use super::replay_checksums::ReplayChecksums;
use super::types::{Entry, EntryPayload, LogId, StoredMembership, TypeConfig};
use super::{replay_zeros, Store};
use crate::env::clock::{sleep, Instant};
use crate::env::task::block_in_place;
use crate::env::tuning::orders_allocation;
use crate::fs::batch::Step;
use crate::fs::inode::inode_key;
use crate::fs::op::{Command, Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::{self, Change, DataOp, Effects, Verdict};
use crate::meta::{self, MetaError, WriteView};
use crate::metrics::APPLY;
use crate::util::invalid;
use bytes::Bytes;
use common::ctl::member::APPLY_STOPPED;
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

/// Larger payloads are written in `block_in_place`.  That costs microseconds, which is less than a
/// delayed heartbeat.
const BLOCKING_LEN: usize = 64 << 10;
/// After a file operation that took longer than this, the next one runs in `block_in_place`.  So do
/// all while a checkpoint syncs, when any write may wait for the local file system's journal.
const SLOW: Duration = Duration::from_millis(2);
/// A transaction with more steps is applied in `block_in_place`.
const LONG_TRANSACTION: usize = 16;
/// Delay between attempts after a disk error.
const RETRY: Duration = Duration::from_secs(1);
/// Approximate size of an entry in the log, without its payload.
const ENTRY_COST: u64 = 128;

/// The outcome of one entry.  Delivered in log order, after its changes are readable.
#[derive(Debug, Default)]
pub struct Applied {
    pub index: u64,
    /// The node and nonce of the session that the entry opened, if any.
    pub opened: Option<(NodeId, u64)>,
    pub origin: Option<Origin>,
    /// The leader's clock when it accepted the proposal.
    pub time: Time,
    /// One for each operation of the entry; their sequence numbers are consecutive.
    pub verdicts: Vec<Verdict>,
    pub changes: Vec<Change>,
    /// See `Op::is_self_contained`.
    pub is_self_contained: bool,
}

/// Receives the outcome of each entry.  It must never block.
pub type Sink = Box<dyn Fn(Applied) + Send + Sync>;

pub struct StateMachine {
    store: Arc<Store>,
    applier: Arc<tokio::sync::Mutex<Applier>>,
    /// The commit index found at startup.  Entries up to it only advance `reported`, the position
    /// that openraft is told; `Applier::replay` applies them.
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
            replay_checksums: ReplayChecksums::default(),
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

    /// Returns a future that applies the entries known to be committed at startup.  If nobody runs
    /// it, they are applied before the first new entry.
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

/// Applies entries one at a time, whether they come from replay or from openraft.
struct Applier {
    store: Arc<Store>,
    /// The highest index that is durable in the local log.
    flushed: watch::Receiver<u64>,
    /// The last entry to replay before any other is applied.  None once replay is complete.
    replay: Option<u64>,
    /// The last index of the log at startup.
    tail: Option<u64>,
    replay_checksums: ReplayChecksums,
    sink: Sink,
    slow: bool,
    /// This node holds a delegation, so entries are applied in `block_in_place`.  Otherwise a
    /// stalled disk would block the runtime's heartbeats, and the leader would revoke it.
    has_delegation: bool,
}

impl Applier {
    /// Applies the entries between the checkpoint and the commit index found at startup, once.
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

    /// Applies an entry once it is durable locally, and passes its outcome to the sink.
    async fn apply_next(&mut self, entry: Entry) -> io::Result<()> {
        self.wait_flushed(entry.log_id.index).await?;
        let began = Instant::now();
        let applied = match self.has_delegation {
            true => block_in_place(|| Handle::current().block_on(self.apply_entry(entry)))?,
            false => self.apply_entry(entry).await?,
        };
        APPLY.record(began.elapsed());
        let delegates =
            |change: &Change| matches!(change, Change::Delegated(_) | Change::DelegationEnded(_));
        if applied.changes.iter().any(delegates) {
            let delegations =
                fs::delegation::with_nodes(&self.store.meta.read()).unwrap_or_default();
            let me = self.store.identity().node;
            self.has_delegation = delegations.iter().any(|(node, _)| *node == me);
        }
        (self.sink)(applied);
        Ok(())
    }

    async fn wait_flushed(&mut self, index: u64) -> io::Result<()> {
        if *self.flushed.borrow() >= index {
            return Ok(());
        }
        let flushed = self.flushed.wait_for(|upto| *upto >= index).await;
        flushed.map_err(|_| io::Error::other("apply: the log is closed"))?;
        Ok(())
    }

    /// Applies the next entry.  The cursor lock keeps checkpoints from seeing half of it.
    async fn apply_entry(&mut self, entry: Entry) -> io::Result<Applied> {
        let store = self.store.clone();
        let mut cursor = store.cursor.lock().await;
        let index = entry.log_id.index;
        if index != cursor.position.next_index() {
            let text = format!("apply: entry {index} after {:?}", cursor.position.index());
            return Err(invalid(text));
        }
        if cursor.unfinished {
            let text = format!("out of order: apply of entry {index}: already partly applied");
            return Err(io::Error::other(text));
        }
        store.log.begin_apply(entry.log_id)?;
        store.data.set_replaying(Some(index) <= self.tail);
        let mut applied = Applied {
            index,
            ..Applied::default()
        };
        let (mut bytes, mut is_purge) = (ENTRY_COST, false);
        match entry.payload {
            EntryPayload::Blank => self.save_position(entry.log_id, None),
            EntryPayload::Membership(membership) => {
                cursor.position.membership = StoredMembership::new(Some(entry.log_id), membership);
                self.save_position(entry.log_id, Some(&cursor.position.membership));
            }
            EntryPayload::Normal(cmd) => {
                bytes += u64::from(cmd.payload.len);
                is_purge = matches!(cmd.op, Op::PurgeSnapshot);
                cursor = self
                    .apply_command(cursor, &store, entry.log_id, cmd, &mut applied)
                    .await;
            }
        }
        cursor.position.last_applied = Some(entry.log_id);
        store.log.indirect().set_applied(index);
        store.digests.record(index, store.meta.read().digest());
        drop(cursor);
        let overlay = store.meta.overlay_bytes();
        store.trigger.count(bytes, overlay);
        if is_purge {
            store.trigger.count_snapshot_purge(overlay);
        }
        Ok(applied)
    }

    /// Applies each operation of a command to the metadata, then to the backing files (none on a
    /// witness), and collects the results in `applied`.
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
        applied.is_self_contained = cmd.op.is_self_contained();
        let is_only_voter = cursor.position.membership.voter_ids().count() < 2;
        let steps = blocking(self.slow, || cmd.steps());
        let steps = steps.unwrap_or_else(|e| self.lost_payload(index, e));
        if steps.is_empty() {
            self.save_position(log_id, None);
        }
        let last = steps.len().saturating_sub(1);
        for (i, step) in steps.into_iter().enumerate() {
            let ends = (i == last).then_some(log_id);
            let (verdict, effects, deferred) =
                self.apply_metadata(index, &step, ends, is_only_voter);
            // A file can grow only if its inode record is deferred.
            let old_size = deferred.as_ref().map_or(u64::MAX, |inode| inode.old_size);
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

    /// Records the log ID, and the membership if given, of an entry that has no operation.
    fn save_position(&self, log_id: LogId, membership: Option<&StoredMembership>) {
        let mut tx = self.store.meta.write();
        let kept = membership.map_or(Ok(()), |m| tx.save(meta::MEMBERSHIP, m, "membership"));
        if let Err(e) = kept.and_then(|()| tx.save(meta::LAST_APPLIED, &log_id, "last applied")) {
            fatal!(e, "apply {}", log_id.index);
        }
    }

    /// Calls `try_apply_metadata`, and restarts or exits on an error.
    fn apply_metadata(
        &self,
        index: u64,
        step: &Step,
        ends: Option<LogId>,
        is_only_voter: bool,
    ) -> (Verdict, Effects, Option<DeferredInode>) {
        // These may touch many records: all extents of a file, or everything that a session held.
        let is_long = match &step.0.op {
            Op::Setattr { set, .. } => set.size.is_some(),
            Op::Fallocate { .. } | Op::ReleaseOrphans { .. } | Op::OpenSession { .. } => true,
            Op::Trim | Op::ReapOrphans { .. } | Op::Recount => true,
            Op::PurgeSnapshot | Op::CopyExtents { .. } | Op::FreeCopies { .. } => true,
            Op::Transaction(transaction) => transaction.steps.len() > LONG_TRANSACTION,
            _ => false,
        };
        match blocking(is_long, || self.try_apply_metadata(index, step, ends)) {
            Ok(done) => done,
            // The overlay may hold half an entry, which only a restart discards.  A resync fixes
            // local damage, but not a record that is inconsistent on all nodes.
            Err(e @ (MetaError::Damaged { .. } | MetaError::Lmdb(_)))
                if e.is_damage() && !is_only_voter =>
            {
                log_warn!(e, "apply {index}");
                self.store.restart_to_resync()
            }
            Err(e) => fatal!(e, "apply {index}"),
        }
    }

    /// Applies one operation to the metadata; `ends` is the entry's log ID if this is its last one.
    /// If file data must be written first, restores the old inode record and returns the new one
    /// for later.
    fn try_apply_metadata(
        &self,
        index: u64,
        step: &Step,
        ends: Option<LogId>,
    ) -> Result<(Verdict, Effects, Option<DeferredInode>), MetaError> {
        let store = &self.store;
        let mut tx = store.meta.write();
        let (cmd, _) = step;
        let ino = cmd.op.written_file();
        let before = ino.map(|ino| InodeRecord::get(&tx, ino)).transpose()?;
        let may_have_garbage = Some(index) <= self.tail && !orders_allocation();
        let holes = may_have_garbage.then(|| replay_zeros::holes_beside(&tx, cmd));
        let holes = holes.transpose()?;
        let (verdict, mut effects, old_size) = fs::apply::apply_step(&mut tx, index, step)?;
        if let Some(log_id) = ends {
            tx.save(meta::LAST_APPLIED, &log_id, "last applied")?;
        }
        if matches!(cmd.op, Op::SetCompactionIndex { .. }) {
            let compacted = fs::superblock::compaction_index(&tx)?;
            store.compaction_index.store(compacted, Ordering::SeqCst);
        }
        let first = |op: &DataOp| match op {
            DataOp::Write { .. } | DataOp::Spill { .. } | DataOp::Zero { .. } => true,
            DataOp::Truncate { size, .. } => *size > old_size,
            DataOp::Remove { .. } | DataOp::Reserve { .. } | DataOp::Copy { .. } => false,
        };
        let overwrites = |op: &DataOp| match op {
            DataOp::Write { offset, .. } | DataOp::Zero { offset, .. } => *offset < old_size,
            _ => false,
        };
        let deferred = match before {
            Some(before) if effects.data.iter().any(first) => {
                let record = InodeRecord::get(&tx, before.ino)?;
                if effects.data.iter().any(overwrites) {
                    store.overwriting.store(before.ino.0, Ordering::SeqCst);
                }
                before.put(&mut tx)?;
                Some(DeferredInode { record, old_size })
            }
            _ => None,
        };
        if let Some(holes) = holes.filter(|_| deferred.is_some()) {
            replay_zeros::insert(&mut effects.data, holes, old_size, cmd.payload.len.into());
        }
        if deferred.is_none() {
            store.visible_index.store(index, Ordering::SeqCst);
        }
        Ok((verdict, effects, deferred))
    }

    /// Applies `ops` to the backing files, retrying until the disk accepts them.  While it waits,
    /// the cursor is unlocked and marked unfinished, so that no checkpoint is taken.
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
            if is_replay && !orders_allocation() {
                let len = bytes.len() as u64;
                while let Err(e) = blocking(self.slow, || {
                    self.replay_checksums.prepare(store, op, len, old_size)
                }) {
                    cursor = self.stall(cursor, store, op.ino(), e).await;
                }
            }
            // Verify the blocks that `op` partly overwrites now: a failed attempt may change them.
            let edges = blocking(self.slow, || store.edges(op, bytes.len() as u64, is_replay));
            while let Err(e) = self.data_op(index, op, old_size, &bytes, edges) {
                cursor = self.stall(cursor, store, op.ino(), e).await;
            }
        }
        if cursor.unfinished {
            cursor.unfinished = false;
            store.set_alarm(None);
            // Reads that saw the partial write can retry now.
            store.damage.repaired.notify_waiters();
            log_info!("apply resumed at entry {index}");
        }
        cursor
    }

    /// Reports a failed change of a backing file, and waits before the next attempt.
    async fn stall<'s>(
        &self,
        mut cursor: MutexGuard<'s, ApplyCursor>,
        store: &'s Store,
        ino: InodeNo,
        e: io::Error,
    ) -> MutexGuard<'s, ApplyCursor> {
        self.report_stall(cursor.position.next_index(), ino, e);
        cursor.unfinished = true;
        drop(cursor);
        sleep(RETRY).await;
        store.cursor.lock().await
    }

    /// The entry's payload, which may have to be read from the log; empty if no `ops` write it.
    fn payload_bytes(&self, index: u64, ops: &[DataOp], payload: &Payload) -> Bytes {
        if !ops.iter().any(|op| matches!(op, DataOp::Write { .. })) {
            return Bytes::new();
        }
        let may_block = self.slow || payload.len as usize > BLOCKING_LEN;
        blocking(may_block, || payload.bytes()).unwrap_or_else(|e| self.lost_payload(index, e))
    }

    /// Restarts or exits, because the payload of a committed entry cannot be read from the log.
    fn lost_payload(&self, index: u64, e: io::Error) -> ! {
        self.store.quarantine_wal();
        fatal!(e, "apply {index}")
    }

    /// Applies `op` to its backing file and checksums, in `block_in_place` if it may be slow.
    fn data_op(
        &mut self,
        index: u64,
        op: &DataOp,
        old_size: u64,
        bytes: &Bytes,
        edges: Option<Edges>,
    ) -> io::Result<()> {
        let store = &self.store;
        let started = Instant::now();
        // Freeing, allocating or copying many blocks takes a while.
        let is_long = match op {
            DataOp::Zero { .. } | DataOp::Reserve { .. } | DataOp::Truncate { .. } => true,
            DataOp::Copy { .. } => true,
            _ => store.log.indirect().is_marked(op.ino()),
        };
        let is_syncing = store.syncing.load(Ordering::Relaxed);
        let may_block = self.slow || is_long || bytes.len() > BLOCKING_LEN || is_syncing;
        let result = blocking(may_block, || {
            if let DataOp::Copy {
                ino,
                from,
                offset,
                len,
            } = *op
            {
                return store.copy(index, ino, from, offset, len);
            }
            match store.data.apply(op, old_size, bytes)? {
                0 => {}
                found => store.trigger.count_indirect(found),
            }
            edges.map_or(Ok(()), |edges| store.update_checksums(op, edges, bytes))
        });
        self.slow = started.elapsed() > SLOW;
        result
    }

    /// Raises the alarm for a committed operation that failed on this node's disk, and tries to
    /// free space.  The node lags until the operation succeeds; no client sees the error.
    fn report_stall(&self, index: u64, ino: InodeNo, e: io::Error) {
        block_in_place(|| self.store.data.truncate_dead());
        // A background checkpoint then unlinks its dead files without pauses.
        self.store.trigger_checkpoint();
        let file = self.store.describe(ino);
        if self.store.alarm().is_none() {
            log_warn!(e, "apply stopped at entry {index}, {file}");
        }
        let e = reason(&e);
        let alarm = format!("{APPLY_STOPPED} {index}, {file}: {e}");
        self.store.set_alarm(Some(alarm));
    }
}

fn blocking<T>(may_block: bool, f: impl FnOnce() -> T) -> T {
    if may_block {
        block_in_place(f)
    } else {
        f()
    }
}

/// An inode's new record, held back until its data is written, and its size until then.
struct DeferredInode {
    record: InodeRecord,
    old_size: u64,
}

/// The encoded record of an inode.  `value` is None if the inode does not exist.
struct InodeRecord {
    ino: InodeNo,
    value: Option<Vec<u8>>,
}

impl InodeRecord {
    fn get(tx: &WriteView<'_>, ino: InodeNo) -> Result<InodeRecord, MetaError> {
        let value = tx.get(&inode_key(ino))?.map(<[u8]>::to_vec);
        Ok(InodeRecord { ino, value })
    }

    /// Makes the record visible, once the data of entry `index` is in the backing file.
    fn publish(self, store: &Store, index: u64) {
        let ino = self.ino;
        let mut tx = store.meta.write();
        store.visible_index.store(index, Ordering::SeqCst);
        store.overwriting.store(0, Ordering::SeqCst);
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

/// Placeholder for the data of a snapshot.  openraft treats a checkpoint as a snapshot, which
/// allows it to purge the log, but never sends one: repair/resync.rs transfers the state.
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

/// The checkpoint at the time when openraft asked for a snapshot.  A later one might cover entries
/// that openraft does not yet know to be applied.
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
        let text = "install snapshot: not supported: a resync transfers the state";
        Err(io::Error::new(io::ErrorKind::Unsupported, text))
    }

    /// Reports the snapshot at the last purged entry, so that any peer that has that entry catches
    /// up from the log.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<CheckpointSnapshot>> {
        let mut position = self.store.checkpointed();
        position.last_applied = self.store.log.purged().or(position.last_applied);
        Ok(position.last_applied.is_some().then(|| snapshot(position)))
    }
}
