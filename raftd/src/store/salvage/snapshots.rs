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

//! Decides which snapshots a salvage keeps.  One that could show anything but its own state is
//! removed and reported.  This comes before files.rs, which accepts the backing files as they are.
//!
//! | Finding | Removed |
//! | --- | --- |
//! | a record of a file or of a snapshot is lost | all |
//! | a copy from a lost entry: some file was overwritten, and it is unknown which | all |
//! | a resync has begun to replace the backing files | all |
//! | a backing file is missing, corrupt, or has data in a hole | those that read it |
//! | a readable lost entry drops a snapshot, after which nothing protects its data | that one |

use super::database::Database;
use super::files::backing_files;
use super::install::Stage;
use super::{Salvage, last_resynced_index};
use crate::env::file::is_unreadable;
use crate::fs::extent::{Bitmap, EXTENT_BLOCKS, EXTENT_BYTES};
use crate::fs::fsck::snapshots::{self, Damage};
use crate::fs::fsck::{self, Subject};
use crate::fs::op::Op;
use crate::fs::snapshot::{self, is_copy};
use crate::fs::superblock;
use crate::meta::MetaResult;
use crate::meta::schema::SNAPSHOT;
use crate::store::types::EntryPayload;
use common::checksum::{UNKNOWN, UNVERIFIED, block_checksum};
use common::fs::{BLOCK, InodeNo};
use common::snapshot::SnapshotKind;
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::Path;

const RECORDS_LOST: &str = "removed: records are lost";
const DATA_LOST: &str = "removed: its data are overwritten, corrupt or missing";
const IN_DOUBT: &str = "kept, but may have later data if it was dropped since";

pub(super) fn subject(name: &str) -> Subject {
    Subject::Other(format!("snapshot {name}"))
}

impl Salvage<'_> {
    /// Removes the snapshots that cannot be trusted.  The entries from index `next` on are lost.
    pub(super) fn check_snapshots(
        &mut self,
        dir: &Path,
        stage: &Stage<'_>,
        database: &Database,
        next: u64,
    ) -> MetaResult<()> {
        let mut all = snapshot::list(&self.meta.read())?;
        let sup = superblock::load(&self.meta.read());
        let were_taken = sup.is_ok_and(|sup| sup.snapshots != Default::default());
        let is_cut = database.lost().intersects(&[SNAPSHOT], &[SNAPSHOT]);
        if were_taken && (is_cut || !database.is_loss_known()) {
            let unnamed = Subject::Other("snapshots that are not listed".into());
            self.notes.insert((unnamed, "lost, if there were any"));
        }
        let found = if database.is_loss_known() && !snapshots::depend_on(database.lost()) {
            if all.is_empty() {
                return Ok(());
            }
            self.remove_damaged(stage, next).map(Some)
        } else {
            Ok(None)
        };
        let removed = match found {
            Err(e) if e.is_damage() => None,
            found => found?,
        };
        if removed.is_none() {
            self.dead.extend(snapshots::remove_all(self.meta)?);
        }
        let is_certain = self.is_complete && last_resynced_index(dir) < next;
        all.retain(|it| !it.is_dropped && it.kind != SnapshotKind::Temporary);
        for snapshot in all {
            let remark = match &removed {
                None => RECORDS_LOST,
                Some(ids) if ids.contains(&snapshot.id) => DATA_LOST,
                Some(_) if is_certain => continue,
                Some(_) => IN_DOUBT,
            };
            self.notes.insert((subject(&snapshot.name), remark));
        }
        Ok(())
    }

    /// Removes the snapshots whose data may have changed, and returns their IDs.
    fn remove_damaged(&mut self, stage: &Stage<'_>, next: u64) -> MetaResult<BTreeSet<u64>> {
        self.dead.extend(snapshots::end_sessions(self.meta)?);
        let mut ids = stage.removed_snapshots()?;
        if self.resynced >= next || !self.is_complete && self.has_later_copy()? {
            ids.extend(snapshot::list(&self.meta.read())?.iter().map(|it| it.id));
        } else {
            let damage = self.find_damage()?;
            ids.extend(snapshots::affected(&self.meta.read(), &damage)?);
        }
        for entry in self.log.from(next) {
            if let EntryPayload::Normal(cmd) = &entry.payload {
                match &cmd.op {
                    Op::DropSnapshot { id } | Op::DropRestoreSource { id } => ids.extend([id]),
                    Op::DropEarly(dropped) => ids.extend(dropped),
                    _ => {}
                }
            }
        }
        // The next steps destroy the evidence, which a repeated salvage would need.
        if self.may_write {
            stage.begin(&ids)?;
        }
        self.dead.extend(snapshots::remove(self.meta, &ids)?);
        Ok(ids)
    }

    /// Whether a lost log entry has copied data for a snapshot.  It has then overwritten some file,
    /// and it is unknown which.
    fn has_later_copy(&self) -> MetaResult<bool> {
        for ino in backing_files(self.data) {
            let ino = ino?;
            if is_copy(ino) && !snapshots::is_assigned(&self.meta.read(), ino)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Verifies all backing files without changing them.  A dry run looks only for missing ones.
    fn find_damage(&self) -> MetaResult<BTreeMap<InodeNo, Damage>> {
        let mut damage = BTreeMap::new();
        fsck::files::for_each_file(self.meta, |ino, inode| {
            let size = inode.size();
            if !self.data.exists(ino) {
                if self.may_write || !self.spilled.contains(&ino) {
                    damage.insert(ino, Damage::Missing);
                }
            } else if self.may_write {
                let (file, len) = self.open(ino)?;
                let end = self.kept_len(ino, &inode, len).max(size);
                let mut offsets = Vec::new();
                self.for_each_extent(ino, &file, end, |extent, bitmap| {
                    offsets.extend(self.first_damage(ino, extent, bitmap, (size, end))?);
                    Ok(())
                })?;
                if !offsets.is_empty() {
                    damage.insert(ino, Damage::Blocks(offsets));
                }
            }
            Ok(())
        })?;
        Ok(damage)
    }

    /// The offset of the first block of an extent, below `end`, that is not what its inode of `size`
    /// bytes describes.  Bytes that were appended to the last block do not count.
    fn first_damage(
        &self,
        ino: InodeNo,
        extent: u64,
        bitmap: Bitmap,
        (size, end): (u64, u64),
    ) -> io::Result<Option<u64>> {
        let first = extent * EXTENT_BLOCKS;
        let offset = extent * EXTENT_BYTES;
        let count = (end - offset).div_ceil(BLOCK).min(EXTENT_BLOCKS);
        let mut known = self.checksums.checksums(ino, first, count)?;
        known.resize(count as usize, UNKNOWN);
        for (n, known) in (0..).zip(known) {
            let at = offset + n * BLOCK;
            let block = match self.data.read(ino, at, BLOCK as usize) {
                Err(e) if is_unreadable(&e) => return Ok(Some(at)),
                block => block?,
            };
            let own = block.get(..size.saturating_sub(at).min(BLOCK) as usize);
            let is_intact = match own {
                _ if !bitmap.has(n) => block.iter().all(|byte| *byte == 0),
                Some(own) => {
                    let sums = [block_checksum(own), block_checksum(&block)];
                    matches!(known, UNKNOWN | UNVERIFIED) || sums.contains(&known)
                }
                None => false,
            };
            if !is_intact {
                return Ok(Some(at));
            }
        }
        Ok(None)
    }
}
