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

//! The table under GUARANTEES in dfs(7): when each call is visible on other nodes.

use super::Check;
use crate::fault::{During, Fault, Result, expect, expect_error};
use crate::files::{self, expect_data, lstat};
use crate::node::is_openbsd;
use crate::run::Run;
use common::sys::dir::Inode;
use common::sys::mapping::Mapping;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::time::TimeVal;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

const OLD: &str = "old data";
const NEW: &str = "the new data";
const TIME: i64 = 1_000_000_000;
const OWNER: u32 = 32001;
const ATTRIBUTE: &[u8] = b"user.conform";

#[derive(Clone, Copy, PartialEq)]
enum Visible {
    OnReturn,
    /// On return, but on Linux only to a creation in the directory.
    ToCreation,
    Shortly,
}

#[derive(Clone, Copy, PartialEq)]
enum Needs {
    Nothing,
    Linux,
    Root,
}

/// What the name "f" is before the change.
enum Before {
    Nothing,
    File,
    Directory,
}

/// Both functions get a directory that `prepare` has filled.
pub struct Row {
    pub name: &'static str,
    before: Before,
    visible: Visible,
    needs: Needs,
    /// Returns the descriptor if the guarantee holds before it is closed.
    pub change: fn(&Path) -> Result<Option<File>>,
    verify: fn(&Path) -> Result,
}

impl Row {
    /// Why this row cannot be checked here.
    pub fn obstacle(&self) -> Option<&'static str> {
        match self.needs {
            Needs::Linux if is_openbsd() => Some("guaranteed only on Linux"),
            Needs::Root if !nix::unistd::geteuid().is_root() => Some("needs root"),
            _ => None,
        }
    }

    pub fn prepare(&self, dir: &Path) -> Result {
        match self.before {
            Before::Nothing => Ok(()),
            Before::Directory => files::mkdir(&dir.join("f")),
            Before::File => files::create(&dir.join("f"), OLD),
        }
    }

    pub fn observe(&self, run: &Run, dir: &Path) -> Result {
        match self.visible {
            Visible::Shortly => run.eventually(|| (self.verify)(dir)),
            Visible::ToCreation if !is_openbsd() => {
                refuses_creation(dir)?;
                run.eventually(|| (self.verify)(dir))
            }
            Visible::OnReturn | Visible::ToCreation => (self.verify)(dir),
        }
    }
}

fn closed(result: Result) -> Result<Option<File>> {
    result.map(|()| None)
}

fn written(dir: &Path, flags: OFlag) -> Result<File> {
    let file = files::open(&dir.join("f"), OFlag::O_WRONLY | flags)?;
    files::write(&file, NEW)?;
    Ok(file)
}

fn has_new_data(dir: &Path) -> Result {
    expect_data(&dir.join("f"), NEW)
}

fn is_gone(dir: &Path) -> Result {
    let opened = files::open(&dir.join("f"), OFlag::O_RDONLY);
    expect_error("open of the old name", opened, Errno::ENOENT)
}

fn refuses_creation(dir: &Path) -> Result {
    let created = files::open(&dir.join("f/new"), OFlag::O_WRONLY | OFlag::O_CREAT);
    expect_error("creation in the old directory", created, Errno::ENOENT)
}

