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

//! Marker files that detect a database which crashes raftd.
//!
//! LMDB trusts its file, so a corrupt page can make it access memory outside the map, and raftd
//! dies by a signal.  The next run then verifies the database, its free list included, before
//! using it.  If verification fails or crashes, the database is unusable.  Otherwise the cause was
//! a bug in raftd, and the next signal is fatal.
//!
//! ```text
//! fault     empty; raftd died by a signal                    (common/src/sys/fault.rs)
//! reading   empty; the database is being verified because of that
//! nospace   the signal came on a full disk, and says nothing about the database
//! ```

use crate::env::clock::sleep_blocking;
use crate::env::file;
use crate::env::file::fs::{remove_file, rename};
use crate::store::cow;
use crate::util::ignore_missing;
use common::log_warnx;
use common::proc::RESTART;
use common::sys::fault;
use std::io;
use std::path::Path;
use std::time::Duration;

const FAULT: &str = "fault";
const READING: &str = "reading";
const NO_SPACE: &str = "nospace";
/// Free bytes that end the wait for space.
const SPACE_MIN: u64 = 1 << 20;
/// The wait is bounded, because raftd does not notice meanwhile that dfsd stops.
const SPACE_WAIT_SECONDS: u32 = 10;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DatabaseHealth {
    /// No crash casts doubt on it.
    Good,
    Suspect,
    Broken,
}

/// Judges the database by the marker files of earlier runs: Suspect if raftd died by a signal, and
/// Broken if it did so again while verifying the database.  Updates the markers, so that the next
/// start can tell a crash during that verification.
pub fn assess_and_update_markers(dir: &Path) -> io::Result<DatabaseHealth> {
    wait_for_space(dir)?;
    match (dir.join(FAULT).exists(), dir.join(READING).exists()) {
        (false, false) => Ok(DatabaseHealth::Good),
        (true, true) => {
            // If no peer can supply a resync, the next start verifies the database again.
            remove_file(dir.join(FAULT))?;
            Ok(DatabaseHealth::Broken)
        }
        (is_new, _) => {
            if is_new {
                rename(dir.join(FAULT), dir.join(READING))?;
                file::sync_dir(dir)?;
            }
            log_warnx!("raftd has died by a signal: verifying the metadata database");
            Ok(DatabaseHealth::Suspect)
        }
    }
}

/// If the last run died on a full disk, waits a few seconds for free space and clears that marker.
fn wait_for_space(dir: &Path) -> io::Result<()> {
    if !dir.join(NO_SPACE).exists() {
        return Ok(());
    }
    log_warnx!("metadata: disk full: waiting for space");
    for _ in 0..SPACE_WAIT_SECONDS {
        sleep_blocking(Duration::from_secs(1));
        if cow::exact_space(dir)?.free >= SPACE_MIN {
            break;
        }
    }
    remove_file(dir.join(NO_SPACE))
}

/// Installs signal handlers that leave a marker in `dir` and make dfsd restart raftd.
pub fn watch(dir: &Path) -> io::Result<()> {
    fault::install_handler(&dir.join(FAULT), &dir.join(NO_SPACE), RESTART)
}

/// Removes the crash markers, after the database was verified or replaced.  If a suspect one was
/// intact, the crash was a bug, so the next such signal kills raftd without a restart.
pub fn end(dir: &Path, found: DatabaseHealth) -> io::Result<()> {
    if found == DatabaseHealth::Good {
        return Ok(());
    }
    for name in [FAULT, READING] {
        ignore_missing(remove_file(dir.join(name)))?;
    }
    if found == DatabaseHealth::Suspect {
        fault::restore_default_action()?;
    }
    file::sync_dir(dir)
}
