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

//! Replaces a damaged log and database by salvaged ones, atomically across crashes.  The damaged
//! ones are renamed, never removed.
//!
//! ```text
//! salvage          text; the first line is one of these:
//!                    begun    backing files are being changed: only a salvage may run; each
//!                             further line is the ID of a snapshot that it must remove
//!                    log N    wal.salvaged is complete and replaces wal
//!                    all N    meta.salvaged and the report are complete too
//! wal.salvaged/    the new log
//! meta.salvaged/   the new database
//! salvage.N        the report of the Nth salvage
//! PART.damaged.N/  PART before that salvage: wal, meta, wal.bad, meta.bad or meta.new
//! ```

use super::next;
use crate::env::file::fs::{create_dir, read_to_string, remove_dir_all, remove_file, rename};
use crate::env::file::{self, sync_dir};
use crate::store::datadir::baseline::Baseline;
use crate::store::log_store::{LogOptions, remains::DamagedLog};
use crate::store::position::Position;
use crate::store::types::{EntryPayload, Vote};
use crate::store::with_context;
use crate::util::ignore_missing;
use common::fs::NodeId;
use common::log_warnx;
use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};

const MARK: &str = "salvage";
const BEGUN: &str = "begun\n";
pub const STAGED_META: &str = "meta.salvaged";
/// The subdirectories that a salvage replaces, and those that it only renames.
const PARTS: [&str; 2] = ["wal", "meta"];
const QUARANTINE_PARTS: [&str; 3] = ["wal.bad", "meta.bad", "meta.new"];
/// Files that describe the old log and database.
const OBSOLETE: [&str; 4] = ["forgot", "resync", "fault", "reading"];

fn staged(dir: &Path, part: &str) -> PathBuf {
    dir.join(format!("{part}.salvaged"))
}

fn damaged(dir: &Path, part: &str, number: u32) -> PathBuf {
    dir.join(format!("{part}.damaged.{number}"))
}

fn report_name(number: u32) -> String {
    format!("{MARK}.{number}")
}

/// The staging directories of the new log and database.
pub struct Stage<'a>(&'a Path);

impl Stage<'_> {
    /// Creates empty staging directories for a salvage in `dir`, in place of any earlier ones.
    pub fn new(dir: &Path) -> io::Result<Stage<'_>> {
        let stage = Stage(dir);
        stage.discard()?;
        file::inodes::create_dir(&stage.wal())?;
        create_dir(stage.meta())?;
        Ok(stage)
    }

    pub fn wal(&self) -> PathBuf {
        staged(self.0, "wal")
    }

    pub fn meta(&self) -> PathBuf {
        self.0.join(STAGED_META)
    }

    pub fn discard(&self) -> io::Result<()> {
        let remove = |part| ignore_missing(remove_dir_all(staged(self.0, part)));
        PARTS.into_iter().try_for_each(remove)
    }

    /// Writes the marker that keeps the node from starting until a salvage is complete.
    pub fn begin(&self, removed_snapshots: &BTreeSet<u64>) -> io::Result<()> {
        let ids = removed_snapshots.iter().map(|id| format!("{id}\n"));
        let text: String = [BEGUN.to_owned()].into_iter().chain(ids).collect();
        file::replace(self.0, MARK, 0o644, text.as_bytes())
    }

    /// The snapshots that an interrupted salvage has decided to remove.
    pub fn removed_snapshots(&self) -> io::Result<BTreeSet<u64>> {
        let text = mark(self.0)?.unwrap_or_default();
        Ok(text.lines().filter_map(|id| id.parse().ok()).collect())
    }

    /// Saves the report and installs the staged log and database.
    pub fn commit(&self, report: &str) -> io::Result<()> {
        let number = self.number();
        sync_dir(&self.meta())?;
        file::replace(self.0, &report_name(number), 0o600, report.as_bytes())?;
        file::inodes::register(self.0)?;
        self.install("all", number)
    }

    /// The lowest salvage number that no renamed directory has.
    fn number(&self) -> u32 {
        let is_free = |number: &u32| {
            let mut parts = PARTS.iter().chain(&QUARANTINE_PARTS);
            !parts.any(|part| damaged(self.0, part, *number).exists())
        };
        (1..u32::MAX).find(is_free).unwrap_or(0)
    }

    /// Durably records that the staged "log", or "all" of log and database, is complete, then moves
    /// it into place.  After a crash the next start finishes that.  Its inodes must be registered.
    fn install(&self, what: &str, number: u32) -> io::Result<()> {
        // The staging directories must be durable before the marker.
        sync_dir(self.0)?;
        file::replace(self.0, MARK, 0o644, format!("{what} {number}\n").as_bytes())?;
        finish(self.0)
    }
}

/// The text of the marker file of a salvage in progress; None if there is none.
fn mark(dir: &Path) -> io::Result<Option<String>> {
    file::read_optional(&dir.join(MARK)).map_err(|e| with_context(MARK, &e))
}

/// Fails if a salvage or a rebuild of the log was interrupted: the parts may not belong together.
pub fn check_finished(dir: &Path) -> io::Result<()> {
    let Some(text) = mark(dir)? else {
        return Ok(());
    };
    parse(&text)?;
    // After a mere rebuild of the log, dfsd -S would go on to expel all other members.
    Err(io::Error::other(
        "a repair was interrupted: run dfsd -s on this data directory to complete it",
    ))
}

