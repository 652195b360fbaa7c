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

//! The directory of a mirror, and the subdirectory `.dfsd` in which the mirror keeps its own files.

use crate::backup::tree::Tree;
use common::ctl::snapshot::Utc;
use common::sys::dir::{Dir, Inode, confine};
use common::sys::file::{close, syncfs};
use common::sys::mount::{FSTYPE, mounts};
use common::xattr::ACL_DEFAULT;
use std::ffi::{CStr, OsStr};
use std::fmt::Display;
use std::fs::{self, DirBuilder, File};
use std::io::{self, Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

pub const OWN: &[u8] = b".dfsd";
/// The root of a local file system may have this directory, which fsck(8) needs.
pub const LOST_FOUND: &[u8] = b"lost+found";
/// The file that is being prepared.
pub const NEW: &CStr = c"new";
/// See source.rs.
pub const SOURCE: &str = "source";
const SOURCE_MAX: u64 = 64 << 10;
/// The completion marker.
const END: &str = "end";

/// A locked directory that is empty or a mirror, and to which the process is confined.
pub struct Claim {
    pub top: Dir,
    pub own: Dir,
    place: Place,
}

/// What cannot be seen from inside the confinement.
#[derive(Clone, Copy)]
pub struct Place {
    /// Whether users other than root can pass all directories above the mirror.
    pub is_reachable: bool,
    /// syncfs(2) succeeds on FUSE, but does not reach the server.
    is_fuse: bool,
}

/// A mirror that is being updated.  `.dfsd` is the working directory.
pub struct Mirror {
    pub top: Dir,
    pub own: Dir,
    pub place: Place,
    /// Whether one call can sync the entire local file system.
    has_syncfs: bool,
}

impl Claim {
    /// Confines the process to the directory `path`, which it creates if necessary, and locks that
    /// against other runs.  The directory must be empty or a mirror; nothing in a mirror is
    /// changed.
    pub fn new(path: &Path) -> io::Result<Claim> {
        let (path, place) = locate(path)?;
        let top = confine(&path)?;
        if !top.try_lock()? {
            return Err(io::Error::other("another dfsctl mirror is running there"));
        }
        let own = open_own(&top)?;
        Ok(Claim { top, own, place })
    }

    /// The contents of `.dfsd/source` and the second in which it was written, if it exists.
    pub fn source(&self) -> io::Result<Option<(String, i64)>> {
        let Some(attr) = self.own.stat(SOURCE.as_bytes())? else {
            return Ok(None);
        };
        let file = self.own.open_file(SOURCE.as_bytes())?;
        let mut text = Vec::new();
        file.take(SOURCE_MAX).read_to_end(&mut text)?;
        Ok(Some((
            String::from_utf8_lossy(&text).into(),
            attr.mtime.sec,
        )))
    }

    /// The inode numbers of the mirror and of `.dfsd`, as text.  They tell a mirror from a copy of
    /// it, which may be in use for something else.  Device numbers are left out, because a reboot
    /// can change them.
    pub fn inodes(&self) -> io::Result<String> {
        let ino = |dir: &Dir| Inode::Open(&dir.0).stat().map(|attr| attr.ino.0);
        Ok(format!("{} {}", ino(&self.top)?, ino(&self.own)?))
    }

    /// Begins an update: makes `.dfsd` the working directory, removes the completion marker, and
    /// writes `source` to `.dfsd/source`.
    pub fn begin(self, source: &impl Display) -> io::Result<Mirror> {
        let Claim { top, own, place } = self;
        own.make_current()?;
        Inode::Open(&own.0).set_xattr(ACL_DEFAULT, None)?;
        remove_if_present(END.as_ref())?;
        remove_if_present(new_path())?;
        let has_syncfs = !place.is_fuse && syncfs(&top.0).transpose()?.is_some();
        let mirror = Mirror {
            top,
            own,
            place,
            has_syncfs,
        };
        mirror.put(SOURCE, &source.to_string())?;
        mirror.top.0.sync_all()?;
        Ok(mirror)
    }
}

impl Mirror {
    /// Syncs a file or directory, unless `sync_all` will.
    pub fn sync(&self, file: &File) -> io::Result<()> {
        if self.has_syncfs {
            Ok(())
        } else {
            file.sync_all()
        }
    }

    /// Syncs the mirror's entire file system.  It does nothing on a system without syncfs(2), where
    /// `sync` has synced each file.
    pub fn sync_all(&self) -> io::Result<()> {
        syncfs(&self.top.0).unwrap_or(Ok(()))
    }

    /// Writes the completion marker.  Everything else must be on the disk.
    pub fn finish(self, tree: &Tree) -> io::Result<()> {
        let name = &tree.name;
        let index = tree.index;
        let time = Utc(tree.time.sec);
        self.put(
            END,
            &format!("snapshot {name}\nindex {index}\ntime {time}\n"),
        )
    }

    /// Replaces a file in `.dfsd` atomically and durably.
    fn put(&self, name: &str, text: &str) -> io::Result<()> {
        let mut file = File::create_new(new_path())?;
        file.write_all(text.as_bytes())?;
        file.sync_all()?;
        close(file)?;
        fs::rename(new_path(), name)?;
        self.own.0.sync_all()
    }
}

impl Drop for Mirror {
    /// Frees the space of a partial file.  The next run does so if this fails.
    fn drop(&mut self) {
        let _ = fs::remove_file(new_path());
    }
}

/// The name under which a file is prepared in `.dfsd`, the working directory, before its rename.
pub fn new_path() -> &'static Path {
    Path::new(OsStr::from_bytes(NEW.to_bytes()))
}

