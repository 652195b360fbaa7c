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

//! Creates or replaces each local file that differs from the snapshot, and sets its attributes.

use super::Label;
use super::cursor::{Cursor, moved_error};
use super::exposure::Exposure;
use super::moves::{Held, Moves};
use super::own::{Mirror, NEW, OWN, new_path, remove_if_present};
use super::state::{History, NewState, Records};
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::format::S_IFSOCK;
use crate::backup::tree::Node;
use crate::backup::writer::{data_runs, is_zero};
use crate::files::escape;
use crate::files::report::{Failure, Outcome, Progress};
use crate::files::session::Session;
use crate::output::show_progress;
use common::acl;
use common::fs::{Attr, IO_MAX, InodeNo, S_IFMT};
use common::log::reason;
use common::log_warnx;
use common::sys::dir::{Inode, mknod};
use common::sys::file::{close, next_data};
use common::xattr::{ACL_ACCESS, CAPABILITY};
use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::io::ErrorKind::{FileTooLarge, InvalidFilename, TooManyLinks};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{FileExt, symlink};

struct Update<'a> {
    session: &'a mut Session,
    mirror: &'a Mirror,
    label: &'a Label,
    walk: Walk,
    cursor: Cursor,
    records: Records,
    state: NewState,
    moves: Moves,
    exposure: Exposure,
    /// For each source inode with several names, the position of its first name in the new state.
    first_names: BTreeMap<u64, u64>,
    /// The local inodes with several names that already stand for a source inode.
    taken: BTreeSet<InodeNo>,
    progress: Progress,
    /// The bytes copied or compared.
    bytes: u64,
    /// The number of names and attributes that could not be stored.
    omitted: u64,
}

enum Error {
    Local(io::Error),
    Source(Failure),
}

/// The final attributes of a local file, or None if it must be replaced.
type Kept = Result<Option<Attr>, Error>;

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Error {
        Error::Local(error)
    }
}

impl From<Failure> for Error {
    fn from(failure: Failure) -> Error {
        Error::Source(failure)
    }
}

/// The second pass of a mirror: creates or replaces each local file that differs from the
/// snapshot's directory `root`.  Returns the number of omissions, each of which has been reported.
/// The result is on the disk.
pub fn update(
    session: &mut Session,
    root: &Node,
    mirror: &Mirror,
    moves: Moves,
    label: &Label,
) -> Outcome<u64> {
    let at_top = |e| label.failure(b"", e);
    let records = Records::open(&mirror.own);
    let mut update = Update {
        session,
        mirror,
        label,
        walk: Walk::new(None, Some(root.clone()), records.is_first_run()),
        cursor: Cursor::new(&mirror.top).map_err(at_top)?,
        records,
        state: NewState::create().map_err(at_top)?,
        moves,
        exposure: Exposure::new(mirror).map_err(at_top)?,
        first_names: BTreeMap::new(),
        taken: BTreeSet::new(),
        progress: Progress::new(label.of(b""), None),
        bytes: 0,
        omitted: 0,
    };
    while let Some(step) = update.walk.next(update.session)? {
        let done = match step {
            Step::Entry(Pair { new: Some(it), .. }) => update.update_entry(&it),
            Step::Leave(Pair { new: Some(it), .. }) => update.leave(&it),
            Step::Unreadable(failure) => return Err(failure),
            _ => Ok(()),
        };
        let path = update.walk.path();
        done.map_err(|error| match error {
            Error::Local(e) => label.failure(path, e),
            Error::Source(failure) => failure.at(format_args!("reading {}", escape(path))),
        })?;
    }
    update.exposure.warn(label);
    update.moves.finish().map_err(at_top)?;
    mirror.sync_all().map_err(at_top)?;
    update.state.commit().map_err(at_top)?;
    Ok(update.omitted)
}

