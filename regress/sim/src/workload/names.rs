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

//! Operations on names, and the workload that makes them collide in one small tree.

use super::caller::{Caller, attr_of, walk};
use super::files::Handle;
use super::history::now;
use crate::check::Moment;
use crate::check::directory::{DirOp, Name, Outcome, RenameMode, TOP};
use crate::client::{Error, Result};
use crate::random::{below, chance, pick};
use crate::report::count;
use common::fs::{Attr, Cookie, FsError, InodeNo};
use common::msg::{FsOp, FsRep};
use common::transaction::Abort;
use std::collections::BTreeMap;

pub const NAMES: [char; 3] = ['a', 'b', 'c'];
pub const MODE: u32 = 0o755;

/// The names with a common prefix in a permanent directory.  They share one history.
#[derive(Clone)]
pub struct Area {
    pub path: String,
    pub ino: InodeNo,
    pub prefix: String,
}

pub fn mkdir(parent: InodeNo, name: Vec<u8>) -> FsOp {
    FsOp::Mkdir {
        parent,
        name,
        mode: MODE,
        umask: 0,
    }
}

pub fn create(parent: InodeNo, name: Vec<u8>) -> FsOp {
    FsOp::Create {
        parent,
        name,
        mode: MODE,
        umask: 0,
        excl: true,
    }
}

impl Area {
    pub fn new(path: String, ino: InodeNo) -> Area {
        let prefix = String::new();
        Area { path, ino, prefix }
    }

    /// The name of its history.
    pub fn object(&self) -> String {
        format!("{}/{}", self.path, self.prefix)
    }

    fn inode(&self, dir: u64) -> InodeNo {
        match dir {
            TOP => self.ino,
            _ => InodeNo(dir),
        }
    }

    /// The request for `op`, and its name in the table of counts.
    fn request(&self, op: &DirOp) -> (&'static str, FsOp) {
        let dir = |name: Name| self.inode(name.0);
        let text = |name: Name| format!("{}{}", self.prefix, name.1);
        let bytes = |name: Name| text(name).into_bytes();
        match *op {
            DirOp::Lookup(at) => ("op: lookup", walk(dir(at), &text(at))),
            DirOp::Create(at) => ("op: create", create(dir(at), bytes(at))),
            DirOp::Mkdir(at) => ("op: mkdir", mkdir(dir(at), bytes(at))),
            DirOp::Link(ino, at) => {
                let ino = InodeNo(ino);
                let parent = dir(at);
                let name = bytes(at);
                ("op: link", FsOp::Link { ino, parent, name })
            }
            DirOp::Unlink(at) => {
                let parent = dir(at);
                let name = bytes(at);
                ("op: unlink", FsOp::Unlink { parent, name })
            }
            DirOp::Rmdir(at) => {
                let parent = dir(at);
                let name = bytes(at);
                ("op: rmdir", FsOp::Rmdir { parent, name })
            }
            DirOp::Rename(from, to, mode) => {
                let rename = FsOp::Rename {
                    parent: dir(from),
                    name: bytes(from),
                    new_parent: dir(to),
                    new_name: bytes(to),
                    no_replace: mode == RenameMode::NoReplace,
                    exchange: mode == RenameMode::Exchange,
                    whiteout: false,
                };
                ("op: rename", rename)
            }
            _ => unreachable!("{op:?} is not a single request"),
        }
    }
}

fn entries_of(reply: &FsRep) -> BTreeMap<char, u64> {
    let FsRep::Dirents { entries, .. } = reply else {
        fail!("protocol: reply without entries: {reply:?}");
    };
    let entries = entries.iter().filter(|entry| entry.name[0] != b'.');
    entries
        .map(|entry| (entry.name[0].into(), entry.ino.0))
        .collect()
}

