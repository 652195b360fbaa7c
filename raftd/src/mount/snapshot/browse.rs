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

//! The snapshot mount.  Its top directory, inode 1, has no record: it lists the mount's subtree in
//! each snapshot, under the name of that snapshot.  All other inode numbers have a slot.
//!
//! fused caches no names of the top directory, so each path through it passes a read barrier.

use super::reader::{Reader, read_error};
use super::{Answer, answer, entry};
use crate::fs::snapshot::{self, Snapshot, Tree};
use crate::fs::{Change, OpResult, plain_mode};
use crate::meta::View;
use crate::mount::read::data;
use crate::mount::{Client, FsResult};
use bytes::Bytes;
use common::conf::SnapshotAccess;
use common::fs::{Attr, BLOCK, Cookie, Dirent, FsError, InodeNo, S_IFDIR};
use common::msg::{FsOp, FsRep, RaftdToFused};
use common::snapshot::{SnapshotKind, join_ino, split_ino};
use std::os::unix::ffi::OsStrExt;

const TOP: InodeNo = InodeNo::ROOT;
/// The cookie of `..`.  That of a snapshot is its ID more, so it survives takes and drops.
const DOTDOT: u64 = 2;

/// Whether the reply to `op` depends on which snapshots exist.
pub(super) fn depends_on_snapshot_list(op: &FsOp) -> bool {
    match *op {
        FsOp::Lookup { parent, .. } => parent == TOP,
        FsOp::Walk { dir, .. } => dir == TOP,
        FsOp::Readdir { ino, after, .. } => ino == TOP && after == Cookie(0),
        _ => false,
    }
}

/// Whether the snapshot mount lists this snapshot in its top directory.
fn is_shown(snapshot: &Snapshot) -> bool {
    !snapshot.is_dropped && snapshot.kind != SnapshotKind::Temporary
}

impl Client {
    /// Executes a request of a snapshot mount.
    pub(super) fn browse(&self, op: &FsOp) -> Answer {
        // Refuse inodes that this client was never given, so that it stays in its subtree.
        let is_given = |ino| ino == TOP || (split_ino(ino).0 != 0 && self.known.lock().has(ino));
        if !is_given(op.describe().ino) {
            return Err(FsError::Stale.into());
        }
        let mut reply = match *op {
            FsOp::Lookup { parent, ref name } => entry(self.lookup_shown(parent, name)?),
            FsOp::Walk { dir, ref names } => {
                let step = |at: Attr, name: &Vec<u8>| {
                    if at.is_symlink() {
                        Ok(at)
                    } else {
                        self.lookup_shown(at.ino, name)
                    }
                };
                FsRep::Attr(names.iter().try_fold(self.getattr_shown(dir)?, step)?)
            }
            FsOp::Getattr { ino } => FsRep::Attr(self.getattr_shown(ino)?),
            FsOp::Open {
                ino, write: false, ..
            } => {
                let attr = self.getattr_shown(ino)?;
                self.add_handle(ino);
                FsRep::Opened {
                    file: attr.ino,
                    attr,
                    sums: Vec::new(),
                }
            }
            FsOp::Readdir {
                ino: TOP, after, ..
            } => self.readdir_top(after)?,
            FsOp::Readdir {
                ino,
                after,
                size,
                plus,
            } => self.readdir_shown(ino, after, size, plus)?,
            FsOp::Getxattr { ino: TOP, .. } => return Err(FsError::NoAttr.into()),
            FsOp::Listxattr { ino: TOP } => data(Bytes::new(), &mut Bytes::new()),
            FsOp::Statfs | FsOp::StatfsAt { .. } => self.statfs(InodeNo::ROOT)?,
            FsOp::WaitPending { .. } | FsOp::Close { .. } | FsOp::Fsync { .. } => FsRep::Done,
            FsOp::Readlink { ino }
            | FsOp::Read { ino, .. }
            | FsOp::LastByte { ino }
            | FsOp::Seek { ino, .. }
            | FsOp::Getxattr { ino, .. }
            | FsOp::Listxattr { ino }
                if ino != TOP =>
            {
                return answer(self, op);
            }
            _ => return Err(FsError::ReadOnly.into()),
        };
        match &mut reply {
            FsRep::Attr(attr) | FsRep::Entry { attr, .. } | FsRep::Opened { attr, .. } => {
                self.restrict_shown_mode(attr);
            }
            FsRep::Dirents { entries, .. } => {
                let attrs = entries.iter_mut().filter_map(|it| it.attr.as_deref_mut());
                attrs.for_each(|attr| self.restrict_shown_mode(attr));
            }
            _ => (),
        }
        Ok((reply, Bytes::new()))
    }

