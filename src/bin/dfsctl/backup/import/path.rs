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

//! The paths in an archive.

use crate::backup::format::check_path;
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use common::fs::{FsError, check_name};

/// The most characters of a path that a message shows.
const LABEL_MAX: usize = 1024;

/// The components of a path; none for the top directory.  An absolute path begins there too.
pub fn names(path: &[u8]) -> Outcome<Vec<&[u8]>> {
    check_path(path)?;
    let names = path.split(|&byte| byte == b'/');
    let check = |name| match check_name(name) {
        Ok(()) => Ok(name),
        Err(_) if name == b".." => Err(Failure::error("a name with .. is not allowed")),
        Err(FsError::Invalid) => Err(Failure::error("a name with a NUL byte is not allowed")),
        Err(e) => Err(Failure::error(e)),
    };
    let names = names.filter(|name| !matches!(*name, b"" | b"."));
    names.map(check).collect()
}

/// A path as a message shows it.
pub fn label(path: &[u8]) -> String {
    match path
        .get(..LABEL_MAX)
        .filter(|start| start.len() < path.len())
    {
        Some(start) => escape(start) + "...",
        None => escape(path),
    }
}

/// The directories on one path, each with its name.  The next path usually shares most of them, so
/// remembering them keeps the lookups for a member independent of its depth.
pub struct Chain<T>(pub Vec<(Vec<u8>, T)>);

impl<T> Default for Chain<T> {
    fn default() -> Chain<T> {
        Chain(Vec::new())
    }
}

impl<T> Chain<T> {
    /// Keeps the directories with which `names` begins, and returns the other names.
    pub fn rewind<'n>(&mut self, names: &'n [&'n [u8]]) -> &'n [&'n [u8]] {
        let pairs = self.0.iter().zip(names);
        let shared = pairs.take_while(|((ours, _), name)| ours == *name).count();
        self.0.truncate(shared);
        names.get(shared..).unwrap_or_default()
    }

    pub fn push(&mut self, name: &[u8], dir: T) {
        self.0.push((name.into(), dir));
    }

    pub fn last(&self) -> Option<&T> {
        self.0.last().map(|(_, dir)| dir)
    }
}
