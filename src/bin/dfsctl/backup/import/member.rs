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

//! One member of an archive: its checked name, type and metadata.

use crate::backup::format::{join_device, parse_time, record_xattr, S_IFBLK, S_IFCHR, S_IFIFO};
use crate::backup::writer::{Kind, Metadata};
use crate::files::escape;
use crate::files::report::{Failure, Outcome};
use common::fs::{check_name, FsError, Time, FILE_MAX};
use common::xattr::{XATTRS_MAX, XATTR_LIST_MAX, XATTR_SIZE_MAX};
use std::collections::BTreeMap;
use tar_core::parse::ParsedEntry;
use tar_core::{EntryType, PaxExtensions, SparseEntry, HEADER_SIZE};

/// The most characters of a path that a message shows.
const LABEL_MAX: usize = 1024;

pub struct Member {
    /// As in the archive.  `names` accepts it.
    pub path: Vec<u8>,
    pub content: Content,
    pub metadata: Metadata,
    /// The size of a regular file, with its holes.
    pub size: u64,
}

#[derive(PartialEq, Eq)]
pub enum Content {
    New(Kind),
    /// A hard link to the member with this path.
    Link(Vec<u8>),
}

/// The records of global pax headers that apply to the following members.
#[derive(Default)]
pub struct Defaults(BTreeMap<Vec<u8>, Vec<u8>>);

/// The ranges of a sparse file that the archive holds, and its size.
type Sparse = (Vec<SparseEntry>, u64);

