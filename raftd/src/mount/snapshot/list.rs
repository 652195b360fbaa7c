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

//! Pages of a directory with all that an export needs, so that a small file costs no request.

use super::reader::{Reader, Source, read_error};
use crate::fs::OpResult;
use crate::fs::inode::Contents;
use crate::fs::snapshot::Tree;
use crate::meta::MetaError;
use crate::meta::schema::BY_NAME;
use common::fs::{Attr, FsError, InodeNo, check_name};
use common::snapshot::{TreeEntry, TreeFile, TreePage, join_ino};

/// Most names that one page examines.  It holds the metadata lock for them, which blocks apply.
const NAMES_MAX: usize = 512;
/// A page ends when it has this many bytes.  Its last entry adds at most twice `PART_MAX`.
const PAGE_BYTES: usize = 512 << 10;
/// Most bytes of one file's data in a page, and of its extended attributes.
const PART_MAX: u64 = 128 << 10;
/// The bytes of an entry without its name, data and extended attributes.
const ENTRY_COST: usize = 128;

/// Whether a page should include the data of this file: it is small and not sparse.  The holes of a
/// sparse file are left to the reader to find.
fn is_small_file(attr: &Attr) -> bool {
    attr.is_file() && attr.size <= PART_MAX.min(attr.blocks * 512)
}

/// The name in `dir` whose live record is damaged, if `e` means that.
fn damaged_name(e: &MetaError, dir: InodeNo) -> Option<Vec<u8>> {
    let MetaError::Damaged {
        key: record,
        cause: None,
    } = e
    else {
        return None;
    };
    let name = BY_NAME.key(dir.0).strip_from(record)?;
    check_name(name).ok().map(|()| name.to_vec())
}

impl<S: Source> Reader<'_, S> {
    /// Lists the entries of this directory after the name `after`, as many as fit in a page, with
    /// their attributes.  `with_data` adds the contents of small files.
    pub fn list(&self, after: &[u8], with_data: bool) -> Result<TreePage, FsError> {
        let mut page = self.with_tree(|tree| self.list_records(tree, after, with_data))?;
        let files = page.entries.iter_mut().filter_map(|e| e.file.as_mut().ok());
        for file in files.filter(|file| with_data && is_small_file(&file.attr)) {
            if file.data.len() as u64 != file.attr.size {
                // After a failure dfsctl sends a Read, which has the data repaired.
                let read =
                    Reader::new(self.source, file.attr.ino).read_extent(0, 0, file.attr.size);
                file.data = read.unwrap_or_default();
            }
        }
        Ok(page)
    }

    /// Reads one page of the directory from the metadata alone; the caller adds data that is in
    /// backing files.  An entry with a damaged record is listed with an error, so that an export
    /// can go on.
    fn list_records(&self, tree: &Tree, after: &[u8], with_data: bool) -> OpResult<TreePage> {
        let mut page = TreePage::default();
        let mut damaged = Vec::new();
        let mut bytes = 0;
        let mut last = None;
        for (examined, item) in tree.names(self.ino, after)?.enumerate() {
            let (name, ino) = match item {
                Ok(found) => found,
                Err(e) => match damaged_name(&e, self.ino) {
                    Some(name) => {
                        damaged.push(name);
                        continue;
                    }
                    None if last.is_none() => return Err(e.into()),
                    // Deliver the entries so far.  The next page fails.
                    None => {
                        page.next = last.map(<[u8]>::to_vec);
                        break;
                    }
                },
            };
            last = Some(name);
            if let Some(ino) = ino {
                let file = self.describe(tree, ino, with_data, &mut bytes);
                let file = file.map_err(|e| match read_error(e) {
                    // The directory names an inode that is missing.
                    FsError::Stale => FsError::Io,
                    e => e,
                });
                let name = name.to_vec();
                bytes += ENTRY_COST + name.len();
                page.entries.push(TreeEntry { name, file });
            }
            if examined >= NAMES_MAX || bytes >= PAGE_BYTES {
                page.next = Some(name.to_vec());
                break;
            }
        }
        // The scan reports a damaged record early, so it may belong to the next page.
        let end = page.next.as_deref();
        damaged.retain(|name| **name > *after && end.is_none_or(|end| **name <= *end));
        for name in damaged {
            if let Err(at) = page.entries.binary_search_by(|e| e.name.cmp(&name)) {
                let file = Err(FsError::Io);
                page.entries.insert(at, TreeEntry { name, file });
            }
        }
        Ok(page)
    }

    /// Reads the records of one file, and adds to `bytes` what its data and attributes will take.
    fn describe(
        &self,
        tree: &Tree,
        ino: InodeNo,
        with_data: bool,
        bytes: &mut usize,
    ) -> OpResult<TreeFile> {
        let inode = tree.inode(ino)?;
        let attr = inode.attr(join_ino(self.slot, ino));
        let to_owned = |(name, value): (&[u8], &[u8])| (name.to_vec(), value.to_vec());
        let xattrs = match u64::from(inode.xattrs) {
            0 => Some(Vec::new()),
            1..=PART_MAX => {
                *bytes += inode.xattrs as usize;
                Some(tree.xattrs(ino)?.into_iter().map(to_owned).collect())
            }
            _ => None,
        };
        if attr.is_symlink() || (with_data && is_small_file(&attr)) {
            *bytes += attr.size as usize;
        }
        let data = match inode.contents {
            Contents::Symlink(target) => target,
            Contents::Inline(data) if with_data => data,
            _ => Vec::new(),
        };
        Ok(TreeFile {
            is_uncertain: self.source.is_uncertain(attr.ino),
            attr,
            xattrs,
            data,
        })
    }
}
