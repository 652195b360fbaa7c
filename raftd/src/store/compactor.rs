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

//! Runs the compaction of the database (meta/compact.rs) between checkpoints, on their thread.

use super::Store;
use super::reserves::Use;
use crate::env::clock::Instant;
use crate::meta::{CompactionStep, MetaResult};
use common::{log_info, log_warn};
use std::time::Duration;

/// A checkpoint follows after this much time of compacting.
const SLICE: Duration = Duration::from_secs(10);
/// The delay after an error.
const RETRY: Duration = Duration::from_secs(600);

#[derive(Default)]
pub(super) struct Compactor {
    failed_at: Option<Instant>,
    /// `run` must be called again even if no entry is applied.
    pub is_pending: bool,
}

impl Compactor {
    /// Compacts the database if it needs that.  Calls `pause` between two steps, with the time at
    /// which the first began, and stops if that returns false.
    pub fn run(&mut self, store: &Store, pause: impl Fn(Instant) -> bool) {
        if store.is_resyncing() || self.failed_at.is_some_and(|at| at.elapsed() < RETRY) {
            return;
        }
        let started = Instant::now();
        loop {
            let began = Instant::now();
            let step = step(store);
            self.is_pending = !matches!(step, Ok(CompactionStep::Idle | CompactionStep::Finished));
            match step {
                Ok(CompactionStep::Copied) if started.elapsed() >= SLICE => {
                    store.trigger_checkpoint()
                }
                Ok(CompactionStep::Copied) if pause(began) => continue,
                Ok(CompactionStep::Finished) => log_info!("metadata: database compacted"),
                Ok(_) => {}
                Err(e) => {
                    log_warn!(e, "cannot compact the database");
                    self.failed_at = Some(Instant::now());
                }
            }
            return;
        }
    }
}

/// Takes one step of the database compaction, within the disk space that it may use.  If that
/// cannot be measured, it counts as none.
fn step(store: &Store) -> MetaResult<CompactionStep> {
    let available = store
        .account()
        .available(Use::Compaction, || store.data.disk());
    store.meta.compact(available.unwrap_or(0))
}