impl Caller<'_> {
    pub fn record_names(&mut self, area: &Area, start: Moment, op: DirOp, result: &Result<FsRep>) {
        let is_read = matches!(op, DirOp::Lookup(_) | DirOp::List(_));
        let outcome = match result {
            Ok(FsRep::Attr(attr) | FsRep::Entry { attr, .. }) => Outcome::Inode(attr.ino.0),
            Ok(FsRep::Aborted(Abort::Condition { .. })) => Outcome::ConditionFailed,
            Ok(FsRep::Done) => Outcome::Done,
            Ok(reply) => Outcome::Entries(entries_of(reply)),
            Err(Error::Fs(e)) => Outcome::Failed(*e),
            Err(Error::Indeterminate) if !is_read => Outcome::Unknown,
            Err(_) => return,
        };
        let event = self.event(start, outcome != Outcome::Unknown, (op, outcome));
        self.history.trees.push(area.object(), event);
    }

    pub fn execute(&mut self, area: &Area, op: DirOp) -> Result<FsRep> {
        self.resolve(&area.path, area.ino)?;
        let (counter, request) = area.request(&op);
        if request.is_mutation() && self.workload.history().trees.is_saturated(&area.object()) {
            return Err(Error::NotExecuted);
        }
        let start = now();
        let result = self.call(request);
        self.record_names(area, start, op, &result);
        result.inspect(|_| count(counter))
    }

    pub fn lookup(&mut self, area: &Area, name: Name) -> Result<Option<Attr>> {
        match self.execute(area, DirOp::Lookup(name)) {
            Err(Error::Fs(FsError::NotFound)) => Ok(None),
            result => result.map(attr_of).map(Some),
        }
    }

    pub fn create(&mut self, area: &Area, name: Name) -> Result<Handle> {
        let start = now();
        let created = self.execute(area, DirOp::Create(name))?;
        Ok(Handle::new(&self.client, attr_of(created).ino, start))
    }

    pub fn list(&mut self, area: &Area, dir: u64) -> Result<BTreeMap<char, u64>> {
        self.resolve(&area.path, area.ino)?;
        let start = now();
        let ino = area.inode(dir);
        let readdir = FsOp::Readdir {
            ino,
            after: Cookie(0),
            size: 4096,
            plus: false,
        };
        let result = self.current_attr(ino).and_then(|_| self.call(readdir));
        self.record_names(area, start, DirOp::List(dir), &result);
        let entries = entries_of(&result?);
        count("op: readdir");
        Ok(entries)
    }

    /// Reads whatever has this name: a file's data, or everything beneath a directory.
    pub fn read_entry(&mut self, area: &Area, name: Name) -> Result {
        match self.lookup(area, name)? {
            Some(attr) if attr.is_dir() => self.read_tree(area, attr.ino.0),
            Some(attr) => self.read(&self.open(attr.ino)?),
            None => Ok(()),
        }
    }

    pub fn read_tree(&mut self, area: &Area, dir: u64) -> Result {
        let mut names = self.list(area, dir)?.into_keys();
        names.try_for_each(|name| self.read_entry(area, Name(dir, name)))
    }

    /// Draws a name, and looks it up.  Half of the directories on the way are entered.
    fn draw_name(&mut self, area: &Area) -> Result<(Name, Option<Attr>)> {
        let mut dir = TOP;
        loop {
            let name = Name(dir, *pick(&NAMES));
            match self.lookup(area, name)? {
                Some(attr) if attr.is_dir() && chance(0.5) => dir = attr.ino.0,
                found => return Ok((name, found)),
            }
        }
    }

    /// Makes one random change.  Most are chosen to succeed unless another client interferes.
    pub fn change_names(&mut self, area: &Area) -> Result {
        // Without a lookup, the mutation also reaches a node that cannot pass a read barrier.
        if chance(0.3) {
            let [from, to] = [(); 2].map(|()| Name(TOP, *pick(&NAMES)));
            let op = match below(4) {
                0 => return self.create(area, to).map(drop),
                1 => DirOp::Unlink(from),
                2 => DirOp::Rename(from, to, RenameMode::Replace),
                _ => DirOp::Rename(from, to, RenameMode::Exchange),
            };
            return self.execute(area, op).map(drop);
        }
        let (name, found) = self.draw_name(area)?;
        let op = match (found, below(4)) {
            // With `ahead`, changes in a new directory can be lost; filling.rs covers those.
            (None, 0 | 1) if !self.client.conf.ahead => DirOp::Mkdir(name),
            (None, _) => return self.create(area, name).map(drop),
            (Some(attr), 0 | 1) if attr.is_dir() => DirOp::Rmdir(name),
            (Some(_), 0) => DirOp::Unlink(name),
            (Some(attr), 1) => DirOp::Link(attr.ino.0, self.draw_name(area)?.0),
            (Some(_), _) => {
                let modes = [
                    RenameMode::Replace,
                    RenameMode::NoReplace,
                    RenameMode::Exchange,
                ];
                DirOp::Rename(name, self.draw_name(area)?.0, *pick(&modes))
            }
        };
        self.execute(area, op).map(drop)
    }
}

impl Caller<'_> {
    /// Creates a permanent file or directory, unless an earlier attempt has.
    pub fn make(
        &self,
        parent: &Area,
        name: &str,
        op: fn(InodeNo, Vec<u8>) -> FsOp,
    ) -> Result<Area> {
        let reply = match self.call(op(parent.ino, name.into())) {
            Err(Error::Fs(FsError::Exists)) => self.call(walk(parent.ino, name)),
            reply => reply,
        };
        let path = format!("{}/{name}", parent.path);
        reply.map(|reply| Area::new(path, attr_of(reply).ino))
    }
}
