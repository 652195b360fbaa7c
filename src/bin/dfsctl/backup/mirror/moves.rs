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

//! Keeps the copies of renamed files, so that they need not be written again.
//!
//! The first pass moves each such copy to `.dfsd/moved`, under the inode number of its source, and
//! the second takes it from there.  So the order of the renames does not matter, and the run after
//! an interrupted one finds what that has set aside.  A renamed directory is created again, and its
//! files are moved.  Like any other local file, a copy is compared unless its stamp is unchanged.

use super::Label;
use super::cursor::Names;
use super::own::Mirror;
use super::state::{Records, Stamp};
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::tree::Node;
use crate::files::report::Outcome;
use crate::files::session::Session;
use common::fs::{Attr, InodeNo};
use common::sys::dir::Dir;
use std::collections::{HashMap, HashSet};
use std::ffi::CString;
use std::{fs, io};

const MOVED: &str = "moved";

pub struct Moves {
    pub dir: Dir,
    /// The copies of renamed files that are not yet in `dir`, by their local inode number.
    wanted: HashMap<InodeNo, Stamp>,
    /// The copies in `dir`, by the inode number of the source.  One from an earlier run has no stamp.
    held: HashMap<u64, Option<Stamp>>,
}

/// A copy in `.dfsd/moved`.
pub struct Held {
    pub name: Vec<u8>,
    /// From the working directory.
    pub path: CString,
    pub attr: Attr,
    pub stamp: Option<Stamp>,
}

impl Moves {
    /// Finds the regular files that have another name than in the last complete run.
    pub fn find(
        session: &mut Session,
        root: &Node,
        mirror: &Mirror,
        label: &Label,
    ) -> Outcome<Moves> {
        let at_top = |e| label.failure(b"", e);
        let (dir, leftovers) = open(&mirror.own).map_err(at_top)?;
        let mut records = Records::open(&mirror.own);
        let mut held = HashMap::new();
        // The data version of each file that is new at its path, and the files with several names.
        let mut arrivals = HashMap::new();
        let mut linked = HashSet::new();
        let top = (!records.is_first_run()).then(|| root.clone());
        let mut walk = Walk::single(top);
        while let Some(step) = walk.next(session)? {
            let node = match step {
                Step::Entry(Pair { new: Some(it), .. }) if it.attr.is_file() => it,
                Step::Unreadable(failure) => return Err(failure),
                _ => continue,
            };
            let ino = node.ino();
            // The state has only the first name of a file.
            if node.attr.nlink > 1 && !linked.insert(ino) {
                continue;
            }
            if leftovers.contains(&ino) {
                held.insert(ino, None);
            } else if records.advance_to(walk.path()).map(|old| old.source_ino) != Some(ino) {
                arrivals.insert(ino, node.attr.data_version);
            }
        }
        let is_wanted = |old: &Stamp| {
            let version = arrivals.get(&old.source_ino);
            version.is_some_and(|version| old.may_have_version(*version))
        };
        let wanted = Records::open(&mirror.own).filter(is_wanted);
        let wanted = wanted.map(|old| (old.local_ino, old)).collect();
        let moves = Moves { dir, wanted, held };
        moves.remove_unneeded().map_err(at_top)?;
        Ok(moves)
    }

    /// If the local file `name` is the copy of a renamed file, links it into `.dfsd/moved` for
    /// reuse under its new name.  It then removes `name`, unless `node`, which the snapshot has
    /// there, is still that file.  Returns whether it has removed the name.
    pub fn set_aside(
        &mut self,
        dir: &Dir,
        name: &[u8],
        local: &Attr,
        node: Option<&Node>,
    ) -> io::Result<bool> {
        let Some(stamp) = self.wanted.remove(&local.ino).filter(|_| local.is_file()) else {
            return Ok(false);
        };
        // Unlike a rename, a link cannot bring in a directory that another program has put there.
        // If it fails, the file is copied again.
        let ino = stamp.source_ino;
        if dir.link_out(name, &path(ino)?).is_err() {
            return Ok(false);
        }
        let is_removed = node.is_none_or(|node| node.ino() != ino);
        if is_removed {
            dir.unlink(name)?;
        }
        let after = self.dir.stat(ino.to_string().as_bytes())?;
        let stamp = after.map(|after| stamp.relinked(local, &after));
        self.held.insert(ino, stamp);
        Ok(is_removed)
    }

    /// The copy of `node`, if one is set aside.  The caller moves or removes it.
    pub fn take(&mut self, node: &Node) -> io::Result<Option<Held>> {
        let Some(stamp) = self.held.remove(&node.ino()) else {
            return Ok(None);
        };
        let name = node.ino().to_string().into_bytes();
        let path = path(node.ino())?;
        Ok(self.dir.stat(&name)?.map(|attr| Held {
            name,
            path,
            attr,
            stamp,
        }))
    }

    /// Removes `.dfsd/moved`, with the copies of renamed files that were not used.
    pub fn finish(mut self) -> io::Result<()> {
        self.held.clear();
        self.remove_unneeded()?;
        fs::remove_dir(MOVED)
    }

    /// Removes each file in `.dfsd/moved` that is not held for a file of the snapshot.
    fn remove_unneeded(&self) -> io::Result<()> {
        let mut names = Names::default();
        while let Some(name) = names.next(&self.dir, None)? {
            if !number(&name).is_some_and(|ino| self.held.contains_key(&ino)) {
                self.dir.unlink(&name)?;
            }
        }
        Ok(())
    }
}

/// Opens or creates the directory, and lists what an interrupted run has left there.
fn open(own: &Dir) -> io::Result<(Dir, HashSet<u64>)> {
    if own.stat(MOVED.as_bytes())?.is_none() {
        own.mkdir(MOVED.as_bytes())?;
    }
    let dir = own.open_dir(MOVED.as_bytes())?;
    let mut leftovers = HashSet::new();
    dir.for_each_name(|name| leftovers.extend(number(name)))?;
    Ok((dir, leftovers))
}

/// Where the copy of the source inode `ino` is set aside, relative to `.dfsd`.
fn path(ino: u64) -> io::Result<CString> {
    Ok(CString::new(format!("{MOVED}/{ino}"))?)
}

fn number(name: &[u8]) -> Option<u64> {
    str::from_utf8(name).ok()?.parse().ok()
}
