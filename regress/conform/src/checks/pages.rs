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

//! A web server's readers get a whole, current page while another node replaces it by rename.

use super::{Check, Load};
use crate::fault::{Fault, Result};
use crate::files;
use crate::node::Node;
use crate::run::{Run, meanwhile};
use std::path::Path;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

const THREADS_PER_NODE: usize = 3;
/// Leaves processor time to the nodes, which may share the machine.
const REQUEST_INTERVAL: Duration = Duration::from_millis(10);

pub fn checks() -> Vec<Check> {
    let check = || {
        Check::new(
            "httpd",
            "readers never fail while a page is replaced",
            replace,
        )
    };
    // The writer is not paced, and would give its mount a shared lease during other checks.
    vec![check().under(Load::Rare).alone(), check().under(Load::Busy)]
}

/// Each line has the version, and the length varies, up to several memory pages.
fn page(version: usize) -> String {
    format!("{version:07}\n").repeat(1 + version * 397 % 1500)
}

fn request(path: &Path, oldest: usize) -> Result {
    files::lstat(path)?;
    let data = files::read(path)?;
    let version = data.lines().next().and_then(|line| line.parse().ok());
    match version.filter(|&version| data == page(version)) {
        None => Err(Fault::new(format!("torn page: {}", files::excerpt(&data)))),
        Some(version) if version < oldest => Err(Fault::new(format!(
            "version {version} after the rename of {oldest}"
        ))),
        Some(_) => Ok(()),
    }
}

fn replace(run: &Run) -> Result {
    for writer in run.nodes {
        let name = format!("page{}", writer.number);
        let path = run.dir(writer).join(&name);
        let temporary = run.dir(writer).join("next");
        files::create(&path, &page(0))?;
        let published = AtomicUsize::new(0);
        let others = run.nodes.iter().filter(|node| node.number != writer.number);
        let read = |reader: &mut &Node| {
            run.pace(reader);
            let result = request(
                &run.dir(reader).join(&name),
                published.load(Ordering::SeqCst),
            );
            run.record(
                format_args!("mount {} then {}", writer.number, reader.number),
                result,
            );
            std::thread::sleep(REQUEST_INTERVAL);
        };
        meanwhile(
            others.flat_map(|node| [node; THREADS_PER_NODE]),
            read,
            || {
                for version in 1..=2 * run.options.mails {
                    run.step(format_args!("version {version} on mount {}", writer.number));
                    files::create(&temporary, &page(version))?;
                    files::rename(&temporary, &path)?;
                    published.store(version, Ordering::SeqCst);
                }
                run.step(format_args!(
                    "readers of the page of mount {}",
                    writer.number
                ));
                Ok(())
            },
        )?;
    }
    Ok(())
}