impl Update<'_> {
    /// Reports and counts something of the current entry that cannot be stored.  The run continues.
    fn omit(&mut self, why: &str) {
        self.omitted += 1;
        show_progress("");
        log_warnx!("dfsctl: {}: {why}", self.label.of(self.walk.path()));
    }

    /// Updates the local file for one entry of the snapshot, or creates and enters its directory.
    /// Sockets are not copied.
    fn update_entry(&mut self, node: &Node) -> Result<(), Error> {
        if node.kind() == S_IFSOCK {
            return Ok(());
        }
        if self.walk.path() == OWN {
            self.omit("not copied: the mirror needs this name");
            self.walk.skip();
            return Ok(());
        }
        self.exposure.visit(self.walk.path(), node);
        if self.walk.path().is_empty() {
            return Ok(());
        }
        let name = self.walk.name().to_vec();
        let local = self.cursor.dir.stat(&name)?;
        if node.attr.is_dir() {
            if local.is_none() {
                self.cursor.dir.mkdir(&name)?;
            }
            return Ok(self.cursor.descend(&name)?);
        }
        match self.update_file(node, local) {
            // Local file systems have lower limits, and one user's file must not stop the mirror.
            Err(Error::Local(e))
                if matches!(e.kind(), FileTooLarge | InvalidFilename | TooManyLinks) =>
            {
                self.omit(&format!("not copied: {}", reason(&e)));
                Ok(remove_if_present(new_path())?)
            }
            done => done,
        }
    }

    /// Updates a name that is not a directory.  It links to an earlier name of the same file, or
    /// keeps an equal local copy, or else writes a new one.  `local` is the file that has the name
    /// now.
    fn update_file(&mut self, node: &Node, local: Option<Attr>) -> Result<(), Error> {
        if let Some(&first) = self.first_names.get(&node.ino()) {
            return Ok(self.link(first, local)?);
        }
        let omitted = self.omitted;
        let kept = match self.moves.take(node)? {
            Some(held) => self.move_back(node, &held, local)?,
            None => self.keep_in_place(node, local)?,
        };
        let local = match kept {
            Some(local) => local,
            None => self.replace(node)?,
        };
        let is_exact = self.omitted == omitted;
        let position = self.state.add(self.walk.path(), node, &local, is_exact)?;
        if node.attr.nlink > 1 {
            self.first_names.insert(node.ino(), position);
        }
        if local.nlink > 1 {
            self.taken.insert(local.ino);
        }
        Ok(())
    }

    /// Sets the attributes of a finished directory, and returns to its parent.  The attributes come
    /// last, since changing its entries changes its time.
    fn leave(&mut self, node: &Node) -> Result<(), Error> {
        self.exposure.leave(node);
        let dir = self.cursor.dir.0.try_clone()?;
        self.set_attributes(Inode::Open(&dir), node)?;
        self.mirror.sync(&dir)?;
        Ok(self.cursor.ascend()?)
    }

    /// Makes the current name a hard link to the copy that an earlier name of the file has got.
    /// `first` is the position of that name's record in the new state file.
    fn link(&mut self, first: u64, local: Option<Attr>) -> io::Result<()> {
        let (path, ino) = self.state.read_back(first)?;
        if local.is_some_and(|local| local.ino == ino) {
            return Ok(());
        }
        let mut names = path.split(|byte| *byte == b'/');
        let name = names.next_back();
        let mut cursor = Cursor::new(&self.mirror.top)?;
        names.try_for_each(|name| cursor.descend(name))?;
        cursor.dir.link_out(name.unwrap_or_default(), NEW)?;
        if Inode::Named(NEW).stat()?.ino != ino {
            return Err(moved_error());
        }
        self.cursor.dir.move_in(NEW, self.walk.name())
    }

    /// Gives the current name to a copy that was set aside.  If that is of no use, removes it and
    /// tries the file that has the name.
    fn move_back(&mut self, node: &Node, held: &Held, local: Option<Attr>) -> Kept {
        let history = History::of(held.stamp, node, &held.attr);
        let open = |update: &Self| update.moves.dir.open_file(&held.name);
        // rename(2) does nothing if both names are of one file.
        let is_in_place = local.is_some_and(|local| local.ino == held.attr.ino);
        if is_in_place || self.keep(node, &held.attr, history, open)?.is_none() {
            self.moves.dir.unlink(&held.name)?;
            let local = self.cursor.dir.stat(self.walk.name())?;
            return self.keep_in_place(node, local);
        }
        let file = open(self)?;
        self.cursor.dir.move_in(&held.path, self.walk.name())?;
        Ok(Some(Inode::Open(&file).stat()?))
    }

    /// Tries to keep `local`, the file that already has the current name, as the copy of `node`.
    /// Returns its final attributes, or None if it is missing or must be replaced.
    fn keep_in_place(&mut self, node: &Node, local: Option<Attr>) -> Kept {
        let Some(local) = local else {
            return Ok(None);
        };
        let history = History::of(self.records.advance_to(self.walk.path()), node, &local);
        let open = |update: &Self| update.cursor.dir.open_file(update.walk.name());
        self.keep(node, &local, history, open)
    }

    /// Keeps a local file if it has the data of `node`, and updates its attributes.  Returns those,
    /// or None if it must be replaced.  `open` is called only if `history` leaves a doubt.
    fn keep(
        &mut self,
        node: &Node,
        local: &Attr,
        history: History,
        open: impl FnOnce(&Self) -> io::Result<File>,
    ) -> Kept {
        if self.taken.contains(&local.ino) {
            return Ok(None);
        }
        if history == History::Unchanged {
            return Ok(Some(local.clone()));
        }
        if !local.is_file() || !node.attr.is_file() || local.size != node.attr.size {
            return Ok(None);
        }
        let file = open(self)?;
        let inode = Inode::Open(&file);
        let opened = Inode::Open(&file).stat()?;
        if opened.ino != local.ino {
            return Err(moved_error().into());
        }
        // Its other names may belong to another file of the snapshot, or lie outside the mirror.
        let is_shared =
            opened.nlink > 1 && (history == History::Unknown || opened.nlink > node.attr.nlink);
        if (is_shared && !has_attributes(inode, node)?) || !self.has_data(&file, node)? {
            return Ok(None);
        }
        self.set_attributes(inode, node)?;
        self.mirror.sync(&file)?;
        Ok(Some(inode.stat()?))
    }

    /// Compares the local `file` with the data of `node`, including its holes.  Their sizes are
    /// equal.
    fn has_data(&mut self, file: &File, node: &Node) -> Result<bool, Error> {
        let mut reader = node.reader(self.session)?;
        let mut end = 0;
        while let Some((offset, data)) = reader.next(self.session)? {
            if !has_only_zeros(file, end, offset)? || read(file, offset, data.len())? != data {
                reader.cancel(self.session);
                return Ok(false);
            }
            end = offset + data.len() as u64;
            self.count(data.len());
        }
        Ok(has_only_zeros(file, end, node.attr.size)?)
    }

    fn count(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        self.progress.update(self.bytes);
    }

    /// Prepares a copy of `node` in `.dfsd`, renames it into place and returns its attributes.
    fn replace(&mut self, node: &Node) -> Result<Attr, Error> {
        if node.attr.is_file() {
            let file = File::create_new(new_path())?;
            // A file that is too large fails here, before any of it is requested.
            file.set_len(node.attr.size)?;
            let mut reader = node.reader(self.session)?;
            while let Some((offset, data)) = reader.next(self.session)? {
                data_runs(offset, data).try_for_each(|(at, run)| file.write_all_at(run, at))?;
                self.count(data.len());
            }
            // Each close reports failed writes.  The file is still needed after the rename.
            close(file.try_clone()?)?;
            self.set_attributes(Inode::Open(&file), node)?;
            self.mirror.sync(&file)?;
            self.cursor.dir.move_in(NEW, self.walk.name())?;
            return Ok(Inode::Open(&file).stat()?);
        }
        if node.attr.is_symlink() {
            symlink(OsStr::from_bytes(&node.target), new_path())?;
        } else {
            mknod(NEW, node.attr.mode, node.attr.rdev)?;
        }
        self.set_attributes(Inode::Named(NEW), node)?;
        let local = Inode::Named(NEW).stat()?;
        self.cursor.dir.move_in(NEW, self.walk.name())?;
        Ok(local)
    }

    /// Changes only what differs, so that backup programs see no new ctime otherwise.  The order
    /// matters: chown(2) clears set-ID bits and capabilities, and an ACL changes the mode.
    fn set_attributes(&mut self, inode: Inode<'_>, node: &Node) -> io::Result<()> {
        let local = inode.stat()?;
        let attr = &node.attr;
        let is_given_away = (local.uid, local.gid) != (attr.uid, attr.gid);
        if is_given_away {
            inode.chown(attr.uid, attr.gid)?;
        }
        let changes = xattr_changes(inode, node)?;
        for (name, value) in &changes {
            if let Err(e) = inode.set_xattr(name, *value) {
                self.omit(&format!("attribute {}: {}", escape(name), reason(&e)));
            }
        }
        let may_differ = is_given_away || !changes.is_empty();
        let mode = if may_differ {
            inode.stat()?.mode
        } else {
            local.mode
        };
        let wanted = safe_mode(inode, node)?;
        if mode != wanted && !attr.is_symlink() {
            inode.chmod(wanted & !S_IFMT)?;
        }
        if local.mtime != attr.mtime {
            inode.set_times(attr.atime, attr.mtime)?;
        }
        Ok(())
    }
}

