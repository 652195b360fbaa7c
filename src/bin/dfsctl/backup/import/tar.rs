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

//! Reads the members of a tar archive: v7, ustar, pax, and the formats of GNU tar and Solaris.
//!
//! | type    | header that is not a member                  |
//! | ------- | -------------------------------------------- |
//! | `x` `X` | pax records for the next member              |
//! | `g`     | pax records for all following members        |
//! | `L` `K` | the path; the link target of the next member |
//! | `A`     | a Solaris ACL of the next member             |
//! | `V`     | a volume label                               |

use super::attributes::FOREIGN_ACL;
use super::compression::compressor;
use super::header::{BLOCK, Header, string, unsigned};
use super::input::{Input, PADDING_MAX, refused};
use super::member::{Extensions, Member, Reader};
use super::omissions::Omissions;
use super::owners::Owners;
use super::pax::Records;
use crate::backup::format::PATH_MAX;
use crate::backup::writer::is_zero;
use crate::files::report::{Failure, Outcome};
use common::fs::IO_MAX;
use std::collections::VecDeque;
use std::ops::Range;

/// The most bytes of one member's extended headers: two paths, and attributes in two encodings.
const EXTENDED_MAX: u64 = 2 * PATH_MAX as u64 + (4 << 20);
/// The default size of a record, and the largest one whose rest may be undefined without a warning.
const RECORD: u64 = 20 * BLOCK as u64;
const RECORD_MAX: u64 = 64 << 10;
/// Begins the index of members that pixz puts after an archive.
const PIXZ_MAGIC: &[u8] = b"\xa6\x4c\x32\x2e\xd6\x14\xae\xdb";

pub struct Tar<'a> {
    pub input: Input<'a>,
    /// The archive must end with two or more blocks of zeros, as export writes it.
    pub has_strict_end: bool,
    /// An archive without an end marker is accepted, as an omission.
    pub is_forced: bool,
    pub omissions: Omissions,
    pub owners: Owners,
    has_ended: bool,
    defaults: Records,
    /// The parts of the current member that are still to be read.
    ranges: VecDeque<Range<u64>>,
    /// The position and the CRC of the headers in the last two records.
    recent: VecDeque<(u64, u32)>,
}

fn damaged(position: u64, text: impl std::fmt::Display) -> Failure {
    Failure::error(text).at(format_args!("archive: header at byte {position}"))
}

