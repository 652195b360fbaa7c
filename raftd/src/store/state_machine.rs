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

//! openraft's state machine: applies committed entries to the metadata, and queues their file I/O.
//!
//! fs/apply.rs decides every result, from the log alone.  Each entry takes these steps:
//!
//! 1. Wait until the entry is durable in the local log.  The peers may have committed it earlier,
//!    but a checkpoint must never contain an entry that the log lacks.  If the disk is low on space,
//!    also wait for a checkpoint (account.rs).
//! 2. Under the exclusive lock, change the metadata and the applied index, and queue the changes
//!    of the backing files (queue.rs).  A reader that sees a new size therefore also sees the job.
//! 3. Notify the rest of raftd, then openraft.
//!
//! A batch or group (fs/batch.rs) takes step 2 once for each of its operations.
//!
//! After a start, the entries that the log knows to be committed are replayed first.  openraft is
//! told that they are applied as soon as it has read them, because it would not start before that.
//! On a full disk replay may stall for days, and the peers need this node's vote.

use super::account::Need;
use super::history::Written;
use super::position::Position;
use super::queue::Job;
use super::types::{Entry, EntryPayload, LogId, StoredMembership, TypeConfig};
use super::{Store, checkpoint, file_io, replay_zeros};
use crate::env::clock::Instant;
use crate::env::task::block_in_place;
use crate::env::tuning::orders_allocation;
use crate::fs::batch::Step;
use crate::fs::op::{Command, Op, Origin};
use crate::fs::payload::Payload;
use crate::fs::{self, Change, DataOp, Verdict, capacity, superblock};
use crate::meta::{self, MetaError, View};
use crate::metrics::APPLY;
use crate::util::invalid;
use common::fatal;
use common::fs::{BLOCK, FallocateMode, InodeNo, NodeId, Time};
use futures_util::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftLogStorage, RaftStateMachine, Snapshot, SnapshotMeta};
use openraft::{OptionalSend, RaftLogReader, RaftSnapshotBuilder};
use std::future::Future;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use tokio::sync::watch;

/// Approximate size of an entry in the log, without its payload.
const ENTRY_COST: u64 = 128;
/// The copies for snapshots that one operation makes.  Its proposer has any more made in advance.
const STEP_COPIES: u64 = 8;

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
    pub payload_len: u32,
    pub unlocked_writebacks: Vec<UnlockedWriteback>,
}

/// The writeback of a mapping by a node that has no write lock on the file.
#[derive(Clone, Copy, Debug)]
pub struct UnlockedWriteback {
    pub ino: InodeNo,
    /// The data version that it has produced.
    pub version: u64,
    pub node: NodeId,
    pub origin: Origin,
}

