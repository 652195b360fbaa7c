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

//! Reads what is left of a damaged log, without changing its records.
//!
//! Where recovery.rs would fail, the scan continues with the next record that has the segment's
//! salt and a valid checksum.  One flipped bit in a header is corrected, so that a damaged record
//! is known by kind and index.  Invalid bytes that no mark and no later segment declares durable
//! are a torn tail, not damage, unless the file is too short or unreadable there.

use super::record::{Base, HEADER_LEN, Kind, Mark, RecordHeader, SEGMENT_HEADER, SegmentId};
use super::segment::{NEW, decode_header};
use crate::env::file::fs::{File, read_dir, remove_file};
use crate::env::file::{is_unreadable, read_full};
use crate::util::{ByteReader, ignore_missing};
use std::collections::BTreeMap;
use std::io;
use std::path::Path;

const START: usize = SEGMENT_HEADER as usize;
const SEGMENT_HEAD: usize = 36;
/// The largest segment that is read.
const SEGMENT_MAX: u64 = 1 << 30;
const PAGE: usize = 4096;
static ZEROS: [u8; PAGE] = [0; PAGE];
/// A base is smaller than this; a base followed by an entry is not.
const BASE_AND_ENTRY: usize = 144;

pub enum ScanItem<'a> {
    Record {
        kind: Kind,
        index: u64,
        body: &'a [u8],
    },
    /// A record of which only the kind and the index are known.
    Damaged { kind: Kind, index: u64 },
    /// An unreadable part, which may have held any number of records.
    Gap,
}

