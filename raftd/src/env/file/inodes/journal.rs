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

//! Keeps the contents of new files until their inodes are registered, and restores lost ones.
//!
//! A journal, spare/journal.ID, is a registered file.  A later one has a higher ID.  Each of its
//! records is synced before the next is written:
//!
//! ```text
//! size
//!    4  length of the list, little-endian
//!       the list, in postcard: path in the data directory and length of each file
//!       the contents of the files
//!    4  crc32c of the ID and all of the above, little-endian
//!       zeros up to a multiple of ALIGN
//! ```

use super::DIR;
use crate::env::file::{sync_dir, FileExt};
use crate::util::{ignore_missing, invalid};
use common::log_warnx;
use crc32c::{crc32c, crc32c_append};
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Component, Path, PathBuf};

const PREFIX: &str = "journal.";
/// The largest block size of FFS.  A partial block would move when it grows, which a power cut can
/// turn into garbage.
const ALIGN: u64 = 64 << 10;
/// Bytes that are copied at a time.
const STEP: u64 = 64 << 10;
const LIST_MAX: u32 = 4096;

pub type Id = u64;
type List = Vec<(PathBuf, u64)>;

pub fn path(root: &Path, id: Id) -> PathBuf {
    root.join(DIR).join(format!("{PREFIX}{id:016x}"))
}

/// A journal that is open for appending.
pub struct Journal {
    pub id: Id,
    pub file: File,
    pub len: u64,
}

impl Journal {
    /// Durably appends one record.  After an error nothing more may be appended.
    pub fn append(&mut self, root: &Path, files: &[(&Path, &File)]) -> io::Result<()> {
        let mut list = List::new();
        for (path, file) in files {
            let name = path.strip_prefix(root).map_err(io::Error::other)?;
            list.push((name.to_owned(), file.metadata()?.len()));
        }
        let encoded = postcard::to_stdvec(&list).map_err(io::Error::other)?;
        let (mut at, mut crc) = (self.len, crc32c(&self.id.to_le_bytes()));
        let mut write = |bytes: &[u8]| {
            self.file.write_all_at(bytes, at)?;
            at += bytes.len() as u64;
            crc = crc32c_append(crc, bytes);
            Ok(())
        };
        write(&[&(encoded.len() as u32).to_le_bytes()[..], &encoded].concat())?;
        for ((_, file), (_, len)) in files.iter().zip(list) {
            read_range(file, 0..len, &mut write)?;
        }
        let end = (at + 4).next_multiple_of(ALIGN);
        let mut tail = crc.to_le_bytes().to_vec();
        tail.resize((end - at) as usize, 0);
        self.file.write_all_at(&tail, at)?;
        self.len = end;
        self.file.sync_data()
    }
}

/// Passes a range of a file to `each`, in pieces.
fn read_range(
    file: &File,
    range: Range<u64>,
    mut each: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    let mut buf = Vec::new();
    for at in range.clone().step_by(STEP as usize) {
        buf.resize(STEP.min(range.end - at) as usize, 0);
        file.read_exact_at(&mut buf, at)?;
        each(&buf)?;
    }
    Ok(())
}

/// A file in a journal.
struct Saved {
    /// Relative to the data directory.
    name: PathBuf,
    journal: Id,
    contents: Range<u64>,
}

/// The files in the record at `start`, and the offset of the next.  None if it is incomplete.
fn read_record(file: &File, id: Id, start: u64) -> io::Result<Option<(Vec<Saved>, u64)>> {
    let size = file.metadata()?.len();
    let fits = |at: u64, len: u64| at.checked_add(len).filter(|end| *end <= size);
    let read_u32 = |at: u64| {
        let mut bytes = [0; 4];
        let read = fits(at, 4).map(|_| file.read_exact_at(&mut bytes, at));
        io::Result::Ok(read.transpose()?.map(|()| u32::from_le_bytes(bytes)))
    };
    let len = read_u32(start)?.filter(|len| *len <= LIST_MAX);
    let Some(mut at) = len.and_then(|len| fits(start + 4, len.into())) else {
        return Ok(None);
    };
    let mut encoded = vec![0; (at - start - 4) as usize];
    file.read_exact_at(&mut encoded, start + 4)?;
    let Ok(list) = postcard::from_bytes::<List>(&encoded) else {
        return Ok(None);
    };
    let mut files = Vec::new();
    for (name, len) in list {
        let Some(end) = fits(at, len) else {
            return Ok(None);
        };
        let (journal, contents) = (id, at..end);
        files.push(Saved {
            name,
            journal,
            contents,
        });
        at = end;
    }
    let mut crc = crc32c(&id.to_le_bytes());
    read_range(file, start..at, |bytes| {
        crc = crc32c_append(crc, bytes);
        Ok(())
    })?;
    Ok((read_u32(at)? == Some(crc)).then(|| (files, (at + 4).next_multiple_of(ALIGN))))
}

/// The journals of a data directory, oldest first.
fn list(root: &Path) -> io::Result<Vec<Id>> {
    let entries = match fs::read_dir(root.join(DIR)) {
        Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut ids = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        let id = name.to_str().and_then(|name| name.strip_prefix(PREFIX));
        ids.extend(id.and_then(|id| Id::from_str_radix(id, 16).ok()));
    }
    ids.sort();
    Ok(ids)
}

