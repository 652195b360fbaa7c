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

//! Checks an archive without changing anything, and import -n.
//!
//! Reading the members finds most faults.  Those of the tree that they form are found with a model
//! of it, which takes about 50 bytes for each name.

use super::archive::Archive;
use super::member::{Content, Member};
use super::path::{Chain, label, names};
use super::resolver::{IS_DIRECTORY, NOT_EARLIER, Type};
use crate::backup::format::{Begin, DEPTH_MAX};
use crate::backup::writer::Kind;
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use common::fs::{FsError, LINK_MAX};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Write};

/// The number of an inode in the model.
type Id = u32;
const TOP: Id = 0;
/// The most directories that an archive may leave out, beyond `IMPLIED_EACH` for each member.
const IMPLIED_MAX: usize = 2 * DEPTH_MAX;
const IMPLIED_EACH: usize = 16;

/// The names, types and link counts that the members so far would leave.
pub struct Model {
    inodes: Vec<(Type, u32)>,
    /// By the directory and a hash of the name.  Its halves need no padding.
    entries: HashMap<(Id, [u32; 2]), Id>,
    hasher: RandomState,
    chain: Chain<Id>,
    members: usize,
}

impl Model {
    pub fn new() -> Model {
        Model {
            inodes: vec![(Type::Dir, 2)],
            entries: HashMap::new(),
            hasher: RandomState::new(),
            chain: Chain::default(),
            members: 0,
        }
    }

    /// Adds `member` to the model of the tree, and fails where extracting it would fail.
    pub fn add(&mut self, member: &Member) -> Outcome {
        self.try_add(member).map_err(|f| f.at(label(&member.path)))
    }

    /// Enters the member and its missing parent directories into the model, replacing an earlier
    /// member of the same name.  The caller adds the path to an error.
    fn try_add(&mut self, member: &Member) -> Outcome {
        let names = names(&member.path)?;
        let Some((name, parents)) = names.split_last() else {
            return Ok(());
        };
        self.members += 1;
        if self.inodes.len() > IMPLIED_MAX + self.members.saturating_mul(IMPLIED_EACH + 1) {
            return Err(Failure::error("too many directories that are not members"));
        }
        let missing = self.chain.rewind(parents);
        let mut dir = self.chain.last().copied().unwrap_or(TOP);
        for name in missing {
            dir = match self.find(dir, name) {
                Some(found) => found,
                None => self.create(dir, name, Type::Dir)?,
            };
            self.kind(dir).check_directory()?;
            self.chain.push(name, dir);
        }
        let old = self.find(dir, name);
        match &member.content {
            Content::New(Kind::Dir) if old.is_some_and(|old| self.kind(old) == Type::Dir) => Ok(()),
            Content::New(kind) => self.create(dir, name, Type::of(kind)).map(drop),
            Content::Link(target) => {
                // A directory of this name is removed first, with all that is below it.
                if old.is_some_and(|old| self.kind(old) == Type::Dir) {
                    self.unlink(dir, name);
                }
                let link = || format!("hard link to {}", label(target));
                let file = self.link_target(target).map_err(|f| f.at(link()))?;
                self.link(dir, name, file)
            }
        }
    }

    /// Finds the file at the path `target` of a hard link.  It must exist and not be a directory.
    fn link_target(&self, target: &[u8]) -> Outcome<Id> {
        let mut id = TOP;
        for name in names(target)? {
            self.kind(id).check_directory()?;
            let found = self.find(id, name);
            id = found.ok_or_else(|| Failure::error(NOT_EARLIER))?;
        }
        match self.kind(id) {
            Type::Dir => Err(Failure::error(IS_DIRECTORY)),
            _ => Ok(id),
        }
    }

    /// The key of a directory entry.  It has a hash in place of the name, to save memory.
    fn key(&self, dir: Id, name: &[u8]) -> (Id, [u32; 2]) {
        let hash = self.hasher.hash_one(name);
        (dir, [hash as u32, (hash >> 32) as u32])
    }

    fn find(&self, dir: Id, name: &[u8]) -> Option<Id> {
        self.entries.get(&self.key(dir, name)).copied()
    }

    fn kind(&self, id: Id) -> Type {
        self.inodes.get(id as usize).map_or(Type::Other, |i| i.0)
    }

    fn create(&mut self, dir: Id, name: &[u8], kind: Type) -> Outcome<Id> {
        let id = Id::try_from(self.inodes.len()).map_err(|_| Failure::error("too many members"))?;
        let links = if kind == Type::Dir { 2 } else { 0 };
        self.inodes.push((kind, links));
        self.link(dir, name, id).map(|()| id)
    }

    /// The link count that an entry of `dir` raises.  For a subdirectory, it is that of `dir`.
    fn links(&mut self, dir: Id, id: Id) -> Option<&mut u32> {
        let counted = if self.kind(id) == Type::Dir { dir } else { id };
        self.inodes.get_mut(counted as usize).map(|i| &mut i.1)
    }

    /// Makes `name` in `dir` refer to `id`, replacing any earlier entry.  Fails at `LINK_MAX`
    /// links.
    fn link(&mut self, dir: Id, name: &[u8], id: Id) -> Outcome {
        self.unlink(dir, name);
        let links = self.links(dir, id).filter(|links| **links < LINK_MAX);
        *links.ok_or_else(|| Failure::error(FsError::TooManyLinks))? += 1;
        self.entries.insert(self.key(dir, name), id);
        Ok(())
    }

    fn unlink(&mut self, dir: Id, name: &[u8]) {
        let old = self.entries.remove(&self.key(dir, name));
        if let Some(links) = old.and_then(|old| self.links(dir, old)) {
            *links -= 1;
        }
    }
}

/// import -n: reads the whole archive and prints a summary.  Returns what an import would omit.
pub fn verify(mut archive: Archive<'_>) -> Outcome<Vec<String>> {
    let mut model = Model::new();
    let mut removed = 0_u64;
    let mut members = 0_u64;
    let mut bytes = 0_u64;
    if archive.is_increment() {
        archive.removals(|_| {
            removed += 1;
            Ok(())
        })?;
    }
    while let Some(member) = archive.next()? {
        model.add(&member)?;
        members += 1;
        bytes = bytes.saturating_add(member.size);
    }
    let kind = match &archive.begin {
        None => "foreign",
        Some(Begin { base: None, .. }) => "full",
        Some(_) => "increment",
    };
    let mut lines = vec![("archive", kind.to_string())];
    lines.extend(
        archive
            .compression()
            .map(|c| ("compression", c.to_string())),
    );
    if let Some(begin) = &archive.begin {
        lines.push(("cluster", begin.cluster.clone()));
        lines.extend(begin.id.map(|id| ("identity", id.to_string())));
        lines.extend(begin.origin.map(|id| ("origin", id.to_string())));
        lines.push(("path", escape(&begin.path)));
        lines.push(("snapshot", begin.snapshot.clone()));
        if let Some(base) = &begin.base {
            lines.push(("base", base.snapshot.clone()));
            lines.push(("removed", removed.to_string()));
        }
    }
    lines.push(("members", members.to_string()));
    lines.push(("bytes", bytes.to_string()));
    let omissions = archive.omissions();
    archive.finish();
    let lines = lines
        .iter()
        .map(|(key, value)| format!("{key:<12}{value}\n"));
    let written = io::stdout().write_all(String::from_iter(lines).as_bytes());
    written.map_err(|e| Failure::error(e).at("stdout"))?;
    Ok(omissions)
}
