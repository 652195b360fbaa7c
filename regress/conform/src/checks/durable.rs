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

//! The table under GUARANTEES in dfs(7): what survives a crash of the node that made the change.

use super::Check;
use super::table::{ROWS, Row};
use crate::fault::Result;
use crate::run::{Run, in_parallel};
use crate::{files, hook};

pub fn checks() -> Vec<Check> {
    vec![Check::new("durable", "each row of the table survives a crash", durable).alone()]
}

/// One crash in each round, of the nodes in turn.
fn durable(run: &Run) -> Result {
    let rows: Vec<&Row> = ROWS.iter().filter(|row| row.obstacle().is_none()).collect();
    for (round, writer) in (0..run.options.rounds).zip(run.nodes.iter().cycle()) {
        let crash = hook::arm(run, "crash", writer.number)?;
        let dir = |node, row: &Row| run.dir(node).join(format!("{round}.{}", row.name));
        run.step(format_args!("changes on mount {}", writer.number));
        let prepare = |row: &&Row| {
            files::mkdir(&dir(writer, row))?;
            row.prepare(&dir(writer, row))
        };
        in_parallel(&rows, prepare)
            .into_iter()
            .collect::<Result>()?;
        // All at once, so that the crash follows each change closely.
        let changes = in_parallel(&rows, |row| (row.change)(&dir(writer, row)));
        let open_files = changes.into_iter().collect::<Result<Vec<_>>>()?;
        crash.fire()?;
        drop(open_files);
        in_parallel(run.nodes, |reader| {
            for row in &rows {
                let label = format!(
                    "{} on mount {} then {}",
                    row.name, writer.number, reader.number
                );
                run.attempt(label, || row.observe(run, &dir(reader, row)));
            }
        });
    }
    Ok(())
}
