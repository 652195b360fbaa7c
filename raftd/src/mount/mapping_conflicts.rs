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

//! Finds the files that two mounts change through shared mappings without write locks.
//!
//! A writeback is unlocked unless `lock::protects_mapping` holds for its node.  A mount has a
//! conflict if it and another mount each make an unlocked writeback while it has the file open.  The
//! log does not show opens, so each node finds the conflicts of its own mounts, in either order:
//!
//! - The other writeback comes second.  It finds the file marked as written back, from fused's
//!   `WroteBack` until its `MappingClosed`.
//! - The other writeback comes first.  `WroteBack` finds it among the recent ones, with a later data
//!   version than the file had when it was opened.
//!
//! A mount's own writebacks are taken from fused, because the log lacks those whose bytes another
//! mount has changed too.  Nothing here outlasts raftd.

use super::{Client, Mounts};
use crate::env::clock::Instant;
use crate::fs::lock;
use crate::peer::wire::MappingWriter;
use crate::store::state_machine::UnlockedWriteback;
use crate::util::Mutex;
use common::ctl::audit::shorten;
use common::fs::{InodeNo, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a conflict is reported after its last writeback.
const REPORTED_FOR: Duration = Duration::from_secs(3600);
/// The most writebacks that are remembered, one for each file and mount.
const RECENT_MAX: usize = 1024;
/// The most pairs of a file and a mount that are reported.
const CONFLICTS_MAX: usize = 32;
/// The longest mount point in a report, so that all fit one message.
pub(super) const POINT_MAX: usize = 100;

/// A value for each file and mount, with the time when it was set.
type Table<T> = BTreeMap<(InodeNo, MappingWriter), (Instant, T)>;

/// Sets a value in `table`.  Beyond `max` entries, the oldest one is dropped.
fn insert<T>(table: &mut Table<T>, max: usize, key: (InodeNo, MappingWriter), value: T) {
    table.insert(key, (Instant::now(), value));
    if table.len() > max
        && let Some((oldest, _)) = table.iter().min_by_key(|(_, (time, _))| *time)
    {
        table.remove(&oldest.clone());
    }
}

#[derive(Default)]
pub struct MappingConflicts {
    /// The data version that the last unlocked writeback has produced.
    recent: Mutex<Table<u64>>,
    conflicts: Mutex<Table<()>>,
}

impl MappingConflicts {
    /// Each file with a conflict in the last `REPORTED_FOR`, once for each mount that took part.
    pub fn list(&self) -> Vec<(InodeNo, MappingWriter)> {
        let mut conflicts = self.conflicts.lock();
        conflicts.retain(|_, (time, ())| time.elapsed() < REPORTED_FOR);
        conflicts.keys().cloned().collect()
    }

    /// Ends the report of all conflicts.  Those that continue are found again.
    pub fn dismiss(&self) {
        self.conflicts.lock().clear();
    }

    fn add(&self, ino: InodeNo, writers: [MappingWriter; 2]) {
        let mut conflicts = self.conflicts.lock();
        for writer in writers {
            insert(&mut conflicts, CONFLICTS_MAX, (ino, writer), ());
        }
    }

    /// The mounts whose unlocked writebacks have changed `ino` after data version `since`.
    fn writers_since(&self, ino: InodeNo, since: u64) -> Vec<MappingWriter> {
        let recent = self.recent.lock();
        let first = MappingWriter {
            node: NodeId(0),
            point: None,
        };
        let rest = recent.range((ino, first)..);
        let of_file = rest.take_while(|((file, _), _)| *file == ino);
        let later = of_file.filter(|(_, (_, version))| *version > since);
        later.map(|((_, writer), _)| writer.clone()).collect()
    }
}

impl Mounts {
    /// Handles an unlocked writeback of any node, once it is applied.
    pub fn note_unlocked_writeback(&self, writeback: &UnlockedWriteback) {
        let UnlockedWriteback { ino, origin, .. } = *writeback;
        let clients = self.kernel_clients();
        let writer = if writeback.node == self.store.identity().node {
            let journal = self.proposer.journal();
            let is_from = |key| journal.is_from(key, origin.session, origin.seq) == Some(true);
            match clients.iter().find(|it| it.kind.key().is_some_and(is_from)) {
                Some(client) => client.as_writer(),
                None => return,
            }
        } else {
            MappingWriter {
                node: writeback.node,
                point: None,
            }
        };
        // This comes first, so that a concurrent `note_writeback` finds it or is found.
        let found = &self.mapping_conflicts;
        let key = (ino, writer.clone());
        insert(&mut found.recent.lock(), RECENT_MAX, key, writeback.version);
        let rivals = clients.iter().filter(|it| it.has_unlocked_writeback(ino));
        for rival in rivals.map(|it| it.as_writer()).filter(|it| *it != writer) {
            found.add(ino, [rival, writer.clone()]);
        }
    }
}

impl Client {
    fn as_writer(&self) -> MappingWriter {
        MappingWriter {
            node: self.mounts.store.identity().node,
            point: Some(shorten(&self.conf.point.to_string_lossy(), POINT_MAX)),
        }
    }

    fn has_unlocked_writeback(&self, ino: InodeNo) -> bool {
        let open = self.open.lock();
        open.get(&ino).is_some_and(|it| it.has_unlocked_writeback)
    }

    fn set_unlocked_writeback(&self, ino: InodeNo, has_one: bool) {
        if let Some(open) = self.open.lock().get_mut(&ino) {
            open.has_unlocked_writeback = has_one;
        }
    }

    /// Handles `WroteBack` for a file that was opened at data version `opened_at`.
    pub(super) fn note_writeback(&self, ino: InodeNo, opened_at: u64) {
        let (Ok(ino), Some(session)) = (self.to_global_ino(ino), self.mounts.proposer.session())
        else {
            return;
        };
        // Metadata that cannot be read raises an alarm.
        let is_locked =
            || lock::protects_mapping(&self.mounts.view(), ino, session).unwrap_or(true);
        if self.has_unlocked_writeback(ino) || is_locked() {
            return;
        }
        self.set_unlocked_writeback(ino, true);
        let found = &self.mounts.mapping_conflicts;
        let writer = self.as_writer();
        let earlier = found.writers_since(ino, opened_at).into_iter();
        for rival in earlier.filter(|it| *it != writer) {
            found.add(ino, [rival, writer.clone()]);
        }
    }

    /// Handles `MappingClosed`.  The file's pin can last longer, so its release would come too late.
    pub(super) fn note_mapping_closed(&self, ino: InodeNo) {
        if let Ok(ino) = self.to_global_ino(ino) {
            self.set_unlocked_writeback(ino, false);
        }
    }
}
