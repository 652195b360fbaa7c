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

//! The on-disk state of a resync, in which the node copies a peer's state (repair/resync.rs).
//!
//! ```text
//! resync     text, one line:
//!              begun     file data may not match the metadata: nothing is applied or served
//!              whole N   the copy is complete; the next start replaces meta by meta.new
//!              upto N    it has done so; file data may be as of entry N, until a checkpoint is too
//! meta.new/  the peer's metadata, as of one entry
//! ```
//!
//! In the state `begun`, `meta` does not change.  The files to compare are those whose version
//! differs between `meta` and `meta.new`, and those that an earlier attempt may have changed
//! (resync_history.rs).
//! The finished copy resembles the state after a crash: metadata as of one entry, and file data as
//! of that or later ones.  Replaying the log makes them consistent.  Until then, ../undo/ keeps
//! the former state.

use super::resync_history;
use crate::env::file::fs::{self, remove_dir_all, remove_file, rename};
use crate::env::file::{self, sync_dir};
use crate::store::undo::files::KEPT_META;
use crate::store::with_context;
use crate::util::{ignore_missing, invalid};
use std::path::{Path, PathBuf};
use std::{fmt, io};

const MARK: &str = "resync";
const META: &str = "meta";
const META_NEW: &str = "meta.new";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resync {
    Begun,
    Complete(u64),
    Upto(u64),
}

impl fmt::Display for Resync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resync::Begun => f.write_str("begun"),
            Resync::Complete(upto) => write!(f, "whole {upto}"),
            Resync::Upto(upto) => write!(f, "upto {upto}"),
        }
    }
}

impl Resync {
    fn parse(text: &str) -> Option<Resync> {
        let line = text.strip_suffix('\n')?;
        match line.split_once(' ') {
            None if line == "begun" => Some(Resync::Begun),
            Some(("whole", upto)) => Some(Resync::Complete(upto.parse().ok()?)),
            Some(("upto", upto)) => Some(Resync::Upto(upto.parse().ok()?)),
            _ => None,
        }
    }

    /// Reads the marker, if there is one.
    pub fn load(dir: &Path) -> io::Result<Option<Resync>> {
        let parse = |text: String| Resync::parse(&text).ok_or_else(|| invalid("invalid data"));
        file::read_optional(&dir.join(MARK))
            .and_then(|text| text.map(parse).transpose())
            .map_err(|e| with_context(MARK, &e))
    }

    /// Reads the marker, if there is one.  If the copy is complete, also installs the new metadata.
    /// `has_old_copy` means that the former ones must be kept (../undo/).
    pub fn of(dir: &Path, has_old_copy: bool) -> io::Result<Option<Resync>> {
        let found = Resync::load(dir)?;
        match found {
            Some(Resync::Complete(upto)) => {
                replace_meta(dir, has_old_copy)?;
                resync_history::reset(dir, upto)?;
            }
            // A crash in `end`, a salvage or an older release may have left the history.
            None => resync_history::remove(dir)?,
            Some(Resync::Begun | Resync::Upto(_)) => {}
        }
        Ok(found)
    }

    /// Writes the marker durably.
    pub fn mark(self, dir: &Path) -> io::Result<()> {
        file::replace(dir, MARK, 0o644, format!("{self}\n").as_bytes())
    }
}

/// Whether `meta.new`, if it exists, is a complete copy of a peer's metadata.
pub(crate) fn is_complete(dir: &Path) -> bool {
    let text = fs::read_to_string(dir.join(MARK)).unwrap_or_default();
    matches!(Resync::parse(&text), Some(Resync::Complete(_)))
}

/// Creates an empty directory for a peer's metadata.
pub(crate) fn new_meta(dir: &Path) -> io::Result<PathBuf> {
    let new = dir.join(META_NEW);
    file::inodes::create_dir(&new)?;
    // Reuse the directory of an earlier attempt: there are only a few spare ones.
    for entry in fs::read_dir(&new)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            remove_dir_all(entry.path())?;
        } else {
            remove_file(entry.path())?;
        }
    }
    Ok(new)
}

/// Removes the peer's metadata, when the resync is abandoned.
pub(crate) fn remove_new_meta(dir: &Path) -> io::Result<()> {
    ignore_missing(remove_dir_all(dir.join(META_NEW)))
}

/// Replaces `meta` by `meta.new`.  Safe to repeat after a crash.
fn replace_meta(dir: &Path, has_old_copy: bool) -> io::Result<()> {
    let new = dir.join(META_NEW);
    if new.exists() {
        // After an earlier resync that was not finished, the old copy has its database already.
        if has_old_copy && !dir.join(KEPT_META).try_exists()? {
            rename(dir.join(META), dir.join(KEPT_META))?;
        }
        ignore_missing(remove_dir_all(dir.join(META)))?;
        rename(&new, dir.join(META))?;
        sync_dir(dir)?;
    }
    Ok(())
}

/// Removes the marker durably, and then the history.
pub(crate) fn end(dir: &Path) -> io::Result<()> {
    match remove_file(dir.join(MARK)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => {}
        removed => removed.and_then(|()| sync_dir(dir))?,
    }
    resync_history::remove(dir)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_marks_do_not_collide() {
        let dir = crate::store::test_dir("begun");
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..10).for_each(|_| Resync::Begun.mark(&dir).unwrap()));
            }
        });
        assert_eq!(Resync::of(&dir, false).unwrap(), Some(Resync::Begun));
        remove_dir_all(dir).unwrap();
    }

    #[test]
    fn an_interrupted_install_is_completed() {
        let dir = crate::store::test_dir("resync");
        assert_eq!(Resync::of(&dir, false).unwrap(), None);
        Resync::Begun.mark(&dir).unwrap();
        assert_eq!(Resync::of(&dir, false).unwrap(), Some(Resync::Begun));
        fs::create_dir(dir.join(META)).unwrap();
        for steps in 0..3 {
            let new = new_meta(&dir).unwrap();
            let text = format!("{steps}");
            fs::write(new.join("data"), &text).unwrap();
            Resync::Complete(7).mark(&dir).unwrap();
            if steps > 0 {
                remove_dir_all(dir.join(META)).unwrap();
            }
            if steps > 1 {
                rename(&new, dir.join(META)).unwrap();
            }
            for _ in 0..2 {
                assert_eq!(Resync::of(&dir, false).unwrap(), Some(Resync::Complete(7)));
            }
            end(&dir).unwrap();
            assert_eq!(Resync::of(&dir, false).unwrap(), None);
            let found = fs::read_to_string(dir.join(META).join("data"));
            assert_eq!(found.unwrap(), text);
            assert!(!new.exists());
        }
        for bad in ["", "begun", "whole\n", "upto x\n"] {
            fs::write(dir.join(MARK), bad).unwrap();
            assert!(Resync::of(&dir, false).is_err());
        }
        remove_dir_all(dir).unwrap();
    }
}
