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

//! The mount option `events yes`: inotify(7) reports the changes that are made elsewhere.
//!
//! No FUSE notification raises an event, but a system call does.  So for each change fused has the
//! *events process* (src/events.rs) make a like call, a *replay*, and answers that call itself.
//! Nothing that this process asks for is executed: kernel/filter.rs keeps its requests from the rest
//! of fused, apart from the read of an ACL.  A *ghost* is an inode that only it is told of, and no
//! reply to it has a TTL.
//!
//! | file       | job                                                      |
//! | ---------- | -------------------------------------------------------- |
//! | `queue`    | the events that have yet to be raised; losses            |
//! | `holds`    | what other programs must wait for                        |
//! | `plan`     | the call for an event, and the answers that it will get  |
//! | `replay`   | the thread that has those calls made, one at a time      |
//! | `answer`   | the requests of the events process                       |
//! | `ghost`    | the numbers and attributes of ghosts                     |
//! | `process`  | its socket, and how its requests are recognized          |
//! | `announce` | on any mount: what a writer logs for the sake of others  |
//!
//! A replay changes the kernel's caches, so other programs are safe only under these rules:
//!
//! 1. An event follows the invalidations of its change (`replay`).
//! 2. The process must have looked up each name during this very call.  Otherwise the kernel would
//!    move or kill a newer file that it has cached under that name (`answer`).
//! 3. A directory that a program may have entered keeps its dentry, or getcwd(3) would fail there
//!    and the mounts below it would be detached.  A new one cannot be entered until its event is
//!    raised, and a known one is moved by the replay in place of the lookup process (`holds`).  If
//!    that takes too long, the event is lost (`plan`).
//! 4. execve(2) waits while the process has the program open for writing, which would make it fail
//!    with ETXTBSY (`holds`).
//! 5. A GETATTR waits until the kernel has applied the reply to a replayed SETATTR, whose size it
//!    takes even if that is outdated (`holds`).
//! 6. An event is dropped if a local program has changed its name since, because it would arrive
//!    after the newer event (`queue`).
//!
//! The rest of fused calls these, which do nothing on a mount without the option:
//!
//! | function                     | caller                       | rule |
//! | ---------------------------- | ---------------------------- | ---- |
//! | `Events::forbids_name_ttl`   | the TTL of a name            | 2, 3 |
//! | `Events::note_found`         | LOOKUP                       | 3    |
//! | `Events::forbids_attr_ttl`   | the TTL of attributes        | 3    |
//! | `Ops::leaves_to_replay`      | the notifier of names        | 3    |
//! | `Ops::getattr_after_replays` | GETATTR                      | 3, 5 |
//! | `Ops::exec_after_replays`    | the OPEN of execve(2)        | 4    |
//! | `Events::note_local_change`  | the end of a local mutation  | 6    |

mod announce;
mod answer;
mod ghost;
mod holds;
mod plan;
mod process;
mod queue;
mod replay;

use self::announce::Announced;
pub use self::answer::Replayed;
pub use self::ghost::is_ghost;
use self::holds::Holds;
use self::plan::Step;
pub(super) use self::process::EventsProcesses;
use self::queue::Queue;
pub(super) use self::replay::start;
use super::{Dentry, Ops};
use crate::util::lock;
use common::edit::Edit;
use common::event::EventNotice;
use common::fs::InodeNo;
use common::msg::FusedToRaftd;
use std::collections::BTreeSet;

#[derive(Default)]
pub(super) struct Events {
    queue: Queue,
    holds: Holds,
    /// The replay that is being prepared or made.
    step: Option<Step>,
    /// The directories that the lookup process has failed to find, in this turn of the replay.
    unreachable: BTreeSet<InodeNo>,
    /// The number of ghosts so far.
    ghosts: u64,
    announced: Announced,
}

impl Events {
    /// Whether each use of the name `at` for `ino` must cause a LOOKUP.
    pub fn forbids_name_ttl(&self, at: Dentry, ino: InodeNo) -> bool {
        self.holds.is_arriving(ino) || self.step.as_ref().is_some_and(|step| step.is_about(at))
    }

    /// Records that the LOOKUP of a program's `thread` finds `ino`.
    pub fn note_found(&mut self, ino: InodeNo, thread: u32) {
        self.holds.note_found(ino, thread);
    }

    /// Whether `ino` is a new directory, for which a program must send a GETATTR to enter it.
    pub fn forbids_attr_ttl(&self, ino: InodeNo) -> bool {
        self.holds.is_arriving(ino)
    }

    /// Records that this mount has made `edit`, at log `index`.
    pub fn note_local_change(&mut self, edit: Edit, index: u64) {
        edit.names()
            .for_each(|name| self.queue.note_local_change(name, index));
    }
}

impl Ops {
    pub(super) fn on_event_notice(&self, notice: EventNotice) {
        match notice {
            EventNotice::Wanted(is_wanted) => self.events.set_wanted(is_wanted),
            EventNotice::Event(event, index) => self.receive_event(event, index),
            EventNotice::Invalidated => {
                lock(&self.state).events.queue.admit();
                self.events.has_work.notify_one();
            }
            EventNotice::Lost => self.lose_all_events(),
        }
    }

    /// Wakes every watcher, because changes may have had no event.  Call it after their invalidation.
    pub(super) fn lose_all_events(&self) {
        if !self.mount.events {
            return;
        }
        let mut state = lock(&self.state);
        state.events.queue.admit();
        for ino in Vec::from_iter(state.inodes.in_use()) {
            state.wake_watchers(ino);
        }
        drop(state);
        self.count_event_loss();
    }

    fn count_event_loss(&self) {
        self.events.has_work.notify_one();
        self.control.send(&FusedToRaftd::EventsLost);
    }
}
