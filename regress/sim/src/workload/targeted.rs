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

//! Actions that the scenario starts on a chosen host, so that they coincide with a fault.  Each
//! runs in the background, and does nothing on a host without a live mount.

use super::Workload;
use super::caller::{Caller, attr_of};
use super::locks::LatestHolder;
use super::names::create;
use crate::check::directory::{DirOp, Name, TOP};
use crate::client::{Error, Result};
use crate::host::Host;
use common::fs::FsError;
use common::lock::LockKind;
use std::sync::Arc;
use std::thread::sleep;
use std::time::Duration;

const LOCK_FILE: Name = Name(TOP, 'l');
const LOCK_FILE_PAUSE: Duration = Duration::from_millis(15);
const LOCK_WAIT: Duration = Duration::from_secs(20);

impl Workload {
    fn start(
        self: &Arc<Self>,
        host: &Host,
        action: impl FnOnce(&mut Caller) -> Result + Send + 'static,
    ) {
        if let Some(mount) = self.mount(host) {
            let workload = self.clone();
            let run = move || _ = action(&mut Caller::new(&workload, &mount));
            let worker = host.spawn("worker", run);
            self.workers.lock().unwrap().push(worker);
        }
    }

    /// Reads the shared files and names, with several readers at once.
    pub fn read_all(self: &Arc<Self>, host: &Host) {
        for area in self.layout().areas().repeat(2) {
            let area = area.clone();
            self.start(host, move |caller| caller.read_tree(&area, TOP));
        }
    }

    /// Waits for the lock, and holds it for `time`.
    pub fn hold_lock(self: &Arc<Self>, host: &Host, time: Duration) {
        self.start(host, move |caller| {
            caller.lock(LockKind::Exclusive, Some(LOCK_WAIT), time)
        });
    }

    /// Like `hold_lock`, for a command under dfsctl lock.
    pub fn hold_command_lock(self: &Arc<Self>, host: &Host, time: Duration) {
        self.start(host, move |caller| {
            caller.lock_by_dfsctl(Some(LOCK_WAIT), time)
        });
    }

    /// Like `hold_lock`, for a random kind of lock.
    pub fn hold_any_lock(self: &Arc<Self>, host: &Host, time: Duration) {
        self.start(host, move |caller| {
            caller.lock_somehow(Some(LOCK_WAIT), time)
        });
    }

    pub fn lock_holder(&self) -> Option<LatestHolder> {
        self.latest_holder.lock().unwrap().clone()
    }

    /// Removes and exclusively creates a lock file, `rounds` times in quick succession.  Its
    /// directory is not new, so no change may be lost, even with `ahead`.
    pub fn cycle_lock_file(self: &Arc<Self>, host: &Host, rounds: u64) {
        let area = self.layout().fill.clone();
        self.start(host, move |caller| {
            caller.lookup(&area, LOCK_FILE)?;
            for step in 0..2 * rounds {
                let result = match step % 2 {
                    0 => caller.execute(&area, DirOp::Unlink(LOCK_FILE)).map(drop),
                    _ => caller.create(&area, LOCK_FILE).map(drop),
                };
                match result {
                    Ok(()) | Err(Error::Fs(FsError::NotFound | FsError::Exists)) => {}
                    Err(e) => return Err(e),
                }
                sleep(LOCK_FILE_PAUSE);
            }
            Ok(())
        });
    }

    /// Creates empty files with long names, so that the metadata database must grow.
    pub fn grow_metadata(self: &Arc<Self>, host: &Host, files: u64) {
        let area = self.layout().fill.clone();
        self.start(host, move |caller| {
            caller.resolve(&area.path, area.ino)?;
            for _ in 0..files {
                let name = format!("{:0250}", caller.workload.unique());
                let created = caller.call(create(area.ino, name.into()))?;
                caller.client.release(attr_of(created).ino);
            }
            Ok(())
        });
    }
}
