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

//! Holds, which keep a snapshot from being dropped.  Unlike a pin, a hold outlasts its command.

use super::{get, is_pinned, list};
use crate::fs::OpResult;
use crate::fs::execution::Execution;
use crate::meta::schema::{HOLDS, key};
use crate::meta::{MetaResult, View};
use common::fs::FsError;
use common::snapshot::SnapshotKind;
use common::transaction::TreePath;
use serde::{Deserialize, Serialize};

/// The most paths in `Holds::restores`.  Beyond that, the root stands for all of them.
const RESTORES_MAX: usize = 16;

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Holds {
    /// An administrator holds the snapshot.
    pub is_manual: bool,
    /// The destinations of the unfinished restores from it.
    pub restores: Vec<TreePath>,
}

/// The holds of snapshot `id`; None if it has none.
pub fn holds(v: &View<'_>, id: u64) -> MetaResult<Option<Holds>> {
    v.load(&key(HOLDS, id), "snapshot holds")
}

/// Whether `path` is `top` or below it.
fn is_within(path: &TreePath, top: &TreePath) -> bool {
    let mut names = path.names();
    top.names().all(|name| names.next() == Some(name))
}

impl Execution<'_, '_> {
    /// Sets the administrator's hold, which keeps snapshot `id` from being dropped.  If `is_held`
    /// is false, ends all its holds, including those of unfinished restores.
    pub(in crate::fs) fn hold_snapshot(&mut self, id: u64, is_held: bool) -> OpResult<()> {
        let holds = Holds {
            is_manual: true,
            ..self.holds_to_change(id)?
        };
        Ok(self.put_holds(id, &if is_held { holds } else { Holds::default() })?)
    }

    /// Keeps the snapshot `source` from being dropped until the restore to the path `to` ends.
    /// Only the topmost destinations are recorded; if there are too many, the root stands for all.
    pub(in crate::fs) fn begin_restore(&mut self, source: u64, to: &TreePath) -> OpResult<()> {
        let mut holds = self.holds_to_change(source)?;
        if !holds.restores.iter().any(|top| is_within(to, top)) {
            holds.restores.retain(|path| !is_within(path, to));
            holds.restores.push(to.clone());
        }
        if holds.restores.len() > RESTORES_MAX {
            holds.restores = vec![TreePath("/".into())];
        }
        Ok(self.put_holds(source, &holds)?)
    }

    /// Ends the holds that restores to `to`, or to a path below it, have on any snapshot.
    pub(in crate::fs) fn end_restore(&mut self, to: &TreePath) -> MetaResult<()> {
        for snapshot in list(self.tx)? {
            if let Some(mut holds) = holds(self.tx, snapshot.id)? {
                holds.restores.retain(|path| !is_within(path, to));
                self.put_holds(snapshot.id, &holds)?;
            }
        }
        Ok(())
    }

    /// Drops a snapshot even if unfinished restores hold it.  Fails with `Busy` if an administrator
    /// holds it or a client has pinned it.
    pub(in crate::fs) fn drop_restore_source(&mut self, id: u64) -> OpResult<()> {
        let snapshot = get(self.tx, id)?.ok_or(FsError::NotFound)?;
        if self.holds_to_change(id)?.is_manual || is_pinned(self.tx, &snapshot)? {
            return Err(FsError::Busy.into());
        }
        self.put_holds(id, &Holds::default())?;
        self.drop_snapshot(id)
    }

    /// Loads the holds of snapshot `id` in order to change them.  Fails with `Invalid` for a
    /// temporary snapshot, which must end with its command.
    fn holds_to_change(&self, id: u64) -> OpResult<Holds> {
        match get(self.tx, id)?.ok_or(FsError::NotFound)?.kind {
            SnapshotKind::Temporary => Err(FsError::Invalid.into()),
            _ => Ok(holds(self.tx, id)?.unwrap_or_default()),
        }
    }

    fn put_holds(&mut self, id: u64, holds: &Holds) -> MetaResult<()> {
        if *holds == Holds::default() {
            self.tx.delete(&key(HOLDS, id))
        } else {
            self.tx.save(&key(HOLDS, id), holds, "snapshot holds")
        }
    }
}
