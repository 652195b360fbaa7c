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

//! Moves through a local tree of any depth with one descriptor, and lists directories of any size
//! in order.

use common::fs::InodeNo;
use common::sys::dir::{Dir, Inode};
use std::collections::BinaryHeap;
use std::io;

/// The most names of one directory that are in memory.  A larger directory is read repeatedly.
const BATCH: usize = 50_000;
/// Only the innermost directories keep their names in memory.  The others read them again.
const LEVELS_KEPT: usize = 8;

pub struct Cursor {
    pub dir: Dir,
    /// The directories above `dir`, from the top.
    above: Vec<InodeNo>,
}

/// The error for a file that another program has moved or replaced.
pub fn moved_error() -> io::Error {
    io::Error::other("changed by another program: run the mirror again")
}

impl Cursor {
    pub fn new(top: &Dir) -> io::Result<Cursor> {
        let dir = top.open_dir(b".")?;
        let above = Vec::new();
        Ok(Cursor { dir, above })
    }

    pub fn is_at_top(&self) -> bool {
        self.above.is_empty()
    }

    /// Enters the subdirectory `name`.  It remembers the inode of the present directory, so that
    /// `ascend` notices if another program has moved the subdirectory.
    pub fn descend(&mut self, name: &[u8]) -> io::Result<()> {
        let child = self.dir.open_dir(name)?;
        self.above.push(Inode::Open(&self.dir.0).stat()?.ino);
        self.dir = child;
        Ok(())
    }

    /// Returns to the directory of the last `descend`.  At the top it does nothing.
    pub fn ascend(&mut self) -> io::Result<()> {
        if let Some(ino) = self.above.pop() {
            self.dir = self.dir.open_dir(b"..")?;
            if Inode::Open(&self.dir.0).stat()?.ino != ino {
                return Err(moved_error());
            }
        }
        Ok(())
    }
}

/// The names of one directory, in bytewise order.
#[derive(Default)]
pub struct Names {
    /// The next names, in reverse order.
    batch: Vec<Vec<u8>>,
    /// The name that was returned last.
    after: Vec<u8>,
    is_last_batch: bool,
}

impl Names {
    /// Returns the next name, unless it is greater than `limit`.
    pub fn next(&mut self, dir: &Dir, limit: Option<&[u8]>) -> io::Result<Option<Vec<u8>>> {
        if self.batch.is_empty() && !self.is_last_batch {
            self.read(dir)?;
        }
        let is_due = |name: &mut Vec<u8>| limit.is_none_or(|limit| name.as_slice() <= limit);
        let name = self.batch.pop_if(is_due);
        name.iter().for_each(|name| self.after.clone_from(name));
        Ok(name)
    }

    /// Adds the listing of a subdirectory to `levels`, which has one for each directory from the
    /// top.  The one `LEVELS_KEPT` further up frees its names, and reads them again later.
    pub fn push(levels: &mut Vec<Names>) {
        levels.push(Names::default());
        if let Some(outer) = levels.iter_mut().nth_back(LEVELS_KEPT) {
            outer.is_last_batch &= outer.batch.is_empty();
            outer.batch = Vec::new();
        }
    }

    /// Reads the whole directory, and keeps the first `BATCH` names that sort after the last one
    /// returned.  That bounds the memory for a directory of any size.
    fn read(&mut self, dir: &Dir) -> io::Result<()> {
        let mut least = BinaryHeap::<Vec<u8>>::new();
        dir.for_each_name(|name| {
            let fits = least.len() < BATCH || least.peek().is_some_and(|last| name < &last[..]);
            if fits && name > &self.after[..] {
                least.push(name.into());
            }
            if least.len() > BATCH {
                least.pop();
            }
        })?;
        self.is_last_batch = least.len() < BATCH;
        self.batch = least.into_sorted_vec();
        self.batch.reverse();
        Ok(())
    }
}