    /// Gives `attr` the plain mode that the inode has in its snapshot, if this client needs that.
    fn restrict_shown_mode(&self, attr: &mut Attr) {
        let reader = Reader::new(self, attr.ino);
        let read = |tree: &Tree| plain_mode::getattr(tree, reader.ino);
        self.restrict_mode(attr, || reader.with_tree(read).ok());
    }

    /// The directory that this mount shows of a snapshot.  Symbolic links are not followed.
    fn subtree(&self, tree: &Tree) -> OpResult<Attr> {
        let path = self.conf.subtree.as_os_str().as_bytes();
        let names = path.split(|b| *b == b'/').filter(|name| !name.is_empty());
        // The last lookup fails unless it is a directory.
        let mut names = names.chain([&b"."[..]]);
        let root = tree.lookup(InodeNo::ROOT, b".")?;
        names.try_fold(root, |dir, name| tree.lookup(dir.ino, name))
    }

    /// The attributes of a snapshot's entry in the top directory.
    fn snapshot_root(&self, v: &View<'_>, snapshot: &Snapshot) -> FsResult<Attr> {
        let found = self.subtree(&Tree::of(v, snapshot.clone()));
        let mut attr = found.map_err(|e| match read_error(e) {
            FsError::NotDir => FsError::NotFound,
            e => e,
        })?;
        attr.ino = join_ino(snapshot.slot, attr.ino);
        Ok(attr)
    }

    /// The snapshots in the top directory, oldest first, each with its inode.
    fn shown_snapshots(&self) -> FsResult<Vec<(Snapshot, InodeNo)>> {
        let v = self.mounts.store.meta().read();
        let mut shown = Vec::new();
        let all = snapshot::list(&v).map_err(read_error)?;
        for snapshot in all.into_iter().filter(is_shown) {
            let ino = match self.snapshot_root(&v, &snapshot) {
                Ok(attr) => attr.ino,
                Err(FsError::NotFound) => continue,
                // List a damaged snapshot too; its lookup reports the error.
                Err(_) => join_ino(snapshot.slot, InodeNo::ROOT),
            };
            shown.push((snapshot, ino));
        }
        Ok(shown)
    }

    /// The attributes of an inode of the snapshot mount.  The top directory has no record, so its
    /// attributes are made up from the list of snapshots.
    fn getattr_shown(&self, ino: InodeNo) -> FsResult<Attr> {
        if ino != TOP {
            return Reader::new(self, ino).getattr();
        }
        let shown = self.shown_snapshots()?;
        let time = shown.last().map(|(s, _)| s.time).unwrap_or_default();
        let is_public = self.conf.snapshots == Some(SnapshotAccess::Public);
        Ok(Attr {
            ino,
            size: BLOCK,
            mode: S_IFDIR | if is_public { 0o755 } else { 0o700 },
            nlink: 2 + shown.len() as u32,
            atime: time,
            mtime: time,
            ctime: time,
            ..Attr::default()
        })
    }

    /// Whether `dir` is an entry of the top directory.
    fn is_snapshot_root(&self, dir: InodeNo) -> FsResult<bool> {
        let reader = Reader::new(self, dir);
        Ok(reader.with_tree(|tree| self.subtree(tree))?.ino == reader.ino)
    }

