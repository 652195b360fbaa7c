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

use super::attributes::metadata;
use super::header::{BLOCK, Header, string, unsigned};
use super::input::Input;
use super::omissions::Omissions;
use super::owners::Owners;
use super::path::{label, names};
use super::pax::{MULTI_VOLUME, Records};
use super::sparse::Layout;
use crate::backup::format::{S_IFBLK, S_IFCHR, S_IFIFO, join_device};
use crate::backup::writer::{Kind, Metadata, is_zero};
use crate::files::report::{Failure, Outcome};
use common::fs::{FsError, SYMLINK_MAX};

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

/// What the headers before that of a member say about it.
#[derive(Default)]
pub struct Extensions {
    pub records: Records,
    /// The path and the link target of GNU tar.
    pub long_name: Option<Vec<u8>>,
    pub long_link: Option<Vec<u8>>,
}

/// Reads one member, up to its data.
pub struct Reader<'r, 'a> {
    pub input: &'r mut Input<'a>,
    pub header: &'r Header,
    pub extensions: Extensions,
    pub omissions: &'r mut Omissions,
    pub owners: &'r mut Owners,
}

impl Reader<'_, '_> {
    /// Builds the member from its headers.  Also returns the ranges of the file whose bytes follow
    /// in the archive.
    pub fn read(mut self) -> Outcome<(Member, Layout)> {
        let records = &self.extensions.records;
        let in_record = records.get("GNU.sparse.name").or(records.get("path"));
        let path = in_record.or(self.extensions.long_name.as_deref());
        let path = path.map_or_else(|| self.header.path(), Vec::from);
        let (content, metadata, layout) = self.describe(&path).map_err(|f| f.at(label(&path)))?;
        let is_file = content == Content::New(Kind::File);
        let member = Member {
            path,
            content,
            metadata,
            size: if is_file { layout.size } else { 0 },
        };
        Ok((member, layout))
    }

    /// Decodes the member's type, metadata and data ranges.  A hard link has no metadata of its
    /// own.
    fn describe(&mut self, path: &[u8]) -> Outcome<(Content, Metadata, Layout)> {
        let content = self.content(path)?;
        if names(path)?.is_empty() && content != Content::New(Kind::Dir) {
            return Err(Failure::error("the top of an archive must be a directory"));
        }
        let layout = self.layout(path, &content)?;
        let Content::New(kind) = &content else {
            return Ok((content, Metadata::default(), layout));
        };
        let omit = &mut |what| self.omissions.add(what, path);
        let records = &self.extensions.records;
        let metadata = metadata(self.header, records, kind, self.owners, omit)?;
        Ok((content, metadata, layout))
    }

    /// Decodes the header's type flag into the kind of file to create, or the target of a hard
    /// link.
    fn content(&mut self, path: &[u8]) -> Outcome<Content> {
        Ok(Content::New(match self.header.type_flag() {
            // The oldest format has no type for directories.
            b'0' | 0 | b'7' if path.ends_with(b"/") => Kind::Dir,
            b'0' | 0 | b'7' | b'S' => Kind::File,
            b'1' => {
                let target = self.target()?;
                let link = || format!("hard link to {}", label(target));
                names(target).map_err(|failure| failure.at(link()))?;
                return Ok(Content::Link(target.into()));
            }
            b'2' => match self.target()? {
                long if long.len() > SYMLINK_MAX => Err(Failure::error(FsError::NameTooLong))?,
                bad if bad.contains(&0) => Err(Failure::error("a link target with a NUL byte"))?,
                target => Kind::Symlink(target.into()),
            },
            b'3' => self.device(S_IFCHR)?,
            b'4' => self.device(S_IFBLK)?,
            // D is a directory in a listed-incremental archive of GNU tar.
            b'5' | b'D' => Kind::Dir,
            b'6' => Kind::Special {
                kind: S_IFIFO,
                rdev: 0,
            },
            b'M' => return Err(Failure::error(format!("member type M {MULTI_VOLUME}"))),
            // As POSIX requires.
            _ => {
                let what = "members of unknown types became regular files";
                self.omissions.add(what, path);
                Kind::File
            }
        }))
    }

    /// The target of a link: from a pax record, else from a GNU long-link header, else from the
    /// header.
    fn target(&self) -> Outcome<&[u8]> {
        let long = self.extensions.records.get("linkpath");
        let long = long.or(self.extensions.long_link.as_deref());
        match long.unwrap_or(string(&self.header.fields().linkname)) {
            [] => Err(Failure::error("a link without a target")),
            target => Ok(target),
        }
    }

    /// Decodes the numbers of a character or block device.  Pax records override the header's
    /// fields.
    fn device(&self, kind: u32) -> Outcome<Kind> {
        let records = &self.extensions.records;
        let fields = self.header.fields();
        let major = records.number("SCHILY.devmajor")?;
        let minor = records.number("SCHILY.devminor")?;
        let fit = |long: Option<u64>, field: &[u8]| long.or(unsigned(field))?.try_into().ok();
        let numbers = fit(major, &fields.dev_major).zip(fit(minor, &fields.dev_minor));
        let rdev = numbers.and_then(|(major, minor)| join_device(major, minor));
        let rdev = rdev.ok_or_else(|| Failure::error("invalid device number"))?;
        Ok(Kind::Special { kind, rdev })
    }

    /// Finds the ranges of data that follow the header, and reads the map of a sparse file.  Types
    /// that have no data ignore the size in their header.
    fn layout(&mut self, path: &[u8], content: &Content) -> Outcome<Layout> {
        let records = &self.extensions.records;
        let stored = records.number("size")?;
        let stored = stored.or(unsigned(&self.header.fields().size));
        let stored = stored.ok_or_else(|| Failure::error("invalid size"))?;
        let has_data = match content {
            Content::New(kind) => *kind == Kind::File || self.header.type_flag() == b'D',
            // pax can repeat the data of the file, but older programs repeat only its size.
            Content::Link(_) => {
                let next = self.input.peek(BLOCK)?;
                let is_data = !is_zero(next) && Header::parse(next).is_none();
                stored > 0 && (is_data || is_zero(next) && records.get("size").is_some())
            }
        };
        if has_data && matches!(content, Content::Link(_)) {
            let what = "the data that hard links repeat was not compared";
            self.omissions.add(what, path);
        }
        if has_data {
            Layout::read(self.input, self.header, records, stored)
        } else {
            Ok(Layout::default())
        }
    }
}