/// The components of a path in an archive; none for the top directory.
pub fn names(path: &[u8]) -> Outcome<Vec<&[u8]>> {
    if path.starts_with(b"/") {
        return Err(Failure::error("an absolute name is not allowed"));
    }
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

/// A path of the archive as a message shows it.
pub fn label(path: &[u8]) -> String {
    match path
        .get(..LABEL_MAX)
        .filter(|start| start.len() < path.len())
    {
        Some(start) => escape(start) + "...",
        None => escape(path),
    }
}

fn records(pax: &[u8]) -> Outcome<Vec<(&[u8], &[u8])>> {
    let records = PaxExtensions::new(pax).map(|r| r.map(|r| (r.key_bytes(), r.value_bytes())));
    let records: Result<_, _> = records.collect();
    records.map_err(|_| Failure::error("damaged pax header"))
}

fn number(text: &[u8]) -> Option<u64> {
    std::str::from_utf8(text).ok()?.parse().ok()
}

impl Defaults {
    pub fn update(&mut self, pax: &[u8]) -> Outcome {
        for (key, value) in records(pax)? {
            match key {
                b"uid" | b"gid" | b"atime" | b"mtime" => {
                    self.0.insert(key.into(), value.into());
                }
                b"size" | b"path" | b"linkpath" => {
                    let text = format!("{} in a global pax header is not supported", label(key));
                    return Err(Failure::error(text));
                }
                _ => {}
            }
        }
        Ok(())
    }
}

impl Member {
    /// Also returns the ranges of the file whose bytes follow in the archive.
    pub fn parse(
        entry: &ParsedEntry<'_>,
        sparse: Option<Sparse>,
        defaults: &Defaults,
    ) -> Outcome<(Member, Vec<SparseEntry>)> {
        let parse = || {
            let content = content(entry)?;
            if names(&entry.path)?.is_empty() && content != Content::New(Kind::Dir) {
                return Err(Failure::error("the top of an archive must be a directory"));
            }
            let records = records(entry.pax.unwrap_or_default())?;
            let (ranges, size) = layout(entry, sparse, &records)?;
            let defaults = defaults.0.iter().map(|(k, v)| (k.as_slice(), v.as_slice()));
            let member = Member {
                path: entry.path.to_vec(),
                content,
                metadata: metadata(entry, defaults.chain(records))?,
                size,
            };
            Ok((member, ranges))
        };
        parse().map_err(|failure| failure.at(label(&entry.path)))
    }
}

fn content(entry: &ParsedEntry<'_>) -> Outcome<Content> {
    let target = || {
        let target = entry.link_target.as_deref().map(Vec::from);
        target.ok_or_else(|| Failure::error("a link without a target"))
    };
    let device = |kind| {
        let numbers = entry.dev_major.zip(entry.dev_minor);
        let rdev = numbers.and_then(|(major, minor)| join_device(major, minor));
        let rdev = rdev.ok_or_else(|| Failure::error("invalid device number"))?;
        Ok(Kind::Special { kind, rdev })
    };
    Ok(Content::New(match entry.entry_type {
        // The oldest format has no type for directories.
        EntryType::Regular if entry.path.ends_with(b"/") => Kind::Dir,
        EntryType::Regular | EntryType::Continuous | EntryType::GnuSparse => Kind::File,
        // D is a directory in a listed-incremental archive of GNU tar.
        EntryType::Directory | EntryType::Other(b'D') => Kind::Dir,
        EntryType::Symlink => Kind::Symlink(target()?),
        EntryType::Char => device(S_IFCHR)?,
        EntryType::Block => device(S_IFBLK)?,
        EntryType::Fifo => Kind::Special {
            kind: S_IFIFO,
            rdev: 0,
        },
        EntryType::Link => {
            let target = target()?;
            names(&target).map_err(|f| f.at(format_args!("hard link to {}", label(&target))))?;
            return Ok(Content::Link(target));
        }
        other => {
            let kind = escape(&[other.to_byte()]);
            return Err(Failure::error(format!(
                "member type {kind} is not supported"
            )));
        }
    }))
}

/// Checks the size or the sparse map.  Types that have no data ignore the size in their header.
fn layout(
    entry: &ParsedEntry<'_>,
    sparse: Option<Sparse>,
    records: &[(&[u8], &[u8])],
) -> Outcome<Sparse> {
    use EntryType::{Block, Char, Directory, Fifo, Link, Symlink};
    let has = |wanted: &[u8]| records.iter().any(|(key, _)| *key == wanted);
    let is_sparse = records.iter().any(|(k, _)| k.starts_with(b"GNU.sparse."));
    let (offset, length) = (0, entry.size);
    let (ranges, size) = match (entry.entry_type, sparse) {
        (Block | Char | Directory | Fifo | Symlink, _) => return Ok((Vec::new(), 0)),
        // Only in a pax archive can a hard link repeat the data.
        (Link, _) if entry.pax.is_none() => return Ok((Vec::new(), 0)),
        (_, Some(sparse)) => sparse,
        (_, None) if is_sparse => return Err(Failure::error("unknown sparse format")),
        (_, None) => (vec![SparseEntry { offset, length }], length),
    };
    if size > FILE_MAX {
        return Err(Failure::error(FsError::TooBig));
    }
    let add = |(end, stored): (u64, u64), range: &SparseEntry| {
        let new_end = range.offset.checked_add(range.length)?;
        (end <= range.offset && new_end <= size).then(|| (new_end, stored + range.length))
    };
    let stored = ranges.iter().try_fold((0, 0), add).map(|sums| sums.1);
    // tar-core does not subtract the blocks of the map from the size in a pax record.
    let includes_map = has(b"GNU.sparse.major") && has(b"size");
    match stored.and_then(|stored| entry.size.checked_sub(stored)) {
        Some(0) => Ok((ranges, size)),
        Some(map) if includes_map && map % HEADER_SIZE as u64 == 0 => Ok((ranges, size)),
        _ => Err(Failure::error("invalid sparse map")),
    }
}

fn metadata<'r>(
    entry: &ParsedEntry<'_>,
    records: impl Iterator<Item = (&'r [u8], &'r [u8])>,
) -> Outcome<Metadata> {
    let (mut uid, mut gid, mut atime) = (entry.uid, entry.gid, None);
    // GNU tar's negative times come out of tar-core in two's complement.
    let (sec, nsec) = (entry.mtime as i64, 0);
    let (mut mtime, mut xattrs) = (Time { sec, nsec }, BTreeMap::new());
    for (key, value) in records {
        let invalid = || Failure::error(format!("invalid {} in a pax header", label(key)));
        match key {
            b"uid" | b"gid" | b"atime" | b"mtime" if value.is_empty() => {}
            b"uid" => uid = number(value).ok_or_else(invalid)?,
            b"gid" => gid = number(value).ok_or_else(invalid)?,
            b"atime" => atime = Some(parse_time(value).ok_or_else(invalid)?),
            b"mtime" => mtime = parse_time(value).ok_or_else(invalid)?,
            b"size" | b"GNU.sparse.size" | b"GNU.sparse.realsize" => {
                number(value).ok_or_else(invalid)?;
            }
            _ => xattrs.extend(record_xattr(key, value)?),
        }
    }
    check_xattrs(&xattrs)?;
    // The largest number means "no change" to chown(2), and Linux cannot show it.
    let id = |id| {
        let valid = u32::try_from(id).ok().filter(|&id| id != u32::MAX);
        valid.ok_or_else(|| Failure::error(format!("owner or group {id} is out of range")))
    };
    Ok(Metadata {
        mode: entry.mode & 0o7777,
        uid: id(uid)?,
        gid: id(gid)?,
        atime: atime.unwrap_or(mtime),
        mtime,
        xattrs: xattrs.into_iter().collect(),
    })
}

/// Applies the limits of raftd, which would refuse the attributes slowly, one by one.
fn check_xattrs(xattrs: &BTreeMap<Vec<u8>, Vec<u8>>) -> Outcome {
    let names: usize = xattrs.keys().map(Vec::len).sum();
    let values = || xattrs.values().map(Vec::len);
    let sizes = [
        ("a value", values().max().unwrap_or(0), XATTR_SIZE_MAX),
        ("names", names + xattrs.len(), XATTR_LIST_MAX),
        (
            "a total",
            names + values().sum::<usize>(),
            XATTRS_MAX as usize,
        ),
    ];
    match sizes.iter().find(|(_, size, limit)| size > limit) {
        Some((what, _, limit)) => Err(Failure::Error(format!(
            "extended attributes with {what} of more than {limit} bytes"
        ))),
        None => Ok(()),
    }
}
