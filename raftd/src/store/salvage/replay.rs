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

//! Applies the entries that a salvage keeps, and lists those that it cannot apply.

use super::database::Database;
use super::{Salvage, next, snapshots};
use crate::fs::fsck::Subject;
use crate::fs::op::Op;
use crate::fs::payload::Payload;
use crate::fs::{DataOp, Effects, apply, batch, footprint, inode};
use crate::meta::{Meta, MetaResult};
use crate::store::log_store::remains::DamagedLog;
use crate::store::types::{EntryPayload, LogId};
use common::edit::{Edit, Name};
use common::fs::BLOCK;
use common::snapshot::SnapshotKind;
use std::io;
use std::ops::Range;

/// One operation of a log entry, after it was applied to the metadata.
pub struct Step<'a> {
    pub index: u64,
    /// Its position within the entry.
    pub number: usize,
    pub op: &'a Op,
    pub effects: &'a Effects,
    pub payload: &'a Payload,
    /// The previous size of the file that it writes or resizes; u64::MAX if it makes none grow.
    old_size: u64,
}

/// Applies an entry to the metadata, and calls `each` after each of its operations.
fn apply(
    meta: &Meta,
    log: &DamagedLog,
    index: u64,
    mut each: impl FnMut(&Step<'_>) -> MetaResult<()>,
) -> MetaResult<LogId> {
    let entry = log.entry(index)?;
    let EntryPayload::Normal(cmd) = entry.payload else {
        return Ok(entry.log_id);
    };
    for (number, step) in cmd.steps()?.into_iter().enumerate() {
        let (_, effects, old_size) = apply::apply_step(&mut meta.write(), index, &step)?;
        let (cmd, _) = step;
        each(&Step {
            index,
            number,
            op: &cmd.op,
            effects: &effects,
            payload: &cmd.payload,
            old_size,
        })?;
    }
    Ok(entry.log_id)
}

/// The last entry that can be applied to `database`, which `meta` contains.  An entry that fails is
/// half applied, so this first pass discards its changes.
pub fn last_applicable_entry(
    mut meta: Meta,
    log: &DamagedLog,
    database: &Database,
) -> Option<LogId> {
    meta.set_lost(database.lost().clone());
    let indexes = next(database.position)..next(database.last_replayable);
    let applied = indexes.map_while(|index| apply(&meta, log, index, |_| Ok(())).ok());
    applied.last().or(database.position)
}

impl Salvage<'_> {
    /// Applies these entries to the salvaged metadata and, unless in a dry run, the backing files.
    /// Calls `each` after every operation.
    pub(super) fn replay(
        &mut self,
        indexes: Range<u64>,
        mut each: impl FnMut(&Step<'_>) -> MetaResult<()>,
    ) -> MetaResult<()> {
        let meta = self.meta;
        let log = self.log;
        for index in indexes {
            log.indirect.set_applied(index.saturating_sub(1));
            apply(meta, log, index, |step| {
                for op in &step.effects.data {
                    self.change(op, step)?;
                }
                each(step)
            })?;
        }
        log.indirect.set_applied(u64::MAX);
        Ok(())
    }

    /// Redoes `op` on a backing file, and drops the checksums of the changed
    /// blocks, which are recomputed later.  A dry run only notes created and removed files.
    fn change(&mut self, op: &DataOp, step: &Step<'_>) -> io::Result<()> {
        let ino = op.ino();
        let size = step.old_size;
        let bytes = &step.payload.bytes()?;
        match op {
            DataOp::Remove { .. } => {
                self.dead.insert(ino);
                return Ok(());
            }
            DataOp::Copy {
                from, offset, len, ..
            } => {
                self.spilled.insert(ino);
                if self.may_write {
                    let is_ahead = step.index <= self.resynced || self.may_lack_copies;
                    let source = (!is_ahead).then_some((*from, *offset));
                    self.checksums.copy(ino, source, *len)?;
                }
                return Ok(());
            }
            DataOp::Spill { .. } => {
                self.spilled.insert(ino);
            }
            _ => {}
        }
        // A file that was lost must not come back with holes in place of its data.
        if !self.may_write || !self.spilled.contains(&ino) && !self.data.exists(ino) {
            return Ok(());
        }
        match op {
            // Do not truncate: the rest of the file is from later entries, which may be lost.
            DataOp::Spill { contents, .. } if !self.is_complete => {
                self.data.write(ino, 0, contents)?
            }
            _ => {
                let merged = self.data.merge(op, bytes)?;
                self.data
                    .apply(op, size, merged.as_deref().unwrap_or(bytes))?;
            }
        }
        let Some(changed) = op.changed_range(bytes.len() as u64) else {
            return Ok(());
        };
        if changed.end == u64::MAX {
            // An extension also changes the block at the old end of the file.
            let first = changed.start.min(size) / BLOCK;
            return self.checksums.truncate_checksums(ino, first * BLOCK);
        }
        if let Some(mask) = op.mask() {
            // A block without selected bytes keeps its checksum, which may reveal damage.
            let block_of = |at: usize| (changed.start + at as u64) / BLOCK;
            let mut cleared = 0;
            for run in mask.runs() {
                let first = block_of(run.start).max(cleared);
                cleared = block_of(run.end - 1) + 1;
                self.checksums.clear_checksums(ino, first, cleared)?;
            }
            return Ok(());
        }
        let first = changed.start / BLOCK;
        let end = changed.end.div_ceil(BLOCK);
        self.checksums.clear_checksums(ino, first, end)
    }

    /// Adds to the report what the readable entries from index `from` on would have changed.
    pub(super) fn note_lost_entries(&mut self, from: u64) {
        let entries = self.log.from(from);
        let commands = entries.filter_map(|entry| match &entry.payload {
            EntryPayload::Normal(cmd) => Some(&cmd.op),
            _ => None,
        });
        let meta = self.meta.read();
        let name = |(dir, name): Name, text| (Subject::Name(dir, name.to_vec()), text);
        let changed = |ino| {
            let found = inode::get(&meta, ino).ok().flatten();
            found.map(|_| (Subject::Inode(ino), "later changes may be lost"))
        };
        for op in commands.flat_map(batch::ops) {
            self.notes.extend(match &op {
                Op::TakeSnapshot { name, kind, .. } if *kind != SnapshotKind::Temporary => {
                    Some((snapshots::subject(name), "creation lost"))
                }
                Op::SetQuota { ino, .. } | Op::DropQuota { ino } => changed(*ino),
                _ => None,
            });
            for edit in footprint::edits(&meta, &op).into_iter().flatten() {
                let note = match edit {
                    Edit::Create(at) | Edit::Link(_, at) => Some(name(at, "creation lost")),
                    Edit::Unlink(at) | Edit::Rmdir(at) => Some(name(at, "removal lost")),
                    Edit::Rename(from, to, _) => {
                        self.notes.insert(name(from, "rename from here lost"));
                        Some(name(to, "rename to here lost"))
                    }
                    Edit::Inode(ino, _) => changed(ino),
                    Edit::Nothing | Edit::CreateUnnamed(_) => None,
                };
                self.notes.extend(note);
            }
        }
    }
}
