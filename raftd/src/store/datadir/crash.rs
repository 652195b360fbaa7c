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

//! Runs in raftd.  LMDB trusts its file: a page that the disk has changed can lead it
//! out of the map, and raftd dies by a signal.  Then the next run reads all of the
//! database before it uses any; if it dies of that as well, the database is of no use.
//! If not, it is raftd that has an error, and the next signal is its end.
//!
//! ```text
//! fault     raftd has died by a signal; empty           (common/src/sys/fault.rs)
//! reading   the database is being read for that reason; empty
//! nospace   the signal came on a full disk, and says nothing about the database
//! ```

use crate::env::clock::sleep_blocking;
use crate::env::file;
use crate::store::cow;
use crate::util::ignore_missing;
use common::log_warnx;
use common::proc::RESTART;
use common::sys::fault;
use std::fs::{remove_file, rename};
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
    /// As far as anybody knows.
    Good,
    Suspect,
    Broken,
}

/// What the last runs have come to.
pub fn found(dir: &Path) -> io::Result<DatabaseHealth> {
    wait_for_space(dir)?;
    match (dir.join(FAULT).exists(), dir.join(READING).exists()) {
        (false, false) => Ok(DatabaseHealth::Good),
        (true, true) => {
            // Nobody may be able to help; then the next start looks again.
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

/// After a death on a full disk, delays the next attempt.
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

/// raftd notes in that data directory when it dies, and is started anew.
pub fn watch(dir: &Path) -> io::Result<()> {
    fault::note(&dir.join(FAULT), &dir.join(NO_SPACE), RESTART)
}

/// The database was read, or is a new one.
pub fn end(dir: &Path, found: DatabaseHealth) -> io::Result<()> {
    if found == DatabaseHealth::Good {
        return Ok(());
    }
    for name in [FAULT, READING] {
        ignore_missing(remove_file(dir.join(name)))?;
    }
    if found == DatabaseHealth::Suspect {
        fault::die()?;
    }
    file::sync_dir(dir)
}
