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
//!
//! Long runs of zeros are holes, so that a sparse file takes little space here too.  The length
//! REMOVED has no contents, and cancels the earlier records of that file.

use super::DIR;
use crate::env::file::{Durable, FileExt, MetadataExt, read_retrying, sync_dir};
use crate::util::{ignore_missing, invalid, outer_path};
use common::{log_warn, log_warnx};
use crc32c::{crc32c, crc32c_append};
use std::collections::BTreeSet;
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
const REMOVED: u64 = u64::MAX;

pub type Id = u64;
type List = Vec<(PathBuf, u64)>;

pub fn path(root: &Path, id: Id) -> PathBuf {
    root.join(DIR).join(format!("{PREFIX}{id:016x}"))
}

/// The most disk space that a record takes for `len` bytes of data, not counting holes.
pub fn record_bytes(len: u64) -> u64 {
    len.saturating_add(2 * ALIGN)
}

/// The most disk space that the contents of `file` take in a record.  Stops when it `is_obsolete`.
pub fn data_bytes(file: &File, is_obsolete: impl Fn() -> bool) -> io::Result<u64> {
    let len = file.metadata()?.len();
    let mut bytes = 0;
    let mut is_after_hole = false;
    for at in (0..len).step_by(STEP as usize) {
        if is_obsolete() {
            break;
        }
        read_range(file, at..len.min(at + STEP), |piece| {
            let is_hole = is_zeros(piece);
            // A record is not aligned, so each hole can cost a block.
            bytes += if !is_hole {
                piece.len() as u64
            } else if is_after_hole {
                0
            } else {
                ALIGN
            };
            is_after_hole = is_hole;
            Ok(())
        })?;
    }
    Ok(bytes)
}

/// The disk space that the journals of a data directory take, as far as it can be found.
pub fn journal_bytes(root: &Path) -> u64 {
    let ids = list(root).into_iter().flatten();
    let files = ids.filter_map(|id| fs::metadata(path(root, id)).ok());
    files.map(|file| file.blocks().saturating_mul(512)).sum()
}

/// A journal that is open for appending.
pub struct Journal {
    pub id: Id,
    pub file: File,
    pub len: u64,
}

/// The final path of a file, and the file unless it is being removed.
pub type Item<'a> = (&'a Path, Option<&'a File>);

