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

//! A transaction as the user has given it, and the parsing of its values.

use super::quote::{escape, printable};
use super::report::{Failure, Outcome};
use common::fs::NAME_MAX;
use common::sys::privilege;
use common::transaction::{Access, Expect, Version};
use std::ffi::{OsStr, OsString};
use std::fmt;
use std::fs::{self, File};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

/// The longest path, in bytes.
const PATH_MAX: usize = 4096;

#[derive(Debug, Default, PartialEq, Eq)]
pub struct Plan {
    pub conditions: Vec<Item<Expect>>,
    pub steps: Vec<Item<Action>>,
}

#[derive(Debug, PartialEq, Eq)]
pub struct Item<T> {
    /// Its line in a script.
    pub line: Option<usize>,
    pub path: UserPath,
    pub what: T,
}

#[derive(Debug, PartialEq, Eq)]
pub enum Action {
    Put(Source, Access),
    Mkdir(Access),
    Remove,
    Rename { to: UserPath, exchange: bool },
}

/// Local input.
#[derive(Debug, PartialEq, Eq)]
pub enum Source {
    Stdin,
    File(PathBuf),
}

/// An absolute path without `.` and `..`.  It may lead through a mount point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserPath(OsString);

impl Plan {
    /// One step, with an optional condition on the same path.
    pub fn single(path: UserPath, expect: Option<Expect>, what: Action) -> Plan {
        let line = None;
        let condition = expect.map(|what| {
            let path = path.clone();
            Item { line, path, what }
        });
        Plan {
            conditions: Vec::from_iter(condition),
            steps: vec![Item { line, path, what }],
        }
    }

    /// The steps in one line, such as "mkdir /a, put /a/x".
    pub fn summary(&self) -> String {
        let steps = self.steps.iter().map(|Item { path, what, .. }| match what {
            Action::Put(..) => format!("put {path}"),
            Action::Mkdir(_) => format!("mkdir {path}"),
            Action::Remove => format!("rm {path}"),
            Action::Rename { to, .. } => format!("rename {path} {to}"),
        });
        Vec::from_iter(steps).join(", ")
    }
}

impl<T> fmt::Display for Item<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.line {
            Some(line) => write!(f, "line {line}: {}", self.path),
            None => self.path.fmt(f),
        }
    }
}

impl Source {
    /// Checks that the file exists, so that a mistake is found before anything is uploaded.  It is
    /// opened later, because a script may name more files than a process can have open.
    pub fn file(path: PathBuf) -> Outcome<Source> {
        match fs::metadata(&path) {
            Ok(meta) if meta.is_dir() => Err(Failure::error("is a directory").at(path.display())),
            Ok(_) => Ok(Source::File(path)),
            Err(e) => Err(Failure::error(e).at(path.display())),
        }
    }

    pub fn open(&self) -> Outcome<File> {
        let file = match self {
            Source::Stdin => io::stdin().as_fd().try_clone_to_owned().map(File::from),
            Source::File(path) => File::open(path),
        };
        file.map_err(|e| Failure::error(e).at(self))
    }
}

impl fmt::Display for Source {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Stdin => f.write_str("stdin"),
            Source::File(path) => path.display().fmt(f),
        }
    }
}

impl UserPath {
    /// A path from the command line, whose names can be any that a mount accepts.
    pub fn from_os(word: &OsStr) -> Outcome<UserPath> {
        let bytes = word.as_bytes();
        if bytes.len() > PATH_MAX {
            return Err(Failure::error(format!(
                "path is longer than {PATH_MAX} bytes"
            )));
        }
        let path = UserPath(word.into());
        let has_name = |test: fn(&[u8]) -> bool| bytes.split(|byte| *byte == b'/').any(test);
        let problem = match bytes {
            _ if !bytes.starts_with(b"/") => "path must begin with /",
            _ if has_name(|name| matches!(name, b"." | b"..")) => "path must not contain . or ..",
            _ if has_name(|name| name.len() > NAME_MAX) => "name is longer than 255 bytes",
            _ => return Ok(path),
        };
        Err(Failure::error(problem).at(format_args!("\"{path}\"")))
    }

    /// A path from a script.  It must be printable, so that an editor shows what the script does.
    pub fn parse(text: &str) -> Outcome<UserPath> {
        let path = UserPath::from_os(text.as_ref())?;
        if printable(path.as_bytes()).is_some() {
            return Ok(path);
        }
        Err(Failure::error("path contains a control character").at(format_args!("\"{path}\"")))
    }

    pub fn has_slash(&self) -> bool {
        self.as_bytes().ends_with(b"/")
    }

    pub fn as_path(&self) -> &Path {
        Path::new(&self.0)
    }

    pub fn as_bytes(&self) -> &[u8] {
        self.0.as_bytes()
    }
}

/// The path as it was typed if that is printable, and otherwise as dfsctl ls shows it.
impl fmt::Display for UserPath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match printable(self.as_bytes()) {
            Some(text) => f.write_str(text),
            None => f.write_str(&escape(self.as_bytes())),
        }
    }
}

/// The mode and owner for a step that gives neither: only this process's umask is set.
pub fn default_access() -> Access {
    Access {
        umask: privilege::umask(),
        ..Access::default()
    }
}

pub fn version(text: &str) -> Outcome<Version> {
    let invalid = |()| Failure::error(format!("\"{text}\": not a version such as 4711.3"));
    text.parse().map_err(invalid)
}

pub fn mode(text: &str) -> Outcome<u32> {
    let mode = u32::from_str_radix(text, 8).ok();
    let mode = mode.filter(|mode| *mode <= 0o7777 && !text.starts_with('+'));
    mode.ok_or_else(|| Failure::error(format!("\"{text}\": not an octal mode such as 0644")))
}

/// Parses `user`, `user:group` or `:group`, each a number or a name on this machine.
pub fn owner(text: &str) -> Outcome<(Option<u32>, Option<u32>)> {
    let user = |name| {
        id("user", name, |name| {
            Ok(privilege::user(name)?.map(|u| u.uid))
        })
    };
    let group = |name| id("group", name, privilege::group);
    Ok(match text.split_once(':') {
        None => (Some(user(text)?), None),
        Some(("", name)) => (None, Some(group(name)?)),
        Some((first, name)) => (Some(user(first)?), Some(group(name)?)),
    })
}

/// Returns `name` as a number, or else the ID that `find` looks up for it.  `kind` is "user" or
/// "group", for the error message.
fn id(kind: &str, name: &str, find: fn(&str) -> io::Result<Option<u32>>) -> Outcome<u32> {
    let found = match name.parse() {
        // chown(2) takes the largest number to mean "unchanged", so no file can have it.
        Ok(number) => (number != u32::MAX).then_some(number),
        Err(_) => find(name).map_err(|e| Failure::error(e).at(name))?,
    };
    found.ok_or_else(|| Failure::error(format!("\"{name}\": no such {kind}")))
}
