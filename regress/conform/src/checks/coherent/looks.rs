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

//! The ways to look at a file or its directory.  Each describes what it sees in a short text.

use super::changes::{FILE, OLD_BYTES, State};
use super::page_cache::{self, Mapped, page_bytes};
use crate::fault::{During, Fault, Result};
use crate::files;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::libc;
use nix::unistd::{Whence, lseek};
use std::fs::{self, File, Metadata};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};

/// A read of this size asks past the end of every file.
const PAST_END_BYTES: usize = 32 << 10;
/// A read of this size ends within the old file, so Linux answers it from the page cache.
const WITHIN_BYTES: usize = 8000;

/// The part of the state that a look shows.
#[derive(Clone, Copy)]
pub enum Shows {
    Attributes,
    Names,
    Size,
    Data,
    /// The first `WITHIN_BYTES`.
    Start,
    /// The data after the old end.
    Tail,
    /// The data, and zeros to the end of its last page.
    Pages,
}

impl Shows {
    /// None for the attributes, which are not in the model.
    pub fn expected(self, state: &State) -> Option<String> {
        let data = &state.data[..];
        Some(match self {
            Shows::Attributes => return None,
            Shows::Names => sorted(state.name.into_iter().chain(state.other_name)),
            Shows::Size => data.len().to_string(),
            Shows::Data => runs(data),
            Shows::Start => runs(data.get(..WITHIN_BYTES).unwrap_or(data)),
            Shows::Tail => runs(data.get(OLD_BYTES..).unwrap_or_default()),
            Shows::Pages => {
                let mut pages = data.to_vec();
                pages.resize(data.len().next_multiple_of(page_bytes()), 0);
                runs(&pages)
            }
        })
    }
}

/// What the reader keeps from before the change.
#[derive(Clone, Copy)]
pub enum Held {
    Descriptor,
    DirectDescriptor,
    Mapping,
    /// A new file beside the one under test.  Creating it later would bring the node up to date.
    CopyTarget,
}

pub struct Look {
    pub name: &'static str,
    pub shows: Shows,
    pub held: Option<Held>,
    pub needs_linux: bool,
    /// Whether the look needs a log entry.  It is then not tried before the change, because the
    /// file would no longer be quiet.
    pub is_logged: bool,
    pub see: See,
}

type See = fn(&Observer) -> Result<String>;

impl Look {
    const fn by_path(name: &'static str, shows: Shows, see: See) -> Look {
        Look {
            name,
            shows,
            held: None,
            needs_linux: false,
            is_logged: false,
            see,
        }
    }

    const fn by_descriptor(name: &'static str, shows: Shows, see: See) -> Look {
        Look::by_path(name, shows, see).holding(Held::Descriptor)
    }

    const fn holding(mut self, held: Held) -> Look {
        self.held = Some(held);
        self
    }

    const fn linux(mut self) -> Look {
        self.needs_linux = true;
        self
    }

    const fn logged(mut self) -> Look {
        self.is_logged = true;
        self
    }
}

pub const LOOKS: &[Look] = &[
    Look::by_path("stat", Shows::Attributes, |o| {
        files::lstat(&o.path).map(attributes)
    }),
    Look::by_descriptor("fstat", Shows::Attributes, |o| o.fstat().map(attributes)),
    Look::by_path("ls -l", Shows::Attributes, long_listing),
    Look::by_path("opendir", Shows::Names, |o| listing(o.dir())),
    Look::by_descriptor("lseek to the end", Shows::Size, |o| {
        o.seek_end().map(|size| size.to_string())
    }),
    Look::by_path("open, read", Shows::Data, |o| {
        read(&o.open()?, 0, PAST_END_BYTES)
    }),
    Look::by_path("open, read within", Shows::Start, |o| {
        read(&o.open()?, 0, WITHIN_BYTES)
    }),
    Look::by_path("open, splice", Shows::Data, |o| splice(&o.open()?)).linux(),
    Look::by_path("open, fstat, copy_file_range", Shows::Data, |o| {
        page_cache::copy(&o.open()?, o.file()).map(|data| runs(&data))
    })
    .holding(Held::CopyTarget)
    .linux()
    .logged(),
    Look::by_path("open, mmap", Shows::Pages, |o| {
        let file = files::open(&o.path, OFlag::O_RDWR)?;
        load(&Mapped::new(&file, &o.path, PAST_END_BYTES)?)
    })
    .linux(),
    // OpenBSD keeps locks in the kernel.
    Look::by_descriptor("flock, read within", Shows::Start, |o| {
        o.file().lock_shared().during("flock")?;
        read(o.file(), 0, WITHIN_BYTES)
    })
    .linux()
    .logged(),
    Look::by_descriptor("fcntl lock, splice", Shows::Data, |o| {
        read_lock(o.file())?;
        splice(o.file())
    })
    .linux()
    .logged(),
    Look::by_descriptor("fstat, read", Shows::Data, |o| {
        read(o.file(), 0, o.fstat()?.len() as usize)
    }),
    Look::by_descriptor("fstat, sendfile", Shows::Data, |o| {
        page_cache::sendfile(o.file()).map(|data| runs(&data))
    })
    .linux(),
    Look::by_path("fstat, load from an old mapping", Shows::Pages, |o| {
        o.fstat()?;
        load(o.mapped.as_ref().expect("the look holds a mapping"))
    })
    .holding(Held::Mapping)
    .linux(),
    Look::by_descriptor("stat, read within", Shows::Start, |o| {
        files::lstat(&o.path)?;
        read(o.file(), 0, WITHIN_BYTES)
    }),
    Look::by_descriptor("lseek to the end, read within", Shows::Start, |o| {
        o.seek_end()?;
        read(o.file(), 0, WITHIN_BYTES)
    }),
    Look::by_descriptor("read past the end", Shows::Data, |o| {
        read(o.file(), 0, PAST_END_BYTES)
    }),
    Look::by_descriptor("read at the old end", Shows::Tail, |o| {
        read(o.file(), OLD_BYTES, PAST_END_BYTES)
    }),
    Look::by_path("read past the end with O_DIRECT", Shows::Data, |o| {
        read(o.file(), 0, PAST_END_BYTES)
    })
    .holding(Held::DirectDescriptor)
    .linux(),
];

