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

//! Taking, pinning and dropping snapshots, and setting their schedules.

use super::{Pin, Snapshot, get, has_space, holds, list, may_drop, put, quotas, schedules};
use crate::fs::execution::Execution;
use crate::fs::superblock::Kept;
use crate::fs::{Change, OpResult, delegation, member, session};
use crate::meta::schema::{SCHEDULES, SNAPSHOT_QUOTAS, key};
use common::fs::FsError;
use common::snapshot::{
    SCHEDULES_MAX, SLOT_MAX, SNAPSHOTS_MAX, Schedule, SnapshotKind, is_valid_name,
};

/// The cluster version from which a scheduled snapshot needs its schedule.
const SCHEDULE_CHECK_SINCE: u16 = 18;
/// Most pins of one snapshot.
const PINS_MAX: usize = 256;

impl Execution<'_, '_> {
    /// Takes a snapshot, whose ID is this entry's log index; nothing is copied.  With `pin`, that
    /// client keeps it from being dropped.  Fails with `TooManyLinks` if there are too many
    /// snapshots.
    pub(in crate::fs) fn take_snapshot(
        &mut self,
        name: &str,
        kind: SnapshotKind,
        pin: Option<Pin>,
    ) -> OpResult<()> {
        if !is_valid_name(name) {
            return Err(FsError::Invalid.into());
        }
        if !self.sup.leaves_bits_for_slots() {
            return Err(FsError::TooBig.into());
        }
        // The schedule may have ended since the leader found it due.
        if let SnapshotKind::Scheduled { period } = kind {
            let has_ended = schedules(self.tx)?.iter().all(|s| s.period != period);
            if has_ended && member::cluster_version(self.tx)? >= SCHEDULE_CHECK_SINCE {
                return Err(FsError::NotFound.into());
            }
        }
        let all = list(self.tx)?;
        let present = all.iter().filter(|s| !s.is_dropped);
        if present.clone().any(|s| s.name == name) {
            return Err(FsError::Exists.into());
        }
        // An export must be possible on a full disk too.
        if kind != SnapshotKind::Temporary && !has_space(&all, &self.sup) {
            return Err(FsError::NoSpace.into());
        }
        // Separate limits keep an export and a restore possible.
        let alike = present.filter(|s| s.kind.shares_limit(kind));
        // Slots are reused as late as possible, because a mount may still know the old inodes.
        let last = self.sup.snapshots.last_slot;
        let mut slots = (last + 1..=SLOT_MAX).chain(1..=last);
        let slot = slots.find(|slot| all.iter().all(|s| s.slot != *slot));
        let slot = slot.filter(|_| alike.count() < SNAPSHOTS_MAX);
        let snapshot = Snapshot {
            id: self.index,
            name: name.into(),
            time: self.time,
            slot: slot.ok_or(FsError::TooManyLinks)?,
            kind,
            pins: Vec::from_iter(pin),
            is_dropped: false,
            purged: Vec::new(),
            kept: Kept::default(),
            unborn: delegation::unallocated(self.tx)?,
        };
        put(self.tx, &snapshot)?;
        let quotas = quotas(self.tx, None)?;
        if !quotas.is_empty() {
            let key = key(SNAPSHOT_QUOTAS, snapshot.id);
            self.tx.save(&key, &quotas, "snapshot quotas")?;
        }
        self.sup.snapshots.newest = Some(snapshot.id);
        self.sup.snapshots.last_slot = snapshot.slot;
        self.snapshot_changed(snapshot);
        Ok(())
    }

    /// Makes a snapshot unreadable.  `purge_snapshot` frees its space afterwards.
    pub(in crate::fs) fn drop_snapshot(&mut self, id: u64) -> OpResult<()> {
        let mut snapshot = get(self.tx, id)?.ok_or(FsError::NotFound)?;
        if !may_drop(self.tx, &snapshot)? || holds(self.tx, id)?.is_some() {
            return Err(FsError::Busy.into());
        }
        snapshot.is_dropped = true;
        put(self.tx, &snapshot)?;
        let newest = list(self.tx)?.into_iter().rfind(|s| !s.is_dropped);
        self.sup.snapshots.newest = newest.map(|s| s.id);
        self.snapshot_changed(snapshot);
        Ok(())
    }

    /// Sets or clears a client's pin, which keeps snapshot `id` from being dropped while the client
    /// reads it.  Also removes the pins of ended and evicted sessions.
    pub(in crate::fs) fn pin_snapshot(&mut self, id: u64, pin: Pin, is_set: bool) -> OpResult<()> {
        let mut snapshot = get(self.tx, id)?.ok_or(FsError::NotFound)?;
        let live = session::holders(self.tx)?;
        snapshot.pins.retain(|p| *p != pin && live.contains(&p.0));
        snapshot.pins.extend(is_set.then_some(pin));
        if snapshot.pins.len() > PINS_MAX {
            return Err(FsError::Busy.into());
        }
        Ok(put(self.tx, &snapshot)?)
    }

    /// Adds or replaces the snapshot schedule with this period, or removes it if `keep` is 0.
    /// Fails with `NotFound` if there is no such schedule to remove, and with `TooManyLinks` if
    /// there would be too many schedules, or they would keep too many snapshots.
    pub(in crate::fs) fn set_schedule(&mut self, schedule: Schedule) -> OpResult<()> {
        if schedule.period == 0 {
            return Err(FsError::Invalid.into());
        }
        let mut all = schedules(self.tx)?;
        let old = all.extract_if(.., |s| s.period == schedule.period).next();
        match schedule.keep {
            0 if old.is_none() => return Err(FsError::NotFound.into()),
            0 => {}
            _ => all.push(schedule),
        }
        let kept: u64 = all.iter().map(|s| u64::from(s.keep)).sum();
        if all.len() > SCHEDULES_MAX || kept > SNAPSHOTS_MAX as u64 {
            return Err(FsError::TooManyLinks.into());
        }
        all.sort_by_key(|s| s.period);
        if all.is_empty() {
            Ok(self.tx.delete(SCHEDULES)?)
        } else {
            Ok(self.tx.save(SCHEDULES, &all, "schedules")?)
        }
    }

    fn snapshot_changed(&mut self, snapshot: Snapshot) {
        self.notify(Change::Snapshot {
            id: snapshot.id,
            name: snapshot.name,
            is_dropped: snapshot.is_dropped,
        });
    }
}
