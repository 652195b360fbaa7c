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

//! Mutual exclusion between nodes: by creating a name, and by a lock.

use super::Check;
use crate::fault::{During, Result, expect, expect_error};
use crate::files;
use crate::node::is_openbsd;
use crate::run::{Run, Trial, in_parallel};
use nix::errno::Errno;
use nix::fcntl::{Flock, FlockArg, OFlag};
use std::path::Path;
use std::sync::Barrier;

const RACES_PER_ROUND: usize = 5;

pub fn checks() -> Vec<Check> {
    vec![
        Check::new(
            "create-exclusive",
            "exactly one create with O_EXCL wins",
            |run| races(run, OFlag::O_EXCL, 1),
        ),
        Check::new(
            "create-shared",
            "without O_EXCL, all open the same file",
            |run| {
                run.skip_on_openbsd(
                    "the kernel does not pass O_EXCL on, so a race can give EEXIST",
                )?;
                races(run, OFlag::empty(), run.nodes.len())
            },
        ),
        Check::new(
            "flock",
            "a lock excludes other nodes until it is released",
            |run| {
                run.trials(
                    |trial| files::create(&trial.writer_dir.join("f"), "lock"),
                    locks,
                )
            },
        ),
    ]
}

/// All nodes create one name at once.  Each that succeeds writes one byte, at its own offset.
fn races(run: &Run, flags: OFlag, winners: usize) -> Result {
    for race in 0..run.options.rounds * RACES_PER_ROUND {
        let path = |node| run.dir(node).join(race.to_string());
        let start = Barrier::new(run.nodes.len());
        run.attempt(format_args!("race {race}"), || {
            let results = in_parallel(run.nodes, |node| {
                start.wait();
                let file = files::open(&path(node), OFlag::O_WRONLY | OFlag::O_CREAT | flags)?;
                nix::sys::uio::pwrite(&file, b"x", node.number as i64).during("pwrite")?;
                files::close(file)
            });
            let (won, lost): (Vec<_>, Vec<_>) = results.into_iter().partition(Result::is_ok);
            lost.into_iter()
                .try_for_each(|result| expect_error("open", result, Errno::EEXIST))?;
            expect("successful opens", won.len(), winners)?;
            let data = files::read(&path(&run.nodes[0]))?;
            expect("writes in the file", data.matches('x').count(), winners)
        });
    }
    Ok(())
}

fn locks(trial: &Trial) -> Result {
    let lock = |dir: &Path| {
        let file = files::open(&dir.join("f"), OFlag::O_RDWR)?;
        let locked = Flock::lock(file, FlockArg::LockExclusiveNonblock);
        locked.map_err(|(_, errno)| errno).during("flock")
    };
    let held = lock(&trial.writer_dir)?;
    // On OpenBSD the open fails, and the lock lasts until the close.
    let refusal = if is_openbsd() {
        Errno::EBUSY
    } else {
        Errno::EWOULDBLOCK
    };
    expect_error("second flock", lock(&trial.reader_dir), refusal)?;
    held.unlock().map_err(|(_, errno)| errno).during("unlock")?;
    lock(&trial.reader_dir).map(drop)
}