impl UnlockedWriteback {
    /// Examines `cmd`, which has just been applied with these `changes`.  That cannot wait for the
    /// end of the entry, whose next operation may be the unlock.  Unreadable records give None.
    fn of(store: &Store, cmd: &Command, changes: &[Change]) -> Option<UnlockedWriteback> {
        let origin = cmd.op.mask().and(cmd.origin)?;
        let (ino, version) = changes.iter().find_map(|change| match change {
            Change::Inode { ino, data, version } => data.as_ref().and(Some((*ino, *version))),
            _ => None,
        })?;
        let v = store.meta.read();
        let is_locked = fs::lock::protects_mapping(&v, ino, origin.session).ok()?;
        let node = fs::session::session(&v, origin.session).ok()??.node;
        (!is_locked).then_some(UnlockedWriteback {
            ino,
            version,
            node,
            origin,
        })
    }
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
    /// Starts from the last checkpoint; `sink` receives the outcome of each applied entry.  To be
    /// called within the runtime, in which it lets the workers for file I/O start.
    pub fn new(store: Arc<Store>, sink: Sink) -> StateMachine {
        file_io::start(&store);
        note_usage(&store);
        let recovered = store.log.recovered();
        let recovered_commit = recovered.committed.map(|id| id.index);
        let applier = Applier {
            flushed: store.log.flushed(),
            store: store.clone(),
            replay: recovered_commit,
            sink,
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
            if is_resyncing {
                Ok(())
            } else {
                applier.lock().await.replay().await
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
    sink: Sink,
}

impl Applier {
    /// Applies the entries between the checkpoint and the commit index found at startup, once.
    async fn replay(&mut self) -> io::Result<()> {
        let Some(upto) = self.replay else {
            return Ok(());
        };
        let from = self.store.cursor.lock().await.next_index();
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
        let index = entry.log_id.index;
        self.wait_flushed(index).await?;
        let store = &self.store;
        let overlay = store.meta.overlay_bytes();
        store
            .queues
            .wait_for_room(overlay, store.is_inherited(index))
            .await;
        let steps = match &entry.payload {
            EntryPayload::Normal(cmd) => cmd.clone().steps(),
            _ => Ok(Vec::new()),
        };
        let steps = steps.unwrap_or_else(|e| file_io::lost_payload(store, index, e));
        let running = checkpoint::make_space(store, need(store, &steps)).await;
        let began = Instant::now();
        let applied = self.apply_entry(entry, &steps).await?;
        drop(running);
        APPLY.record(began.elapsed());
        if self.awaits_jobs(index) {
            store.queues.drain().await;
        }
        store.digests.record(index, store.meta.read().digest());
        (self.sink)(applied);
        Ok(())
    }

    /// Whether apply must wait for all queued file changes after entry `index`.  After a start or a
    /// resync the files may hold later data, and must agree with their checksums at each entry
    /// where that can end.  On FFS a replayed job also reads the extent map as of its entry.
    fn awaits_jobs(&self, index: u64) -> bool {
        if self.store.is_inherited(index) {
            Some(index) >= self.replay || !orders_allocation() || index == self.store.resync_upto()
        } else {
            index == self.store.resync_upto()
        }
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
    async fn apply_entry(&self, entry: Entry, steps: &[Step]) -> io::Result<Applied> {
        let store = &self.store;
        let mut cursor = store.cursor.lock().await;
        let index = entry.log_id.index;
        if index != cursor.next_index() {
            let text = format!("apply: entry {index} after {:?}", cursor.index());
            return Err(invalid(text));
        }
        store.log.begin_apply(entry.log_id)?;
        store.data.set_replaying(store.is_inherited(index));
        let mut applied = Applied {
            index,
            ..Applied::default()
        };
        let mut bytes = ENTRY_COST;
        let mut is_purge = false;
        match entry.payload {
            EntryPayload::Blank => self.save_position(entry.log_id, None),
            EntryPayload::Membership(membership) => {
                cursor.membership = StoredMembership::new(Some(entry.log_id), membership);
                self.save_position(entry.log_id, Some(&cursor.membership));
            }
            EntryPayload::Normal(cmd) => {
                applied.payload_len = cmd.payload.len;
                bytes += u64::from(cmd.payload.len);
                is_purge = matches!(cmd.op, Op::PurgeSnapshot);
                applied.time = cmd.time;
                applied.origin = cmd.origin;
                applied.is_self_contained = cmd.op.is_self_contained();
                self.apply_command(entry.log_id, steps, &mut applied);
            }
        }
        cursor.last_applied = Some(entry.log_id);
        store
            .log
            .indirect()
            .raise_applied(store.queues.end_entry(index));
        note_usage(store);
        store.account().count_entry(bytes);
        if store.account().take_checkpoint_request(index) {
            store.trigger_checkpoint();
        }
        drop(cursor);
        let overlay = store.meta.overlay_bytes();
        store.trigger.count(bytes, overlay);
        if is_purge {
            store.trigger.count_snapshot_purge(overlay);
        }
        Ok(applied)
    }

    /// Applies each operation of a command, and collects the results in `applied`.
    fn apply_command(&self, log_id: LogId, steps: &[Step], applied: &mut Applied) {
        let index = log_id.index;
        if steps.is_empty() {
            self.save_position(log_id, None);
        }
        for (i, step) in steps.iter().enumerate() {
            let ends = (i + 1 == steps.len()).then_some(log_id);
            let apply = || self.apply_metadata((index, i), step, ends);
            // After an error the overlay may hold half an entry, which only a restart discards.
            let (verdict, changes) = blocking(step.0.op.is_long(), apply)
                .unwrap_or_else(|e| self.store.exit_on_error(e, &format!("apply {index}")));
            if let (Op::StartSession { node, nonce, .. }, Verdict::Done(Ok(_))) =
                (&step.0.op, &verdict)
            {
                applied.opened = Some((*node, *nonce));
            }
            let writeback = UnlockedWriteback::of(&self.store, &step.0, &changes);
            applied.unlocked_writebacks.extend(writeback);
            applied.verdicts.push(verdict);
            applied.changes.extend(changes);
        }
    }

    /// Records the log ID, and the membership if given, of an entry that has no operation.
    fn save_position(&self, log_id: LogId, membership: Option<&StoredMembership>) {
        let mut tx = self.store.meta.write();
        let kept = membership.map_or(Ok(()), |m| tx.save(meta::MEMBERSHIP, m, "membership"));
        if let Err(e) = kept.and_then(|()| tx.save(meta::LAST_APPLIED, &log_id, "last applied")) {
            fatal!(e, "apply {}", log_id.index);
        }
    }

    /// Applies one operation to the metadata, and queues its file I/O (none on a witness).  `at` is
    /// the entry's index and the operation's number; `ends` is the log ID if that is the last one.
    fn apply_metadata(
        &self,
        at @ (index, _): (u64, usize),
        step: &Step,
        ends: Option<LogId>,
    ) -> Result<(Verdict, Vec<Change>), MetaError> {
        let store = &self.store;
        let mut tx = store.meta.write();
        let (cmd, _) = step;
        let blocks = |v: &View<'_>| superblock::load(v).map(|sup| sup.data_blocks());
        let written = cmd.op.edit().written_file();
        let before = written.map(|_| blocks(&tx)).transpose()?;
        let may_have_garbage = store.is_inherited(index) && !orders_allocation();
        let holes = may_have_garbage.then(|| replay_zeros::holes_beside(&tx, cmd));
        let holes = holes.transpose()?;
        let (verdict, mut effects, old_size) = fs::apply::apply_step(&mut tx, index, step)?;
        if let Some((ino, op)) = written.zip(effects.data.last()) {
            store.log.indirect().note_file(ino, op.ino());
        }
        if let Some(history) = store.history.get()
            && let Some((ino, version, written)) = Written::by(cmd, &effects.changes, old_size)
        {
            history.add(ino, version, &written);
        }
        if let Some(log_id) = ends {
            tx.save(meta::LAST_APPLIED, &log_id, "last applied")?;
        }
        if matches!(cmd.op, Op::SetCompactionIndex { .. }) {
            let compacted = fs::superblock::compaction_index(&tx)?;
            store.compaction_index.store(compacted, Ordering::SeqCst);
        }
        store.visible_index.store(index, Ordering::SeqCst);
        if effects.data.is_empty() || store.is_witness() {
            return Ok((verdict, effects.changes));
        }
        let fills = |op: &DataOp| match op {
            DataOp::Write { .. } | DataOp::Spill { .. } | DataOp::Zero { .. } => true,
            DataOp::Truncate { size, .. } => *size > old_size,
            DataOp::Remove { .. } | DataOp::Reserve { .. } | DataOp::Copy { .. } => false,
        };
        let fills = effects.data.iter().any(fills);
        if let Some(holes) = holes.filter(|_| fills) {
            replay_zeros::insert(&mut effects.data, holes, old_size, cmd.payload.len.into());
        }
        // Preallocation alone does not make the file grow.
        let old_size = match effects.data[..] {
            [DataOp::Reserve { .. }] => u64::MAX,
            _ => old_size,
        };
        let new_blocks = blocks(&tx)?.saturating_sub(before.unwrap_or(u64::MAX));
        self.queue(at, effects.data, old_size, &cmd.payload, new_blocks * BLOCK);
        Ok((verdict, effects.changes))
    }

    /// Queues the file I/O of one operation, which has increased the used space by `new_bytes`.
    fn queue(
        &self,
        (index, step): (u64, usize),
        ops: Vec<DataOp>,
        old_size: u64,
        payload: &Payload,
        mut new_bytes: u64,
    ) {
        let mut is_truncated = false;
        for op in ops {
            is_truncated |= matches!(op, DataOp::Truncate { .. });
            let (payload, allocates) = match op {
                DataOp::Copy { len, .. } => (Payload::none(), len),
                DataOp::Write { .. } => (payload.clone(), new_bytes),
                // The truncation has freed blocks that are still counted as used.
                DataOp::Reserve { len, .. } if is_truncated => (Payload::none(), len),
                DataOp::Reserve { .. } => (Payload::none(), new_bytes),
                _ => (Payload::none(), 0),
            };
            new_bytes = new_bytes.saturating_sub(allocates);
            let job = Job {
                index,
                step,
                op,
                old_size,
                payload,
                allocates,
                edges: None,
            };
            let is_inherited = |index| self.store.is_inherited(index);
            self.store.queues.push(job, is_inherited);
        }
    }
}

/// Tells the account how far the file system may grow: to the larger of its capacity and this node's
/// report, which can become the capacity at any time.  A resync applies nothing meanwhile.
fn note_usage(store: &Store) {
    let applies_data = !store.is_witness() && !store.is_resyncing();
    let view = store.meta.read();
    if let Some(totals) = superblock::load(&view).ok().filter(|_| applies_data) {
        let own = capacity::reported(&view, store.identity.node).unwrap_or(None);
        let bytes = own.into_iter().chain(totals.capacity).map(|it| it.bytes);
        let used = totals.disk_blocks().saturating_mul(BLOCK);
        store.account().set_usage(used, bytes.max().unwrap_or(0));
    }
}

/// The most that these operations allocate.  Each file and each copy can have a checksum file.
fn need(store: &Store, steps: &[Step]) -> Need {
    let mut need = Need::default();
    for (cmd, _) in steps {
        let bytes = match (&cmd.op, cmd.op.edit()) {
            (Op::CopyExtents { .. }, _) => 0,
            (Op::Fallocate { what, .. }, _) if what.how != FallocateMode::Punch => what.len,
            (Op::Setattr { set, .. }, _) if set.size.is_none() => continue,
            (_, edit) if edit.written_file().is_some() => u64::from(cmd.payload.len) + 2 * BLOCK,
            _ => continue,
        };
        need.bytes = need.bytes.saturating_add(bytes);
        need.files += 2;
    }
    let has_snapshots =
        || superblock::load(&store.meta.read()).is_ok_and(|sup| sup.snapshots.newest.is_some());
    if need.files > 0 && has_snapshots() {
        need.files *= 1 + STEP_COPIES;
    }
    need
}

/// Runs `f`.  If it `may_block`, the runtime first moves its other tasks off this thread.
fn blocking<T>(may_block: bool, f: impl FnOnce() -> T) -> T {
    if may_block { block_in_place(f) } else { f() }
}

/// Placeholder for the data of a snapshot.  openraft treats a checkpoint as a snapshot, which
/// allows it to purge the log, but never sends one: repair/resync.rs transfers the state.
#[derive(Clone, Debug)]
pub struct CheckpointMark;

type CheckpointSnapshot = openraft::type_config::alias::SnapshotOf<TypeConfig, CheckpointMark>;
type CheckpointMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// Presents the checkpoint at `position` to openraft as a snapshot, which has no data.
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

    /// Also counts entries that were reported to openraft as applied before replay reached them.
    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        let applied = self.store.cursor.lock().await.clone();
        let position = if self.reported.last_applied > applied.last_applied {
            self.reported.clone()
        } else {
            applied
        };
        Ok((position.last_applied, position.membership))
    }

    /// Applies committed entries in order.  Those that the replay at startup covers, and all during
    /// a resync, are only reported as applied, so that openraft does not wait for them.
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