impl Journal {
    /// Durably appends one record, or fails as soon as it `is_obsolete`.  After an error nothing
    /// more may be appended.
    pub fn append(
        &mut self,
        root: &Path,
        files: &[Item<'_>],
        is_obsolete: impl Fn() -> bool,
    ) -> io::Result<()> {
        let mut list = List::new();
        for (path, file) in files {
            let name = path.strip_prefix(root).map_err(io::Error::other)?;
            let metadata = file.map(File::metadata).transpose()?;
            list.push((name.to_owned(), metadata.map_or(REMOVED, |m| m.len())));
        }
        let encoded = postcard::to_vec(&list).map_err(io::Error::other)?;
        let mut at = self.len;
        let mut crc = crc32c(&self.id.to_le_bytes());
        let mut write = |bytes: &[u8]| {
            if is_obsolete() {
                return Err(io::Error::other("journal is obsolete"));
            }
            write_unless_zeros(&self.file, bytes, at)?;
            at += bytes.len() as u64;
            crc = crc32c_append(crc, bytes);
            Ok(())
        };
        write(&[&(encoded.len() as u32).to_le_bytes()[..], &encoded].concat())?;
        for ((_, file), (_, len)) in files.iter().zip(list) {
            if let Some(file) = file {
                read_range(file, 0..len, &mut write)?;
            }
        }
        let end = (at + 4).next_multiple_of(ALIGN);
        let mut tail = crc.to_le_bytes().to_vec();
        tail.resize((end - at) as usize, 0);
        self.file.write_all_at(&tail, at)?;
        self.len = end;
        self.file.persist_data()
    }
}

/// Writes `bytes` at offset `at`, but skips them if they are all zeros, to keep the file sparse.
/// The range must still be a hole, or lie beyond the end of the file.
fn write_unless_zeros(file: &File, bytes: &[u8], at: u64) -> io::Result<()> {
    if is_zeros(bytes) {
        Ok(())
    } else {
        file.write_all_at(bytes, at)
    }
}

fn is_zeros(bytes: &[u8]) -> bool {
    bytes.iter().all(|byte| *byte == 0)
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
    is_removed: bool,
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
        let is_removed = len == REMOVED;
        let Some(end) = fits(at, if is_removed { 0 } else { len }) else {
            return Ok(None);
        };
        let journal = id;
        let contents = at..end;
        files.push(Saved {
            name,
            journal,
            contents,
            is_removed,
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

/// A journal that cannot be read to its end, so that files may be missing without notice.
pub struct Unreadable {
    pub(super) id: Id,
    /// Names the journal.
    pub error: io::Error,
}

impl Unreadable {
    /// Removes the journal, once nothing depends on knowing that files may be missing.
    pub fn remove(&self, root: &Path) {
        if let Err(e) = remove(root, &[self.id]) {
            log_warn!(e, "{}", outer_path(&path(root, self.id)));
        }
    }
}

/// What the journals of a data directory contain.
#[derive(Default)]
pub struct Findings {
    /// The journals that were read to their end, oldest first.
    pub(super) readable: Vec<Id>,
    pub unreadable: Vec<Unreadable>,
    /// The latest version of each file that is missing from the data directory.
    lost: Vec<Saved>,
}

impl Findings {
    /// Reads the journals, and changes nothing.
    pub fn of(root: &Path) -> io::Result<Findings> {
        let mut found = Findings::default();
        for id in list(root)? {
            match found.read(root, id) {
                Ok(()) => found.readable.push(id),
                Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                    found.unreadable.push(Unreadable { id, error });
                }
                Err(e) => return Err(e),
            }
        }
        // Only the last record of a file counts.
        let lost = &mut found.lost;
        let mut seen = BTreeSet::new();
        lost.reverse();
        lost.retain(|saved| seen.insert(saved.name.clone()) && !saved.is_removed);
        lost.reverse();
        Ok(found)
    }

    /// Reads journal `id` up to its first incomplete record, and adds to `lost` each file in it
    /// that is missing from the data directory.
    fn read(&mut self, root: &Path, id: Id) -> io::Result<()> {
        let name = format!("{DIR}/{PREFIX}{id:016x}");
        let file = read_retrying(&name, || File::open(path(root, id)))?;
        let mut at = 0;
        while let Some((files, next)) = read_retrying(&name, || read_record(&file, id, at))? {
            for saved in files {
                let is_name = |part| matches!(part, Component::Normal(_));
                if !saved.name.components().all(is_name) {
                    return Err(invalid(format!("{name}: invalid path")));
                }
                if !root.join(&saved.name).try_exists()? {
                    self.lost.push(saved);
                }
            }
            at = next;
        }
        Ok(())
    }

    /// The files that a start restores, relative to the data directory.
    pub fn lost_files(&self) -> impl Iterator<Item = &Path> {
        self.lost.iter().map(|saved| saved.name.as_path())
    }
}

/// Restores the missing files.  The journals must stay until those are registered.
pub fn restore(root: &Path) -> io::Result<Findings> {
    let found = Findings::of(root)?;
    for id in &found.readable {
        // A killed raftd may not have synced its last record.
        File::open(path(root, *id))?.persist_all()?;
    }
    let lost = &found.lost;
    lost.iter().try_for_each(|file| restore_file(root, file))?;
    if !lost.is_empty() {
        log_warnx!("data directory: {} new files restored", lost.len());
    }
    Ok(found)
}

/// Creates a file atomically and durably, with holes for long runs of zeros.
fn restore_file(root: &Path, saved: &Saved) -> io::Result<()> {
    let journal = File::open(path(root, saved.journal))?;
    let to = root.join(&saved.name);
    let dir = to.parent().unwrap_or(root);
    fs::create_dir_all(dir)?;
    let mut new = to.clone().into_os_string();
    new.push(".new");
    ignore_missing(fs::remove_file(&new))?;
    let file = File::create_new(&new)?;
    let mut at = 0;
    read_range(&journal, saved.contents.clone(), |bytes| {
        write_unless_zeros(&file, bytes, at)?;
        at += bytes.len() as u64;
        Ok(())
    })?;
    file.set_len(at)?;
    file.persist_all()?;
    fs::rename(&new, &to)?;
    sync_dir(dir)
}

/// Durably removes journals, once their files are registered.  None may outlast a later one, which
/// may cancel its records.
pub fn remove(root: &Path, ids: &[Id]) -> io::Result<()> {
    for id in ids {
        ignore_missing(fs::remove_file(path(root, *id)))?;
        sync_dir(&root.join(DIR))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A data directory with journal 1, which has a record for each of these missing files.
    fn journaled(test: &str, files: &[(&str, &[u8])]) -> (PathBuf, Journal) {
        let root = std::env::temp_dir().join(format!("dfsd-{test}-{}", std::process::id()));
        fs::create_dir_all(root.join(DIR)).unwrap();
        let id = 1;
        let file = File::create_new(path(&root, 1)).unwrap();
        let mut journal = Journal { id, file, len: 0 };
        for (name, bytes) in files {
            fs::write(root.join("source"), bytes).unwrap();
            let source = File::open(root.join("source")).unwrap();
            journal
                .append(&root, &[(&root.join(name), Some(&source))], || false)
                .unwrap();
        }
        (root, journal)
    }

    fn count_lost(root: &Path) -> usize {
        Findings::of(root).unwrap().lost_files().count()
    }

    #[test]
    fn removals_count_in_order_and_an_obsolete_record_is_abandoned() {
        let (root, mut journal) = journaled("removed", &[("a", b"a")]);
        let a = root.join("a");
        let source = File::open(root.join("source")).unwrap();
        for (file, lost) in [(None, 0), (Some(&source), 1)] {
            journal.append(&root, &[(&a, file)], || false).unwrap();
            assert_eq!(count_lost(&root), lost);
        }
        assert!(journal.append(&root, &[(&a, None)], || true).is_err());
        assert_eq!(count_lost(&root), 1);
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn zeros_take_no_space() {
        let zeros = vec![0; 1 << 20];
        let (root, _) = journaled("zeros", &[("a", &zeros), ("b", b"b")]);
        assert!((1..=record_bytes(0) + record_bytes(1)).contains(&journal_bytes(&root)));
        restore(&root).unwrap();
        assert!(fs::read(root.join("a")).unwrap() == zeros);
        assert_eq!(fs::read(root.join("b")).unwrap(), b"b");
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn the_space_for_a_sparse_file_is_that_of_its_data() {
        let mut sparse = vec![0; 8 << 20];
        sparse[0] = 1;
        sparse[3 << 20] = 1;
        sparse[(8 << 20) - 1] = 1;
        let (root, _) = journaled("sparse", &[("a", &sparse)]);
        let file = File::open(root.join("source")).unwrap();
        let needed = record_bytes(data_bytes(&file, || false).unwrap());
        assert!((journal_bytes(&root)..1 << 20).contains(&needed));
        assert_eq!(data_bytes(&file, || true).unwrap(), 0);
        fs::remove_dir_all(root).unwrap();
    }

    #[test]
    fn an_unreadable_journal_is_used_as_far_as_possible_and_kept() {
        let (root, _) = journaled("unreadable", &[("a", b"a"), ("d/../b", b"b")]);
        let unreadable = super::super::settle(&root).unwrap();
        assert_eq!(unreadable.len(), 1);
        assert_eq!(fs::read(root.join("a")).unwrap(), b"a");
        assert_eq!(list(&root).unwrap(), [1]);
        unreadable[0].remove(&root);
        assert!(list(&root).unwrap().is_empty());
        fs::remove_dir_all(root).unwrap();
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
        assert_eq!(count_lost(&root), 2);
        assert_eq!(restore(&root).unwrap().readable, [1]);
        assert_eq!(count_lost(&root), 0);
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
        assert_eq!(count_lost(&root), 2);
        // The length, the list, the contents and the checksum.
        for at in ALIGN..ALIGN + 4 + 4 + 6 + 4 {
            let flipped = [!intact[at as usize]];
            journal.file.write_all_at(&flipped, at).unwrap();
            assert_eq!(count_lost(&root), 1, "byte {at} changed");
            journal.file.set_len(at).unwrap();
            assert_eq!(count_lost(&root), 1, "cut at {at}");
            journal.file.write_all_at(&intact, 0).unwrap();
        }
        // On FFS, a new block can show what a removed journal had there.
        fs::rename(path(&root, 1), path(&root, 2)).unwrap();
        assert_eq!(count_lost(&root), 0);
        fs::remove_dir_all(root).unwrap();
    }
}