/// The latest version of each file in these journals that is missing from the data directory.
fn lost_files(root: &Path, ids: &[Id]) -> io::Result<Vec<Saved>> {
    let mut lost: Vec<Saved> = Vec::new();
    for &id in ids {
        let (file, mut at) = (File::open(path(root, id))?, 0);
        while let Some((files, next)) = read_record(&file, id, at)? {
            for saved in files {
                let is_name = |part| matches!(part, Component::Normal(_));
                if !saved.name.components().all(is_name) {
                    return Err(invalid(format!("{PREFIX}{id:016x}: invalid path")));
                }
                if !root.join(&saved.name).try_exists()? {
                    lost.retain(|older| older.name != saved.name);
                    lost.push(saved);
                }
            }
            at = next;
        }
    }
    Ok(lost)
}

/// Whether the next start will restore a file in this data directory.
pub fn has_lost_files(root: &Path) -> io::Result<bool> {
    Ok(!lost_files(root, &list(root)?)?.is_empty())
}

/// Restores the missing files.  Returns the journals, which must stay until those are registered.
pub fn restore(root: &Path) -> io::Result<Vec<Id>> {
    let ids = list(root)?;
    for id in &ids {
        // A killed raftd may not have synced its last record.
        File::open(path(root, *id))?.sync_all()?;
    }
    let lost = lost_files(root, &ids)?;
    lost.iter().try_for_each(|file| restore_file(root, file))?;
    if !lost.is_empty() {
        log_warnx!("data directory: {} new files restored", lost.len());
    }
    Ok(ids)
}

/// Creates a file atomically and durably, with holes for long runs of zeros.
fn restore_file(root: &Path, saved: &Saved) -> io::Result<()> {
    let (journal, to) = (
        File::open(path(root, saved.journal))?,
        root.join(&saved.name),
    );
    let dir = to.parent().unwrap_or(root);
    fs::create_dir_all(dir)?;
    let mut new = to.clone().into_os_string();
    new.push(".new");
    ignore_missing(fs::remove_file(&new))?;
    let (file, mut at) = (File::create_new(&new)?, 0);
    read_range(&journal, saved.contents.clone(), |bytes| {
        if bytes.iter().any(|byte| *byte != 0) {
            file.write_all_at(bytes, at)?;
        }
        at += bytes.len() as u64;
        Ok(())
    })?;
    file.set_len(at)?;
    file.sync_all()?;
    fs::rename(&new, &to)?;
    sync_dir(dir)
}

/// Durably removes journals, once their files are registered.
pub fn remove(root: &Path, ids: &[Id]) -> io::Result<()> {
    for id in ids {
        ignore_missing(fs::remove_file(path(root, *id)))?;
    }
    sync_dir(&root.join(DIR))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory with journal 1, which has a record for each of these missing files.
    fn journaled(test: &str, files: &[(&str, &[u8])]) -> (PathBuf, Journal) {
        let root = std::env::temp_dir().join(format!("dfsd-{test}-{}", std::process::id()));
        fs::create_dir_all(root.join(DIR)).unwrap();
        let (id, file) = (1, File::create_new(path(&root, 1)).unwrap());
        let mut journal = Journal { id, file, len: 0 };
        for (name, bytes) in files {
            fs::write(root.join("source"), bytes).unwrap();
            let source = File::open(root.join("source")).unwrap();
            journal
                .append(&root, &[(&root.join(name), &source)])
                .unwrap();
        }
        (root, journal)
    }

    #[test]
    fn missing_files_get_their_latest_contents() {
        let sparse = [
            vec![0; STEP as usize + 1],
            vec![7],
            vec![0; 2 * STEP as usize],
        ]
        .concat();
        let files: [(_, &[u8]); 4] = [("a", b"old"), ("d/b", &sparse), ("c", b"c"), ("a", b"new")];
        let (root, _) = journaled("restore", &files);
        fs::write(root.join("c"), b"changed").unwrap();
        assert!(has_lost_files(&root).unwrap());
        assert_eq!(restore(&root).unwrap(), [1]);
        assert!(!has_lost_files(&root).unwrap());
        assert_eq!(fs::read(root.join("a")).unwrap(), b"new");
        assert!(fs::read(root.join("d/b")).unwrap() == sparse);
        assert_eq!(fs::read(root.join("c")).unwrap(), b"changed");
        remove(&root, &[1]).unwrap();
        assert!(list(&root).unwrap().is_empty());
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn a_torn_or_foreign_record_is_ignored() {
        let (root, journal) = journaled("torn", &[("a", b"first"), ("b", b"second")]);
        let intact = fs::read(path(&root, 1)).unwrap();
        let count = |id| lost_files(&root, &[id]).unwrap().len();
        assert_eq!(count(1), 2);
        // The length, the list, the contents and the checksum.
        for at in ALIGN..ALIGN + 4 + 4 + 6 + 4 {
            let flipped = [!intact[at as usize]];
            journal.file.write_all_at(&flipped, at).unwrap();
            assert_eq!(count(1), 1, "byte {at} changed");
            journal.file.set_len(at).unwrap();
            assert_eq!(count(1), 1, "cut at {at}");
            journal.file.write_all_at(&intact, 0).unwrap();
        }
        // On FFS, a new block can show what a removed journal had there.
        fs::write(path(&root, 2), intact).unwrap();
        assert_eq!(count(2), 0);
        fs::remove_dir_all(root).unwrap();
    }
}
