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

//! The thread that waits for sync(2) on behalf of a data directory.  It works in rounds:
//!
//! 1. Close the current journal, and create the missing spares.
//! 2. Call sync(2), without any lock.
//! 3. Remove the closed journals, publish the new spares, and complete the earlier tickets.

use super::journal::{self, Item, Journal, Unreadable};
use super::spares::{self, Slot};
use super::{DIR, child};
use crate::env::clock::sleep_blocking;
use crate::env::file::{open_retrying, sync_dir};
use crate::env::random::random_u64;
use crate::env::task::spawn_thread;
use crate::util::{Condvar, Mutex};
use common::{fatal, log_warn};
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// Delay after a round that has failed.
const RETRY: Duration = Duration::from_secs(1);
/// The files in one record of `journal_all`, which are open together.
pub const RECORD_FILES: usize = 16;

/// One for each open data directory: the simulator runs many nodes in one process.
static ALL: Mutex<Vec<Arc<Registrar>>> = Mutex::new(Vec::new());

pub(super) struct Registrar {
    /// The data directory.
    root: PathBuf,
    /// Held during an append.  It is locked before `state`.
    journals: Mutex<Journals>,
    state: Mutex<State>,
    changed: Condvar,
}

struct Journals {
    current: Option<Journal>,
    /// All that may exist, including the current one, but not the unreadable ones.
    ids: Vec<journal::Id>,
    next_id: journal::Id,
}

#[derive(Default)]
struct State {
    spares: BTreeSet<Slot>,
    /// The slots that the next round fills.  One that is being taken is in neither set.
    vacant: BTreeSet<Slot>,
    /// The numbers of the last round that was requested, begun and completed.
    requested: u64,
    begun: u64,
    completed: u64,
    is_closed: bool,
}

/// Keeps the thread of a data directory running.
pub struct Registration(Option<Arc<Registrar>>);

impl Registration {
    /// Restores the files that fsck(8) has discarded, and starts the thread if this system needs
    /// it.  The caller has locked the data directory, and has not yet opened the log or a backing
    /// file.  Also returns the unreadable journals, which the caller must remove.
    pub fn open(root: &Path) -> io::Result<(Registration, Vec<Unreadable>)> {
        if !child::is_running() {
            return Ok((Registration(None), super::settle(root)?));
        }
        let found = journal::restore(root)?;
        let ids = found.readable;
        let unreadable = found.unreadable;
        let next_id = match ids.last().max(unreadable.last().map(|journal| &journal.id)) {
            Some(last) => last.saturating_add(1),
            None => random_u64()? / 2,
        };
        let spares = spares::find(&root.join(DIR));
        let vacant = spares::ALL.filter(|slot| !spares.contains(slot));
        let state = State {
            vacant: vacant.collect(),
            requested: u64::from(!ids.is_empty() || spares::is_low(&spares)),
            spares,
            ..State::default()
        };
        let registrar = Arc::new(Registrar {
            root: root.to_owned(),
            journals: Mutex::new(Journals {
                current: None,
                ids,
                next_id,
            }),
            state: Mutex::new(state),
            changed: Condvar::new(),
        });
        let shared = registrar.clone();
        spawn_thread("registrar", move || shared.run())?;
        ALL.lock().push(registrar.clone());
        Ok((Registration(Some(registrar)), unreadable))
    }
}

impl Drop for Registration {
    /// Does not join the thread, which may be waiting for sync(2).
    fn drop(&mut self) {
        if let Some(registrar) = &self.0 {
            ALL.lock().retain(|other| !Arc::ptr_eq(other, registrar));
            registrar.state.lock().is_closed = true;
            registrar.changed.notify_all();
        }
    }
}

/// Tells when the inodes that existed at its creation are registered.  The default is complete.
#[derive(Clone, Default)]
pub struct Ticket(Option<(Arc<Registrar>, u64)>);

impl Ticket {
    /// Whether the sync(2) that this ticket waits for is done.
    pub fn is_complete(&self) -> bool {
        let round = self.0.as_ref();
        round.is_none_or(|(registrar, round)| registrar.state.lock().completed >= *round)
    }

    /// Waits for at most `limit`, and returns whether the ticket is complete.
    pub fn wait_timeout(&self, limit: Duration) -> bool {
        if let Some((registrar, round)) = &self.0 {
            let state = registrar.state.lock();
            let changed = &registrar.changed;
            drop(changed.wait_timeout_while(state, limit, |state| state.completed < *round));
        }
        self.is_complete()
    }

    pub fn wait(&self) {
        while !self.wait_timeout(RETRY) {}
    }
}

impl Registrar {
    /// The registrar of the data directory that contains `path`.
    pub fn of(path: &Path) -> Option<Arc<Registrar>> {
        let all = ALL.lock();
        all.iter().find(|one| path.starts_with(&one.root)).cloned()
    }

    /// Asks the thread for another round of sync(2), and returns a ticket that completes with it.
    /// A round in progress does not count, because it may miss the caller's new inodes.
    pub fn request(self: &Arc<Self>) -> Ticket {
        let mut state = self.state.lock();
        state.requested = state.begun + 1;
        self.changed.notify_all();
        Ticket(Some((self.clone(), state.requested)))
    }

    pub fn lacks_spare(&self) -> bool {
        self.state
            .lock()
            .spares
            .range(spares::FILES)
            .next()
            .is_none()
    }