impl<'a> Tar<'a> {
    pub fn new(mut input: Input<'a>, is_forced: bool, owners: Owners) -> Outcome<Tar<'a>> {
        check_start(input.peek(BLOCK)?)?;
        Ok(Tar {
            input,
            has_strict_end: false,
            is_forced,
            omissions: Omissions::default(),
            owners,
            has_ended: false,
            defaults: Records::default(),
            ranges: VecDeque::new(),
            recent: VecDeque::new(),
        })
    }

    /// Skips the rest of the current member, and returns the next.  `crc` is set to the CRC of all
    /// bytes before its headers.  Returns None only after the end of the input.
    pub fn next(&mut self, crc: &mut u32) -> Outcome<Option<Member>> {
        if self.has_ended {
            return Ok(None);
        }
        while self.data()?.is_some() {}
        self.skip_padding()?;
        *crc = self.input.crc;
        let mut extensions = Extensions {
            records: self.defaults.clone(),
            ..Extensions::default()
        };
        // The bytes of the extended headers so far, if one of them awaits its member.
        let mut extended = None;
        let mut has_acl = false;
        loop {
            let position = self.input.position;
            let Some(header) = self.header()? else {
                return match extended {
                    Some(_) => Err(refused("cut short after an extended header")),
                    None => self.check_end().map(|()| None),
                };
            };
            let flag = header.type_flag();
            if !b"xXgLKAV".contains(&flag) {
                let reader = Reader {
                    input: &mut self.input,
                    header: &header,
                    extensions,
                    omissions: &mut self.omissions,
                    owners: &mut self.owners,
                };
                let (member, layout) = reader.read()?;
                if has_acl {
                    self.omissions.add(FOREIGN_ACL, &member.path);
                }
                self.ranges = layout.ranges;
                return Ok(Some(member));
            }
            let size =
                unsigned(&header.fields().size).ok_or_else(|| damaged(position, "damaged"))?;
            let total = size.saturating_add(extended.unwrap_or(0));
            if total > EXTENDED_MAX {
                let text = format!("longer than {EXTENDED_MAX} bytes");
                return Err(damaged(position, text));
            }
            let data = self.input.consume(size as usize)?.to_vec();
            self.skip_padding()?;
            if !b"gV".contains(&flag) {
                extended = Some(total);
            }
            has_acl |= flag == b'A';
            let added = self.extend(&mut extensions, flag, data, extended.is_some());
            added.map_err(|failure| damaged(position, super::text(failure)))?;
        }
    }

    /// Applies the `data` of an extended header of type `flag` to the next member's extensions
    /// `to`.  Global records apply to that member only if it has no extended header yet
    /// (`is_begun`).
    fn extend(&mut self, to: &mut Extensions, flag: u8, data: Vec<u8>, is_begun: bool) -> Outcome {
        match flag {
            b'x' | b'X' => to.records.append(data)?,
            b'L' => to.long_name = Some(string(&data).into()),
            b'K' => to.long_link = Some(string(&data).into()),
            b'g' => {
                let mut global = Records::default();
                global.append(data)?;
                self.defaults.append_global(&global)?;
                if !is_begun {
                    to.records = self.defaults.clone();
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// The next bytes of the current member, with their offset in the file.
    pub fn data(&mut self) -> Outcome<Option<(u64, &[u8])>> {
        let Some(Range { start, end }) = self.ranges.pop_front() else {
            return Ok(None);
        };
        let len = (end - start).min(IO_MAX as u64);
        if start + len < end {
            self.ranges.push_front(start + len..end);
        }
        Ok(Some((start, self.input.consume(len as usize)?)))
    }

    /// Skips to the next block boundary.  The input may end here, which `check_end` then finds.
    fn skip_padding(&mut self) -> Outcome {
        let len = self.input.peek(self.input.padding())?.len();
        self.input.consume(len).map(drop)
    }

    /// Reads a header.  None at a block of zeros, or at the end of the input.
    fn header(&mut self) -> Outcome<Option<Header>> {
        let position = self.input.position;
        if is_zero(self.input.peek(BLOCK)?) {
            return Ok(None);
        }
        let block = self.input.consume(BLOCK)?;
        self.recent.retain(|(at, _)| at + 2 * RECORD > position);
        self.recent.push_back((position, crc32c::crc32c(block)));
        let header = Header::parse(block).ok_or_else(|| damaged(position, "damaged"))?;
        Ok(Some(header))
    }

    /// Reads the end marker and all that follows it.
    fn check_end(&mut self) -> Outcome {
        let position = self.input.position;
        self.has_ended = true;
        let is_last = self.input.peek(2 * BLOCK + 1)?.len() <= 2 * BLOCK;
        let marker = self.input.peek(2 * BLOCK)?;
        let len = marker.len();
        let second = marker.get(BLOCK..).unwrap_or_default();
        // Some programs clear only the first block.
        let is_unclean = is_last && !self.has_strict_end && Header::parse(second).is_none();
        // Stopping here, as tar does, would lose all members after a wiped header.
        if !is_zero(second) && !is_unclean {
            return Err(damaged(position, "only zeros"));
        }
        self.input.consume(len)?;
        // One block of zeros shows that the writer has finished.
        if len == 2 * BLOCK || len >= BLOCK && !self.has_strict_end {
            return self.check_rest(position);
        }
        // A whole compressed stream was not cut short later, but its writer may have failed.
        let is_whole_stream = self.input.compression.is_some() && !self.has_strict_end;
        if !is_whole_stream && !self.is_forced {
            let size = self.input.position;
            return Err(refused(format_args!(
                "cut short after {size} bytes: no end marker: -f accepts the members so far"
            )));
        }
        let doubt = "the archive has no end marker, so members may be missing";
        self.omissions.general.push(doubt.into());
        Ok(())
    }

    /// Checks what follows the end marker at `end`.  POSIX leaves the rest of the last record
    /// undefined, but another header or end marker there suggests that archives were concatenated,
    /// or that wiped blocks have passed for the end.
    fn check_rest(&mut self, end: u64) -> Outcome {
        let start = self.input.position;
        // The position after the last block that is not all zeros.
        let mut data_end = None;
        let mut is_wrong = false;
        while !is_wrong {
            if data_end.is_none() && self.input.peek(PIXZ_MAGIC.len())? == PIXZ_MAGIC {
                return self.skip_pixz_index();
            }
            let position = self.input.position;
            let len = self.input.peek(BLOCK)?.len();
            let block = self.input.consume(len)?;
            if block.is_empty() {
                break;
            } else if !is_zero(block) {
                // Old programs leave the previous record in their buffer.
                let stale = (position.wrapping_sub(RECORD), crc32c::crc32c(block));
                let is_member = Header::parse(block).is_some() && !self.recent.contains(&stale);
                is_wrong = is_member || self.has_strict_end;
                data_end = Some(position + len as u64);
            }
            is_wrong |= position - start > PADDING_MAX;
        }
        let size = self.input.position;
        let rest = self.input.position - start;
        let has_second_marker = data_end.is_some_and(|end| size - end >= 2 * BLOCK as u64);
        if is_wrong || has_second_marker && rest >= RECORD {
            let text = format!("data after its end at byte {end}: damaged or concatenated");
            return Err(refused(text));
        }
        let fills_record = rest < RECORD_MAX && size.is_multiple_of(BLOCK as u64);
        if has_second_marker || data_end.is_some() && !fills_record {
            let doubt = format!("{rest} bytes after the end of the archive were ignored");
            self.omissions.general.push(doubt);
        }
        Ok(())
    }

    /// Skips the index that pixz puts after an archive, and fails if anything follows it.  Each
    /// entry is a name, a NUL and an offset of 8 bytes.  The last one has an empty name.
    fn skip_pixz_index(&mut self) -> Outcome {
        // An index is smaller than its archive.
        let limit = 2 * self.input.position;
        let mut has_name = true;
        self.input.consume(PIXZ_MAGIC.len())?;
        while std::mem::take(&mut has_name) {
            while self.input.position < limit && self.input.consume(1)? != [0] {
                has_name = true;
            }
            self.input.consume(8)?;
        }
        match self.input.peek(1)? {
            [] => Ok(()),
            _ => Err(refused("data after its index: damaged or concatenated")),
        }
    }
}

/// Fails unless `start` can begin an archive.
fn check_start(start: &[u8]) -> Outcome {
    let is_whole = start.len() == BLOCK;
    if is_whole && (is_zero(start) || Header::parse(start).is_some()) {
        return Ok(());
    }
    Err(refused(match compressor(start) {
        // A pipe would hide a failure of the program.
        Some(program) => format!("compressed with {program}: decompress it to a file first"),
        None if is_whole => "not in tar format".into(),
        None if start.is_empty() => "the input is empty".into(),
        None => "cut short, or not in tar format".into(),
    }))
}
