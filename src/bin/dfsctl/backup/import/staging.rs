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

//! The private directory in which a full import builds its tree, beside the destination.
//!
//! Its name depends only on the destination, and the import holds a lock on it.  So the next import
//! to the same path finds what a killed one has left, and can tell it from a running one.
//! dfsctl health relies on that lock and on the name of the tree (raftd/src/fs/staging.rs).

use crate::backup::writer::{Entries, Handle, Kind, Metadata, Writer};
use crate::files::report::{Failure, Outcome};
use common::fs::{FsError, InodeNo};
use common::lock::{LockKind, LockRange};
use common::msg::FsOp;
use common::snapshot::IMPORT_PREFIX;

pub struct Staging {
    parent: Handle,
    /// The name of the directory, and of the tree in it.  A user who renames another directory of
    /// root to this name thus gets nothing in it removed.
    pub name: String,
    dir: Handle,
}

/// The name of the staging directory for the entry `name`, which is empty for the root.
pub fn name_for(name: &[u8]) -> String {
    format!("{IMPORT_PREFIX}{:08x}", crc32c::crc32c(name))
}

impl Staging {
    /// Creates and locks the directory, or takes over that of a killed import.
    pub fn open(writer: &mut Writer, parent: InodeNo, name: String) -> Outcome<Staging> {
        let mkdir = FsOp::Mkdir {
            parent,
            name: name.clone().into(),
            mode: 0o700,
            umask: 0,
        };
        match writer.call(mkdir)? {
            Ok(_) | Err(FsError::Exists) => {}
            Err(e) => return Err(writer.failure(e)),
        }
        let parent = Handle::from(parent);
        let found = writer.lookup(&parent, name.as_bytes())?;
        let private = found.filter(|a| a.is_dir() && a.uid == 0 && a.mode & 0o077 == 0);
        // No import has made that file, so it may be a user's.
        let in_the_way = || writer.failure(format_args!("{name} is in the way: rename it"));
        let ino = private.ok_or_else(in_the_way)?.ino;
        let dir = Handle::from(ino);
        let staging = Staging { parent, name, dir };
        staging.remove_tree(writer).map(|()| staging)
    }

    /// Locks the staging directory without waiting.  The lock tells a running import from a killed
    /// one.
    fn lock(&self, writer: &mut Writer) -> Outcome {
        let lock = FsOp::Lock {
            ino: writer.resolve(&self.dir)?,
            owner: 0,
            pid: std::process::id(),
            range: LockRange::WHOLE,
            kind: LockKind::Exclusive,
            wait: false,
            dir: None,
        };
        writer.call(lock)?.map_err(|e| match e {
            FsError::WouldBlock => writer.failure("another import to this path is running"),
            e => writer.failure(e),
        })?;
        Ok(())
    }

    /// Creates the empty directory, inside the staging directory, into which the archive is
    /// extracted.
    pub fn create_tree(&self, writer: &mut Writer) -> Outcome<Handle> {
        let tree = writer.create(&self.dir, self.name.as_bytes(), Kind::Dir)?;
        // dfsctl health learns of the import by this mkdir, so it must not wait for a full batch.
        writer.flush().map(|()| tree)
    }

    /// Gives the tree its name, which must be unused.
    pub fn move_tree(&self, writer: &mut Writer, name: &[u8]) -> Outcome {
        let rename = FsOp::Rename {
            parent: writer.resolve(&self.dir)?,
            name: self.name.clone().into(),
            new_parent: writer.resolve(&self.parent)?,
            new_name: name.into(),
            no_replace: true,
            exchange: false,
            whiteout: false,
        };
        match writer.call(rename).map_err(Failure::in_doubt)? {
            Ok(_) => Ok(()),
            Err(e @ (FsError::TimedOut | FsError::Io)) => Err(writer.failure(e).in_doubt()),
            Err(e) => Err(writer.failure(e)),
        }
    }

    /// Moves the entries of the tree to the parent.  This serves the root, which cannot be replaced.
    pub fn move_entries(&self, writer: &mut Writer, tree: &Handle) -> Outcome {
        let mut entries = Entries::of(writer.resolve(tree)?);
        while let Some(entry) = entries.next(writer)? {
            let from = (tree, &entry.name[..]);
            let to = (&self.parent, &entry.name[..]);
            writer.rename(&entry.ino.into(), from, to, false)?;
        }
        writer.flush()
    }

    /// Removes the directory, with the tree if that is still there.  Then gives the parent `metadata`.
    pub fn close(&self, writer: &mut Writer, metadata: Option<&Metadata>) -> Outcome {
        self.remove_tree(writer)?;
        writer.rmdir(&self.dir, &self.parent, self.name.clone().into())?;
        if let Some(metadata) = metadata {
            writer.set_metadata(&self.parent, metadata, None)?;
        }
        writer.publish()
    }

    /// Removes the extracted tree, if there is one.  It takes the lock each time: if that has
    /// expired, the tree may belong to another import.
    fn remove_tree(&self, writer: &mut Writer) -> Outcome {
        self.lock(writer)?;
        if let Some(tree) = writer.lookup(&self.dir, self.name.as_bytes())? {
            writer.remove(&self.dir, self.name.as_bytes(), tree.ino, tree.is_dir())?;
        }
        writer.flush()
    }
}