/// Completes an installation that was interrupted.  Returns its report if it has one.
pub fn resume(dir: &Path) -> io::Result<Option<String>> {
    let Some(text) = mark(dir)?.filter(|text| !text.starts_with(BEGUN)) else {
        return Ok(None);
    };
    let (is_all, number) = parse(&text)?;
    finish(dir)?;
    let report = dir.join(report_name(number));
    is_all.then(|| read_to_string(report)).transpose()
}

/// Parses the marker into whether the database is replaced too, and the salvage number.
fn parse(text: &str) -> io::Result<(bool, u32)> {
    let words = text.trim_end().split_once(' ');
    let unfinished = "a salvage was interrupted: run dfsd -S again on this data directory";
    match words.map(|(what, number)| (what, number.parse())) {
        Some((what @ ("log" | "all"), Ok(number))) => Ok((what == "all", number)),
        _ => Err(io::Error::other(unfinished)),
    }
}

/// Moves the salvaged parts into place, and renames the damaged ones.  Does nothing without a
/// marker, and is safe to repeat.  Fails if a salvage stopped before its results were complete.
pub fn finish(dir: &Path) -> io::Result<()> {
    let Some(text) = mark(dir)? else {
        return Ok(());
    };
    let (is_all, number) = parse(&text)?;
    let keep = |part| {
        // After a crash, the restore from a journal can recreate a part that is already renamed.
        let number = if damaged(dir, part, number).exists() {
            Stage(dir).number()
        } else {
            number
        };
        ignore_missing(rename(dir.join(part), damaged(dir, part, number)))
    };
    for part in PARTS.into_iter().filter(|part| is_all || *part == "wal") {
        if staged(dir, part).exists() {
            keep(part)?;
            sync_dir(dir)?;
            rename(staged(dir, part), dir.join(part))?;
        }
    }
    if is_all {
        QUARANTINE_PARTS.into_iter().try_for_each(keep)?;
        let remove = |name| ignore_missing(remove_file(dir.join(name)));
        OBSOLETE.into_iter().try_for_each(remove)?;
    }
    // The damaged parts would otherwise count as space that other programs have taken.
    Baseline::remove(dir)?;
    sync_dir(dir)?;
    Stage(dir).discard()?;
    remove_file(dir.join(MARK))?;
    sync_dir(dir)
}

/// Rebuilds the damaged log of a sole voter, if every entry after the checkpoint is intact.
/// Returns whether it did.  The checkpoint and those entries determine the membership.  A lost vote
/// can only have been for this node, which votes again in a later term.
pub fn rebuild_log(dir: &Path, node: NodeId, at: &Position, opts: &LogOptions) -> io::Result<bool> {
    let from = at.index().unwrap_or(0);
    let log = DamagedLog::read(&dir.join("wal"), &dir.join("data"), from)?;
    let last = log.last_replayable(at.last_applied);
    let changes = log.from(from).filter_map(|entry| match &entry.payload {
        EntryPayload::Membership(members) => Some(members),
        _ => None,
    });
    let members = changes.last().unwrap_or(at.membership.membership());
    if log.is_open_ended || next(last) != log.end() || !members.voter_ids().eq([node]) {
        return Ok(false);
    }
    let stage = Stage::new(dir)?;
    log.remove_unused()?;
    let term = log.term.max(last.map_or(0, |id| id.leader_id.term));
    let vote = Vote::new(term + 1, node);
    log.write(&stage.wal(), opts, vote, (at.last_applied, last))?;
    log.copy_marks(&stage.wal())?;
    let number = stage.number();
    stage.install("log", number)?;
    log_warnx!("log: rebuilt without loss: the damaged one is in wal.damaged.{number}");
    Ok(true)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs;

    #[test]
    fn an_installation_discards_the_baseline() {
        let dir = crate::store::test_dir("salvaged-baseline");
        Baseline {
            size: 9,
            ours: 8,
            file_bytes: 7,
        }
        .save(&dir)
        .unwrap();
        finish(&dir).unwrap();
        assert!(Baseline::load(&dir).is_some());
        fs::write(dir.join(MARK), "log 1\n").unwrap();
        finish(&dir).unwrap();
        assert_eq!(Baseline::load(&dir), None);
        remove_dir_all(&dir).unwrap();
    }

    #[test]
    fn a_recreated_log_directory_does_not_block_the_installation() {
        let dir = crate::store::test_dir("recreated-log");
        for part in ["wal", "wal.damaged.1", "wal.salvaged"] {
            create_dir(dir.join(part)).unwrap();
            fs::write(dir.join(part).join("origin"), part).unwrap();
        }
        fs::write(dir.join(MARK), "log 1\n").unwrap();
        finish(&dir).unwrap();
        let origin = |part| read_to_string(dir.join(part).join("origin")).unwrap();
        assert_eq!(origin("wal"), "wal.salvaged");
        assert_eq!(origin("wal.damaged.1"), "wal.damaged.1");
        assert_eq!(origin("wal.damaged.2"), "wal");
        remove_dir_all(&dir).unwrap();
    }
}
