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

//! The changes of the table, each with a model of its effect.

use crate::fault::{During, Fault, Result};
use crate::files;
use common::sys::mapping::Mapping;
use nix::fcntl::OFlag;
use nix::sys::time::TimeVal;
use std::fs::{self, File, FileTimes};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

pub const FILE: &str = "f";
const LINK: &str = "link";
const NEW_NAME: &str = "new";
/// Ends within a page, whose rest an append must replace.
pub const OLD_BYTES: usize = 9000;
const NEW_BYTES: usize = 4000;
const SHRUNK_BYTES: usize = 4500;
const EXTENDED_BYTES: usize = 20_000;
/// Changes in place begin here, and cross a page boundary.
const OFFSET: usize = 3000;

/// The contents of a case's directory.
pub struct State {
    /// The name of the file under test, unless it is removed.
    pub name: Option<&'static str>,
    pub data: Vec<u8>,
    pub other_name: Option<&'static str>,
}

impl State {
    /// The other name becomes a link to the file.
    pub fn create(&self, dir: &Path) -> Result {
        let file = open(dir, OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL)?;
        file.write_all_at(&self.data, 0).during("pwrite")?;
        // Otherwise the first read would update the access time, which is a change too.
        let future = SystemTime::now() + Duration::from_hours(12);
        let times = FileTimes::new().set_accessed(future);
        file.set_times(times).during("futimens")?;
        files::close(file)?;
        self.other_name.map_or(Ok(()), |name| link(dir, name))
    }

    fn fill(&mut self, byte: u8) {
        self.data[OFFSET..OFFSET + NEW_BYTES].fill(byte);
    }
}

pub struct Change {
    pub name: &'static str,
    pub needs_linux: bool,
    /// Whether it changes the attributes of the file.
    pub touches_file: bool,
    needs_link: bool,
    /// Returns the descriptor if the change is committed before that is closed.
    pub make: fn(&Path) -> Result<Option<File>>,
    model: fn(&mut State),
}

impl Change {
    const fn new(
        name: &'static str,
        make: fn(&Path) -> Result<Option<File>>,
        model: fn(&mut State),
    ) -> Change {
        Change {
            name,
            needs_linux: false,
            touches_file: true,
            needs_link: false,
            make,
            model,
        }
    }

    pub fn before(&self) -> State {
        State {
            name: Some(FILE),
            data: vec![b'o'; OLD_BYTES],
            other_name: self.needs_link.then_some(LINK),
        }
    }

    pub fn after(&self) -> State {
        let mut state = self.before();
        (self.model)(&mut state);
        state
    }
}

pub const CHANGES: &[Change] = &[
    Change::new("append", append, |state| {
        state.data.extend([b'n'; NEW_BYTES])
    }),
    Change::new("overwrite", overwrite, |state| state.fill(b'n')),
    Change::new("rewrite with O_TRUNC", rewrite, |state| {
        state.data = vec![b'n'; NEW_BYTES]
    }),
    Change::new("msync", store, |state| state.fill(b'n')),
    Change::new("shrink", shrink, |state| state.data.truncate(SHRUNK_BYTES)),
    Change::new("extend", extend, |state| {
        state.data.resize(EXTENDED_BYTES, 0)
    }),
    Change {
        needs_linux: true,
        ..Change::new("punch", punch, |state| state.fill(0))
    },
    Change::new("utimes", utimes, |_| ()),
    Change::new(
        "link",
        |dir| link(dir, LINK).map(|()| None),
        |state| state.other_name = Some(LINK),
    ),
    Change {
        needs_link: true,
        ..Change::new(
            "unlink of another link",
            |dir| files::unlink(&dir.join(LINK)).map(|()| None),
            |state| state.other_name = None,
        )
    },
    Change::new(
        "rename",
        |dir| files::rename(&dir.join(FILE), &dir.join(NEW_NAME)).map(|()| None),
        |state| state.name = Some(NEW_NAME),
    ),
    Change::new(
        "unlink",
        |dir| files::unlink(&dir.join(FILE)).map(|()| None),
        |state| state.name = None,
    ),
    Change {
        touches_file: false,
        ..Change::new(
            "create",
            |dir| files::open(&dir.join(NEW_NAME), OFlag::O_WRONLY | OFlag::O_CREAT).map(Some),
            |state| state.other_name = Some(NEW_NAME),
        )
    },
    Change {
        touches_file: false,
        ..Change::new(
            "mkdir",
            |dir| files::mkdir(&dir.join(NEW_NAME)).map(|()| None),
            |state| state.other_name = Some(NEW_NAME),
        )
    },
];

fn open(dir: &Path, flags: OFlag) -> Result<File> {
    files::open(&dir.join(FILE), flags)
}

fn link(dir: &Path, name: &str) -> Result {
    fs::hard_link(dir.join(FILE), dir.join(name)).during("link")
}

fn new_data() -> String {
    "n".repeat(NEW_BYTES)
}

fn append(dir: &Path) -> Result<Option<File>> {
    let file = open(dir, OFlag::O_WRONLY | OFlag::O_APPEND)?;
    files::write(&file, &new_data())?;
    Ok(Some(file))
}

fn overwrite(dir: &Path) -> Result<Option<File>> {
    let file = open(dir, OFlag::O_WRONLY)?;
    file.write_all_at(new_data().as_bytes(), OFFSET as u64)
        .during("pwrite")?;
    file.sync_all().during("fsync")?;
    Ok(Some(file))
}

fn rewrite(dir: &Path) -> Result<Option<File>> {
    files::write_with(&dir.join(FILE), OFlag::O_TRUNC, &new_data()).map(|()| None)
}

fn store(dir: &Path) -> Result<Option<File>> {
    let file = open(dir, OFlag::O_RDWR)?;
    let mut mapping = Mapping::new(&file, OLD_BYTES).during("mmap")?;
    mapping.store(OFFSET, new_data().as_bytes());
    mapping.sync().during("msync")?;
    if crate::node::is_openbsd() {
        file.sync_all().during("fsync")?;
    }
    Ok(Some(file))
}

fn shrink(dir: &Path) -> Result<Option<File>> {
    nix::unistd::truncate(&dir.join(FILE), SHRUNK_BYTES as i64).during("truncate")?;
    Ok(None)
}

fn extend(dir: &Path) -> Result<Option<File>> {
    let file = open(dir, OFlag::O_WRONLY)?;
    file.set_len(EXTENDED_BYTES as u64).during("ftruncate")?;
    Ok(Some(file))
}

fn punch(dir: &Path) -> Result<Option<File>> {
    let file = open(dir, OFlag::O_WRONLY)?;
    common::sys::file::punch(&file, OFFSET as u64, NEW_BYTES as u64)
        .ok_or(Fault::new("fallocate: not supported"))?
        .during("fallocate")?;
    Ok(Some(file))
}

fn utimes(dir: &Path) -> Result<Option<File>> {
    let time = TimeVal::new(1_000_000_000, 0);
    nix::sys::stat::utimes(&dir.join(FILE), &time, &time).during("utimes")?;
    Ok(None)
}