/// Passes each record or damaged part to `each` in log order, with its segment and offset.  Returns
/// the segments without records.  A first pass learns each segment's end from the next one's base.
pub fn scan(
    dir: &Path,
    mut each: impl FnMut(SegmentId, u64, ScanItem<'_>),
) -> io::Result<Vec<SegmentId>> {
    let ids = list(dir)?;
    let path = |id: SegmentId| dir.join(id.to_string());
    let mut ends = BTreeMap::new();
    for id in &ids {
        let (bytes, _) = read(&path(*id), 2 * SEGMENT_HEADER)?;
        let base = salt(&bytes, *id).and_then(|salt| base(&bytes, salt));
        let prev = base.map(|base| base.prev).filter(|prev| prev.segment < *id);
        ends.extend(prev.map(|prev| (prev.segment, prev.offset as usize)));
    }
    let mut unused = Vec::new();
    for id in ids {
        let (bytes, unreadable) = read(&path(id), SEGMENT_MAX)?;
        let Some(salt) = salt(&bytes, id) else {
            let follows_spare = unused.last() == Some(&SegmentId(id.0.saturating_sub(1)));
            if header(&bytes).is_some() || follows_spare {
                // It was being recycled, or is a spare itself.
                unused.push(id);
            } else {
                each(id, 0, ScanItem::Gap);
            }
            continue;
        };
        let mut items = items(&bytes, id, salt, ends.get(&id).copied());
        // A truncated or unreadable file may also have lost the durability markers that prove the
        // missing records durable.
        let is_short = header(&bytes).is_some_and(|(_, _, size)| (bytes.len() as u64) < size);
        let missing = is_short.then_some(bytes.len()).or(unreadable);
        let last = items.last().map_or(0, |(at, _)| *at);
        if let Some(at) = missing.filter(|at| *at > last) {
            items.push((at, ScanItem::Gap));
        }
        if items.is_empty() {
            unused.push(id);
        }
        if let Some(Base { state, .. }) = base(&bytes, salt) {
            for (kind, index, body) in state.records() {
                each(id, SEGMENT_HEADER, ScanItem::Record { kind, index, body });
            }
        }
        for (at, item) in items {
            each(id, at as u64, item);
        }
    }
    Ok(unused)
}

/// Removes the spare segments at the end of a damaged log, to free space for a new log.
///
/// Segments are used in the order of their IDs, so a file that is too damaged to tell is a spare if
/// an older one is.  Otherwise it may be the last copy of an entry, and keeps its space.
pub fn remove_spares(dir: &Path) -> io::Result<()> {
    ignore_missing(remove_file(dir.join(NEW)))?;
    // Newest first, so that a crash cannot leave a damaged spare without the one that proves it.
    let mut newer = Vec::new();
    for id in list(dir)?.into_iter().rev() {
        let path = dir.join(id.to_string());
        let (bytes, unreadable) = read(&path, SEGMENT_MAX)?;
        if salt(&bytes, id).is_some_and(|salt| !items(&bytes, id, salt, None).is_empty()) {
            break;
        }
        match header(&bytes) {
            // The error may be transient, and hide entries.
            _ if unreadable.is_some() => {}
            // It was being recycled, which proves nothing about newer files.
            Some((named, ..)) if named != id => remove_file(path)?,
            Some((.., size)) if bytes.len() as u64 >= size => {
                newer.drain(..).chain([path]).try_for_each(remove_file)?;
            }
            _ => newer.push(path),
        }
    }
    Ok(())
}

/// The IDs of the segment files, in ascending order.
fn list(dir: &Path) -> io::Result<Vec<SegmentId>> {
    let mut ids = Vec::new();
    for entry in read_dir(dir)? {
        let name = entry?.file_name();
        let id = name.to_str().and_then(|name| name.parse().ok());
        ids.extend(id.map(SegmentId).filter(|id| *name == *id.to_string()));
    }
    ids.sort();
    Ok(ids)
}

/// Where the body of the record at that offset begins.
pub fn body_offset(record: u64) -> u64 {
    record + HEADER_LEN as u64
}

/// The first bytes of a file, with zeros for unreadable pages, and the offset of the last of those.
fn read(path: &Path, most: u64) -> io::Result<(Vec<u8>, Option<usize>)> {
    let mut unreadable = None;
    let file = File::open(path)?;
    let mut bytes = vec![0; file.metadata()?.len().min(most) as usize];
    if read_full(&file, &mut bytes, 0, 1).is_err() {
        for (page, at) in bytes.chunks_mut(PAGE).zip((0..).step_by(PAGE)) {
            match read_full(&file, page, at, 1) {
                Err(e) if is_unreadable(&e) => {
                    page.fill(0);
                    unreadable = Some(at as usize);
                }
                read => drop(read?),
            }
        }
    }
    Ok((bytes, unreadable))
}

/// Decodes these bytes as they are or, failing that, tries to correct one flipped bit.
fn decode_correcting<T>(bytes: &[u8], decode: impl Fn(&[u8]) -> Option<T>) -> Option<T> {
    let mut flips = (0..8 * bytes.len()).map(|bit| {
        let mut flipped = bytes.to_vec();
        *flipped.get_mut(bit / 8)? ^= 1 << (bit % 8);
        decode(&flipped)
    });
    decode(bytes).or_else(|| flips.find_map(|decoded| decoded))
}

/// The ID, salt and size in a segment's header, with one flipped bit corrected.
fn header(bytes: &[u8]) -> Option<(SegmentId, u64, u64)> {
    decode_correcting(bytes.get(..SEGMENT_HEAD)?, decode_header)
}

/// The salt of a segment: the random number in all its records.  If the header is damaged, it is
/// taken from a durability marker that names this segment, not an earlier use of the file.
fn salt(bytes: &[u8], id: SegmentId) -> Option<u64> {
    if let Some((named, salt, _)) = header(bytes) {
        return (named == id).then_some(salt);
    }
    (START..bytes.len()).step_by(8).find_map(|at| {
        let salt = ByteReader(bytes.get(at + 8..)?).u64()?;
        let head = RecordHeader::decode(bytes.get(at..)?, salt)?;
        durable(id, at, head.kind, body(bytes, at, &head)?).map(|_| salt)
    })
}

/// The body of the record at offset `at`, if it is complete and its checksum matches.
fn body<'a>(bytes: &'a [u8], at: usize, head: &RecordHeader) -> Option<&'a [u8]> {
    let body = bytes.get(at + HEADER_LEN..)?.get(..head.len as usize)?;
    (crc32c::crc32c(body) == head.crc).then_some(body)
}

/// The segment's first record (base), which links it to the previous one; None if damaged.
fn base(bytes: &[u8], salt: u64) -> Option<Base> {
    let head =
        RecordHeader::decode(bytes.get(START..)?, salt).filter(|head| head.kind == Kind::Base)?;
    Base::decode(body(bytes, START, &head)?)
}

