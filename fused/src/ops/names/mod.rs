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

//! Names: lookups, directory listings, and the operations that change directory entries.
//!
//! | files                    | job                                        |
//! | ------------------------ | ------------------------------------------ |
//! | `lookup`, `walks`        | LOOKUP and FORGET                          |
//! | `namespace`, `existing`  | creating, removing and renaming            |
//! | `readdir`, `dir_streams` | listings                                   |
//! | `changes`                | the invalidation of cached names           |
//! | `missing`                | the names that do not exist                |
//! | `lookup_pins`            | removed inodes that a call has found       |
//! | `lookup_process`         | the connection to dfsd's lookup process    |
//! | `linux/`                 | the kernel's cache of names, and its gates |
//! | `openbsd/`               | fused's cache of names; ".."; safe renames |

mod changes;
mod dir_streams;
mod existing;
pub(super) mod linux;
mod lookup;
mod lookup_pins;
mod lookup_process;
mod missing;
mod namespace;
mod openbsd;
mod readdir;
mod walks;

use self::dir_streams::DirStreams;
use self::linux::dentry_table::{Dentries, Name};
use self::linux::follow;
use self::linux::gate::Gates;
pub use self::lookup::EntryOut;
use self::lookup_pins::Pin;
use self::lookup_process::LookupProcess;
use self::missing::MissingNames;
use self::openbsd::name_cache::NameCache;
pub use self::openbsd::open_parents::Getattr;
use self::openbsd::open_parents::OpenParents;
pub use self::openbsd::self_move::Step;
pub use self::readdir::{DirentOut, ReaddirOut};
use self::walks::Walks;
use super::Dentry;
use crate::state::saved::Fact;
use common::fs::InodeNo;
use std::collections::BTreeMap;
use std::fs::File;
use std::time::Instant;

#[derive(Default)]
pub(super) struct Names {
    dir_streams: DirStreams,
    dentries: Dentries,
    pub gates: Gates,
    lookup_process: LookupProcess,
    missing: MissingNames,
    name_cache: NameCache,
    open_parents: OpenParents,
    pins: BTreeMap<InodeNo, Pin>,
    walks: Walks,
}

impl Names {
    pub(super) fn has_open_dirs(&self) -> bool {
        self.dir_streams.has_any()
    }

    /// `lookups` is the socket to the lookup process.
    pub fn new(lookups: Option<File>) -> Names {
        Names {
            open_parents: OpenParents::new(lookups),
            ..Names::default()
        }
    }

    /// The inode that Linux has found under `name`.
    pub fn target(&self, parent: InodeNo, name: &[u8]) -> Option<InodeNo> {
        Some(self.dentries.get(parent, name)?.ino)
    }

    /// The names under which Linux has found `ino`.
    pub fn names_of(&self, ino: InodeNo) -> impl Iterator<Item = &Name> {
        self.dentries.names(ino)
    }

    /// The directory of one of those names.
    pub fn directory_of(&self, ino: InodeNo) -> Option<InodeNo> {
        self.names_of(ino).next().map(|(dir, _)| *dir)
    }

    /// The inode with which a LOOKUP of `at` by dfsd's lookup process is answered: the one that the
    /// kernel has under that name, or the directory being moved to that temporary name.  None if
    /// raftd must be asked.
    fn answer_for_lookup_process(&mut self, at: Dentry) -> Option<InodeNo> {
        let cached = self.dir_with_alias(at).or(self.target(at.parent, at.name));
        // The notifier takes a stale name out of the table before the kernel drops it.  A directory
        // that has another name by now must not move back.
        let has_moved = |ino: &InodeNo| self.dentries.names(*ino).next().is_some();
        cached.or(self.gates.stale_target(at).filter(|ino| !has_moved(ino)))
    }

    /// The directory that is being moved to the temporary name `at`, if it is one (`Ops::vacate`).
    fn dir_with_alias(&self, at: Dentry) -> Option<InodeNo> {
        let alias = self.lookup_process.alias.as_ref();
        alias.filter(|(alias, _)| alias == at.name).map(|it| it.1)
    }

    /// The path below `root` at which the kernel has last found `ino`.
    fn cached_path(&self, root: &[u8], ino: InodeNo) -> Option<Vec<u8>> {
        let upward = Vec::from_iter(self.dentries.upward(ino));
        let path = upward
            .iter()
            .rfold(root.to_vec(), |dir, (_, name)| follow::join(&dir, name));
        (upward.last().map_or(ino, |top| top.0) == InodeNo::ROOT).then_some(path)
    }

    /// Drops what is recorded of an inode that the kernel has forgotten.
    fn note_forget(&mut self, ino: InodeNo) {
        for name in self.dentries.names(ino) {
            self.gates.names.note_forget(name, ino);
        }
        self.gates.note_forget(ino);
        self.dentries.note_forget(ino);
        self.dir_streams.note_forget(ino);
        self.missing.remove_dir(ino);
    }

    pub fn is_missing(&self, dir: InodeNo, name: &[u8]) -> bool {
        self.missing.contains(dir, name)
    }

    pub fn clear_cache(&mut self) {
        self.name_cache.clear();
        self.missing = MissingNames::default();
    }

    /// The directories that OpenBSD knows, and their ancestors.
    pub fn directories(&self) -> impl Iterator<Item = InodeNo> + '_ {
        self.open_parents.tree.inodes()
    }

    pub fn is_lookup_thread(&self, thread: u32) -> bool {
        self.open_parents.is_lookup_thread(thread)
    }

    /// Records a request which shows that OpenBSD has completed the lookup of `ino` for `thread`.
    pub fn note_arrival(&mut self, ino: InodeNo, thread: u32) {
        self.open_parents
            .tree
            .note_arrival(ino, thread, Instant::now());
    }

    /// Records the time of a takeover.  For a while after it, OpenBSD may have directories locked
    /// for lookups that the previous fused has answered.
    pub fn note_takeover(&mut self) {
        self.open_parents.note_takeover(Instant::now());
    }

    /// Adopts a fact of the predecessor.
    pub fn restore(&mut self, fact: Fact) {
        match fact {
            Fact::Name { parent, name, ino } => self.dentries.restore((parent, name.into()), ino),
            Fact::OldName { parent, name } => self.dentries.save_old(&(parent, name.into())),
            Fact::DirHandle { fh, ino, opener } => {
                self.dir_streams.insert(ino, fh);
                self.dir_streams.publish(ino, fh, opener);
            }
            Fact::Parent {
                ino,
                parent,
                known,
                new,
            } => self.open_parents.tree.restore(ino, parent, known, !new),
            Fact::LostVnode { ino } => self.open_parents.note_lost(ino),
            Fact::LookupPin { ino } => drop(self.pin(ino)),
            _ => (),
        }
    }

    /// Closes the stream that the predecessor has opened for request `opener`, if any.
    pub fn undo_opendir(&mut self, ino: InodeNo, opener: u64) {
        if let Some(fh) = self.dir_streams.opened_by(opener) {
            self.dir_streams.close(ino, fh);
        }
    }
}