    pub fn has_journal(&self) -> bool {
        !self.journals.lock().ids.is_empty()
    }

    /// Renames a spare to `to`.  None if there is none or that fails, as across file systems.
    pub fn take_spare(self: &Arc<Self>, to: &Path) -> Option<File> {
        self.take(spares::FILES, |dir, slot| spares::take(dir, slot, to))
    }

    /// Like `take_spare`, for a directory.
    pub fn take_spare_dir(self: &Arc<Self>, to: &Path) -> bool {
        let rename = |dir: &Path, slot| spares::take_dir(dir, slot, to);
        self.take(spares::DIRS, rename).is_some()
    }

    /// Claims a spare file or directory among `slots`, and puts it to use with `rename`.  Requests
    /// new spares if few are left.  None if there is no spare or `rename` fails.
    fn take<T>(
        self: &Arc<Self>,
        slots: Range<Slot>,
        rename: impl FnOnce(&Path, Slot) -> io::Result<T>,
    ) -> Option<T> {
        let mut state = self.state.lock();
        let slot = *state.spares.range(slots).next()?;
        state.spares.remove(&slot);
        drop(state);
        let taken = rename(&self.root.join(DIR), slot);
        let mut state = self.state.lock();
        state.vacant.insert(slot);
        let is_low = spares::is_low(&state.spares);
        drop(state);
        if is_low {
            self.request();
        }
        taken.ok()
    }

    /// Durably appends `files` to the current journal, and requests their registration.
    pub fn journal(self: &Arc<Self>, files: &[Item<'_>]) -> io::Result<()> {
        let mut journals = self.journals.lock();
        let mut journal = match journals.current.take() {
            Some(journal) => journal,
            None => self.new_journal(&mut journals)?,
        };
        journal.append(&self.root, files, || false)?;
        journals.current = Some(journal);
        self.request();
        Ok(())
    }

    /// Saves files in a journal of their own, and fails once their `ticket` is complete.  It writes
    /// without the lock, so that rounds continue: one that removes the journal has registered them.
    pub fn journal_all(self: &Arc<Self>, paths: &[PathBuf], ticket: &Ticket) -> io::Result<()> {
        let mut journals = self.journals.lock();
        // Later records belong in a later journal.
        journals.current = None;
        let mut journal = self.new_journal(&mut journals)?;
        drop(journals);
        self.request();
        for record in paths.chunks(RECORD_FILES) {
            let paths = record.iter().map(PathBuf::as_path);
            let open = |path| open_retrying(File::options().read(true), path);
            let files = paths.clone().map(open).collect::<io::Result<Vec<_>>>()?;
            let items = Vec::from_iter(paths.zip(files.iter().map(Some)));
            journal.append(&self.root, &items, || ticket.is_complete())?;
        }
        Ok(())
    }

    /// Creates an empty journal from a spare file, whose inode is known to survive fsck(8), and
    /// makes its name durable.  Fails if there is no spare.
    fn new_journal(self: &Arc<Self>, journals: &mut Journals) -> io::Result<Journal> {
        let id = journals.next_id;
        journals.next_id = id.wrapping_add(1);
        let file = self.take_spare(&journal::path(&self.root, id));
        let file = file.ok_or_else(|| io::Error::other("no spare file"))?;
        journals.ids.push(id);
        sync_dir(&self.root.join(DIR))?;
        Ok(Journal { id, file, len: 0 })
    }

    /// The thread's loop: runs a round of sync(2) whenever one is requested, and wakes the threads
    /// that wait for it.  A failed round is repeated.
    fn run(&self) {
        while let Some(round) = self.next_round() {
            if let Err(e) = self.round() {
                log_warn!(e, "data directory: {DIR}");
                sleep_blocking(RETRY);
                continue;
            }
            self.state.lock().completed = round;
            self.changed.notify_all();
        }
    }

    /// Waits for a request, and returns the number of its round.  None once closed and idle.
    fn next_round(&self) -> Option<u64> {
        let mut state = self.state.lock();
        while state.requested <= state.completed {
            if state.is_closed {
                return None;
            }
            state = self.changed.wait(state);
        }
        state.begun += 1;
        Some(state.begun)
    }

    /// Has sync(2) called once, after which all earlier inodes survive fsck(8).  So it then removes
    /// the earlier journals, and makes available the spare files that it created before the call.
    fn round(&self) -> io::Result<()> {
        let dir = self.root.join(DIR);
        let mut journals = self.journals.lock();
        journals.current = None;
        let closed = journals.ids.clone();
        drop(journals);
        // On a full disk there may be no directory and no new spares, but tickets must complete.
        let _ = fs::create_dir(&dir);
        let mut new = self.state.lock().vacant.clone();
        new.retain(|slot| spares::prepare(&dir, *slot).is_ok());

        child::sync().unwrap_or_else(|e| fatal!(e, "sync"));
        sync_dir(&self.root)?;

        if !closed.is_empty() {
            journal::remove(&self.root, &closed)?;
            self.journals.lock().ids.retain(|id| !closed.contains(id));
        }
        for slot in new {
            if spares::publish(&dir, slot).is_ok() {
                let mut state = self.state.lock();
                state.vacant.remove(&slot);
                state.spares.insert(slot);
            }
        }
        Ok(())
    }
}
