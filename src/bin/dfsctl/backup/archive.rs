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

//! Writes the members of an archive to stdout, in the format of format.rs.

use super::format::{self, END, End, S_IFBLK, S_IFCHR, S_IFIFO};
use super::tree::Node;
use crate::files::report::{Failure, Outcome};
use common::fs::{Attr, S_IFDIR, S_IFLNK, S_IFREG, Time};
use common::sys::file::Stdout;
use std::io::Write;
use std::ops::Range;
use tar_core::builder::{HeaderBuilder, LINKNAME_MAX_LEN, NAME_MAX_LEN, PaxBuilder};
use tar_core::{EntryType, HEADER_SIZE, HeaderError};

const BLOCK: u64 = HEADER_SIZE as u64;
/// An archive ends at a multiple of tar's default record size.
const RECORD: u64 = 20 * BLOCK;
/// The bytes that are collected for one write.  Data of half this size is written without a copy.
const BUFFER_SIZE: usize = 128 << 10;
static ZEROS: [u8; BUFFER_SIZE] = [0; BUFFER_SIZE];
/// The longest prefix field of a ustar header.
const PREFIX_MAX_LEN: usize = 155;
/// Stands in for an ID that only the extended header can hold.  0 would give the file to root.
const NOBODY: u64 = 65534;

pub struct Archive {
    out: Stdout,
    buffer: Vec<u8>,
    /// The bytes so far, including those in `buffer`.
    len: u64,
    /// The CRC of the bytes that have left `buffer`.
    crc: u32,
    members: u64,
    /// The directory of dfsd's own members, and their modification time.
    own_directory: String,
    own_time: i64,
}

