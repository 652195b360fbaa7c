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

//! Removes each local name that the snapshot lacks, or has with another file type, and sets the
//! copies of renamed files aside.

use super::Label;
use super::cursor::{Cursor, Names};
use super::moves::Moves;
use super::own::{LOST_FOUND, OWN, has_empty_lost_found};
use crate::backup::diff::{Pair, Step, Walk};
use crate::backup::tree::Node;
use crate::files::report::Outcome;
use crate::files::session::Session;
use common::fs::S_IFMT;
use common::sys::dir::Dir;
use std::io;

struct Prune<'a> {
    moves: &'a mut Moves,
    cursor: Cursor,
    /// The remaining local names of each directory from the top to the cursor.
    levels: Vec<Names>,
}

/// The first pass of a mirror: removes each local name below `top` that the snapshot's directory
/// `root` lacks or has with another file type.  Copies of renamed files are set aside in `moves`.
pub fn prune(
    session: &mut Session,
    root: &Node,
    top: &Dir,
    moves: &mut Moves,
    label: &Label,
) -> Outcome {
    let mut prune = Prune {
        moves,
        cursor: Cursor::new(top).map_err(|e| label.failure(b"", e))?,
        levels: vec![Names::default()],
    };
    let mut walk = Walk::single(Some(root.clone()));
    while let Some(step) = walk.next(session)? {
        let done = match step {
            Step::Entry(Pair {
                new: Some(node), ..
            }) if !walk.path().is_empty() => prune.prune_up_to(&mut walk, &node),
            Step::Entry(_) => Ok(()),
            Step::Leave(_) => prune.leave(),
            Step::Unreadable(failure) => return Err(failure),
        };
        done.map_err(|e| label.failure(walk.path(), e))?;
    }
    Ok(())
}

impl Prune<'_> {
    /// Handles one entry of the snapshot: removes the local names that sort before it, and the
    /// local file of its name if that has another type.  The walk descends only if both are
    /// directories.
    fn prune_up_to(&mut self, walk: &mut Walk, node: &Node) -> io::Result<()> {
        let name = walk.name();
        let local = if self.remove_before(Some(name))? && walk.path() != OWN {
            self.cursor.dir.stat(name)?
        } else {
            None
        };
        match local {
            Some(local) if local.mode & S_IFMT != node.kind() => self.remove(name.into())?,
            Some(local) if local.is_dir() => {
                Names::push(&mut self.levels);
                return self.cursor.descend(name);
            }
            Some(local) => {
                self.moves
                    .set_aside(&self.cursor.dir, name, &local, Some(node))?;
            }
            None => {}
        }
        walk.skip();
        Ok(())
    }

    /// Removes the local names after the snapshot's last entry, and returns to the parent
    /// directory.
    fn leave(&mut self) -> io::Result<()> {
        self.remove_before(None)?;
        self.levels.pop();
        self.cursor.ascend()
    }

    /// Removes the local names of the current directory that sort before `limit` and were not
    /// visited yet, since the snapshot lacks them.  None removes all the rest.  Returns whether
    /// `limit` exists.
    fn remove_before(&mut self, limit: Option<&[u8]>) -> io::Result<bool> {
        while let Some(names) = self.levels.last_mut() {
            let Some(name) = names.next(&self.cursor.dir, limit)? else {
                break;
            };
            if Some(&name[..]) == limit {
                return Ok(true);
            }
            let stays = self.cursor.is_at_top()
                && (name == OWN || (name == LOST_FOUND && has_empty_lost_found(&self.cursor.dir)));
            if !stays {
                self.remove(name)?;
            }
        }
        Ok(false)
    }

    /// Removes a file, or a directory with all that is below it.
    fn remove(&mut self, name: Vec<u8>) -> io::Result<()> {
        let cursor = &mut self.cursor;
        let mut next = Some(name);
        let mut entered = Vec::new();
        let mut levels = Vec::new();
        loop {
            if let Some(name) = next {
                match cursor.dir.stat(&name)? {
                    Some(local) if local.is_dir() => {
                        cursor.descend(&name)?;
                        entered.push(name);
                        Names::push(&mut levels);
                    }
                    Some(local) if self.moves.set_aside(&cursor.dir, &name, &local, None)? => {}
                    Some(_) => cursor.dir.unlink(&name)?,
                    None => {}
                }
            } else if let Some(name) = entered.pop() {
                levels.pop();
                cursor.ascend()?;
                cursor.dir.rmdir(&name)?;
            }
            let Some(names) = levels.last_mut() else {
                return Ok(());
            };
            next = names.next(&cursor.dir, None)?;
        }
    }
}
