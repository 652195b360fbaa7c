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

//! Resolves paths below a directory that is being filled, without waiting for commits, and sets
//! the metadata of directories after their entries.
//!
//! Recent names are cached with their handles.  The cache is emptied only after a flush, so raftd
//! is right about every other name.  The directories above the last member stay in it, however
//! many they are.  A Bloom filter of the created paths saves most lookups.

use super::path::Chain;
use crate::backup::writer::{Handle, Kind, Metadata, Writer};
use crate::files::report::{Failure, Outcome};
use common::fs::{Attr, FsError, Time};
use std::cell::{Cell, RefCell};
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::time::{SystemTime, UNIX_EPOCH};

/// The bytes at which the cache is emptied, and those of an entry without its strings.
const CACHE_MAX: usize = 8 << 20;
const ENTRY_BYTES: usize = 448;
/// With 8 MiB and four bits a path, the filter errs once in 80000 at a million paths.
const FILTER_WORDS: usize = 1 << 20;

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Type {
    #[default]
    Dir,
    Symlink,
    Other,
}

/// Why a hard link cannot have its target.
pub const IS_DIRECTORY: &str = "is a directory";
pub const NOT_EARLIER: &str = "not an earlier member";

impl Type {
    pub fn of(kind: &Kind) -> Type {
        match kind {
            Kind::Dir => Type::Dir,
            Kind::Symlink(_) => Type::Symlink,
            _ => Type::Other,
        }
    }

    pub fn check_directory(self) -> Outcome {
        match self {
            Type::Dir => Ok(()),
            Type::Symlink => Err(Failure::error("leads through a symbolic link")),
            Type::Other => Err(Failure::error(FsError::NotDir)),
        }
    }
}

#[derive(Default)]
pub struct Entry {
    pub handle: Handle,
    pub kind: Type,
    /// Identifies the entry in the cache.
    id: u64,
    path_hash: u64,
    /// The filter has every name in this directory.
    is_filtered: bool,
    /// The access and modification time of a directory, to be put back if its entries change.
    times: Cell<(Time, Time)>,
    is_changed: Cell<bool>,
    /// The metadata that a directory is still to get, with its label.
    metadata: RefCell<Option<Box<(Metadata, String)>>>,
}

pub struct Resolver<'w> {
    pub writer: &'w mut Writer,
    top: Rc<Entry>,
    /// By the ID of the directory and the name.
    cache: HashMap<(u64, Vec<u8>), Rc<Entry>>,
    /// The directories of the last call of `directory`, and of `parent`.
    created: Chain<Rc<Entry>>,
    resolved: Chain<Rc<Entry>>,
    bytes: usize,
    last_id: u64,
    filter: Vec<u64>,
    hasher: RandomState,
}

/// The metadata of a directory that the archive leaves out.
pub fn implied_metadata() -> Metadata {
    let now = SystemTime::now().duration_since(UNIX_EPOCH);
    let sec = now.map_or(0, |now| now.as_secs() as i64);
    let nsec = 0;
    Metadata {
        mode: 0o755,
        atime: Time { sec, nsec },
        mtime: Time { sec, nsec },
        ..Metadata::default()
    }
}

/// The four bits that stand for a path's `hash` in the Bloom filter, each as a word index and a
/// mask.
fn filter_bits(hash: u64) -> impl Iterator<Item = (usize, u64)> {
    let bits = (0..4).map(move |n| hash.wrapping_add(((hash >> 32) | 1) * n));
    bits.map(|bit| ((bit / 64) as usize % FILTER_WORDS, 1 << (bit % 64)))
}