/// The contents of a member.
#[derive(Clone, Copy)]
pub enum Body<'a> {
    /// All data of the file, if it is a regular one.
    Whole,
    /// Only these ranges of the file.
    Sparse(&'a [Range<u64>]),
    /// None: the member is a hard link to the one with this name.
    Link(&'a [u8]),
}

impl Archive {
    /// Creates an empty archive.  dfsd's own members will be in `own_directory`, and be dated
    /// `time`.
    pub fn new(out: Stdout, own_directory: String, time: Time) -> Archive {
        Archive {
            out,
            buffer: Vec::with_capacity(BUFFER_SIZE),
            len: 0,
            crc: 0,
            members: 0,
            own_directory,
            own_time: time.sec.clamp(0, u32::MAX.into()),
        }
    }

    pub fn bytes(&self) -> u64 {
        self.len
    }

    /// Begins a member.  The caller then writes the data that `body` announces.
    pub fn begin(&mut self, name: &[u8], node: &Node, body: Body<'_>) -> Outcome {
        let mut pax = PaxBuilder::new();
        let mut map = String::new();
        let mut header =
            member_header(name, node, body, &mut pax, &mut map).map_err(Failure::error)?;
        self.pad()?;
        if !pax.as_bytes().is_empty() {
            let mut extended = extended_header(pax.as_bytes().len()).map_err(Failure::error)?;
            self.write(extended.finish().as_bytes())?;
            self.write(pax.as_bytes())?;
            self.pad()?;
        }
        self.members += 1;
        self.write(header.finish().as_bytes())?;
        self.write(map.as_bytes())?;
        self.pad()
    }

    /// Begins one of dfsd's own members.  The caller then writes `size` bytes.
    pub fn begin_own(&mut self, name: &[u8], size: u64) -> Outcome {
        let sec = self.own_time;
        let nsec = 0;
        let attr = Attr {
            mode: S_IFREG | 0o600,
            mtime: Time { sec, nsec },
            size,
            ..Attr::default()
        };
        let node = Node {
            attr,
            ..Node::default()
        };
        let name = [self.own_directory.as_bytes(), b"/", name].concat();
        self.begin(&name, &node, Body::Whole)
    }

    /// Adds a complete member to the directory that holds dfsd's metadata about the archive.
    pub fn add_own(&mut self, name: &[u8], data: &[u8]) -> Outcome {
        self.begin_own(name, data.len() as u64)?;
        self.write(data)
    }

    /// Writes the end member, which records `lost` losses, and the end-of-archive blocks.
    pub fn finish(&mut self, lost: u64) -> Outcome {
        self.pad()?;
        self.flush()?;
        let members = self.members;
        let crc = self.crc;
        self.add_own(END, &End { members, crc, lost }.encode())?;
        self.pad()?;
        self.write_zeros((self.len + 2 * BLOCK).next_multiple_of(RECORD) - self.len)
    }

    /// Makes sure that all bytes so far are stored.
    pub fn close(mut self) -> Outcome {
        self.flush()?;
        let stored = self.out.finish();
        stored.map_err(|e| Failure::error(e).at("stdout"))
    }

    /// Appends bytes to the archive.  Small writes are buffered; large ones go out without a copy.
    pub fn write(&mut self, data: &[u8]) -> Outcome {
        self.len += data.len() as u64;
        let is_large = data.len() >= BUFFER_SIZE / 2;
        if is_large || self.buffer.len() + data.len() > BUFFER_SIZE {
            self.flush()?;
        }
        if is_large {
            return emit(&mut self.out, &mut self.crc, data);
        }
        self.buffer.extend_from_slice(data);
        Ok(())
    }

    pub fn write_zeros(&mut self, mut len: u64) -> Outcome {
        while len > 0 {
            let part = len.min(ZEROS.len() as u64);
            self.write(&ZEROS[..part as usize])?;
            len -= part;
        }
        Ok(())
    }

    fn flush(&mut self) -> Outcome {
        let written = emit(&mut self.out, &mut self.crc, &self.buffer);
        self.buffer.clear();
        written
    }

    /// Writes zeros up to the next boundary of a tar block.
    fn pad(&mut self) -> Outcome {
        self.write_zeros(self.len.next_multiple_of(BLOCK) - self.len)
    }
}

/// Writes `data` to stdout, and adds it to the archive's running checksum.
fn emit(out: &mut Stdout, crc: &mut u32, data: &[u8]) -> Outcome {
    *crc = crc32c::crc32c_append(*crc, data);
    let written = out.write_all(data);
    written.map_err(|e| Failure::error(e).at("stdout"))
}

/// The ustar header that announces `size` bytes of pax records for the next member.
fn extended_header(size: usize) -> Result<HeaderBuilder, HeaderError> {
    let mut header = HeaderBuilder::new_ustar();
    header.entry_type(EntryType::XHeader).path("PaxHeader")?;
    header.mode(0o600)?.uid(0)?.gid(0)?.mtime(0)?;
    header.size(size as u64)?;
    Ok(header)
}

/// Returns the ustar header of a member.  Whatever that cannot hold goes into `pax`, and the map of
/// a sparse file into `map`.  tar-core's EntryBuilder is not used, because it does not fill the
/// prefix field, which readers without extended headers need, and panics on 8 GiB of sparse data.
fn member_header(
    name: &[u8],
    node: &Node,
    body: Body<'_>,
    pax: &mut PaxBuilder,
    map: &mut String,
) -> Result<HeaderBuilder, HeaderError> {
    let attr = &node.attr;
    let mut header = HeaderBuilder::new_ustar();
    let (link, is_link) = match body {
        Body::Link(first) => (first, true),
        _ => (node.target.as_slice(), false),
    };
    let fields = split_name(name);
    let is_sparse = matches!(body, Body::Sparse(_));
    let is_binary = |text| str::from_utf8(text).is_err();
    let has_long_link = link.len() > LINKNAME_MAX_LEN;
    if (fields.is_none() || is_sparse) && is_binary(name) || has_long_link && is_binary(link) {
        pax.add("hdrcharset", "BINARY");
    }
    let mut size = attr.size * u64::from(attr.is_file() && !is_link);
    if let Body::Sparse(ranges) = body {
        *map = sparse_map(ranges, attr.size);
        size = (map.len() as u64).next_multiple_of(BLOCK);
        size += ranges.iter().map(|r| r.end - r.start).sum::<u64>();
        pax.add("GNU.sparse.major", "1")
            .add("GNU.sparse.minor", "0");
        pax.add("GNU.sparse.name", name);
        pax.add_u64("GNU.sparse.realsize", attr.size);
        header.path(format!("./GNUSparseFile.0/{}", node.ino()))?;
    } else if let Some((prefix, rest)) = fields {
        header.prefix(prefix)?.path(rest)?;
    } else {
        pax.path(name);
        // Cutting the name could make it that of another member.
        header.path(format!("./LongName.{}", node.ino()))?;
    }
    if has_long_link {
        pax.linkpath(link);
    }
    header.link_name(link.get(..LINKNAME_MAX_LEN).unwrap_or(link))?;
    header.mode(attr.mode & 0o7777)?;
    set_numbers(&mut header, pax, attr, size)?;
    header.entry_type(if is_link {
        EntryType::Link
    } else {
        entry_type(node)
    });
    let (major, minor) = format::split_device(attr.rdev);
    header.device(major, minor)?;
    for (name, value) in node.xattrs.iter().filter(|_| !is_link) {
        let (key, value) = format::xattr_record(name, value);
        pax.add(&key, value);
    }
    Ok(header)
}

/// Stores a member's `size`, owner, group and modification time in its `header`.  A value that its
/// field cannot hold goes into `pax`.
fn set_numbers(
    header: &mut HeaderBuilder,
    pax: &mut PaxBuilder,
    attr: &Attr,
    size: u64,
) -> Result<(), HeaderError> {
    if header.size(size).is_err() {
        header.size(0)?;
        pax.size(size);
    }
    if header.uid(attr.uid.into()).is_err() {
        header.uid(NOBODY)?;
        pax.uid(attr.uid.into());
    }
    if header.gid(attr.gid.into()).is_err() {
        header.gid(NOBODY)?;
        pax.gid(attr.gid.into());
    }
    header.mtime(0)?;
    let seconds = u64::try_from(attr.mtime.sec);
    if !seconds.is_ok_and(|seconds| header.mtime(seconds).is_ok()) || attr.mtime.nsec != 0 {
        pax.add("mtime", format::time_text(attr.mtime));
    }
    Ok(())
}

/// The tar type of a member that is not a hard link.
fn entry_type(node: &Node) -> EntryType {
    match node.kind() {
        S_IFDIR => EntryType::Directory,
        S_IFLNK => EntryType::Symlink,
        S_IFIFO => EntryType::Fifo,
        S_IFCHR => EntryType::Char,
        S_IFBLK => EntryType::Block,
        _ => EntryType::Regular,
    }
}

/// Splits a name into the prefix and name fields of a ustar header, if it fits them.
fn split_name(name: &[u8]) -> Option<(&[u8], &[u8])> {
    if name.len() <= NAME_MAX_LEN {
        return Some((b"", name));
    }
    // The slash that ends the name of a directory cannot be the separator.
    let start = name.get(..(name.len() - 1).min(PREFIX_MAX_LEN + 1))?;
    let slash = start.iter().rposition(|byte| *byte == b'/')?;
    let prefix = name.get(..slash)?;
    let rest = name.get(slash + 1..)?;
    (rest.len() <= NAME_MAX_LEN).then_some((prefix, rest))
}

/// The number of ranges, then the offset and length of each.  An empty one marks a final hole.
fn sparse_map(ranges: &[Range<u64>], size: u64) -> String {
    let ends_in_hole = ranges.last().is_none_or(|last| last.end < size);
    let mut map = format!("{}\n", ranges.len() + usize::from(ends_in_hole));
    for range in ranges.iter().chain(ends_in_hole.then_some(&(size..size))) {
        map += &format!("{}\n{}\n", range.start, range.end - range.start);
    }
    map
}
