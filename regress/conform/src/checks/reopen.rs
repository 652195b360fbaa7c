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

//! Close-to-open: after another node has changed what a path leads to, an open by that path
//! reaches the current file, and what it writes is not lost.

use super::{Check, Load};
use crate::fault::{Result, expect_error};
use crate::files::{self, expect_data};
use crate::node::is_openbsd;
use crate::run::{Run, Trial};
use nix::errno::Errno;
use nix::fcntl::OFlag;
use std::path::Path;

const OLD: &str = "the old contents";
/// Longer than `OLD` and shorter, because a stale size hides only one of them.
const NEW: [&str; 2] = ["THE NEW CONTENTS, WHICH ARE LONGER", "NEW CONTENTS"];
const WRITTEN: &str = "written";

#[derive(Clone, Copy, PartialEq)]
enum Change {
    Rename,
    Unlink,
    Overwrite,
    Directory,
    Symlink,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Access {
    Read,
    Write,
    Create,
    Truncate,
}

const ACCESSES: [Access; 4] = [
    Access::Read,
    Access::Write,
    Access::Create,
    Access::Truncate,
];

pub fn checks() -> Vec<Check> {
    let changes = [
        (Change::Rename, "rename", "a rename over the file"),
        (Change::Unlink, "unlink", "its removal"),
        (Change::Overwrite, "overwrite", "an overwrite"),
        (
            Change::Directory,
            "directory",
            "a new directory in its path",
        ),
        (
            Change::Symlink,
            "symlink",
            "a new symbolic link in its path",
        ),
    ];
    let mut checks = Vec::new();
    for (change, name, event) in changes {
        for (held, prefix, file) in [(false, "open", "a file"), (true, "reopen", "an open file")] {
            for load in [Load::Rare, Load::Busy] {
                let guarantee = format!("open of {file} is current after {event}");
                let body = move |run: &Run| {
                    run.trials(
                        |trial| change.prepare(trial),
                        |trial| attempt(run, trial, change, held),
                    )
                };
                checks.push(Check::new(format!("{prefix}-{name}"), guarantee, body).under(load));
            }
        }
    }
    checks
}

fn new_contents(trial: &Trial) -> &'static str {
    NEW[trial.variant / ACCESSES.len() % NEW.len()]
}

impl Change {
    fn path(self) -> &'static str {
        match self {
            Change::Directory | Change::Symlink => "d/f",
            _ => "f",
        }
    }

    fn prepare(self, trial: &Trial) -> Result {
        let dir = &trial.writer_dir;
        let new = new_contents(trial);
        let subdir = |name: &str, data| {
            files::mkdir(&dir.join(name))?;
            files::create(&dir.join(name).join("f"), data)
        };
        match self {
            Change::Unlink | Change::Overwrite => files::create(&dir.join("f"), OLD),
            Change::Rename => {
                files::create(&dir.join("f"), OLD)?;
                files::create(&dir.join("next"), new)
            }
            Change::Directory => subdir("d", OLD).and_then(|()| subdir("next", new)),
            Change::Symlink => {
                subdir("old", OLD)?;
                subdir("new", new)?;
                files::symlink("old", &dir.join("d"))?;
                files::symlink("new", &dir.join("next"))
            }
        }
    }

    fn make(self, dir: &Path, new: &str) -> Result {
        match self {
            Change::Rename => files::rename(&dir.join("next"), &dir.join("f")),
            Change::Unlink => files::unlink(&dir.join("f")),
            Change::Overwrite if new.len() < OLD.len() => {
                files::write_with(&dir.join("f"), OFlag::O_TRUNC, new)
            }
            Change::Overwrite => files::write_with(&dir.join("f"), OFlag::empty(), new),
            Change::Directory => {
                files::rename(&dir.join("d"), &dir.join("old"))?;
                files::rename(&dir.join("next"), &dir.join("d"))
            }
            Change::Symlink => files::rename(&dir.join("next"), &dir.join("d")),
        }
    }
}

fn attempt(run: &Run, trial: &Trial, change: Change, held: bool) -> Result {
    let access = ACCESSES[trial.variant % ACCESSES.len()];
    let path = trial.reader_dir.join(change.path());
    let new = new_contents(trial);

    // OpenBSD shares one handle for each access mode, and sends no OPEN while it exists.
    let mut open_files = Vec::new();
    if held {
        run.pace(trial.reader);
        open_files.push(files::open(&path, OFlag::O_RDONLY)?);
        // Its open lock would keep the other node from writing to the file.
        let would_exclude = is_openbsd() && change == Change::Overwrite;
        if trial.variant % 3 == 1 && !would_exclude {
            open_files.push(files::open(&path, OFlag::O_WRONLY)?);
        }
    }
    run.pace(trial.reader);
    expect_data(&path, OLD)?;

    // No pause may come between the change and the open.
    run.pace(trial.reader);
    change.make(&trial.writer_dir, new)?;
    let current = (change != Change::Unlink).then_some(new);
    let result = use_path(&path, access, current).and_then(|expected| {
        open_files.into_iter().try_for_each(files::close)?;
        let Some(expected) = expected else {
            return Ok(());
        };
        run.pace(trial.writer);
        expect_data(&trial.writer_dir.join(change.path()), &expected)
    });
    result.map_err(|fault| fault.within(format_args!("{access:?}")))
}

/// Opens a path whose file has the contents `current`, or does not exist.  Returns the contents
/// that it must have afterwards, if it was written to.
fn use_path(path: &Path, access: Access, current: Option<&str>) -> Result<Option<String>> {
    let write = |flags| files::write_with(path, flags, WRITTEN);
    let result = match (access, current) {
        (Access::Read, Some(current)) => return expect_data(path, current).map(|()| None),
        (Access::Read, None) => files::read(path).map(drop),
        (Access::Write, _) => write(OFlag::empty()),
        (Access::Create, _) => write(OFlag::O_CREAT),
        (Access::Truncate, _) => write(OFlag::O_TRUNC),
    };
    let rest = match (access, current) {
        (Access::Create, None) | (Access::Truncate, Some(_)) => "",
        (_, Some(current)) => &current[WRITTEN.len()..],
        (_, None) => return expect_error("open", result, Errno::ENOENT).map(|()| None),
    };
    result.map(|()| Some(format!("{WRITTEN}{rest}")))
}