impl<'w> Resolver<'w> {
    /// For the directory `top`, which is new and empty unless it has `existing` attributes.
    pub fn new(writer: &'w mut Writer, top: Handle, existing: Option<&Attr>) -> Resolver<'w> {
        let top = Entry {
            handle: top,
            is_filtered: existing.is_none(),
            times: Cell::new(existing.map(|a| (a.atime, a.mtime)).unwrap_or_default()),
            ..Entry::default()
        };
        let mut this = Resolver {
            writer,
            top: Rc::new(top),
            cache: HashMap::new(),
            created: Chain::default(),
            resolved: Chain::default(),
            bytes: 0,
            last_id: 0,
            filter: vec![0; FILTER_WORDS],
            hasher: RandomState::new(),
        };
        if existing.is_none() {
            this.defer_metadata(&this.top.clone(), implied_metadata(), ".");
        }
        this
    }

    /// The entry with this path, if it exists.
    pub fn resolve(&mut self, names: &[&[u8]]) -> Outcome<Option<Rc<Entry>>> {
        let Some((name, parents)) = names.split_last() else {
            return Ok(Some(self.top.clone()));
        };
        match self.parent(parents)? {
            Some(dir) => self.find(&dir, name),
            None => Ok(None),
        }
    }

    /// The directory with this path, if it exists.
    fn parent(&mut self, names: &[&[u8]]) -> Outcome<Option<Rc<Entry>>> {
        let missing = self.resolved.rewind(names);
        let mut dir = self.resolved.last().unwrap_or(&self.top).clone();
        for name in missing {
            let Some(found) = self.find(&dir, name)? else {
                return Ok(None);
            };
            dir = found;
            self.check_directory(&dir)?;
            self.resolved.push(name, dir.clone());
        }
        Ok(Some(dir))
    }

    /// The directory with this path.  Missing directories are created.
    pub fn directory(&mut self, names: &[&[u8]]) -> Outcome<Rc<Entry>> {
        let missing = self.created.rewind(names);
        let mut dir = self.created.last().unwrap_or(&self.top).clone();
        for name in missing {
            dir = match self.find(&dir, name)? {
                Some(found) => found,
                None => self.create_directory(&dir, name)?,
            };
            self.check_directory(&dir)?;
            self.created.push(name, dir.clone());
        }
        Ok(dir)
    }

    /// Creates a directory, which gets default metadata unless the archive supplies its own.
    pub fn create_directory(&mut self, dir: &Entry, name: &[u8]) -> Outcome<Rc<Entry>> {
        let handle = self.writer.create(&dir.handle, name, Kind::Dir)?;
        let created = self.record(dir, name, handle, Type::Dir);
        self.defer_metadata(&created, implied_metadata(), "directory");
        Ok(created)
    }

    fn check_directory(&self, entry: &Entry) -> Outcome {
        let checked = entry.kind.check_directory();
        checked.map_err(|failure| failure.at(self.writer.label()))
    }

    /// Whether unfinished steps may involve this name.
    pub fn is_cached(&self, dir: &Entry, name: &[u8]) -> bool {
        self.cache.contains_key(&(dir.id, name.to_vec()))
    }

    /// Looks up `name` in `dir`, and caches the result.  raftd is asked only if the name is not
    /// cached and the Bloom filter of created paths cannot rule it out.
    pub fn find(&mut self, dir: &Entry, name: &[u8]) -> Outcome<Option<Rc<Entry>>> {
        if let Some(entry) = self.cache.get(&(dir.id, name.to_vec())) {
            return Ok(Some(entry.clone()));
        }
        let path_hash = self.hasher.hash_one((dir.path_hash, name));
        let is_set = |(at, mask)| self.filter.get(at).is_some_and(|w: &u64| w & mask != 0);
        if dir.is_filtered && !filter_bits(path_hash).all(is_set) {
            return Ok(None);
        }
        let Some(attr) = self.writer.lookup(&dir.handle, name)? else {
            return Ok(None);
        };
        let entry = Entry {
            handle: attr.ino.into(),
            kind: match (attr.is_dir(), attr.is_symlink()) {
                (true, _) => Type::Dir,
                (_, true) => Type::Symlink,
                _ => Type::Other,
            },
            path_hash,
            is_filtered: self.top.is_filtered,
            times: Cell::new((attr.atime, attr.mtime)),
            ..Entry::default()
        };
        Ok(Some(self.insert(dir, name, entry)))
    }

    /// Records a name that the caller has created.
    pub fn record(&mut self, dir: &Entry, name: &[u8], handle: Handle, kind: Type) -> Rc<Entry> {
        let path_hash = self.hasher.hash_one((dir.path_hash, name));
        for (at, mask) in filter_bits(path_hash) {
            if let Some(word) = self.filter.get_mut(at) {
                *word |= mask;
            }
        }
        dir.is_changed.set(true);
        let entry = Entry {
            handle,
            kind,
            path_hash,
            is_filtered: true,
            ..Entry::default()
        };
        self.insert(dir, name, entry)
    }

    /// Gives `entry` an ID, and caches it as `name` in `dir`.
    fn insert(&mut self, dir: &Entry, name: &[u8], mut entry: Entry) -> Rc<Entry> {
        self.last_id += 1;
        entry.id = self.last_id;
        self.bytes += ENTRY_BYTES + name.len();
        let entry = Rc::new(entry);
        self.cache.insert((dir.id, name.to_vec()), entry.clone());
        entry
    }

    /// Removes a path, if it exists, with everything below it.  None of that may have
    /// unfinished steps, and the path must not be used again before `commit`.
    pub fn remove(&mut self, names: &[&[u8]]) -> Outcome {
        let Some((name, parents)) = names.split_last() else {
            return Ok(());
        };
        let Some(dir) = self.parent(parents)? else {
            return Ok(());
        };
        let Some(attr) = self.writer.lookup(&dir.handle, name)? else {
            return Ok(());
        };
        dir.is_changed.set(true);
        self.writer
            .remove(&dir.handle, name, attr.ino, attr.is_dir())
    }

    /// Notes the metadata of a directory for the next `commit`.
    pub fn defer_metadata(&mut self, dir: &Entry, metadata: Metadata, label: &str) {
        let xattrs = metadata.xattrs.iter();
        self.bytes += label.len() + xattrs.map(|(n, v)| n.len() + v.len() + 96).sum::<usize>();
        dir.times.set((metadata.atime, metadata.mtime));
        dir.metadata
            .replace(Some(Box::new((metadata, label.into()))));
    }

    /// If the cache is full, empties it with `commit`, which makes the caller's entries invalid.
    pub fn trim(&mut self) -> Outcome {
        if self.bytes > CACHE_MAX {
            self.commit()
        } else {
            Ok(())
        }
    }

    /// Sets the deferred metadata of directories, waits until all queued changes are committed, and
    /// empties the cache.  The caller's entries become invalid.
    pub fn commit(&mut self) -> Outcome {
        let label = self.writer.label();
        let entries = self.cache.drain().map(|(_, entry)| entry);
        for entry in entries.chain([self.top.clone()]) {
            let is_changed = entry.is_changed.take();
            let (atime, mtime) = entry.times.get();
            if let Some(deferred) = entry.metadata.take() {
                self.writer.set_label(deferred.1);
                self.writer.set_metadata(&entry.handle, &deferred.0, None)?;
            } else if is_changed {
                self.writer.set_label("directory");
                self.writer.set_times(&entry.handle, atime, mtime)?;
            }
        }
        for chain in [&self.created, &self.resolved] {
            let mut parent = self.top.id;
            for (name, dir) in &chain.0 {
                self.cache.insert((parent, name.clone()), dir.clone());
                parent = dir.id;
            }
        }
        self.writer.set_label(label);
        self.bytes = 0;
        self.writer.flush()
    }
}