    /// Looks up a name, and records that the kernel knows its inode.
    fn lookup_shown(&self, parent: InodeNo, name: &[u8]) -> FsResult<Attr> {
        let attr = match (parent, name) {
            (TOP, b"." | b"..") => self.getattr_shown(TOP)?,
            (TOP, _) => self.lookup_snapshot(name)?,
            (_, b"..") if self.is_snapshot_root(parent)? => self.getattr_shown(TOP)?,
            _ => Reader::new(self, parent).lookup(name)?,
        };
        self.known.lock().add(attr.ino);
        Ok(attr)
    }

    /// Looks up a snapshot by its name in the top directory.  From then on its slot, the high bits
    /// of its inode numbers, means this snapshot for this client.
    fn lookup_snapshot(&self, name: &[u8]) -> FsResult<Attr> {
        let v = self.mounts.store.meta().read();
        let found = snapshot::find(&v, name).map_err(read_error)?;
        let snapshot = found.filter(is_shown).ok_or(FsError::NotFound)?;
        let attr = self.snapshot_root(&v, &snapshot)?;
        let mut slots = self.snapshot_slots.lock();
        // A file of the slot's last snapshot that is still open would get this snapshot's data.
        let is_reused = slots
            .get(&snapshot.slot)
            .is_some_and(|id| *id != snapshot.id);
        let has_slot = |ino: &InodeNo| split_ino(*ino).0 == snapshot.slot;
        if is_reused && self.open.lock().keys().any(has_slot) {
            return Err(FsError::Busy);
        }
        let Snapshot { slot, id, .. } = snapshot;
        if slots.insert(slot, id) != Some(id) {
            self.push(&RaftdToFused::SnapshotSlot { slot, id });
        }
        Ok(attr)
    }

    /// Lists all the rest of the top directory, which is small.  fused takes what fits.
    fn readdir_top(&self, after: Cookie) -> FsResult {
        let dots = [(1, TOP, ".".into()), (DOTDOT, TOP, "..".into())];
        let shown = self.shown_snapshots()?.into_iter();
        let shown = shown.map(|(snapshot, ino)| (DOTDOT + snapshot.id, ino, snapshot.name));
        let to_dirent = |(cookie, ino, name): (u64, InodeNo, String)| Dirent {
            ino,
            next: Cookie(cookie),
            kind: S_IFDIR,
            name: name.into_bytes(),
            attr: None,
        };
        let mut entries: Vec<_> = dots.into_iter().chain(shown).map(to_dirent).collect();
        let last = entries.last().map_or(after, |entry| entry.next);
        entries.retain(|entry| entry.next > after);
        Ok(FsRep::Dirents { entries, last })
    }

    /// Lists a directory inside a snapshot.  The `..` of a snapshot's root is the top directory.
    fn readdir_shown(&self, dir: InodeNo, after: Cookie, size: u32, plus: bool) -> FsResult {
        let (mut entries, last) = Reader::new(self, dir).readdir(after, size, plus)?;
        for entry in &mut entries {
            if entry.name == b".." && self.is_snapshot_root(dir)? {
                entry.ino = TOP;
            }
            // Only an entry with attributes gives the kernel an inode that it can ask about.
            if entry.attr.is_some() {
                self.known.lock().add(entry.ino);
            }
        }
        Ok(FsRep::Dirents { entries, last })
    }

    /// Sends a snapshot mount the cache invalidation for a change at log index `index`.
    pub(in crate::mount) fn push_snapshot_change(&self, change: &Change, index: u64) {
        let ino = TOP;
        let data = None;
        match change {
            Change::Snapshot {
                is_dropped: true, ..
            } => self.push(&RaftdToFused::InvalAll { index }),
            Change::Snapshot { .. } => self.push(&RaftdToFused::InvalInode {
                ino,
                data,
                version: 0,
                index,
            }),
            _ => {}
        }
    }
}