/// The reader's side of a case.
pub struct Observer {
    path: PathBuf,
    mapped: Option<Mapped>,
    file: Option<File>,
}

impl Observer {
    /// Caches the listing of `dir` and the pages of its file, and opens what the look holds.
    pub fn new(dir: &Path, look: &Look) -> Result<Observer> {
        let path = dir.join(FILE);
        listing(dir)?;
        files::read(&path)?;
        let cached = |flags| {
            let file = files::open(&path, flags)?;
            // The open may have dropped the pages.
            read(&file, 0, PAST_END_BYTES).map(|_| file)
        };
        let open = |held| match held {
            Held::Descriptor => cached(OFlag::O_RDONLY),
            Held::DirectDescriptor => cached(OFlag::from_bits_retain(common::sys::file::O_DIRECT)),
            Held::Mapping => cached(OFlag::O_RDWR),
            Held::CopyTarget => page_cache::create(&dir.join("copy")),
        };
        let file = look.held.map(open).transpose()?;
        let mapped = match (&file, look.held) {
            (Some(file), Some(Held::Mapping)) => Some(Mapped::new(file, &path, PAST_END_BYTES)?),
            _ => None,
        };
        Ok(Observer { path, mapped, file })
    }

    /// Makes later looks use the name that the file has in `state`.
    pub fn follow(&mut self, state: &State) {
        self.path.set_file_name(state.name.unwrap_or(FILE));
    }

    fn dir(&self) -> &Path {
        self.path.parent().expect("the path has a directory")
    }

    fn file(&self) -> &File {
        self.file.as_ref().expect("the look holds a descriptor")
    }

    fn open(&self) -> Result<File> {
        files::open(&self.path, OFlag::O_RDONLY)
    }

    fn fstat(&self) -> Result<Metadata> {
        self.file().metadata().during("fstat")
    }

    fn seek_end(&self) -> Result<i64> {
        lseek(self.file(), 0, Whence::SeekEnd).during("lseek")
    }
}

pub fn attributes(stat: Metadata) -> String {
    format!(
        "size {}, links {}, mtime {}.{:09}, ctime {}.{:09}",
        stat.len(),
        stat.nlink(),
        stat.mtime(),
        stat.mtime_nsec(),
        stat.ctime(),
        stat.ctime_nsec()
    )
}

/// The runs of equal bytes, such as "3000 o, 4000 n".
fn runs(data: &[u8]) -> String {
    let describe = |run: &[u8]| format!("{} {}", run.len(), run[0].escape_ascii());
    let runs: Vec<_> = data.chunk_by(u8::eq).map(describe).collect();
    runs.join(", ")
}

fn sorted(names: impl IntoIterator<Item: Into<String>>) -> String {
    let mut names: Vec<String> = names.into_iter().map(Into::into).collect();
    names.sort();
    names.join(" ")
}

fn entries(dir: &Path) -> Result<Vec<fs::DirEntry>> {
    let stream = fs::read_dir(dir).on("opendir", dir)?;
    stream.map(|entry| entry.during("readdir")).collect()
}

fn listing(dir: &Path) -> Result<String> {
    let name = |entry: &fs::DirEntry| entry.file_name().display().to_string();
    Ok(sorted(entries(dir)?.iter().map(name)))
}

fn long_listing(observer: &Observer) -> Result<String> {
    let entries = entries(observer.dir())?;
    let entry = entries.iter().find(|entry| entry.path() == observer.path);
    let entry = entry.ok_or(Fault::new("the file is not listed"))?;
    entry.metadata().during("fstatat").map(attributes)
}

/// Makes exactly one pread(2), into a buffer that is aligned for O_DIRECT.
fn read(file: &File, offset: usize, len: usize) -> Result<String> {
    let mut space = vec![0; len + page_bytes()];
    let start = space.as_ptr().align_offset(page_bytes());
    let buffer = &mut space[start..start + len];
    let got = file.read_at(buffer, offset as u64).during("pread")?;
    Ok(runs(&buffer[..got]))
}

fn splice(file: &File) -> Result<String> {
    page_cache::splice(file).map(|data| runs(&data))
}

fn load(mapped: &Mapped) -> Result<String> {
    mapped.load().map(|data| runs(&data))
}

fn read_lock(file: &File) -> Result {
    let whole_file = libc::flock {
        l_type: libc::F_RDLCK as _,
        l_whence: libc::SEEK_SET as _,
        l_start: 0,
        l_len: 0,
        l_pid: 0,
    };
    fcntl(file, FcntlArg::F_SETLK(&whole_file)).during("fcntl")?;
    Ok(())
}