pub const ROWS: &[Row] = &[
    Row {
        name: "create",
        before: Before::Nothing,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| files::open(&dir.join("new"), OFlag::O_WRONLY | OFlag::O_CREAT).map(Some),
        verify: |dir| expect("is a file", lstat(&dir.join("new"))?.is_file(), true),
    },
    Row {
        name: "mkdir",
        before: Before::Nothing,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(files::mkdir(&dir.join("new"))),
        verify: |dir| expect("is a directory", lstat(&dir.join("new"))?.is_dir(), true),
    },
    Row {
        name: "link",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(fs::hard_link(dir.join("f"), dir.join("new")).during("link")),
        verify: |dir| {
            expect(
                "inode",
                lstat(&dir.join("new"))?.ino(),
                lstat(&dir.join("f"))?.ino(),
            )
        },
    },
    Row {
        name: "symlink",
        before: Before::Nothing,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(files::symlink("target", &dir.join("new"))),
        verify: |dir| {
            let target = fs::read_link(dir.join("new")).during("readlink")?;
            expect("target", target, "target".into())
        },
    },
    Row {
        name: "rename",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(files::rename(&dir.join("f"), &dir.join("new"))),
        verify: |dir| is_gone(dir).and_then(|()| expect_data(&dir.join("new"), OLD)),
    },
    Row {
        name: "unlink",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(files::unlink(&dir.join("f"))),
        verify: is_gone,
    },
    Row {
        name: "rmdir",
        before: Before::Directory,
        visible: Visible::ToCreation,
        needs: Needs::Nothing,
        change: |dir| closed(fs::remove_dir(dir.join("f")).during("rmdir")),
        verify: is_gone,
    },
    Row {
        name: "truncate",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(nix::unistd::truncate(&dir.join("f"), 3).during("truncate")),
        verify: |dir| expect_data(&dir.join("f"), &OLD[..3]),
    },
    Row {
        name: "fallocate",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Linux,
        change: |dir| {
            let file = files::open(&dir.join("f"), OFlag::O_WRONLY)?;
            let punched = common::sys::file::punch(&file, 0, 3);
            punched
                .ok_or(Fault::new("fallocate: not supported"))?
                .during("fallocate")?;
            Ok(Some(file))
        },
        verify: |dir| expect_data(&dir.join("f"), &format!("\0\0\0{}", &OLD[3..])),
    },
    Row {
        name: "chmod",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| {
            closed(
                fs::set_permissions(dir.join("f"), Permissions::from_mode(0o600)).during("chmod"),
            )
        },
        verify: |dir| expect("mode", lstat(&dir.join("f"))?.mode() & 0o7777, 0o600),
    },
    Row {
        name: "chown",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Root,
        change: |dir| {
            closed(std::os::unix::fs::chown(dir.join("f"), Some(OWNER), None).during("chown"))
        },
        verify: |dir| expect("owner", lstat(&dir.join("f"))?.uid(), OWNER),
    },
    Row {
        name: "utimes",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| {
            let time = TimeVal::new(TIME, 0);
            closed(nix::sys::stat::utimes(&dir.join("f"), &time, &time).during("utimes"))
        },
        verify: |dir| expect("mtime", lstat(&dir.join("f"))?.mtime(), TIME),
    },
    Row {
        name: "setxattr",
        before: Before::File,
        visible: Visible::Shortly,
        needs: Needs::Linux,
        change: |dir| {
            let file = files::open(&dir.join("f"), OFlag::O_RDONLY)?;
            Inode::Open(&file)
                .set_xattr(ATTRIBUTE, Some(b"value"))
                .during("setxattr")?;
            Ok(Some(file))
        },
        verify: |dir| {
            let file = files::open(&dir.join("f"), OFlag::O_RDONLY)?;
            let all = Inode::Open(&file).xattrs().during("getxattr")?;
            expect(
                "has the attribute",
                all.contains(&(ATTRIBUTE.into(), b"value".into())),
                true,
            )
        },
    },
    Row {
        name: "write-close",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| closed(files::close(written(dir, OFlag::empty())?)),
        verify: has_new_data,
    },
    Row {
        name: "write-fsync",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| {
            let file = written(dir, OFlag::empty())?;
            file.sync_all().during("fsync")?;
            Ok(Some(file))
        },
        verify: has_new_data,
    },
    Row {
        name: "write-osync",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| written(dir, OFlag::O_SYNC).map(Some),
        verify: has_new_data,
    },
    Row {
        name: "write-oappend",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| written(dir, OFlag::O_APPEND).map(Some),
        verify: |dir| expect_data(&dir.join("f"), &format!("{OLD}{NEW}")),
    },
    Row {
        name: "mapping",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| {
            let file = files::open(&dir.join("f"), OFlag::O_RDWR)?;
            let mut mapping = Mapping::new(&file, OLD.len()).during("mmap")?;
            mapping.store(0, b"new");
            mapping.sync().during("msync")?;
            file.sync_all().during("fsync")?;
            Ok(Some(file))
        },
        verify: |dir| expect_data(&dir.join("f"), &format!("new{}", &OLD[3..])),
    },
    // The table promises no effect, so the call only has to return and do no harm.
    Row {
        name: "sync",
        before: Before::File,
        visible: Visible::OnReturn,
        needs: Needs::Nothing,
        change: |dir| {
            let file = written(dir, OFlag::empty())?;
            match common::sys::file::syncfs(&file) {
                Some(result) => result.during("syncfs")?,
                None => nix::unistd::sync(),
            }
            closed(files::close(file))
        },
        verify: has_new_data,
    },
];

pub fn checks() -> Vec<Check> {
    let check = |row: &'static Row| {
        let when = match row.visible {
            Visible::ToCreation if !is_openbsd() => "at a creation, and shortly at open",
            Visible::OnReturn | Visible::ToCreation => "on return",
            Visible::Shortly => "shortly",
        };
        let guarantee = format!("other nodes see it {when}");
        Check::new(format!("visible-{}", row.name), guarantee, move |run| {
            visible(run, row)
        })
    };
    ROWS.iter().map(check).collect()
}

fn visible(run: &Run, row: &Row) -> Result {
    if let Some(reason) = row.obstacle() {
        return Err(run.skip(reason));
    }
    run.trials(
        |trial| row.prepare(&trial.writer_dir),
        |trial| {
            // Fills the reader's caches with the old state, and shows that the probe can fail.
            if (row.verify)(&trial.reader_dir).is_ok() {
                return Err(Fault::new("the change is visible before it is made"));
            }
            let file = (row.change)(&trial.writer_dir)?;
            row.observe(run, &trial.reader_dir)?;
            file.map_or(Ok(()), files::close)
        },
    )
}
