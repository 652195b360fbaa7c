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

//! Log records, through the salvage scan, recovery and the log reader.
//!
//! An intact log yields exactly what was written.  A damaged one is either refused or yields a
//! prefix, which reaches the last intact durability marker.  Reopening changes nothing.  A log with
//! forged records (log_image.rs) must not cause a panic.

use crate::Target;
use crate::input::{Input, SEPARATOR, golden};
use crate::log_image::{Contents, FORGED, HEADER_LEN, Image, Kind, Record, SEGMENT_SIZE, START};
use openraft::storage::{RaftLogReader, RaftLogStorage};
use raftd::store::log_store::{LogOptions, LogStore};
use raftd::store::types::EntryPayload;
use raftd::store::wal::scan::{ScanItem, scan};
use raftd::store::wal::{ENTRY_MAX, SegmentId, WalError};
use std::fs;
use std::path::Path;
use std::sync::LazyLock;
use tokio::runtime::{Builder, Runtime};

pub const TARGET: Target = Target {
    name: "log",
    count: 3000,
    separator: SEPARATOR,
    samples,
    check,
};

/// In the scratch directory.
const DIR: &str = "./fuzzed-log";

static RUNTIME: LazyLock<Runtime> =
    LazyLock::new(|| Builder::new_current_thread().build().expect("runtime"));

fn samples() -> Vec<Vec<u8>> {
    use Kind::*;
    // A log ID, and also a vote.
    const ID: &[u8] = &[1, 1, 1];
    let part = |kind: Kind, body: &[u8]| [&[kind as u8], body].concat();
    let forged = |kind: Kind, body: &[u8]| [&[kind as u8 | FORGED], body].concat();
    // An entry with a command that has no origin, and a payload of four bytes.
    let command = |op: &[u8]| [ID, &[1, 0, 0, 0], op, &[4, 0]].concat();
    let mut entries = golden("types.ok", "raft::Entry");
    entries.extend(golden("types.ok", "Op").iter().map(|op| command(op)));
    let orders: [&[Kind]; 3] = [
        &[Vote, Entry, Mark, Entry, Committed],
        &[Entry, Entry, Mark, Truncate, Base, Entry, Mark],
        &[Vote, Entry, Base, Entry, Entry, Purge, Mark, Committed],
    ];
    let mut all = Vec::new();
    for (i, entry) in entries.iter().enumerate() {
        let parts = orders[i % orders.len()].iter().map(|&kind| match kind {
            Entry => part(kind, &[entry, &b"data"[..]].concat()),
            _ => part(kind, ID),
        });
        all.extend(Input::samples(i as u8, &Vec::from_iter(parts)));
    }
    let range = [0x01_0101, 2, 4096, 4].map(u64::to_le_bytes).concat();
    let last = postcard::to_vec(&[1, 1, u64::MAX - 1]).expect("log ID");
    for parts in [
        [forged(Indirect, &range), forged(Entry, &command(&[0]))],
        [forged(Entry, &[ID, &[0]].concat()), forged(Truncate, ID)],
        [forged(Purge, &last), part(Base, &[])],
        [forged(Entry, &[&last[..], &[0]].concat()), part(Vote, ID)],
        [part(Purge, ID), forged(Base, &[0; 56])],
    ] {
        all.extend(Input::samples(
            0,
            &[&parts[..], &[part(Mark, &[])]].concat(),
        ));
    }
    all
}

/// Writes the segments, with the input's damage in one of them, and returns their bytes.
fn write(image: &Image, input: &Input<'_>) -> Vec<Vec<u8>> {
    raftd::util::ignore_missing(fs::remove_dir_all(DIR)).expect("remove");
    fs::create_dir(DIR).expect("mkdir");
    let mut files = Vec::new();
    for (i, segment) in image.segments.iter().enumerate() {
        let mut used = [&segment[..HEADER_LEN], &segment[START..]].concat();
        if i == input.mode % image.segments.len() {
            used = input.damage(&used);
        }
        let (header, records) = used.split_at(used.len().min(HEADER_LEN));
        let mut file = vec![0; SEGMENT_SIZE];
        file[..header.len()].copy_from_slice(header);
        file[START..][..records.len()].copy_from_slice(records);
        fs::write(format!("{DIR}/{}", SegmentId(i as u64 + 1)), &file).expect("write");
        files.push(file);
    }
    files
}

fn check_scan(image: &Image, is_intact: bool) {
    let mut written = image.records.iter();
    let each = |id: SegmentId, at: u64, item: ScanItem<'_>| match item {
        // The state in a base is also reported as records of other kinds.
        ScanItem::Record { kind, .. } if at == START as u64 && kind as u8 != Kind::Base as u8 => {}
        ScanItem::Record { kind, index, body } => {
            let is_here = |r: &&Record| (r.segment as u64 + 1, r.at.start as u64) == (id.0, at);
            let record = written.find(|r| is_intact || is_here(r)).filter(is_here);
            let record = record.expect("scan: a record is skipped or invented");
            // The body of a truncation is never used.
            assert!(
                body == record.body || kind as u8 == Kind::Truncate as u8,
                "scan: wrong body"
            );
            // The header that follows a gap has no chain checksum to be verified with.
            assert!(!is_intact || (kind as u8, index) == (record.kind as u8, record.index));
        }
        _ => assert!(!is_intact, "scan: damage in an intact log"),
    };
    scan(Path::new(DIR), each).expect("scan");
    assert!(!is_intact || written.next().is_none(), "scan: incomplete");
}

fn open() -> Result<LogStore, WalError> {
    let mut options = LogOptions::default();
    options.wal.segment_size = SEGMENT_SIZE as u64;
    LogStore::open_with(Path::new(DIR), &options)
}

fn read(mut log: LogStore) -> std::io::Result<Contents> {
    let mut reader = RUNTIME.block_on(log.get_log_reader());
    let mut entries = Vec::new();
    for entry in RUNTIME.block_on(reader.try_get_log_entries(..))? {
        let mut bytes = postcard::to_vec(&entry).expect("encode");
        if let EntryPayload::Normal(command) = entry.payload {
            assert!(command.payload.len as usize <= ENTRY_MAX);
            bytes.extend_from_slice(&command.payload.bytes()?);
            // This decodes the operations inside a batch.
            command.steps()?;
        }
        entries.push(bytes.into());
    }
    Ok(Contents {
        vote: log.vote(),
        purged: log.purged(),
        entries,
    })
}

fn check(input: &[u8]) -> bool {
    let input = Input::decode(input);
    let image = Image::new(&input.parts);
    let files = write(&image, &input);
    let is_intact = files
        .iter()
        .zip(&image.segments)
        .all(|(file, used)| file.starts_with(used));
    check_scan(&image, is_intact && !image.is_forged);
    let contents = match open() {
        opened if image.is_forged => return opened.is_ok_and(|log| read(log).is_ok()),
        Ok(log) => read(log).expect("read"),
        Err(e) => {
            assert!(!is_intact && e.is_damage(), "{e}");
            return false;
        }
    };
    let is_unchanged =
        |r: &Record| files[r.segment][r.at.clone()] == image.segments[r.segment][r.at.clone()];
    let must_survive = |r: &Record| is_intact || (r.kind == Kind::Mark && is_unchanged(r));
    let allowed = &image.records[image.records.iter().rposition(must_survive).unwrap_or(0)..];
    assert!(
        allowed.iter().any(|r| r.contents == contents),
        "recovered {contents:?}"
    );
    assert_eq!(read(open().expect("reopen")).expect("read again"), contents);
    true
}
