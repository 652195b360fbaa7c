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

//! ".." leads to the parent after the kernel has forgotten it.  OpenBSD leaves a vnode locked for
//! good if fused answers such a lookup wrongly, so a failure there usually is a hang.

use super::Check;
use crate::fault::{During, Fault, Result, expect};
use crate::files::{self, identity, open_dir, open_dir_at};
use crate::hook;
use crate::run::{Run, in_parallel, meanwhile};
use nix::sys::stat::{Mode, mkdirat};
use std::fs::File;
use std::path::Path;
use std::time::Duration;

const THREADS: usize = 4;
/// Longer than an election and than the time for which fused waits for its lookup process.
const OUTAGE: Duration = Duration::from_secs(4);

pub fn checks() -> Vec<Check> {
    let at_depth = |name, depth| {
        let guarantee = format!("one and several threads walk up {depth} levels");
        Check::new(name, guarantee, move |run| walks(run, depth))
    };
    vec![
        at_depth("dotdot-300", 300),
        at_depth("dotdot-60", 60),
        at_depth("dotdot-shallow", 3),
        Check::new("dotdot-moved", ".. follows a move by another node", moved),
        Check::new(
            "dotdot-outage",
            ".. during an outage leaves nothing locked",
            outage,
        )
        .alone(),
    ]
}

/// Creates `depth` nested directories.
fn dig(run: &Run, top: &Path, depth: usize) -> Result {
    let mut dir = open_dir(top)?;
    for _ in 0..depth {
        mkdirat(&dir, c"d", Mode::from_bits_truncate(0o755)).during("mkdir")?;
        dir = open_dir_at(&dir, c"d")?;
        run.progress.tick();
    }
    Ok(())
}

/// Like a working directory: open, while nothing keeps its ancestors in the kernel.
struct Position {
    dir: File,
    /// Inode numbers, from the top.
    ancestors: Vec<u64>,
}

impl Position {
    fn descend(run: &Run, top: &Path, depth: usize) -> Result<Position> {
        let mut dir = open_dir(top)?;
        let mut ancestors = Vec::new();
        for _ in 0..depth {
            ancestors.push(identity(&dir)?);
            dir = open_dir_at(&dir, c"d")?;
            run.progress.tick();
        }
        Ok(Position { dir, ancestors })
    }

    /// Like getcwd(3): opens each parent, and finds the child in it.
    fn walk_up(&self, progress: impl Fn()) -> Result {
        let mut reached = None;
        for (level, &ancestor) in self.ancestors.iter().rev().enumerate() {
            let child = reached.as_ref().unwrap_or(&self.dir);
            let parent = step_up(child, ancestor);
            reached = Some(parent.map_err(|fault| fault.within(format_args!("{} up", level + 1)))?);
            progress();
        }
        Ok(())
    }
}

fn step_up(child: &File, expected: u64) -> Result<File> {
    let parent = open_dir_at(child, c"..")?;
    let inode = identity(child)?;
    expect("inode of ..", identity(&parent)?, expected)?;
    if !files::list(&parent)?.iter().any(|entry| entry.1 == inode) {
        return Err(Fault::new(".. does not list the directory"));
    }
    Ok(parent)
}

fn churn(run: &Run) -> Result {
    run.step("recycling vnodes");
    run.churn.run(|| run.progress.tick())
}

fn walks(run: &Run, depth: usize) -> Result {
    run.step("creating the directories");
    dig(run, &run.dir(&run.nodes[0]), depth)?;
    let positions = in_parallel(run.nodes, |node| {
        Position::descend(run, &run.dir(node), depth)
    });
    let positions = positions.into_iter().collect::<Result<Vec<_>>>()?;
    for round in 0..run.options.rounds {
        let threads = [THREADS, 1][round % 2];
        churn(run)?;
        run.step(format_args!("walking up, {threads} at once on each mount"));
        let walkers = run
            .nodes
            .iter()
            .zip(&positions)
            .flat_map(|walker| vec![walker; threads]);
        in_parallel(walkers, |(node, position)| {
            let result = position.walk_up(|| run.progress.tick());
            run.record(
                format_args!("mount {}, {threads} at once", node.number),
                result,
            );
        });
    }
    Ok(())
}

/// Moves the open directory itself or its parent from d/ to new/.
fn moved(run: &Run) -> Result {
    run.trials(
        |trial| {
            dig(run, &trial.writer_dir, 3)?;
            files::mkdir(&trial.writer_dir.join("new"))
        },
        |trial| {
            let mut position = Position::descend(run, &trial.reader_dir, 2 + trial.variant % 2)?;
            position.ancestors[1] = identity(&open_dir(&trial.reader_dir.join("new"))?)?;
            churn(run)?;
            run.step(trial);
            files::rename(
                &trial.writer_dir.join("d/d"),
                &trial.writer_dir.join("new/d"),
            )?;
            run.eventually(|| position.walk_up(|| ()))
        },
    )
}

/// One outage in each round, of the nodes in turn.
fn outage(run: &Run) -> Result {
    const DEPTH: usize = 4;
    dig(run, &run.dir(&run.nodes[0]), DEPTH)?;
    for (round, node) in (0..run.options.rounds).zip(run.nodes.iter().cycle()) {
        let cut = hook::arm(run, "cut", node.number)?;
        let heal = hook::arm_undo(run, "heal", node.number)?;
        let position = Position::descend(run, &run.dir(node), DEPTH)?;
        churn(run)?;
        cut.fire()?;
        // Both may fail without a quorum.  The waiting mkdir keeps an ancestor locked.
        let disturb = |is_walker: &mut bool| {
            if *is_walker {
                std::thread::sleep(OUTAGE / 8);
                let _ = position.walk_up(|| ());
            } else {
                let _ = files::mkdir(&run.dir(node).join(round.to_string()));
                std::thread::sleep(OUTAGE / 8);
            }
        };
        meanwhile([false, true], disturb, || {
            std::thread::sleep(OUTAGE);
            heal.fire()
        })?;
        run.attempt(
            format_args!("mount {} after the outage", node.number),
            || {
                position.walk_up(|| ())?;
                Position::descend(run, &run.dir(node), DEPTH).map(drop)
            },
        );
    }
    Ok(())
}
