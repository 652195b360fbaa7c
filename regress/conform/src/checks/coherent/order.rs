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

//! A writer syncs a record, and then a header that counts it.  A reader with an old descriptor must
//! find each record that the header counts, whichever of the two comes first in the file.

use crate::fault::{During, Result, expect};
use crate::files;
use crate::node::Node;
use crate::run::{Run, in_parallel, meanwhile};
use nix::fcntl::OFlag;
use std::fs::File;
use std::os::unix::fs::FileExt;
use std::time::Duration;

/// The header and each record are one byte, which cannot be torn, in a slot of this size.
const SLOT_BYTES: u64 = 4096;
const SLOTS: u64 = 256;
/// Leaves the last slot unused, because a read that reaches the end would refresh the cache.
const RECORDS_MAX: usize = 250;
const RECORDS_PER_MAIL: usize = 5;
/// Leaves processor time to the nodes, which may share the machine.
const READ_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Clone, Copy, Debug)]
enum Layout {
    HeaderFirst,
    HeaderLast,
    /// The header comes first, and each record extends the file.
    Growing,
}

const LAYOUTS: [Layout; 3] = [Layout::HeaderFirst, Layout::HeaderLast, Layout::Growing];

impl Layout {
    fn header_offset(self) -> u64 {
        match self {
            Layout::HeaderFirst | Layout::Growing => 0,
            Layout::HeaderLast => (SLOTS - 2) * SLOT_BYTES,
        }
    }

    fn initial_bytes(self) -> u64 {
        match self {
            Layout::HeaderFirst | Layout::HeaderLast => SLOTS * SLOT_BYTES,
            Layout::Growing => SLOT_BYTES,
        }
    }
}

/// Records are numbered from 1, and contain their number.
fn record_offset(number: u8) -> u64 {
    u64::from(number) * SLOT_BYTES
}

pub fn check(run: &Run) -> Result {
    let cases = |writer| LAYOUTS.map(|layout| (writer, layout));
    let results = in_parallel(run.nodes.iter().flat_map(cases), |(writer, layout)| {
        write_beside_readers(run, writer, layout)
    });
    results.into_iter().collect()
}

fn write_beside_readers(run: &Run, writer: &Node, layout: Layout) -> Result {
    let records = (RECORDS_PER_MAIL * run.options.mails).min(RECORDS_MAX) as u8;
    let path = |node| run.dir(node).join(format!("{}.{layout:?}", writer.number));
    let file = files::open(&path(writer), OFlag::O_WRONLY | OFlag::O_CREAT)?;
    file.set_len(layout.initial_bytes()).during("ftruncate")?;

    let mut readers = Vec::new();
    for reader in run.nodes.iter().filter(|node| node.number != writer.number) {
        let label = format!("mount {} then {}, {layout:?}", writer.number, reader.number);
        let file = files::open(&path(reader), OFlag::O_RDONLY)?;
        let mut pages = vec![0; layout.initial_bytes() as usize];
        file.read_exact_at(&mut pages, 0).during("pread")?;
        readers.push((label, file));
    }
    let read = |(label, file): &mut &(String, File)| {
        run.record(label, read_counted(file, layout).map(drop));
        std::thread::sleep(READ_INTERVAL);
    };
    meanwhile(&readers, read, || {
        (1..=records).try_for_each(|number| {
            run.step(format_args!("record {number} on mount {}", writer.number));
            write_byte(&file, record_offset(number), number)?;
            write_byte(&file, layout.header_offset(), number)
        })
    })?;
    // A reader that never saw a write would have passed so far.
    for (label, file) in &readers {
        let last_count = file.metadata().during("fstat").and_then(|_| {
            let count = read_counted(file, layout)?;
            expect("count after fstat", count, records)
        });
        run.record(label, last_count);
    }
    files::close(file)
}

fn write_byte(file: &File, offset: u64, byte: u8) -> Result {
    file.write_all_at(&[byte], offset).during("pwrite")?;
    file.sync_all().during("fsync")
}

/// Returns 0 at the end of the file.
fn read_byte(file: &File, offset: u64) -> Result<u8> {
    let mut byte = [0];
    file.read_at(&mut byte, offset).during("pread")?;
    Ok(byte[0])
}

/// Returns the count in the header, after checking the last record that it counts.
fn read_counted(file: &File, layout: Layout) -> Result<u8> {
    let count = read_byte(file, layout.header_offset())?;
    if count > 0 {
        let record = read_byte(file, record_offset(count))?;
        expect("the last counted record", record, count)?;
    }
    // Caches the next record before it is written.
    read_byte(file, record_offset(count.saturating_add(1)))?;
    Ok(count)
}
