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

//! On the disk of a node that takes the tree of others (../resync.rs).
//!
//! ```text
//! resync     text, one line:
//!              begun     files may have contents of other entries than the metadata:
//!                        the log is not applied, and nothing is shown
//!              whole N   meta.new takes the place of meta at the next start, and the
//!                        log goes on from there
//!              upto N    they do; contents may be as of entry N, until a checkpoint is
//! meta.new/  metadata of another node as of one of its checkpoints
//! ```
//!
//! While it has begun, `meta` stays as it was and tells which files are to be
//! looked at: those of which it has another version than `meta.new`.  Versions only
//! grow, so that this is right however often it begins anew.  What has come when it
//! is whole is like the remains of a crash: the metadata as of one entry, contents as
//! of that or of later ones, and the log from there on makes both agree.

use crate::env::file::{self, sync_dir};
use crate::util::ignore_missing;
use std::fs::{self, create_dir, remove_dir_all, remove_file, rename};
use std::path::{Path, PathBuf};
use std::{fmt, io};

const MARK: &str = "resync";
const META: &str = "meta";
const META_NEW: &str = "meta.new";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Resync {
    Begun,
    Whole(u64),
    Upto(u64),
}

impl fmt::Display for Resync {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Resync::Begun => f.write_str("begun"),
            Resync::Whole(upto) => write!(f, "whole {upto}"),
            Resync::Upto(upto) => write!(f, "upto {upto}"),
        }
    }
}

impl Resync {
    fn parse(text: &str) -> Option<Resync> {
        let line = text.strip_suffix('\n')?;
        match line.split_once(' ') {
            None if line == "begun" => Some(Resync::Begun),
            Some(("whole", upto)) => Some(Resync::Whole(upto.parse().ok()?)),
            Some(("upto", upto)) => Some(Resync::Upto(upto.parse().ok()?)),
            _ => None,
        }
    }

    /// None: there is none.  Whole: what has come is in its place.
    pub fn of(dir: &Path) -> io::Result<Option<Resync>> {
        let Some(text) = file::read_optional(&dir.join(MARK))? else {
            return Ok(None);
        };
        let found = Resync::parse(&text).ok_or(io::ErrorKind::InvalidData)?;
        if let Resync::Whole(_) = found {
            replace_meta(dir)?;
        }
        Ok(Some(found))
    }

    /// From now on, durably.
    pub fn mark(self, dir: &Path) -> io::Result<()> {
        file::replace(dir, MARK, 0o644, format!("{self}\n").as_bytes())
    }
}

/// Whether `meta.new`, if it exists, has all metadata of another node.
pub(crate) fn is_whole(dir: &Path) -> bool {
    let text = fs::read_to_string(dir.join(MARK)).unwrap_or_default();
    matches!(Resync::parse(&text), Some(Resync::Whole(_)))
}

/// An empty directory for the metadata of another node.
pub(crate) fn new_meta(dir: &Path) -> io::Result<PathBuf> {
    let new = dir.join(META_NEW);
    ignore_missing(remove_dir_all(&new))?;
    create_dir(&new)?;
    Ok(new)
}

/// Does what is left of that.
fn replace_meta(dir: &Path) -> io::Result<()> {
    let new = dir.join(META_NEW);
    if new.exists() {
        ignore_missing(remove_dir_all(dir.join(META)))?;
        rename(&new, dir.join(META))?;
        sync_dir(dir)?;
    }
    Ok(())
}

/// A checkpoint has all that may have been in the files, or there was nothing to take.
pub(crate) fn end(dir: &Path) -> io::Result<()> {
    match remove_file(dir.join(MARK)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_dir(dir)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn concurrent_marks_do_not_collide() {
        let dir = std::env::temp_dir().join(format!("dfsd-begun-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        std::thread::scope(|scope| {
            for _ in 0..4 {
                scope.spawn(|| (0..10).for_each(|_| Resync::Begun.mark(&dir).unwrap()));
            }
        });
        assert_eq!(Resync::of(&dir).unwrap(), Some(Resync::Begun));
        remove_dir_all(dir).unwrap();
    }

    #[test]
    fn an_interrupted_install_is_completed() {
        let dir = std::env::temp_dir().join(format!("dfsd-resync-{}", std::process::id()));
        fs::create_dir(&dir).unwrap();
        assert_eq!(Resync::of(&dir).unwrap(), None);
        Resync::Begun.mark(&dir).unwrap();
        assert_eq!(Resync::of(&dir).unwrap(), Some(Resync::Begun));
        fs::create_dir(dir.join(META)).unwrap();
        for steps in 0..3 {
            let new = new_meta(&dir).unwrap();
            let text = format!("{steps}");
            fs::write(new.join("data"), &text).unwrap();
            Resync::Whole(7).mark(&dir).unwrap();
            if steps > 0 {
                remove_dir_all(dir.join(META)).unwrap();
            }
            if steps > 1 {
                rename(&new, dir.join(META)).unwrap();
            }
            for _ in 0..2 {
                assert_eq!(Resync::of(&dir).unwrap(), Some(Resync::Whole(7)));
            }
            end(&dir).unwrap();
            assert_eq!(Resync::of(&dir).unwrap(), None);
            let found = fs::read_to_string(dir.join(META).join("data"));
            assert_eq!(found.unwrap(), text);
            assert!(!new.exists());
        }
        for bad in ["", "begun", "whole\n", "upto x\n"] {
            fs::write(dir.join(MARK), bad).unwrap();
            assert!(Resync::of(&dir).is_err());
        }
        remove_dir_all(dir).unwrap();
    }
}