/// If the record is a durability marker for segment `id`, the offset up to which that was synced.
fn durable(id: SegmentId, at: usize, kind: Kind, body: &[u8]) -> Option<usize> {
    let mark = Mark::decode(body).filter(|mark| mark.offset == at as u64)?;
    (kind == Kind::Mark && mark.durable.segment == id).then_some(mark.durable.offset as usize)
}

/// The records and damaged parts of one segment, by offset; `end` is its end, if known.
fn items(bytes: &[u8], id: SegmentId, salt: u64, end: Option<usize>) -> Vec<(usize, ScanItem<'_>)> {
    let mut items = walk(bytes, salt, end.unwrap_or(usize::MAX));
    identify_base(&mut items);
    cut_torn_tail(&mut items, id, end.unwrap_or(0));
    items
}

/// Follows the chain of records up to `end`.  Where it breaks, adds one gap and searches for the
/// next intact record.
fn walk(bytes: &[u8], salt: u64, end: usize) -> Vec<(usize, ScanItem<'_>)> {
    let mut items = Vec::new();
    let mut at = START;
    let mut chain = None;
    while at < end {
        let Some(head) = record_header(bytes, at, salt, chain) else {
            if chain.take().is_some() || at == START {
                items.push((at, ScanItem::Gap));
            }
            if at + HEADER_LEN > bytes.len() {
                break;
            }
            let is_blank = at.is_multiple_of(PAGE) && bytes.get(at..at + PAGE) == Some(&ZEROS);
            at += if is_blank { PAGE } else { 8 };
            continue;
        };
        let RecordHeader { kind, index, .. } = head;
        let item = match body(bytes, at, &head) {
            Some(body) => ScanItem::Record { kind, index, body },
            None => ScanItem::Damaged { kind, index },
        };
        items.push((at, item));
        at = head.next(at as u64) as usize;
        chain = Some(head.chain);
    }
    items
}

/// The header at offset `at`.  The previous header's checksum, `chain`, verifies it, so that one
/// flipped bit can be corrected.  Without that, only an intact body shows that it is a header.
fn record_header(bytes: &[u8], at: usize, salt: u64, chain: Option<u32>) -> Option<RecordHeader> {
    let raw = bytes.get(at..at + HEADER_LEN)?;
    match chain {
        Some(chain) => decode_correcting(raw, |raw| {
            RecordHeader::decode(raw, salt).filter(|head| head.follows(chain))
        }),
        None => RecordHeader::decode(raw, salt).filter(|head| {
            let is_base = head.kind == Kind::Base;
            // A header whose end is zeroed has the length and checksum of an empty body.
            let is_zeroed = head.len == 0 && head.kind != Kind::Truncate;
            is_base == (at == START) && !is_zeroed && body(bytes, at, head).is_some()
        }),
    }
}

/// Turns a short leading gap into a damaged base.  Salvage must assume that a gap held entries, but
/// every segment begins with a base, and this gap has no space for an entry besides.
fn identify_base(items: &mut [(usize, ScanItem<'_>)]) {
    if let [(START, first @ ScanItem::Gap), (next, _), ..] = items
        && *next < START + BASE_AND_ENTRY
    {
        let kind = Kind::Base;
        let index = 0;
        *first = ScanItem::Damaged { kind, index };
    }
}

/// Ends the list at the first invalid part that was not durable according to any mark, or to the
/// next segment's base (`known_end`).  That part is a torn write, or the unused rest of the file.
fn cut_torn_tail(items: &mut Vec<(usize, ScanItem<'_>)>, id: SegmentId, known_end: usize) {
    let marked = items.iter().filter_map(|(at, item)| match item {
        ScanItem::Record { kind, body, .. } => durable(id, *at, *kind, body),
        _ => None,
    });
    let durable_to = marked.fold(known_end, usize::max);
    let is_torn = |(at, item): &(usize, ScanItem<'_>)| {
        *at >= durable_to && !matches!(item, ScanItem::Record { .. })
    };
    if let Some(torn) = items.iter().position(is_torn) {
        items.truncate(torn);
    }
}
