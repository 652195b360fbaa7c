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

//! What an operation changes in the file system, in the same terms for a request (`FsOp`) and for a
//! log entry (raftd's `Op`).  Fencing, ordering and cache invalidation are derived from it.

#![deny(clippy::wildcard_enum_match_arm)]

use crate::fs::{Fallocate, InodeNo, SetAttr};
use crate::lock::database_of;
use crate::xattr::ACL_ACCESS;
use Edit::*;

/// A directory, and a name in it.
pub type Name<'a> = (InodeNo, &'a [u8]);

#[derive(Clone, Copy, Debug)]
pub enum Edit<'a> {
    Nothing,
    Create(Name<'a>),
    /// Creates a file without a name, which inherits from this directory.
    CreateUnnamed(InodeNo),
    Link(InodeNo, Name<'a>),
    Unlink(Name<'a>),
    Rmdir(Name<'a>),
    /// The source, the target, and whether they are exchanged.
    Rename(Name<'a>, Name<'a>, bool),
    Inode(InodeNo, Part<'a>),
}

/// The part of an existing inode that changes.
#[derive(Clone, Copy, Debug)]
pub enum Part<'a> {
    /// A range of any length, which is allocated or cleared.
    Range(&'a Fallocate),
    /// Only as much file data as the operation carries, at this offset or else at the end.
    Payload(Option<u64>),
    Attrs(&'a SetAttr),
    Xattr(&'a [u8]),
    /// An empty file takes over a backing file.  As a write, that would count as growth from size
    /// 0, which discards the data.
    Backing,
}

/// The file on which a lost lock forbids an edit even if the session as a whole is not fenced.
#[derive(Debug)]
pub enum Fence<'a> {
    File(InodeNo),
    /// The SQLite database whose log or index the edit removes.
    Database(Name<'a>),
}

impl<'a> Edit<'a> {
    /// The names that it adds or removes; for a rename, the source and then the target.
    pub fn names(self) -> impl Iterator<Item = Name<'a>> {
        let names = match self {
            Create(name) | Link(_, name) | Unlink(name) | Rmdir(name) => [Some(name), None],
            Rename(from, to, _) => [Some(from), Some(to)],
            Nothing | CreateUnnamed(_) | Inode(..) => [None, None],
        };
        names.into_iter().flatten()
    }

    /// Whether an inode may lose one of the `names`.
    pub fn removes_names(self) -> bool {
        match self {
            Unlink(_) | Rmdir(_) | Rename(..) => true,
            Nothing | Create(_) | CreateUnnamed(_) | Link(..) | Inode(..) => false,
        }
    }

    /// Whether a directory may lose one of the `names`.
    pub fn may_move_dir(self) -> bool {
        self.removes_names() && !matches!(self, Unlink(_))
    }

    /// The directory and name of the new inode, if the edit creates one with a name.
    pub fn created(self) -> Option<Name<'a>> {
        self.names().find(|_| matches!(self, Create(_)))
    }

    /// The directories of the `names`, each once.
    pub fn dirs(self) -> impl Iterator<Item = InodeNo> + 'a {
        let is_repeated = matches!(self, Rename(from, to, _) if from.0 == to.0);
        self.names().skip(is_repeated.into()).map(|(dir, _)| dir)
    }

    /// The existing inode that it changes, other than the `dirs` and what their names refer to.
    pub fn inode(self) -> Option<InodeNo> {
        match self {
            Link(ino, _) | Inode(ino, _) => Some(ino),
            Nothing | Create(_) | CreateUnnamed(_) | Unlink(_) | Rmdir(_) | Rename(..) => None,
        }
    }

    /// All inodes that it gives by number.
    pub fn inodes(self) -> impl Iterator<Item = InodeNo> + 'a {
        let CreateUnnamed(dir) = self else {
            return self.inode().into_iter().chain(self.dirs());
        };
        Some(dir).into_iter().chain(self.dirs())
    }

    /// The existing inode whose data or attributes the edit changes, and the part that changes.
    pub fn part(self) -> Option<(InodeNo, Part<'a>)> {
        let Inode(ino, part) = self else { return None };
        Some((ino, part))
    }

    /// The file and the offset at which it writes its payload, unless it appends.
    pub fn write_offset(self) -> Option<(InodeNo, u64)> {
        match self.part()? {
            (ino, Part::Payload(offset)) => Some((ino, offset?)),
            (_, Part::Range(_) | Part::Attrs(_) | Part::Xattr(_) | Part::Backing) => None,
        }
    }

    /// The inode whose data or attributes the edit changes, if the changed part `is_wanted`.
    fn inode_if(self, is_wanted: impl FnOnce(Part) -> bool) -> Option<InodeNo> {
        let (ino, part) = self.part()?;
        is_wanted(part).then_some(ino)
    }

    /// The file whose data, size or times it sets.
    pub fn written_file(self) -> Option<InodeNo> {
        self.inode_if(|part| !matches!(part, Part::Xattr(_) | Part::Backing))
    }

    /// The inode whose mode, owner, group or access ACL it sets.
    pub fn changed_access(self) -> Option<InodeNo> {
        self.inode_if(|part| match part {
            Part::Attrs(set) => set.mode.or(set.uid).or(set.gid).is_some(),
            Part::Xattr(name) => name == ACL_ACCESS,
            Part::Range(_) | Part::Payload(_) | Part::Backing => false,
        })
    }

    /// The file whose data or size the edit changes.
    fn changed_data(self) -> Option<InodeNo> {
        self.inode_if(|part| match part {
            Part::Range(_) | Part::Payload(_) => true,
            Part::Attrs(set) => set.size.is_some(),
            Part::Xattr(_) | Part::Backing => false,
        })
    }

    /// Whether the edit may change any number of extents of a file, as a truncation or fallocate(2)
    /// can.  A write changes only as much as it carries.
    pub fn is_long(self) -> bool {
        self.changed_data().is_some() && !matches!(self, Inode(_, Part::Payload(_)))
    }

    /// The file on which a lost lock forbids this edit: the file whose data it changes, or the
    /// SQLite database whose write-ahead log or index it removes.
    pub fn fence(self) -> Option<Fence<'a>> {
        if let Unlink((dir, name)) = self {
            return Some(Fence::Database((dir, database_of(name)?)));
        }
        self.changed_data().map(Fence::File)
    }
}