/// The mode for the local copy of `node`.  If that has not got the ACL, the original mode could admit
/// users whom the ACL denies.
fn safe_mode(inode: Inode<'_>, node: &Node) -> io::Result<u32> {
    let attr = &node.attr;
    let Some(access) = node.xattrs.iter().find(|(name, _)| name == ACL_ACCESS) else {
        return Ok(attr.mode);
    };
    if inode.xattrs()?.contains(access) {
        return Ok(attr.mode);
    }
    let entries = acl::decode(&access.1).unwrap_or_default();
    Ok(attr.mode & !acl::unsafe_bits(&entries, attr.uid, attr.gid))
}

/// Whether a local inode already has the mode, owner, mtime and extended attributes of `node`.
fn has_attributes(inode: Inode<'_>, node: &Node) -> io::Result<bool> {
    let key = |attr: &Attr| (attr.mode, attr.uid, attr.gid, attr.mtime);
    Ok(key(&inode.stat()?) == key(&node.attr) && xattr_changes(inode, node)?.is_empty())
}

/// The name of an extended attribute and its new value; None removes it.
type XattrChange<'a> = (Vec<u8>, Option<&'a [u8]>);

/// Lists the removals, and then the new values, that give a local inode the extended attributes of
/// `node`.
fn xattr_changes<'a>(inode: Inode<'_>, node: &'a Node) -> io::Result<Vec<XattrChange<'a>>> {
    let mut local = BTreeMap::from_iter(inode.xattrs()?);
    let differing = node
        .xattrs
        .iter()
        .filter(|(name, value)| local.remove(name).as_ref() != Some(value))
        .map(|(name, value)| (name.clone(), Some(&value[..])));
    let differing = Vec::from_iter(differing);
    // A security module labels every local file, and its labels cannot be removed.
    let is_label = |name: &[u8]| name.starts_with(b"security.") && name != CAPABILITY;
    let extra = local.into_keys().filter(|name| !is_label(name));
    Ok(extra.map(|name| (name, None)).chain(differing).collect())
}

fn read(file: &File, offset: u64, len: usize) -> io::Result<Vec<u8>> {
    let mut data = vec![0; len];
    file.read_exact_at(&mut data, offset)?;
    Ok(data)
}

/// Whether the bytes from `start` to `end` are all zero.
fn has_only_zeros(file: &File, mut start: u64, end: u64) -> io::Result<bool> {
    while start < end {
        let Some(offset) = next_data(file, start).filter(|offset| *offset < end) else {
            break;
        };
        start = end.min(offset + IO_MAX as u64);
        if !is_zero(&read(file, offset, (start - offset) as usize)?) {
            return Ok(false);
        }
    }
    Ok(true)
}
