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

//! The first overwrite after a snapshot copies data.  If that waited for sync(2), which waits for
//! the dirty pages of the mount itself, calls on the node would stall and fail with EIO.

use super::Check;
use crate::fault::{During, Result};
use crate::node::Node;
use crate::run::{Run, meanwhile};
use crate::{files, hook};
use common::sys::mapping::Mapping;
use nix::fcntl::OFlag;
use std::time::Duration;

const FILE_BYTES: usize = 32 << 10;
const PAGE_BYTES: usize = 4096;
const STORE_INTERVAL: Duration = Duration::from_millis(1);

pub fn checks() -> Vec<Check> {
    let guarantee = "a dirty mapping and a snapshot make no call fail";
    vec![Check::new("snapshot-mapping", guarantee, dirty_mappings).alone()]
}

fn dirty_mappings(run: &Run) -> Result {
    let first = &run.nodes[0];
    let mut mappings = Vec::new();
    for node in run.nodes {
        let dir = run.dir(node);
        let data = "-".repeat(FILE_BYTES);
        let mapped = dir.join(format!("mapped{}", node.number));
        files::create(&dir.join(format!("plain{}", node.number)), &data)?;
        files::create(&mapped, &data)?;
        let file = files::open(&mapped, OFlag::O_RDWR)?;
        mappings.push((Mapping::new(&file, FILE_BYTES).during("mmap")?, 0u8));
    }
    let store = |(mapping, value): &mut (Mapping, u8)| {
        *value = value.wrapping_add(1);
        for offset in (0..FILE_BYTES).step_by(PAGE_BYTES) {
            mapping.store(offset, &[*value]);
        }
        std::thread::sleep(STORE_INTERVAL);
    };
    meanwhile(
        &mut mappings,
        |mapping| store(mapping),
        || {
            for round in 0..run.options.rounds {
                hook::call(run, "take", first.number)?;
                for writer in run.nodes {
                    let label = format!("overwrite on mount {}", writer.number);
                    run.attempt(label, || overwrite(run, writer, round));
                }
                hook::call(run, "drop", first.number)?;
            }
            Ok(())
        },
    )?;
    run.step("msync");
    mappings
        .iter()
        .try_for_each(|(mapping, _)| mapping.sync().during("msync"))
}

/// Overwrites a file of the snapshot, and then uses every node.
fn overwrite(run: &Run, writer: &Node, round: usize) -> Result {
    let name = format!("plain{}", writer.number);
    let data = (round % 10).to_string().repeat(FILE_BYTES);
    files::write_with(&run.dir(writer).join(&name), OFlag::empty(), &data)?;
    for node in run.nodes {
        let unrelated = format!("new{round}.{}.{}", writer.number, node.number);
        files::create(&run.dir(node).join(unrelated), "unrelated")?;
        files::expect_data(&run.dir(node).join(&name), &data)?;
    }
    Ok(())
}