pub fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    }
}

/// Whether any user but root can pass a directory.  The group bits also limit its ACL.
pub fn admits_others(uid: u32, mode: u32) -> bool {
    uid != 0 || mode & 0o011 != 0
}

/// Resolves `path`, checks it against the mount table, and creates the directory if it is missing.
fn locate(path: &Path) -> io::Result<(PathBuf, Place)> {
    let path = match (path.canonicalize(), path.parent(), path.file_name()) {
        (Err(e), Some(parent), Some(name)) if e.kind() == io::ErrorKind::NotFound => {
            Path::new(".").join(parent).canonicalize()?.join(name)
        }
        (found, ..) => found?,
    };
    let table = mounts()?;
    let above = table.iter().filter(|mount| path.starts_with(&mount.point));
    let nearest = above.max_by_key(|mount| mount.point.as_os_str().len());
    if nearest.is_some_and(|mount| mount.fstype == FSTYPE) {
        return Err(io::Error::other(
            "is on a mount of dfsd: choose a local file system",
        ));
    }
    let mut points = table.iter().map(|mount| &mount.point);
    if let Some(point) = points.find(|point| **point != path && point.starts_with(&path)) {
        let text = format!("contains the mount point {}", point.display());
        return Err(io::Error::other(text));
    }
    match DirBuilder::new().mode(0o700).create(&path) {
        Ok(()) => File::open(path.join(".."))?.sync_all()?,
        Err(e) if e.kind() == io::ErrorKind::AlreadyExists => {}
        Err(e) => return Err(e),
    }
    let mut place = Place {
        is_reachable: true,
        is_fuse: nearest.is_some_and(|mount| mount.fstype.starts_with("fuse")),
    };
    for above in path.ancestors().skip(1) {
        let found = above.metadata()?;
        place.is_reachable &= admits_others(found.uid(), found.mode());
    }
    Ok((path, place))
}

/// Opens `.dfsd`, or creates it in an empty directory.
fn open_own(top: &Dir) -> io::Result<Dir> {
    let foreign = || io::Error::other("is not empty and not a mirror: choose an empty directory");
    match top.stat(OWN)? {
        None if is_unused(top)? => top.mkdir(OWN)?,
        Some(attr) if attr.is_dir() => {}
        _ => return Err(foreign()),
    }
    let own = top.open_dir(OWN)?;
    let attr = Inode::Open(&own.0).stat()?;
    if attr.uid != 0 || attr.mode & 0o077 != 0 {
        return Err(foreign());
    }
    if own.stat(SOURCE.as_bytes())?.is_some() {
        return Ok(own);
    }
    // A first run may have been killed while it wrote that file.
    let mut is_new = is_unused(top)?;
    own.for_each_name(|name| is_new &= name == NEW.to_bytes())?;
    is_new.then_some(own).ok_or_else(foreign)
}

/// Whether the directory has nothing but `.dfsd` and an empty lost+found.
pub fn is_unused(top: &Dir) -> io::Result<bool> {
    let mut is_unused = true;
    top.for_each_name(|name| {
        is_unused &= name == OWN || (name == LOST_FOUND && has_empty_lost_found(top))
    })?;
    Ok(is_unused)
}

/// Whether `top` has an empty lost+found, as a new file system does.  A mirror leaves that alone.
pub fn has_empty_lost_found(top: &Dir) -> bool {
    let dir = top.open_dir(LOST_FOUND);
    let mut is_empty = true;
    let listed = dir.and_then(|dir| dir.for_each_name(|_| is_empty = false));
    listed.is_ok() && is_empty
}
